//! Graceful shutdown of an instance, and permanent removal (expulsion) of instances and replica
//! sets.
//!
//! ```text
//!   SIGTERM ─► not ready, no new clients ─► each session closes after its transaction
//!           ─► a replica waits for the transactions of other instances ─► transfer ─► stop
//! ```
//! The instance remains an ordinary member until the transfer. If it announced its departure
//! earlier, the governor would mark it Offline, and leaders would abort its sessions' transactions.

use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_cluster::RingEntry;
use basalt_cluster::governor::Removal;
use basalt_cluster::topology::{FailureDomain, Instance, ReplicasetState};
use basalt_consensus::group::Group;
use basalt_runtime::{Lane, Mono, PeerAddr, StopReason};
use basalt_shard::ShardReplica;

use super::resignation;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::replicas::ring_replica::RingReplica;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors;
use crate::foundations::message::{Body, RequestKind, ResponseKind};
use crate::foundations::phase::Phase;
use crate::services::notify;
use crate::services::rpc::broadcast::broadcast;
use crate::services::rpc::client;
use crate::services::wait;

/// How long a drained instance waits for leadership transfers and the requests of other instances.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after the drain at which requests stop waiting for the log. The rest of
/// [`SHUTDOWN_TIMEOUT`] is left for sending their errors.
const INTERRUPT_AFTER: Duration = Duration::from_millis(2500);
/// How long a former leader keeps redirecting requests while the ring does not name its successor.
const REDIRECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an expelled instance waits for its sessions to close.
const EXPEL_TIMEOUT: Duration = Duration::from_millis(500);
/// The time in which another instance of the process must list its sessions, unless it has exited.
const NEIGHBOR_TIMEOUT: Duration = Duration::from_millis(250);

/// Shuts down gracefully, and then stops the instance.
pub async fn shut_down(instance: InstanceHandle) {
    let deadline = {
        let state = &mut *instance.borrow_mut();
        if state.env.phase != Phase::Running {
            return state.env.stop(StopReason::Shutdown);
        }
        if state.clients.is_draining() {
            return;
        }
        tracing::info!(sessions = state.clients.count(), "shutting down: draining sessions");
        state.clients.begin_drain();
        // Report at once, so that `basalt status` shows even a short drain.
        state.membership.report_now(&state.env);
        state.env.now.mono + state.env.config.times.drain_timeout
    };
    drain_sessions(&instance, deadline).await;
    let holds_readers =
        |state: &State| state.replicas.is_following(&state.env) && state.transactions.count() > 0;
    while holds_readers(&instance.borrow()) && instance.borrow().env.now.mono < deadline {
        wait::pause(&instance).await;
    }
    let (term, time_left, followers_known_at) = {
        let state = instance.borrow();
        // A leader resets its followers' activity flags once per election timeout, so allow time
        // for their next responses before treating them as unreachable.
        let (times, now) = (&state.env.config.times.group, state.env.now.mono);
        let ticks = u32::try_from(times.election_ticks + times.heartbeat_ticks);
        let followers_known_at = now + times.tick * ticks.unwrap_or(u32::MAX);
        (state.replicas.leading_term(), deadline.since(now), followers_known_at)
    };
    if let Ok(term) = term {
        let is_ready = |state: &State| {
            let Some(shard) = &state.replicas.shard else { return true };
            shard.group.successor().is_some()
                || !has_other_voters(&state.env, &shard.group)
                || state.env.now.mono >= followers_known_at
        };
        resignation::drain_transactions(&instance, term, time_left, is_ready).await;
    }
    // An instance that has been expelled or found damaged in the meantime stops by itself.
    if instance.borrow().env.phase == Phase::Running {
        leave(&instance, followers_known_at).await;
    }
}

/// Waits until the sessions of this process have closed, and terminates those of this instance that
/// are still open at `deadline`.
async fn drain_sessions(instance: &InstanceHandle, deadline: Mono) {
    while instance.borrow().env.now.mono < deadline {
        let has_sessions = instance.borrow().clients.count() > 0;
        if !has_sessions && !neighbors_have_sessions(instance).await {
            return;
        }
        wait::pause(instance).await;
    }
    let clients = &instance.borrow().clients;
    if clients.count() > 0 {
        tracing::warn!(sessions = clients.count(), "the drain has timed out: terminating sessions");
        clients.shutdown();
    }
}

/// Returns whether another instance of this process still has a session. They all stop together,
/// and its transaction may yet need this instance's rows or vote.
async fn neighbors_have_sessions(instance: &InstanceHandle) -> bool {
    let (neighbors, deadline) = {
        let state = instance.borrow();
        let process = state.env.config.failure_domain.get(FailureDomain::PROCESS);
        let (Some(process), Some(ring)) = (process, &state.replicas.ring) else { return false };
        let is_neighbor = |other: &&Instance| {
            other.id != state.env.instance_id()
                && other.is_online()
                && other.failure_domain.process() == Some(process)
        };
        let neighbors = ring.state.instances.values().filter(is_neighbor).map(|other| other.id);
        (neighbors.collect(), state.env.now.mono + NEIGHBOR_TIMEOUT)
    };
    let outcomes = broadcast(instance, &neighbors, &RequestKind::Activity, deadline).await;
    outcomes.values().any(|outcome| match outcome {
        RpcOutcome::Response(ResponseKind::Activity(activity)) => !activity.backends.is_empty(),
        _ => false,
    })
}

/// Transfers leadership, lets pending responses go out, and then stops the instance. A follower
/// that seems inactive may still become a successor until `followers_known_at`.
async fn leave(instance: &InstanceHandle, followers_known_at: Mono) {
    tracing::info!("shutting down: transferring leadership");
    instance.borrow_mut().env.phase = Phase::ShuttingDown;
    let began = instance.borrow().env.now.mono;
    loop {
        let pause = {
            let state = &mut *instance.borrow_mut();
            state.report_if_due();
            let now = state.env.now.mono;
            let leads_no_group =
                !transfer_all_leadership(&state.env, &mut state.replicas, now < followers_known_at);
            let is_drained = leads_no_group
                && state.replicas.shard.as_ref().is_none_or(|s| s.uncommitted_index().is_none());
            if now >= began + INTERRUPT_AFTER {
                state.replicas.ring.iter_mut().for_each(RingReplica::stop_waiting);
                state.replicas.shard.iter_mut().for_each(ShardReplica::stop_waiting);
            }
            let late = now >= began + SHUTDOWN_TIMEOUT;
            // A participant that misses an outcome keeps its rows locked for the in-doubt timeout.
            let idle = state.clients.count() == 0
                && state.rpc.inflight.is_idle()
                && !state.rpc.outcomes.has_pending_commits()
                && (now >= began + REDIRECT_TIMEOUT || !is_successor_unannounced(state));
            // Services stop last, because the requests in progress may need them.
            if is_drained && idle {
                state.plugins.close();
            }
            if (is_drained && idle && state.plugins.is_empty()) || late {
                break;
            }
            let at = state.env.now.mono + state.env.config.times.group.tick;
            state.env.sleep_until(at)
        };
        pause.await;
    }
    notify::withdraw(instance).await;
    super::shutdown_file::write(instance).await;
    instance.borrow_mut().env.stop(StopReason::Shutdown);
}

/// Returns whether the ring still names this instance as the leader of its replica set, although
/// another one leads. Requests then still arrive, and their outcome would be unknown after an exit.
fn is_successor_unannounced(state: &State) -> bool {
    let (own_id, group) = (state.env.instance_id(), state.replicas.own_group());
    let set = state.replicas.ring.as_ref().and_then(|ring| ring.state.replicasets.get(&group));
    set.is_some_and(|set| set.current_master == Some(own_id))
        && state.replicas.leader_of(group) != Some(own_id)
}

/// Handles the notice that the instance `id` was expelled, which stops this instance if it is that
/// one. `instance` is the handle of `state`.
pub fn on_expelled(instance: &InstanceHandle, state: &mut State, id: InstanceId) {
    let runs = matches!(state.env.phase, Phase::Running | Phase::ShuttingDown);
    if id == state.env.instance_id()
        && runs
        && !std::mem::replace(&mut state.membership.is_expelled, true)
    {
        state.env.phase = Phase::ShuttingDown;
        state.env.spawner.spawn(stop_expelled(instance.clone()));
    }
}

/// Stops an expelled instance, after terminating its sessions with SQLSTATE `57P01`.
async fn stop_expelled(instance: InstanceHandle) {
    let late = instance.borrow().env.now.mono + EXPEL_TIMEOUT;
    while instance.borrow().clients.count() > 0 && instance.borrow().env.now.mono < late {
        instance.borrow().clients.shutdown();
        wait::pause(&instance).await;
    }
    instance.borrow_mut().env.stop(StopReason::Expelled);
}

/// Handles an operator's request to expel the instance `uuid`, and sends the outcome to `from`
/// under the request ID `request`. `force` is as in [`RingEntry::Expel`] and [`Removal`].
pub async fn expel(
    instance: InstanceHandle,
    from: PeerAddr,
    request: u64,
    uuid: uuid::Uuid,
    force: bool,
) {
    let outcome = expel_instance(&instance, uuid, force).await;
    let body = Body::CommandReply { request, outcome };
    instance.borrow_mut().send(from, Lane::Fast, body);
}

/// Handles an operator's request to drain and expel the replica set `name`. Replies to `from`,
/// under the request ID `request`, once draining has started or has been refused. With `force`, it
/// starts even if the other replica sets have no room for the rows.
pub async fn expel_replicaset(
    instance: InstanceHandle,
    from: PeerAddr,
    request: u64,
    name: String,
    force: bool,
) {
    let outcome = drain_replicaset(&instance, &name, force).await;
    instance.borrow_mut().send(from, Lane::Fast, Body::CommandReply { request, outcome });
}

async fn drain_replicaset(instance: &InstanceHandle, name: &str, force: bool) -> SqlResult<String> {
    let (id, has_ended) = {
        let state = instance.borrow();
        let mut sets = state.replicas.ring.iter().flat_map(|ring| ring.state.replicasets.values());
        let Some(set) = sets.find(|set| set.name == name) else {
            let message = format!("no replica set has the name \"{name}\"");
            return Err(SqlError::new(SqlState::UndefinedObject, message)
                .with_hint("Run `basalt status` to list the replica sets."));
        };
        (set.id, set.state == ReplicasetState::Expelled)
    };
    if has_ended {
        return Ok(format!("replica set {name} is expelled"));
    }
    if !force {
        check_removal(instance, Removal::Replicaset { id }).await?;
    }
    apply_in_ring(instance, RingEntry::ExpelReplicaset { id }).await?;
    let wait = instance
        .borrow()
        .replicas
        .ring
        .as_ref()
        .and_then(|ring| ring.state.slots.describe_drain_wait());
    let slots = wait.map(|wait| format!(" and {wait}")).unwrap_or_default();
    Ok(format!(
        "replica set {name} is being drained; its instances stop about 20 s after its buckets have moved{slots}"
    ))
}

async fn expel_instance(
    shared: &InstanceHandle,
    uuid: uuid::Uuid,
    force: bool,
) -> SqlResult<String> {
    let (id, name) = {
        let state = shared.borrow();
        let known = state.replicas.ring.iter().flat_map(|r| r.state.instances.values());
        let Some(instance) = known.into_iter().find(|i| i.uuid == uuid) else {
            let message = format!("no instance has the uuid {uuid}");
            return Err(SqlError::new(SqlState::UndefinedObject, message)
                .with_hint("Query _pico_instance to list the instances."));
        };
        (instance.id, instance.name.clone())
    };
    check_removal(shared, Removal::Instance { id, force }).await?;
    let at = shared.borrow().env.now.wall;
    apply_in_ring(shared, RingEntry::Expel { id, force, at }).await?;
    Ok(describe_expulsion(&shared.borrow().replicas, uuid, &name))
}

/// Asks the ring leader whether `removal` can finish.
async fn check_removal(instance: &InstanceHandle, removal: Removal) -> SqlResult<()> {
    let deadline = instance.borrow().env.leader_wait_deadline();
    let request = RequestKind::CheckRemoval(removal);
    match client::call_leader(instance, GroupId::RING, request, deadline).await {
        RpcOutcome::Response(ResponseKind::Done) => Ok(()),
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        _ => Err(no_ring_leader()),
    }
}

fn no_ring_leader() -> SqlError {
    let message = "the ring has no leader: a majority of its voters is unreachable";
    SqlError::new(SqlState::CannotConnectNow, message)
}

/// Proposes `entry` to the ring and waits until this instance has applied it.
pub async fn apply_in_ring(instance: &InstanceHandle, entry: RingEntry) -> SqlResult<()> {
    let (entry, deadline) = (entry.encode(), instance.borrow().env.leader_wait_deadline());
    match client::call_leader(instance, GroupId::RING, RequestKind::Ring { entry }, deadline).await
    {
        RpcOutcome::Response(ResponseKind::Applied { index }) => {
            let reached = {
                let state = &mut *instance.borrow_mut();
                state
                    .replicas
                    .ring
                    .as_mut()
                    .map(|ring| ring.wait_applied(&state.env.spawner, index))
            };
            if let Some(reached) = reached {
                reached.await;
            }
            Ok(())
        }
        RpcOutcome::Response(ResponseKind::Failed(error)) => Err(error),
        RpcOutcome::Response(_) | RpcOutcome::Unknown => Err(errors::outcome_unknown()),
        RpcOutcome::NotExecuted => Err(no_ring_leader()),
    }
}

/// Describes the expulsion status of an instance for the operator.
fn describe_expulsion(replicas: &Replicas, uuid: uuid::Uuid, name: &str) -> String {
    let known = replicas.ring.as_ref().and_then(|ring| {
        Some((&ring.state, ring.state.instances.values().find(|i| i.uuid == uuid)?))
    });
    let status = match known {
        Some((_, instance)) if instance.is_member() => {
            "will be expelled after its replica set's buckets have moved to other replica sets"
        }
        Some((ring, instance)) if ring.is_retiring(instance.replicaset) => {
            "is expelled; it stops by itself once no other replica set needs its commit decisions"
        }
        Some((_, instance)) if instance.is_online() => {
            "is being expelled; if it is running, leave it running until it stops by itself"
        }
        _ => "is expelled",
    };
    format!("instance {name} {status}")
}

/// Starts transferring leadership of each group led by this instance to its most up-to-date
/// follower. Returns whether any such group still has a possible successor, so that the shutdown
/// should keep waiting. With `may_respond`, a voter that has not been active recently also counts
/// as a possible successor.
fn transfer_all_leadership(env: &Env, replicas: &mut Replicas, may_respond: bool) -> bool {
    let mut leads = false;
    for group in [
        replicas.ring.as_mut().map(|r| &mut r.group),
        replicas.shard.as_mut().map(|s| &mut s.group),
    ]
    .into_iter()
    .flatten()
    {
        leads |= may_respond && group.is_leader() && has_other_voters(env, group);
        if let Some(successor) = group.successor() {
            leads = true;
            group.transfer_leader(successor);
        }
    }
    leads
}

/// Returns whether `group` has a voter that could succeed this instance as its leader.
fn has_other_voters(env: &Env, group: &Group) -> bool {
    group.membership().voters.iter().any(|id| *id != env.instance_id() && !id.is_witness())
}
