//! The copies of the global tables: read one, write all.
//!
//! Every replica set that owns buckets also stores the bucket of the global tables. A read uses any
//! one copy, like a read of any other bucket. A write makes all copies participants of an ordinary
//! two-phase commit, so a reader of any copy waits for its outcome and no lease is needed.
//!
//! A new copy is a migration after which the source keeps its rows:
//!
//! ```text
//!   source        rows ── freeze ── Given ─────────────── Copied     rejects writers in between
//!                  │        │         │                     ▲
//!   destination  Arrive   Arrive     Own                    │ ring index
//!                                     │                     │
//!   ring                              └──► AddGlobalCopy ───┘
//! ```
//!
//! Writers take the list of copies from the ring, and send the ring index of that list along. If a
//! list lacks some copies, it includes the source of the earliest of them. That source rejects the
//! write, because it is still copying, has logged a later ring index, or has dropped its own copy.

use std::time::Duration;

use basalt_base::{BucketId, GroupId, LogIndex, SqlError, SqlResult, TableId, TransactionProgress};
use basalt_cluster::RingEntry;
use basalt_plan::{RowLock, TableAccess};
use basalt_session::Transaction;
use basalt_shard::transactions::{Transactions, transaction_lost};
use basalt_shard::txn::ledger::OwnershipState;

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::no_leader;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::wait;

/// The timeout for a change to the ring's list of copies, which is retried later if it fails.
const RING_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether a row lock in `mode` must be taken on every copy of a global row. A shared lock
/// needs only one copy, because all locks that conflict with it are taken everywhere.
pub fn locks_all_copies(mode: RowLock) -> bool {
    mode > RowLock::Share
}

/// Proposes `entry` to the ring, and returns a ring index at which it is applied.
///
/// # Errors
/// `57P03` if the ring does not respond, or the ring's rejection.
pub async fn announce(instance: &InstanceHandle, entry: RingEntry) -> SqlResult<LogIndex> {
    let deadline = instance.borrow().env.now.mono + RING_TIMEOUT;
    let request = RequestKind::Ring { entry: entry.encode() };
    match client::call_leader(instance, GroupId::RING, request, deadline).await {
        RpcOutcome::Response(ResponseKind::Applied { index }) => Ok(index),
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        _ => Err(no_leader(GroupId::RING)),
    }
}

/// Removes this replica set from the ring's list of copies if it has dropped its copy. Otherwise
/// waits briefly, so that the governor does not repeat its request at once.
pub async fn unlist_if_dropped(instance: &InstanceHandle) -> SqlResult<()> {
    let (set, ownership) = {
        let state = instance.borrow();
        let ledger = state.replicas.shard.as_ref().map(|shard| &shard.ledger);
        (state.replicas.own_group(), ledger.and_then(|ledger| ledger.ownership(BucketId::GLOBAL)))
    };
    if ownership.is_none_or(|ownership| ownership.state != OwnershipState::Dropped) {
        wait::pause(instance).await;
        return Ok(());
    }
    basalt_runtime::sometimes!("global tables: a copy is dropped");
    announce(instance, RingEntry::RemoveGlobalCopy { set }).await.map(drop)
}

/// Returns the copy that a statement of `transaction` should read: one that the transaction already
/// uses, so that it gains no participant, or else the nearest one that has a quorum.
pub fn global_copy_for(replicas: &Replicas, transaction: Option<&Transaction>) -> GroupId {
    let (copies, own) = (replicas.bucket_map.global_copies(), replicas.own_group());
    let usable = transaction.map(Transaction::usable_groups).unwrap_or_default();
    let is_available = |group: &GroupId| {
        let knows_leader = replicas.shard.as_ref().is_some_and(|s| s.group.leader().is_some());
        *group == own && knows_leader
            || replicas.ring.as_ref().is_some_and(|ring| ring.state.has_online_majority(*group))
    };
    let used = || usable.iter().copied();
    let others = std::iter::once(own).chain(copies.iter().copied()).filter(is_available);
    let mut candidates = used().filter(|group| *group == own).chain(used()).chain(others);
    candidates.find(|group| copies.contains(group)).unwrap_or(copies[0])
}

/// Returns whether a statement with `access` may write to a global table or lock its rows
/// exclusively, and therefore needs all copies.
pub fn needs_all_copies(replicas: &Replicas, access: &TableAccess) -> bool {
    let Some(ring) = &replicas.ring else { return false };
    let is_global =
        |id: &TableId| ring.state.catalog.by_id(*id).is_some_and(|table| table.is_global());
    access.relations.writes.iter().any(is_global)
        || access.locking.strongest_lock.is_some_and(locks_all_copies)
            && access.relations.reads.iter().any(is_global)
}

/// Checks that a statement with `access` can run on this replica set alone, as far as global tables
/// are concerned. Its `transaction`, if any, must be open on this leader.
///
/// # Errors
/// [`SqlError::bucket_not_owned`] if it needs all copies and there are others.
#[inline(always)]
pub fn check_local_global_writes(
    replicas: &Replicas,
    transactions: &mut Transactions,
    access: &TableAccess,
    transaction: Option<&TransactionProgress>,
) -> SqlResult<()> {
    let Some(shard) = &replicas.shard else { return Ok(()) };
    if shard.ledger.owns_all() || !needs_all_copies(replicas, access) {
        return Ok(());
    }
    if replicas.bucket_map.global_copies() != [replicas.own_group()] {
        return Err(SqlError::bucket_not_owned());
    }
    shard.check_copy_list(replicas.bucket_map.ring_index())?;
    transaction.map_or(Ok(()), |progress| transactions.allow_global_writes(shard, progress.id))
}

impl State {
    /// Allows a distributed transaction to write to global tables and to lock their rows. Its
    /// coordinator uses the copies that the ring lists at `ring_index`.
    ///
    /// # Errors
    /// [`SqlError::bucket_not_owned`] if that list is outdated, or `40001`.
    pub fn begin_global_writes(
        &mut self,
        progress: TransactionProgress,
        ring_index: LogIndex,
    ) -> SqlResult<()> {
        self.replicas.shard.as_ref().ok_or_else(transaction_lost)?.check_copy_list(ring_index)?;
        self.begin_statement(progress, std::iter::empty())?;
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.allow_global_writes(shard, progress.id)
    }
}
