//! The witnesses that an arbiter hosts for the replica sets of other tiers.
//!
//! A witness is a Raft voter whose log has the index and term of each entry, and the membership
//! changes, but no commands. It shares the instance's WAL. Its snapshot is only a mark in that WAL,
//! and it needs no timer, because it never campaigns.

use basalt_base::{GroupId, LogIndex, Term};
use basalt_consensus::group::Group;
use basalt_consensus::raft::{Entry, EntryKind, SnapshotMeta};

/// The number of applied entries at which a witness compacts its log.
const LOG_ENTRIES_MAX: u64 = 1_024;

/// An arbiter's member of the Raft group of another replica set.
pub struct Witness {
    pub(in crate::persistence::replication) group: Group,
    /// The index and term of the last applied entry.
    pub(in crate::persistence::replication) applied: (LogIndex, Term),
}

impl Witness {
    pub fn new(group: Group) -> Witness {
        let SnapshotMeta { index, term, .. } = *group.node().snapshot();
        Witness { group, applied: (index, term) }
    }

    /// Applies a committed entry, which has an effect only if it changes the membership.
    pub fn apply(&mut self, entry: &Entry) {
        if entry.kind == EntryKind::Config
            && let Err(error) = self.group.apply_change(entry)
        {
            tracing::warn!(%error, group = %self.group.id(), "membership change refused");
        }
        self.applied = (entry.index, entry.term);
    }

    /// Discards the applied entries if there are many, or if the group is among `pinning_wal`.
    /// Returns the snapshot that replaces them, which the caller must mark in the WAL.
    pub fn compact(&mut self, pinning_wal: &[GroupId]) -> Option<SnapshotMeta> {
        let (index, term) = self.applied;
        let entries = index.0 - self.group.node().snapshot().index.0;
        let is_due = entries >= LOG_ENTRIES_MAX
            || pinning_wal.contains(&self.group.id())
            || basalt_runtime::buggify!("witness: early compaction");
        if entries == 0 || !is_due {
            return None;
        }
        basalt_runtime::sometimes!("witness: log compacted");
        let meta = SnapshotMeta { index, term, membership: self.group.membership().clone() };
        self.group.set_snapshot(meta.clone());
        self.group.compact(index);
        Some(meta)
    }
}
