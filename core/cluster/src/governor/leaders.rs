//! Leaders: each failure domain leads about as many replica sets as every other.
//!
//! Leaders do all the work of statements, and a data centre that is lost interrupts the replica sets that it led. Left
//! alone, they gather where the cluster was founded, or where nothing has failed for longest.
//!
//! ```text
//!   replica sets led in a, b, c     3 │ 0 │ 0  ──►  2 │ 1 │ 0  ──►  1 │ 1 │ 1
//! ```
//! A transfer aborts the open transactions of its replica set (`40001`), and may fail. So unlike the other steps this one is
//! planned only now and then, for one replica set at a time.

use std::cmp::Reverse;
use std::time::Duration;

use basalt_base::InstanceId;

use super::Step;
use super::view::{GovernorView, GroupFacts};
use crate::parameters;
use crate::ring::RingState;
use crate::topology::{FailureDomain, ReplicasetState};

/// The time between two transfers; `None` where leaders are to stay where they are.
pub fn balancing_period(ring: &RingState) -> Option<Duration> {
    let seconds = ring.config_number(parameters::BALANCE_LEADERS_PERIOD);
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

/// The transfer that evens out the leaders most, if any does. The `last` one has failed if it is due again, and is passed over.
pub fn balance_leaders(view: &GovernorView<'_>, last: Option<&Step>) -> Option<Step> {
    let period = balancing_period(view.ring)?;
    let domain_of = |id: InstanceId| view.ring.instances.get(&id).map(|i| &i.failure_domain);
    let ready = view.ring.replicasets.values().filter(|set| set.state == ReplicasetState::Ready);
    let led = ready.filter_map(|set| {
        let facts = view.groups.get(&set.id)?;
        Some((set.id, facts, domain_of(facts.leader?)?))
    });
    let leaders: Vec<&FailureDomain> = led.clone().map(|(.., domain)| domain).collect();
    let count =
        |domain: &FailureDomain| leaders.iter().filter(|its| its.shares_with(domain)).count();
    let transfers = led.flat_map(|(group, facts, from)| {
        let candidates = facts.voters.iter().filter(move |id| may_lead(view, facts, **id, period));
        candidates.filter_map(move |to| {
            // Where an instance names no domain, nobody knows what it fails with.
            let domain = domain_of(*to).filter(|domain| !domain.0.is_empty())?;
            let difference = count(from).checked_sub(count(domain))?;
            // With a difference of one, the two domains would only change places.
            (difference > 1).then_some((difference, group, Reverse(*to)))
        })
    });
    let step = |&(_, group, Reverse(to)): &(usize, _, _)| Step::TransferLeader { group, to };
    transfers.filter(|transfer| Some(&step(transfer)) != last).max().as_ref().map(step)
}

/// Whether a voter is there to stay, has been reachable for a whole period, and has nearly all of the log.
fn may_lead(view: &GovernorView<'_>, group: &GroupFacts, id: InstanceId, period: Duration) -> bool {
    let stays = view.ring.instances.get(&id).is_some_and(|i| i.is_member() && i.is_online());
    let is_steady = view.instances.get(&id).is_some_and(|i| i.reachable && i.for_time >= period);
    stays && is_steady && !group.changing && view.has_caught_up(group, id)
}
