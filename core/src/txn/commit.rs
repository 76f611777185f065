//! How a transaction over several statements ends: here where this instance leads its rows, else at the one
//! that does.
//!
//! A transaction that wrote and locked nothing is over as soon as its client says so; the leader is only told. One that
//! wrote is committed by the leader that keeps it: whoever leads now and does not have it says that nothing was done.
//! Where the leader was asked and does not answer, nobody knows. One that only locked rows is asked for in the same way:
//! its client counts on having had them until now.

use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress,
};
use basalt_consensus::group::commit_waiters::Release;
use basalt_session::{Attempt, Done, Interrupt, Outcome, Reason, Tag, Transaction};
use basalt_shard::transactions::{SILENCE, lost, read_changed};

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

/// How long an instance may take to say whether a transaction goes on.
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);

fn committed() -> SqlResult<Done> {
    Ok(Done { tag: Tag { words: "COMMIT", rows: None }, notices: Vec::new() })
}

/// The replica set that has to agree to the end of a transaction which looked at rows there alone, if it has to.
fn judge_of(transaction: &Transaction) -> Option<GroupId> {
    let (group, has_written) = transaction.parts().first().copied()?;
    (has_written || transaction.has_locked()).then_some(group)
}

/// Commits a transaction if that needs no waiting.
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

/// Commits a transaction, wherever it is kept.
pub async fn commit(me: &Shared, transaction: &Transaction, interrupt: &Interrupt) -> Outcome {
    let outcome = commit_somewhere(me, transaction, interrupt).await;
    forget(me, transaction);
    outcome
}

/// A transaction that began here has ended, and nothing of it is kept.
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
            // It was sent, and may be carried out.
            None | Some(Answer::Unknown) => return failed(outcome_unknown()),
            Some(_) => {
                let led = wait::pause_for_leader(me, group, wait::RETRY, deadline);
                unless_interrupted(interrupt, led).await;
            }
        }
    }
}

/// Commits a large transaction that is kept here.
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

/// Checks, where buckets have moved, that none has left from under the writes of a transaction. They stay with the old owner,
/// so that its later statements would find the rows as they were before.
///
/// # Errors
/// `40001`; that of `interrupt`.
pub async fn check_writes_in_place(
    me: &Shared,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (version, deadline) = {
        let state = me.borrow();
        (state.routes.version(), state.patience_ends())
    };
    if !transaction.may_have_lost_writes(version) {
        return Ok(());
    }
    basalt_runtime::sometimes!("transaction: buckets have moved since it wrote");
    interrupt.check()?;
    let mut writers = transaction.parts();
    writers.retain(|(_, has_written)| *has_written);
    let valid = coordinator::validate(me, transaction, &writers, deadline);
    let Some(valid) = unless_interrupted(interrupt, valid).await else { return interrupt.check() };
    valid.map_err(|error| if error.is_statement_outdated() { read_changed() } else { error })?;
    transaction.confirm_writes(version);
    Ok(())
}

/// Gives a transaction up. A leader that does not hear of it asks in time ([`advance`]).
pub fn roll_back(me: &Shared, transaction: &Transaction) {
    let (leads, spawner) = {
        let state = &mut *me.borrow_mut();
        state.transactions.ended(transaction.id());
        // A statement that failed here may have begun it.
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

/// Tells the leaders that keep something of a transaction how many of its statements count. One that does not hear of it
/// learns it from the next statement.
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

/// Part of the housekeeping: asks after the transactions of other instances that are silent.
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
            basalt_runtime::sometimes!("transaction: its end was lost on the way");
            transactions.close(transaction);
        }
        Answer::Response(_) => transactions.goes_on(transaction),
        _ if transactions.is_blocking(transaction) => {
            basalt_runtime::sometimes!(
                "transaction: others wait for it, and nobody says whether it goes on"
            );
            transactions.close(transaction);
        }
        _ if transactions.is_abandoned(transaction) => {
            basalt_runtime::sometimes!("transaction: its instance does not answer any more");
            transactions.close(transaction);
        }
        _ => {}
    }
}

/// Tells whether a transaction of a client of this instance goes on.
pub fn is_open(me: &Shared, transaction: TransactionId) -> ResponseKind {
    if me.borrow().transactions.is_open(transaction) {
        return ResponseKind::Done;
    }
    let message = "the transaction has ended";
    ResponseKind::Failed(SqlError::new(SqlState::NoActiveSqlTransaction, message))
}

/// Ends a transaction that is kept here, for the instance where its client is.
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
            // Where the way to whoever asked has broken, it asks again.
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
    /// Commits a transaction that is kept here.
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
