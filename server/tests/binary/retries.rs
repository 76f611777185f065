//! Tests that clients can retry failed transactions on the same connection while the leaders of a
//! three-process cluster are paused and killed.

use std::cell::Cell;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Config, NoTls};

use crate::process::{self, Process, on_free_ports};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the test suspends a process. It exceeds any lease, so that another instance has become
/// leader by the time the process resumes.
const PAUSE: Duration = Duration::from_millis(1_500);

struct Instance {
    process: Process,
    directory: PathBuf,
}

/// Starts a replica set of three instances, each in its own subdirectory of `directory`. The first
/// instance bootstraps the cluster.
fn cluster(directory: &Path) -> Vec<Instance> {
    let mut instances: Vec<Instance> = Vec::new();
    let mut first_address = None;
    let secret = directory.join("cluster.secret").display().to_string();
    for number in 1..=3 {
        let directory = directory.join(number.to_string());
        let mut flags = on_free_ports(&directory);
        flags
            .extend(first_address.iter().flat_map(|at: &String| ["--peer".to_owned(), at.clone()]));
        flags.extend(["--init-replication-factor", "3"].map(str::to_owned));
        flags.extend(["--cluster-secret-file".to_owned(), secret.clone()]);
        let (process, log_line) = Process::listening(&flags);
        let (_, at) =
            log_line.split_once("advertised=").expect("the log has the advertised address");
        let at = at.split(' ').next().unwrap().to_owned();
        first_address.get_or_insert(at);
        symlink(directory.join("data/admin.sock"), directory.join(".s.PGSQL.5432")).unwrap();
        instances.push(Instance { process, directory });
        let online = "SELECT count(*) FROM _pico_instance WHERE current_state->>0 = 'Online';";
        let start = Instant::now();
        while admin(&instances[0], online) != format!("count\n{number}\n") {
            assert!(start.elapsed() < READY_TIMEOUT, "instance {number} has not joined");
        }
    }
    instances
}

fn admin(instance: &Instance, script: &str) -> String {
    let (_, printed, _) = process::admin(&instance.directory.join("data/admin.sock"), script);
    printed
}

/// Connects as the superuser through the instance's admin socket.
async fn connect(instance: &Instance) -> Client {
    let mut config = Config::new();
    config.host_path(&instance.directory).user("admin");
    let (client, connection) = config.connect(NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Outcome counts for one client's transfers.
#[derive(Default)]
struct TransferCounts {
    committed: Cell<i64>,
    aborted: Cell<i64>,
    unknown: Cell<i64>,
    /// Whether the client has finished its last transfer.
    is_final: Cell<bool>,
}

/// Repeatedly transfers 1 between two accounts until `stop_flag` is set, tallying the outcomes in
/// `count`. Panics if the connection is lost.
async fn transfer(client: &Client, stop_flag: &Cell<bool>, count: &TransferCounts) {
    let add = |to: &Cell<i64>| to.set(to.get() + 1);
    while !stop_flag.get() {
        let transaction = async {
            client.batch_execute("BEGIN").await?;
            client.execute("UPDATE account SET v = v - 1 WHERE id = 1", &[]).await?;
            client.execute("UPDATE account SET v = v + 1 WHERE id = 2", &[]).await?;
            client.batch_execute("COMMIT").await
        };
        let Err(error) = transaction.await else {
            add(&count.committed);
            continue;
        };
        let code = error.code().unwrap_or_else(|| panic!("connection lost: {error:?}"));
        match code.code() {
            "40001" | "40P01" | "55P03" | "57P03" => add(&count.aborted),
            "08007" => add(&count.unknown),
            other => panic!("{other}: {error:?}"),
        }
        client.batch_execute("ROLLBACK").await.expect("the connection is still usable");
    }
    count.is_final.set(true);
}

/// Returns the index of the replica set's leader, according to the first instance.
fn leader(instances: &[Instance]) -> usize {
    let sql = "SELECT i.raft_id FROM _pico_replicaset r \
               JOIN _pico_instance i ON i.name = r.current_master_name;";
    let printed = admin(&instances[0], sql);
    let id = printed.lines().nth(1).and_then(|id| id.parse::<usize>().ok());
    id.unwrap_or_else(|| panic!("{printed}")) - 1
}

#[test]
fn aborted_transactions_are_retried_on_the_same_connection() {
    let directory = tempfile::tempdir().unwrap();
    let mut instances = cluster(directory.path());
    admin(
        &instances[0],
        "CREATE TABLE account (id int PRIMARY KEY, v int NOT NULL);\n\
         INSERT INTO account VALUES (1, 0), (2, 0);",
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        // Whether a fault aborts a transfer depends on timing, because a first statement is retried
        // internally. A transaction that stays open during all faults is certain to be aborted.
        let insert = |at: usize| format!("BEGIN; INSERT INTO account VALUES ({}, 0)", 10 + at);
        let (mut clients, mut idle_clients) = (Vec::new(), Vec::new());
        for (at, instance) in instances.iter().enumerate() {
            clients.push(connect(instance).await);
            idle_clients.push(connect(instance).await);
            idle_clients[at].batch_execute(&insert(at)).await.unwrap();
        }
        let counts: [TransferCounts; 3] = Default::default();
        let stop_flag: [Cell<bool>; 3] = Default::default();
        let inject_faults = async {
            for _ in 0..3 {
                sleep(PAUSE).await;
                let paused = leader(&instances);
                instances[paused].process.signal("-STOP");
                sleep(PAUSE).await;
                instances[paused].process.signal("-CONT");
            }
            sleep(PAUSE).await;
            let killed = leader(&instances);
            stop_flag[killed].set(true);
            while !counts[killed].is_final.get() {
                sleep(Duration::from_millis(10)).await;
            }
            instances[killed].process.signal("-KILL");
            sleep(2 * PAUSE).await;
            stop_flag.iter().for_each(|stop| stop.set(true));
            killed
        };
        let work = async {
            tokio::join!(
                inject_faults,
                transfer(&clients[0], &stop_flag[0], &counts[0]),
                transfer(&clients[1], &stop_flag[1], &counts[1]),
                transfer(&clients[2], &stop_flag[2], &counts[2]),
            )
        };
        let (killed, ..) = timeout(READY_TIMEOUT, work).await.expect("the clients timed out");
        let survivor = (killed + 1) % 3;
        let rest = &idle_clients[survivor];
        rest.batch_execute("COMMIT").await.expect("the next leader runs the replay");
        let row = rest.query_one("SELECT min(v), max(v) FROM account", &[]).await.unwrap();
        let (least, most): (i32, i32) = (row.get(0), row.get(1));
        let sum =
            |of: fn(&TransferCounts) -> &Cell<i64>| counts.iter().map(|c| of(c).get()).sum::<i64>();
        let (done, refused, unknown) =
            (sum(|c| &c.committed), sum(|c| &c.aborted), sum(|c| &c.unknown));
        println!("{done} done, {refused} refused, {unknown} unknown");
        assert_eq!(least, -most, "transfers are atomic");
        assert!(
            (done..=done + unknown).contains(&i64::from(most)),
            "{most} of {done} and {unknown}"
        );
        assert!(done > 0, "{done} done, {refused} refused");
    });
    instances.clear();
}
