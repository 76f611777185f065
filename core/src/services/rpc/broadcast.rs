//! Broadcasts to all online instances, and waiting for catalog changes to propagate, so that a
//! client sees an acknowledged change on any instance that it connects to.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_parser::WaitApplied;
use basalt_runtime::Mono;
use basalt_session::Interrupt;

use super::client::call_instance;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::wait;

/// The interval between polls of the online instances that have not confirmed a catalog change.
const PROPAGATION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the online members of the cluster, excluding this instance.
pub fn online_peers(shared: &InstanceHandle) -> BTreeSet<InstanceId> {
    let state = shared.borrow();
    let Some(ring) = &state.replicas.ring else { return BTreeSet::new() };
    let online = ring.state.instances.values().filter(|i| i.is_online() && i.is_member());
    online.map(|instance| instance.id).filter(|id| *id != state.env.instance_id()).collect()
}

pub fn instance_names(shared: &InstanceHandle, ids: &BTreeSet<InstanceId>) -> Vec<String> {
    let state = shared.borrow();
    let Some(ring) = &state.replicas.ring else { return Vec::new() };
    let known = ring.state.instances.values().filter(|instance| ids.contains(&instance.id));
    known.map(|instance| instance.name.clone()).collect()
}

/// Sends the same request to each of `others` concurrently, and returns the outcome for each.
pub async fn broadcast(
    instance: &InstanceHandle,
    others: &BTreeSet<InstanceId>,
    request: &RequestKind,
    deadline: Mono,
) -> BTreeMap<InstanceId, RpcOutcome> {
    let outcomes = RefCell::new(BTreeMap::new());
    let call = async |other| {
        let outcome =
            call_instance(instance, other, GroupId::RING, request.clone(), deadline).await;
        outcomes.borrow_mut().insert(other, outcome);
    };
    let mut pending: Vec<_> = others.iter().map(|other| Box::pin(call(*other))).collect();
    poll_fn(|context| {
        pending.retain_mut(|outcome| outcome.as_mut().poll(context).is_pending());
        if pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    drop(pending);
    outcomes.into_inner()
}

/// Waits for each of `others` to confirm that it has applied the ring log up to `index`. Returns
/// the instances that are unreachable or did not confirm by `deadline`.
pub async fn lagging_instances(
    instance: &InstanceHandle,
    index: LogIndex,
    others: &BTreeSet<InstanceId>,
    deadline: Mono,
) -> BTreeSet<InstanceId> {
    let outcomes =
        broadcast(instance, others, &RequestKind::WaitRingApplied { index }, deadline).await;
    let is_lagging =
        |outcome: &RpcOutcome| !matches!(outcome, RpcOutcome::Response(ResponseKind::Done));
    outcomes
        .into_iter()
        .filter(|(_, outcome)| is_lagging(outcome))
        .map(|(other, _)| other)
        .collect()
}

/// Waits, on a best-effort basis, until every online instance has applied the ring log as far as
/// this instance has. An instance that does not respond by `deadline` is ignored, because it is
/// about to be marked offline.
pub async fn wait_for_propagation(instance: &InstanceHandle, deadline: Mono) {
    let index = ring_applied(instance);
    let others = online_peers(instance);
    lagging_instances(instance, index, &others, deadline).await;
}

/// Polls every online instance until it confirms that it has applied the ring log as far as this
/// instance has, or until `deadline` passes. Returns the names of the online instances that did not
/// confirm.
pub async fn confirm_propagation(instance: &InstanceHandle, deadline: Mono) -> Vec<String> {
    let index = ring_applied(instance);
    let mut reached = BTreeSet::new();
    loop {
        let until = deadline.min(instance.borrow().env.now.mono + PROPAGATION_POLL_INTERVAL);
        let pending = &online_peers(instance) - &reached;
        let lagging = lagging_instances(instance, index, &pending, until).await;
        if lagging.is_empty() {
            return Vec::new();
        }
        reached.extend(&pending - &lagging);
        // Requests to unreachable instances fail immediately, so sleep to avoid a busy loop.
        let round = instance.borrow_mut().env.sleep_until(until);
        round.await;
        if instance.borrow().env.now.mono >= deadline {
            return instance_names(instance, &(&lagging & &online_peers(instance)));
        }
    }
}

/// Waits for a committed schema change to propagate as its `WAIT APPLIED` option requires. Returns
/// a warning if a global wait ends before every instance has confirmed.
pub async fn wait_applied_option(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
    wait: Option<WaitApplied>,
    deadline: Mono,
) -> Option<String> {
    let lagging = match wait {
        None | Some(WaitApplied::Locally) => return None,
        Some(WaitApplied::Globally) => confirm_propagation(instance, deadline),
    };
    let reason = match wait::unless_interrupted(interrupt, lagging).await {
        Some(lagging) if lagging.is_empty() => return None,
        Some(lagging) => format!("in time: {}", lagging.join(", ")),
        None => "before the statement was interrupted".to_owned(),
    };
    Some(format!("the change is committed, but not every instance applied it {reason}"))
}

fn ring_applied(instance: &InstanceHandle) -> LogIndex {
    instance.borrow().replicas.ring.as_ref().map_or(LogIndex(0), |ring| ring.applied)
}
