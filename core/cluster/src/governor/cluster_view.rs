//! The governor's input, and short descriptions of the ring entries that it proposes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, InstanceId};
use basalt_runtime::Now;
use basalt_runtime::memory::MemoryUse;

use crate::health::{InstanceHealth, RowBytes};
use crate::parameters;
use crate::ring::RingState;
use crate::ring_entry::RingEntry;

/// The input to planning: the ring's state and the observed status of instances and Raft groups.
#[derive(Debug)]
pub struct GovernorView<'a> {
    pub now: Now,
    pub ring: &'a RingState,
    /// The status of every instance, including the local one. An instance without an entry counts
    /// as unreachable but not as timed out.
    pub instances: BTreeMap<InstanceId, ObservedInstance>,
    /// The status of every Raft group, including [`GroupId::RING`]. No steps are planned for a
    /// group without an entry.
    pub groups: BTreeMap<GroupId, ObservedGroup>,
}

/// How long the governor waits for the unreachable last instances of a replica set that is being
/// removed. After that, the replica set is expelled and the two-phase commit decisions in its log
/// are lost. The period restarts whenever one of the instances becomes reachable or unreachable,
/// and when the ring leader changes.
pub const RESTART_GRACE: Duration = Duration::from_secs(30);

/// How long a leaving replica set may keep all of its remaining buckets before its drain is
/// reported as stalled.
pub const DRAIN_STALL_TIME: Duration = Duration::from_secs(30);

/// The microseconds by which a wall clock may differ from the cluster's time and still be used.
pub const CLOCK_TOLERANCE_US: u64 = 1_000_000;

/// The status of an instance, as observed by the ring leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedInstance {
    /// Whether the instance has responded recently and is not shutting down.
    pub reachable: bool,
    /// How long `reachable` has had its current value.
    pub unchanged_for: Duration,
    /// The most recently reported memory usage. A change in this value does not trigger replanning.
    pub memory: MemoryUse,
    /// The most recently reported disk usage, or `None` if the instance has not measured it.
    pub disk: Option<DiskUse>,
    pub health: InstanceHealth,
    /// Whether a second process claims the instance's identity.
    pub has_duplicate: bool,
    /// The microseconds by which its wall clock is ahead of the cluster's time, or 0 if unknown.
    pub clock_offset_us: i64,
}

impl ObservedInstance {
    /// Returns the bytes of disk space that are left for rows, if the instance has reported them.
    pub fn disk_space(&self) -> Option<u64> {
        self.disk.map(|disk| disk.available)
    }

    /// Returns whether the instance, as a leader, would refuse new rows for lack of disk space or
    /// memory.
    pub fn is_full(&self) -> bool {
        self.disk_space() == Some(0) || self.memory.is_nearly_full() || self.health.is_replica_full
    }
}

/// An instance's use of its disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// The files of the sharded cold tables.
    pub sharded: u64,
    /// The free space beyond the reserve.
    pub available: u64,
    /// The space that is kept free for the WAL, snapshots and compaction.
    pub reserve: u64,
}

basalt_base::wire_struct!(DiskUse { sharded, available, reserve });

/// The status of a Raft group, as last reported by its leader. If the group has no leader, the
/// schema version may come from any member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedGroup {
    /// The leader that sent the report, or `None` if it has since stepped down, stalled or become
    /// unreachable.
    pub leader: Option<InstanceId>,
    /// Whether the leader has just yielded to a candidate, whose report is still to come.
    pub is_changing_leader: bool,
    /// The voters in the current configuration, or in the incoming configuration during joint
    /// consensus.
    pub voters: BTreeSet<InstanceId>,
    pub learners: BTreeSet<InstanceId>,
    /// Whether a configuration change is in progress, in which case no other may start.
    pub config_change_pending: bool,
    /// The number of log entries by which each follower lags. It is measured against a slightly
    /// older commit index, because under load the newest entries are always still in flight to a
    /// distant follower. Followers with unknown lag have no entry.
    pub lag: BTreeMap<InstanceId, u64>,
    /// The schema version in the group's log. Unused for the ring.
    pub schema_version: CatalogVersion,
    /// Whether the replica set owns buckets or holds transaction state that other replica sets may
    /// ask for.
    pub is_needed: bool,
    /// Whether the replicas alone cannot commit, so that the group depends on its witness.
    pub is_degraded: bool,
    /// Whether the replica set is leaving, but has given away no bucket for [`DRAIN_STALL_TIME`].
    pub is_drain_stalled: bool,
    /// The lasting rows of the replica set, if its leader has reported them.
    pub rows: Option<RowBytes>,
    /// The lowest memory limit among the replicas, in bytes, or 0 if it is unknown.
    pub memory_limit: u64,
    /// The load that the leader of a replica set has measured, if it reports one.
    pub load: Option<crate::load::ReplicasetLoad>,
}

impl GovernorView<'_> {
    pub(super) fn is_reachable(&self, id: InstanceId) -> bool {
        self.instances.get(&id.host()).is_some_and(|status| status.reachable)
    }

    /// Returns whether more than half of `voters` are reachable.
    pub(super) fn has_quorum(&self, voters: &BTreeSet<InstanceId>) -> bool {
        voters.iter().filter(|id| self.is_reachable(**id)).count() > voters.len() / 2
    }

    /// Returns whether the instance has been unreachable for longer than the auto-offline timeout.
    pub(super) fn has_timed_out(&self, id: InstanceId) -> bool {
        let limit = auto_offline_timeout(self.ring);
        self.instances
            .get(&id)
            .is_some_and(|status| !status.reachable && status.unchanged_for > limit)
    }

    /// Returns whether a group member is the leader or lags it by at most
    /// `governor_catch_up_lag_max` entries.
    pub(super) fn has_caught_up(&self, group: &ObservedGroup, id: InstanceId) -> bool {
        let limit = self.ring.config_number(parameters::CATCH_UP_LAG_MAX);
        group.leader == Some(id) || group.lag.get(&id).is_some_and(|lag| *lag <= limit)
    }
}

/// Returns how long an instance may be unreachable before the governor marks it Offline.
pub fn auto_offline_timeout(ring: &RingState) -> Duration {
    Duration::from_secs(ring.config_number(parameters::AUTO_OFFLINE_TIMEOUT))
}

/// Returns a one-line summary of a ring entry.
pub(super) fn describe(entry: &RingEntry) -> String {
    match entry {
        RingEntry::SetInstanceState { id, current, target, reason, .. } => {
            let mut text = format!("instance {id}");
            if let Some(presence) = current {
                text += &format!(" current {}", presence.name());
            }
            if let Some(presence) = target {
                text += &format!(" target {}", presence.name());
            }
            format!("{text} ({reason})")
        }
        RingEntry::SetReplicasetMaster { id, current: Some(master), .. } => {
            format!("replica set {id} master {master}")
        }
        RingEntry::SetReplicasetState { id, state, weight } => {
            format!("replica set {id} {} weight {weight}", state.name())
        }
        RingEntry::SetClusterVersion { version } => format!("cluster version {version}"),
        other => format!("{other:?}"),
    }
}
