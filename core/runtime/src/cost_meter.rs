//! Cost accounting, which estimates the duration of a turn without a clock.
//!
//! An instance is single-threaded, so it sends no heartbeats and serves no clients while a turn
//! runs. All work that grows with the data must therefore run in time slices, and code that fails
//! to do so must be detectable. The core has no clock, so it counts units of work instead, and the
//! host collects the counts after each turn:
//!
//! ```text
//!   Store::apply ──► WorkMeter ◄── Execution, locks, snapshots, codecs …
//!                        │ Instance::take_work, after each turn
//!                        ▼
//!   simulator:  the instance stays busy for TurnWork::cost_ns
//!   production: a long turn is logged with the work that it did
//! ```
//!
//! # Metering new code
//!
//! Any loop over rows, keys or bytes can reach the instance's [`WorkMeter`] through `Store::work`
//! or `State::work`. Add the iteration count once, after the loop:
//! `self.store.work().add(WorkKind::Undo, undone)`. If no [`WorkKind`] fits, add one with its cost
//! to the table below. Constant-time work is not counted, because the host adds a fixed cost per
//! event.

use std::cell::Cell;
use std::rc::Rc;

/// The maximum cost of one turn on a healthy machine, in nanoseconds.
pub const TURN_NS_MAX: u64 = 10_000_000;

/// Declares the kinds of work, each with its name in logs and metrics and its cost in nanoseconds
/// per unit.
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident => $name:literal, $unit_ns:literal;)*) => {
        /// A kind of work that can make a turn long. Each variant documents its unit.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum WorkKind { $($(#[$doc])* $kind,)* }

        impl WorkKind {
            pub const ALL: [WorkKind; [$($name),*].len()] = [$(WorkKind::$kind),*];

            /// Returns the name used in logs and metrics.
            #[inline]
            pub const fn name(self) -> &'static str {
                match self { $(WorkKind::$kind => $name,)* }
            }

            /// Returns the approximate cost of one unit on a modern CPU core, in nanoseconds.
            #[inline]
            pub const fn unit_ns(self) -> u64 {
                match self { $(WorkKind::$kind => $unit_ns,)* }
            }
        }
    };
}

kinds! {
    /// One row or pair of joined rows that a statement examines, or one write that a transaction
    /// commits.
    Scan => "scan", 150;
    /// One step of expression evaluation, as counted by the evaluator's budget.
    Evaluate => "evaluate", 2;
    /// One row version or index entry inserted by a statement, by log replay or from a snapshot.
    Apply => "apply", 600;
    /// One row version removed after a loss of leadership or a transaction rollback.
    Undo => "undo", 600;
    /// One row whose old versions are garbage collected, or one row or index entry of a dropped
    /// object.
    Free => "free", 300;
    /// One concurrent write checked against a transaction's read set.
    Validate => "validate", 100;
    /// One row lock acquired or released.
    Lock => "lock", 300;
    /// One key visited while scanning for a snapshot.
    Snapshot => "snapshot", 100;
    /// One byte of a log entry encoded or decoded.
    Code => "code", 1;
    /// One entry of a cold table that is flushed, merged or evicted.
    Merge => "merge", 250;
}

/// The work counters of one instance. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct WorkMeter(Rc<[Cell<u64>; WorkKind::ALL.len()]>);

impl WorkMeter {
    /// Adds `units` of completed work of the given kind.
    #[inline]
    pub fn add(&self, kind: WorkKind, units: usize) {
        let count = &self.0[kind as usize];
        count.set(count.get().saturating_add(units as u64));
    }

    /// Returns the units of `kind` counted since the last [`WorkMeter::take`].
    #[inline]
    pub fn units(&self, kind: WorkKind) -> u64 {
        self.0[kind as usize].get()
    }

    /// Returns the work counted since the last call, and resets the counters.
    #[inline]
    pub fn take(&self) -> TurnWork {
        TurnWork(std::array::from_fn(|kind| self.0[kind].take()))
    }
}

/// The units of each kind of work done in one turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TurnWork([u64; WorkKind::ALL.len()]);

impl TurnWork {
    /// Returns the number of units of `kind`.
    #[inline]
    pub fn units(&self, kind: WorkKind) -> u64 {
        self.0[kind as usize]
    }

    /// Returns the estimated total duration in nanoseconds.
    #[inline]
    pub fn cost_ns(&self) -> u64 {
        WorkKind::ALL.into_iter().fold(0, |sum, kind| sum.saturating_add(self.cost_of(kind)))
    }

    /// Returns the kind with the highest estimated cost and its unit count, or `None` if no work
    /// was counted.
    #[inline]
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
    fn dominant_kind_is_chosen_by_cost_not_by_count() {
        let meter = WorkMeter::default();
        assert_eq!(meter.take().dominant(), None);
        meter.clone().add(WorkKind::Evaluate, 1_000);
        meter.add(WorkKind::Apply, 40);
        meter.add(WorkKind::Apply, 60);
        let work = meter.take();
        assert_eq!(work.dominant(), Some((WorkKind::Apply, 100)));
        let expected = 1_000 * WorkKind::Evaluate.unit_ns() + 100 * WorkKind::Apply.unit_ns();
        assert_eq!(work.cost_ns(), expected);
        assert_eq!(meter.take(), TurnWork::default(), "`take` resets the counters");
    }
}
