//! Raft group membership: adding learners, promoting and demoting voters, and removing members.
//!
//! Each group has at most one configuration change in progress. New members are first added as
//! learners. A single joint consensus change then promotes the learners that have caught up, and
//! demotes or removes the outgoing members. A change is postponed unless the voters both before and
//! after it have a reachable quorum, because otherwise it could not commit or would leave the group
//! unavailable.
//!
//! Every instance is a member of the ring, because it cannot serve clients without the catalog. Up
//! to five instances are voters, and the rest are learners that replicate from the ring leader. In
//! its own replica set, every instance is a voter, and so is the witness if the replica set has
//! one.
//!
//! ```text
//!   instances        1      2        3          4            5              6
//!   ring voters      1      1,2      1,2,3      1,2,3        1,2,3,4,5      1,2,3,4,5
//!   ring learners                               4                           6
//! ```

use std::collections::BTreeSet;

use basalt_base::{GroupId, InstanceId};

use super::cluster_view::{GovernorView, ObservedGroup};
use super::{MembershipChange, Step};
use crate::placement::{VoterCandidate, choose_ring_voters};
use crate::topology::{Instance, InstanceState, ReplicasetState};

/// The desired membership of a Raft group.
struct TargetMembership {
    voters: BTreeSet<InstanceId>,
    /// The members that replicate the log but do not vote.
    learners: BTreeSet<InstanceId>,
}

impl TargetMembership {
    fn contains(&self, id: InstanceId) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }
}

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    if let Some(status) = view.groups.get(&GroupId::RING) {
        let target = ring_members(view, status);
        plan_group(view, GroupId::RING, status, &target, steps);
    }
    for set in view.ring.replicasets.values() {
        if set.state == ReplicasetState::Expelled {
            continue;
        }
        let Some(status) = view.groups.get(&set.id) else { continue };
        let mut voters: BTreeSet<InstanceId> = view.ring.members(set.id).map(|i| i.id).collect();
        // The last instance of a replica set is never removed from its group, which ceases to exist
        // along with it.
        if !voters.is_empty() {
            voters.extend(set.arbiter.map(InstanceId::as_witness));
            let target = TargetMembership { voters, learners: BTreeSet::new() };
            plan_group(view, set.id, status, &target, steps);
        }
    }
}

/// Returns the voters that the ring should have, if the instance `without` were no member.
pub(super) fn ring_voters(
    view: &GovernorView<'_>,
    status: &ObservedGroup,
    without: Option<InstanceId>,
) -> BTreeSet<InstanceId> {
    let may_vote = |tier: &str| view.ring.tiers.get(tier).is_some_and(|t| t.can_vote);
    let candidates: Vec<VoterCandidate> = view
        .ring
        .instances
        .values()
        .filter(|i| i.is_member() && may_vote(&i.tier) && Some(i.id) != without)
        .filter(|i| i.is_online() || status.voters.contains(&i.id))
        .map(|i| VoterCandidate {
            id: i.id,
            failure_domain: i.failure_domain.clone(),
            online: i.current.state == InstanceState::Online,
            is_voter: status.voters.contains(&i.id),
        })
        .collect();
    choose_ring_voters(&candidates)
}

fn ring_members(view: &GovernorView<'_>, status: &ObservedGroup) -> TargetMembership {
    let voters = ring_voters(view, status, None);
    let stays_in_ring = |i: &&Instance| {
        i.is_member() || must_transfer_leadership(view, i) || is_in_retiring_replicaset(view, i)
    };
    let members = view.ring.instances.values().filter(stays_in_ring).map(|i| i.id);
    let learners = members.filter(|id| !voters.contains(id)).collect();
    TargetMembership { voters, learners }
}

/// Returns whether an instance that is being expelled still leads a replica set that has other
/// members. It must stay in the ring to learn the addresses of its successors.
fn must_transfer_leadership(view: &GovernorView<'_>, instance: &Instance) -> bool {
    let set = instance.replicaset;
    view.is_reachable(instance.id)
        && view.groups.get(&set).is_some_and(|status| status.leader == Some(instance.id))
        && view.ring.members(set).next().is_some()
}

/// Returns whether an instance is not yet Expelled and belongs to a replica set whose last members
/// are being expelled. Such an instance must stay in the ring: in-doubt participants may still ask
/// it for two-phase commit decisions, and after a restart it answers only once it has caught up
/// with the ring.
fn is_in_retiring_replicaset(view: &GovernorView<'_>, instance: &Instance) -> bool {
    instance.current.state != InstanceState::Expelled && view.ring.is_retiring(instance.replicaset)
}

fn plan_group(
    view: &GovernorView<'_>,
    group: GroupId,
    status: &ObservedGroup,
    target: &TargetMembership,
    steps: &mut Vec<Step>,
) {
    let Some(leader) = status.leader else { return };
    if status.config_change_pending {
        return;
    }
    let mut change = choose_change(view, status, target);
    // The leader is removed or demoted last, after it has transferred leadership to a remaining
    // voter.
    let leader_leaves = change.remove.remove(&leader) || change.demote.remove(&leader);
    if change.is_empty() && leader_leaves {
        steps.extend(
            choose_successor(view, status, target).map(|to| Step::TransferLeader { group, to }),
        );
    } else if !change.is_empty() && can_commit(view, status, &change) {
        steps.push(Step::ChangeMembership { group, change });
    }
}

/// Returns the next change that brings a Raft group from its observed membership, `status`, closer
/// to `target`. The change is empty if none is needed or possible now.
fn choose_change(
    view: &GovernorView<'_>,
    status: &ObservedGroup,
    target: &TargetMembership,
) -> MembershipChange {
    let mut change = MembershipChange::default();
    let is_new = |id: &InstanceId| !status.voters.contains(id) && !status.learners.contains(id);
    let new_members = target.voters.union(&target.learners).filter(|id| is_new(id));
    change.add_learners.extend(new_members.filter(|id| view.is_reachable(**id)));
    // If no instance is eligible to vote yet, the current voters keep their votes.
    if !change.is_empty() || target.voters.is_empty() {
        return change;
    }
    let ready = target.voters.iter().filter(|id| {
        status.learners.contains(id) && view.is_reachable(**id) && view.has_caught_up(status, **id)
    });
    change.promote.extend(ready);
    let complete =
        target.voters.iter().all(|id| status.voters.contains(id) || change.promote.contains(id));
    // A voter that is replaced rather than expelled keeps its vote until its replacement is
    // promoted.
    let expelled =
        |id: &InstanceId| view.ring.instances.get(&id.host()).is_none_or(|i| !i.is_member());
    let outgoing = status.voters.union(&status.learners).filter(|id| !target.contains(**id));
    let can_leave_now = |id: &&InstanceId| complete || expelled(id);
    change.remove.extend(outgoing.filter(can_leave_now));
    change.demote.extend(status.voters.intersection(&target.learners).filter(can_leave_now));
    change
}

/// Returns whether a membership change can commit in the Raft group that reported `status`. Joint
/// consensus requires a reachable majority of both the old and the new voters.
fn can_commit(view: &GovernorView<'_>, status: &ObservedGroup, change: &MembershipChange) -> bool {
    let after: BTreeSet<InstanceId> = status
        .voters
        .union(&change.promote)
        .filter(|id| !change.remove.contains(id) && !change.demote.contains(id))
        .copied()
        .collect();
    view.has_quorum(&status.voters) && view.has_quorum(&after)
}

/// Chooses a successor for a leader that is about to lose its vote: the reachable, caught-up voter
/// with the least lag among the voters that remain. Returns `None` if there is none.
fn choose_successor(
    view: &GovernorView<'_>,
    status: &ObservedGroup,
    target: &TargetMembership,
) -> Option<InstanceId> {
    let lag = |id: &InstanceId| status.lag.get(id).copied().unwrap_or(u64::MAX);
    status
        .voters
        .iter()
        .filter(|id| Some(**id) != status.leader && target.voters.contains(id) && !id.is_witness())
        .filter(|id| view.is_reachable(**id) && view.has_caught_up(status, **id))
        .min_by_key(|id| (lag(id), **id))
        .copied()
}
