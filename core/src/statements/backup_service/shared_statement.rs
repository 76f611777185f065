//! A statement whose writes come from several instances at once, so that they need not pass through
//! the coordinator of its transaction.
//!
//! ```text
//!   coordinator   begin on all leaders ─┬───────────────────────────┬─► end where rows were written
//!   writer 1                            ├─► batch ─► batch ─► done ─┤
//!   writer 2                            └─► batch ─────────► done ──┘
//! ```
//! Each leader numbers the batches as they arrive, and buffers them in that order like those of any
//! statement. A writer sends a leader one batch at a time, so its own writes keep their order. No
//! two writers may change the same row.
//!
//! A batch is never repeated if its outcome is unknown, and only the leader on which the statement
//! began accepts it. After any error, the coordinator must roll the transaction back.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{
    BucketId, GroupId, SqlError, SqlResult, SqlState, TransactionProgress, wire_struct,
};
use basalt_plan::RowLock;
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;
use basalt_shard::write_buffer::size_of_write;
use basalt_types::RowWrite;

use super::applier::{WAITER, keep_last_writes};
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::client::{call_shard, outcome_to_error};
use crate::services::wait;
use crate::topology::feed::message::FeedRequest;
use crate::transactions::txn::commit::large_commit::entry_batch_len;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::message::{ApplyBatch, OnLockConflict};
use crate::transactions::txn::remote::apply::apply;

/// The maximum number of batches on one leader, which its write buffer can tell apart.
const BATCHES_MAX: u64 = (1 << 20) - 1;
/// The bytes and rows of one replica set up to which all can prepare at the same time. Those that
/// finish first then wait for less than the timeout of a prepared transaction.
const CONCURRENT_PREPARE_MAX: WriteVolume = WriteVolume { rows: 64 << 10, bytes: 4 << 20 };

/// The replica sets on which a statement has begun, each with the progress for its requests.
pub type Participants = BTreeMap<GroupId, TransactionProgress>;

/// The amount that a statement has written to one replica set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteVolume {
    rows: u64,
    bytes: u64,
}

impl WriteVolume {
    /// Adds `other` to this amount.
    pub fn add(&mut self, other: WriteVolume) {
        self.rows = self.rows.saturating_add(other.rows);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    /// Returns whether the replica set can prepare these writes at the same time as the others.
    pub fn is_quick_to_prepare(&self) -> bool {
        self.rows <= CONCURRENT_PREPARE_MAX.rows && self.bytes <= CONCURRENT_PREPARE_MAX.bytes
    }
}

/// Begins a statement on every replica set, in a transaction that has no other shared statement.
///
/// # Errors
/// As [`Owners::send`], or `40001` while a replica set joins or leaves.
pub async fn begin(owners: Owners<'_>) -> SqlResult<Participants> {
    let (transaction, map) =
        (owners.transaction, owners.instance.borrow().replicas.bucket_map.clone());
    transaction.begin_statement();
    transaction.next_attempt();
    // Every owner of a bucket also has a copy of the global tables.
    let participants: Participants = (map.global_copies().iter())
        .map(|group| {
            transaction.record_request(*group);
            let progress = transaction.progress(*group);
            (*group, TransactionProgress { has_other_participants: true, ..progress })
        })
        .collect();
    let ring_index = map.ring_index();
    let requests = participants.iter().map(|(group, progress)| {
        owners.send(*group, ShardRequest::BeginGlobalWrites { transaction: *progress, ring_index })
    });
    for response in wait::join(requests).await {
        response?;
    }
    Ok(participants)
}

/// Sends the last of `writes` to each key to its owners, and adds them to `written`.
///
/// # Errors
/// `40001` if a leader or an owner has changed since the statement began, or any error of a write.
pub async fn write(
    instance: &InstanceHandle,
    participants: &Participants,
    mut writes: Vec<RowWrite>,
    written: &mut BTreeMap<GroupId, WriteVolume>,
) -> SqlResult<()> {
    wait::next_turn(instance).await;
    keep_last_writes(&mut writes);
    let map = instance.borrow().replicas.bucket_map.clone();
    // The commit fails if the copies of the global tables are no longer the participants.
    let global_copies = Vec::from_iter(participants.keys().copied());
    let mut by_group: BTreeMap<GroupId, Vec<RowWrite>> = BTreeMap::new();
    for write in writes {
        let amount = WriteVolume { rows: 1, bytes: size_of_write(&write) as u64 };
        let is_global = write.bucket == BucketId::GLOBAL;
        let owners = if is_global { global_copies.as_slice() } else { map.owners(write.bucket) };
        for group in owners {
            written.entry(*group).or_default().add(amount);
            by_group.entry(*group).or_default().push(write.clone());
        }
    }
    let send = async |(group, writes): (GroupId, Vec<RowWrite>)| -> SqlResult<()> {
        let transaction = *participants.get(&group).ok_or_else(SqlError::bucket_not_owned)?;
        let mut rest = writes.into_iter();
        while !rest.as_slice().is_empty() {
            let entry_rows = instance.borrow().env.config.limits.entry_rows;
            let deadline = instance.borrow().env.leader_wait_deadline();
            let count = entry_batch_len(rest.as_slice(), entry_rows);
            let writes = Arc::new(Vec::from_iter(rest.by_ref().take(count)));
            let request = ShardRequest::Feed(FeedRequest::Write { transaction, writes });
            match call_shard(instance, group, request, deadline).await {
                RpcOutcome::Response(ResponseKind::Done) => {}
                other => return Err(outcome_to_error(other)),
            }
        }
        Ok(())
    };
    wait::join(by_group.into_iter().map(send)).await.into_iter().collect()
}

/// Ends the statement after all writers have succeeded. `written` is the sum of their writes.
///
/// # Errors
/// As [`Owners::send`].
pub async fn end(owners: Owners<'_>, written: &BTreeMap<GroupId, WriteVolume>) -> SqlResult<()> {
    let transaction = owners.transaction;
    let requests = written.keys().map(|group| {
        let request = FeedRequest::EndWrites { transaction: transaction.progress(*group) };
        owners.send(*group, ShardRequest::Feed(request))
    });
    for response in wait::join(requests).await {
        response?;
    }
    for (group, amount) in written {
        transaction.record_execution(*group, true);
        transaction.count_written(amount.rows as usize, amount.bytes as usize);
    }
    transaction.next_statement();
    Ok(())
}

/// Buffers one batch of `writes` on this leader, after those that have arrived earlier.
///
/// # Errors
/// `40001` unless the statement of `progress` has begun here, `54000` if it has too many batches,
/// or as [`apply`].
pub async fn buffer_batch(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    writes: Arc<Vec<RowWrite>>,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (part, previous, _is_buffering) = {
        let state = &mut *instance.borrow_mut();
        if !state.transactions.is_latest_attempt(progress) {
            return Err(transaction_lost());
        }
        let (buffered, resolver) = state.env.spawner.completion::<()>();
        let statements = &mut state.live_copy.shared_statements;
        statements.retain(|id, _| state.transactions.contains(*id));
        let statement = statements.entry(progress.id).or_default();
        statement.batches += 1;
        (statement.batches, statement.last_batch.replace(buffered), resolver)
    };
    // The write buffer ignores a batch that a later one has overtaken, and a transaction can wait
    // for only one lock at a time.
    if let Some(previous) = previous {
        previous.await;
    }
    if part > BATCHES_MAX {
        let message = "a statement writes too many batches of rows to one replica set";
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    }
    let batch = ApplyBatch {
        locks: Vec::new(),
        mode: RowLock::KeyShare,
        writes: Arc::unwrap_or_clone(writes),
        orders: Vec::new(),
        part,
        is_last: false,
    };
    apply(instance, progress, batch, OnLockConflict::Wait(WAITER), interrupt).await.map(drop)
}

/// Completes the statement of `progress` on this leader, or fails with `40001` unless it has begun
/// here.
pub fn end_batches(instance: &InstanceHandle, progress: TransactionProgress) -> SqlResult<()> {
    let state = &mut *instance.borrow_mut();
    let statement = state.live_copy.shared_statements.remove(&progress.id);
    if statement.is_none() || !state.transactions.is_latest_attempt(progress) {
        return Err(transaction_lost());
    }
    state.transactions.end_statement(progress);
    Ok(())
}

wire_struct!(WriteVolume { rows, bytes });
