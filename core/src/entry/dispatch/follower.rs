//! A follower's part in distributed queries.
//!
//! The follower runs the leader's own code for reads and validation. It obtains a new read index
//! for each request, so that the request sees every entry that the leader had committed when it
//! arrived. This includes the prepare record of any transaction whose writes the query may have
//! seen on another replica set.
//!
//! Only a leader can take part in a [global
//! snapshot](crate::transactions::txn::snapshots::global_snapshot), because it must block writers.
//! A follower copies the result:
//!
//! ```text
//!   coordinator               follower                         leader
//!   BeginCopy ──────────────► keeps row versions from now on
//!   global snapshot ─────────────────────────────────────────► pins timestamp 70
//!   FinishCopy ─────────────► position? ─────────────────────►
//!                             catches up, pins 70 ◄─────────── 70, term 3
//! ```
//!
//! Reads of a copy need no read index, and can continue on the leader if the follower fails.

use basalt_base::{GroupId, SqlError, SqlResult, TransactionProgress};
use basalt_session::Interrupt;
use basalt_shard::transactions::{Transactions, transaction_lost};

use super::shard;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind, ShardRequest};
use crate::persistence::cold::read::unless_disk_stalls;
use crate::services::rpc::client;
use crate::statements::follower::message::{FollowerRequest, SnapshotPosition};
use crate::statements::query::local::on_follower::check_opened_by;
use crate::transactions::txn::reads::follower_read_index::{catch_up_strictly, follower_deadline};

/// Executes `request` as a follower of `group`. The response is `NotLeader` if this instance is not
/// following, cannot catch up in time, or is draining and would have to open a transaction.
pub async fn handle_request(
    instance: &InstanceHandle,
    group: GroupId,
    request: FollowerRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let response = match request {
        FollowerRequest::Close { transaction } => {
            let transactions = &mut instance.borrow_mut().transactions;
            if transactions.opened_on_follower_by(transaction).is_some() {
                transactions.close(transaction);
            }
            Ok(Some(ResponseKind::Done))
        }
        _ if !instance.borrow().follows_group(group) => Ok(None),
        FollowerRequest::Execute { opened_by: None, .. } | FollowerRequest::BeginCopy { .. }
            if instance.borrow().clients.is_draining() =>
        {
            Ok(None)
        }
        FollowerRequest::Execute { transaction, opened_by, request } => {
            execute(instance, transaction, opened_by, request, interrupt).await
        }
        FollowerRequest::BeginCopy { transaction } => {
            begin_copy(instance, transaction, interrupt).await
        }
        FollowerRequest::FinishCopy { transaction } => {
            finish_copy(instance, group, transaction, interrupt).await
        }
    };
    match response {
        Ok(response) => response.unwrap_or(ResponseKind::NotLeader(None)),
        Err(error) => ResponseKind::Failed(error),
    }
}

async fn execute(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    opened_by: Option<u64>,
    request: ShardRequest,
    interrupt: &Interrupt,
) -> SqlResult<Option<ResponseKind>> {
    let is_validation = match request {
        ShardRequest::Read { .. } | ShardRequest::RunFragment { .. } => false,
        ShardRequest::Validate { .. } => true,
        _ => return Err(SqlError::internal("the request cannot run on a follower")),
    };
    // Open the transaction before waiting, because its next request may already be on its way.
    if opened_by.is_none() {
        instance.borrow_mut().open_on_follower(progress)?;
    }
    let is_current = instance.borrow().transactions.has_pinned_snapshot(progress.id);
    if !is_current && !catch_up_strictly(instance, interrupt).await {
        return Ok(None);
    }
    check_opened_by(
        &instance.borrow().transactions,
        progress,
        opened_by.unwrap_or(progress.attempt),
    )?;
    basalt_runtime::sometimes!("follower: serves part of a distributed query");
    instance.borrow_mut().env.collector.metrics.follower_reads += u64::from(!is_validation);
    let response = Box::pin(shard::handle_request(instance, request, interrupt));
    Ok(unless_disk_stalls(instance, response).await)
}

async fn begin_copy(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    interrupt: &Interrupt,
) -> SqlResult<Option<ResponseKind>> {
    if !catch_up_strictly(instance, interrupt).await {
        return Ok(None);
    }
    instance.borrow_mut().open_on_follower(progress)?;
    Ok(Some(ResponseKind::Done))
}

async fn finish_copy(
    instance: &InstanceHandle,
    group: GroupId,
    progress: TransactionProgress,
    interrupt: &Interrupt,
) -> SqlResult<Option<ResponseKind>> {
    let deadline = follower_deadline(&instance.borrow().env);
    let request = RequestKind::SnapshotPosition { group, transaction: progress };
    let SnapshotPosition { at, term } =
        match client::call_leader(instance, group, request, deadline).await {
            RpcOutcome::Response(ResponseKind::SnapshotPosition(position)) => position,
            other => return Err(client::outcome_to_error(other)),
        };
    // The leader has confirmed the snapshot only after all entries in it were committed.
    if !catch_up_strictly(instance, interrupt).await {
        return Ok(None);
    }
    let state = &mut *instance.borrow_mut();
    check_opened_by(&state.transactions, progress, progress.attempt)?;
    let (transactions, shard) = state.transactions_and_shard()?;
    transactions.copy_snapshot(shard, progress.id, at, term)?;
    basalt_runtime::sometimes!("follower: copies a global snapshot");
    Ok(Some(ResponseKind::Done))
}

/// Returns the position of the global snapshot that the attempt in `progress` has pinned on this
/// leader.
///
/// # Errors
/// `40001` if there is no such snapshot.
pub fn snapshot_position(
    replicas: &Replicas,
    transactions: &Transactions,
    progress: TransactionProgress,
) -> SqlResult<SnapshotPosition> {
    let shard = replicas.shard.as_ref().ok_or_else(transaction_lost)?;
    let at = transactions.pinned_timestamp(shard, progress).ok_or_else(transaction_lost)?;
    Ok(SnapshotPosition { at, term: replicas.leading_term()? })
}
