//! The [snapshots](basalt_session::statement_snapshot) of procedural statements, and their restart.
//!
//! Each procedural statement opens a scope, unless it runs in a `STABLE` or `IMMUTABLE` function,
//! which reads the snapshot of its calling statement. A scope takes its snapshot just before
//! anything within it accesses a table, so a function that only computes leaves its callers' writes
//! in their batches.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::RowSink;
use basalt_plan::Prepared;
use basalt_session::Transaction;
use basalt_session::retry::{RetryPolicy, RetryScope, is_conflict};
use basalt_session::statement_snapshot::{SnapshotExtent, StatementSnapshot};
use basalt_shard::transactions::not_repeatable;
use basalt_types::Datum;

use crate::frames::SnapshotScope;
use crate::routine_context::RoutineContext;

/// The number of attempts of a procedural statement before it takes a global snapshot.
const OPTIMISTIC_ATTEMPTS: u32 = 2;

/// One execution of a procedural statement or expression.
type Attempt<'a, 'h, T> = &'a mut dyn FnMut(&mut RoutineContext<'h>) -> SqlResult<T>;

impl<'h> RoutineContext<'h> {
    /// Returns whether statements read the snapshot of the statement that has called their routine.
    pub(crate) fn inherits_snapshot(&self) -> bool {
        self.frames.current.is_stable && !self.frames.scopes.is_empty()
    }

    /// Runs a procedural statement with one snapshot. At READ COMMITTED, rolls it back and runs it
    /// again if it cannot continue on that snapshot. It keeps its row locks, so each attempt gets
    /// further. `command_id` is as in [`SnapshotScope`].
    ///
    /// # Errors
    /// The error of the last attempt, which is `40001` if a restart would repeat a lasting effect.
    pub(crate) fn with_snapshot<T>(
        &mut self,
        command_id: Option<u64>,
        attempt: Attempt<'_, 'h, T>,
    ) -> SqlResult<T> {
        self.with_snapshot_from(command_id, SnapshotExtent::Optimistic, attempt)
    }

    /// Like [`RoutineContext::with_snapshot`], where the first attempts have `first_extent`.
    pub(crate) fn with_snapshot_from<T>(
        &mut self,
        command_id: Option<u64>,
        first_extent: SnapshotExtent,
        attempt: Attempt<'_, 'h, T>,
    ) -> SqlResult<T> {
        let new_scope = |extent| SnapshotScope { command_id, ..SnapshotScope::new(extent) };
        if self.inherits_snapshot() {
            return attempt(self);
        }
        let transaction = self.transaction()?;
        if !transaction.is_read_committed() {
            return self.in_scope(new_scope(SnapshotExtent::Optimistic), attempt).0;
        }
        let (mut failures, mut attempts) = (RetryPolicy::new(RetryScope::ReadCommitted), 0_u32);
        loop {
            let (before, notices) = (self.savepoint()?, self.notices.len());
            let (lasting_calls, draft_steps) =
                (transaction.lasting_calls.get(), self.draft_steps());
            let extent = if attempts < OPTIMISTIC_ATTEMPTS {
                first_extent
            } else {
                SnapshotExtent::GlobalWanted
            };
            let outer_mark = self.context.routines.cursors.borrow_mut().begin_statement();
            let (result, scope) = self.in_scope(new_scope(extent), attempt);
            self.context.routines.cursors.borrow_mut().end_statement(outer_mark);
            let error = match (result, &scope.snapshot) {
                (Err(error), Some(_))
                    if error.is_statement_outdated()
                        || scope.has_failed && failures.allows(&error, true) =>
                {
                    error
                }
                (result, _) => {
                    self.release(scope, &transaction);
                    return result;
                }
            };
            if transaction.lasting_calls.get() != lasting_calls {
                return Err(self.doom(if error.is_statement_outdated() {
                    not_repeatable(error)
                } else {
                    error
                }));
            }
            basalt_runtime::sometimes!("read committed: a procedural statement restarts");
            self.interrupt.check()?;
            // Leaders undo a schema change by the number of its statement, together with its locks.
            if self.draft_steps() == draft_steps {
                transaction.roll_back_keeping_locks(scope.started_after);
            } else {
                transaction.roll_back_to(scope.started_after);
            }
            self.engine.rollback_to_savepoint(&transaction);
            self.frames.pending.clear();
            self.notices.truncate(notices);
            self.revive();
            self.restore_session(&before, basalt_session::Undo::Attempt);
            attempts = attempts.saturating_add(1);
        }
    }

    /// Runs a batch of a `COPY` with the `snapshot` that all its batches share. Earlier batches
    /// cannot run again, so that is a global snapshot, which only a read by the statement itself
    /// would take.
    pub(crate) fn with_shared_snapshot<T>(
        &mut self,
        snapshot: &mut Option<StatementSnapshot>,
        is_last: bool,
        batch: Attempt<'_, 'h, T>,
    ) -> SqlResult<T> {
        let scope = SnapshotScope {
            snapshot: snapshot.take(),
            is_read: true,
            ..SnapshotScope::new(SnapshotExtent::GlobalWanted)
        };
        let (result, scope) = self.in_scope(scope, batch);
        if is_last || result.is_err() {
            self.release(scope, &*self.transaction()?);
        } else {
            *snapshot = scope.snapshot;
        }
        result
    }

    /// Returns the snapshot of the innermost scope, for a cursor that outlives that scope. Leaders
    /// retain it only if the cursor `has_late_reads`.
    pub(crate) fn snapshot_for_cursor(
        &mut self,
        has_late_reads: bool,
    ) -> SqlResult<StatementSnapshot> {
        self.take_snapshots()?;
        let is_inherited = self.inherits_snapshot();
        let snapshot = self.innermost_snapshot()?;
        // The calling statement and the cursor must not both take the global snapshot of one slot.
        let is_contested = is_inherited && snapshot.extent() == SnapshotExtent::GlobalWanted;
        Ok(if has_late_reads && !is_contested {
            snapshot.to_fixed()
        } else {
            snapshot.with_newest_commits()
        })
    }

    /// Runs one fetch of a cursor on its `snapshot`. Earlier fetches cannot run again, so there is
    /// no restart.
    pub(crate) fn with_cursor_snapshot<T>(
        &mut self,
        snapshot: &mut StatementSnapshot,
        fetch: Attempt<'_, 'h, T>,
    ) -> SqlResult<T> {
        // The scopes that have a snapshot must come first.
        self.take_snapshots()?;
        let scope = SnapshotScope {
            snapshot: Some(snapshot.clone()),
            ..SnapshotScope::new(snapshot.extent())
        };
        let (result, scope) = self.in_scope(scope, fetch);
        *snapshot = scope.snapshot.expect("a scope keeps its snapshot");
        result
    }

    fn in_scope<T>(
        &mut self,
        scope: SnapshotScope,
        attempt: Attempt<'_, 'h, T>,
    ) -> (SqlResult<T>, SnapshotScope) {
        self.frames.scopes.push(scope);
        let result = attempt(self);
        (result, self.frames.scopes.pop().expect("scopes are nested"))
    }

    /// Frees the snapshot of a `scope` that has ended. A leader finds out with the next request.
    fn release(&mut self, scope: SnapshotScope, transaction: &Transaction) {
        if let Some(snapshot) = scope.snapshot {
            self.frames.has_retained_snapshots |= scope.is_read && snapshot.is_retained();
            transaction.release_snapshot(snapshot);
        }
    }

    /// Tells the leaders of the snapshots that have ended, because `transaction` may now stay idle.
    pub fn report_released_snapshots(&mut self, transaction: &Transaction) {
        if std::mem::take(&mut self.frames.has_retained_snapshots) {
            transaction.next_attempt();
            self.engine.rollback_to_savepoint(transaction);
            transaction.next_attempt();
        }
    }

    /// Takes the snapshots of the scopes that have none yet. Must precede every access to a table.
    pub(crate) fn take_snapshots(&mut self) -> SqlResult<()> {
        if self.frames.scopes.last().is_none_or(|scope| scope.snapshot.is_some()) {
            return Ok(());
        }
        let first = self.frames.scopes.partition_point(|scope| scope.snapshot.is_some());
        // The pending writes are those of outer statements, which the new snapshots must include.
        if !self.frames.pending.is_empty() {
            let new = self.frames.scopes.split_off(first);
            let written = self.write_pending(None);
            self.frames.scopes.extend(new);
            written?;
        }
        let transaction = self.transaction()?;
        for scope in &mut self.frames.scopes[first..] {
            let snapshot = scope.snapshot.insert(transaction.new_snapshot(scope.extent));
            scope.started_after = snapshot.command_id;
            snapshot.command_id = scope.command_id.unwrap_or(snapshot.command_id);
        }
        Ok(())
    }

    /// Runs `query` on the snapshot of the innermost scope.
    pub(crate) fn read_snapshot(
        &mut self,
        query: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        self.check_transaction().and_then(|()| self.take_snapshots())?;
        let transaction = self.transaction()?;
        transaction.enter_snapshot(self.innermost_snapshot()?);
        let count = self.run_atomically(&transaction, query, params, rows);
        transaction.leave_snapshot(self.innermost_snapshot()?);
        if let Some(scope) = self.frames.scopes.last_mut() {
            scope.is_read = true;
            scope.has_failed = count.as_ref().is_err_and(is_conflict);
        }
        count
    }

    /// Runs `query` on the newest committed rows, without the writes of the innermost scope.
    pub(crate) fn read_committed_rows(
        &mut self,
        query: &Arc<Prepared>,
        rows: &mut dyn RowSink,
    ) -> SqlResult<()> {
        self.take_snapshots()?;
        let transaction = self.transaction()?;
        let mut snapshot = self.innermost_snapshot()?.with_newest_commits();
        transaction.enter_snapshot(&snapshot);
        let result = self.run_internal(query, &[], rows);
        transaction.leave_snapshot(&mut snapshot);
        result
    }

    /// Returns the last statement whose writes the innermost scope sees.
    pub(crate) fn command_id(&mut self) -> SqlResult<u64> {
        self.take_snapshots()?;
        Ok(self.innermost_snapshot()?.command_id)
    }

    fn innermost_snapshot(&mut self) -> SqlResult<&mut StatementSnapshot> {
        let snapshot = self.frames.scopes.last_mut().and_then(|scope| scope.snapshot.as_mut());
        snapshot.ok_or_else(|| SqlError::internal("the statement has no snapshot"))
    }
}
