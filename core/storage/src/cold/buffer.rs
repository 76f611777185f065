//! The rules by which a cold table's write buffer gains and loses row versions.
//!
//! A key's oldest versions may be in the files as well. The version that is visible at the last
//! flush equals the row in the files, and is the only one of them worth keeping.

use basalt_base::{BucketId, LogIndex, Timestamp};
use basalt_lsm::Access;

use super::files::row_key;
use crate::mvcc_tree::{MvccTree, VersionChain};
use crate::table::Table;
use crate::version::{AsOf, VersionRef};
use crate::version_log::VersionLog;

/// Returns the sort key of the version in `chain` that is visible at `at`, if any.
fn rank_at(chain: VersionChain<'_>, at: AsOf) -> Option<(Timestamp, LogIndex)> {
    chain.as_of(at, None).map(|(version, _)| version.rank())
}

impl Table {
    /// Copies the row that a write to `key` is about to replace from the block cache to the buffer,
    /// if it is cached and the buffer has no version of it.
    #[inline(always)]
    pub(crate) fn buffer_replaced_row(&mut self, bucket: BucketId, key: &[u8]) {
        let Some(cold) = &self.cold else { return };
        if self.chain(bucket, key).is_none()
            && cold.files.counts.contains_key(&bucket)
            && let Ok(Some(row)) = cold.files.rows.get(&row_key(bucket, key), Access::Background)
        {
            let base = VersionRef { ts: Timestamp(0), log_index: LogIndex(0), row: Some(&row) };
            self.put(bucket, key, base);
        }
    }

    /// Frees the versions of `key` that no reader at or after `horizon` can see, and that a cold
    /// table does not need for a flush. Those of a table in memory are added to `log`.
    #[inline(always)]
    pub(crate) fn prune(
        &mut self,
        bucket: BucketId,
        key: &[u8],
        horizon: AsOf,
        log: &mut VersionLog,
    ) {
        let Some(cold) = self.cold.as_deref() else {
            let storage_id = self.storage_id();
            return self.take_versions(bucket, key, |tree, key| {
                tree.prune(key, horizon, |version, until| {
                    log.append_superseded(storage_id, bucket, key, version, until);
                })
            });
        };
        let Some(chain) = self.chain(bucket, key) else { return };
        let oldest = rank_at(chain, horizon);
        let flushed = rank_at(chain, cold.files.flushed);
        let flushing = cold.flushing.upgrade().and_then(|at| rank_at(chain, *at));
        let is_needed = |version: VersionRef<'_>| {
            let rank = Some(version.rank());
            rank >= oldest || rank == flushed || rank == flushing
        };
        if !chain.versions().all(is_needed) {
            self.take_versions(bucket, key, |tree, key| tree.remove_unless(key, is_needed));
        }
    }

    /// Frees the versions of `key` that the files make redundant as of `flushed`.
    pub(super) fn evict(&mut self, bucket: BucketId, key: &[u8], flushed: AsOf) {
        let Some(chain) = self.chain(bucket, key) else { return };
        let Some(on_disk) = rank_at(chain, flushed) else { return };
        let has_newer = chain.newest.rank() > on_disk;
        self.evict_unless(bucket, key, |version| has_newer && version.rank() >= on_disk);
    }

    /// Frees the versions of `key` that `is_needed` rejects, and then its bucket's tree if it is
    /// empty.
    pub(super) fn evict_unless(
        &mut self,
        bucket: BucketId,
        key: &[u8],
        is_needed: impl Fn(VersionRef<'_>) -> bool,
    ) {
        self.take_versions(bucket, key, |tree, key| tree.remove_unless(key, is_needed));
        if self.bucket(bucket).is_some_and(MvccTree::is_empty) {
            self.free_empty_bucket(bucket);
        }
    }
}
