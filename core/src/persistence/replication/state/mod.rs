//! The state of the replication subsystem, apart from the replicas themselves.

pub mod persist;
pub mod snapshot;
pub mod snapshot_progress;
pub mod witness;

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_consensus::group::Group;
use basalt_consensus::raft::HardState;
use basalt_runtime::Mono;
use basalt_storage::wal::Wal;

use self::persist::RaftPersistence;
use self::snapshot::SnapshotState;
use self::witness::Witness;
use crate::context::replicas::Replicas;
use crate::topology::membership::message::ReplicaMemory;

/// The write-ahead log and the snapshots of an instance's Raft groups.
#[derive(Default)]
pub struct ReplicationState {
    pub persistence: RaftPersistence,
    pub snapshots: SnapshotState,
    /// The replica sets in which this instance, as an arbiter, is a witness.
    pub(super) witnesses: BTreeMap<GroupId, Witness>,
    pub(super) catch_up: CatchUpState,
    pub(super) limits: ReplicaLimits,
    pub(super) cold_checks: ColdChecks,
    /// The time at which the bytes copied so far conform to the [rate
    /// limit](crate::persistence::replication::copy_rate).
    pub(super) copy_due_at: Mono,
}

/// A leader's work for the followers that need its WAL.
#[derive(Default)]
pub struct CatchUpState {
    /// The followers for which a task is reading.
    pub(super) readers: BTreeSet<InstanceId>,
    /// For each follower that is catching up, the index after which it needs entries, and the time
    /// at which that was last known.
    pub(super) holds: BTreeMap<InstanceId, (LogIndex, Mono)>,
    /// The size of the entries that have been read for followers since the instance started.
    pub(super) bytes_read: u64,
}

/// The consequences of [different memory limits](crate::persistence::replication::memory_limits)
/// within the replica set.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaLimits {
    pub(super) next_update: Mono,
    /// The replica that must have room for new rows besides this one, if its limit is lower.
    pub(super) smallest_needed: Option<ReplicaMemory>,
    /// The most bytes of rows that this follower holds, or `None` if leaders keep to its limit.
    pub(super) capacity: Option<u64>,
    /// Whether the leader's rows exceed `capacity`.
    pub(super) is_leader_too_large: bool,
    /// The applied index at which the replica waits for memory, and the time since which it has.
    pub(super) waiting: Option<(LogIndex, Mono)>,
    /// Whether the leader's rows or the local ones exceed `capacity`, or the log has long waited
    /// for memory.
    pub(super) is_full: bool,
    /// Whether `is_full` may end as soon as the limits of the other replicas are known, or the
    /// disk has room for a flush.
    pub(super) is_provisional: bool,
    /// The index of the newest snapshot, and the memory that its rows take in bytes.
    pub(super) snapshot: (LogIndex, u64),
    /// The most memory that the rows have taken since the next snapshot can have begun.
    pub(super) recent_row_bytes: u64,
}

/// The schedule of the checks and repairs of cold tables.
#[derive(Default)]
pub(super) struct ColdChecks {
    /// The times of the next checks that examine all tables, and all files.
    pub(super) next_table_check: Mono,
    pub(super) next_file_check: Mono,
    /// Whether the task that rechecks damaged files is running.
    pub(super) is_checking_disk: bool,
    /// Whether a block was still unreadable when it was last read again.
    pub(super) is_damage_confirmed: bool,
    pub(super) repair_not_before: Mono,
    pub(super) handover_not_before: Mono,
}

impl ReplicationState {
    /// Returns whether a snapshot of the local replica set is being written.
    pub fn is_creating_snapshot(&self, replicas: &Replicas) -> bool {
        let group = replicas.shard.as_ref().map(|shard| shard.group.id());
        group.is_some_and(|id| self.snapshots.creating.contains_key(&id))
    }

    /// Returns whether the local replica has stopped following its log for lack of memory.
    pub fn is_replica_full(&self) -> bool {
        self.limits.is_full
    }

    /// Returns whether the replica is full and needs a higher limit, unlike one that waits for
    /// disk space, or has just started and does not know yet that the quorum needs it.
    pub fn needs_more_memory(&self) -> bool {
        self.limits.is_full && !self.limits.is_provisional
    }

    /// Returns the replica that must have room for new rows besides this one, if its memory limit
    /// is lower.
    #[inline]
    pub fn smallest_needed_replica(&self) -> Option<&ReplicaMemory> {
        self.limits.smallest_needed.as_ref()
    }

    /// Returns the Raft member and the applied index of each witness, in the order of their groups.
    pub fn witnesses(&self) -> impl Iterator<Item = (&Group, LogIndex)> {
        self.witnesses.values().map(|witness| (&witness.group, witness.applied.0))
    }

    /// Replaces all witnesses with those that recovery has found in the WAL.
    pub fn restore_witnesses(&mut self, witnesses: BTreeMap<GroupId, Witness>) {
        self.witnesses = witnesses;
    }

    /// Installs the recovered `wal` with its `hard_states`, and releases the entries in it that the
    /// witnesses have applied.
    pub fn start_wal(&mut self, wal: Wal, hard_states: &BTreeMap<GroupId, HardState>) {
        self.persistence.start(wal, hard_states);
        for (group, witness) in &self.witnesses {
            self.persistence.release(*group, witness.applied.0);
        }
    }

    #[cfg(feature = "testing")]
    pub fn catch_up_bytes_read(&self) -> u64 {
        self.catch_up.bytes_read
    }

    #[cfg(feature = "testing")]
    pub fn delay_repair(&mut self, until: Mono) {
        self.cold_checks.repair_not_before = until;
    }
}
