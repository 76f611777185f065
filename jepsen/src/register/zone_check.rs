//! An O(n log n) linearizability check for registers whose values are each written once.
//!
//! In any linearization, the write of a value and its reads are contiguous. Let `f` be the earliest
//! completion among these operations and `s` the latest invocation. If `f < s`, the register must
//! hold the value from `f` to `s`, which is a *forward zone*. Otherwise all of the operations
//! overlap during `s..f`, which is a *backward zone*, and they can be linearized at any one point
//! in it.
//!
//! ```text
//!   write 1 ├──┤f                    forward zone of 1: f..s
//!   read  1          s├────┤
//!   write 2      s├─┤f               backward zone of 2, inside that of 1: impossible
//! ```
//!
//! A history is linearizable if and only if no read completes before the write of its value is
//! invoked, no two forward zones overlap, and no backward zone is contained in a forward zone
//! (Gibbons and Korach, *Testing Shared Memories*, 1997, section 4).

use crate::history::{NEVER, OperationId};

use super::{Action, Counterexample, NIL_VALUE, RegisterOp};

/// The earliest completion and the latest invocation among the write and the reads of one value,
/// which bound when the register held that value. `first_end` and `last_start` are event indexes
/// plus 1, so that 0 precedes all events.
#[derive(Clone, Copy)]
struct Zone {
    write: Option<(OperationId, u32)>,
    first_end: u32,
    first_ended: Option<OperationId>,
    last_start: u32,
    last_started: Option<OperationId>,
    has_reads: bool,
    is_certain: bool,
}

impl Zone {
    const EMPTY: Zone = Zone {
        write: None,
        first_end: NEVER,
        first_ended: None,
        last_start: 0,
        last_started: None,
        has_reads: false,
        is_certain: false,
    };

    fn add(&mut self, call: &RegisterOp) {
        let (start, end) = (call.invoked + 1, call.deadline.saturating_add(1));
        if end < self.first_end {
            self.first_end = end;
            self.first_ended = Some(call.id);
        }
        if self.last_started.is_none() || start > self.last_start {
            self.last_start = start;
            self.last_started = Some(call.id);
        }
        self.is_certain |= call.deadline != NEVER;
    }

    fn is_forward(&self) -> bool {
        self.first_end < self.last_start
    }

    fn operations(&self) -> Vec<OperationId> {
        let mut ids: Vec<OperationId> =
            [self.write.map(|(id, _)| id), self.first_ended, self.last_started]
                .into_iter()
                .flatten()
                .collect();
        ids.sort();
        ids.dedup();
        ids
    }
}

/// Checks `calls`, the operations on one register, for linearizability without a search. Their
/// values are indexes below `value_count`. Returns `None` if the algorithm does not apply because
/// of a compare-and-set or a repeated value, `Some(None)` if the register is linearizable, and a
/// counterexample otherwise.
pub(super) fn check(calls: &[RegisterOp], value_count: usize) -> Option<Option<Counterexample>> {
    let mut zones = vec![Zone::EMPTY; value_count];
    for call in calls {
        match call.action {
            Action::Swap { .. } => return None,
            Action::Write(value) => {
                let zone = &mut zones[value as usize];
                if value == NIL_VALUE || zone.write.is_some() {
                    return None;
                }
                zone.write = Some((call.id, call.invoked));
                zone.add(call);
            }
            Action::Read(value) => {
                zones[value as usize].has_reads = true;
                zones[value as usize].add(call);
            }
        }
    }
    Some(find_early_read(calls, &zones).or_else(|| find_conflict(zones)))
}

/// Returns a counterexample if one of `calls` read a value that was never written, or whose write
/// was invoked only after the read completed. `zones` is indexed by value and records each value's
/// write.
fn find_early_read(calls: &[RegisterOp], zones: &[Zone]) -> Option<Counterexample> {
    for call in calls {
        let Action::Read(value) = call.action else { continue };
        if value == NIL_VALUE {
            continue;
        }
        match zones[value as usize].write {
            None => {
                let explanation = "a read returned a value that was never written".to_string();
                return Some(Counterexample { operations: vec![call.id], explanation });
            }
            Some((write, invoked)) if call.deadline < invoked => {
                let explanation = "a read ended before the write of its value began".to_string();
                return Some(Counterexample { operations: vec![call.id, write], explanation });
            }
            Some(_) => {}
        }
    }
    None
}

fn find_conflict(mut zones: Vec<Zone>) -> Option<Counterexample> {
    // Nil is the initial value, so its zone starts before all events.
    let nil = &mut zones[NIL_VALUE as usize];
    if nil.has_reads {
        nil.first_end = 0;
        nil.first_ended = None;
    }
    // A write with an unknown outcome that was never read may not have taken effect.
    zones.retain(|zone| zone.has_reads || zone.is_certain);
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) =
        zones.into_iter().partition(Zone::is_forward);
    forward.sort_by_key(|zone| zone.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_start {
            return Some(conflict(
                &pair[0],
                &pair[1],
                "two values must both have been current: each existed before, and was seen after, \
                 the same point in time",
            ));
        }
    }
    for zone in &backward {
        let after = forward.partition_point(|other| other.first_end < zone.last_start);
        let Some(around) = after.checked_sub(1).map(|index| &forward[index]) else { continue };
        if zone.first_end < around.last_start {
            return Some(conflict(
                around,
                zone,
                "a value was current both before and after the write of another value",
            ));
        }
    }
    None
}

fn conflict(one: &Zone, other: &Zone, explanation: &str) -> Counterexample {
    let mut operations = one.operations();
    operations.extend(other.operations());
    Counterexample { operations, explanation: explanation.to_string() }
}
