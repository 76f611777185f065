//! Tests that `basalt-client` sends work to the owner of its rows, as counted by the servers.

use std::time::{Duration, SystemTime};

use basalt_client::{Client, Error, KeyValue};

use crate::process_cluster::{Cluster, remote_statements, run};

const KEYS: i32 = 24;

/// Writes and reads every key in each way that the client routes.
async fn use_every_key(client: &Client) -> Result<(), Error> {
    let upsert = "INSERT INTO visit (n, site, at, page) VALUES (1, $1, $2, $3)
                  ON CONFLICT (site, page, at) DO UPDATE SET n = visit.n + 1";
    let read = "SELECT n FROM visit WHERE at = $1 AND page = $2 AND site = $3";
    for id in 0..KEYS {
        let (site, page) = (id as i16 - 10, format!("é{id}"));
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(500 * id as u64);
        client.execute(upsert, &[&site, &at, &page]).await?;
        client.query_one(read, &[&at, &page, &site]).await?;
        let increment = "UPDATE counter SET n = n + 1 WHERE id = $1";
        client.transaction(|tx| async move { tx.execute(increment, &[&id]).await }).await?;
        let owner = client.with_key(&[KeyValue::Integer(id.into())]);
        owner.copy_in("COPY log FROM STDIN", format!("{id}\ta\n{id}\tb\n").into()).await?;
    }
    Ok(())
}

/// Returns the number of statements that `work` made the servers forward or distribute.
async fn rerouted_by(client: &Client, work: impl Future<Output = Result<(), Error>>) -> i64 {
    let before = remote_statements(client).await;
    work.await.unwrap();
    remote_statements(client).await - before
}

async fn insert_pairs(client: &Client) -> Result<(), Error> {
    for id in 0..KEYS {
        client.execute("INSERT INTO pair VALUES ($1, $2)", &[&id, &(id + 1_000)]).await?;
    }
    Ok(())
}

#[test]
fn work_reaches_its_owner_across_bucket_moves_and_schema_changes() {
    let mut cluster = Cluster::start(1, 1, &[]);
    run(async {
        let client = &Client::connect(cluster.config(0)).await.unwrap();
        let session = client.session().await.unwrap();
        let schema = format!(
            "CREATE TABLE visit (site smallint, page varchar(9), at timestamptz, n int,
                 PRIMARY KEY (site, page, at)) DISTRIBUTED BY (page, at, site);
             CREATE TABLE counter (id int PRIMARY KEY, n bigint);
             CREATE TABLE log (id bigint, line text) DISTRIBUTED BY (id);
             CREATE TABLE pair (a int, b int) DISTRIBUTED BY (a);
             INSERT INTO counter SELECT g, 0 FROM generate_series(0, {KEYS} - 1) g"
        );
        session.batch_execute(&schema).await.unwrap();

        // No statement fails while the map is stale.
        cluster.add();
        let mut rounds = 0;
        while !cluster.is_balanced() {
            use_every_key(client).await.unwrap();
            rounds += 1;
        }
        while rerouted_by(client, use_every_key(client)).await > 0 {
            rounds += 1;
        }
        assert_eq!(rerouted_by(client, use_every_key(client)).await, 0);
        let statistics = client.statistics();
        let rerouted = statistics.forwarded + statistics.distributed;
        assert!(rerouted > 0 && statistics.refreshes > 1, "{statistics:?}");
        let totals = "SELECT (SELECT sum(n) FROM counter), (SELECT sum(n) FROM visit), count(*) / 2 FROM log;";
        let expected = ((rounds + 2) * KEYS).to_string();
        assert_eq!(cluster.value(totals), [&*expected; 3].join(","));

        let unrouted = &Client::connect(cluster.config(0).routing(false)).await.unwrap();
        assert!(rerouted_by(client, insert_pairs(unrouted)).await > 0);

        assert_eq!(rerouted_by(client, insert_pairs(client)).await, 0);
        let redistribute = "DROP TABLE pair; CREATE TABLE pair (a int, b int) DISTRIBUTED BY (b)";
        session.batch_execute(redistribute).await.unwrap();
        insert_pairs(client).await.unwrap();
        assert_eq!(rerouted_by(client, insert_pairs(client)).await, 0);

        let all_columns = "SELECT * FROM counter WHERE id = $1";
        assert_eq!(client.query_one(all_columns, &[&1]).await.unwrap().len(), 2);
        client.execute("ALTER TABLE counter ADD COLUMN note text", &[]).await.unwrap();
        assert_eq!(client.query_one(all_columns, &[&1]).await.unwrap().len(), 3);
    });
}
