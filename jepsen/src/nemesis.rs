//! Generates the fault schedule of a cluster test from a seed.
//!
//! ```text
//!   quiet ─▶ fault ─ healed ─▶ fault ─ healed ─▶ … ─▶ quiet
//!            └ episode ┘       └ episode ┘
//! ```
//! One fault is active at a time, and every enabled kind occurs once before any repeats. A fault
//! often starts before the cluster has recovered from the previous one.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crate::rng::SeededRng;

/// Number of data centers across which the nodes are distributed.
pub const DATA_CENTERS: usize = 3;

/// Returns the data center of a node. Nodes and data centers are numbered from 0.
pub fn data_center(node: usize) -> usize {
    node % DATA_CENTERS
}

/// A category of faults that `--nemesis` can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Kills processes with SIGKILL and later restarts them.
    Kill,
    /// Suspends processes and later resumes them.
    Pause,
    /// Partitions the network between nodes, possibly in one direction only.
    Partition,
    /// Isolates one data center from the others.
    DataCenter,
    /// Drops a share of the packets between one data center and the others, or between all.
    Loss,
    /// Fills a node's disk and restarts the node on the full disk.
    Disk,
    /// Expels a node or deletes its data, and starts a new node in its place.
    Member,
    /// Upgrades the cluster, after rolling back a first attempt.
    Upgrade,
}

impl FaultKind {
    pub const ALL: [FaultKind; 8] = [
        FaultKind::Kill,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::DataCenter,
        FaultKind::Loss,
        FaultKind::Disk,
        FaultKind::Member,
        FaultKind::Upgrade,
    ];

    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill",
            FaultKind::Pause => "pause",
            FaultKind::Partition => "partition",
            FaultKind::DataCenter => "dc",
            FaultKind::Loss => "loss",
            FaultKind::Disk => "disk",
            FaultKind::Member => "member",
            FaultKind::Upgrade => "upgrade",
        }
    }
}

/// One direction of the network connection between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub from: usize,
    pub to: usize,
}

/// A concrete fault and the nodes or links that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill(BTreeSet<usize>),
    Pause(BTreeSet<usize>),
    /// Blocks all traffic on these links until the fault is healed.
    Cut(BTreeSet<Link>),
    /// Drops `percent` percent of the packets on these links until the fault is healed.
    LosePackets {
        links: BTreeSet<Link>,
        percent: u8,
    },
    FillDisk(usize),
    /// Permanently removes the node from the cluster.
    Expel(usize),
    /// Kills the node and deletes its data.
    LoseData(usize),
    /// Stops the nodes, with SIGTERM if `is_graceful` and otherwise with SIGKILL, and starts them
    /// with `release`.
    Restart {
        nodes: BTreeSet<usize>,
        release: Release,
        is_graceful: bool,
    },
    /// Runs `basalt upgrade finalize`.
    Finalize,
}

/// One of the two releases of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Old,
    New,
}

/// The restarts of an upgrade, each of one data center.
const UPGRADE_RESTARTS: [(usize, Release); 7] = [
    (0, Release::New),
    (1, Release::New),
    (0, Release::Old),
    (1, Release::Old),
    (2, Release::New),
    (1, Release::New),
    (0, Release::New),
];

/// A fault and the interval during which it is active, relative to the start of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode {
    pub begins: Duration,
    pub ends: Duration,
    pub fault: Fault,
    /// A human-readable description of the fault.
    pub description: String,
}

/// Upper limit on the fault-free periods at the start and end of a run, each of which otherwise
/// lasts 1/`QUIET_SHARE` of the run.
const QUIET_MAX: Duration = Duration::from_secs(5);
const QUIET_SHARE: u32 = 6;
/// Range of fault durations in milliseconds. The longest faults exceed the timeout after which an
/// unresponsive node is marked Offline.
const FAULT_MS: (usize, usize) = (1_000, 9_000);
const PAUSE_BETWEEN_MS: (usize, usize) = (300, 4_000);
/// The shares of packets that a loss fault can drop, from a poor link to one that TCP barely uses.
const LOSS_PERCENTS: [u8; 4] = [2, 10, 25, 50];

/// Returns the fault schedule for a run of `length` on `nodes` nodes, in time order. The schedule
/// is empty if `kinds` is empty.
pub fn plan(seed: u64, kinds: &[FaultKind], nodes: usize, length: Duration) -> Vec<Episode> {
    let quiet = (length / QUIET_SHARE).min(QUIET_MAX);
    let end = length - quiet;
    let mut rng = SeededRng::new(seed);
    if kinds.contains(&FaultKind::Upgrade) {
        return plan_upgrade(&mut rng, kinds, nodes, quiet..end);
    }
    let mut episodes = Vec::new();
    let mut remaining_kinds = Vec::new();
    let mut at = quiet;
    // Cap the durations so that every kind gets a share of even a short run.
    let share_ms = (end.saturating_sub(quiet) / (kinds.len().max(1) as u32)).as_millis() as usize;
    while !kinds.is_empty() {
        if remaining_kinds.is_empty() {
            remaining_kinds = kinds.to_vec();
        }
        let kind = remaining_kinds.swap_remove(rng.below(remaining_kinds.len()));
        let ends = at + random_duration(&mut rng, FAULT_MS, share_ms * 3 / 4);
        if ends > end {
            break;
        }
        let (fault, description) = random_fault(&mut rng, kind, nodes);
        episodes.push(Episode { begins: at, ends, fault, description });
        at = ends + random_duration(&mut rng, PAUSE_BETWEEN_MS, share_ms / 4);
    }
    episodes
}

/// Returns the steps of an upgrade, spread evenly over `period`. Each is followed by a fault of one
/// of the other `kinds`, if there are any.
fn plan_upgrade(
    rng: &mut SeededRng,
    kinds: &[FaultKind],
    nodes: usize,
    period: Range<Duration>,
) -> Vec<Episode> {
    let mut others = kinds.iter().filter(|kind| **kind != FaultKind::Upgrade).cycle();
    let slot = (period.end - period.start) / (UPGRADE_RESTARTS.len() as u32 + 1);
    let mut episodes = Vec::new();
    for step in 0..=UPGRADE_RESTARTS.len() {
        let at = |tenths: u32| period.start + slot * step as u32 + slot * tenths / 10;
        let (fault, description) = match UPGRADE_RESTARTS.get(step) {
            Some(&(center, release)) => {
                let nodes = (0..nodes).filter(|&node| data_center(node) == center).collect();
                let is_graceful = rng.below(2) == 0;
                let action = if release == Release::New { "upgrade" } else { "downgrade" };
                let signal = if is_graceful { "SIGTERM" } else { "SIGKILL" };
                let description = format!("{action} {} after {signal}", names(&nodes));
                (Fault::Restart { nodes, release, is_graceful }, description)
            }
            None => (Fault::Finalize, "finalize the upgrade".to_owned()),
        };
        episodes.push(Episode { begins: at(0), ends: at(3), fault, description });
        if let Some(kind) = others.next() {
            let (fault, description) = random_fault(rng, *kind, nodes);
            episodes.push(Episode { begins: at(4), ends: at(8), fault, description });
        }
    }
    episodes
}

/// Returns a random duration within `range`, in milliseconds. The upper end is lowered to `limit`,
/// but never below the lower end.
fn random_duration(rng: &mut SeededRng, range: (usize, usize), limit: usize) -> Duration {
    let high = range.1.min(limit).max(range.0 + 1);
    Duration::from_millis((range.0 + rng.below(high - range.0)) as u64)
}

fn random_fault(rng: &mut SeededRng, kind: FaultKind, nodes: usize) -> (Fault, String) {
    match kind {
        FaultKind::Kill => {
            let victims = random_victims(rng, nodes);
            let description = format!("kill {}", names(&victims));
            (Fault::Kill(victims), description)
        }
        FaultKind::Pause => {
            let victims = random_victims(rng, nodes);
            let description = format!("pause {}", names(&victims));
            (Fault::Pause(victims), description)
        }
        FaultKind::Partition => {
            let (links, description) = random_partition(rng, nodes);
            (Fault::Cut(links), description)
        }
        FaultKind::DataCenter => {
            let center = rng.below(DATA_CENTERS.min(nodes));
            let inside = (0..nodes).filter(|&node| data_center(node) == center).collect();
            let description = format!("isolate data center dc{} ({})", center + 1, names(&inside));
            (Fault::Cut(data_center_links(center, nodes)), description)
        }
        FaultKind::Loss => {
            let percent = LOSS_PERCENTS[rng.below(LOSS_PERCENTS.len())];
            let (centers, place) = match rng.below(DATA_CENTERS + 1) {
                DATA_CENTERS => (0..DATA_CENTERS, "between all data centers".to_owned()),
                center => (center..center + 1, format!("to and from dc{}", center + 1)),
            };
            let links = centers.flat_map(|center| data_center_links(center, nodes)).collect();
            (Fault::LosePackets { links, percent }, format!("lose {percent}% of packets {place}"))
        }
        FaultKind::Disk => {
            let node = rng.below(nodes);
            (Fault::FillDisk(node), format!("fill the disk of n{} and restart it", node + 1))
        }
        FaultKind::Upgrade => unreachable!("an upgrade has a schedule of its own"),
        FaultKind::Member => {
            let node = rng.below(nodes);
            match rng.below(2) {
                0 => (Fault::Expel(node), format!("expel and replace n{}", node + 1)),
                _ => (Fault::LoseData(node), format!("wipe and replace n{}", node + 1)),
            }
        }
    }
}

/// Chooses the nodes to kill or pause: usually one, but sometimes a data center, a random subset or
/// all nodes.
fn random_victims(rng: &mut SeededRng, nodes: usize) -> BTreeSet<usize> {
    match rng.below(8) {
        0 => (0..nodes).collect(),
        1 => random_subset(rng, nodes),
        2 | 3 => {
            let center = rng.below(DATA_CENTERS.min(nodes));
            (0..nodes).filter(|&node| data_center(node) == center).collect()
        }
        _ => BTreeSet::from([rng.below(nodes)]),
    }
}

/// Returns a random nonempty subset of the nodes, which is a proper subset if there is more than
/// one node.
fn random_subset(rng: &mut SeededRng, nodes: usize) -> BTreeSet<usize> {
    let count = 1 + rng.below(nodes.max(2) - 1);
    let mut rest: Vec<usize> = (0..nodes).collect();
    (0..count).map(|_| rest.swap_remove(rng.below(rest.len()))).collect()
}

fn random_partition(rng: &mut SeededRng, nodes: usize) -> (BTreeSet<Link>, String) {
    let one = BTreeSet::from([rng.below(nodes)]);
    let others = complement(&one, nodes);
    match rng.below(6) {
        0 => {
            let half = random_subset(rng, nodes);
            let rest = complement(&half, nodes);
            let description = format!("partition {} from {}", names(&half), names(&rest));
            (links_between(&half, &rest), description)
        }
        1 if nodes > 2 => {
            let sides = random_subset(rng, nodes);
            let bridge = rng.below(nodes);
            let without = |mut side: BTreeSet<usize>| {
                side.remove(&bridge);
                side
            };
            let (half, rest) = (without(sides.clone()), without(complement(&sides, nodes)));
            let (half_names, rest_names) = (names(&half), names(&rest));
            let description =
                format!("partition {half_names} from {rest_names}, bridged by n{}", bridge + 1);
            (links_between(&half, &rest), description)
        }
        2 => (links(&one, &others), format!("block traffic from {}", names(&one))),
        3 => (links(&others, &one), format!("block traffic to {}", names(&one))),
        _ => (links_between(&one, &others), format!("isolate {}", names(&one))),
    }
}

/// Returns the links in both directions between the data center `center` and the other data centers
/// of a cluster of `nodes` nodes.
pub fn data_center_links(center: usize, nodes: usize) -> BTreeSet<Link> {
    let inside = (0..nodes).filter(|&node| data_center(node) == center).collect();
    links_between(&inside, &complement(&inside, nodes))
}

fn complement(part: &BTreeSet<usize>, nodes: usize) -> BTreeSet<usize> {
    (0..nodes).filter(|node| !part.contains(node)).collect()
}

/// Returns the directed links from every node in `from` to every node in `to`.
fn links(from: &BTreeSet<usize>, to: &BTreeSet<usize>) -> BTreeSet<Link> {
    from.iter().flat_map(|&from| to.iter().map(move |&to| Link { from, to })).collect()
}

/// Returns the links in both directions between two sets of nodes.
fn links_between(one: &BTreeSet<usize>, other: &BTreeSet<usize>) -> BTreeSet<Link> {
    &links(one, other) | &links(other, one)
}

/// Formats nodes with their 1-based names, such as `n1, n4`.
fn names(nodes: &BTreeSet<usize>) -> String {
    nodes.iter().map(|node| format!("n{}", node + 1)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [FaultKind; 4] =
        [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition, FaultKind::DataCenter];

    #[test]
    fn schedule_is_determined_by_seed() {
        let of_seed = |seed| plan(seed, &KINDS, 6, Duration::from_secs(120));
        assert_eq!(of_seed(1), of_seed(1));
        assert_ne!(of_seed(1), of_seed(2));
        assert_eq!(plan(1, &[], 6, Duration::from_secs(120)), []);
    }

    #[test]
    fn faults_follow_each_other_and_leave_time_to_recover() {
        for seed in 0..500 {
            let length = Duration::from_secs(8 + seed % 100);
            let episodes = plan(seed, &KINDS, 1 + (seed % 9) as usize, length);
            let quiet = (length / QUIET_SHARE).min(QUIET_MAX);
            let mut at = quiet;
            for episode in &episodes {
                assert!(at <= episode.begins && episode.begins < episode.ends, "{episode:?}");
                at = episode.ends;
            }
            assert!(at + quiet <= length, "seed {seed}: {episodes:?}");
            assert!(!episodes.is_empty(), "seed {seed}");
        }
    }

    #[test]
    fn each_kind_occurs_within_twenty_seconds() {
        let kinds = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
        for seed in 0..100 {
            let episodes = plan(seed, &kinds, 6, Duration::from_secs(20));
            let occurs = |is: fn(&Fault) -> bool| episodes.iter().any(|e| is(&e.fault));
            assert!(occurs(|fault| matches!(fault, Fault::Kill(_))), "seed {seed}");
            assert!(occurs(|fault| matches!(fault, Fault::Pause(_))), "seed {seed}");
            assert!(occurs(|fault| matches!(fault, Fault::Cut(_))), "seed {seed}");
        }
    }

    #[test]
    fn data_center_fault_cuts_only_external_links() {
        let mut rng = SeededRng::new(3);
        let (fault, description) = random_fault(&mut rng, FaultKind::DataCenter, 6);
        let Fault::Cut(links) = fault else { panic!("{fault:?}") };
        assert_eq!(links.len(), 2 * 2 * 4, "{description}: {links:?}");
        assert!(links.iter().all(|link| data_center(link.from) != data_center(link.to)));
    }
}
