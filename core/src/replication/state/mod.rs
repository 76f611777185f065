//! The state of the replication subsystem, apart from the replicas themselves.

pub mod persist;
pub mod snapshot;
pub mod snapshot_progress;
pub mod witness;

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_runtime::Mono;

use self::persist::RaftPersistence;
use self::snapshot::SnapshotState;
use self::witness::Witness;
use crate::replicas::Replicas;

/// The write-ahead log and the snapshots of an instance's Raft groups.
#[derive(Default)]
pub struct ReplicationState {
    /// The catalog to which this instance last synchronized its replica set's tables, and the term
    /// in which it did so as the leader.
    pub synced_catalog:
        Option<(basalt_base::Term, std::sync::Arc<basalt_catalog::catalog::Catalog>)>,
    pub persistence: RaftPersistence,
    pub snapshots: SnapshotState,
    /// The replica sets in which this instance, as an arbiter, is a witness.
    pub witnesses: BTreeMap<GroupId, Witness>,
    pub catch_up: CatchUpState,
    /// The time at which the bytes copied so far conform to the [rate
    /// limit](crate::replication::copy_rate).
    pub(super) copy_due_at: Mono,
}

/// A leader's work for the followers that need its WAL.
#[derive(Default)]
pub struct CatchUpState {
    /// The followers for which a task is reading.
    pub readers: BTreeSet<InstanceId>,
    /// For each follower that is catching up, the index after which it needs entries, and the time
    /// at which that was last known.
    pub(super) holds: BTreeMap<InstanceId, (LogIndex, Mono)>,
    /// The size of the entries that have been read for followers since the instance started.
    pub bytes_read: u64,
}

impl ReplicationState {
    /// Returns whether a snapshot of the local replica set is being written.
    pub fn is_creating_snapshot(&self, replicas: &Replicas) -> bool {
        let group = replicas.shard.as_ref().map(|shard| shard.group.id());
        group.is_some_and(|id| self.snapshots.creating.contains_key(&id))
    }
}
