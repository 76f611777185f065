//! The end of a statement that changes rows: its foreign keys are judged, and its changes become writes.

use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::References;
use basalt_types::RowWrite;

use super::{CommandTag, ExecContext, ExecOutcome};
use crate::foreign_key::{Enforcement, Judged, Orphan};
use crate::write_set::Changes;

/// What is left to do once all rows are changed.
pub struct Ending<'p> {
    /// `None` where no foreign key is concerned, or once all hold.
    enforcement: Option<Enforcement<'p>>,
    orphans: Vec<Orphan>,
    /// What no foreign key has to do with.
    changes: Vec<Changes<'p>>,
    writes: Vec<RowWrite>,
}

impl<'p> Ending<'p> {
    /// `changes` are those of the whole statement, each table once.
    pub fn new(
        references: Option<&'p Arc<References>>,
        mut changes: Vec<Changes<'p>>,
        judged: Judged,
    ) -> Ending<'p> {
        let enforcement = references.map(|plan| Enforcement::new(plan, &mut changes, judged));
        Ending { enforcement, orphans: Vec::new(), changes, writes: Vec::new() }
    }

    /// As [`Changes::free`].
    pub fn free(&mut self, count: usize) -> bool {
        let has_writes = !self.writes.is_empty();
        self.writes.truncate(self.writes.len().saturating_sub(count));
        has_writes
            || self.enforcement.as_mut().is_some_and(|enforcement| enforcement.free(count))
            || self.changes.iter_mut().any(|changes| changes.free(count))
    }

    /// What is left to be judged when the transaction commits.
    pub fn take_orphans(&mut self) -> Vec<Orphan> {
        std::mem::take(&mut self.orphans)
    }

    /// Goes on until the end, or until the slice is spent.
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
