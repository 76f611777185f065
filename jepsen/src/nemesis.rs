//! When what breaks in a cluster under test: a plan made from a seed.
//!
//! ```text
//!   quiet ─▶ fault ─ healed ─▶ fault ─ healed ─▶ … ─▶ quiet
//!            └ episode ┘       └ episode ┘
//! ```
//! One fault at a time, each kind in turn. The next one often begins before the cluster has recovered
//! from the last.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::rng::Dice;

/// Data centres that the nodes are spread over.
pub const DATA_CENTRES: usize = 3;

/// The data centre of a node. Nodes are numbered from 0.
pub fn data_centre(node: usize) -> usize {
    node % DATA_CENTRES
}

/// A way to break a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Processes end without warning and are started again.
    Kill,
    /// Processes stand still and go on.
    Pause,
    /// Nodes do not hear each other.
    Partition,
    /// A data centre is cut off.
    DataCentre,
    /// The disk of a node is full, and it has to start on that.
    Disk,
    /// A node is expelled, or loses its data; a new one takes its place.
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

/// Messages from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub from: usize,
    pub to: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill(BTreeSet<usize>),
    Pause(BTreeSet<usize>),
    /// Nothing arrives over these links until they are healed.
    Cut(BTreeSet<Link>),
    FillDisk(usize),
    /// The cluster is told that this node leaves for good.
    Expel(usize),
    /// The node ends without warning, and its data is gone.
    LoseData(usize),
}

/// A fault and its time, measured from the begin of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode {
    pub begins: Duration,
    pub ends: Duration,
    pub fault: Fault,
    /// The fault in words, for people.
    pub words: String,
}

/// Time before the first fault, and after the last: a share of the run, but no more than this.
const QUIET_MAX: Duration = Duration::from_secs(5);
const QUIET_SHARE: u32 = 6;
/// How long a fault lasts. The longest ones outlast the time after which a silent node is called Offline.
const FAULT_MS: (usize, usize) = (1_000, 9_000);
const PAUSE_BETWEEN_MS: (usize, usize) = (300, 4_000);

/// Plans the faults of a run. Without `kinds` there are none.
pub fn plan(seed: u64, kinds: &[FaultKind], nodes: usize, length: Duration) -> Vec<Episode> {
    let quiet = (length / QUIET_SHARE).min(QUIET_MAX);
    let end = length - quiet;
    let mut dice = Dice::new(seed);
    let mut episodes = Vec::new();
    let mut turn = Vec::new();
    let mut at = quiet;
    // In a short run each kind has its time, too.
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

/// A time within the range, and no longer than `most`.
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
            let words = format!("cut off data centre dc{} ({})", centre + 1, names(&inside));
            (Fault::Cut(apart(&inside, &complement(&inside, nodes))), words)
        }
        FaultKind::Disk => {
            let node = dice.roll(nodes);
            (Fault::FillDisk(node), format!("fill the disk of n{} and restart it", node + 1))
        }
        FaultKind::Member => {
            let node = dice.roll(nodes);
            match dice.roll(2) {
                0 => (Fault::Expel(node), format!("replace n{}, which is expelled", node + 1)),
                _ => (Fault::LoseData(node), format!("replace n{}, which lost its data", node + 1)),
            }
        }
    }
}

/// Mostly one node, sometimes a data centre, any of them, or all.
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

/// Some of the nodes: at least one, and not all where there are several.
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
                format!("partition {half_names} from {rest_names}, but not n{}", bridge + 1);
            (apart(&half, &rest), words)
        }
        2 => (links(&one, &others), format!("nobody hears {}", names(&one))),
        3 => (links(&others, &one), format!("{} hears nobody", names(&one))),
        _ => (apart(&one, &others), format!("isolate {}", names(&one))),
    }
}

fn complement(part: &BTreeSet<usize>, nodes: usize) -> BTreeSet<usize> {
    (0..nodes).filter(|node| !part.contains(node)).collect()
}

/// All links from one side to the other.
fn links(from: &BTreeSet<usize>, to: &BTreeSet<usize>) -> BTreeSet<Link> {
    from.iter().flat_map(|&from| to.iter().map(move |&to| Link { from, to })).collect()
}

/// All links between two sides.
fn apart(one: &BTreeSet<usize>, other: &BTreeSet<usize>) -> BTreeSet<Link> {
    &links(one, other) | &links(other, one)
}

/// `n1, n4`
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
