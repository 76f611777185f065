//! A cluster of six instances, and the controls to kill, restart and partition them.
//!
//! Either each instance has its own madsim node, or the two of each data center share one process.
//! They then have mailboxes, common links to other processes and a common port, and fail together.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basalt_core::runtime::{PeerAddr, Rng};
use basalt_core::{Instance, Limits, Times};
use basalt_net::Neighbors;
use basalt_net::reactor::{self, Config};
use basalt_net::shared_port::SharedPorts;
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
    /// The madsim node of each process.
    processes: Vec<NodeId>,
}

impl Cluster {
    /// Starts the bootstrap process, and then the others at short intervals. Each has
    /// `instances_per_process` instances, which is 1 or 2.
    pub async fn start(instances_per_process: usize, rng: &mut Rng) -> Cluster {
        let count = NODES / instances_per_process;
        let clocks: Vec<_> = (0..count).map(|_| Duration::from_millis(rng.below(200))).collect();
        let machine = |node: usize| {
            let (name, ip) = (format!("n{}", node + 1), format!("10.0.0.{}", node % count + 1));
            let disk = Disk::new(rng.fork(&format!("disk/{name}")));
            let mut machine = Machine::new(name, ip, clocks[node % count], disk);
            machine.position = (node / count) as u16;
            Arc::new(machine)
        };
        let (machines, mut processes) = (Vec::from_iter((0..NODES).map(machine)), Vec::new());
        for process in 0..count {
            let own: Vec<_> = machines.iter().skip(process).step_by(count).cloned().collect();
            let node = Handle::current()
                .create_node()
                .name(own[0].name.clone())
                .ip(own[0].ip.parse().expect("a valid IP address"))
                .init(move || run_process(own.clone(), process % DCS))
                .build();
            processes.push(node.id());
            sleep(Duration::from_millis(20)).await;
        }
        Cluster { machines, processes }
    }

    /// Returns the number of the process that runs the instance `node`.
    pub fn process_of(&self, node: usize) -> usize {
        node % self.processes.len()
    }

    fn id_of(&self, node: usize) -> NodeId {
        self.processes[self.process_of(node)]
    }

    /// Kills the process of `node`. If `power_loss` is set, its disks also lose unsynced changes.
    pub fn kill(&self, node: usize, power_loss: Option<PowerLoss>) {
        Handle::current().kill(self.id_of(node));
        let machines = self.machines.iter().skip(self.process_of(node));
        for machine in machines.step_by(self.processes.len()) {
            match power_loss {
                None => machine.disk().process_died(),
                Some(loss) => machine.disk().power_failed(loss),
            }
        }
    }

    pub fn restart(&self, node: usize) {
        Handle::current().restart(self.id_of(node));
    }

    /// Blocks the traffic from machine `node` if `outgoing` is set, and the traffic to it if
    /// `incoming` is set.
    pub fn isolate(&self, node: usize, outgoing: bool, incoming: bool) {
        let network = NetSim::current();
        if outgoing {
            network.clog_node_out(self.id_of(node));
        }
        if incoming {
            network.clog_node_in(self.id_of(node));
        }
    }

    pub fn unisolate(&self, node: usize) {
        NetSim::current().unclog_node(self.id_of(node));
    }

    /// Blocks the traffic from one machine to another.
    pub fn cut_link(&self, from: usize, to: usize) {
        NetSim::current().clog_link(self.id_of(from), self.id_of(to));
    }

    pub fn restore_link(&self, from: usize, to: usize) {
        NetSim::current().unclog_link(self.id_of(from), self.id_of(to));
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

/// Runs one process: the instances of `machines`, each inside the production reactor.
async fn run_process(machines: Vec<Arc<Machine>>, dc: usize) {
    let addresses = Vec::from_iter(machines.iter().map(|own| PeerAddr::new(own.peer_address())));
    let first = &machines[0];
    for (machine, neighbors) in machines.iter().zip(Neighbors::connect(&addresses)) {
        let shared_ports = (machines.len() > 1).then(|| SharedPorts {
            pg: first.pg_address(),
            http: first.http_address(),
            peer: first.peer_address(),
            predecessors: addresses[..machine.position.into()].to_vec(),
        });
        let http_listen = Some(machine.http_address());
        let config =
            Config { http_listen, shared_ports, ..reactor_config(machine, CONNECTIONS_MAX) };
        madsim::task::spawn_local(run_instance(machine.clone(), dc, config, neighbors));
    }
    // madsim ends the process together with this task.
    std::future::pending::<()>().await;
}

async fn run_instance(
    machine: Arc<Machine>,
    dc: usize,
    config: Config,
    neighbors: Neighbors<<Instance as basalt_net::Machine>::Msg>,
) {
    let instance = instance_config(&machine, dc);
    let platform = SimPlatform::new(machine.clone());
    let outcome = reactor::run(platform, config, neighbors, |bound, seed| {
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
