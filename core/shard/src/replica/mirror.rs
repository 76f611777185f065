//! The two ends of a *mirror*: a copy of a replica's tables in memory, without a log or a vote.
//!
//! A mirror is a [`ShardReplica`] whose Raft member never runs. It starts from a snapshot of another
//! replica, its *source*, and applies the entries that the source has applied since. It omits cold
//! tables and the change feed, which both need a disk.

use basalt_storage::Store;

use super::{ShardReplica, ShardSnapshotState};
use crate::feed::FeedLog;
use crate::schema_change::StorageOp;
use crate::txn::ShardEntry;

impl ShardReplica {
    /// Returns the state that a snapshot at `applied` has besides the rows and the change feed.
    pub fn state_without_feed(&self) -> ShardSnapshotState {
        ShardSnapshotState {
            applied_at: self.applied_at,
            schema: self.schema,
            ledger: self.ledger.as_of(self.applied),
            drafts: self.drafts.clone(),
            feed: FeedLog::default(),
            format: self.applied_format(),
            catalog_fence: self.catalog_fence,
        }
    }

    /// Turns a replica that has just been created into a mirror.
    #[must_use]
    pub fn into_mirror(self) -> ShardReplica {
        assert!(!self.feed.is_recording(), "a mirror has no change feed");
        ShardReplica { is_mirror: true, ..self }
    }

    /// Returns whether a mirror can apply the entry `data`. Deferred writes need a disk, and a
    /// bucket that arrives or leaves has no row versions for the queries that are running.
    pub fn can_mirror(data: &[u8]) -> bool {
        !ShardEntry::is_deferred_writes(data) && !ShardEntry::is_buckets(data)
    }

    /// Drops the rows of this mirror, which [`ShardReplica::run_maintenance`] then frees.
    pub fn discard_rows(&mut self) {
        assert!(self.is_mirror, "only a mirror can lose its rows");
        self.index_builds.clear();
        self.backlog.clear();
        self.replace_store(Store::with_work(self.store.work()));
    }

    /// Applies `op` and returns `true` if this is a mirror and `op` defines a cold table or takes
    /// a checkpoint. The store ignores the writes to a table that it does not have.
    pub(super) fn omits_cold_table(&mut self, op: &StorageOp) -> bool {
        let (table, storage) = match op {
            StorageOp::PutTable(table) | StorageOp::BuildIndex { table, .. } => (table, None),
            StorageOp::SwapIn { table, storage } => (table, Some(*storage)),
            StorageOp::Checkpoint { .. } => return self.is_mirror,
            StorageOp::DropTable(_) | StorageOp::PutDraft { .. } => return false,
        };
        let is_omitted = self.is_mirror && table.is_cold();
        if is_omitted {
            for id in storage.into_iter().chain([table.id]) {
                self.store.drop_table(id);
            }
        }
        is_omitted
    }
}
