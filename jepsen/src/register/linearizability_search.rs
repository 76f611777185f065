//! Linearizability search for registers with compare-and-set operations or repeated values.
//!
//! This is Wing and Gong's algorithm with Lowe's just-in-time linearization (*Testing for
//! Linearizability*, 2017). It processes events in order and tracks the possible *configurations*,
//! each of which is a register value and the set of pending operations that are already linearized.
//! An operation is linearized only when a completion forces it. Three optimizations keep the set of
//! configurations small:
//!
//! * A pending read of the current value is linearized immediately, which never excludes a valid
//!   order.
//! * A write is *silent* if no pending read or compare-and-set needs its value. It can be
//!   linearized just before any other write that took effect while it was pending. The search marks
//!   such writes as `covered` instead of trying every subset of them.
//! * An operation with an unknown outcome is dropped once no remaining operation needs its value.
//!   Identical operations with unknown outcomes are linearized in invocation order.
//!
//! To linearize a completing operation, the search tries every sequence of pending operations,
//! other than silent writes, before it. If no configuration remains, the history is not
//! linearizable. The problem is NP-complete (Gibbons and Korach 1997), so the search gives up with
//! an error if there are too many configurations.

use std::collections::HashSet;
use std::hash::BuildHasherDefault;

use crate::history::{AtomHasher, NEVER, OperationId};
use crate::verdict::CheckError;

use super::{Action, Counterexample, NIL_VALUE, RegisterOp, RegisterResult};

/// A bit set of up to `64 * W` pending (invoked but not completed) operations. Each pending
/// operation is assigned a bit position, called its slot.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct SlotSet<const W: usize>([u64; W]);

impl<const W: usize> SlotSet<W> {
    const NONE: SlotSet<W> = SlotSet([0; W]);

    fn has(&self, slot: usize) -> bool {
        self.0[slot / 64] >> (slot % 64) & 1 == 1
    }

    fn add(&mut self, slot: usize) {
        self.0[slot / 64] |= 1 << (slot % 64);
    }

    fn remove(&mut self, slot: usize) {
        self.0[slot / 64] &= !(1 << (slot % 64));
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    fn and_not(mut self, other: &SlotSet<W>) -> SlotSet<W> {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word &= !other;
        }
        self
    }

    fn or(mut self, other: &SlotSet<W>) -> SlotSet<W> {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word |= other;
        }
        self
    }

    fn iter(self) -> impl Iterator<Item = usize> {
        self.0.into_iter().enumerate().flat_map(|(index, word)| {
            let mut word = word;
            std::iter::from_fn(move || {
                let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
                word &= word - 1;
                Some(index * 64 + bit)
            })
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Configuration<const W: usize> {
    value: u32,
    linearized: SlotSet<W>,
    /// The pending writes that may be treated as already linearized and immediately overwritten,
    /// because another write took effect after their invocation. Tracking them avoids trying every
    /// subset of the writes that no read observes.
    covered: SlotSet<W>,
}

type ConfigurationSet<const W: usize> = HashSet<Configuration<W>, BuildHasherDefault<AtomHasher>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EventKind {
    Begin,
    End,
    /// An operation with an unknown outcome is dropped, because no remaining operation needs its
    /// value.
    Forget,
}

/// Searches for a linearization of `calls`, the operations on one register, whose values are
/// indexes below `value_count`. Returns a counterexample, or `None` if the register is
/// linearizable.
///
/// # Errors
/// Fails if more than 2,048 operations are pending at once, or if the search exceeds its step or
/// memory limit.
pub(super) fn check(calls: &[RegisterOp], value_count: usize) -> RegisterResult {
    let events = events(calls, value_count);
    let open_max = open_max(&events);
    match open_max {
        0..=64 => LinearizationSearch::<1>::new(calls).run(&events),
        65..=256 => LinearizationSearch::<4>::new(calls).run(&events),
        257..=2048 => LinearizationSearch::<32>::new(calls).run(&events),
        _ => Err(CheckError(format!(
            "{open_max} operations on one register are pending at once; the limit is 2048"
        ))),
    }
}

/// Returns the points at which each of `calls` enters and leaves the linearizability search, as
/// `(event index, kind, index into calls)` sorted by time. `value_count` is the number of distinct
/// register values.
fn events(calls: &[RegisterOp], value_count: usize) -> Vec<(u32, EventKind, u32)> {
    let needed_until = needed_until(calls, value_count);
    let mut events = Vec::with_capacity(calls.len() * 2);
    for (index, call) in calls.iter().enumerate() {
        let index = index as u32;
        if call.deadline != NEVER {
            events.push((call.invoked, EventKind::Begin, index));
            events.push((call.deadline, EventKind::End, index));
            continue;
        }
        let (Action::Read(value) | Action::Write(value) | Action::Swap { new: value, .. }) =
            call.action;
        let until = needed_until[value as usize];
        if until > call.invoked {
            events.push((call.invoked, EventKind::Begin, index));
            events.push((until, EventKind::Forget, index));
        }
    }
    events.sort_unstable();
    events
}

/// Returns, for each of the `value_count` register values, the event index of the last completion
/// of a read or compare-and-set in `calls` that requires that value, or 0 if there is none.
fn needed_until(calls: &[RegisterOp], value_count: usize) -> Vec<u32> {
    let mut until = vec![0; value_count];
    for call in calls.iter().filter(|call| call.deadline != NEVER) {
        if let Action::Read(value) | Action::Swap { old: value, .. } = call.action {
            until[value as usize] = until[value as usize].max(call.deadline);
        }
    }
    // A compare-and-set with an unknown outcome needs its old value for as long as its new value is
    // needed. Propagate this to a fixed point.
    loop {
        let mut changed = false;
        // Iterate backward, because chains are mostly in time order and the need propagates from
        // their end.
        for call in calls.iter().rev().filter(|call| call.deadline == NEVER) {
            let Action::Swap { old, new } = call.action else { continue };
            if until[old as usize] < until[new as usize] {
                until[old as usize] = until[new as usize];
                changed = true;
            }
        }
        if !changed {
            return until;
        }
    }
}

fn open_max(events: &[(u32, EventKind, u32)]) -> usize {
    let (mut open, mut open_max) = (0usize, 0);
    for (_, kind, _) in events {
        match kind {
            EventKind::Begin => open += 1,
            EventKind::End | EventKind::Forget => open -= 1,
        }
        open_max = open_max.max(open);
    }
    open_max
}

const NO_SLOT: u32 = u32::MAX;
/// Limit on the configurations explored per register, which takes tens of seconds to reach.
const EXPLORED_MAX: u64 = 1 << 26;
/// Limit on the memory for configurations visited while processing one completion.
const VISITED_BYTES_MAX: usize = 1 << 28;

struct LinearizationSearch<'a, const W: usize> {
    calls: &'a [RegisterOp],
    slot_of: Vec<u32>,
    /// For each occupied slot, the index of its operation in `calls`.
    open: Vec<u32>,
    occupied: SlotSet<W>,
    reads: SlotSet<W>,
    writes: SlotSet<W>,
    /// The pending writes that are known to succeed.
    certain_writes: SlotSet<W>,
    /// For each pending operation with an unknown outcome, the identical pending operations that
    /// were invoked earlier. The search linearizes these first, so that it does not try equivalent
    /// orders.
    earlier_duplicates: Vec<SlotSet<W>>,
    explored: u64,
    explored_max: u64,
    configurations: Vec<Configuration<W>>,
    next: Vec<Configuration<W>>,
    next_seen: ConfigurationSet<W>,
    visited: ConfigurationSet<W>,
    stack: Vec<Configuration<W>>,
}

impl<'a, const W: usize> LinearizationSearch<'a, W> {
    fn new(calls: &'a [RegisterOp]) -> LinearizationSearch<'a, W> {
        let start =
            Configuration { value: NIL_VALUE, linearized: SlotSet::NONE, covered: SlotSet::NONE };
        LinearizationSearch {
            calls,
            slot_of: vec![NO_SLOT; calls.len()],
            open: vec![0; W * 64],
            occupied: SlotSet::NONE,
            reads: SlotSet::NONE,
            writes: SlotSet::NONE,
            certain_writes: SlotSet::NONE,
            earlier_duplicates: vec![SlotSet::NONE; W * 64],
            explored: 0,
            explored_max: EXPLORED_MAX,
            configurations: vec![start],
            next: Vec::new(),
            next_seen: ConfigurationSet::default(),
            visited: ConfigurationSet::default(),
            stack: Vec::new(),
        }
    }

    fn run(mut self, events: &[(u32, EventKind, u32)]) -> RegisterResult {
        for &(_, kind, call) in events {
            match kind {
                EventKind::Begin => self.begin(call),
                EventKind::Forget => {
                    let slot = self.slot_of[call as usize] as usize;
                    self.release(slot);
                    self.next.clear();
                    self.next_seen.clear();
                    for index in 0..self.configurations.len() {
                        let configuration = self.configurations[index];
                        self.keep(configuration, slot);
                    }
                    std::mem::swap(&mut self.configurations, &mut self.next);
                }
                EventKind::End => {
                    let slot = self.slot_of[call as usize] as usize;
                    if !self.end(slot)? {
                        return Ok(Some(self.counterexample(call)));
                    }
                    self.release(slot);
                }
            }
        }
        Ok(None)
    }

    fn begin(&mut self, call: u32) {
        let slot = (0..W * 64).find(|&slot| !self.occupied.has(slot)).expect("a slot is free");
        self.slot_of[call as usize] = slot as u32;
        self.open[slot] = call;
        self.occupied.add(slot);
        match self.calls[call as usize].action {
            Action::Read(value) => {
                self.reads.add(slot);
                for configuration in &mut self.configurations {
                    if configuration.value == value {
                        configuration.linearized.add(slot);
                    }
                }
            }
            Action::Write(_) => {
                self.writes.add(slot);
                if self.is_certain(slot) {
                    self.certain_writes.add(slot);
                }
            }
            Action::Swap { .. } => {}
        }
        self.earlier_duplicates[slot] = SlotSet::NONE;
        if !self.is_certain(slot) {
            let mut others = self.occupied;
            others.remove(slot);
            for other in others.iter() {
                if !self.is_certain(other) && self.action(other) == self.action(slot) {
                    self.earlier_duplicates[slot].add(other);
                }
            }
        }
    }

    fn is_certain(&self, slot: usize) -> bool {
        self.calls[self.open[slot] as usize].deadline != NEVER
    }

    fn release(&mut self, slot: usize) {
        self.occupied.remove(slot);
        self.reads.remove(slot);
        self.writes.remove(slot);
        self.certain_writes.remove(slot);
        if !self.is_certain(slot) {
            for duplicates in &mut self.earlier_duplicates {
                duplicates.remove(slot);
            }
        }
    }

    /// Processes the completion of the operation in `slot` by advancing to all configurations in
    /// which it is linearized. Returns false, leaving the configurations unchanged, if there are
    /// none.
    ///
    /// # Errors
    /// Fails if the search exceeds its step or memory limit.
    fn end(&mut self, slot: usize) -> Result<bool, CheckError> {
        self.next.clear();
        self.next_seen.clear();
        self.visited.clear();
        for index in 0..self.configurations.len() {
            let configuration = self.configurations[index];
            if configuration.linearized.has(slot) {
                self.keep(configuration, slot);
                continue;
            }
            if configuration.covered.has(slot) {
                self.keep(configuration, slot);
            }
            self.stack.push(configuration);
        }
        while let Some(configuration) = self.stack.pop() {
            self.explored += 1;
            let tried_bytes = self.visited.len() * size_of::<Configuration<W>>();
            if self.explored > self.explored_max || tried_bytes > VISITED_BYTES_MAX {
                return Err(self.limit_error(slot));
            }
            self.explore(configuration, slot);
        }
        if self.next.is_empty() {
            return Ok(false);
        }
        std::mem::swap(&mut self.configurations, &mut self.next);
        Ok(true)
    }

    fn limit_error(&self, slot: usize) -> CheckError {
        let call = &self.calls[self.open[slot] as usize];
        let unknown = self.occupied.iter().filter(|&slot| !self.is_certain(slot)).count();
        CheckError(format!(
            "cannot decide linearizability of T{} (completed at event {}): its register has too \
             many possible orders; {unknown} operations have unknown outcomes",
            call.id.0, call.deadline
        ))
    }

    fn explore(&mut self, from: Configuration<W>, target: usize) {
        if let Some(reached) = self.apply(&from, target) {
            self.keep(reached, target);
        }
        for slot in self.occupied.and_not(&self.reads).and_not(&from.linearized).iter() {
            let has_earlier_duplicate =
                !self.earlier_duplicates[slot].and_not(&from.linearized).is_empty();
            if slot == target || has_earlier_duplicate || self.is_silent(&from, slot) {
                continue;
            }
            let Some(reached) = self.apply(&from, slot) else { continue };
            if reached.linearized.has(target) {
                self.keep(reached, target);
            } else if self.visited.insert(reached) {
                self.stack.push(reached);
            }
        }
    }

    /// Returns whether the pending operation in `slot` is a write whose value is needed by no
    /// pending read or compare-and-set that the search state `from` has yet to linearize.
    fn is_silent(&self, from: &Configuration<W>, slot: usize) -> bool {
        let Action::Write(value) = self.action(slot) else { return false };
        !self.occupied.and_not(&self.writes).and_not(&from.linearized).iter().any(
            |other| match self.action(other) {
                Action::Read(wanted) | Action::Swap { old: wanted, .. } => wanted == value,
                Action::Write(_) => false,
            },
        )
    }

    fn action(&self, slot: usize) -> Action {
        self.calls[self.open[slot] as usize].action
    }

    /// Returns the search state that results from linearizing the pending operation in `slot` next
    /// after the state `from`, or `None` if the register's value does not allow it. Pending reads
    /// of the resulting value are linearized too.
    fn apply(&self, from: &Configuration<W>, slot: usize) -> Option<Configuration<W>> {
        let mut after = *from;
        match self.action(slot) {
            Action::Read(value) if value != from.value => return None,
            Action::Read(_) => {}
            Action::Write(value) => {
                after.value = value;
                after.covered = after.covered.or(&self.certain_writes.and_not(&from.linearized));
            }
            Action::Swap { old, .. } if old != from.value => return None,
            Action::Swap { new, .. } => after.value = new,
        }
        after.linearized.add(slot);
        for read in self.reads.and_not(&after.linearized).iter() {
            if self.action(read) == Action::Read(after.value) {
                after.linearized.add(read);
            }
        }
        after.covered = after.covered.and_not(&after.linearized);
        Some(after)
    }

    /// Records `configuration` (a register value and the operations linearized so far) as still
    /// possible after the operation in `slot` completes, and clears that slot in it.
    fn keep(&mut self, mut configuration: Configuration<W>, slot: usize) {
        configuration.linearized.remove(slot);
        configuration.covered.remove(slot);
        if self.next_seen.insert(configuration) {
            self.next.push(configuration);
        }
    }

    /// Builds a counterexample for the operation at index `call`, which cannot be linearized. It
    /// lists that operation first, then the writers of the register's possible current values and
    /// the other pending operations.
    fn counterexample(&self, call: u32) -> Counterexample {
        let culprit = &self.calls[call as usize];
        let mut values: Vec<u32> = self.configurations.iter().map(|c| c.value).collect();
        values.sort_unstable();
        values.dedup();
        let before = self.calls.iter().rev().filter(|other| other.invoked < culprit.deadline);
        let mut operations: Vec<OperationId> = Vec::new();
        for &value in &values {
            let writes = |call: &&RegisterOp| match call.action {
                Action::Write(new) | Action::Swap { new, .. } => new == value,
                Action::Read(_) => false,
            };
            operations.extend(before.clone().find(|call| writes(call)).map(|call| call.id));
        }
        let slots = self.occupied.iter().filter(|&slot| self.open[slot] != call);
        operations.extend(slots.map(|slot| self.calls[self.open[slot] as usize].id));
        operations.sort();
        operations.dedup();
        operations.retain(|&id| id != culprit.id);
        operations.insert(0, culprit.id);
        let explanation = format!(
            "the first operation cannot be linearized; {} possible before it, and the other \
             operations wrote a possible value or were concurrent with it",
            match values.len() {
                1 => "one value was".to_string(),
                count => format!("{count} values were"),
            }
        );
        Counterexample { operations, explanation }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn swaps(pairs: impl Iterator<Item = (u32, u32)>) -> Vec<RegisterOp> {
        let calls = pairs.enumerate().map(|(index, (old, new))| {
            let (id, action) = (OperationId(index as u32), Action::Swap { old, new });
            RegisterOp { id, action, invoked: index as u32, deadline: NEVER }
        });
        calls.collect()
    }

    fn read(calls: &mut Vec<RegisterOp>, value: u32) {
        let at = calls.len() as u32 + 1000;
        let (id, action) = (OperationId(calls.len() as u32), Action::Read(value));
        calls.push(RegisterOp { id, action, invoked: 2 * at, deadline: 2 * at + 1 });
    }

    #[test]
    fn exceeding_search_limit_is_an_error() {
        let mut calls = swaps((0..8).flat_map(|old| (1..8).map(move |new| (old, new))));
        for value in [1, 2, 3, 4, 5, 6, 7, 1, 2, 3] {
            read(&mut calls, value);
        }
        let mut search = LinearizationSearch::<1>::new(&calls);
        search.explored_max = 1000;
        let error = search.run(&events(&calls, 8)).unwrap_err();
        assert!(error.0.contains("too many possible orders"), "{error}");
        assert!(error.0.contains("56 operations have unknown outcomes"), "{error}");
    }

    #[test]
    fn identical_unknown_operations_are_tried_in_one_order() {
        let mut calls = swaps((0..30).flat_map(|_| [(0, 1), (1, 0)]));
        for index in 0..30 {
            read(&mut calls, 1 - index % 2);
        }
        let mut search = LinearizationSearch::<1>::new(&calls);
        search.explored_max = 10_000;
        assert!(search.run(&events(&calls, 2)).unwrap().is_none());
    }
}
