//! The instance's [mirror](crate::follower::mirror) of another replica set.

use basalt_base::{GroupId, TableId};
use basalt_cluster::health::MirrorSummary;
use basalt_shard::ShardReplica;
use basalt_storage::Store;

use super::Replicas;

/// A read-only copy of the tables that another replica set keeps in memory.
pub struct Mirror {
    pub replica: ShardReplica,
    pub phase: MirrorPhase,
}

/// The stages in the life of a mirror, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MirrorPhase {
    /// The rows of a snapshot are arriving.
    Loading,
    /// The mirror applies the log of its source, and can serve reads.
    Following,
    /// The rows no longer change, and only the running queries read them.
    Retired,
    /// Like `Retired`, but the memory is needed, so the queries that can restart do so.
    Evicted,
    /// The rows are being freed in time slices.
    Freeing,
}

impl Mirror {
    pub fn group(&self) -> GroupId {
        self.replica.group.id()
    }

    /// Returns whether the mirror has background work that should continue in the next turn.
    pub fn needs_maintenance(&self) -> bool {
        match self.phase {
            MirrorPhase::Following => self.replica.needs_maintenance(),
            phase => phase == MirrorPhase::Freeing,
        }
    }
}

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
