//! Leader balancing: keeps the number of replica set leaders about equal across failure domains.
//!
//! Leaders execute all statements, and losing a data center interrupts every replica set whose
//! leader was in it. Without balancing, leaders accumulate in the domain where the cluster was
//! bootstrapped or that has gone longest without a failure.
//!
//! ```text
//!   leaders in domains a, b, c     3 │ 0 │ 0  ──►  2 │ 1 │ 0  ──►  1 │ 1 │ 1
//! ```
//! The parameter `leader_domain` instead gathers a tier's leaders in one domain, so that a
//! transaction on several replica sets does not cross data centers between them. Replica sets that
//! have no candidate in that domain are balanced as usual.
//!
//! A leadership transfer pauses the replica set, aborts its long transactions (`40001`) and can
//! fail. Unlike other governor steps, it is therefore planned only periodically, and for at most a
//! tenth of the replica sets at a time.

use std::cmp::Reverse;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_runtime::memory::MemoryUse;

use super::Step;
use super::cluster_view::{GovernorView, ObservedGroup, ObservedInstance};
use crate::parameters;
use crate::ring::RingState;
use crate::topology::{FailureDomain, ReplicasetState};

/// Returns the interval between leadership transfers, or `None` if leader balancing is disabled.
pub fn balancing_period(ring: &RingState) -> Option<Duration> {
    let seconds = ring.config_number(parameters::BALANCE_LEADERS_PERIOD);
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

/// Each period allows one transfer, plus one for every this many replica sets.
const SETS_PER_TRANSFER: usize = 10;
/// The interval between checks for leaders whose disk or memory is full.
pub const FULL_LEADER_PERIOD: Duration = Duration::from_secs(5);
/// The disk space, in bytes, that the successor of a leader with a full disk must have available.
/// The margin keeps leadership from circulating among replicas that are all nearly full.
const SUCCESSOR_SPACE_MIN: u64 = 64 << 20;

/// Returns the transfers from leaders whose disk or memory is full, including the ring's, to
/// replicas that have room. Raft cannot detect such a leader, because it refuses writes before they
/// reach its log.
pub fn replace_full_leaders(view: &GovernorView<'_>) -> Vec<Step> {
    // The ring comes last, because its transfer ends the term of this governor.
    let groups = view.ring.replicasets.keys().copied().chain([GroupId::RING]);
    let transfers = groups.filter_map(|group| {
        let status = view.groups.get(&group)?;
        let leader = view.instances.get(&status.leader?).filter(|leader| leader.is_full())?;
        let voters = status.voters.iter().copied();
        let (_, to) = voters
            .filter(|id| is_leader_candidate(view, status, *id, FULL_LEADER_PERIOD))
            .filter_map(|id| Some((view.instances.get(&id)?, id)))
            .filter(|(successor, _)| relieves(successor, leader))
            .map(|(successor, id)| ((successor.memory.limit, successor.disk_space()), id))
            .max()?;
        Some(Step::TransferLeader { group, to })
    });
    transfers.collect()
}

/// Returns whether `successor` could accept the writes that the full `leader` refuses.
fn relieves(successor: &ObservedInstance, leader: &ObservedInstance) -> bool {
    if leader.disk_space() == Some(0) {
        return successor.disk_space() >= Some(SUCCESSOR_SPACE_MIN);
    }
    // The sessions and their memory follow the leadership, so only a higher limit helps. It also
    // keeps leadership from circulating.
    !MemoryUse { limit: successor.memory.limit, ..leader.memory }.is_nearly_full()
}

/// Returns the leadership transfers for one period: those into the leader domains, or else those
/// that most reduce the imbalance between failure domains. Never repeats one of the `last`
/// transfers, because it must have failed if it is still needed.
pub fn balance_leaders(view: &GovernorView<'_>, last: &[Step]) -> Vec<Step> {
    let Some(period) = balancing_period(view.ring) else { return Vec::new() };
    let transfers = gather_leaders(view, last, period);
    if transfers.is_empty() { spread_leaders(view, last, period) } else { transfers }
}

/// Returns whether the instance `id` is in the leader domain of its tier.
fn is_in_leader_domain(ring: &RingState, id: InstanceId) -> bool {
    ring.instances.get(&id).is_some_and(|instance| {
        let label = ring.leader_domain(&instance.tier);
        label.is_some_and(|label| instance.failure_domain.has_label(&label))
    })
}

fn gather_leaders(view: &GovernorView<'_>, last: &[Step], period: Duration) -> Vec<Step> {
    let ready = view.ring.replicasets.values().filter(|set| set.state == ReplicasetState::Ready);
    let count = 1 + ready.clone().count() / SETS_PER_TRANSFER;
    let transfers = ready.filter_map(|set| {
        let status = view.groups.get(&set.id)?;
        if is_in_leader_domain(view.ring, status.leader?) {
            return None;
        }
        let voters = status.voters.iter().copied();
        voters
            .filter(|id| is_in_leader_domain(view.ring, *id))
            .filter(|id| is_leader_candidate(view, status, *id, period))
            .map(|to| Step::TransferLeader { group: set.id, to })
            .find(|step| !last.contains(step))
    });
    transfers.take(count).collect()
}

fn spread_leaders(view: &GovernorView<'_>, last: &[Step], period: Duration) -> Vec<Step> {
    let domain_of = |id: InstanceId| view.ring.instances.get(&id).map(|i| &i.failure_domain);
    let ready = view.ring.replicasets.values().filter(|set| set.state == ReplicasetState::Ready);
    let led = ready.filter_map(|set| {
        let status = view.groups.get(&set.id)?;
        Some((set.id, status, domain_of(status.leader?)?))
    });
    let leaders: Vec<&FailureDomain> = led.clone().map(|(.., domain)| domain).collect();
    let count =
        |domain: &FailureDomain| leaders.iter().filter(|other| other.overlaps(domain)).count();
    let movable = led.filter(|(_, status, _)| {
        !status.leader.is_some_and(|leader| is_in_leader_domain(view.ring, leader))
    });
    let transfers = movable.flat_map(|(group, status, from)| {
        let candidates =
            status.voters.iter().filter(move |id| is_leader_candidate(view, status, **id, period));
        candidates.filter_map(move |to| {
            // Skip instances without a failure domain, because their correlated failures are
            // unknown.
            let domain = domain_of(*to).filter(|domain| !domain.0.is_empty())?;
            let difference = count(from).checked_sub(count(domain))?;
            // With a difference of one, a transfer would only swap the two domains' counts.
            (difference > 1).then_some((difference, group, Reverse(*to)))
        })
    });
    let step = |&(_, group, Reverse(to)): &(usize, _, _)| Step::TransferLeader { group, to };
    let mut transfers: Vec<_> = transfers.filter(|one| !last.contains(&step(one))).collect();
    transfers.sort_unstable_by_key(|transfer| Reverse(*transfer));
    let largest = transfers.first().map_or(0, |(difference, ..)| *difference);
    transfers.retain(|(difference, ..)| *difference == largest);
    transfers.dedup_by_key(|(_, group, _)| *group);
    let count = (largest / 2).min(1 + leaders.len() / SETS_PER_TRANSFER);
    transfers.iter().take(count).map(step).collect()
}

/// Returns whether leader balancing may transfer the leadership of `group` to the voter `id`. The
/// instance must be Online, not being expelled, caught up, and reachable for at least `period`, and
/// the group must have no membership change in progress. A full instance is excluded.
fn is_leader_candidate(
    view: &GovernorView<'_>,
    group: &ObservedGroup,
    id: InstanceId,
    period: Duration,
) -> bool {
    if view.instances.get(&id).is_some_and(ObservedInstance::is_full) {
        return false;
    }
    let is_active = view.ring.instances.get(&id).is_some_and(|i| i.is_member() && i.is_online());
    let is_stable =
        view.instances.get(&id).is_some_and(|i| i.reachable && i.unchanged_for >= period);
    is_active && is_stable && !group.config_change_pending && view.has_caught_up(group, id)
}
