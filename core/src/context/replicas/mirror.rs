//! The instance's [mirror](crate::statements::follower::mirror) of another replica set.

use basalt_shard::ShardReplica;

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
    /// Returns whether the mirror has background work that should continue in the next turn.
    pub fn needs_maintenance(&self) -> bool {
        match self.phase {
            MirrorPhase::Following => self.replica.needs_maintenance(),
            phase => phase == MirrorPhase::Freeing,
        }
    }
}
