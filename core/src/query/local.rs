//! Local execution of statements of any length, in time slices against one MVCC snapshot.
//!
//! A statement that fits in one slice runs in a single turn against the latest rows. A longer one
//! pins the snapshot of its first slice and queues for more, and one queued statement runs per
//! turn:
//!
//! ```text
//!   turn 1      turn 2      turn 3      turn 4
//!   A: slice    A: slice    B: slice    A: slice, end        B arrived in turn 2
//! ```
//!
//! A statement reads the state at one instant between its arrival and its response. If one of its
//! tables is truncated or redefined, that state is gone and the statement restarts. Writes are
//! optimistic: they must be based on the latest rows, so the statement also restarts if another
//! statement has modified its tables. After [`OPTIMISTIC_ATTEMPTS`] restarts it locks its tables
//! against other writers, which guarantees progress under any load. Readers are not blocked.
//!
//! A statement in an explicit transaction reads at the transaction's snapshot and buffers its
//! writes in the transaction. A statement that needs a row locked by another transaction waits for
//! the lock and then restarts.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::task::Poll;

use basalt_base::{SqlError, SqlState, TableId, TransactionId};
use basalt_exec::slice::SLICE_ROWS;
use basalt_exec::{ExecOutcome, RowSink};
use basalt_plan::{Physical, Prepared};
use basalt_session::{Interrupt, SessionContext};
use basalt_shard::row_locks::Locker;
use basalt_shard::sequences::LeadLost;
use basalt_shard::transactions;

use super::async_calls::Statement;
use super::attempt::{End, Ran, Run};
use super::finish::{commit_large, keep_large};
use crate::rpc::message::Waiter;
use crate::state::{Shared, State};
use crate::txn::lock_wait::wait_for_row;
use crate::txn::write_admission::{self, HeldBack};
use crate::{memory, wait};

/// The number of restarts after which a statement locks its tables against other writers.
const ATTEMPTS: u32 = 2;
/// The number of an ended attempt's buffered rows that are freed per turn.
const FREED_A_TURN: usize = 5_000;
/// The maximum number of times that an autocommit statement releases its locks and restarts after a
/// deadlock.
const DEADLOCKS_MAX: u32 = 20;

/// Tries to execute a statement within the current turn. Returns `Pending` if it needs more than
/// one time slice or must wait, in which case [`run`] must execute it from the start.
pub fn try_run(state: &mut State, statement: Statement<'_>, sink: &mut dyn RowSink) -> Poll<Ran> {
    if statement.access.begin_run(statement.prepared).is_some() {
        return Poll::Pending;
    }
    // Skip the attempt if it may be abandoned, because it would waste sequence values.
    let is_long = |source| !is_of_literals(source);
    if statement.prepared.touches.uses_sequences
        && statement.prepared.plan.source().is_some_and(is_long)
    {
        return Poll::Pending;
    }
    let mut run = match Run::begin(state, statement, None) {
        Ok(run) => run,
        Err(error) => return Poll::Ready((Err(error), None)),
    };
    match state.slice(&mut run, sink) {
        Poll::Ready(End::Ran(ran)) => Poll::Ready(ran),
        _ => {
            if basalt_runtime::canary!(KeepMemory) {
                std::mem::forget(run.execution);
            }
            Poll::Pending
        }
    }
}

/// Returns whether `plan` produces only a literal `VALUES` list that fits in one time slice.
fn is_of_literals(plan: &Physical) -> bool {
    match plan {
        Physical::Values { rows } => rows.len() <= SLICE_ROWS,
        Physical::Project { input, .. } => is_of_literals(input),
        _ => false,
    }
}

/// Executes a statement locally to completion, waiting and restarting as necessary. Returns `None`,
/// without side effects, if this instance is not the leader or loses leadership.
pub async fn run(
    me: &Shared,
    statement: Statement<'_>,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> Option<Ran> {
    let patience = me.borrow().config.times.statement_patience;
    let mut deadline = me.borrow().now.mono + patience;
    let mut exclusive = None;
    let (mut outdated, mut full, mut doubts, mut deadlocks) = (0, 0, 0, 0);
    let mut locks = None;
    loop {
        if !me.borrow().runs_here(statement.prepared) {
            return None;
        }
        // Wait for write admission.
        loop {
            let why = me.borrow().is_held_back(statement.prepared);
            // A statement that holds table or row locks, or whose transaction does, bypasses other
            // statements' exclusive locks, because those statements may be waiting for it.
            let goes_first = || {
                exclusive.is_some() || locks.is_some() || me.borrow().has_locks(statement.context)
            };
            let Some(why) = why.filter(|why| *why != HeldBack::Statement || !goes_first()) else {
                break;
            };
            if let Err(error) = interrupt.check() {
                return Some((Err(error), None));
            }
            let is_late = me.borrow().now.mono >= deadline;
            if is_late && (why != HeldBack::LargeTransaction || me.borrow().has_large_in_doubt()) {
                return Some((Err(why.error()), None));
            }
            write_admission::pause(me).await;
            if !me.borrow().runs_here(statement.prepared) {
                return None;
            }
        }
        let writes = !statement.prepared.touches.writes.is_empty();
        if writes && outdated >= ATTEMPTS && exclusive.is_none() {
            exclusive = Some(me.borrow_mut().lock_exclusively(statement.prepared));
        }
        let who = locks.as_ref().map(|locks: &Locks<'_>| locks.who.id);
        match run_once(me, statement, who, interrupt, sink).await {
            End::Ran(ran) => return Some(ran),
            End::Lost | End::Large(_) => return None,
            End::Outdated => outdated += 1,
            // Stop retrying, because the statement's own memory may be the reason that its writes
            // do not fit.
            End::Full(_, error) if full >= ATTEMPTS => return Some((Err(error), None)),
            End::Full(wanted, _) => {
                full += 1;
                wait::pause(me).await;
                if let Err(error) = memory::wait_for_room(me, wanted, interrupt).await {
                    return Some((Err(error), None));
                }
            }
            End::InDoubt(transaction) => {
                doubts += 1;
                if doubts >= ATTEMPTS && exclusive.is_none() {
                    exclusive = Some(me.borrow_mut().lock_exclusively(statement.prepared));
                }
                let waited =
                    write_admission::wait_for_end(me, transaction, deadline, interrupt).await;
                if let Err(error) = waited.and_then(|()| interrupt.check()) {
                    return Some((Err(error), None));
                }
            }
            End::Blocked(row) if statement.prepared.touches.fails_if_locked => {
                return Some((Err(me.borrow().is_taken(row.0)), None));
            }
            // The row was locked between two slices. Restart to skip it and find other rows.
            End::Blocked(_) if statement.prepared.touches.skips_locked && !writes => {
                wait::pause(me).await;
            }
            End::Blocked(row) => {
                let held = locks.get_or_insert_with(|| Locks::of(me, statement.context));
                let waiter = Waiter::of(statement.context);
                let who = held.who.sharing(statement.prepared.touches.shares_rows());
                let waited = wait_for_row(me, row, who, waiter, interrupt).await;
                if let Err(error) = waited {
                    let is_deadlock = error.state == SqlState::DeadlockDetected;
                    if !is_deadlock || !held.end_with_statement || deadlocks >= DEADLOCKS_MAX {
                        return Some((Err(error), None));
                    }
                    basalt_runtime::sometimes!("statement: locks released after a deadlock");
                    deadlocks += 1;
                    locks = None;
                }
                deadline = me.borrow().now.mono + patience;
            }
            End::Asks(question) => {
                if let Err(error) = statement.access.ask(me, question, interrupt).await {
                    return Some((Err(error), None));
                }
                deadline = me.borrow().now.mono + patience;
            }
        }
        sink.restart();
    }
}

/// The owner of the row locks granted to a statement. The locks belong to its transaction, or are
/// released on drop for an autocommit statement.
struct Locks<'a> {
    me: &'a Shared,
    who: Locker,
    end_with_statement: bool,
}

impl<'a> Locks<'a> {
    fn of(me: &'a Shared, context: &SessionContext) -> Locks<'a> {
        let state = &mut *me.borrow_mut();
        let instance = state.me();
        match &context.transaction {
            Some(transaction) => {
                let progress = transaction.progress(state.own_group());
                Locks { me, who: Locker::of(progress), end_with_statement: false }
            }
            None => {
                let id = state.transactions.next_id(instance);
                let who = Locker { id, statement: 0, is_elsewhere: false, shares: false };
                Locks { me, who, end_with_statement: true }
            }
        }
    }
}

impl Drop for Locks<'_> {
    fn drop(&mut self) {
        // The borrow fails only while the whole instance is being dropped, when there is nothing to
        // release.
        if self.end_with_statement
            && let Ok(mut state) = self.me.try_borrow_mut()
        {
            state.transactions.locks.release(self.who.id);
        }
    }
}

/// The next action of an attempt after a time slice that did not finish it.
enum Next {
    Slice,
    /// Waits for spill I/O.
    Disk,
    /// Performs the deferred work of async functions.
    Settle,
    /// Commits or buffers large writes in batches.
    Commit(ExecOutcome),
}

async fn run_once(
    me: &Shared,
    statement: Statement<'_>,
    who: Option<TransactionId>,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> End {
    let failed = |error| End::Ran((Err(error), None));
    if let Some(question) = statement.access.begin_run(statement.prepared) {
        return End::Asks(question);
    }
    let begun = Run::begin(&mut me.borrow_mut(), statement, who);
    let mut run = match begun {
        Ok(run) => run,
        Err(error) => return failed(error),
    };
    let end = loop {
        let next = {
            let state = &mut *me.borrow_mut();
            if let Err(error) = interrupt.check() {
                break failed(error);
            }
            match state.slice(&mut run, sink) {
                Poll::Ready(End::Large(outcome)) => Next::Commit(outcome),
                Poll::Ready(end) => break end,
                Poll::Pending if run.ended.is_some() => Next::Settle,
                Poll::Pending if run.execution.waits_for_disk() => Next::Disk,
                Poll::Pending => Next::Slice,
            }
        };
        match next {
            Next::Slice => {}
            Next::Disk => {
                basalt_runtime::sometimes!("statement: waits for spill I/O");
                wait::woken().await;
            }
            Next::Settle => {
                statement.access.settle(me, statement.context, interrupt).await;
                continue;
            }
            Next::Commit(outcome) => {
                return match run.within {
                    Some(progress) => keep_large(me, run, progress, outcome, interrupt).await,
                    None => commit_large(me, run, outcome, interrupt).await,
                };
            }
        }
        let turn = {
            let state = &mut *me.borrow_mut();
            state.slices.next(&state.spawner)
        };
        if turn.await.is_none() {
            break End::Lost;
        }
        // With a reduced slice size, let time pass to simulate a full slice.
        if run.slice_rows < SLICE_ROWS {
            wait::pause(me).await;
        }
    };
    while run.execution.free(FREED_A_TURN) {
        wait::next_turn(me).await;
    }
    end
}

impl State {
    /// Runs one time slice of an attempt, and finishes the attempt if execution is complete.
    fn slice(&mut self, run: &mut Run<'_>, sink: &mut dyn RowSink) -> Poll<End> {
        if run.term.is_some() && self.shard.as_ref().and_then(|s| s.leading()) != run.term {
            basalt_runtime::sometimes!("statement: leadership lost between two slices");
            return Poll::Ready(End::Lost);
        }
        if let Some(progress) = run.within
            && !self.transactions.is_within(progress)
        {
            // If the transaction was aborted, fail, because a retry could not succeed.
            let is_given_up = !self.transactions.is_kept(progress.id);
            let given_up = || End::Ran((Err(transactions::lost()), None));
            return Poll::Ready(if is_given_up { given_up() } else { End::Lost });
        }
        if run.held.as_ref().is_some_and(|held| held.table_versions != self.table_versions(run)) {
            basalt_runtime::sometimes!("statement: table redefined between two slices");
            return Poll::Ready(End::Outdated);
        }
        let access = run.statement.access;
        let advanced = match run.ended.take() {
            Some(result) => Poll::Ready(result),
            None => self.advance_run(run, sink),
        };
        if let Some(transaction) = self.in_doubt(run, advanced.is_pending()) {
            basalt_runtime::sometimes!("statement: read conflicts with a prepared transaction");
            return Poll::Ready(End::InDoubt(transaction));
        }
        match self.log_sequences() {
            Ok(logged) => run.observed = run.observed.max(logged.unwrap_or_default()),
            Err(LeadLost) => return Poll::Ready(End::Lost),
        }
        if let Some(question) = access.take_question() {
            return Poll::Ready(End::Asks(question));
        }
        match advanced {
            Poll::Ready(result) if access.must_settle() => {
                run.ended = Some(result);
                if run.held.is_none() {
                    run.held = self.hold(run);
                }
                Poll::Pending
            }
            Poll::Pending => {
                basalt_runtime::sometimes!("statement: more than one slice");
                if run.held.is_none() {
                    run.held = self.hold(run);
                }
                Poll::Pending
            }
            Poll::Ready(Ok(outcome)) if !outcome.writes.is_empty() => {
                Poll::Ready(self.end_with_writes(run, outcome))
            }
            Poll::Ready(result) => {
                // The holder of the lock on the conflicting row may still delete it, so wait before
                // reporting the error.
                let in_conflict = run.in_conflict.take().filter(|_| result.is_err());
                let locked = self.transactions.locks.in_the_way(in_conflict.into_iter(), run.who);
                if let Some(row) = locked {
                    return Poll::Ready(End::Blocked(row));
                }
                let wait = self.unsettled(run.observed);
                if let Some(end) = self.lock_found(run, wait) {
                    return Poll::Ready(end);
                }
                let result = self.end_within(run, result);
                Poll::Ready(End::Ran((result.map(|outcome| outcome.tag), wait)))
            }
        }
    }

    /// Returns the `55P03` error for a `NOWAIT` statement that found a locked row in `table`.
    pub fn is_taken(&self, table: TableId) -> SqlError {
        let table = self.ring.as_ref().and_then(|ring| ring.state.catalog.by_id(table));
        let name = table.map_or("", |table| &table.name);
        let message = format!("could not obtain lock on row in relation \"{name}\"");
        SqlError::new(SqlState::LockNotAvailable, message)
    }

    /// Returns whether the statement's transaction may hold row locks that block others.
    fn has_locks(&self, context: &SessionContext) -> bool {
        context.transaction.as_ref().is_some_and(|transaction| {
            // It may hold locks on other replica sets, which the blocking statement could be
            // waiting for indirectly.
            transaction.progress(self.own_group()).is_elsewhere
                || self.transactions.locks.held_by(transaction.id()) > 0
        })
    }

    /// Locks the statement's tables against other writers until the returned guard is dropped.
    fn lock_exclusively(&mut self, prepared: &Prepared) -> Rc<BTreeSet<TableId>> {
        basalt_runtime::sometimes!("statement: takes an exclusive table lock");
        self.slices.lock_tables(prepared.touches.tables().collect())
    }
}
