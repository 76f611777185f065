//! The faults of a madsim run, which are generated from its seed in advance and injected on
//! schedule.

use std::time::Duration;

use basalt_core::runtime::Rng;
use basalt_sim::disk::PowerLoss;
use madsim::net::NetSim;
use madsim::time::sleep;

use crate::cluster::{Cluster, DCS, NODES, generate_power_loss};

/// The duration of the fault phase.
pub const CHAOS: Duration = Duration::from_secs(12);
const FAULTS_MIN: u64 = 6;
const FAULTS_MAX: u64 = 14;
const DEFAULT_LATENCY_US: (u64, u64) = (100, 1_000);

#[derive(Clone, Copy, Debug)]
pub enum MadsimFaultKind {
    /// Kills the process, as `kill -9` does. The operating system keeps unsynced writes.
    Kill {
        node: usize,
    },
    PowerLoss {
        node: usize,
        loss: PowerLoss,
    },
    /// Blocks a machine's outgoing traffic, incoming traffic, or both, including client traffic.
    Isolate {
        node: usize,
        outgoing: bool,
        incoming: bool,
    },
    /// Blocks the link between two instances. The others still reach both.
    Cut {
        between: (usize, usize),
        one_way: bool,
    },
    /// Delays every message by between `ms / 2` and `ms` milliseconds.
    SlowLinks {
        ms: u64,
    },
    /// Drops this percentage of packets, which are then retransmitted.
    PacketLoss {
        percent: u64,
    },
    SlowDisk {
        node: usize,
        factor: u32,
    },
}

/// One occurrence of a fault.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub at: Duration,
    pub lasts: Duration,
    pub kind: MadsimFaultKind,
}

/// Generates the faults of a seed, ordered by start time. One data center always loses power.
pub fn generate(rng: &mut Rng) -> Vec<Fault> {
    let chaos_ms = CHAOS.as_millis() as u64;
    let mut faults: Vec<Fault> = (0..rng.range(FAULTS_MIN, FAULTS_MAX))
        .map(|_| {
            let kind = random_kind(rng);
            let at = Duration::from_millis(rng.below(chaos_ms * 3 / 4));
            let lasts = Duration::from_millis(rng.range(200, chaos_ms / 4));
            Fault { at, lasts, kind }
        })
        .collect();
    let outage = faults.remove(0);
    for node in (random_node(rng) % DCS..NODES).step_by(DCS) {
        faults.push(Fault {
            kind: MadsimFaultKind::PowerLoss { node, loss: generate_power_loss(rng) },
            ..outage
        });
    }
    faults.sort_by_key(|fault| fault.at);
    faults
}

fn random_node(rng: &mut Rng) -> usize {
    rng.below(NODES as u64) as usize
}

fn random_crash(rng: &mut Rng) -> MadsimFaultKind {
    let node = random_node(rng);
    match rng.below(2) {
        0 => MadsimFaultKind::Kill { node },
        _ => MadsimFaultKind::PowerLoss { node, loss: generate_power_loss(rng) },
    }
}

fn random_kind(rng: &mut Rng) -> MadsimFaultKind {
    let node = random_node(rng);
    match rng.below(10) {
        0..=2 => random_crash(rng),
        3..=4 => {
            let direction = rng.below(3);
            MadsimFaultKind::Isolate { node, outgoing: direction != 1, incoming: direction != 2 }
        }
        5..=6 => {
            let other = (node + rng.range(1, NODES as u64 - 1) as usize) % NODES;
            MadsimFaultKind::Cut { between: (node, other), one_way: rng.below(2) == 0 }
        }
        7 => MadsimFaultKind::SlowLinks { ms: rng.range(5, 80) },
        8 => MadsimFaultKind::PacketLoss { percent: rng.range(1, 15) },
        _ => MadsimFaultKind::SlowDisk { node, factor: rng.range(5, 200) as u32 },
    }
}

/// Injects the faults on schedule and then heals everything. Returns the number of processes
/// killed.
pub async fn inject(cluster: &Cluster, faults: &[Fault]) -> usize {
    // Order the starts and ends by time, with ends first on a tie.
    let begins = faults.iter().map(|fault| (fault.at, true, fault));
    let ends = faults.iter().map(|fault| (fault.at + fault.lasts, false, fault));
    let mut steps: Vec<_> = begins.chain(ends).collect();
    steps.sort_by_key(|(at, begins, _)| (*at, *begins));
    let mut now = Duration::ZERO;
    let mut down = [false; NODES];
    let mut killed = 0;
    for (at, begins, fault) in steps {
        if at > now {
            sleep(at - now).await;
            now = at;
        }
        killed += usize::from(begins && begin(cluster, fault.kind, &mut down));
        if !begins {
            end(cluster, fault.kind, &mut down);
        }
    }
    heal(cluster, &mut down);
    if CHAOS > now {
        sleep(CHAOS - now).await;
    }
    killed
}

/// Starts a fault and returns whether it killed a process. `down` tracks which processes have been
/// killed, so that none is killed twice.
fn begin(cluster: &Cluster, kind: MadsimFaultKind, down: &mut [bool; NODES]) -> bool {
    match kind {
        MadsimFaultKind::Kill { node } | MadsimFaultKind::PowerLoss { node, .. }
            if down[cluster.process_of(node)] => {}
        MadsimFaultKind::Kill { node } => {
            cluster.kill(node, None);
            down[cluster.process_of(node)] = true;
            return true;
        }
        MadsimFaultKind::PowerLoss { node, loss } => {
            cluster.kill(node, Some(loss));
            down[cluster.process_of(node)] = true;
            return true;
        }
        MadsimFaultKind::Isolate { node, outgoing, incoming } => {
            cluster.isolate(node, outgoing, incoming)
        }
        // The instances of one process have no link to cut.
        MadsimFaultKind::Cut { between: (one, other), .. }
            if cluster.process_of(one) == cluster.process_of(other) => {}
        MadsimFaultKind::Cut { between: (one, other), one_way } => {
            cluster.cut_link(one, other);
            if !one_way {
                cluster.cut_link(other, one);
            }
        }
        MadsimFaultKind::SlowLinks { ms } => set_latency_us((ms * 500, ms * 1_000)),
        MadsimFaultKind::PacketLoss { percent } => set_loss(percent as f64 / 100.0),
        MadsimFaultKind::SlowDisk { node, factor } => {
            cluster.machines[node].disk().faults.slow_factor = factor;
        }
    }
    false
}

fn end(cluster: &Cluster, kind: MadsimFaultKind, down: &mut [bool; NODES]) {
    match kind {
        MadsimFaultKind::Kill { node } | MadsimFaultKind::PowerLoss { node, .. } => {
            if std::mem::take(&mut down[cluster.process_of(node)]) {
                cluster.restart(node);
            }
        }
        MadsimFaultKind::Isolate { node, .. } => cluster.unisolate(node),
        MadsimFaultKind::Cut { between: (one, other), .. } => {
            cluster.restore_link(one, other);
            cluster.restore_link(other, one);
        }
        MadsimFaultKind::SlowLinks { .. } => set_latency_us(DEFAULT_LATENCY_US),
        MadsimFaultKind::PacketLoss { .. } => set_loss(0.0),
        MadsimFaultKind::SlowDisk { node, .. } => {
            cluster.machines[node].disk().faults.slow_factor = 0
        }
    }
}

fn heal(cluster: &Cluster, down: &mut [bool; NODES]) {
    for node in 0..NODES {
        end(cluster, MadsimFaultKind::Kill { node }, down);
        end(cluster, MadsimFaultKind::SlowDisk { node, factor: 0 }, down);
        cluster.unisolate(node);
        for other in 0..NODES {
            cluster.restore_link(node, other);
        }
    }
    reset_network();
}

/// Restores the default network latency and disables packet loss.
pub fn reset_network() {
    set_latency_us(DEFAULT_LATENCY_US);
    set_loss(0.0);
}

fn set_latency_us((min, max): (u64, u64)) {
    let range = Duration::from_micros(min)..Duration::from_micros(max);
    NetSim::current().update_config(|config| config.send_latency = range);
}

fn set_loss(share: f64) {
    NetSim::current().update_config(|config| config.packet_loss_rate = share);
}
