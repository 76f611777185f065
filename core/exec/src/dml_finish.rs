//! The final phase of a data-modifying statement: enforces foreign keys and converts the write sets
//! to row writes.

use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::References;
use basalt_types::RowWrite;

use super::{CommandTag, ExecContext, ExecOutcome};
use crate::foreign_key::{Enforcement, Judged, Orphan};
use crate::write_set::Changes;

/// The state of a statement's final phase, which starts after all rows have been changed.
pub struct Ending<'p> {
    /// The foreign key checks in progress. `None` if there are none or all have passed.
    enforcement: Option<Enforcement<'p>>,
    orphans: Vec<Orphan>,
    /// The write sets of tables that are not involved in any foreign key.
    changes: Vec<Changes<'p>>,
    writes: Vec<RowWrite>,
}

impl<'p> Ending<'p> {
    /// Starts the final phase. `changes` holds the statement's write sets, one per table.
    pub fn new(
        references: Option<&'p Arc<References>>,
        mut changes: Vec<Changes<'p>>,
        judged: Judged,
    ) -> Ending<'p> {
        let enforcement = references.map(|plan| Enforcement::new(plan, &mut changes, judged));
        Ending { enforcement, orphans: Vec::new(), changes, writes: Vec::new() }
    }

    /// Frees up to `count` buffered rows. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        let has_writes = !self.writes.is_empty();
        self.writes.truncate(self.writes.len().saturating_sub(count));
        has_writes
            || self.enforcement.as_mut().is_some_and(|enforcement| enforcement.free(count))
            || self.changes.iter_mut().any(|changes| changes.free(count))
    }

    /// Takes the foreign key checks that were deferred until commit.
    pub fn take_orphans(&mut self) -> Vec<Orphan> {
        std::mem::take(&mut self.orphans)
    }

    /// Runs the final phase and returns the statement's outcome, or `Pending` if the slice runs out
    /// first.
    pub fn advance(
        &mut self,
        tag: CommandTag,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<ExecOutcome>> {
        if let Some(enforcement) = &mut self.enforcement {
            ready!(enforcement.advance(context))?;
            let outcome = ready!(enforcement.finish(tag, context));
            self.orphans = enforcement.take_orphans();
            self.enforcement = None;
            self.write(outcome.writes);
        }
        while let Some(changes) = self.changes.last_mut() {
            let outcome = ready!(changes.finish(tag, context.slice));
            self.changes.pop();
            self.write(outcome.writes);
        }
        Poll::Ready(Ok(ExecOutcome { tag, writes: std::mem::take(&mut self.writes) }))
    }

    fn write(&mut self, writes: Vec<RowWrite>) {
        match self.writes.is_empty() {
            true => self.writes = writes,
            false => self.writes.extend(writes),
        }
    }
}
