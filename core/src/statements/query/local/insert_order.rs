//! The waits of a statement that writes several rows in an order that its client has chosen.
//!
//! PostgreSQL writes one row at a time, so applications avoid deadlocks by sorting the keys of an
//! `INSERT`, of a `MERGE`, or of the list that an `UPDATE` or `DELETE` joins.
//! Basalt locks written rows in the order of their buckets, and would hold later keys while it
//! waits for an earlier one. Such a statement therefore holds none of its rows while it waits for
//! another writer, and then runs again. It could starve in that way, so after
//! [`LOCKLESS_WAITS_MAX`] waits it keeps each lock that it gets.

use basalt_plan::fragment::nodes_of;
use basalt_plan::procedural::Step;
use basalt_plan::{Physical, Plan};
use basalt_types::RowWrite;

use crate::statements::query::statement::Statement;

const LOCKLESS_WAITS_MAX: u8 = 8;

impl Statement<'_> {
    /// Returns whether the statement must hold no lock on its `writes` while it waits for one of
    /// them.
    #[inline]
    pub fn waits_without_locks(&self, writes: &[RowWrite]) -> bool {
        let has_order = || match &self.prepared.plan {
            Plan::Insert(_) | Plan::Merge(_) => true,
            Plan::Update(update) => reads_list(&update.source),
            Plan::Delete(delete) => reads_list(&delete.source),
            Plan::Step(step) => match &**step {
                Step::Write { changes, .. } => changes.iter().all(|change| change.old.is_none()),
                step => matches!(step, Step::Upsert { .. }),
            },
            _ => false,
        };
        // One row can also have writes to the tables of global indexes.
        writes.array_windows().any(|[a, b]| a.table == b.table)
            && has_order()
            && self.side_effects.lockless_waits.get() < LOCKLESS_WAITS_MAX
    }

    /// Counts one wait toward [`LOCKLESS_WAITS_MAX`].
    pub fn count_lockless_wait(&self) {
        basalt_runtime::sometimes!("statement: an insert waits without its locks");
        self.side_effects.lockless_waits.update(|count| count + 1);
    }
}

/// Returns whether `source` reads a `VALUES` list or the elements of an array.
fn reads_list(source: &Physical) -> bool {
    nodes_of(source).into_iter().any(|node| match node {
        Physical::Values { rows } => rows.len() > 1,
        node => matches!(node, Physical::ProjectSet(_)),
    })
}
