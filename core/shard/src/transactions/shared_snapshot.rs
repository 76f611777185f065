//! Lets a transaction read the global snapshot of another transaction, its *holder*.
//!
//! The snapshot is copied when the reader first uses this leader, and lasts even if the holder
//! ends. A reader must leave it before it writes or locks a row.

use std::rc::Rc;

use basalt_base::{SqlResult, Timestamp, TransactionId, TransactionProgress};
use basalt_storage::AsOf;

use super::missing_writes::MissingWrites;
use super::snapshot_patch::SnapshotPatch;
use super::{OpenTransaction, ReadValidity, Transactions, transaction_lost};
use crate::ShardReplica;
use crate::write_buffer::WriteBuffer;

/// This replica set's part of the snapshot of `holder`.
pub(super) struct HeldSnapshot {
    holder: TransactionId,
    snapshot_ts: Timestamp,
    table_changes: u64,
    bucket_changes: u64,
    patch: Option<Rc<SnapshotPatch>>,
}

impl Transactions {
    /// Returns whether the transaction `id` has a global snapshot on the leader `shard` that others
    /// can share.
    pub fn holds_snapshot(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_pinned_on_leader(shard) && !open.reads_past())
    }

    /// Returns the snapshot of the holder in `progress`, unless the transaction already has it.
    /// The client has then seen no result of earlier attempts, but they may have locked tables.
    ///
    /// # Errors
    /// SQLSTATE `40001` if this leader does not have the snapshot, or the request is stale.
    #[inline(always)]
    pub(super) fn snapshot_to_copy(
        &mut self,
        shard: &ShardReplica,
        progress: &TransactionProgress,
    ) -> SqlResult<Option<HeldSnapshot>> {
        let Some(holder) = progress.snapshot_holder else { return Ok(None) };
        let own = self.open.get(&progress.id);
        if own.is_some_and(|own| own.snapshot_holder == Some(holder)) {
            return Ok(None);
        }
        let is_new = own.is_none_or(|own| own.attempt < progress.attempt && own.write_bytes == 0);
        let held = self.open.get(&holder).filter(|_| is_new && self.holds_snapshot(shard, holder));
        let &OpenTransaction { snapshot_ts, table_changes, bucket_changes, ref patch, .. } =
            &**held.ok_or_else(transaction_lost)?;
        let patch = patch.clone();
        if progress.first_answered.is_none() {
            self.open.remove(&progress.id);
        }
        Ok(Some(HeldSnapshot { holder, snapshot_ts, table_changes, bucket_changes, patch }))
    }
}

impl OpenTransaction {
    /// Gives this transaction, which has not written, the snapshot `held` in place of its reads.
    pub(super) fn copy_shared_snapshot(&mut self, shard: &mut ShardReplica, held: HeldSnapshot) {
        (self.reads, self.latest, self.table_versions) = Default::default();
        (self.is_invalidated, self.writes) = (false, WriteBuffer::new(shard.store.work()));
        (self.snapshot_holder, self.is_pinned) = (Some(held.holder), true);
        (self.table_changes, self.bucket_changes) = (held.table_changes, held.bucket_changes);
        self.snapshot_ts = held.snapshot_ts;
        self.gc_pin = Some(shard.store.pin(AsOf::ts(held.snapshot_ts)));
        if let Some(patch) = &held.patch {
            patch.copy_to(&mut self.writes, &shard.store);
        }
        self.patch = held.patch;
    }

    /// Moves the transaction from its shared snapshot to the newest commit, unless it `keeps_copy`.
    /// If one of its reads is no longer current, its next statement fails.
    pub(super) fn leave_shared_snapshot(&mut self, shard: &mut ShardReplica, keeps_copy: bool) {
        if self.reads_past() {
            return;
        }
        basalt_runtime::sometimes!("transaction: leaves a shared snapshot");
        // The buffer has the rows of the patch, which must not be committed again.
        (self.snapshot_holder, self.writes) = (None, WriteBuffer::new(shard.store.work()));
        let patch = self.patch.take().unwrap_or_default();
        if keeps_copy {
            self.patch = Some(Rc::new(patch.without_rows()));
            return;
        }
        self.is_pinned = false;
        if self.validity_despite(shard, |row| patch.has_newest(&shard.store, row))
            == ReadValidity::Valid
        {
            return self.advance_snapshot(shard);
        }
        // Without its patch, the old snapshot lacks commits that are visible elsewhere.
        (self.is_invalidated, self.missing_writes) = (true, MissingWrites::Anywhere);
    }
}
