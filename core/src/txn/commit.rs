//! `COMMIT` and `ROLLBACK` of explicit transactions, either locally or on the leader that holds the
//! transaction's state.
//!
//! A transaction that neither wrote nor locked rows commits immediately, and the leader is only
//! notified. A transaction that wrote is committed by the leader that buffers its writes, and a new
//! leader that does not have them reports a retryable failure. If the leader does not respond to
//! the commit request, the outcome is unknown. A transaction that only locked rows also commits
//! through the leader, because its client relies on the locks having been held until the commit.

use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress,
};
use basalt_consensus::group::commit_waiters::Release;
use basalt_session::{Attempt, Done, Interrupt, Outcome, Reason, Tag, Transaction};
use basalt_shard::transactions::{SILENCE, lost};

use super::large_commit::{LargeEnd, commit_kept};
use super::write_admission::{self, HeldBack};
use super::{coordinator, deferred_fk};
use crate::errors::{failed, no_leader, outcome_unknown};
use crate::query::resources::Behind;
use crate::rpc::client;
use crate::rpc::message::{PartRequest, RequestKind, ResponseKind, Waiter};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait::{self, unless_interrupted};

/// The timeout for a session's instance to confirm that a transaction is still open.
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);

fn committed() -> SqlResult<Done> {
    Ok(Done { tag: Tag { words: "COMMIT", rows: None }, notices: Vec::new() })
}

/// Returns the replica set that must confirm the commit of a transaction with a single participant,
/// or `None` if the transaction neither wrote nor locked rows.
fn judge_of(transaction: &Transaction) -> Option<GroupId> {
    let (group, has_written) = transaction.parts().first().copied()?;
    (has_written || transaction.has_locked()).then_some(group)
}

/// Commits a transaction synchronously if possible, and otherwise returns `Attempt::MustWait`
/// without side effects.
pub fn try_commit(me: &Shared, transaction: &Transaction) -> Attempt {
    if transaction.parts().len() > 1 || transaction.has_orphans() {
        return Attempt::MustWait;
    }
    let Some(group) = judge_of(transaction) else {
        roll_back(me, transaction);
        return Attempt::Done(Outcome { result: committed(), gate: None });
    };
    let state = &mut *me.borrow_mut();
    if group != state.own_group() {
        return Attempt::MustWait;
    }
    let progress = transaction.progress(group);
    let may_go = state.leads_rows() && !state.is_log_full();
    let is_large = state.transactions.is_large(progress.id);
    if !may_go || is_large || state.is_commit_held_back(progress.id) {
        return Attempt::MustWait;
    }
    state.transactions.ended(progress.id);
    Attempt::Done(state.finish(progress))
}

/// Commits a transaction: locally, on a remote leader, or with two-phase commit.
pub async fn commit(me: &Shared, transaction: &Transaction, interrupt: &Interrupt) -> Outcome {
    let outcome = commit_somewhere(me, transaction, interrupt).await;
    forget(me, transaction);
    outcome
}

/// Discards the local state of a transaction that began on this instance and has ended.
pub fn forget(me: &Shared, transaction: &Transaction) {
    let transactions = &mut me.borrow_mut().transactions;
    transactions.ended(transaction.id());
    transactions.close(transaction.id());
}

async fn commit_somewhere(
    me: &Shared,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> Outcome {
    if let Err(error) = deferred_fk::check(me, transaction, interrupt).await {
        roll_back(me, transaction);
        return failed(error);
    }
    if transaction.parts().len() > 1 {
        let done = coordinator::commit(me, transaction, interrupt).await;
        return Outcome { result: done.and_then(|()| committed()), gate: None };
    }
    let Some(group) = judge_of(transaction) else {
        roll_back(me, transaction);
        return Outcome { result: committed(), gate: None };
    };
    let progress = transaction.progress(group);
    let deadline = {
        let state = me.borrow();
        state.now.mono + state.config.times.statement_patience
    };
    let nothing_done = |error: SqlError| {
        roll_back(me, transaction);
        failed(error)
    };
    loop {
        if let Err(error) = interrupt.check() {
            return nothing_done(error);
        }
        if me.borrow().is_commit_held_back(progress.id) {
            let checked = me.borrow().check_large_in_doubt(deadline);
            if let Err(error) = checked {
                return nothing_done(error);
            }
            write_admission::pause(me).await;
            continue;
        }
        let (leads, is_full, is_late) = {
            let state = me.borrow();
            let leads = state.leads_rows() && state.own_group() == group;
            (leads, state.is_log_full(), state.now.mono >= deadline)
        };
        match (leads, is_full) {
            (true, false) if me.borrow().transactions.is_large(progress.id) => {
                let (result, wait) = finish_large(me, progress, interrupt).await;
                return me.borrow_mut().finished(result, wait);
            }
            (true, false) => return me.borrow_mut().finish(progress),
            (true, true) if is_late => return nothing_done(HeldBack::Log.error()),
            (false, _) if is_late => return nothing_done(no_leader(group)),
            (true, true) => {
                wait::pause(me).await;
                continue;
            }
            (false, _) => {}
        }
        let request = RequestKind::Finish { group, transaction: progress, commit: true };
        match client::ask_once_unless(me, group, request, deadline, interrupt).await {
            Some(Answer::Response(ResponseKind::Done)) => {
                return Outcome { result: committed(), gate: None };
            }
            Some(Answer::Response(ResponseKind::Failed(error))) => {
                let why = interrupt.check().err();
                let why = why.filter(|_| error.state == SqlState::QueryCanceled);
                return failed(why.unwrap_or(error));
            }
            None | Some(Answer::Unknown) if !progress.has_written => {
                return nothing_done(interrupt.check().err().unwrap_or_else(lost));
            }
            // The commit request was sent, so it may have been executed.
            None | Some(Answer::Unknown) => return failed(outcome_unknown()),
            Some(_) => {
                let led = wait::pause_for_leader(me, group, wait::RETRY, deadline);
                unless_interrupted(interrupt, led).await;
            }
        }
    }
}

/// Commits a local transaction whose writes need several log entries. Returns the result and the
/// index that must commit before it is acknowledged.
async fn finish_large(
    me: &Shared,
    progress: TransactionProgress,
    interrupt: &Interrupt,
) -> (SqlResult<()>, Option<LogIndex>) {
    let ended = commit_kept(me, progress, interrupt).await;
    me.borrow_mut().transactions.close(progress.id);
    match ended {
        LargeEnd::Committed(index) => (Ok(()), Some(index)),
        LargeEnd::Lost | LargeEnd::Blocked(_) => (Err(lost()), None),
        LargeEnd::Failed(error) => (Err(error), None),
    }
}

/// Rolls back a transaction without waiting. A leader that misses the notification finds out
/// through its idle transaction check ([`advance`]).
pub fn roll_back(me: &Shared, transaction: &Transaction) {
    let (leads, spawner) = {
        let state = &mut *me.borrow_mut();
        state.transactions.ended(transaction.id());
        // A failed statement may have created local state without making this replica set a
        // participant.
        state.transactions.close(transaction.id());
        (state.leads_rows().then(|| state.own_group()), state.spawner.clone())
    };
    let parts = transaction.parts();
    if parts.len() > 1 {
        return coordinator::roll_back(me, transaction);
    }
    let Some((group, _)) = parts.first().copied().filter(|(group, _)| leads != Some(*group)) else {
        return;
    };
    let (me, transaction) = (me.clone(), transaction.progress(group));
    spawner.spawn(async move {
        let deadline = me.borrow().now.mono + SILENCE;
        let request = RequestKind::Finish { group, transaction, commit: false };
        client::ask_once(&me, group, request, deadline).await;
    });
}

/// Notifies a transaction's participants of a rollback to a savepoint, without waiting. A
/// participant that misses the notification learns of it with the next statement.
pub fn go_back(me: &Shared, transaction: &Transaction) {
    let (own, spawner) = {
        let state = &mut *me.borrow_mut();
        let own = state.leads_rows().then(|| state.own_group());
        if let Some(own) = own {
            state.transactions.go_back(transaction.progress(own));
        }
        (own, state.spawner.clone())
    };
    for (group, _) in transaction.parts().into_iter().filter(|(group, _)| Some(*group) != own) {
        let (me, transaction) = (me.clone(), transaction.progress(group));
        spawner.spawn(async move {
            let deadline = me.borrow().now.mono + SILENCE;
            let (waiter, rows) = (Waiter { pid: 0, timeout_ms: None }, Vec::new());
            let what = PartRequest::Lock { transaction, waiter, shares: false, rows };
            client::ask_once(&me, group, RequestKind::Part { group, what }, deadline).await;
        });
    }
}

/// Checks, as part of housekeeping, whether idle transactions of other instances' sessions are
/// still open.
pub fn advance(me: &Shared) {
    let (silent, spawner) = {
        let state = &mut *me.borrow_mut();
        let id = state.me();
        (state.transactions.silent(id, state.now.mono), state.spawner.clone())
    };
    for transaction in silent {
        spawner.spawn(ask_after(me.clone(), transaction));
    }
}

async fn ask_after(me: Shared, transaction: TransactionId) {
    let (group, deadline) = {
        let state = me.borrow();
        (state.own_group(), state.now.mono + ANSWER_PATIENCE)
    };
    let what = RequestKind::IsOpen { transaction };
    let answer = client::ask(&me, (transaction.instance, group), what, deadline).await;
    let transactions = &mut me.borrow_mut().transactions;
    match answer {
        Answer::Response(ResponseKind::Failed(_)) => {
            basalt_runtime::sometimes!("transaction: end notification was lost");
            transactions.close(transaction);
        }
        Answer::Response(_) => transactions.goes_on(transaction),
        _ if transactions.is_blocking(transaction) => {
            basalt_runtime::sometimes!(
                "transaction: blocker aborted as its instance is unresponsive"
            );
            transactions.close(transaction);
        }
        _ if transactions.is_abandoned(transaction) => {
            basalt_runtime::sometimes!("transaction: abandoned by its instance");
            transactions.close(transaction);
        }
        _ => {}
    }
}

/// Responds with `Done` if a transaction of a local session is still open, and with an error
/// otherwise.
pub fn is_open(me: &Shared, transaction: TransactionId) -> ResponseKind {
    if me.borrow().transactions.is_open(transaction) {
        return ResponseKind::Done;
    }
    let message = "the transaction has ended";
    ResponseKind::Failed(SqlError::new(SqlState::NoActiveSqlTransaction, message))
}

/// Commits or rolls back a transaction held by this leader, on behalf of the instance that hosts
/// its session.
pub async fn finish_for(
    me: &Shared,
    group: GroupId,
    progress: TransactionProgress,
    commit: bool,
    interrupt: &Interrupt,
) -> ResponseKind {
    if !commit {
        me.borrow_mut().transactions.close(progress.id);
        return ResponseKind::Done;
    }
    let deadline = me.borrow().patience_ends();
    while me.borrow().is_commit_held_back(progress.id) {
        let checked = me.borrow().check_large_in_doubt(deadline);
        if let Err(error) = interrupt.check().and(checked) {
            // Keep the transaction after a link failure, because the caller will retry the commit.
            if interrupt.reason() != Some(Reason::Disconnected) {
                me.borrow_mut().transactions.close(progress.id);
            }
            return ResponseKind::Failed(error);
        }
        write_admission::pause(me).await;
    }
    let is_large = {
        let state = me.borrow();
        if !state.leads_rows() || state.own_group() != group || state.is_log_full() {
            return ResponseKind::NotLeader(None);
        }
        state.transactions.is_large(progress.id)
    };
    let (result, index) = match is_large {
        true => finish_large(me, progress, interrupt).await,
        false => me.borrow_mut().commit_transaction(progress),
    };
    if let Err(error) = result {
        return ResponseKind::Failed(error);
    }
    let waiting = {
        let state = &mut *me.borrow_mut();
        let spawner = state.spawner.clone();
        let shard = state.shard.as_mut();
        index.and_then(|index| shard.map(|shard| shard.wait_committed(&spawner, index)))
    };
    let Some(waiting) = waiting else { return ResponseKind::Done };
    match waiting.await {
        Some(Release::Committed) => ResponseKind::Done,
        Some(Release::Undone) => ResponseKind::Failed(lost()),
        _ => ResponseKind::Failed(outcome_unknown()),
    }
}

impl State {
    /// Commits a transaction held by this leader in a single log entry.
    fn finish(&mut self, progress: TransactionProgress) -> Outcome {
        let (result, wait) = self.commit_transaction(progress);
        self.finished(result, wait)
    }

    fn finished(&mut self, result: SqlResult<()>, wait: Option<LogIndex>) -> Outcome {
        self.counting.statement(self.now.mono, self.now.mono, wait, true);
        let gate = wait.map(|index| self.gate_at(index, Behind::Commit));
        Outcome { result: result.and_then(|()| committed()), gate }
    }
}
