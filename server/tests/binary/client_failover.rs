//! Tests `basalt-client` while the leader of a replica set hangs, stops or is killed.

use std::cell::Cell;
use std::time::Duration;

use basalt_client::{Client, Error};
use tokio::time::sleep;

use crate::process_cluster::{Cluster, run};

const INCREMENT: &str = "UPDATE counter SET n = n + 1 WHERE id = $1";
const READ: &str = "SELECT n FROM counter WHERE id = $1";

async fn connect_with_counter(cluster: &Cluster) -> Client {
    let client = Client::connect(cluster.config(0)).await.unwrap();
    client.execute("CREATE TABLE counter (id int PRIMARY KEY, n bigint)", &[]).await.unwrap();
    client.execute("INSERT INTO counter VALUES (1, 0), (2, 0)", &[]).await.unwrap();
    client
}

/// Returns the index of the leader's process.
async fn leader(client: &Client) -> usize {
    let sql = "SELECT raft_id FROM _pico_replicaset JOIN _pico_instance i ON i.name = current_master_name";
    client.query_one(sql, &[]).await.unwrap().get::<_, i64>(0) as usize - 1
}

/// Reads until several reads in a row have gone straight to the leader.
async fn wait_until_routed(client: &Client) {
    let mut direct = 0;
    while direct < 10 {
        let before = client.statistics().forwarded;
        client.query_one(READ, &[&2]).await.unwrap();
        direct = if client.statistics().forwarded == before { direct + 1 } else { 0 };
        sleep(Duration::from_millis(10)).await;
    }
}

#[test]
fn graceful_shutdown_of_the_leader_causes_no_error() {
    let cluster = Cluster::start(3, 3, &[]);
    run(async {
        let client = &connect_with_counter(&cluster).await;
        let (acknowledged, is_done) = (Cell::new(0), Cell::new(false));
        let write = async {
            while !is_done.get() {
                client.execute(INCREMENT, &[&1]).await.unwrap();
                acknowledged.set(acknowledged.get() + 1);
                sleep(Duration::from_millis(1)).await;
            }
        };
        let first = leader(client).await;
        let stop = async {
            wait_until_routed(client).await;
            cluster.processes[first].signal("-TERM");
            while leader(client).await == first {
                sleep(Duration::from_millis(20)).await;
            }
            wait_until_routed(client).await;
            is_done.set(true);
        };
        tokio::join!(write, stop);
        assert_eq!(
            client.query_one(READ, &[&1]).await.unwrap().get::<_, i64>(0),
            acknowledged.get()
        );
    });
}

#[test]
fn graceful_shutdown_of_the_leader_repeats_no_transaction() {
    let cluster = Cluster::start(3, 3, &[]);
    run(async {
        let client = &connect_with_counter(&cluster).await;
        let is_done = &Cell::new(false);
        let write = async |id: i32| {
            let mut committed = 0_i64;
            while !is_done.get() {
                let body = async |transaction: basalt_client::Transaction| {
                    assert_eq!(transaction.retries(), 0);
                    transaction.execute(INCREMENT, &[&id]).await?;
                    transaction.query_one(READ, &[&id]).await
                };
                committed += 1;
                assert_eq!(client.transaction(body).await.unwrap().get::<_, i64>(0), committed);
            }
        };
        let first = leader(client).await;
        let stop = async {
            wait_until_routed(client).await;
            cluster.processes[first].signal("-TERM");
            while leader(client).await == first {
                sleep(Duration::from_millis(20)).await;
            }
            wait_until_routed(client).await;
            is_done.set(true);
        };
        tokio::join!(write(1), write(2), stop);
    });
}

#[test]
fn write_is_retried_if_a_shutdown_is_read_before_it_is_sent() {
    let mut cluster = Cluster::start(3, 3, &[]);
    run(async {
        let client = &connect_with_counter(&cluster).await;
        wait_until_routed(client).await;
        client.execute(INCREMENT, &[&1]).await.unwrap();
        let stopped = cluster.processes.remove(leader(client).await);
        stopped.signal("-TERM");
        assert!(stopped.wait());
        // This lets the runtime see that the socket is readable, but not run the connection's task.
        tokio::task::yield_now().await;
        client.execute(INCREMENT, &[&1]).await.unwrap();
        assert_eq!(client.query_one(READ, &[&1]).await.unwrap().get::<_, i64>(0), 2);
    });
}

#[test]
fn transaction_runs_again_if_its_instance_dies_before_the_commit() {
    let cluster = Cluster::start(3, 3, &[]);
    run(async {
        let client = &connect_with_counter(&cluster).await;
        wait_until_routed(client).await;
        let victim = &cluster.processes[leader(client).await];
        let body = |tx: basalt_client::Transaction| async move {
            tx.execute(INCREMENT, &[&2]).await?;
            if tx.retries() == 0 {
                victim.signal("-KILL");
            }
            tx.execute(INCREMENT, &[&2]).await.map(|_| tx.retries())
        };
        assert!(client.transaction(body).await.unwrap() > 0);
        wait_until_routed(client).await;
        assert_eq!(client.query_one(READ, &[&2]).await.unwrap().get::<_, i64>(0), 2);
    });
}

#[test]
fn hung_leader_is_abandoned_and_its_write_has_an_unknown_outcome() {
    let cluster = Cluster::start(3, 3, &[]);
    run(async {
        let client = &connect_with_counter(&cluster).await;
        wait_until_routed(client).await;
        // Prepare the write on the connection that it is going to use.
        client.execute(INCREMENT, &[&1]).await.unwrap();
        cluster.processes[leader(client).await].signal("-STOP");
        let is_pending = Cell::new(true);
        let write = async {
            let result = client.execute(INCREMENT, &[&1]).await;
            is_pending.set(false);
            assert!(matches!(result, Err(Error::OutcomeUnknown(_))), "{result:?}");
        };
        let read = async {
            wait_until_routed(client).await;
            assert!(
                is_pending.get(),
                "the new leader is used before the old one is declared offline"
            );
        };
        tokio::join!(biased; write, read);
    });
}
