//! The access of the instance to its [mirror](super::mirror)'s rows and size.

use basalt_base::TableId;
use basalt_cluster::health::MirrorSummary;
use basalt_shard::ShardReplica;
use basalt_storage::Store;

use super::Replicas;
use super::mirror::MirrorPhase;

impl Replicas {
    /// Returns the replica of the mirror, if that is [following](MirrorPhase::Following).
    #[inline]
    pub fn following_mirror(&self) -> Option<&ShardReplica> {
        let mirror = self.mirror.as_ref().filter(|mirror| mirror.phase == MirrorPhase::Following);
        mirror.map(|mirror| &mirror.replica)
    }

    /// Returns the store of the mirror if it has all rows of `table`, which is in a home.
    pub fn mirrored_store(&self, table: TableId) -> Option<&Store> {
        let mirror = self.following_mirror()?;
        let stored = mirror.store.table(table).filter(|stored| stored.is_at_home())?;
        mirror.ledger.owns_tier(stored.buckets()).then_some(&mirror.store)
    }

    /// Returns the memory in bytes of the mirror, and of the entries kept for other instances' ones.
    #[inline]
    pub fn mirror_bytes(&self) -> u64 {
        let log = self.shard.as_ref().and_then(|shard| shard.mirror_log.as_ref());
        let rows = self.mirror.as_ref().map_or(0, |mirror| mirror.replica.store.bytes());
        rows + log.map_or(0, |log| log.bytes())
    }

    /// Describes the mirror for the status report, if it is following.
    pub fn mirror_summary(&self) -> Option<MirrorSummary> {
        let mirror = self.following_mirror()?;
        Some(MirrorSummary { group: mirror.group.id(), bytes: mirror.store.bytes() })
    }
}
