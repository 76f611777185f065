//! Faults for clusters whose data spans several replica sets.
//!
//! ```text
//!   migrations   a replica set sends a third of its buckets away, and the governor rebalances
//!   membership   all instances of one replica set join late or are expelled
//! ```

use basalt_core::runtime::Rng;

use super::FaultKind;
use crate::plan::{Fault, Topology};

/// The value of `Fault::amount` that makes an expulsion fault expel the whole replica set by name,
/// instead of one instance at a time.
pub const WHOLE_SET: u64 = 2;

/// Generates bucket migrations between random replica sets, at most `gap_ms` apart, over a fault
/// phase of `chaos_ms`.
pub fn migrations(gap_ms: u64, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.below(1_000);
    while at_ms < chaos_ms {
        let amount = rng.below(1_000);
        faults.push(Fault { amount, ..Fault::new(FaultKind::MoveBuckets, at_ms, 1, &[0]) });
        at_ms += rng.range(gap_ms / 4, gap_ms);
    }
    faults
}

/// Generates faults that make the last replica set's worth of instances join late, be expelled, or
/// both, during a fault phase of `chaos_ms`. The replica set
/// receives its share of the buckets when it joins, and is drained before it leaves.
pub fn joins_or_leaves(topology: &Topology, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let (joins, leaves) = match rng.below(3) {
        0 => (false, true),
        1 => (true, true),
        _ => (true, false),
    };
    let (all, half_ms) = (topology.nodes.len(), chaos_ms / 2);
    let mut faults = Vec::new();
    for node in all - topology.replica_set_size()..all {
        let fault = |kind, at_ms| Fault::new(kind, at_ms, 1, &[node as u16]);
        if joins {
            faults.push(fault(FaultKind::LateJoin, rng.below(half_ms)));
        }
        if leaves {
            let at_ms = if joins { half_ms } else { 0 } + rng.below(half_ms);
            faults.push(Fault { for_ms: None, ..fault(FaultKind::Expel, at_ms) });
        }
    }
    // In half of the plans, expel the replica set by name instead of one instance at a time.
    let is_expulsion = |fault: &&mut Fault| fault.kind == FaultKind::Expel;
    let first_ms = faults.iter_mut().find(is_expulsion).map(|fault| fault.at_ms);
    if let Some(at_ms) = first_ms.filter(|at_ms| at_ms % 2 == 0) {
        for fault in faults.iter_mut().filter(is_expulsion) {
            (fault.at_ms, fault.amount) = (at_ms, WHOLE_SET);
        }
    }
    faults
}
