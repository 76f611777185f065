//! Statements of any length, on one snapshot, in slices between which the instance does its other work.
//!
//! A statement whose first slice is enough runs in one turn, on the newest rows. A longer one goes on as
//! of its first slice: the versions it needs are held, and it queues for a slice, one statement a turn.
//!
//! ```text
//!   turn 1      turn 2      turn 3      turn 4
//!   A: slice    A: slice    B: slice    A: slice, end        B came in turn 2
//! ```
//!
//! What it reads is the state of one moment between its arrival and its reply; a table that is truncated
//! or redefined on the way has no such state any more, and the statement starts over. What it *writes* must
//! have been decided on the rows as they are when it writes: if another statement has changed one of its
//! tables by then, it starts over too. After [`ATTEMPTS`] of these it holds the other writers of its tables
//! back until it is done, so that a long change comes to its end under any load; they wait, readers do
//! not.
//!
//! A statement of a transaction over several reads as of the transaction's snapshot, and leaves what it wrote with the
//! [transaction](crate::shard::transactions). Whoever wants to change a row that an open transaction has changed waits for
//! its end, and then decides anew.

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

/// A change of rows starts over so often before it makes others wait.
const ATTEMPTS: u32 = 2;
/// Rows of a statement that has failed that are freed in one turn.
const FREED_A_TURN: usize = 5_000;
/// A statement of its own gives up the rows that it was handed so often, where it waits for itself.
const DEADLOCKS_MAX: u32 = 20;

/// Runs a statement as far as this turn goes. `Pending`: it needs more than a slice, and is to be run by
/// [`run`] from its beginning.
pub fn try_run(state: &mut State, statement: Statement<'_>, sink: &mut dyn RowSink) -> Poll<Ran> {
    if statement.access.begin_run(statement.prepared).is_some() {
        return Poll::Pending;
    }
    // It would take values of sequences that nobody gets.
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

/// Whether a plan gives the rows that the statement lists, and no others.
fn is_of_literals(plan: &Physical) -> bool {
    match plan {
        Physical::Values { rows } => rows.len() <= SLICE_ROWS,
        Physical::Project { input, .. } => is_of_literals(input),
        _ => false,
    }
}

/// Runs a statement that [`State::runs_here`] to its end. `None`: leadership was lost before, and
/// nothing was done.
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
        // What has to wait for others waits here.
        loop {
            let why = me.borrow().is_held_back(statement.prepared);
            // A statement that makes others wait does not wait for those that did so before. Nor does one that has
            // rows, or whose transaction has some, for which they may wait.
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
            // It may be what the statement itself holds that does not fit beside its rows: that does not go away.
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
            // It was taken between two slices: there may be others.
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
                    basalt_runtime::sometimes!("statement: it gives up its rows in a deadlock");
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

/// The locks that were handed to a statement. They are its transaction's, or end with it.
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
        // Where the instance ends as a whole, nobody waits any more.
        if self.end_with_statement
            && let Ok(mut state) = self.me.try_borrow_mut()
        {
            state.transactions.locks.release(self.who.id);
        }
    }
}

/// What a statement does behind a slice that was not the last.
enum Next {
    Slice,
    /// Waits for what it writes to a temporary file, or reads from one.
    Disk,
    /// Waits for what its functions have asked for.
    Settle,
    /// Commits in parts.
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
                basalt_runtime::sometimes!("statement: it waits for a temporary file");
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
        // A small slice stands for a long one.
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
    /// Goes on with a statement until its end or the end of its slice.
    fn slice(&mut self, run: &mut Run<'_>, sink: &mut dyn RowSink) -> Poll<End> {
        if run.term.is_some() && self.shard.as_ref().and_then(|s| s.leading()) != run.term {
            basalt_runtime::sometimes!("statement: leadership lost between two slices");
            return Poll::Ready(End::Lost);
        }
        if let Some(progress) = run.within
            && !self.transactions.is_within(progress)
        {
            // Where its transaction was given up, the statement would not get further the next time.
            let is_given_up = !self.transactions.is_kept(progress.id);
            let given_up = || End::Ran((Err(transactions::lost()), None));
            return Poll::Ready(if is_given_up { given_up() } else { End::Lost });
        }
        if run.held.as_ref().is_some_and(|held| held.table_versions != self.table_versions(run)) {
            basalt_runtime::sometimes!(
                "statement: its tables changed their shape between two slices"
            );
            return Poll::Ready(End::Outdated);
        }
        let access = run.statement.access;
        let advanced = match run.ended.take() {
            Some(result) => Poll::Ready(result),
            None => self.advance_run(run, sink),
        };
        if let Some(transaction) = self.in_doubt(run, advanced.is_pending()) {
            basalt_runtime::sometimes!("statement: it has read what is prepared");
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
                // Whoever has locked the row that is in the way may take it away.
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

    /// `55P03` for a row that another transaction has locked.
    pub fn is_taken(&self, table: TableId) -> SqlError {
        let table = self.ring.as_ref().and_then(|ring| ring.state.catalog.by_id(table));
        let name = table.map_or("", |table| &table.name);
        let message = format!("could not obtain lock on row in relation \"{name}\"");
        SqlError::new(SqlState::LockNotAvailable, message)
    }

    /// Whether others may wait for the transaction of a statement.
    fn has_locks(&self, context: &SessionContext) -> bool {
        context.transaction.as_ref().is_some_and(|transaction| {
            // It may have some at other leaders, and whoever is to end first may wait for one of those.
            transaction.progress(self.own_group()).is_elsewhere
                || self.transactions.locks.held_by(transaction.id()) > 0
        })
    }

    /// Makes other writers of a statement's tables wait, for as long as what this gives lives.
    fn lock_exclusively(&mut self, prepared: &Prepared) -> Rc<BTreeSet<TableId>> {
        basalt_runtime::sometimes!("statement: it makes others wait");
        self.slices.lock_tables(prepared.touches.tables().collect())
    }
}
