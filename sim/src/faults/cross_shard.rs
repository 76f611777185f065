//! What shows only where rows are in several replica sets.
//!
//! ```text
//!   moves     a replica set gives a third of its buckets away; the governor sends as many back, others perhaps
//!   members   the instances of a whole replica set join late, or are expelled
//!   steps     prepare ─► validate ─► decide ─► end        who said one of these stands still or dies, for longer
//!                  ╳ here, or at any other step           than others wait for it, and so does who moves buckets
//!   cuts      as steps, but the whole replica set is cut off: no new leader answers in its place
//! ```

use basalt_core::runtime::Rng;

use super::Kind;
use crate::plan::{Fault, Topology};

/// An instance stops after it has sent 0..STEPS_PASSED steps. The amount of such a fault is that number, and
/// `STEPS_PASSED` times the milliseconds that it still runs after the last one.
pub const STEPS_PASSED: u64 = 4;
/// Longer than a message takes: then the others have heard the step.
const LIVES_ON_MS: u64 = 50;
/// Long enough for a busy instance to say its steps.
const STALL_MS: u64 = 400;
/// The amount of an expulsion that names the replica set, where all its instances are to go.
pub const WHOLE_SET: u64 = 2;

/// Has buckets move to and fro, wherever they are, at most `gap_ms` apart.
pub fn moves(gap_ms: u64, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.below(1_000);
    while at_ms < chaos_ms {
        let amount = rng.below(1_000);
        let (kind, for_ms) = (Kind::MoveBuckets, Some(1));
        faults.push(Fault { kind, at_ms, for_ms, nodes: vec![0], peers: Vec::new(), amount });
        at_ms += rng.range(gap_ms / 4, gap_ms);
    }
    faults
}

/// Has the last instances, as many as make a replica set, join late, or be expelled, or both. They take their share of the
/// buckets, and give all away before they go.
pub fn joins_or_leaves(
    topology: &Topology,
    may_leave: bool,
    chaos_ms: u64,
    rng: &mut Rng,
) -> Vec<Fault> {
    let (joins, leaves) = match rng.below(3) {
        0 if may_leave => (false, true),
        1 if may_leave => (true, true),
        _ => (true, false),
    };
    let (all, half_ms) = (topology.nodes.len(), chaos_ms / 2);
    let mut faults = Vec::new();
    for node in all - topology.copies()..all {
        let fault = |kind, at_ms, for_ms| Fault {
            kind,
            at_ms,
            for_ms,
            nodes: vec![node as u16],
            peers: Vec::new(),
            amount: 1,
        };
        faults.extend(joins.then(|| fault(Kind::LateJoin, rng.below(half_ms), Some(1))));
        let earliest_ms = if joins { half_ms } else { 0 };
        faults.extend(leaves.then(|| fault(Kind::Expel, earliest_ms + rng.below(half_ms), None)));
    }
    // Half of the operators expel the replica set by its name.
    let is_expulsion = |fault: &&mut Fault| fault.kind == Kind::Expel;
    let first_ms = faults.iter_mut().find(is_expulsion).map(|fault| fault.at_ms);
    if let Some(at_ms) = first_ms.filter(|at_ms| at_ms % 2 == 0) {
        for fault in faults.iter_mut().filter(is_expulsion) {
            (fault.at_ms, fault.amount) = (at_ms, WHOLE_SET);
        }
    }
    faults
}

/// Has instances stand still or die at the steps of what concerns several replica sets, at most `gap_ms` apart.
pub fn steps(topology: &Topology, gap_ms: u64, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.below(1_000);
    while at_ms < chaos_ms {
        let kind = if rng.below(2) == 0 { Kind::KillAtStep } else { Kind::PauseAtStep };
        let lives_on_ms = if rng.below(3) == 0 { 0 } else { rng.below(LIVES_ON_MS) };
        let trap = Fault {
            kind,
            at_ms,
            for_ms: Some(rng.range(200, 2_500)),
            nodes: vec![rng.below(topology.nodes.len() as u64) as u16],
            peers: Vec::new(),
            amount: rng.below(STEPS_PASSED) + STEPS_PASSED * lives_on_ms,
        };
        if kind == Kind::KillAtStep && lives_on_ms > 0 {
            // Others hear the step, and the disk has none of what was written for it.
            faults.push(Fault {
                kind: Kind::DiskStall,
                for_ms: Some(STALL_MS),
                amount: 1,
                ..trap.clone()
            });
        }
        faults.push(trap);
        at_ms += rng.range(gap_ms / 8, gap_ms);
    }
    faults
}

/// Has replica sets cut off at a step, one after the other, for longer than a participant waits for its anchor.
pub fn cuts(topology: &Topology, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.below(1_000);
    while at_ms < chaos_ms {
        let for_ms = rng.range(2_500, 4_000);
        let lives_on_ms = if rng.below(2) == 0 { 0 } else { rng.below(LIVES_ON_MS) };
        faults.push(Fault {
            kind: Kind::CutAtStep,
            at_ms,
            for_ms: Some(for_ms),
            nodes: vec![rng.below(topology.nodes.len() as u64) as u16],
            peers: Vec::new(),
            amount: rng.below(STEPS_PASSED) + STEPS_PASSED * lives_on_ms,
        });
        at_ms += for_ms + rng.below(1_000);
    }
    faults
}
