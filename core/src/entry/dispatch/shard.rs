//! Passes each [`ShardRequest`] to the code that handles it on a replica set's leader.

use basalt_base::{GroupId, SqlError, Timestamp, TransactionId, TransactionProgress};
use basalt_session::Interrupt;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::held_responses::HeldResponse;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::wait::{boxed, hold, respond_when_committed};
use crate::statements::query::distributed::fragment;
use crate::topology::feed::source::inherit_feed;
use crate::topology::rebalance::{destination, migration};
use crate::transactions::txn::commit::participant::{
    prepare, prepare_at_once, report_decision, resolve_outcome,
};
use crate::transactions::txn::commit::{self, one_round, outcomes, try_roll_back};
use crate::transactions::txn::locks::{freeze, migration_gate};
use crate::transactions::txn::remote::remote_read::{ReadMode, read, read_at_once};
use crate::transactions::txn::remote::{apply, point_insert};
use crate::transactions::txn::snapshots::{global_snapshot, past_snapshot};

/// Returns the transaction that `request` opens on this leader, unless it is open already.
fn opened_transaction(request: &ShardRequest) -> Option<TransactionId> {
    match request {
        ShardRequest::Read { transaction, .. }
        | ShardRequest::ReadUnchecked { transaction, .. }
        | ShardRequest::RunFragment { transaction, .. }
        | ShardRequest::Apply { transaction, .. }
        | ShardRequest::BeginGlobalWrites { transaction, .. }
        | ShardRequest::OpenSnapshot { transaction } => Some(transaction.id),
        ShardRequest::PinBuckets { transaction } => Some(*transaction),
        _ => None,
    }
}

/// Executes a lookup or a step of a commit as [`handle_request`] does. Returns `None` for any other
/// request, and if it would have to wait for anything but the log.
pub(super) fn try_handle_request(
    state: &mut State,
    request: &ShardRequest,
) -> Option<HeldResponse> {
    if opened_transaction(request).is_some_and(|id| state.admission().holds_for_successor(id)) {
        return None;
    }
    match request {
        ShardRequest::Read { transaction, columns, lookups, .. }
            if try_roll_back(state, *transaction) =>
        {
            read_at_once(state, *transaction, lookups, ReadMode::Checked(columns))
        }
        ShardRequest::ReadUnchecked { transaction, mode, lookups, .. }
            if try_roll_back(state, *transaction) =>
        {
            read_at_once(state, *transaction, lookups, ReadMode::Unchecked(*mode))
        }
        ShardRequest::Prepare { transaction, primary, offer }
            if try_roll_back(state, *transaction) =>
        {
            prepare_at_once(state, *transaction, *primary, offer.as_ref(), None).ok()
        }
        ShardRequest::Insert(share) => Some(point_insert::vote(state, share)),
        ShardRequest::Validate { transaction } if try_roll_back(state, *transaction) => {
            Some(validate(state, *transaction))
        }
        ShardRequest::Decide { transaction, others, clock } => {
            Some(decide(state, *transaction, others.clone(), *clock))
        }
        ShardRequest::Outcomes(notices) => Some(outcomes::handle(state, notices)),
        _ => None,
    }
}

/// Validates the reads of `transaction`, and responds with this replica set's clock.
fn validate(state: &mut State, transaction: TransactionProgress) -> HeldResponse {
    if let Err(error) = state.validate(transaction) {
        return ResponseKind::Failed(error).into();
    }
    // The validation may depend on uncommitted entries, so respond only after they commit.
    let (index, clock) = (state.replicas.last_uncommitted_index(), state.current_stamp());
    hold(state, index, ResponseKind::Stamp(clock))
}

/// Decides the prepared `transaction` as its primary, and responds with the decision.
fn decide(
    state: &mut State,
    transaction: TransactionId,
    others: Vec<GroupId>,
    clock: Timestamp,
) -> HeldResponse {
    if !state.is_shard_leader() {
        return ResponseKind::NotLeader(None).into();
    }
    match state.decide_prepared(transaction, others, clock) {
        Ok(index) => {
            let decision = report_decision(&state.replicas, transaction);
            hold(state, index, decision)
        }
        Err(error) => ResponseKind::Failed(error).into(),
    }
}

/// Executes a transaction or bucket migration request on a replica set's leader.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: ShardRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let opened = opened_transaction(&request);
    if let Some(id) = opened.filter(|id| instance.borrow().admission().holds_for_successor(*id)) {
        // The request has had no effect yet, so its sender can repeat it on the next leader.
        boxed(|| migration_gate::wait_for_successor(instance, id, interrupt)).await;
        if !instance.borrow().is_shard_leader() {
            return ResponseKind::NotLeader(None);
        }
    }
    let request = match request {
        ShardRequest::Apply { transaction, batch, on_conflict, then } => {
            let applied =
                boxed(|| apply::apply(instance, transaction, *batch, on_conflict, interrupt)).await;
            match (applied, then) {
                (Ok(_), Some(then)) => *then,
                (applied, _) => return applied.unwrap_or_else(ResponseKind::Failed),
            }
        }
        request => request,
    };
    if let ShardRequest::Read { transaction, .. }
    | ShardRequest::ReadUnchecked { transaction, .. }
    | ShardRequest::RunFragment { transaction, .. }
    | ShardRequest::Prepare { transaction, .. }
    | ShardRequest::Validate { transaction } = &request
    {
        commit::roll_back_in_slices(instance, *transaction).await;
    }
    let done = match request {
        ShardRequest::Read { transaction, waiter, columns, lookups } => {
            let mode = ReadMode::Checked(&columns);
            return boxed(|| read(instance, transaction, waiter, lookups, mode, interrupt)).await;
        }
        ShardRequest::ReadUnchecked { transaction, waiter, mode, lookups } => {
            let mode = ReadMode::Unchecked(mode);
            return boxed(|| read(instance, transaction, waiter, lookups, mode, interrupt)).await;
        }
        ShardRequest::RunFragment { transaction, waiter, request } => {
            return boxed(|| fragment::run(instance, transaction, waiter, &request, interrupt))
                .await;
        }
        ShardRequest::ApplyHeld { transaction, waiter } => {
            let applied = boxed(|| apply::apply_held(instance, transaction, waiter, interrupt));
            applied.await.map(|()| None)
        }
        ShardRequest::RollBackTo { transaction } => {
            commit::wait_for_rollback(instance, transaction.id).await;
            commit::start_rollback(instance, transaction);
            Ok(None)
        }
        ShardRequest::Restart { failed, successor } => {
            commit::restart::restart_here(&mut instance.borrow_mut(), failed, successor);
            Ok(None)
        }
        ShardRequest::Unlock { transaction, number, mode, rows } => {
            let rows = apply::lock_requests(&rows, mode).into_iter().map(|row| row.key).collect();
            instance.borrow_mut().transactions.unlock(transaction, number, mode, &rows);
            Ok(None)
        }
        ShardRequest::BeginGlobalWrites { transaction, ring_index } => {
            instance.borrow_mut().begin_global_writes(transaction, ring_index).map(|()| None)
        }
        ShardRequest::DropGlobalTables => {
            boxed(|| migration::drop_global_tables(instance)).await.map(|()| None)
        }
        ShardRequest::ListWaits | ShardRequest::ListTurns => {
            let state = instance.borrow();
            let mut waits = state.transactions.locks.waits();
            waits.extend(state.transactions.table_locks.long_waits(state.env.now.mono));
            waits.extend(state.admission().handover_wait());
            if matches!(request, ShardRequest::ListTurns) {
                waits.extend(state.transactions.turn_waits());
            }
            return ResponseKind::Waits(waits);
        }
        ShardRequest::AbortWaiter { transaction, wait } => {
            let transactions = &mut instance.borrow_mut().transactions;
            transactions.locks.abort_waiter(transaction, wait);
            transactions.table_locks.abort_waiter(transaction, wait);
            Ok(None)
        }
        ShardRequest::Prepare { transaction, primary, offer } => {
            let offer = offer.as_ref();
            return boxed(|| prepare(instance, transaction, primary, offer, None, interrupt)).await;
        }
        ShardRequest::Insert(share) => {
            let held = point_insert::vote(&mut instance.borrow_mut(), &share);
            return held.release().await;
        }
        ShardRequest::SetGate { transaction, admitted } => {
            return instance.borrow_mut().set_gate(transaction, admitted);
        }
        ShardRequest::QueryVote { transaction } => {
            return boxed(|| one_round::report_vote(instance, transaction)).await;
        }
        ShardRequest::Validate { transaction } => {
            let held = validate(&mut instance.borrow_mut(), transaction);
            return held.release().await;
        }
        ShardRequest::Draft(_)
        | ShardRequest::Feed(_)
        | ShardRequest::Sequence(_)
        | ShardRequest::Apply { .. } => Err(SqlError::internal("misrouted request")),
        ShardRequest::Decide { transaction, others, clock } => {
            let held = decide(&mut instance.borrow_mut(), transaction, others, clock);
            return held.release().await;
        }
        ShardRequest::PinBuckets { transaction } => {
            let pinned =
                boxed(|| global_snapshot::pin_buckets(instance, transaction, None, interrupt))
                    .await;
            return pinned.unwrap_or_else(ResponseKind::Failed);
        }
        ShardRequest::OpenSnapshot { transaction: progress } => {
            let pinned = boxed(|| {
                global_snapshot::pin_buckets(instance, progress.id, Some(progress), interrupt)
            });
            return pinned.await.unwrap_or_else(ResponseKind::Failed);
        }
        ShardRequest::Freeze { transaction, coverage } => {
            boxed(|| freeze::begin(instance, transaction, coverage)).await;
            Ok(None)
        }
        ShardRequest::RecallCommit { transaction, primary } => {
            let state = instance.borrow();
            let mut histories = state.replicas.shard.iter().map(|shard| &shard.ledger.history);
            let has_committed = histories.any(|history| history.has_followed(primary, transaction));
            return ResponseKind::Transactions(
                has_committed.then_some(transaction).into_iter().collect(),
            );
        }
        ShardRequest::ListCommitted { transactions, stamp } => {
            return boxed(|| global_snapshot::list_committed(instance, transactions, stamp)).await;
        }
        ShardRequest::PinSnapshot { transaction, coverage, stamp } => {
            boxed(|| {
                global_snapshot::pin_snapshot(instance, transaction, &coverage, stamp, interrupt)
            })
            .await
        }
        ShardRequest::ImportSnapshot { transaction } => {
            instance.borrow_mut().import_snapshot(transaction).map(|()| None)
        }
        ShardRequest::ReadPast { transaction, stamp, tables } => {
            boxed(|| past_snapshot::serve(instance, transaction, stamp, tables)).await
        }
        ShardRequest::Thaw { transaction } => {
            let state = &mut *instance.borrow_mut();
            freeze::thaw(&state.env, &mut state.replicas, transaction).map(|()| None)
        }
        ShardRequest::Outcomes(notices) => {
            let held = outcomes::handle(&mut instance.borrow_mut(), &notices);
            return held.release().await;
        }
        ShardRequest::ResolveOutcome { transaction } => {
            return boxed(|| resolve_outcome(instance, transaction)).await;
        }
        ShardRequest::MigrateBuckets { buckets, to } => {
            return boxed(|| migration::migrate(instance, buckets, to)).await;
        }
        ShardRequest::IngestRows { schema, versions, arrival } => {
            boxed(|| destination::ingest(instance, schema, &versions, arrival, interrupt))
                .await
                .map(|()| None)
        }
        ShardRequest::TakeOwnership { buckets, from, attempt, clock, retention } => {
            let inherited = {
                let state = &mut *instance.borrow_mut();
                inherit_feed(&state.env, &mut state.replicas, clock, retention)
            };
            if inherited.is_err() {
                return ResponseKind::NotLeader(None);
            }
            boxed(|| destination::take_ownership(instance, buckets, from, attempt))
                .await
                .map(|()| None)
        }
        ShardRequest::InquireMigration { attempt } if instance.borrow().has_abandoned(attempt) => {
            return ResponseKind::MigrationAbandoned;
        }
        ShardRequest::InquireMigration { .. } => Ok(None),
    };
    match done {
        Ok(index) => respond_when_committed(instance, index, ResponseKind::Done).await,
        Err(error) => ResponseKind::Failed(error),
    }
}
