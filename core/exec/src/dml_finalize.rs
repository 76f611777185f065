//! The final phase of a data-modifying statement: enforces foreign keys and converts the write sets
//! to row writes.

use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::ForeignKeyPlan;
use basalt_types::RowWrite;

use super::{CommandTag, ExecContext, ExecOutcome};
use crate::constraint_locks::{self, ConstraintLocks};
use crate::foreign_key::{ConstraintModes, DeferredFkCheck, FkEnforcer};
use crate::write_set::WriteSet;

/// The state of a statement's final phase, which starts after all rows have been changed.
pub struct DmlFinisher<'p> {
    /// The foreign key checks in progress. `None` if there are none or all have passed.
    enforcer: Option<FkEnforcer<'p>>,
    deferred_checks: Vec<DeferredFkCheck>,
    /// The write sets of tables that are not involved in any foreign key.
    changes: Vec<WriteSet<'p>>,
    writes: Vec<RowWrite>,
    locks: ConstraintLocks,
}

impl<'p> DmlFinisher<'p> {
    /// Prepares to check a statement's foreign keys and collect its writes. `references` holds the
    /// foreign keys to enforce, if any, `changes` holds one write set per modified table, and
    /// `modes` determines which checks are deferred until commit.
    pub fn new(
        references: Option<&'p Arc<ForeignKeyPlan>>,
        mut changes: Vec<WriteSet<'p>>,
        modes: ConstraintModes,
    ) -> DmlFinisher<'p> {
        let enforcer = references.map(|plan| FkEnforcer::new(plan, &mut changes, modes));
        let (writes, locks) = (Vec::new(), ConstraintLocks::new());
        DmlFinisher { enforcer, deferred_checks: Vec::new(), changes, writes, locks }
    }

    /// Prepares to collect the locks and deferred checks of `enforcer`.
    pub fn of_enforcer(enforcer: FkEnforcer<'p>) -> DmlFinisher<'p> {
        DmlFinisher {
            enforcer: Some(enforcer),
            ..DmlFinisher::new(None, Vec::new(), ConstraintModes::default())
        }
    }

    /// Frees about `count` buffered row changes, so that an ended statement can be dropped
    /// gradually without stalling the event loop. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        let has_writes = !self.writes.is_empty();
        self.writes.truncate(self.writes.len().saturating_sub(count));
        has_writes
            || self.enforcer.as_mut().is_some_and(|enforcer| enforcer.free(count))
            || self.changes.iter_mut().any(|changes| changes.free(count))
    }

    /// Takes the foreign key checks that were deferred until commit.
    pub fn take_deferred_checks(&mut self) -> Vec<DeferredFkCheck> {
        std::mem::take(&mut self.deferred_checks)
    }

    /// Enforces the statement's foreign keys, then returns the writes to commit together with the
    /// command `tag`. Returns `Pending` if the time slice runs out first.
    pub fn advance(
        &mut self,
        tag: CommandTag,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<ExecOutcome>> {
        if let Some(enforcer) = &mut self.enforcer {
            ready!(enforcer.advance(context))?;
            let outcome = ready!(enforcer.finish(tag, context));
            self.deferred_checks = enforcer.take_deferred_checks();
            self.enforcer = None;
            self.collect(outcome);
        }
        while let Some(changes) = self.changes.last_mut() {
            let outcome = ready!(changes.finish(tag, context.slice));
            self.changes.pop();
            self.collect(outcome);
        }
        let (writes, locks) = (std::mem::take(&mut self.writes), std::mem::take(&mut self.locks));
        Poll::Ready(Ok(ExecOutcome { tag, writes, locks }))
    }

    fn collect(&mut self, ExecOutcome { writes, locks, .. }: ExecOutcome) {
        constraint_locks::merge(&mut self.locks, locks);
        match self.writes.is_empty() {
            true => self.writes = writes,
            false => self.writes.extend(writes),
        }
    }
}
