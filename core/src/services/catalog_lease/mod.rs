//! The catalog lease, which keeps an instance that is cut off from acting on roles, privileges and
//! definitions after their revocation has been acknowledged.
//!
//! An instance accepts logins and statements only while it holds the lease. It renews the lease in
//! the background, with the leader of its replica set or else with the leader of the ring. Tables
//! therefore stay available while the ring has no quorum. A grant names the catalog version that
//! the leader knows of, and takes effect once the holder has applied that version.
//!
//! A [revocation](crate::statements::ddl::revocation) that all instances confirm needs nothing
//! else. Otherwise it *fences* the two groups from which an unconfirmed instance can get a lease:
//!
//! ```text
//!   session's instance          leader of the replica set             instance that is cut off
//!   REVOKE, version 7           ◄── renew ───────────────────────────  at time t
//!                               ─── grant for version 6 ────────────►  lease until t + duration
//!   has version 7? ─────────────────────────────────────────────╳
//!   fence at version 7 ───────► logs the fence on a quorum
//!   waits ◄── remaining time ── grants only version 7 from now on
//!   success                                                            refuses statements
//! ```
//!
//! Every later leader of the replica set finds the fence in its log. The ring needs no such entry,
//! because its log has the change itself. As for a [leader's](basalt_consensus::group::lease)
//! lease, only the rates of clocks matter. See Gray and Cheriton, "Leases: An Efficient
//! Fault-Tolerant Mechanism for Distributed File Cache Consistency" (1989).

pub mod message;
pub mod state;

use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, InstanceId, SqlError, SqlResult, SqlState, format};
use basalt_cluster::topology::InstanceState;
use basalt_runtime::{Lane, Mono, PeerAddr};
use basalt_session::Interrupt;

use self::message::{FenceRequest, LeaseMessage, LeaseRequest, SINCE};
use self::state::Grants;
use crate::context::env::Env;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::{Body, ResponseKind};
use crate::foundations::phase::Phase;
use crate::services::wait;

/// The duration of a lease, in election timeouts. A lease must outlast a failover, and a revocation
/// may have to wait for all of it.
const LEASE_TIMEOUTS: u32 = 8;
/// The age of a lease, in election timeouts, from which the replica set's leader is asked for a
/// renewal. The ring's leader is asked only from twice that age, to spare it in a large cluster.
const RENEWAL_TIMEOUTS: u32 = 2;
/// The number of election timeouts for which a login waits for a lease.
const LOGIN_TIMEOUTS: u32 = 2;
/// A grantor allows for clock drift by adding the duration of a lease divided by this number.
const DRIFT_DIVISOR: u32 = 16;

fn duration(env: &Env) -> Duration {
    env.config.times.group.election_timeout() * LEASE_TIMEOUTS
}

/// Returns the time on this instance's clock by which any lease has expired that was granted up to
/// the time `granted`.
pub fn expiration(env: &Env, granted: Mono) -> Mono {
    granted + duration(env) + duration(env) / DRIFT_DIVISOR
}

/// Maintains this instance's lease, as part of housekeeping.
pub fn advance(state: &mut State) {
    let (now, waiters) = (state.env.now.mono, &mut state.catalog_lease.waiters);
    while waiters.pop_front_if(|waiter| waiter.is_abandoned()).is_some() {}
    if !state.replicas.caught_up || !matches!(state.env.phase, Phase::Running | Phase::ShuttingDown)
    {
        return;
    }
    if state.replicas.cluster_format() < SINCE || basalt_runtime::canary!(IgnoreCatalogLeases) {
        // The leaders may run the previous release, which grants no leases.
        state.catalog_lease.until = Mono::NEVER;
    } else {
        // The first lease of an upgraded cluster starts with the finalization.
        state.catalog_lease.until = state.catalog_lease.until.min(now + duration(&state.env));
        track_leadership(state);
        renew_if_due(state);
    }
    state.catalog_lease.settle(now, state.replicas.catalog_version());
}

/// Starts or ends the record of grants for each group, and lets the fence of a replica set that
/// this instance leads hold back its statements.
fn track_leadership(state: &mut State) {
    let State { catalog_lease: lease, replicas, env, .. } = state;
    let new = |_| Grants { since: env.now.mono, latest: Default::default() };
    lease.ring_grants.set_term(replicas.ring_leader_term(), new);
    let led = replicas.shard.as_ref().filter(|shard| shard.group.is_leader());
    lease.shard_grants.set_term(led.map(|shard| shard.group.term()), new);
    if let Some(shard) = led {
        replicas.catalog_clock.observe(shard.catalog_fence);
    }
}

fn renew_if_due(state: &mut State) {
    let (now, timing) = (state.env.now.mono, state.env.config.times.group);
    let renewal_age = timing.election_timeout() * RENEWAL_TIMEOUTS;
    let age = duration(&state.env).saturating_sub(state.catalog_lease.until.since(now));
    if age < renewal_age || now < state.catalog_lease.next_request {
        return;
    }
    let lease = &mut state.catalog_lease;
    let is_urgent = !lease.waiters.is_empty();
    lease.next_request =
        now + if is_urgent { timing.heartbeat() } else { timing.election_timeout() / 2 };
    // An arbiter is alone in its replica set, which no revocation should have to reach.
    let is_arbiter = state.replicas.is_arbiter();
    if !is_arbiter {
        request_lease(state, state.replicas.own_group());
    }
    if is_arbiter || age >= 2 * renewal_age {
        request_lease(state, GroupId::RING);
    }
}

/// Asks the leader of `group` for a lease, if one is known.
fn request_lease(state: &mut State, group: GroupId) {
    let Some(leader) = state.replicas.leader_of(group) else { return };
    let (holder, sent_at_ns) = (state.env.instance_id(), state.env.now.mono.0);
    let request = LeaseRequest { holder, boot: state.rpc.own_boot(), sent_at_ns };
    if leader != holder {
        let body = Body::CatalogLease(LeaseMessage::Request { group, request });
        state.rpc.send_to(&mut state.env, &state.replicas, leader, Lane::Fast, body);
    } else if let Some(version) = grant(state, group, holder) {
        accept(state, request, version);
    }
}

/// Handles a step of a renewal that has arrived from the address `from`.
pub fn on_message(state: &mut State, from: PeerAddr, message: LeaseMessage) {
    match message {
        LeaseMessage::Request { group, request } => {
            if let Some(version) = grant(state, group, request.holder) {
                let body = Body::CatalogLease(LeaseMessage::Grant { request, version });
                state.send(from, Lane::Fast, body);
            }
        }
        LeaseMessage::Grant { request, version } => accept(state, request, version),
    }
}

/// Records a grant to `holder`, and returns the catalog version that it requires. Returns `None` if
/// this instance cannot grant a lease for `group` now.
fn grant(state: &mut State, group: GroupId, holder: InstanceId) -> Option<CatalogVersion> {
    let now = state.env.now.mono;
    let known = state.replicas.ring.as_ref()?.state.instances.get(&holder);
    known.filter(|known| known.current.state != InstanceState::Expelled)?;
    // The version must include the fence, which this instance may just have inherited.
    track_leadership(state);
    // The ring leader has every version that exists, whatever other instances have reported.
    let is_ring = group == GroupId::RING;
    let replicas = &state.replicas;
    let version =
        if is_ring { replicas.catalog_version() } else { replicas.known_catalog_version() };
    grants_of(state, group)?.record(holder, version, now);
    Some(version)
}

/// Returns the record of the grants of `group`, if this instance serves as its leader and knows of
/// every catalog version in its log.
fn grants_of(state: &mut State, group: GroupId) -> Option<&mut Grants> {
    track_leadership(state);
    let State { catalog_lease: lease, replicas, env, .. } = state;
    let member = replicas.group(group).filter(|_| replicas.cluster_format() >= SINCE)?;
    if group == GroupId::RING {
        let is_current =
            member.may_serve(env.now.mono) && replicas.seen_ring_index() >= member.committed();
        lease.ring_grants.get_mut(member.term()).filter(|_| is_current)
    } else {
        lease.shard_grants.get_mut(member.term()).filter(|_| replicas.serves_group(env, group))
    }
}

fn accept(state: &mut State, request: LeaseRequest, version: CatalogVersion) {
    let (now, applied) = (state.env.now.mono, state.replicas.catalog_version());
    if state.rpc.own_boot() == request.boot {
        let until = Mono(request.sent_at_ns).min(now) + duration(&state.env);
        state.catalog_lease.accept(version, until, applied);
        state.catalog_lease.settle(now, applied);
    }
}

/// Executes a [`FenceRequest`] as the leader of its group.
pub async fn handle_fence(instance: &InstanceHandle, request: FenceRequest) -> ResponseKind {
    let FenceRequest { group, version, holders } = request;
    let (index, remaining) = {
        let state = &mut *instance.borrow_mut();
        let now = state.env.now;
        let Some(latest) =
            grants_of(state, group).map(|grants| grants.latest_before(version, &holders))
        else {
            let leader = state.replicas.leader_of(group);
            return ResponseKind::NotLeader(leader.filter(|id| *id != state.env.instance_id()));
        };
        let index = match state.replicas.shard.as_mut().filter(|_| group != GroupId::RING) {
            None => None,
            // An entry that cannot commit would hold up the reads of a degraded replica set.
            Some(shard) if shard.format() < SINCE || shard.group.refuses_writes() => {
                return ResponseKind::NotLeader(None);
            }
            Some(shard) => match shard.fence_catalog(now, version) {
                Ok(index) => Some(index),
                Err(_) => return ResponseKind::NotLeader(None),
            },
        };
        (index, expiration(&state.env, latest).since(now.mono))
    };
    let remaining_us = u64::try_from(remaining.as_micros()).unwrap_or(u64::MAX);
    let response = ResponseKind::Payload(format::encode(&remaining_us));
    wait::respond_when_committed(instance, index, response).await
}

/// Waits until this instance holds its lease, for as long as a statement waits for a leader.
///
/// # Errors
/// `57P03` if it does not by then, or the error of `interrupt`.
pub async fn wait_for_statement(instance: &InstanceHandle, interrupt: &Interrupt) -> SqlResult<()> {
    basalt_runtime::sometimes!("statement: waits for the catalog lease");
    let deadline = instance.borrow().env.leader_wait_deadline();
    let waited = wait::unless_interrupted(interrupt, wait_until(instance, deadline)).await;
    waited.unwrap_or_else(|| interrupt.check())
}

/// Waits briefly until this instance holds its lease. The client can try another instance instead.
///
/// # Errors
/// `57P03` if it does not by then.
pub async fn wait_for_login(instance: &InstanceHandle) -> SqlResult<()> {
    let deadline = {
        let env = &instance.borrow().env;
        env.now.mono + env.config.times.group.election_timeout() * LOGIN_TIMEOUTS
    };
    wait_until(instance, deadline).await
}

async fn wait_until(instance: &InstanceHandle, deadline: Mono) -> SqlResult<()> {
    loop {
        let (renewed, timer) = {
            let state = &mut *instance.borrow_mut();
            advance(state);
            let now = state.env.now.mono;
            if state.catalog_lease.is_valid(now) {
                return Ok(());
            }
            if now >= deadline || state.env.phase == Phase::Stopped {
                return Err(not_confirmed());
            }
            let lease = &mut state.catalog_lease;
            let (renewed, waiter) = state.env.spawner.completion();
            lease.waiters.push_back(waiter);
            let soon = now + state.env.config.times.group.heartbeat();
            lease.next_request = lease.next_request.min(soon);
            (renewed, state.env.deadline(deadline))
        };
        wait::with_timeout(renewed, timer).await;
    }
}

fn not_confirmed() -> SqlError {
    let message = "could not confirm that the roles and definitions on this instance are current";
    SqlError::new(SqlState::CannotConnectNow, message)
        .with_detail(
            "It lags behind the leaders of its replica set and the ring, or reaches neither.",
        )
        .with_hint("Connect to another instance. The admin socket of this one remains usable.")
}
