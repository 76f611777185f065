//! The fault budget, which keeps a run within the failures that the cluster must tolerate.
//!
//! A cluster tolerates the loss of [`Topology::tolerated_failures`] instances, so a run picks at
//! most that many *victims*. Only victims may lose durable data or fail permanently. All other
//! faults, such as simultaneous crashes, partitions and slow disks, preserve every copy of the
//! data, and the cluster must recover once they end.

use basalt_core::runtime::Rng;

use super::kind::{Damage, FaultKind};
use crate::plan::{Fault, Topology};

/// The instances that may lose data or fail permanently in one run.
#[derive(Clone, Debug)]
pub struct FaultBudget {
    /// The instances that may lose their durable data.
    victims: Vec<u16>,
    is_beyond_budget: bool,
}

impl FaultBudget {
    /// Picks the instances that may lose their data in a run. If `is_beyond_budget` is set, the
    /// faults may exceed what the cluster tolerates, and all instances are picked.
    pub fn generate(topology: &Topology, is_beyond_budget: bool, rng: &mut Rng) -> FaultBudget {
        let count = topology.nodes.len();
        let allowed = if is_beyond_budget { count } else { topology.tolerated_failures() };
        let mut nodes: Vec<u16> = (0..count as u16).collect();
        shuffle(&mut nodes, rng);
        nodes.truncate(allowed);
        nodes.sort_unstable();
        FaultBudget { victims: nodes, is_beyond_budget }
    }

    /// Returns the indexes of the instances in `topology` that a fault of `kind` may target. Faults
    /// that lose data or remove an instance are limited to the run's chosen victims.
    pub fn candidates(&self, kind: FaultKind, topology: &Topology) -> Vec<u16> {
        match kind.damage() {
            Damage::None if matches!(kind, FaultKind::PermanentLoss | FaultKind::Expel) => {
                self.victims.clone()
            }
            // A late joiner counts as a lost copy, because the cluster starts without it. The
            // bootstrap instance cannot join late.
            Damage::None if kind == FaultKind::LateJoin => {
                self.victims.iter().copied().filter(|node| *node != 0).collect()
            }
            Damage::None => (0..topology.nodes.len() as u16).collect(),
            Damage::OneCopy => self.victims.clone(),
            Damage::BeyondBudget if self.is_beyond_budget => {
                (0..topology.nodes.len() as u16).collect()
            }
            Damage::BeyondBudget => Vec::new(),
        }
    }

    /// Returns whether the cluster is expected to survive `faults`, given how many instances they
    /// damage or remove permanently. This also works for edited or shrunk plans.
    pub fn is_survivable(topology: &Topology, faults: &[Fault]) -> bool {
        let mut affected: Vec<u16> = Vec::new();
        let covers_whole_set = |kind: FaultKind| {
            let nodes =
                faults.iter().filter(|fault| fault.kind == kind).map(|fault| fault.nodes.len());
            topology.has_several_sets() && nodes.sum::<usize>() == topology.replica_set_size()
        };
        for fault in faults {
            // Adding or expelling a whole replica set loses no data, because it owns no buckets
            // until it is full, and is drained before its last instance leaves.
            if matches!(fault.kind, FaultKind::Expel | FaultKind::LateJoin)
                && covers_whole_set(fault.kind)
            {
                continue;
            }
            // An operator recovers from the loss of exactly half of the replicas. This loses no
            // data, because every majority includes a survivor.
            let loses_half = fault.nodes.len() * 2 == topology.replica_set_size();
            if fault.kind == FaultKind::QuorumLoss && loses_half {
                continue;
            }
            // The plans with this fault keep all rows in other replica sets.
            if fault.kind == FaultKind::SetLoss {
                continue;
            }
            match fault.kind.damage() {
                Damage::BeyondBudget => return false,
                Damage::None if fault.kind == FaultKind::LateJoin => affected.extend(&fault.nodes),
                _ if fault.for_ms.is_none() => affected.extend(fault.unavailable_nodes()),
                Damage::None => {}
                Damage::OneCopy => affected.extend(&fault.nodes),
            }
        }
        affected.sort_unstable();
        affected.dedup();
        // With an arbiter, the instances of one site belong to different replica sets.
        let site = |node: &u16| topology.nodes.get(usize::from(*node));
        let is_one_site = affected.iter().all(|node| site(node) == site(&affected[0]));
        affected.len() <= topology.tolerated_failures() || topology.has_arbiter() && is_one_site
    }
}

/// Shuffles `items` uniformly (Fisher-Yates).
pub fn shuffle<T>(items: &mut [T], rng: &mut Rng) {
    for k in (1..items.len()).rev() {
        items.swap(k, rng.below(k as u64 + 1) as usize);
    }
}
