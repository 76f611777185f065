//! `COMMIT` and `ROLLBACK` of explicit transactions, either locally or on the leader that holds the
//! transaction's state.
//!
//! A transaction that neither wrote nor locked rows commits immediately, because its results were
//! consistent when they were sent, and the leaders are only notified. A transaction that wrote is committed by the leader that buffers its writes, and a new
//! leader that does not have them reports a retryable failure. If the leader does not respond to
//! the commit request, the outcome is [looked up](forwarded_write). A transaction that only locked
//! rows also commits through the leader, because its client relies on the locks having been held
//! until the commit.

use std::time::Duration;

use basalt_base::{
    GroupId, LogIndex, SqlError, SqlResult, SqlState, TransactionId, TransactionProgress,
};
use basalt_consensus::group::commit_waiters::EntryOutcome;
use basalt_plan::RowLock;
use basalt_session::{
    CommandCompletion, FastPathResult, Interrupt, InterruptReason, Outcome, Tag, Transaction,
};
use basalt_shard::transactions::{IDLE_PROBE_INTERVAL, transaction_lost};
use basalt_shard::txn::receipts::Receipt;

use super::large_commit::{LargeCommitOutcome, commit_large_transaction};
use super::lock_wait::lock_deferred_parents;
use super::write_admission::{self, WriteDelay};
use super::{coordinator, deferred_fk, forwarded_write};
use crate::errors::{failed, no_leader, outcome_unknown};
use crate::follower;
use crate::query::shared_resources::WaitReason;
use crate::rpc::client;
use crate::rpc::message::{RequestKind, ResponseKind, ShardRequest, WaitingSession};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::wait::{self, unless_interrupted};

/// The timeout for a session's instance to confirm that a transaction is still open.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the result of a successful `COMMIT`.
pub fn committed() -> SqlResult<CommandCompletion> {
    Ok(CommandCompletion { tag: Tag { command: "COMMIT", rows: None }, notices: Vec::new() })
}

/// Returns the replica set that must confirm the commit of a transaction with a single participant,
/// or `None` if the transaction neither wrote nor locked rows.
fn committing_group(transaction: &Transaction) -> Option<GroupId> {
    let (group, has_written) = transaction.participants().first().copied()?;
    (has_written || transaction.has_locked()).then_some(group)
}

fn has_only_read(transaction: &Transaction) -> bool {
    !transaction.has_written() && !transaction.has_locked()
}

/// Commits a transaction synchronously if possible, and otherwise returns
/// `FastPathResult::MustWait` without side effects.
pub fn try_commit(instance: &InstanceHandle, transaction: &Transaction) -> FastPathResult {
    let is_distributed = transaction.participants().len() > 1 && !has_only_read(transaction);
    if is_distributed
        || transaction.has_deferred_checks()
        || instance.borrow().validate_definitions(transaction).is_err()
    {
        return FastPathResult::MustWait;
    }
    let Some(group) = committing_group(transaction) else {
        roll_back(instance, transaction);
        return FastPathResult::Done(Outcome { result: committed(), barrier: None });
    };
    let state = &mut *instance.borrow_mut();
    if group != state.own_group() || state.transactions.has_unfinished_rollback(transaction.id()) {
        return FastPathResult::MustWait;
    }
    let progress = transaction.progress(group);
    let may_commit = state.is_shard_leader() && !state.is_log_full();
    let is_large = state.transactions.is_large(progress.id);
    let has_checks = !state.transactions.deferred_checks(progress.id).is_empty();
    if !may_commit || is_large || has_checks || state.is_commit_delayed(progress.id) {
        return FastPathResult::MustWait;
    }
    notify_rollback(instance, state, transaction, transaction.bystanders());
    state.transactions.ended(progress.id);
    FastPathResult::Done(state.commit_locally(progress))
}

/// Commits a transaction: locally, on a remote leader, or with two-phase commit.
pub async fn commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> Outcome {
    let outcome = route_commit(instance, transaction, interrupt).await;
    forget(instance, transaction);
    outcome
}

/// Discards the state that this instance and any followers have of a transaction that began here and
/// has ended.
pub fn forget(instance: &InstanceHandle, transaction: &Transaction) {
    follower::client::close(instance, transaction);
    let transactions = &mut instance.borrow_mut().transactions;
    transactions.ended(transaction.id());
    transactions.close(transaction.id());
}

async fn route_commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> Outcome {
    if transaction.has_deferred_checks()
        && let Err(error) =
            wait::boxed(|| deferred_fk::check(instance, transaction, interrupt)).await
    {
        roll_back(instance, transaction);
        return failed(error);
    }
    let valid = instance.borrow().validate_definitions(transaction);
    if let Err(error) = valid {
        roll_back(instance, transaction);
        return failed(error);
    }
    if transaction.participants().len() > 1 && !has_only_read(transaction) {
        let done = coordinator::commit(instance, transaction, interrupt).await;
        return Outcome { result: done.and_then(|()| committed()), barrier: None };
    }
    let Some(group) = committing_group(transaction) else {
        roll_back(instance, transaction);
        return Outcome { result: committed(), barrier: None };
    };
    let progress = transaction.progress(group);
    let abort = |error: SqlError| {
        roll_back(instance, transaction);
        failed(error)
    };
    if instance.borrow().own_group() == group
        && let Err(error) = lock_deferred_parents(instance, progress, interrupt).await
    {
        return abort(error);
    }
    notify_rollback(instance, &instance.borrow(), transaction, transaction.bystanders());
    let deadline = instance.borrow().leader_wait_deadline();
    loop {
        if let Err(error) = interrupt.check() {
            return abort(error);
        }
        if instance.borrow().is_commit_delayed(progress.id) {
            let checked = instance.borrow().check_large_in_doubt(deadline);
            if let Err(error) = checked {
                return abort(error);
            }
            write_admission::pause(instance).await;
            continue;
        }
        let (leads, is_full, is_late) = {
            let state = instance.borrow();
            let leads = state.is_shard_leader() && state.own_group() == group;
            (leads, state.is_log_full(), state.now.mono >= deadline)
        };
        match (leads, is_full) {
            (true, false) if instance.borrow().transactions.is_large(progress.id) => {
                let (result, wait) = finish_large(instance, progress, None, interrupt).await;
                return instance.borrow_mut().commit_outcome(result, wait);
            }
            (true, false) => return instance.borrow_mut().commit_locally(progress),
            (true, true) if is_late => return abort(WriteDelay::Replication.error()),
            (false, _) if is_late => return abort(no_leader(group)),
            (true, true) => {
                wait::pause(instance).await;
                continue;
            }
            (false, _) => {}
        }
        let request = RequestKind::EndTransaction { group, transaction: progress, commit: true };
        let outcome = if progress.has_written {
            forwarded_write::call(instance, group, request, deadline, interrupt).await
        } else {
            client::call_leader_interruptible(instance, group, request, deadline, interrupt).await
        };
        match outcome {
            Some(RpcOutcome::Response(ResponseKind::LogPosition { .. })) => {}
            Some(RpcOutcome::Response(ResponseKind::Done)) => {
                return Outcome { result: committed(), barrier: None };
            }
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => {
                let cause = interrupt.check().err();
                let cause = cause.filter(|_| error.state == SqlState::QueryCanceled);
                return failed(cause.unwrap_or(error));
            }
            None | Some(RpcOutcome::Unknown) if !progress.has_written => {
                return abort(interrupt.check().err().unwrap_or_else(transaction_lost));
            }
            // The commit request was sent, so it may have been executed.
            None | Some(RpcOutcome::Unknown) => return failed(outcome_unknown()),
            Some(_) => {
                let leader_wait =
                    wait::pause_for_leader(instance, group, wait::RETRY_DELAY, deadline);
                unless_interrupted(interrupt, leader_wait).await;
            }
        }
    }
}

/// Commits a local transaction whose writes need several log entries. Returns the result and the
/// index that must commit before it is acknowledged.
async fn finish_large(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    receipt: Option<&Receipt>,
    interrupt: &Interrupt,
) -> (SqlResult<()>, Option<LogIndex>) {
    let ended = commit_large_transaction(instance, progress, receipt, interrupt).await;
    instance.borrow_mut().transactions.close(progress.id);
    match ended {
        LargeCommitOutcome::Committed(index) => (Ok(()), Some(index)),
        LargeCommitOutcome::LeadershipLost | LargeCommitOutcome::Blocked(_) => {
            (Err(transaction_lost()), None)
        }
        LargeCommitOutcome::Failed(error) => (Err(error), None),
    }
}

/// Rolls back a transaction without waiting. A leader that misses the notification finds out
/// through its idle transaction check ([`advance`]).
pub fn roll_back(instance: &InstanceHandle, transaction: &Transaction) {
    // A failed statement may have created local state without making this replica set a
    // participant.
    forget(instance, transaction);
    let parts = transaction.participants();
    if transaction.involved().len() > 1 {
        return coordinator::roll_back(instance, transaction);
    }
    let groups = parts.into_iter().map(|(group, _)| group).chain(transaction.bystanders());
    notify_rollback(instance, &instance.borrow(), transaction, groups);
}

/// Tells the remote leaders of `groups` to discard their state of `transaction`, without waiting.
fn notify_rollback(
    instance: &InstanceHandle,
    state: &State,
    transaction: &Transaction,
    groups: impl IntoIterator<Item = GroupId>,
) {
    let is_local = |group: &GroupId| state.is_shard_leader() && state.own_group() == *group;
    for group in groups.into_iter().filter(|group| !is_local(group)) {
        let (instance, transaction) = (instance.clone(), transaction.progress(group));
        state.spawner.spawn(async move {
            let deadline = instance.borrow().now.mono + IDLE_PROBE_INTERVAL;
            let request = RequestKind::EndTransaction { group, transaction, commit: false };
            client::call_leader_once(&instance, group, request, deadline).await;
        });
    }
}

/// Notifies the leaders that a transaction has contacted of a rollback to a savepoint, without
/// waiting. A leader that misses the notification learns of it with the next statement.
pub fn rollback_to_savepoint(instance: &InstanceHandle, transaction: &Transaction) {
    let (own, spawner) = {
        let state = instance.borrow();
        (state.is_shard_leader().then(|| state.own_group()), state.spawner.clone())
    };
    if let Some(own) = own {
        start_rollback(instance, transaction.progress(own));
    }
    for group in transaction.involved().into_iter().filter(|group| Some(*group) != own) {
        let (instance, transaction) = (instance.clone(), transaction.progress(group));
        spawner.spawn(async move {
            let deadline = instance.borrow().now.mono + IDLE_PROBE_INTERVAL;
            let (waiter, rows) = (WaitingSession { pid: 0, timeout_ms: None }, Vec::new());
            let request = ShardRequest::Lock { transaction, waiter, mode: RowLock::Update, rows };
            client::call_leader_once(
                &instance,
                group,
                RequestKind::Shard { group, request },
                deadline,
            )
            .await;
        });
    }
}

/// Rolls back, on this leader, the statements that `progress` no longer includes. Continues in the
/// background if that takes more than one time slice.
pub fn start_rollback(instance: &InstanceHandle, progress: TransactionProgress) {
    if !instance.borrow_mut().transactions.begin_rollback(progress) {
        return;
    }
    let (spawner, instance) = (instance.borrow().spawner.clone(), instance.clone());
    spawner.spawn(async move {
        while instance.borrow_mut().transactions.continue_rollback(progress.id) {
            wait::next_turn(&instance).await;
        }
    });
}

/// Waits for the end of the rollback that [`start_rollback`] has begun, if any. The transaction's
/// next statement or commit would otherwise complete it in one turn.
pub async fn wait_for_rollback(instance: &InstanceHandle, id: TransactionId) {
    while instance.borrow().transactions.has_unfinished_rollback(id) {
        wait::next_turn(instance).await;
    }
}

/// Removes, in time slices, the buffered writes that `progress` no longer includes. The first
/// request after a large statement is retried or rolled back would otherwise do so in one turn.
pub async fn roll_back_in_slices(instance: &InstanceHandle, progress: TransactionProgress) {
    wait_for_rollback(instance, progress.id).await;
    while instance.borrow_mut().transactions.roll_back_slice(progress) {
        wait::next_turn(instance).await;
    }
}

/// Checks, as part of housekeeping, whether idle transactions of other instances' sessions are
/// still open.
pub fn advance(instance: &InstanceHandle) {
    let (idle, spawner) = {
        let state = &mut *instance.borrow_mut();
        let id = state.instance_id();
        (state.transactions.due_for_probe(id, state.now.mono), state.spawner.clone())
    };
    for transaction in idle {
        spawner.spawn(check_liveness(instance.clone(), transaction));
    }
}

async fn check_liveness(instance: InstanceHandle, transaction: TransactionId) {
    let (group, deadline) = {
        let state = instance.borrow();
        (state.own_group(), state.now.mono + LIVENESS_TIMEOUT)
    };
    let request = RequestKind::IsOpen { transaction };
    let outcome =
        client::call_instance(&instance, transaction.instance, group, request, deadline).await;
    let transactions = &mut instance.borrow_mut().transactions;
    match outcome {
        RpcOutcome::Response(ResponseKind::Failed(_)) => {
            basalt_runtime::sometimes!("transaction: end notification was lost");
            transactions.close(transaction);
        }
        RpcOutcome::Response(_) => transactions.confirm_alive(transaction),
        _ if transactions.is_blocking(transaction) => {
            basalt_runtime::sometimes!(
                "transaction: blocker aborted as its instance is unresponsive"
            );
            transactions.close(transaction);
        }
        _ if transactions.record_failed_probe(transaction) => {
            basalt_runtime::sometimes!("transaction: abandoned by its instance");
            transactions.close(transaction);
        }
        _ => {}
    }
}

/// Responds with `Done` if a transaction or slot lease of a local session is still open, and with
/// an error otherwise.
pub fn is_open(instance: &InstanceHandle, transaction: TransactionId) -> ResponseKind {
    let state = instance.borrow();
    if state.transactions.is_open(transaction) || state.feed.is_lease_held(transaction) {
        return ResponseKind::Done;
    }
    let message = "the transaction has ended";
    ResponseKind::Failed(SqlError::new(SqlState::NoActiveSqlTransaction, message))
}

/// Commits the transaction that `progress` identifies, or rolls it back if `commit` is `false`, as
/// the leader of `group`. Returns the response for the instance that hosts the transaction's
/// session. `receipt` is logged with the commit, and `interrupt` can cancel a commit while it is
/// delayed.
pub async fn handle_end_transaction(
    instance: &InstanceHandle,
    group: GroupId,
    progress: TransactionProgress,
    commit: bool,
    receipt: Option<Receipt>,
    interrupt: &Interrupt,
) -> ResponseKind {
    if !commit {
        instance.borrow_mut().transactions.close(progress.id);
        return ResponseKind::Done;
    }
    roll_back_in_slices(instance, progress).await;
    let abort = |error| {
        // Keep the transaction after a link failure, because the caller will retry the commit.
        if interrupt.reason() != Some(InterruptReason::Disconnected) {
            instance.borrow_mut().transactions.close(progress.id);
        }
        ResponseKind::Failed(error)
    };
    if let Err(error) = lock_deferred_parents(instance, progress, interrupt).await {
        return abort(error);
    }
    let deadline = instance.borrow().leader_wait_deadline();
    while instance.borrow().is_commit_delayed(progress.id) {
        let checked = instance.borrow().check_large_in_doubt(deadline);
        if let Err(error) = interrupt.check().and(checked) {
            return abort(error);
        }
        write_admission::pause(instance).await;
    }
    let is_large = {
        let state = instance.borrow();
        if !state.is_shard_leader() || state.own_group() != group || state.is_log_full() {
            return ResponseKind::NotLeader(None);
        }
        state.transactions.is_large(progress.id)
    };
    let (result, index) = match is_large {
        true => finish_large(instance, progress, receipt.as_ref(), interrupt).await,
        false => instance.borrow_mut().commit_transaction(progress, receipt.as_ref()),
    };
    if let Err(error) = result {
        return ResponseKind::Failed(error);
    }
    let waiting = {
        let state = &mut *instance.borrow_mut();
        // Writes that cancel out need no entry, but a routed call relies on its commit to wait for
        // the entries that it has read.
        let index = index.or(state.last_uncommitted_index().filter(|_| progress.has_written));
        let spawner = state.spawner.clone();
        let shard = state.shard.as_mut();
        index.and_then(|index| shard.map(|shard| shard.wait_committed(&spawner, index)))
    };
    let Some(waiting) = waiting else { return ResponseKind::Done };
    match waiting.await {
        Some(EntryOutcome::Committed) => ResponseKind::Done,
        Some(EntryOutcome::Overwritten) => ResponseKind::Failed(transaction_lost()),
        _ => ResponseKind::Failed(outcome_unknown()),
    }
}

impl State {
    /// Commits a transaction held by this leader in a single log entry.
    fn commit_locally(&mut self, progress: TransactionProgress) -> Outcome {
        let (result, wait) = self.commit_transaction(progress, None);
        self.commit_outcome(result, wait)
    }

    fn commit_outcome(&mut self, result: SqlResult<()>, wait: Option<LogIndex>) -> Outcome {
        self.monitor.collector.record_statement(self.now.mono, self.now.mono, wait, true);
        let barrier = wait.map(|index| self.commit_barrier_at(index, WaitReason::Commit));
        Outcome { result: result.and_then(|()| committed()), barrier }
    }
}
