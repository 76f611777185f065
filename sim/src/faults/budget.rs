//! The fault budget, which keeps a run within the failures that the cluster must tolerate.
//!
//! A cluster tolerates the loss of [`Topology::tolerated_failures`] instances, so a run picks at
//! most that many *victims*. Only victims may lose durable data or fail permanently. All other
//! faults, such as simultaneous crashes, partitions and slow disks, preserve every copy of the
//! data, and the cluster must recover once they end.

use basalt_core::runtime::Rng;

use super::kind::{Damage, Kind};
use crate::plan::{Fault, Topology};

/// The instances that may lose data or fail permanently in one run.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The instances that may lose their durable data.
    victims: Vec<u16>,
    beyond: bool,
}

impl Budget {
    /// Picks the victims of a run. In a beyond-budget run, every instance is a victim.
    pub fn draw(topology: &Topology, beyond: bool, rng: &mut Rng) -> Budget {
        let count = topology.nodes.len();
        let allowed = if beyond { count } else { topology.survives() };
        let mut nodes: Vec<u16> = (0..count as u16).collect();
        shuffle(&mut nodes, rng);
        nodes.truncate(allowed);
        nodes.sort_unstable();
        Budget { victims: nodes, beyond }
    }

    /// Returns the instances that a fault of this kind may target.
    pub fn candidates(&self, kind: Kind, topology: &Topology) -> Vec<u16> {
        match kind.damage() {
            Damage::None if matches!(kind, Kind::PermanentLoss | Kind::Expel) => {
                self.victims.clone()
            }
            // A late joiner counts as a lost copy, because the cluster starts without it. The
            // bootstrap instance cannot join late.
            Damage::None if kind == Kind::LateJoin => {
                self.victims.iter().copied().filter(|node| *node != 0).collect()
            }
            Damage::None => (0..topology.nodes.len() as u16).collect(),
            Damage::OneCopy => self.victims.clone(),
            Damage::BeyondBudget if self.beyond => (0..topology.nodes.len() as u16).collect(),
            Damage::BeyondBudget => Vec::new(),
        }
    }

    /// Returns whether `faults` stay within the budget. This also applies to edited or shrunk
    /// plans.
    pub fn is_survivable(topology: &Topology, faults: &[Fault]) -> bool {
        let mut harmed: Vec<u16> = Vec::new();
        let is_of_whole_set = |kind: Kind| {
            let nodes = faults.iter().filter(|f| f.kind == kind).map(|f| f.nodes.len());
            topology.has_several_sets() && nodes.sum::<usize>() == topology.copies()
        };
        for fault in faults {
            // Adding or expelling a whole replica set loses no data, because it owns no buckets
            // until it is full, and is drained before its last instance leaves.
            if matches!(fault.kind, Kind::Expel | Kind::LateJoin) && is_of_whole_set(fault.kind) {
                continue;
            }
            match fault.kind.damage() {
                Damage::BeyondBudget => return false,
                Damage::None if fault.kind == Kind::LateJoin => harmed.extend(&fault.nodes),
                Damage::None if fault.for_ms.is_some() => {}
                Damage::None | Damage::OneCopy if fault.for_ms.is_none() => {
                    harmed.extend(fault.outcasts());
                }
                Damage::None | Damage::OneCopy => harmed.extend(&fault.nodes),
            }
        }
        harmed.sort_unstable();
        harmed.dedup();
        harmed.len() <= topology.survives()
    }
}

/// Shuffles `items` uniformly (Fisher-Yates).
pub fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for k in (1..items.len()).rev() {
        items.swap(k, rng.below(k as u64 + 1) as usize);
    }
}
