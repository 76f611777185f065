//! Plans state transitions of instances and replica sets.

use std::collections::BTreeSet;

use basalt_base::{GroupId, InstanceId};

use super::Step;
use super::cluster_view::{GovernorView, ObservedGroup, RESTART_GRACE};
use crate::ring_entry::RingEntry;
use crate::topology::{Instance, InstanceState, Replicaset, ReplicasetState};

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    for instance in view.ring.instances.values() {
        steps.extend(instance_state(view, instance).map(Step::ProposeRing));
    }
    for set in view.ring.replicasets.values() {
        steps.extend(expel_drained_member(view, set).map(Step::ProposeRing));
        steps.extend(replicaset_state(view, set).map(Step::ProposeRing));
        steps.extend(replicaset_master(view, set).map(Step::ProposeRing));
    }
}

/// Returns the entry for an instance's next state transition, or `None` if none is due.
fn instance_state(view: &GovernorView<'_>, instance: &Instance) -> Option<RingEntry> {
    use InstanceState::{Expelled, Offline, Online};
    let propose = |current, target, reason: &str| RingEntry::SetInstanceState {
        id: instance.id,
        current,
        target,
        reason: reason.into(),
        at: view.now.wall,
    };
    let (current, target) = (instance.current, instance.target);
    if current.state == Expelled {
        return None;
    }
    if target.state == Expelled {
        return has_left(view, instance).then(|| propose(Some(Expelled), None, "expel"));
    }
    if view.has_timed_out(instance.id) {
        let online = current.state == Online || target.state == Online;
        return online.then(|| propose(Some(Offline), Some(Offline), "unreachable"));
    }
    if target.state == Offline && view.is_reachable(instance.id) {
        let reason = if target.incarnation == 0 { "join" } else { "wakeup" };
        return Some(propose(None, Some(Online), reason));
    }
    if target.state == Offline && current.state == Online {
        return Some(propose(Some(Offline), None, &instance.target_reason));
    }
    let is_coming_online = target.state == Online && current != target;
    (is_coming_online && is_serving(view, instance))
        .then(|| propose(Some(Online), None, &instance.target_reason))
}

/// Returns whether an instance is ready to be marked Online: it is reachable, votes in its replica
/// set, and has caught up with both the ring's log and the replica set's log.
fn is_serving(view: &GovernorView<'_>, instance: &Instance) -> bool {
    let follows_ring =
        view.groups.get(&GroupId::RING).is_some_and(|ring| view.has_caught_up(ring, instance.id));
    follows_ring
        && view.is_reachable(instance.id)
        && view.groups.get(&instance.replicaset).is_some_and(|group| {
            group.voters.contains(&instance.id) && view.has_caught_up(group, instance.id)
        })
}

/// Returns whether an instance that is being expelled has been removed from all Raft groups. The
/// group of an expelled replica set is ignored, because it ceases to exist along with its
/// instances.
fn has_left(view: &GovernorView<'_>, instance: &Instance) -> bool {
    let absent = |group: GroupId| {
        view.groups.get(&group).is_some_and(|status| {
            !status.config_change_pending
                && !status.voters.contains(&instance.id)
                && !status.learners.contains(&instance.id)
        })
    };
    let is_witness_in = |(group, status): (&GroupId, &ObservedGroup)| {
        let witness = instance.id.as_witness();
        (status.voters.contains(&witness) || status.learners.contains(&witness))
            && !view.ring.is_replicaset_expelled(*group)
    };
    absent(GroupId::RING)
        && !(view.ring.is_arbiter(instance) && view.groups.iter().any(is_witness_in))
        && (view.ring.is_replicaset_expelled(instance.replicaset) || absent(instance.replicaset))
}

/// Returns the entry for a replica set's next state, if any. A replica set becomes Ready when its
/// Online instances reach the tier's replication factor. It becomes Expelled when its last instance
/// is being expelled and its commit decisions are no longer needed.
fn replicaset_state(view: &GovernorView<'_>, set: &Replicaset) -> Option<RingEntry> {
    let propose = |state, weight| Some(RingEntry::SetReplicasetState { id: set.id, state, weight });
    match set.state {
        ReplicasetState::Expelled => None,
        _ if view.ring.is_retiring(set.id) && !may_hold_needed_decisions(view, set) => {
            propose(ReplicasetState::Expelled, 0)
        }
        ReplicasetState::Ready => None,
        ReplicasetState::NotReady => {
            let online = view.ring.members(set.id).filter(|i| i.is_online()).count();
            let factor = view.ring.tiers.get(&set.tier)?.replication_factor;
            if online >= usize::from(factor) { propose(ReplicasetState::Ready, 1) } else { None }
        }
    }
}

/// Returns the entry that expels the next instance of a drained replica set: one that is leaving,
/// owns no buckets and is no longer needed by other replica sets.
fn expel_drained_member(view: &GovernorView<'_>, set: &Replicaset) -> Option<RingEntry> {
    let is_done = |set: &Replicaset| {
        !view.ring.owns_buckets(set.id)
            && view.ring.migration_destinations_of(set.id).is_empty()
            && view.groups.get(&set.id).is_some_and(|status| !status.is_needed)
    };
    if !set.is_leaving() || !is_done(set) {
        return None;
    }
    let member = view.ring.members(set.id).next()?;
    Some(RingEntry::Expel { id: member.id, force: true, at: view.now.wall })
}

/// Returns whether a replica set may hold a commit decision that an in-doubt participant still
/// needs. Participants abort their prepared transactions once the replica set is expelled, so a
/// replica set that has no leader or has not reported to this governor gets [`RESTART_GRACE`] to
/// recover.
fn may_hold_needed_decisions(view: &GovernorView<'_>, set: &Replicaset) -> bool {
    let may_vote = |id: &&InstanceId| {
        view.instances
            .get(&id.host())
            .is_some_and(|f| f.reachable || f.unchanged_for < RESTART_GRACE)
    };
    let may_elect =
        |voters: &BTreeSet<InstanceId>| voters.iter().filter(may_vote).count() > voters.len() / 2;
    match view.groups.get(&set.id) {
        Some(status) => status.is_needed && (status.leader.is_some() || may_elect(&status.voters)),
        None => {
            let instances = view.ring.instances_of(set.id);
            let remaining = instances.filter(|i| i.current.state != InstanceState::Expelled);
            set.state == ReplicasetState::Ready && may_elect(&remaining.map(|i| i.id).collect())
        }
    }
}

/// Returns the entry that records a replica set's leader in the ring, if the recorded leader is out
/// of date.
fn replicaset_master(view: &GovernorView<'_>, set: &Replicaset) -> Option<RingEntry> {
    let leader: InstanceId = view.groups.get(&set.id)?.leader?;
    let known = view.ring.instances.get(&leader).is_some_and(|i| i.replicaset == set.id);
    let is_outdated = set.current_master != Some(leader) || set.target_master != Some(leader);
    (known && is_outdated && set.state != ReplicasetState::Expelled).then_some(
        RingEntry::SetReplicasetMaster { id: set.id, current: Some(leader), target: Some(leader) },
    )
}
