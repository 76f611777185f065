//! A cluster of six madsim nodes with one instance each, and the controls to kill, restart and
//! partition them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basalt_core::runtime::Rng;
use basalt_core::{Instance, Limits, Times};
use basalt_net::Neighbors;
use basalt_net::reactor::{self, Config};
use basalt_sim::disk::{Disk, NameSurvival, PowerLoss, TailLoss, TornWrite, WriteSurvival};
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::sleep;

use crate::platform::{Machine, SimPlatform, cluster_secrets};

/// The number of data centers. Each replica set has one member in each.
pub const DCS: usize = 3;
pub const NODES: usize = 2 * DCS;
/// A small segment size, so that segment rotation and log compaction happen within a run.
const WAL_SEGMENT_BYTES: u64 = 256 << 10;
const LOG_BEFORE_SNAPSHOT_BYTES: u64 = 64 << 10;
const CONNECTIONS_MAX: usize = 100;

/// The cluster under test.
pub struct Cluster {
    pub machines: Vec<Arc<Machine>>,
    nodes: Vec<NodeId>,
}

impl Cluster {
    /// Starts the bootstrap instance, and then the others at short intervals.
    pub async fn start(rng: &mut Rng) -> Cluster {
        let mut cluster = Cluster { machines: Vec::new(), nodes: Vec::new() };
        for number in 1..=NODES {
            let (name, ip) = (format!("n{number}"), format!("10.0.0.{number}"));
            let disk = Disk::new(rng.fork(&format!("disk/{name}")));
            let clock_ahead = Duration::from_millis(rng.below(200));
            let machine = Arc::new(Machine::new(name, ip, clock_ahead, disk));
            let process = machine.clone();
            let node = Handle::current()
                .create_node()
                .name(machine.name.clone())
                .ip(machine.ip.parse().expect("a valid IP address"))
                .init(move || run(process.clone(), (number - 1) % DCS))
                .build();
            cluster.nodes.push(node.id());
            cluster.machines.push(machine);
            sleep(Duration::from_millis(20)).await;
        }
        cluster
    }

    /// Kills the process on `node`. If `power_loss` is set, the disk also loses unsynced changes.
    pub fn kill(&self, node: usize, power_loss: Option<PowerLoss>) {
        Handle::current().kill(self.nodes[node]);
        let mut disk = self.machines[node].disk();
        match power_loss {
            None => disk.process_died(),
            Some(loss) => disk.power_failed(loss),
        }
    }

    pub fn restart(&self, node: usize) {
        Handle::current().restart(self.nodes[node]);
    }

    /// Blocks the traffic from machine `node` if `outgoing` is set, and the traffic to it if
    /// `incoming` is set.
    pub fn isolate(&self, node: usize, outgoing: bool, incoming: bool) {
        let network = NetSim::current();
        if outgoing {
            network.clog_node_out(self.nodes[node]);
        }
        if incoming {
            network.clog_node_in(self.nodes[node]);
        }
    }

    pub fn unisolate(&self, node: usize) {
        NetSim::current().unclog_node(self.nodes[node]);
    }

    /// Blocks the traffic from one machine to another.
    pub fn cut_link(&self, from: usize, to: usize) {
        NetSim::current().clog_link(self.nodes[from], self.nodes[to]);
    }

    pub fn restore_link(&self, from: usize, to: usize) {
        NetSim::current().unclog_link(self.nodes[from], self.nodes[to]);
    }

    /// Describes a process that stopped by itself and the reason, or returns `None` if none has.
    pub fn ended(&self) -> Option<String> {
        self.machines.iter().find_map(|machine| machine.ended())
    }
}

/// Picks random effects for a power failure.
pub fn generate_power_loss(rng: &mut Rng) -> PowerLoss {
    let one = |rng: &mut Rng| rng.below(3);
    PowerLoss {
        order: [WriteSurvival::KeepAll, WriteSurvival::Prefix, WriteSurvival::Any]
            [one(rng) as usize],
        tear: [TornWrite::Whole, TornWrite::Sectors, TornWrite::Pages][one(rng) as usize],
        tail: [TailLoss::AsWritten, TailLoss::Truncated, TailLoss::Zeroed][one(rng) as usize],
        names: [NameSurvival::KeepAll, NameSurvival::Prefix, NameSurvival::LoseEntries]
            [one(rng) as usize],
    }
}

/// Runs one process: an instance inside the production reactor.
async fn run(machine: Arc<Machine>, dc: usize) {
    let config = Config {
        http_listen: Some(machine.http_address()),
        ..reactor_config(&machine, CONNECTIONS_MAX)
    };
    let instance = instance_config(&machine, dc);
    let platform = SimPlatform::new(machine.clone());
    let outcome = reactor::run(platform, config, Neighbors::none(), |bound, seed| {
        assert_eq!(bound.advertise.0.as_ref(), instance.address, "the address bound");
        Instance::new(instance, seed)
    });
    machine.set_ended(outcome.await);
}

/// Returns the configuration of a reactor on `machine` that does not serve HTTP.
pub fn reactor_config(machine: &Machine, connections_max: usize) -> Config {
    Config {
        listen: machine.peer_address(),
        advertise: None,
        pg_listen: Some(machine.pg_address()),
        shared_ports: None,
        http_listen: None,
        http_auth: basalt_net::HttpAuth::Auto,
        access_rules: None,
        backup_worker: None,
        plugin_listen: Default::default(),
        admin_socket: Some(PathBuf::from("admin.sock")),
        connections_max,
        peer_connections_max: connections_max,
        spin: Duration::ZERO,
        memory: None,
        secrets: cluster_secrets(),
    }
}

fn instance_config(machine: &Machine, dc: usize) -> basalt_core::Config {
    basalt_core::Config {
        address: machine.peer_address(),
        pg_address: machine.pg_address(),
        access_rules: None,
        host: Default::default(),
        http_address: machine.http_address(),
        peers: vec!["10.0.0.1:3301".to_owned()],
        cluster_name: None,
        instance_name: None,
        replicaset_name: None,
        tier: "default".to_owned(),
        tiers: Default::default(),
        formats: Default::default(),
        replication_factor: DCS as u8,
        has_default_factor: false,
        locale: Default::default(),
        parameters: [("default_placement".into(), "sharded".into())].into(),
        failure_domain: [("DC".to_owned(), format!("DC{dc}"))].into(),
        limits: Limits {
            wal_segment: WAL_SEGMENT_BYTES,
            log_before_snapshot: LOG_BEFORE_SNAPSHOT_BYTES,
            buckets: 30,
            ..Limits::default()
        },
        times: Times::default(),
    }
}
