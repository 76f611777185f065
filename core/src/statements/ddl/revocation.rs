//! The confirmation of a committed change that takes away a role, a privilege or a definition.
//!
//! The statement succeeds only once each instance that could act on the old catalog has either
//! applied the change or lost its [lease](crate::services::catalog_lease). The first costs the one
//! broadcast that every catalog change makes. Only the instances that miss it are fenced and
//! outwaited.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, SqlError, SqlResult, SqlState, format};
use basalt_cluster::RingState;
use basalt_cluster::topology::{Instance, InstanceState};
use basalt_runtime::Mono;
use basalt_session::Interrupt;

use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::catalog_lease;
use crate::services::catalog_lease::message::{FenceRequest, SINCE};
use crate::services::rpc::{broadcast, client};
use crate::services::wait;

/// A replica set that is listed as down gets the leader wait timeout divided by this number.
const DOWN_TIMEOUT_DIVISOR: u32 = 4;

/// The kinds of objects whose `DROP` commits only if all replica sets that could use them take part,
/// or is no revocation.
const SELF_CONFIRMING_KINDS: &[&str] =
    &["TABLE", "INDEX", "TRIGGER", "EVENT TRIGGER", "PUBLICATION", "SUBSCRIPTION"];

/// A committed revocation.
pub struct Revocation<'a> {
    /// An index of the ring at which the change is applied.
    pub index: LogIndex,
    /// The replica sets that could act on the old catalog, or `None` for all instances.
    pub groups: Option<&'a [GroupId]>,
}

/// Waits until no instance can act on the catalog from before `revocation`. The instances have
/// until `deadline` to confirm that they have applied it.
///
/// # Errors
/// `08007` if a replica set has no quorum within reach, or `interrupt` is raised. The change stays
/// committed.
pub async fn confirm(
    instance: &InstanceHandle,
    revocation: Revocation<'_>,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let is_for_all = revocation.groups.is_none();
    let outcome = outwait_leases(instance, revocation, deadline, interrupt).await;
    if is_for_all || outcome.is_err() {
        instance.borrow_mut().catalog_lease.has_unconfirmed_revocation = outcome.is_err();
    }
    outcome
}

/// Returns whether a statement with the command `tag` that has found nothing to change may be
/// repeating an unconfirmed `DROP`. While all instances are online, it thus needs no broadcast.
pub fn may_repeat_drop(state: &State, tag: &str) -> bool {
    let is_absent =
        |member: &Instance| member.is_member() && member.current.state != InstanceState::Online;
    let ring = state.replicas.ring.as_ref();
    tag.strip_prefix("DROP ").is_some_and(|kind| !SELF_CONFIRMING_KINDS.contains(&kind))
        && (state.catalog_lease.has_unconfirmed_revocation
            || ring.is_some_and(|ring| ring.state.instances.values().any(is_absent)))
}

async fn outwait_leases(
    instance: &InstanceHandle,
    revocation: Revocation<'_>,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    // The ring's leaders have granted only the new catalog since it was committed.
    let ring_expiration = {
        let env = &instance.borrow().env;
        catalog_lease::expiration(env, env.now.mono)
    };
    let online = broadcast::online_peers(instance);
    let lagging = broadcast::lagging_instances(instance, revocation.index, &online, deadline).await;
    let requests = {
        let state = instance.borrow();
        if state.replicas.cluster_format() < SINCE || basalt_runtime::canary!(IgnoreCatalogLeases) {
            return Ok(());
        }
        let ring = state.replicas.ring.as_ref().filter(|ring| ring.applied >= revocation.index);
        let ring = ring.ok_or_else(|| unconfirmed("this instance has not received it"))?;
        let mut confirmed = &online - &lagging;
        confirmed.insert(state.env.instance_id());
        fence_requests(&ring.state, &confirmed, revocation.groups)
    };
    if requests.is_empty() {
        return Ok(());
    }
    basalt_runtime::sometimes!("schema: a revocation outwaits an instance");
    let outwait = async |request: &FenceRequest| match request.group {
        GroupId::RING => {
            // The request can only shorten the wait, so the ring may lose its quorum meanwhile.
            let expiration = fence(instance, request, ring_expiration).await;
            let expiration = expiration.unwrap_or(ring_expiration);
            sleep_until(instance, expiration.min(ring_expiration)).await;
            None
        }
        group => match fence(instance, request, fence_deadline(instance, group)).await {
            Some(expiration) => {
                sleep_until(instance, expiration).await;
                None
            }
            None => Some(group),
        },
    };
    let failed =
        wait::unless_interrupted(interrupt, wait::join(requests.iter().map(outwait))).await;
    let failed =
        failed.ok_or_else(|| unconfirmed("the wait for other instances was interrupted"))?;
    let state = instance.borrow();
    let names = failed.into_iter().flatten().filter_map(|id| state.replicas.replica_set_name(id));
    let names: Vec<String> = names.map(|name| format!("\"{name}\"")).collect();
    match &names[..] {
        [] => Ok(()),
        [name] => Err(unconfirmed(&format!("replica set {name} has not confirmed it"))),
        _ => Err(unconfirmed(&format!("replica sets {} have not confirmed it", names.join(", ")))),
    }
}

/// Returns a request for each group that can grant a lease to an instance that is in `groups` and
/// has not `confirmed` the catalog of `ring`.
fn fence_requests(
    ring: &RingState,
    confirmed: &BTreeSet<InstanceId>,
    groups: Option<&[GroupId]>,
) -> Vec<FenceRequest> {
    let is_unconfirmed = |member: &&Instance| {
        !confirmed.contains(&member.id)
            && member.current.state != InstanceState::Expelled
            && !ring.is_replicaset_expelled(member.replicaset)
            && groups.is_none_or(|groups| groups.contains(&member.replicaset))
    };
    let mut holders: BTreeMap<GroupId, Vec<InstanceId>> = BTreeMap::new();
    for member in ring.instances.values().filter(is_unconfirmed) {
        holders.entry(GroupId::RING).or_default().push(member.id);
        if !ring.is_arbiter(member) {
            holders.entry(member.replicaset).or_default().push(member.id);
        }
    }
    let version = ring.catalog.version;
    holders.into_iter().map(|(group, holders)| FenceRequest { group, version, holders }).collect()
}

fn fence_deadline(instance: &InstanceHandle, group: GroupId) -> Mono {
    let state = instance.borrow();
    let divisor = if state.replicas.is_down(group) { DOWN_TIMEOUT_DIVISOR } else { 1 };
    state.env.now.mono + state.env.config.times.leader_wait_timeout / divisor
}

/// Has the leader of its group execute `request`. Returns the time by which the group's earlier
/// grants have expired, or `None` if no leader has answered by `deadline`.
async fn fence(instance: &InstanceHandle, request: &FenceRequest, deadline: Mono) -> Option<Mono> {
    let answered = async {
        loop {
            let kind = RequestKind::FenceCatalog(request.clone());
            match client::call_leader(instance, request.group, kind, deadline).await {
                RpcOutcome::Response(ResponseKind::Payload(payload)) => {
                    let remaining_us = format::decode(payload, "remaining time of leases").ok()?;
                    return Some(
                        instance.borrow().env.now.mono + Duration::from_micros(remaining_us),
                    );
                }
                // The response was lost, and a second fence does no harm.
                RpcOutcome::Unknown => wait::pause(instance).await,
                _ => return None,
            }
        }
    };
    // The keepalives of a leader whose disk hangs would extend the deadline indefinitely.
    let timer = instance.borrow_mut().env.deadline(deadline);
    wait::with_timeout(answered, timer).await
}

async fn sleep_until(instance: &InstanceHandle, time: Mono) {
    let remaining = time.since(instance.borrow().env.now.mono);
    wait::pause_for(instance, remaining).await;
}

fn unconfirmed(reason: &str) -> SqlError {
    basalt_runtime::sometimes!("schema: a revocation remains unconfirmed");
    let message = format!("the change is committed, but {reason}");
    SqlError::new(SqlState::TransactionResolutionUnknown, message)
        .with_detail(
            "Instances that are cut off may still use the old roles, privileges and definitions.",
        )
        .with_hint(
            "Reconnect or stop these instances. Each one applies the change when it returns.",
        )
}
