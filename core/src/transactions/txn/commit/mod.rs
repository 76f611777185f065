//! `COMMIT` and `ROLLBACK` of explicit transactions, either locally or on the leader that holds the
//! transaction's state.
//!
//! A transaction that neither wrote nor locked rows commits immediately, because its results were
//! consistent when they were sent, and the leaders are only notified. A transaction that wrote is
//! committed by the leader that buffers its writes, and a new leader that does not have them
//! reports a retryable failure. If the leader does not respond to the commit request, the outcome
//! is [looked up](forwarded_write). A transaction that only locked rows also commits through its
//! leaders, because its client relies on the locks having been held until the commit.
//!
//! A leader that knows of a newer catalog than the one in which the transaction's
//! [definitions](self::definitions) were validated does not commit it, but keeps it open. The
//! session's instance then commits it in two phases, which validates them after the prepare.

pub mod coordinator;
pub mod definitions;
pub mod delegated;
pub mod forwarded_write;
pub mod gates;
pub mod in_doubt;
pub mod large_commit;
pub mod local_commit;
pub mod one_round;
pub mod outcomes;
pub mod participant;
pub mod restart;
pub mod unsent_writes;

use basalt_base::{
    CatalogVersion, GroupId, LogIndex, SqlError, SqlResult, SqlState, TransactionId,
    TransactionProgress,
};
use basalt_session::{
    CommandCompletion, FastPathResult, Interrupt, InterruptReason, Outcome, Tag, Transaction,
};
use basalt_shard::transactions::{IDLE_PROBE_INTERVAL, transaction_lost};
use basalt_shard::txn::receipts::Receipt;

use self::definitions::validate_definitions;
use self::large_commit::{LargeCommitError, commit_intents, lock_and_validate, prepare_intents};
use self::local_commit::commit_barrier_at;
use self::unsent_writes::UnsentWrites;
use super::history::needs_several_entries;
use super::locks::write_admission::{self, WriteDelay};
use super::reads::follower_client;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::{EntryRole, HeldResponse};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::{failed, no_leader, outcome_unknown};
use crate::foundations::message::{RequestKind, ResponseKind, ShardRequest};
use crate::services::rpc::client;
use crate::services::wait::{self, unless_interrupted};
use crate::transactions::txn::state::WaitReason;

/// Returns the result of a successful `COMMIT`.
pub fn committed() -> SqlResult<CommandCompletion> {
    Ok(CommandCompletion { tag: Tag { command: "COMMIT", rows: None }, notices: Vec::new() })
}

/// Returns the replica set that must confirm the commit of a transaction with a single participant,
/// or `None` if the transaction neither wrote nor locked rows.
fn committing_group(transaction: &Transaction) -> Option<GroupId> {
    let (group, has_written) = transaction.first_participant()?;
    (has_written || transaction.has_locked()).then_some(group)
}

fn has_only_read(transaction: &Transaction) -> bool {
    !transaction.has_written() && !transaction.has_locked()
}

/// Returns whether a serializable transaction has locked rows but changed nothing, and has received
/// consistent results from its leaders.
fn has_only_locked(transaction: &Transaction) -> bool {
    let is_on_follower =
        |(group, _): (GroupId, bool)| transaction.followers.borrow().bypasses_leader(group);
    !transaction.has_changed_database()
        && transaction.has_locked()
        && transaction.has_consistent_reads()
        && !(transaction.is_read_committed() || transaction.has_global_snapshot())
        && !transaction.participants().into_iter().any(is_on_follower)
}

/// Commits a transaction that [has only locked](has_only_locked) rows. It is serialized at the
/// instant of its results, so each leader confirms only its locks. A validation would fail the
/// poll of an empty queue whenever a job arrives before the commit.
async fn confirm_locks(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> Outcome {
    basalt_runtime::sometimes!("transaction: several leaders confirm only locks");
    let confirm = |(group, _)| commit_in_one_phase(instance, transaction, group, interrupt);
    for outcome in wait::join(transaction.participants().into_iter().map(confirm)).await {
        let outcome = outcome.expect("a commit without writes depends on no catalog");
        if outcome.result.is_err() {
            return outcome;
        }
    }
    Outcome { result: committed(), barrier: None }
}

/// Ends a transaction that has no participant whose confirmation its commit needs.
fn commit_reads(instance: &InstanceHandle, transaction: &Transaction) {
    if !has_only_read(transaction) {
        return roll_back(instance, transaction);
    }
    forget(instance, transaction);
    outcomes::release(instance, transaction);
}

/// Commits a transaction synchronously if possible, and otherwise returns
/// `FastPathResult::MustWait` without side effects.
pub fn try_commit(instance: &InstanceHandle, transaction: &Transaction) -> FastPathResult {
    let is_distributed = transaction.participant_count() > 1 && !has_only_read(transaction);
    if is_distributed
        || transaction.has_deferred_checks()
        || !has_current_definitions(&instance.borrow().replicas, transaction)
    {
        return FastPathResult::MustWait;
    }
    let Some(group) = committing_group(transaction) else {
        commit_reads(instance, transaction);
        return FastPathResult::Done(Outcome { result: committed(), barrier: None });
    };
    let state = &mut *instance.borrow_mut();
    if group != state.replicas.own_group()
        || state.transactions.has_unfinished_rollback(transaction.id())
    {
        return FastPathResult::MustWait;
    }
    let progress = transaction.progress(group);
    let may_commit = state.is_shard_leader() && !state.admission().is_log_full();
    let is_large = needs_several_entries(state, progress.id);
    if !may_commit || is_large || state.admission().is_commit_delayed(progress.id) {
        return FastPathResult::MustWait;
    }
    notify_rollback(instance, state, transaction, transaction.bystanders());
    state.transactions.ended(progress.id);
    FastPathResult::Done(state.commit_locally(progress))
}

/// Discards the state that this instance and any followers have of a transaction that began here
/// and has ended.
pub fn forget(instance: &InstanceHandle, transaction: &Transaction) {
    follower_client::close(instance, transaction);
    transaction.leave_shared_snapshot();
    let State { transactions, followers, .. } = &mut *instance.borrow_mut();
    followers.mirror.transactions.remove(&transaction.id());
    transactions.ended(transaction.id());
    transactions.close(transaction.id());
}

/// Commits a transaction that has passed its deferred checks: locally, on a remote leader, or with
/// two-phase commit. The caller must [`forget`] it afterward.
pub async fn route_commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> Outcome {
    let done = match committing_group(transaction) {
        _ if transaction.participant_count() > 1 && has_only_locked(transaction) => {
            Some(wait::boxed(|| confirm_locks(instance, transaction, interrupt)).await)
        }
        _ if transaction.participant_count() > 1 && !has_only_read(transaction) => None,
        Some(group) => commit_in_one_phase(instance, transaction, group, interrupt).await,
        None => {
            commit_reads(instance, transaction);
            Some(Outcome { result: committed(), barrier: None })
        }
    };
    if let Some(outcome) = done {
        return outcome;
    }
    let check = |state: &State| validate_definitions(&state.replicas, transaction);
    let unsent = UnsentWrites::default();
    let done =
        wait::boxed(|| coordinator::commit(instance, transaction, &unsent, &check, interrupt))
            .await;
    Outcome { result: done.and_then(|()| committed()), barrier: None }
}

/// Commits a transaction on `group`, which must be its only participant if it has written. Returns
/// `None`, and leaves it open, if the leader knows of a newer catalog.
async fn commit_in_one_phase(
    instance: &InstanceHandle,
    transaction: &Transaction,
    group: GroupId,
    interrupt: &Interrupt,
) -> Option<Outcome> {
    let progress = transaction.progress(group);
    let abort = |error: SqlError| {
        roll_back(instance, transaction);
        Some(failed(error))
    };
    notify_rollback(instance, &instance.borrow(), transaction, transaction.bystanders());
    let deadline = instance.borrow().env.leader_wait_deadline();
    loop {
        if let Err(error) = interrupt.check() {
            return abort(error);
        }
        if instance.borrow().admission().is_commit_delayed(progress.id) {
            let checked = instance.borrow().admission().check_blocker_in_doubt(deadline);
            if let Err(error) = checked {
                return abort(error);
            }
            write_admission::wait_for_commit_of(instance, progress.id).await;
            continue;
        }
        let validated = validate_definitions(&instance.borrow().replicas, transaction);
        let catalog = match validated {
            Ok(catalog) if !instance.borrow().replicas.has_newer_catalog(catalog) => catalog,
            Ok(_) => return None,
            Err(error) => return abort(error),
        };
        let (leads, is_full, is_late) = {
            let state = instance.borrow();
            let leads = state.is_shard_leader() && state.replicas.own_group() == group;
            (leads, state.admission().is_log_full(), state.env.now.mono >= deadline)
        };
        match (leads, is_full) {
            (true, false) if needs_several_entries(&instance.borrow(), progress.id) => {
                let request = CommitRequest { progress, catalog, receipt: None };
                let (result, wait) =
                    wait::boxed(|| finish_large(instance, &request, interrupt)).await?;
                return Some(instance.borrow_mut().commit_outcome(result, wait));
            }
            (true, false) => return Some(instance.borrow_mut().commit_locally(progress)),
            (true, true) if is_late => return abort(WriteDelay::Replication.error()),
            (false, _) if is_late => return abort(no_leader(group)),
            (true, true) => {
                let is_full = |state: &State| state.admission().is_log_full();
                write_admission::wait_while(instance, is_full).await;
                continue;
            }
            (false, _) => {}
        }
        let request = RequestKind::Commit { group, transaction: progress, catalog };
        let outcome = if progress.has_written {
            forwarded_write::call(instance, group, request, deadline, interrupt).await
        } else {
            client::call_leader_interruptible(instance, group, request, deadline, interrupt).await
        };
        match outcome {
            Some(RpcOutcome::Response(ResponseKind::LogPosition { .. })) => {}
            Some(RpcOutcome::Response(ResponseKind::Done)) => {
                return Some(Outcome { result: committed(), barrier: None });
            }
            Some(RpcOutcome::Response(ResponseKind::NeedsPrepare)) => return None,
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => {
                let cause = interrupt.check().err();
                let cause = cause.filter(|_| error.state == SqlState::QueryCanceled);
                return Some(failed(cause.unwrap_or(error)));
            }
            None | Some(RpcOutcome::Unknown) if !progress.has_written => {
                return abort(interrupt.check().err().unwrap_or_else(transaction_lost));
            }
            // The commit request was sent, so it may have been executed.
            None | Some(RpcOutcome::Unknown) => return Some(failed(outcome_unknown())),
            Some(_) => {
                let leader_wait =
                    wait::pause_for_leader(instance, group, wait::RETRY_DELAY, deadline);
                unless_interrupted(interrupt, leader_wait).await;
            }
        }
    }
}

/// Commits a local transaction whose writes need several log entries. Returns the result and the
/// index that must commit before it is acknowledged, or `None` if the catalog has changed
/// meanwhile, and the transaction has been prepared instead.
async fn finish_large(
    instance: &InstanceHandle,
    request: &CommitRequest,
    interrupt: &Interrupt,
) -> Option<(SqlResult<()>, Option<LogIndex>)> {
    let id = request.progress.id;
    let end = |state: &mut State| {
        if !state.replicas.has_newer_catalog(request.catalog) {
            return commit_intents(&state.env, &mut state.replicas, request.receipt.as_ref());
        }
        // The intents have been logged, so the two-phase commit continues from them.
        basalt_runtime::sometimes!(
            "transaction: a large commit is prepared after a catalog change"
        );
        let primary = state.replicas.own_group();
        prepare_intents(&state.env, &mut state.replicas, id, primary)
    };
    let ended = match lock_and_validate(instance, request.progress, interrupt).await {
        Ok(commit) => {
            basalt_runtime::sometimes!("transaction: large multi-statement commit");
            commit.write(Vec::new(), Vec::new(), end).await
        }
        Err(ended) => Err(ended),
    };
    if instance.borrow().replicas.has_prepared(id) {
        return None;
    }
    instance.borrow_mut().transactions.close(id);
    Some(match ended {
        Ok(index) => (Ok(()), Some(index)),
        Err(LargeCommitError::Failed(error)) => (Err(error), None),
        Err(_) => (Err(transaction_lost()), None),
    })
}

/// Rolls back a transaction without waiting. A leader that misses the notification finds out
/// through its idle transaction check ([`advance`]).
pub fn roll_back(instance: &InstanceHandle, transaction: &Transaction) {
    // A failed statement may have created local state without making this replica set a
    // participant.
    forget(instance, transaction);
    let parts = transaction.participants();
    // A transaction that has outlasted its commit may be prepared.
    if transaction.involved().len() > 1 || transaction.may_be_replayed() {
        return outcomes::abort(instance, transaction);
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
    let is_local =
        |group: &GroupId| state.is_shard_leader() && state.replicas.own_group() == *group;
    for group in groups.into_iter().filter(|group| !is_local(group)) {
        let (instance, transaction) = (instance.clone(), transaction.id());
        state.spawn_release(async move {
            let deadline = instance.borrow().env.now.mono + IDLE_PROBE_INTERVAL;
            let request = RequestKind::RollBack { group, transaction };
            client::call_leader_once(&instance, group, request, deadline).await;
        });
    }
}

/// Notifies the leaders that a transaction has contacted of a rollback to a savepoint, without
/// waiting. A leader that misses the notification learns of it with the next statement.
pub fn rollback_to_savepoint(instance: &InstanceHandle, transaction: &Transaction) {
    let own = instance.borrow().is_shard_leader().then(|| instance.borrow().replicas.own_group());
    if let Some(own) = own {
        start_rollback(instance, transaction.progress(own));
    }
    for group in transaction.involved().into_iter().filter(|group| Some(*group) != own) {
        let state = instance.borrow();
        let (instance, transaction) = (instance.clone(), transaction.progress(group));
        state.spawn_release(async move {
            let deadline = instance.borrow().env.now.mono + IDLE_PROBE_INTERVAL;
            let request = ShardRequest::RollBackTo { transaction };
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
    let (spawner, instance) = (instance.borrow().env.spawner.clone(), instance.clone());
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

/// Does the work of [`roll_back_in_slices`] that needs no wait, and returns whether that was all.
#[inline]
pub fn try_roll_back(state: &mut State, progress: TransactionProgress) -> bool {
    !state.transactions.has_unfinished_rollback(progress.id)
        && !state.transactions.roll_back_slice(progress)
}

/// A request to commit a transaction whose only participant is this replica set.
pub struct CommitRequest {
    pub progress: TransactionProgress,
    /// The catalog version in which the transaction's definitions hold, if it depends on any.
    pub catalog: Option<CatalogVersion>,
    /// The receipt to log with the commit.
    pub receipt: Option<Receipt>,
}

/// Commits a transaction as the leader of `group`, and returns the response for the instance of its
/// session. `interrupt` can cancel the commit while it is delayed.
pub async fn handle_commit(
    instance: &InstanceHandle,
    group: GroupId,
    request: CommitRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let progress = request.progress;
    roll_back_in_slices(instance, progress).await;
    let abort = |error| {
        // Keep the transaction after a link failure, because the caller will retry the commit.
        if interrupt.reason() != Some(InterruptReason::Disconnected) {
            instance.borrow_mut().transactions.close(progress.id);
        }
        ResponseKind::Failed(error)
    };
    let deadline = instance.borrow().env.leader_wait_deadline();
    while instance.borrow().admission().is_commit_delayed(progress.id) {
        let checked = instance.borrow().admission().check_blocker_in_doubt(deadline);
        if let Err(error) = interrupt.check().and(checked) {
            return abort(error);
        }
        write_admission::wait_for_commit_of(instance, progress.id).await;
    }
    let held = commit_if_small(&mut instance.borrow_mut(), group, &request);
    let held = match held {
        Some(held) => held,
        None => match wait::boxed(|| finish_large(instance, &request, interrupt)).await {
            Some(ended) => commit_response(&mut instance.borrow_mut(), progress, ended),
            None => return ResponseKind::NeedsPrepare,
        },
    };
    held.release().await
}

/// Handles `request` as [`handle_commit`] does. Returns `None`, without having committed, if that
/// would have to wait for anything but the log.
pub fn try_handle_commit(
    state: &mut State,
    group: GroupId,
    request: &CommitRequest,
) -> Option<HeldResponse> {
    let progress = request.progress;
    if !try_roll_back(state, progress) || state.admission().is_commit_delayed(progress.id) {
        return None;
    }
    commit_if_small(state, group, request)
}

/// Refuses `request`, or commits its transaction in one log entry. Returns `None` if the transaction
/// needs several entries.
fn commit_if_small(
    state: &mut State,
    group: GroupId,
    request: &CommitRequest,
) -> Option<HeldResponse> {
    if !state.is_shard_leader()
        || state.replicas.own_group() != group
        || state.admission().is_log_full()
    {
        return Some(ResponseKind::NotLeader(None).into());
    }
    if state.replicas.has_newer_catalog(request.catalog) {
        basalt_runtime::sometimes!("transaction: a catalog change forces a two-phase commit");
        return Some(ResponseKind::NeedsPrepare.into());
    }
    if needs_several_entries(state, request.progress.id) {
        return None;
    }
    let ended = state.commit_transaction(request.progress, request.receipt.as_ref());
    Some(commit_response(state, request.progress, ended))
}

/// Returns the response to a commit that has ended with `result`, and with an entry at `index`.
fn commit_response(
    state: &mut State,
    progress: TransactionProgress,
    (result, index): (SqlResult<()>, Option<LogIndex>),
) -> HeldResponse {
    if let Err(error) = result {
        return ResponseKind::Failed(error).into();
    }
    // Writes that cancel out need no entry, but a delegated call relies on its commit to wait for the
    // entries that it has read.
    let index = index.or(state.replicas.last_uncommitted_index().filter(|_| progress.has_written));
    HeldResponse::new(&state.env, &mut state.replicas, index, EntryRole::Commit, ResponseKind::Done)
}

/// Returns whether the definitions that `transaction` has used are known to allow its commit.
fn has_current_definitions(replicas: &Replicas, transaction: &Transaction) -> bool {
    validate_definitions(replicas, transaction)
        .is_ok_and(|catalog| !replicas.has_newer_catalog(catalog))
}

impl State {
    /// Commits a transaction held by this leader in a single log entry.
    fn commit_locally(&mut self, progress: TransactionProgress) -> Outcome {
        let (result, wait) = self.commit_transaction(progress, None);
        self.commit_outcome(result, wait)
    }

    fn commit_outcome(&mut self, result: SqlResult<()>, wait: Option<LogIndex>) -> Outcome {
        self.env.collector.record_statement(self.env.now.mono, self.env.now.mono, wait, true);
        let barrier = wait.map(|index| {
            commit_barrier_at(&mut self.replicas, &mut self.txn, index, WaitReason::Commit)
        });
        Outcome { result: result.and_then(|()| committed()), barrier }
    }
}
