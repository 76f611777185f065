//! Monitoring output for operators: the status report, the cluster as JSON, and Prometheus metrics.
//!
//! All functions are pure and render a [`ClusterView`] or [`Metrics`] as text. The host serves that
//! text over the admin socket or HTTP.

mod alerts;
mod cluster_json;
pub mod metrics;
mod protection;
mod sessions_json;
mod status;
mod text_table;

use std::collections::BTreeMap;

use basalt_base::{GroupId, InstanceId};

use crate::RingState;
use crate::governor::{ObservedGroup, ObservedInstance};
use crate::topology::{Instance, Replicaset, ReplicasetState};

pub use alerts::{Alert, AlertSeverity, cluster_alerts};
pub use cluster_json::cluster_json;
pub use metrics::Metrics;
pub use sessions_json::{activity_json, table_label};
pub use status::status_text;
pub use text_table::escape;

/// The ring's replicated state, together with the live status of instances and Raft groups. The
/// ring leader has all live status; other instances may have none. Missing values are shown as `-`
/// or `null` and are never guessed.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    pub ring: &'a RingState,
    pub instances: &'a BTreeMap<InstanceId, ObservedInstance>,
    pub groups: &'a BTreeMap<GroupId, ObservedGroup>,
    pub now: basalt_runtime::Wall,
}

/// The role of an instance in a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupRole {
    Leader,
    Voter,
    Learner,
    /// The instance is known not to be a member of the group.
    NonMember,
}

impl GroupRole {
    fn name(self) -> &'static str {
        match self {
            GroupRole::Leader => "leader",
            GroupRole::Voter => "voter",
            GroupRole::Learner => "learner",
            GroupRole::NonMember => "-",
        }
    }
}

impl ClusterView<'_> {
    /// Returns the instance's role in a Raft group, or `None` if the group's membership is not
    /// known locally.
    fn role(&self, group: GroupId, id: InstanceId) -> Option<GroupRole> {
        let facts = self.groups.get(&group)?;
        Some(if facts.leader == Some(id) {
            GroupRole::Leader
        } else if facts.voters.contains(&id) {
            GroupRole::Voter
        } else if facts.learners.contains(&id) {
            GroupRole::Learner
        } else {
            GroupRole::NonMember
        })
    }

    /// Returns the number of log entries by which the instance lags the group's leader: 0 for the
    /// leader itself, and `None` if the lag is unknown.
    fn lag(&self, group: GroupId, id: InstanceId) -> Option<u64> {
        let facts = self.groups.get(&group)?;
        if facts.leader == Some(id) { Some(0) } else { facts.lag.get(&id).copied() }
    }

    /// Returns the leader of a Raft group according to its live status. Without live status for the
    /// group, returns the leader last recorded in the ring.
    fn leader(&self, group: GroupId) -> Option<InstanceId> {
        let recorded = || self.ring.replicasets.get(&group)?.current_master;
        self.groups.get(&group).map_or_else(recorded, |facts| facts.leader)
    }
}

impl ClusterView<'_> {
    /// Returns whether `instance` has been told to stop, and still waits for its transactions.
    fn is_draining(&self, instance: &Instance) -> bool {
        let facts = self.instances.get(&instance.id).filter(|facts| facts.reachable);
        instance.is_online() && facts.is_some_and(|facts| facts.health.is_draining)
    }

    /// Returns the number of buckets that a replica set will own when rebalancing completes.
    /// Returns its current count if it does not take part in rebalancing.
    fn target_bucket_count(&self, set: &Replicaset) -> u64 {
        let is_ready = |set: &&Replicaset| set.state == ReplicasetState::Ready;
        let sets = self.ring.replicasets.values().filter(|other| other.tier == set.tier);
        let weights: u64 = sets.filter(is_ready).map(|set| u64::from(set.weight)).sum();
        let all = u64::from(self.ring.buckets_in_tier_of(set.id).count());
        let owned = self.ring.bucket_count(set.id);
        if weights == 0 || !is_ready(&set) || !self.ring.may_rebalance(set.id) {
            return owned;
        }
        // Some replica sets keep one of the buckets that cannot be divided evenly.
        let share = all * u64::from(set.weight);
        owned.clamp(share / weights, share.div_ceil(weights))
    }

    /// Returns whether a replica set has a leader that cannot store writes on a second replica.
    fn is_degraded(&self, set: GroupId) -> bool {
        self.groups.get(&set).is_some_and(|facts| facts.is_degraded && facts.leader.is_some())
    }

    /// Returns the arbiter of a replica set, unless it is known not to vote there yet.
    fn witness(&self, set: GroupId) -> Option<&crate::topology::Instance> {
        let voters = self.groups.get(&set).map(|facts| &facts.voters);
        let votes = |id: InstanceId| voters.is_none_or(|voters| voters.contains(&id.as_witness()));
        self.ring.arbiter_of(set).filter(|arbiter| votes(arbiter.id))
    }
}

#[cfg(test)]
mod tests;
