//! What a turn did, in counts from which its length can be told without a clock.
//!
//! An instance is one thread: while a turn lasts, no heartbeat leaves and no client is answered. So everything
//! that grows with data has to be done in slices, and a place that forgets this must be seen. Core has no clock.
//! It counts its work instead, and the shell takes the counts after each turn:
//!
//! ```text
//!   Store::apply ──► WorkMeter ◄── Execution, locks, snapshots, codecs …
//!                        │ Instance::take_work, after each turn
//!                        ▼
//!   simulated world: the instance is busy for TurnWork::cost_ns     production: a long turn is logged by what it did
//! ```
//!
//! # To count a new place
//!
//! Whatever loops over rows, keys or bytes reaches the instance's [`WorkMeter`]: by its store
//! ([`Store::work`](crate::storage::Store::work)), or by `State::work`. Add the loop's length once, behind the loop:
//! `self.store.work().add(WorkKind::Undo, undone)`. Where nothing fits, add a [`WorkKind`] with its cost to the
//! table below. What takes the same time whatever the data is not counted: the shell adds a constant for each event.

use std::cell::Cell;
use std::rc::Rc;

/// Declares the kinds of work: name in logs and metrics, nanoseconds a unit.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident => $name:literal, $unit_ns:literal;)*) => {
        /// What can take a turn long. Each has its unit.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum WorkKind { $($(#[$doc])* $kind,)* }

        impl WorkKind {
            pub const ALL: [WorkKind; [$($name),*].len()] = [$(WorkKind::$kind),*];

            /// As logs and metrics call it.
            pub const fn name(self) -> &'static str {
                match self { $(WorkKind::$kind => $name,)* }
            }

            /// Nanoseconds that one unit takes on a present core, about.
            pub const fn unit_ns(self) -> u64 {
                match self { $(WorkKind::$kind => $unit_ns,)* }
            }
        }
    };
}

kinds! {
    /// A row, or a pair of rows of a join, that a statement looks at; a write that a transaction commits.
    Scan => "scan", 150;
    /// A step of an expression's evaluation, as [`expr::work`](crate::expr::work) counts them.
    Evaluate => "evaluate", 2;
    /// A version put into a table or an entry into one of its indexes: by a statement, from the log, from a snapshot.
    Apply => "apply", 600;
    /// A version taken back, of a lead that was lost or a transaction that goes back.
    Undo => "undo", 600;
    /// A row whose old versions are freed, or a row or index entry of what was dropped.
    Free => "free", 300;
    /// A write of others that is compared with what a transaction has read.
    Validate => "validate", 100;
    /// A row lock taken or released.
    Lock => "lock", 300;
    /// A key that a snapshot's scan looks at.
    Snapshot => "snapshot", 100;
    /// A byte of the log's entries, encoded or decoded.
    Code => "code", 1;
}

/// Counts the work of one instance. Clones count together.
#[derive(Clone, Debug, Default)]
pub struct WorkMeter(Rc<[Cell<u64>; WorkKind::ALL.len()]>);

impl WorkMeter {
    /// Counts units of work that were done.
    pub fn add(&self, kind: WorkKind, units: usize) {
        let count = &self.0[kind as usize];
        count.set(count.get().saturating_add(units as u64));
    }

    /// The units of one kind that were not [taken](WorkMeter::take) yet.
    pub fn units(&self, kind: WorkKind) -> u64 {
        self.0[kind as usize].get()
    }

    /// What was counted since the last call.
    pub fn take(&self) -> TurnWork {
        TurnWork(std::array::from_fn(|kind| self.0[kind].take()))
    }
}

/// The work of one turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TurnWork([u64; WorkKind::ALL.len()]);

impl TurnWork {
    /// Units of one kind.
    pub fn units(&self, kind: WorkKind) -> u64 {
        self.0[kind as usize]
    }

    /// Nanoseconds that all of it takes, about.
    pub fn cost_ns(&self) -> u64 {
        WorkKind::ALL.into_iter().fold(0, |sum, kind| sum.saturating_add(self.cost_of(kind)))
    }

    /// The kind that took longest, and its units; `None` if nothing was counted.
    pub fn dominant(&self) -> Option<(WorkKind, u64)> {
        let longest = WorkKind::ALL.into_iter().max_by_key(|kind| self.cost_of(*kind))?;
        Some((longest, self.units(longest))).filter(|(_, units)| *units > 0)
    }

    fn cost_of(&self, kind: WorkKind) -> u64 {
        self.units(kind).saturating_mul(kind.unit_ns())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dominant_work_is_the_longest_not_the_most() {
        let meter = WorkMeter::default();
        assert_eq!(meter.take().dominant(), None);
        meter.clone().add(WorkKind::Evaluate, 1_000);
        meter.add(WorkKind::Apply, 40);
        meter.add(WorkKind::Apply, 60);
        let work = meter.take();
        assert_eq!(work.dominant(), Some((WorkKind::Apply, 100)));
        let expected = 1_000 * WorkKind::Evaluate.unit_ns() + 100 * WorkKind::Apply.unit_ns();
        assert_eq!(work.cost_ns(), expected);
        assert_eq!(meter.take(), TurnWork::default(), "what was taken is not counted again");
    }
}
