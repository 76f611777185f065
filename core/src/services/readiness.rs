//! Readiness: whether the local catalog is fresh enough to serve clients, and whether the local
//! replica has caught up.
//!
//! A starting instance accepts no clients until its ring replica has reached the ring leader's
//! commit index. The ring replica can also fall behind permanently later, for example if the disk
//! has no space for a snapshot, while the data replica keeps advancing. Statements are planned with
//! the catalog of the replica set's leader, so a leader whose catalog stays stale transfers
//! leadership. So does a leader that a partition has cut off from the ring's leader, once one of its
//! followers is ahead of it in the ring log. It can neither receive schema changes nor report that
//! it leads, so other instances would keep calling its predecessor.
//!
//! An instance also reports ready only after it has caught up with its replica set. A rolling
//! restart waits for readiness, and could otherwise stop the last replica that has the data.
//! Readiness is latched: an instance that has caught up once still counts as caught up if the ring
//! is lost later.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, SqlResult, Term};
use basalt_cluster::RingState;
use basalt_runtime::Mono;
use basalt_session::Interrupt;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::replicas::ring_replica::RingReplica;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::stale_catalog;
use crate::foundations::message::{ReadIndex, RequestKind, ResponseKind};
use crate::foundations::phase::Phase;
use crate::services::rpc::{broadcast, client};
use crate::services::wait;

/// One catch-up attempt may take the leader wait timeout divided by this number.
const CATCH_UP_TIMEOUT_DIVISOR: u32 = 4;
/// The interval at which a starting instance checks whether it has caught up with its replica set.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of election timeouts within which a candidate for leadership must confirm that its
/// catalog is current.
const CANDIDATE_TIMEOUTS: u32 = 2;
/// Waits until this instance has caught up, first with the ring and then with its replica set.
///
/// Until it has caught up with the ring, the instance neither accepts clients nor executes
/// statements as a leader, because its catalog may be stale. If that takes long, it transfers
/// leadership of its replica set.
pub async fn catch_up(instance: InstanceHandle) {
    loop {
        let deadline = {
            let state = instance.borrow();
            if matches!(state.env.phase, Phase::Closing | Phase::Stopped) {
                return;
            }
            catch_up_deadline(&state.env)
        };
        let index = fetch_ring_index(&instance, deadline).await;
        if let Some(index) = index
            && wait_ring_applied(&instance, index, deadline).await
            && may_accept_clients(&mut instance.borrow_mut())
        {
            instance.borrow_mut().replicas.caught_up = true;
            tracing::info!(ring = %index, "caught up with the ring: accepting clients");
            break;
        }
        transfer_to_current_replica(&instance, index).await;
        wait::pause(&instance).await;
    }
    while !instance.borrow().is_shard_leader() {
        // The online state in the ring may stem from a previous incarnation, so check the log too.
        if instance.borrow().is_marked_online() && catch_up_with_replica_set(&instance).await {
            break;
        }
        wait::pause_for(&instance, REPLICA_POLL_INTERVAL).await;
    }
    instance.borrow_mut().replicas.replica_caught_up = true;
}

/// Returns whether an instance that has caught up with the ring may accept clients. If it lacks the
/// cluster's time, also makes the status report due to which the ring leader replies with it.
fn may_accept_clients(state: &mut State) -> bool {
    if !state.env.clock.is_agreed() {
        state.membership.report_now(&state.env);
        return false;
    }
    // The entry that names a clone would also drop the slots that its clients have created.
    if state.replicas.cluster_format() >= RingState::DETACHMENT_FORMAT
        && state.replicas.is_unnamed_clone(&state.env)
    {
        return false;
    }
    // The clients of a copy would change the data of the cluster that it was copied from.
    state.replicas.former_address(&state.env).is_none()
}

/// Fetches the commit index of this instance's replica set, and returns whether the local replica
/// applies it within one catch-up attempt.
async fn catch_up_with_replica_set(instance: &InstanceHandle) -> bool {
    let (group, deadline) = {
        let state = instance.borrow();
        (state.replicas.own_group(), catch_up_deadline(&state.env))
    };
    let request = RequestKind::ReadIndex { group };
    let RpcOutcome::Response(ResponseKind::ReadIndex(ReadIndex { index, .. })) =
        client::call_leader(instance, group, request, deadline).await
    else {
        return false;
    };
    let has_applied =
        move |state: &State| state.replicas.shard.as_ref().is_some_and(|s| s.has_applied(index));
    wait::while_blocked(instance, deadline, move |state| !has_applied(state)).await;
    has_applied(&instance.borrow())
}

/// Fetches the ring's commit index and waits until this instance has applied it. Returns the index,
/// or `None` if `deadline` passes first.
pub async fn sync_with_ring(instance: &InstanceHandle, deadline: Mono) -> Option<LogIndex> {
    let index = fetch_ring_index(instance, deadline).await?;
    wait_ring_applied(instance, index, deadline).await.then_some(index)
}

/// Waits until this instance has applied every catalog version that it has
/// [heard of](crate::context::replicas::catalog_clock::CatalogClock).
///
/// # Errors
/// `57P03` if a version does not arrive within the leader wait timeout, or the error of
/// `interrupt`.
pub async fn wait_for_known_catalog(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if !instance.borrow().replicas.is_catalog_behind() {
        return Ok(());
    }
    basalt_runtime::sometimes!("statement: waits for a catalog that another instance has reported");
    let (overdue, deadline) = {
        let state = instance.borrow();
        (
            state.env.now.mono + state.env.config.times.group.election_timeout(),
            state.env.leader_wait_deadline(),
        )
    };
    let arrived = async {
        while instance.borrow().replicas.is_catalog_behind() {
            // The entry is normally on its way, so the ring leader is asked only if it is overdue.
            if instance.borrow().env.now.mono < overdue {
                wait::for_release(instance, overdue, |state| state.replicas.is_catalog_behind())
                    .await;
                continue;
            }
            let wanted = instance.borrow().replicas.known_catalog_version();
            sync_with_ring(instance, deadline).await.ok_or_else(stale_catalog)?;
            let state = &mut *instance.borrow_mut();
            if state.replicas.catalog_version() < wanted {
                state.replicas.catalog_clock.discard(wanted);
            }
        }
        Ok(())
    };
    let result = wait::boxed(|| wait::unless_interrupted(interrupt, arrived)).await;
    result.unwrap_or_else(|| interrupt.check())
}

/// Fetches the ring's commit index from its leader. Returns `None` if there is no response by
/// `deadline`.
async fn fetch_ring_index(instance: &InstanceHandle, deadline: Mono) -> Option<LogIndex> {
    loop {
        match client::call_leader(instance, GroupId::RING, RequestKind::RingIndex, deadline).await {
            RpcOutcome::Response(ResponseKind::Applied { index }) => return Some(index),
            // The response was lost. Retrying is safe because the request is read-only.
            RpcOutcome::Unknown if instance.borrow().env.now.mono < deadline => {
                wait::pause(instance).await
            }
            _ => return None,
        }
    }
}

/// Waits until this instance has applied the ring log up to `index`. Returns `false` if `deadline`
/// passes or the instance stops first.
pub async fn wait_ring_applied(instance: &InstanceHandle, index: LogIndex, deadline: Mono) -> bool {
    loop {
        let (applied, timer) = {
            let state = &mut *instance.borrow_mut();
            if state.replicas.ring.as_ref().is_some_and(|ring| ring.applied >= index) {
                return true;
            }
            let now = state.env.now.mono;
            if state.env.phase == Phase::Stopped || now >= deadline {
                return false;
            }
            let timer = state.env.deadline(deadline.min(now + wait::INTERRUPT_POLL_INTERVAL));
            let Some(ring) = &mut state.replicas.ring else { return false };
            (ring.wait_applied(&state.env.spawner, index), timer)
        };
        wait::with_timeout(applied, timer).await;
        instance
            .borrow_mut()
            .replicas
            .ring
            .iter_mut()
            .for_each(RingReplica::remove_abandoned_waiters);
    }
}

/// Checks, as part of housekeeping, whether this leader's catalog lags behind its replica set's
/// schema or receives no changes, and if so starts a task that may transfer leadership.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let ring_leader = state.replicas.leader_of(GroupId::RING);
    let is_cut_off = ring_leader.is_none_or(|id| state.rpc.reachability.is_cut_off_from(id));
    if state.membership.check_catalog_lag(&state.env, &state.replicas, is_cut_off) {
        let task = transfer_if_catalog_stale(instance.clone());
        state.env.spawner.spawn(task);
    }
}

/// Transfers leadership of the replica set if the local ring replica cannot catch up with the
/// ring's leader or, if that is unreachable, with another replica of the replica set.
async fn transfer_if_catalog_stale(instance: InstanceHandle) {
    let deadline = catch_up_deadline(&instance.borrow().env);
    let index = match fetch_ring_index(&instance, deadline).await {
        Some(index) => Some(index),
        None => ring_index_of_candidate(&instance).await,
    };
    if let Some(index) = index {
        let deadline = catch_up_deadline(&instance.borrow().env);
        if !wait_ring_applied(&instance, index, deadline).await {
            basalt_runtime::sometimes!("catch-up: catalog lags the replica set's schema");
            transfer_to_current_replica(&instance, Some(index)).await;
        }
    }
    instance.borrow_mut().membership.end_catalog_check();
}

/// Returns the first index of the ring log that this instance lacks, if a replica that could take
/// over leadership has applied it.
async fn ring_index_of_candidate(instance: &InstanceHandle) -> Option<LogIndex> {
    let (_, candidates) = transfer_candidates(&instance.borrow().replicas)?;
    let next = LogIndex(instance.borrow().replicas.ring.as_ref()?.applied.0 + 1);
    let deadline = candidate_deadline(&instance.borrow().env);
    let lagging = broadcast::lagging_instances(instance, next, &candidates, deadline).await;
    (lagging.len() < candidates.len()).then_some(next)
}

/// Transfers leadership of the replica set to a replica that has applied the ring log up to
/// `index`, because an equally stale replica would only transfer it back. If `index` is `None`, any
/// candidate qualifies.
pub async fn transfer_to_current_replica(instance: &InstanceHandle, index: Option<LogIndex>) {
    let Some((term, candidates)) = transfer_candidates(&instance.borrow().replicas) else { return };
    let lagging = match index {
        Some(index) => {
            let deadline = candidate_deadline(&instance.borrow().env);
            broadcast::lagging_instances(instance, index, &candidates, deadline).await
        }
        None => BTreeSet::new(),
    };
    let state = &mut *instance.borrow_mut();
    let is_applied = |index| state.replicas.ring.as_ref().is_some_and(|ring| ring.applied >= index);
    if !index.is_some_and(is_applied) {
        transfer_shard_leadership(&mut state.replicas, term, &(&candidates - &lagging));
    }
}

fn candidate_deadline(env: &Env) -> Mono {
    env.now.mono + env.config.times.group.election_timeout() * CANDIDATE_TIMEOUTS
}

fn catch_up_deadline(env: &Env) -> Mono {
    env.now.mono + env.config.times.leader_wait_timeout / CATCH_UP_TIMEOUT_DIVISOR
}

/// Returns the current term and the replicas that could take over leadership, or `None` if this
/// instance does not lead its replica set.
fn transfer_candidates(replicas: &Replicas) -> Option<(Term, BTreeSet<InstanceId>)> {
    let group = &replicas.shard.as_ref().filter(|shard| shard.group.is_leader())?.group;
    Some((group.term(), group.transfer_candidates().map(|member| member.id).collect()))
}

/// Transfers leadership of the replica set to one of `to`, provided that this instance is still the
/// leader in `term`.
fn transfer_shard_leadership(replicas: &mut Replicas, term: Term, to: &BTreeSet<InstanceId>) {
    let Some(shard) = &mut replicas.shard else { return };
    if !shard.group.is_leader() || shard.group.term() != term {
        return;
    }
    if let Some(successor) = shard.group.successor_among(|id| to.contains(&id)) {
        basalt_runtime::sometimes!("catch-up: leadership transferred due to a stale catalog");
        tracing::warn!(to = %successor, "catalog is stale: transferring leadership");
        shard.group.transfer_leader(successor);
    }
}

impl State {
    fn is_marked_online(&self) -> bool {
        let own = self
            .replicas
            .ring
            .as_ref()
            .and_then(|ring| ring.state.instances.get(&self.env.instance_id()));
        own.is_some_and(|own| own.is_online() && own.current == own.target)
    }
}
