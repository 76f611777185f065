//! A cluster of real `basalt` processes on this machine, stored in a temporary directory.

use std::path::Path;
use std::time::{Duration, Instant};

use basalt_jepsen::nemesis::{Release, data_center};
use tempfile::TempDir;

use super::disks::{self, Disks};
use super::network::{Network, NetworkKind, instance_address};
use super::node::{Executables, Node, SECRET};
use super::session::Session;

/// Maximum time to wait for the nodes of a new cluster to come online.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The configuration of a test cluster.
pub struct ClusterConfig {
    pub basalt: Executables,
    pub nodes: usize,
    /// Number of instances per node, each of which is pinned to a core if there are several.
    pub instances: u16,
    /// Number of replicas of each row.
    pub replication_factor: u8,
    /// Whether the nodes of the third data center are arbiters.
    pub has_arbiters: bool,
    /// Whether each node gets its own small file system, which the disk fault can fill.
    pub has_disks: bool,
    pub network: NetworkKind,
}

/// A running test cluster. Dropping it kills the processes and deletes their files.
pub struct Cluster {
    // Fields are dropped in order, so the processes are killed before their directory is removed.
    pub nodes: Vec<Node>,
    pub network: Network,
    /// Number of instances per node.
    instances: u16,
    /// A message for each process that exited unexpectedly, and for an upgrade that failed.
    failures: Vec<String>,
    basalt: Executables,
    disks: Disks,
    folder: TempDir,
}

impl Cluster {
    /// Starts the nodes and waits until all are online. Bucket rebalancing is initially disabled.
    pub async fn start(config: ClusterConfig) -> Result<Cluster, String> {
        let ClusterConfig { basalt, nodes: count, replication_factor, has_arbiters, .. } = config;
        let instances = config.instances;
        let folder = tempfile::Builder::new().prefix("basalt-jepsen-").tempdir();
        let folder =
            folder.map_err(|error| format!("cannot create a temporary directory: {error}"))?;
        let network = Network::start(config.network, count, instances)?;
        let nodes = network.hosts.iter().zip(&network.advertised).enumerate();
        let nodes = nodes.map(|(number, (host, advertised))| {
            let mut flags = vec![
                format!("--advertise={advertised}"),
                format!("--init-replication-factor={replication_factor}"),
                format!("--failure-domain=dc=dc{}", data_center(number) + 1),
            ];
            let is_arbiter = has_arbiters && data_center(number) == 2;
            if is_arbiter {
                flags.push("--init-degraded-writes=on".to_owned());
                flags.extend(
                    ["--tier=arbiter", "--tiers={arbiter: {arbiter: true}}"].map(String::from),
                );
            }
            let mut node =
                Node::new(format!("n{}", number + 1), &basalt, folder.path(), host.clone(), flags);
            node.accepts_clients = !is_arbiter;
            node.instances = instances;
            node
        });
        let nodes = nodes.collect();
        let disks = Disks::default();
        let mut cluster =
            Cluster { nodes, network, instances, failures: Vec::new(), basalt, disks, folder };
        if config.has_disks {
            cluster.disks = disks::mount(&cluster.nodes)?;
        }
        // The first node bootstraps the cluster. It is given peers afterward, so that it never
        // bootstraps again.
        cluster.nodes[0].start()?;
        cluster.wait_online(1).await?;
        set_rebalancing(&cluster.nodes[0].folder, false).await?;
        for (number, node) in cluster.nodes.iter_mut().enumerate() {
            node.peers = cluster.network.advertised.clone();
            node.peers.remove(number);
        }
        for node in &mut cluster.nodes[1..] {
            node.start()?;
        }
        cluster.wait_online(count).await?;
        Ok(cluster)
    }

    async fn wait_online(&mut self, count: usize) -> Result<(), String> {
        const ONLINE: &str = "SELECT name FROM _pico_instance WHERE current_state->>0 = 'Online'";
        let start = Instant::now();
        let mut last = "no response".to_owned();
        while start.elapsed() < READY_TIMEOUT {
            self.record_exits();
            if let Some(ended) = self.failures.first() {
                return Err(format!("{ended}:\n{}", log_tails(&self.nodes)));
            }
            if let Ok(session) = Session::open_admin(&self.nodes[0].folder).await {
                match session.query_texts(ONLINE).await {
                    Ok(online) if online.len() == count * usize::from(self.instances) => {
                        return Ok(());
                    }
                    Ok(online) => last = format!("{} instances are online", online.len()),
                    Err(error) => last = error,
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("{count} nodes were not ready within {} s: {last}", READY_TIMEOUT.as_secs()))
    }

    /// Waits until all nodes report the same membership, with every node online and none joining or
    /// leaving. Has no timeout.
    pub async fn wait_for_full_membership(&self) {
        const MEMBERS: &str = "SELECT uuid || ' ' || (current_state->>0) FROM _pico_instance \
             WHERE current_state->>0 <> 'Expelled' ORDER BY 1";
        let mut agreed: Option<Vec<String>> = None;
        let mut agreeing = 0;
        while agreeing < self.nodes.len() {
            let members = match Session::open_admin(&self.nodes[agreeing].folder).await {
                Ok(session) => session.query_texts(MEMBERS).await.unwrap_or_default(),
                Err(_) => Vec::new(),
            };
            let all_online = members.len() == self.nodes.len() * usize::from(self.instances)
                && members.iter().all(|member| member.ends_with(" Online"));
            if all_online && agreed.as_ref().is_none_or(|agreed| *agreed == members) {
                agreed = Some(members);
                agreeing += 1;
            } else {
                (agreed, agreeing) = (None, 0);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Permanently removes the instances of a node from the cluster by running `basalt expel
    /// --force` against another node.
    pub async fn expel(&mut self, node: usize) -> Result<(), String> {
        let other = (node + 1) % self.nodes.len();
        let session = Session::open_admin(&self.nodes[other].folder).await?;
        for number in 0..self.instances {
            let address = instance_address(self.network.advertised[node], number);
            let uuid = format!(
                "SELECT i.uuid FROM _pico_instance i JOIN _pico_peer_address a USING (raft_id) \
                 WHERE a.address = '{address}' AND i.current_state->>0 <> 'Expelled'"
            );
            let uuid =
                session.query_texts(&uuid).await?.pop().ok_or("node not found in the cluster")?;
            self.nodes[node].mark_expelled();
            self.run_command(&["expel", "--force", &uuid], other).await?;
        }
        Ok(())
    }

    /// Runs `basalt upgrade finalize` until it succeeds, which takes all nodes to have registered
    /// their release. Records a failure if it does not.
    pub async fn finalize_upgrade(&mut self) {
        let start = Instant::now();
        loop {
            match self.run_command(&["upgrade", "finalize"], 0).await {
                Ok(reply) => return eprint!("           {reply}"),
                Err(error) if start.elapsed() > READY_TIMEOUT => {
                    return self.failures.push(format!("the upgrade failed: {error}"));
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs the administration command with `arguments` against node `peer`. Returns its output, or
    /// its error message.
    async fn run_command(&self, arguments: &[&str], peer: usize) -> Result<String, String> {
        let mut command = self.basalt.command(Release::Old);
        command.args(arguments).arg("--peer").arg(self.network.advertised[peer].to_string());
        command.arg("--cluster-secret-file").arg(self.folder.path().join(SECRET));
        let ended = tokio::task::spawn_blocking(move || command.output()).await;
        let output =
            ended.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }

    /// Returns the bucket count of each replica set, formatted for the report.
    pub async fn buckets(&self) -> Result<String, String> {
        const BUCKETS: &str = "SELECT current_replicaset_name || ' ' || sum(bucket_id_end - bucket_id_start + 1) \
             FROM _pico_bucket GROUP BY current_replicaset_name ORDER BY 1";
        let session = Session::open_admin(&self.nodes[0].folder).await?;
        Ok(session.query_texts(BUCKETS).await?.join(", "))
    }

    /// Returns the nodes that accept PostgreSQL clients.
    pub fn servers(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().filter(|node| node.accepts_clients)
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Records the processes that have exited unexpectedly.
    fn record_exits(&mut self) {
        let ended = self.nodes.iter_mut().filter_map(|node| {
            let status = node.unexpected_exit()?;
            Some(format!("{} exited unexpectedly: {status}", node.name))
        });
        self.failures.extend(ended);
    }

    /// Returns a message for each unexpected process exit and for each node that logged a panic.
    pub fn crashes(&mut self) -> Vec<String> {
        self.record_exits();
        let panic = |node: &Node| {
            let log = node.log();
            let line = log.lines().find(|line| line.contains("panicked at"))?;
            Some(format!("{} panicked: {line}", node.name))
        };
        let panics = self.nodes.iter().filter_map(panic);
        self.failures.iter().cloned().chain(panics).collect()
    }

    /// Heals all injected faults: restores the network, frees disk space, and resumes or restarts
    /// the nodes.
    pub fn heal(&mut self) -> Result<(), String> {
        self.record_exits();
        self.network.cut(&Default::default());
        disks::remove_ballast(&self.nodes);
        self.nodes.iter_mut().try_for_each(Node::recover)
    }

    /// Kills all processes and returns the cluster's directory, which is deleted when dropped.
    pub fn stop(self) -> TempDir {
        drop((self.nodes, self.disks));
        self.folder
    }
}

/// Enables or disables bucket rebalancing through the admin socket in the node directory `folder`.
pub async fn set_rebalancing(folder: &Path, enabled: bool) -> Result<(), String> {
    let statement = format!("ALTER SYSTEM SET governor_move_buckets = {enabled}");
    Session::open_admin(folder).await?.execute(&statement).await
}

/// Returns the last few lines of each node's log.
fn log_tails(nodes: &[Node]) -> String {
    const LINES: usize = 3;
    let of_node = |node: &Node| {
        let log = node.log();
        let lines: Vec<&str> = log.lines().rev().take(LINES).collect();
        lines.into_iter().rev().map(|line| format!("{}: {line}\n", node.name)).collect::<String>()
    };
    nodes.iter().map(of_node).collect()
}
