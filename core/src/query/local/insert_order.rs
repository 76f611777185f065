//! The waits of a statement that inserts several rows.
//!
//! PostgreSQL inserts one row at a time, so applications avoid deadlocks by sorting their keys.
//! Basalt locks written rows in the order of their buckets, and would hold later keys while it
//! waits for an earlier one. Such a statement therefore holds none of its rows while it waits for
//! another writer, and then runs again. It could starve in that way, so after
//! [`LOCKLESS_WAITS_MAX`] waits it keeps each lock that it gets.

use basalt_plan::Plan;
use basalt_plan::procedural::Step;
use basalt_types::RowWrite;

use crate::query::statement::Statement;

const LOCKLESS_WAITS_MAX: u8 = 8;

impl Statement<'_> {
    /// Returns whether the statement must hold no lock on its `writes` while it waits for one of
    /// them.
    #[inline]
    pub fn waits_without_locks(&self, writes: &[RowWrite]) -> bool {
        let inserts = || match &self.prepared.plan {
            Plan::Insert(_) => true,
            Plan::Step(step) => match &**step {
                Step::Write { changes, .. } => changes.iter().all(|change| change.old.is_none()),
                step => matches!(step, Step::Upsert { .. }),
            },
            _ => false,
        };
        // One row can also have writes to the tables of global indexes.
        writes.array_windows().any(|[a, b]| a.table == b.table)
            && inserts()
            && self.side_effects.lockless_waits.get() < LOCKLESS_WAITS_MAX
    }

    /// Counts one wait toward [`LOCKLESS_WAITS_MAX`].
    pub fn count_lockless_wait(&self) {
        basalt_runtime::sometimes!("statement: an insert waits without its locks");
        self.side_effects.lockless_waits.update(|count| count + 1);
    }
}
