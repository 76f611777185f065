//! A test fixture for a cluster of `basalt run` processes with a user that has a password.

use std::time::{Duration, Instant};

use basalt_client::{Client, Config};

use crate::process::{self, Process, on_free_ports};

/// The time within which anything that a test waits for must happen, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(90);

pub struct Cluster {
    /// The processes, in the order of their IDs in the cluster.
    pub processes: Vec<Process>,
    flags: Vec<String>,
    directory: tempfile::TempDir,
}

impl Cluster {
    /// Starts `count` instances in replica sets of `replication_factor`, each with `flags`.
    pub fn start(count: usize, replication_factor: u8, flags: &[&str]) -> Cluster {
        let directory = tempfile::tempdir().unwrap();
        let secret = directory.path().join("cluster.secret").display().to_string();
        let factor = replication_factor.to_string();
        let common = ["--init-replication-factor", &factor, "--cluster-secret-file", &secret];
        let flags = common.iter().chain(flags).map(|flag| (*flag).to_owned()).collect();
        let mut cluster = Cluster { processes: Vec::new(), flags, directory };
        (0..count).for_each(|_| cluster.add());
        cluster.value(
            "CREATE USER app WITH PASSWORD 'App-pass1'; GRANT CREATE TABLE TO app;
             ALTER SYSTEM SET governor_balance_leaders_period = 0;
             ALTER SYSTEM SET default_placement = sharded;
             ALTER SYSTEM SET governor_buckets_at_once = 750;",
        );
        cluster
    }

    /// Starts another instance and waits until it is online.
    pub fn add(&mut self) {
        let mut flags =
            on_free_ports(&self.directory.path().join(self.processes.len().to_string()));
        flags.extend(self.flags.iter().cloned());
        if !self.processes.is_empty() {
            flags.extend(["--peer".to_owned(), self.address(0, "iproto")]);
        }
        self.processes.push(Process::listening(&flags).0);
        let online = "SELECT count(*) FROM _pico_instance WHERE current_state->>0 = 'Online';";
        let start = Instant::now();
        while self.try_value(online) != Ok(self.processes.len().to_string()) {
            assert!(start.elapsed() < TIMEOUT, "the instance has not joined");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn try_value(&self, script: &str) -> Result<String, String> {
        let socket = self.directory.path().join("0/data/admin.sock");
        let (succeeded, printed, errors) = process::admin(&socket, script);
        if succeeded {
            Ok(printed.lines().last().unwrap_or_default().to_owned())
        } else {
            Err(errors)
        }
    }

    /// Runs a script as the superuser on the first instance, and returns its last row as CSV.
    pub fn value(&self, script: &str) -> String {
        self.try_value(script).unwrap()
    }

    fn address(&self, index: usize, protocol: &str) -> String {
        self.value(&format!(
            "SELECT address FROM _pico_peer_address
             WHERE raft_id = {index} + 1 AND connection_type = '{protocol}';"
        ))
    }

    pub fn url(&self, index: usize) -> String {
        format!("postgres://app:App-pass1@{}/basalt", self.address(index, "pgproto"))
    }

    /// Returns a configuration with one seed. It disables polling, so that the client must notice
    /// changes by itself.
    pub fn config(&self, index: usize) -> Config {
        self.url(index).parse::<Config>().unwrap().refresh_interval(Duration::MAX)
    }

    /// Returns whether all replica sets own the same number of buckets.
    pub fn is_balanced(&self) -> bool {
        let sql = "SELECT count(*) = (SELECT count(*) FROM _pico_replicaset) AND min(n) = max(n)
                   FROM (SELECT sum(bucket_id_end - bucket_id_start + 1) AS n FROM _pico_bucket
                         GROUP BY current_replicaset_name) AS shares;";
        self.value(sql) == "t"
    }
}

/// Returns the number of statements that the reachable instances have forwarded or distributed.
pub async fn remote_statements(client: &Client) -> i64 {
    let sql = "SELECT sum(forwarded_statements + distributed_statements)::bigint \
               FROM basalt_stat_routing";
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// Runs an asynchronous test, and fails it if it hangs.
pub fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, test).await })
        .expect("the test timed out");
}
