//! `basalt-jepsen measure`: commit latency and failover time across three data centers.
//!
//! The cluster has two replica sets with one replica in each data center, and its leaders are
//! gathered in dc1. One client runs one statement at a time, so the figures contain no queueing.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use basalt_jepsen::nemesis::{DATA_CENTERS, Fault, data_center, data_center_links};
use clap::{Args, value_parser};
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, ClusterConfig, set_rebalancing};
use super::network::NetworkKind;
use super::node::Executables;
use super::session::{Session, create_user};
use super::{Signals, faults, find_basalt, namespaces, runtime};

const REPLICA_SETS: usize = 2;
const NODES: usize = REPLICA_SETS * DATA_CENTERS;
/// The nodes that clients connect to: one in the data center of the leaders, and one outside it.
const NEAR_NODE: usize = 0;
const FAR_NODE: usize = 1;
/// The share of lost packets in the last column of the latency table.
const LOSS_PERCENT: u8 = 1;
/// The time within which the cluster must reach each state that a measurement waits for.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The time for which the cluster runs undisturbed before a fault.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Command-line options of `basalt-jepsen measure`.
#[derive(Args)]
pub struct Arguments {
    /// Round-trip time between data centers in milliseconds, from 0 to 1000.
    #[arg(long, value_name = "MS", default_value_t = 20, value_parser = value_parser!(u64).range(..=1000))]
    round_trip_ms: u64,
    /// Number of executions from which each latency is computed.
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = value_parser!(u16).range(1..))]
    samples: u16,
    /// Number of times that each failure is injected.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = value_parser!(u16).range(1..))]
    failovers: u16,
    /// Path of the `basalt` executable. Defaults to the one in the same directory as this program.
    #[arg(long, value_name = "PATH")]
    basalt: Option<PathBuf>,
}

/// Starts a cluster in network namespaces, and prints its latencies and failover times as Markdown
/// tables. Fails if a statement fails without a fault, or if the cluster does not recover.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let round_trip = Duration::from_millis(arguments.round_trip_ms);
    let config = ClusterConfig {
        basalt: Executables { old: find_basalt(arguments.basalt.as_deref())?, new: None },
        nodes: NODES,
        instances: 1,
        replication_factor: DATA_CENTERS as u8,
        has_arbiters: false,
        has_disks: false,
        network: NetworkKind::Namespaces { round_trip },
    };
    namespaces::enter(&["--net"])?;
    let measure = async {
        let mut cluster = Cluster::start(config).await?;
        let keys = create_table(&cluster).await?;
        print_latencies(&cluster, keys, arguments.samples).await?;
        println!();
        print_failovers(&mut cluster, keys, arguments.failovers).await?;
        cluster.crashes().pop().map_or(Ok(()), Err)
    };
    LocalSet::new().block_on(&runtime()?, async {
        let mut signals = Signals::listen()?;
        tokio::select! {
            biased;
            () = signals.next() => Err("interrupted".into()),
            measured = measure => measured,
        }
    })
}

/// Balances the buckets, and creates a sharded table. Returns the key of one row in each replica
/// set.
async fn create_table(cluster: &Cluster) -> Result<[i32; REPLICA_SETS], String> {
    const KEYS: i32 = 20;
    const OWNERS_OF_HALF: &str = "SELECT current_replicaset_name FROM _pico_bucket GROUP BY 1 \
         HAVING sum(bucket_id_end - bucket_id_start + 1) = 1500";
    let superuser = create_user(cluster).await?;
    superuser.execute("ALTER SYSTEM SET default_placement = sharded").await?;
    superuser.execute("ALTER SYSTEM SET leader_domain = 'dc1'").await?;
    superuser.execute("ALTER SYSTEM SET governor_balance_leaders_period = 1").await?;
    set_rebalancing(&cluster.nodes[0].folder, true).await?;
    wait_for_every_replica_set(cluster, OWNERS_OF_HALF, "the buckets were not balanced").await?;
    wait_for_leaders(cluster).await?;

    let client = Session::open(cluster.nodes[NEAR_NODE].pg).await?;
    client.execute("CREATE TABLE counter (id integer PRIMARY KEY, value bigint)").await?;
    client.execute(&format!("INSERT INTO counter SELECT generate_series(0, {KEYS}), 0")).await?;
    let owner = async |key: i32| {
        let plan = client.query_texts(&format!("EXPLAIN {}", select(key))).await?;
        Ok::<_, String>(plan.into_iter().find(|line| line.contains("Replica Sets:")))
    };
    let first_owner = owner(0).await?;
    for key in 1..=KEYS {
        if owner(key).await? != first_owner {
            return Ok([0, key]);
        }
    }
    Err("all rows are in one replica set".to_owned())
}

fn select(key: i32) -> String {
    format!("SELECT value FROM counter WHERE id = {key}")
}

fn update(key: i32) -> String {
    format!("UPDATE counter SET value = value + 1 WHERE id = {key}")
}

/// Waits until all nodes are online and every replica set is led from dc1.
async fn wait_for_leaders(cluster: &Cluster) -> Result<(), String> {
    const LED_FROM_DC1: &str = "SELECT r.name FROM _pico_replicaset r JOIN _pico_instance i \
         ON i.name = r.current_master_name WHERE i.failure_domain->>'DC' = 'dc1'";
    let online = timeout(WAIT_TIMEOUT, cluster.wait_for_full_membership()).await;
    online.map_err(|_| "not all nodes came online".to_owned())?;
    wait_for_every_replica_set(cluster, LED_FROM_DC1, "the leaders did not move to dc1").await?;
    sleep(SETTLE_TIME).await;
    Ok(())
}

/// Waits until `query` returns one row per replica set. Returns `failure` after `WAIT_TIMEOUT`.
async fn wait_for_every_replica_set(
    cluster: &Cluster,
    query: &str,
    failure: &str,
) -> Result<(), String> {
    let start = Instant::now();
    while start.elapsed() < WAIT_TIMEOUT {
        if let Ok(session) = Session::open_admin(&cluster.nodes[FAR_NODE].folder).await
            && session.query_texts(query).await.is_ok_and(|rows| rows.len() == REPLICA_SETS)
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(failure.to_owned())
}

/// Prints the median and the 99th percentile of `samples` executions of each kind of transaction.
async fn print_latencies(
    cluster: &Cluster,
    [one, other]: [i32; REPLICA_SETS],
    samples: u16,
) -> Result<(), String> {
    let transfer = vec!["BEGIN".to_owned(), update(one), update(other), "COMMIT".to_owned()];
    let transactions = [
        ("Read one row", vec![select(one)]),
        ("Update one row", vec![update(one)]),
        ("Update rows in two replica sets", transfer),
    ];
    let links = (0..DATA_CENTERS).flat_map(|center| data_center_links(center, NODES)).collect();
    println!(
        "| Median / p99, ms | Client in dc1 | Client in dc2 | Client in dc1, {LOSS_PERCENT}% loss |"
    );
    println!("|---|---|---|---|");
    for (name, statements) in transactions {
        let mut row = format!("| {name} |");
        for (node, loss_percent) in [(NEAR_NODE, 0), (FAR_NODE, 0), (NEAR_NODE, LOSS_PERCENT)] {
            cluster.network.lose_packets(&links, loss_percent);
            let client = Session::open(cluster.nodes[node].pg).await?;
            let mut times = Vec::new();
            for _ in 0..samples {
                let start = Instant::now();
                for statement in &statements {
                    client.execute(statement).await?;
                }
                times.push(start.elapsed());
            }
            let [median, p99] = [50, 99].map(|rank| 1e3 * percentile_seconds(&mut times, rank));
            row += &format!(" {median:.1} / {p99:.1} |");
        }
        println!("{row}");
    }
    cluster.network.cut(&Default::default());
    Ok(())
}

/// Makes dc1 fail `count` times in each way, and prints the time until a client in dc2 has written
/// to both replica sets again.
async fn print_failovers(
    cluster: &mut Cluster,
    keys: [i32; REPLICA_SETS],
    count: u16,
) -> Result<(), String> {
    let nodes = (0..NODES).filter(|&node| data_center(node) == 0).collect();
    let faults = [
        ("The processes in dc1 are killed", Fault::Kill(nodes)),
        ("All packets to and from dc1 are lost", Fault::Cut(data_center_links(0, NODES))),
    ];
    println!("| Time until writes resume, s | Median | Maximum |");
    println!("|---|---|---|");
    for (name, fault) in faults {
        let mut times = Vec::new();
        for _ in 0..count {
            wait_for_leaders(cluster).await?;
            let start = Instant::now();
            faults::inject(&fault, cluster, (start + WAIT_TIMEOUT).into()).await?;
            for key in keys {
                let written = timeout(WAIT_TIMEOUT, update_until_success(cluster, key)).await;
                written.map_err(|_| format!("writes did not resume: {name}"))?;
            }
            times.push(start.elapsed());
            cluster.heal()?;
        }
        let [median, maximum] = [50, 100].map(|rank| percentile_seconds(&mut times, rank));
        println!("| {name} | {median:.2} | {maximum:.2} |");
    }
    Ok(())
}

/// Repeats an update of the row `key` through the node in dc2 until it succeeds.
async fn update_until_success(cluster: &Cluster, key: i32) {
    loop {
        if let Ok(client) = Session::open(cluster.nodes[FAR_NODE].pg).await
            && client.execute(&update(key)).await.is_ok()
        {
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the percentile `rank`, from 1 to 100, of `times`, which must not be empty.
fn percentile_seconds(times: &mut [Duration], rank: usize) -> f64 {
    times.sort_unstable();
    times[(times.len() * rank).div_ceil(100) - 1].as_secs_f64()
}
