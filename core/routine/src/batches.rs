//! The execution of a group of a routine's statements as one batch.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::PointStatement;
use basalt_parser::ForwardMode;
use basalt_plan::{Plan, Prepared};
use basalt_plpgsql::{BatchOutcome, BatchedRows};
use basalt_session::{BoundStatement, runner};
use basalt_types::Datum;

use crate::routine_context::{RoutineContext, is_fatal};

impl RoutineContext<'_> {
    /// Implements [`RoutineRunner::execute_batch`](basalt_plpgsql::RoutineRunner::execute_batch).
    pub(crate) fn run_batch(
        &mut self,
        calls: Vec<(Arc<Prepared>, Vec<Datum>)>,
        is_last: bool,
    ) -> BatchOutcome {
        let count = calls.len();
        let mut statements = Vec::with_capacity(count);
        if count > 1 && self.is_ready_for_batch() {
            for (prepared, params) in calls {
                if !self.may_join_batch(&prepared) {
                    break;
                }
                statements.push(BoundStatement { prepared, params });
            }
        }
        if statements.len() < 2 {
            return BatchOutcome::Ran(Vec::new());
        }
        let is_last = is_last && statements.len() == count && self.may_commit_early();
        match self.run_statements(&statements, is_last) {
            Ok(Some(results)) => BatchOutcome::Ran(results),
            Err(error) if is_fatal(&error) => BatchOutcome::Ran(vec![Err(self.doom(error))]),
            Ok(None) | Err(_) => BatchOutcome::Undone,
        }
    }

    /// Returns whether nothing has to happen before or between the next statements.
    fn is_ready_for_batch(&self) -> bool {
        // An open cursor tracks the changes of keys statement by statement.
        self.check_transaction().is_ok()
            && self.is_settled()
            && !self.is_audited()
            && self.frames.pending.is_empty()
            && !self.frames.is_in_schema_change
            && !self.inherits_snapshot()
            && self.context.routines.cursors.borrow().rows().next().is_none()
    }

    /// Returns whether the last statements of the running routine may carry the commit. That also
    /// validates the definitions of the client's statement, which are otherwise added when it ends.
    fn may_commit_early(&self) -> bool {
        self.frames.current.ends_transaction
            // An exception handler would expect a rollback.
            && self.frames.savepoints.is_empty()
            && self.frames.statements.iter().all(|outer| {
                let reads = &outer.access.relations.definition_reads;
                self.engine.read_definitions(&self.context, reads).is_ok()
            })
    }

    /// Returns whether `prepared` is a point statement that can be undone without a trace, and
    /// passes its checks. If it does not, it fails again in its own turn.
    fn may_join_batch(&mut self, prepared: &Prepared) -> bool {
        let setting = self.context.settings.borrow().routing().forward;
        (matches!(prepared.plan, Plan::Point(_)) || PointStatement::of(prepared).is_some())
            && prepared.may_run_ahead()
            && prepared.is_repeatable()
            && prepared.access.forward.unwrap_or(setting) == ForwardMode::On
            && !runner::needs_session_instance(prepared)
            && runner::check_changes_view(prepared).is_ok()
            && runner::check(self.caller(), &mut self.context, prepared).is_ok()
    }

    /// Runs some of the first `statements`. Returns `None` if they have been undone.
    fn run_statements(
        &mut self,
        statements: &[BoundStatement],
        is_last: bool,
    ) -> SqlResult<Option<Vec<SqlResult<BatchedRows>>>> {
        let transaction = self.transaction()?;
        self.take_snapshots()?;
        transaction.enter_statement(transaction.is_read_committed());
        if self.frames.settings_before.is_some() {
            self.fix_isolation_level()?;
        }
        let running = self.engine.run_batch(&self.context, statements, is_last, self.interrupt);
        let Some(results) = self.block_on(running)? else { return Ok(None) };
        if transaction.has_committed_early.get() {
            self.frames.has_committed_early = true;
            self.context.routines.has_committed.set(true);
        }
        let mut recorded = Vec::with_capacity(results.len());
        for (BoundStatement { prepared, .. }, mut result) in statements.iter().zip(results) {
            basalt_runtime::sometimes!("routine: a statement runs in a batch");
            self.note_writes(prepared);
            runner::record_result(self.engine, &self.context, prepared, &mut result);
            let undo = |error: &SqlError| {
                self.undo_statement(&transaction, transaction.completed_statements(), error);
            };
            recorded.push(result.inspect_err(undo).map(|done| {
                for notice in done.completion.notices {
                    self.add_notice(notice);
                }
                BatchedRows { rows: done.rows, count: done.completion.tag.rows.unwrap_or(0) }
            }));
        }
        Ok(Some(recorded))
    }
}
