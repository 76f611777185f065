//! Generates the fault schedule of a cluster test from a seed.
//!
//! ```text
//!   quiet ─▶ fault ─ healed ─▶ fault ─ healed ─▶ … ─▶ quiet
//!            └ episode ┘       └ episode ┘
//! ```
//! One fault is active at a time, and every enabled kind occurs once before any repeats. A fault
//! often starts before the cluster has recovered from the previous one.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::rng::Dice;

/// Number of data centers across which the nodes are distributed.
pub const DATA_CENTRES: usize = 3;

/// Returns the data center of a node. Nodes and data centers are numbered from 0.
pub fn data_centre(node: usize) -> usize {
    node % DATA_CENTRES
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
    DataCentre,
    /// Fills a node's disk and restarts the node on the full disk.
    Disk,
    /// Expels a node or deletes its data, and starts a new node in its place.
    Member,
}

impl FaultKind {
    pub const ALL: [FaultKind; 6] = [
        FaultKind::Kill,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::DataCentre,
        FaultKind::Disk,
        FaultKind::Member,
    ];

    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill",
            FaultKind::Pause => "pause",
            FaultKind::Partition => "partition",
            FaultKind::DataCentre => "dc",
            FaultKind::Disk => "disk",
            FaultKind::Member => "member",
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
    FillDisk(usize),
    /// Permanently removes the node from the cluster.
    Expel(usize),
    /// Kills the node and deletes its data.
    LoseData(usize),
}

/// A fault and the interval during which it is active, relative to the start of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode {
    pub begins: Duration,
    pub ends: Duration,
    pub fault: Fault,
    /// A human-readable description of the fault.
    pub words: String,
}

/// Upper limit on the fault-free periods at the start and end of a run, each of which otherwise
/// lasts 1/`QUIET_SHARE` of the run.
const QUIET_MAX: Duration = Duration::from_secs(5);
const QUIET_SHARE: u32 = 6;
/// Range of fault durations in milliseconds. The longest faults exceed the timeout after which an
/// unresponsive node is marked Offline.
const FAULT_MS: (usize, usize) = (1_000, 9_000);
const PAUSE_BETWEEN_MS: (usize, usize) = (300, 4_000);

/// Returns the fault schedule for a run of `length` on `nodes` nodes, in time order. The schedule
/// is empty if `kinds` is empty.
pub fn plan(seed: u64, kinds: &[FaultKind], nodes: usize, length: Duration) -> Vec<Episode> {
    let quiet = (length / QUIET_SHARE).min(QUIET_MAX);
    let end = length - quiet;
    let mut dice = Dice::new(seed);
    let mut episodes = Vec::new();
    let mut turn = Vec::new();
    let mut at = quiet;
    // Cap the durations so that every kind gets a share of even a short run.
    let share_ms = (end.saturating_sub(quiet) / (kinds.len().max(1) as u32)).as_millis() as usize;
    while !kinds.is_empty() {
        if turn.is_empty() {
            turn = kinds.to_vec();
        }
        let kind = turn.swap_remove(dice.roll(turn.len()));
        let ends = at + draw_ms(&mut dice, FAULT_MS, share_ms * 3 / 4);
        if ends > end {
            break;
        }
        let (fault, words) = draw_fault(&mut dice, kind, nodes);
        episodes.push(Episode { begins: at, ends, fault, words });
        at = ends + draw_ms(&mut dice, PAUSE_BETWEEN_MS, share_ms / 4);
    }
    episodes
}

/// Returns a random duration within `range`, in milliseconds. The upper end is lowered to `limit`,
/// but never below the lower end.
fn draw_ms(dice: &mut Dice, range: (usize, usize), most: usize) -> Duration {
    let high = range.1.min(most).max(range.0 + 1);
    Duration::from_millis((range.0 + dice.roll(high - range.0)) as u64)
}

fn draw_fault(dice: &mut Dice, kind: FaultKind, nodes: usize) -> (Fault, String) {
    match kind {
        FaultKind::Kill => {
            let victims = draw_victims(dice, nodes);
            let words = format!("kill {}", names(&victims));
            (Fault::Kill(victims), words)
        }
        FaultKind::Pause => {
            let victims = draw_victims(dice, nodes);
            let words = format!("pause {}", names(&victims));
            (Fault::Pause(victims), words)
        }
        FaultKind::Partition => {
            let (links, words) = draw_partition(dice, nodes);
            (Fault::Cut(links), words)
        }
        FaultKind::DataCentre => {
            let centre = dice.roll(DATA_CENTRES.min(nodes));
            let inside = (0..nodes).filter(|&node| data_centre(node) == centre).collect();
            let words = format!("isolate data center dc{} ({})", centre + 1, names(&inside));
            (Fault::Cut(apart(&inside, &complement(&inside, nodes))), words)
        }
        FaultKind::Disk => {
            let node = dice.roll(nodes);
            (Fault::FillDisk(node), format!("fill the disk of n{} and restart it", node + 1))
        }
        FaultKind::Member => {
            let node = dice.roll(nodes);
            match dice.roll(2) {
                0 => (Fault::Expel(node), format!("expel and replace n{}", node + 1)),
                _ => (Fault::LoseData(node), format!("wipe and replace n{}", node + 1)),
            }
        }
    }
}

/// Chooses the nodes to kill or pause: usually one, but sometimes a data center, a random subset or
/// all nodes.
fn draw_victims(dice: &mut Dice, nodes: usize) -> BTreeSet<usize> {
    match dice.roll(8) {
        0 => (0..nodes).collect(),
        1 => draw_part(dice, nodes),
        2 | 3 => {
            let centre = dice.roll(DATA_CENTRES.min(nodes));
            (0..nodes).filter(|&node| data_centre(node) == centre).collect()
        }
        _ => BTreeSet::from([dice.roll(nodes)]),
    }
}

/// Returns a random nonempty subset of the nodes, which is a proper subset if there is more than
/// one node.
fn draw_part(dice: &mut Dice, nodes: usize) -> BTreeSet<usize> {
    let count = 1 + dice.roll(nodes.max(2) - 1);
    let mut rest: Vec<usize> = (0..nodes).collect();
    (0..count).map(|_| rest.swap_remove(dice.roll(rest.len()))).collect()
}

fn draw_partition(dice: &mut Dice, nodes: usize) -> (BTreeSet<Link>, String) {
    let one = BTreeSet::from([dice.roll(nodes)]);
    let others = complement(&one, nodes);
    match dice.roll(6) {
        0 => {
            let half = draw_part(dice, nodes);
            let rest = complement(&half, nodes);
            let words = format!("partition {} from {}", names(&half), names(&rest));
            (apart(&half, &rest), words)
        }
        1 if nodes > 2 => {
            let sides = draw_part(dice, nodes);
            let bridge = dice.roll(nodes);
            let without = |mut side: BTreeSet<usize>| {
                side.remove(&bridge);
                side
            };
            let (half, rest) = (without(sides.clone()), without(complement(&sides, nodes)));
            let (half_names, rest_names) = (names(&half), names(&rest));
            let words =
                format!("partition {half_names} from {rest_names}, bridged by n{}", bridge + 1);
            (apart(&half, &rest), words)
        }
        2 => (links(&one, &others), format!("block traffic from {}", names(&one))),
        3 => (links(&others, &one), format!("block traffic to {}", names(&one))),
        _ => (apart(&one, &others), format!("isolate {}", names(&one))),
    }
}

fn complement(part: &BTreeSet<usize>, nodes: usize) -> BTreeSet<usize> {
    (0..nodes).filter(|node| !part.contains(node)).collect()
}

/// Returns the directed links from every node in `from` to every node in `to`.
fn links(from: &BTreeSet<usize>, to: &BTreeSet<usize>) -> BTreeSet<Link> {
    from.iter().flat_map(|&from| to.iter().map(move |&to| Link { from, to })).collect()
}

/// Returns the links in both directions between two sets of nodes.
fn apart(one: &BTreeSet<usize>, other: &BTreeSet<usize>) -> BTreeSet<Link> {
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
        [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition, FaultKind::DataCentre];

    #[test]
    fn a_seed_has_its_plan() {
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
    fn each_kind_has_its_turn_in_twenty_seconds() {
        let kinds = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
        for seed in 0..100 {
            let episodes = plan(seed, &kinds, 6, Duration::from_secs(20));
            let is_there = |is: fn(&Fault) -> bool| episodes.iter().any(|e| is(&e.fault));
            assert!(is_there(|fault| matches!(fault, Fault::Kill(_))), "seed {seed}");
            assert!(is_there(|fault| matches!(fault, Fault::Pause(_))), "seed {seed}");
            assert!(is_there(|fault| matches!(fault, Fault::Cut(_))), "seed {seed}");
        }
    }

    #[test]
    fn a_data_centre_is_cut_off_both_ways_and_whole_inside() {
        let mut dice = Dice::new(3);
        let (fault, words) = draw_fault(&mut dice, FaultKind::DataCentre, 6);
        let Fault::Cut(links) = fault else { panic!("{fault:?}") };
        assert_eq!(links.len(), 2 * 2 * 4, "{words}: {links:?}");
        assert!(links.iter().all(|link| data_centre(link.from) != data_centre(link.to)));
    }
}
