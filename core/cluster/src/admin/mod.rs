//! Monitoring output for operators: the status report, the cluster as JSON, and Prometheus metrics.
//!
//! All functions are pure and render a [`ClusterView`] or [`Metrics`] as text. The host serves that
//! text over the admin socket or HTTP.

mod alerts;
mod cluster_json;
mod job_alerts;
pub mod metrics;
mod protection;
mod session_alerts;
mod sessions_json;
mod status;
mod survey;
mod text_table;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};

use crate::RingState;
use crate::governor::{ObservedGroup, ObservedInstance};
use crate::topology::{Instance, Replicaset, ReplicasetState};

pub use alerts::{Alert, AlertSeverity, cluster_alerts};
pub use cluster_json::cluster_json;
pub use metrics::Metrics;
pub use session_alerts::Normalizer;
pub use sessions_json::{activity_json, table_label};
pub use status::status_text;
pub use survey::add_survey;
pub use text_table::escape;

/// The time without a report after which a new instance no longer counts as joining.
const JOIN_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The ring's replicated state, together with the live status of instances and Raft groups. The
/// ring leader has all live status, and other instances have that of a [survey](add_survey). Missing
/// values are shown as unknown, `-` or `null`, and are never guessed.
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
        } else if facts.voters.is_empty() {
            return None;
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
    /// group, returns the leader last recorded in the ring, unless that can no longer lead.
    fn leader(&self, group: GroupId) -> Option<InstanceId> {
        if let Some(facts) = self.groups.get(&group) {
            return facts.leader;
        }
        let recorded = self.ring.replicasets.get(&group)?.current_master?;
        let is_up = self.is_up(self.ring.instances.get(&recorded)?);
        (is_up && self.may_have_quorum(group)).then_some(recorded)
    }

    /// Returns whether a replica set is known to have no leader. If it has none in this view but the
    /// result is false, its state is unknown.
    fn is_leaderless(&self, set: GroupId) -> bool {
        self.groups.get(&set).map_or_else(|| !self.may_have_quorum(set), |of| of.leader.is_none())
    }

    /// Returns whether most of the members that can vote in a replica set are up.
    fn may_have_quorum(&self, set: GroupId) -> bool {
        let members = self.ring.members(set).filter(|member| member.has_been_online());
        let (up, down): (Vec<_>, Vec<_>) =
            members.chain(self.witness(set)).partition(|voter| self.is_up(voter));
        down.is_empty() || up.len() > down.len()
    }

    /// Returns whether `instance` is Online and not known to be unreachable. The ring alone cannot
    /// tell, because it records no failure after it has lost its own quorum.
    fn is_up(&self, instance: &Instance) -> bool {
        instance.is_online() && self.instances.get(&instance.id).is_none_or(|facts| facts.reachable)
    }

    /// Returns whether `instance` is on its way to becoming Online for the first time.
    fn is_joining(&self, instance: &Instance) -> bool {
        let is_alive = |of: &ObservedInstance| of.reachable || of.unchanged_for < JOIN_SILENCE_MAX;
        instance.is_member()
            && !instance.has_been_online()
            && self.instances.get(&instance.id).is_some_and(is_alive)
    }

    /// Returns the voters of a Raft group, or `None` if they are unknown.
    fn voters(&self, group: GroupId) -> Option<&BTreeSet<InstanceId>> {
        self.groups.get(&group).map(|facts| &facts.voters).filter(|voters| !voters.is_empty())
    }
}

impl ClusterView<'_> {
    /// Returns whether `instance` has been told to stop, and still waits for its transactions.
    fn is_draining(&self, instance: &Instance) -> bool {
        let facts = self.instances.get(&instance.id).filter(|facts| facts.reachable);
        instance.is_online() && facts.is_some_and(|facts| facts.health.is_draining)
    }

    /// Returns the replica set that `instance` mirrors, if any, and the mirror's size in bytes.
    fn mirror_on(&self, instance: &Instance) -> Option<(&Replicaset, u64)> {
        let facts = self.instances.get(&instance.id).filter(|facts| facts.reachable)?;
        let mirror = facts.health.mirror.filter(|_| instance.is_online())?;
        Some((self.ring.replicasets.get(&mirror.group)?, mirror.bytes))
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
        let voters = self.voters(set);
        let votes = |id: InstanceId| voters.is_none_or(|voters| voters.contains(&id.as_witness()));
        self.ring.arbiter_of(set).filter(|arbiter| votes(arbiter.id))
    }
}

#[cfg(test)]
mod tests;
