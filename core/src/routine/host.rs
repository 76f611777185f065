//! The instance's implementation of [`Host`]: statements, transactions and retries for synchronous
//! code on a fiber.
//!
//! A leader executes speculatively, so a statement may return rows that never commit. A session
//! holds its reply behind a commit barrier. Procedural code has no reply to hold, so the host
//! collects the barriers instead:
//!
//! - Outside a transaction, a statement returns only after its barrier has opened.
//! - In a transaction, results are provisional. The barriers are awaited before any step that
//!   leaves this leader, and before the outcome is reported. A transaction on one replica set thus
//!   runs in a single turn, and never holds its row locks across a round of replication.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Host, NullSink, RowSink};
use basalt_fiber::{Fiber, Suspender};
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_runtime::Mono;
use basalt_session::listen_notify::ChannelAction;
use basalt_session::{
    BarrierState, Call, CommitBarrier, Engine, FastPathResult, Interrupt, Notice, Notification,
    Outcome, RoutineState, SessionContext, Transaction, depends_on_schema,
};
use basalt_shard::transactions::transaction_lost;
use basalt_types::{Datum, SqlType};

use crate::errors::{not_retried, outcome_unknown};
use crate::query::engine::InstanceEngine;
use crate::query::fiber::FIBERS_MAX;
use crate::state::InstanceHandle;
use crate::wait::{self, unless_interrupted};

/// The number of fibers that are reserved for statements, which routines may be waiting for.
const STATEMENT_FIBERS: usize = FIBERS_MAX / 8;
/// The number of steps after which a routine checks its time slice. Each counts as one row.
const STEPS_PER_CHECK: usize = 128;
/// The longest delay before a retry, in microseconds.
const BACKOFF_MAX_US: u64 = 50_000;
/// The maximum number of notices that a routine keeps for its caller.
const NOTICES_MAX: usize = 1_000;

/// The connection of one running routine to the database.
pub struct SqlHost<'a> {
    pub instance: &'a InstanceHandle,
    pub interrupt: &'a Interrupt,
    /// The role, settings and transaction of the next statement. A context that `is_remote` belongs
    /// to a [routed call](super::routed), which is confined to this replica set.
    pub context: SessionContext,
    /// The notices of the statements that have run.
    pub notices: Vec<Notice>,
    engine: InstanceEngine,
    suspender: Suspender<'a>,
    /// The commits on which the results so far depend.
    barriers: Vec<CommitBarrier>,
    /// The error that has ended the current transaction's chance to commit.
    doomed: Option<SqlError>,
    /// The number of pending notifications when the current transaction began.
    notifications_before: usize,
    steps: usize,
}

/// The progress of the attempts to run one transaction.
#[derive(Default)]
pub struct Retries {
    count: u32,
    deadline: Option<Mono>,
}

impl SqlHost<'_> {
    /// Runs `body` on a fiber of its own, in the session `context`. The future must be polled to
    /// completion while the instance runs, like that of a statement.
    ///
    /// # Errors
    /// The error of `body`, or `53000` if there are too many fibers.
    pub async fn run<T>(
        instance: &InstanceHandle,
        interrupt: &Interrupt,
        context: SessionContext,
        body: impl FnOnce(&mut SqlHost<'_>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        let stacks = instance.borrow().query.stacks.clone();
        let exhausted = || {
            SqlError::new(
                SqlState::InsufficientResources,
                "too many procedure calls are in progress",
            )
            .with_hint("Retry the statement, or use fewer connections.")
        };
        if stacks.in_use() >= FIBERS_MAX - STATEMENT_FIBERS {
            return Err(exhausted());
        }
        let fiber = Fiber::new(&stacks, |suspender| {
            body(&mut SqlHost {
                instance,
                interrupt,
                context,
                notices: Vec::new(),
                engine: InstanceEngine::new(instance.clone()),
                suspender,
                barriers: Vec::new(),
                doomed: None,
                notifications_before: 0,
                steps: 0,
            })
        });
        fiber.map_err(|error| exhausted().with_detail(error.to_string()))?.await
    }

    /// Suspends the routine until `future` is ready, whether or not it is interrupted.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.suspender.wait(future)
    }

    /// Suspends the routine until `future` is ready.
    ///
    /// # Errors
    /// If the routine is interrupted, drops `future` and returns the interrupt's error.
    pub fn wait<T>(&self, future: impl Future<Output = T>) -> SqlResult<T> {
        let output = self.block_on(unless_interrupted(self.interrupt, future));
        self.interrupt.check()?;
        Ok(output.expect("only an interrupt ends a wait early"))
    }

    pub fn engine(&self) -> &InstanceEngine {
        &self.engine
    }

    /// Runs `body` with the role and settings of `context`, in the current transaction and on
    /// behalf of the current session.
    pub fn run_as<T>(
        &mut self,
        context: &mut SessionContext,
        body: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let exchange = |own: &mut SessionContext, other: &mut SessionContext| {
            std::mem::swap(own, other);
            std::mem::swap(&mut own.transaction, &mut other.transaction);
            std::mem::swap(&mut own.channels, &mut other.channels);
            std::mem::swap(&mut own.is_remote, &mut other.is_remote);
            std::mem::swap(&mut own.values.backend_pid, &mut other.values.backend_pid);
        };
        exchange(&mut self.context, context);
        let output = body(self);
        exchange(&mut self.context, context);
        output
    }

    /// Runs a statement without parameters, and discards its rows.
    pub fn execute_text(&mut self, sql: &str) -> SqlResult<()> {
        let prepared = self.prepare(sql, &[])?;
        self.execute(&prepared, &[], &mut NullSink).map(drop)
    }

    /// Begins a transaction. None may be in progress.
    pub fn begin(&mut self, is_read_committed: bool) {
        assert!(self.context.transaction.is_none(), "a transaction is already in progress");
        let transaction = self.engine.begin();
        transaction.enter_statement(is_read_committed);
        self.context.transaction = Some(Rc::new(transaction));
        self.notifications_before = self.context.channels.statement_actions.borrow().count();
    }

    /// Returns the error that prevents the current transaction from committing, if there is one.
    pub fn check_transaction(&self) -> SqlResult<()> {
        let doomed = self.doomed.clone().filter(|_| !basalt_runtime::canary!(CommitAfterConflict));
        doomed.map_or(Ok(()), Err)
    }

    /// Commits the transaction of [`SqlHost::begin`]. Returns the barrier that the acknowledgment
    /// must wait for, if any. After an error, call [`SqlHost::abort`].
    pub fn commit(&mut self) -> SqlResult<Option<CommitBarrier>> {
        self.check_transaction()?;
        let transaction = self.transaction()?;
        if !transaction.has_written() || self.is_in_doubt() {
            self.settle()?;
        }
        let Outcome { result, barrier } = match self.engine.try_commit(&transaction) {
            FastPathResult::Done(outcome) => outcome,
            FastPathResult::MustWait => {
                self.settle()?;
                self.block_on(self.engine.commit(&transaction, self.interrupt))
            }
        };
        // The engine has ended the transaction. `abort` must not roll back an unknown outcome.
        self.doomed = None;
        self.context.transaction = None;
        if result.is_err() && transaction.routines.get().has_side_effects {
            return result
                .map(|_| None)
                .map_err(|e| if is_conflict(&e) { not_retried() } else { e });
        }
        result?;
        match barrier {
            // The commit follows everything that the transaction read in the same term's log.
            Some(_) => self.barriers.clear(),
            None => self.settle()?,
        }
        Ok(barrier)
    }

    /// Commits the transaction of [`SqlHost::begin`] and waits until that is durable.
    pub fn commit_durably(&mut self) -> SqlResult<()> {
        let barrier = self.commit()?;
        self.barriers.extend(barrier);
        self.settle()
    }

    /// Rolls back the transaction of [`SqlHost::begin`] unless it has ended. Returns the error to
    /// report, which is a conflict instead of `error` if that may have been caused by one.
    pub fn abort(&mut self, error: SqlError) -> SqlError {
        let transaction = self.context.transaction.take();
        transaction.iter().for_each(|transaction| self.engine.roll_back(transaction));
        self.context.channels.statement_actions.borrow_mut().truncate(self.notifications_before);
        let mut error = self.doomed.take().unwrap_or(error);
        if !is_fatal(&error) {
            error = self.settle().err().unwrap_or(error);
        }
        self.barriers.clear();
        let has_side_effects = transaction.is_some_and(|own| own.routines.get().has_side_effects);
        if has_side_effects && is_conflict(&error) { not_retried() } else { error }
    }

    /// Prepares to repeat work that has failed with `error` and left nothing behind.
    ///
    /// # Errors
    /// Returns `error` unless it is a conflict, and the first one is more recent than the leader
    /// wait timeout.
    pub fn retry(&mut self, error: SqlError, retries: &mut Retries) -> SqlResult<()> {
        let (now, deadline) = (self.engine.now(), self.instance.borrow().leader_wait_deadline());
        let has_left = self.context.is_remote && error.is_bucket_not_owned();
        let is_late = now >= *retries.deadline.get_or_insert(deadline);
        if !is_conflict(&error) || has_left || is_late || error == not_retried() {
            return Err(error);
        }
        basalt_runtime::sometimes!("routine: retried after a conflict");
        retries.count += 1;
        if error.is_table_changed() {
            return self.block_on(self.engine.refresh_catalog(&error, self.interrupt));
        }
        // A random delay keeps two transactions from conflicting again and again.
        let longest_us = BACKOFF_MAX_US.min(100 << retries.count.min(16));
        let delay = Duration::from_micros(1 + self.instance.borrow_mut().rng.below(longest_us));
        self.wait(wait::pause_for(self.instance, delay))
    }

    /// Waits until everything that the routine has read or written is committed.
    ///
    /// # Errors
    /// `40001` if it was not, or `08007` if the outcome of a write is unknown.
    pub fn settle(&mut self) -> SqlResult<()> {
        while let Some(barrier) = self.barriers.last().cloned() {
            let spawner = self.instance.borrow().spawner.clone();
            // An interrupt must not hide the outcome of a write, and barriers have a timeout.
            let state = self.block_on(barrier.resolved(&spawner));
            self.barriers.pop();
            match state {
                BarrierState::Open => {}
                BarrierState::Aborted => return Err(transaction_lost()),
                _ => return Err(outcome_unknown()),
            }
        }
        Ok(())
    }

    /// Sends the notifications of committed statements, for code that runs outside any session.
    pub fn send_notifications(&mut self) {
        if self.context.channels.statement_actions.borrow().count() == 0 {
            return;
        }
        let actions = self.context.channels.statement_actions.borrow_mut().take();
        let notifications = actions.into_iter().filter_map(|action| match action {
            ChannelAction::Notify { channel, payload } => {
                Some(Notification { pid: 0, channel, payload })
            }
            _ => None,
        });
        self.block_on(self.engine.notify(notifications.collect()));
    }

    /// Returns the current transaction.
    pub fn transaction(&self) -> SqlResult<Rc<Transaction>> {
        let message = "there is no transaction in progress";
        let missing = || SqlError::new(SqlState::NoActiveSqlTransaction, message);
        self.context.transaction.clone().ok_or_else(missing)
    }

    fn is_in_doubt(&self) -> bool {
        let is_safe = |state| matches!(state, BarrierState::Pending | BarrierState::Open);
        !self.barriers.iter().all(|barrier| is_safe(barrier.state()))
    }

    /// Checks that a routine may run `prepared`.
    fn check_statement(&self, prepared: &Prepared) -> SqlResult<()> {
        let is_temporary = matches!(prepared.plan, Plan::Ddl(Ddl { temporary: Some(_), .. }, _));
        let needs_session = matches!(
            prepared.plan,
            Plan::Session(_) | Plan::Copy(_) | Plan::AlterSystem(_) | Plan::Plugin(_)
        );
        if needs_session || is_temporary {
            let command = prepared.text.split_whitespace().next().unwrap_or_default();
            let command = if is_temporary { "CREATE TEMPORARY" } else { command }.to_uppercase();
            return Err(SqlError::unsupported(format_args!("{command} in a procedure or plugin")));
        }
        if prepared.access.may_wait && self.context.values.backend_pid == 0 {
            let feature =
                "a function that waits, signals or takes advisory locks, outside a session,";
            return Err(SqlError::unsupported(feature));
        }
        let changes_catalog = matches!(prepared.plan, Plan::Ddl(..) | Plan::Access(_));
        if self.context.is_remote && (prepared.access.may_wait || changes_catalog) {
            return Err(SqlError::bucket_not_owned());
        }
        let routines = self.context.transaction.as_ref().map(|own| own.routines.get());
        basalt_session::check_populated(prepared)?;
        basalt_session::check_follower_snapshot(prepared, self.context.transaction.as_deref())?;
        basalt_session::check_read_only(prepared, routines.is_some_and(|own| own.is_read_only))
    }

    fn run_statement(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        self.check_statement(prepared)?;
        let call = Call { prepared, params, context: &self.context, interrupt: self.interrupt };
        let attempt = match self.is_in_doubt() {
            true => FastPathResult::MustWait,
            false => self.engine.try_execute(&call, rows),
        };
        let Outcome { result, barrier } = match attempt {
            FastPathResult::Done(outcome) => outcome,
            FastPathResult::MustWait => {
                rows.restart();
                self.settle()?;
                let call =
                    Call { prepared, params, context: &self.context, interrupt: self.interrupt };
                self.block_on(self.engine.execute(&call, rows))
            }
        };
        if let Some(barrier) = barrier
            && !self.barriers.iter().any(|known| known.is_same(&barrier))
        {
            self.barriers.retain(|known| known.state() != BarrierState::Open);
            self.barriers.push(barrier);
        }
        let SessionContext { user, transaction, .. } = &self.context;
        let done = result.map_err(|error| {
            self.engine.redact(*user, transaction.as_deref(), &prepared.access.required, error)
        })?;
        self.notices.extend(done.notices.into_iter().take(NOTICES_MAX - self.notices.len()));
        Ok(done.tag.rows.unwrap_or(0))
    }

    /// Runs a statement in `transaction`, followed by the statements that implement the rest of it.
    fn run_in_transaction(
        &mut self,
        transaction: &Transaction,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        transaction.enter_statement(transaction.is_read_committed());
        if prepared.access.may_wait {
            transaction.routines.update(|state| RoutineState { has_side_effects: true, ..state });
        }
        let count = self.run_statement(prepared, params, rows)?;
        if prepared.access.locks_any_rows() {
            transaction.record_row_locks();
        }
        if self.context.is_remote && !self.is_on_own_replicaset(transaction) {
            return Err(SqlError::bucket_not_owned());
        }
        let Plan::Ddl(Ddl { revoke, populate, .. }, _) = &prepared.plan else { return Ok(count) };
        if populate.iter().filter_map(|fill| fill.owner).any(|owner| owner != self.context.user) {
            return Err(SqlError::unsupported(
                "refreshing another role's view in a procedure or plugin",
            ));
        }
        let filling = populate.iter().flat_map(|fill| fill.clear.iter().chain([&fill.insert]));
        for sql in revoke.iter().chain(filling) {
            let generated = self.prepare(sql, &[])?;
            self.run_statement(&generated, &[], &mut NullSink)?;
        }
        Ok(count)
    }

    fn is_on_own_replicaset(&self, transaction: &Transaction) -> bool {
        !transaction.has_deferred_checks()
            && transaction.involves_only(self.instance.borrow().own_group())
    }

    /// Runs a statement that consists of several in a transaction of its own.
    fn run_compound(&mut self, prepared: &Arc<Prepared>, params: &[Datum]) -> SqlResult<u64> {
        self.begin(false);
        let done = self.execute(prepared, params, &mut NullSink);
        done.and_then(|count| self.commit_durably().map(|()| count)).map_err(|e| self.abort(e))
    }
}

impl Host for SqlHost<'_> {
    fn prepare(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        match self.engine.prepare(&self.context, sql, types) {
            Err(error) if depends_on_schema(&error) => {
                self.block_on(self.engine.refresh_catalog(&error, self.interrupt))?;
                self.engine.prepare(&self.context, sql, types)
            }
            planned => planned,
        }
    }

    fn is_current(&self, prepared: &Prepared) -> bool {
        prepared.catalog_version == self.engine.catalog_version(&self.context)
            && prepared.search_path == self.context.search_path
            && prepared.style == self.context.values.style
    }

    fn execute(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
        rows: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        self.check_transaction()?;
        basalt_session::check_changes_view(prepared)?;
        let Some(transaction) = self.context.transaction.clone() else {
            if matches!(&prepared.plan, Plan::Ddl(ddl, _) if ddl.is_compound()) {
                return self.run_compound(prepared, params);
            }
            let result = self.run_statement(prepared, params, rows);
            return self.settle().and(result);
        };
        let done = transaction.completed_statements();
        self.run_in_transaction(&transaction, prepared, params, rows).inspect_err(|error| {
            transaction.roll_back_to(done);
            match is_fatal(error) {
                true => self.doomed = Some(error.clone()),
                false => self.engine.rollback_to_savepoint(&transaction),
            }
        })
    }

    fn charge(&mut self) -> SqlResult<()> {
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_CHECK) {
            let state = self.instance.borrow();
            state.query.scheduler.rows_this_turn.update(|rows| rows + STEPS_PER_CHECK);
        } else if self.steps < STEPS_PER_CHECK / 4 || !self.engine.turn_is_full() {
            // A short transaction finishes its turn, because it may hold row locks.
            return self.interrupt.check();
        }
        self.wait(wait::yield_if_slice_spent(self.instance))
    }
}

/// Returns whether work that failed with `error` may succeed if it is repeated from the start.
pub fn is_conflict(error: &SqlError) -> bool {
    matches!(error.state, SqlState::SerializationFailure | SqlState::DeadlockDetected)
}

/// Returns whether `error` says nothing about the statement itself, so that its transaction must
/// not continue without the statement.
fn is_fatal(error: &SqlError) -> bool {
    matches!(&error.state.code()[..2], "08" | "40" | "57")
}
