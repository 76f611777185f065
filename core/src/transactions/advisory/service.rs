//! Cluster-wide advisory locks (`pg_advisory_lock` and related functions).
//!
//! The ring leader is the lock server: it grants locks in queue order from an in-memory
//! [`AdvisoryTable`]. The instance that hosts a session (its home instance) counts the session's
//! locks in `AdvisoryClaims` and renews a lease on them every [`RENEWAL_INTERVAL`]:
//!
//! ```text
//!   SELECT pg_advisory_lock(1)   home instance ──Acquire──► ring leader
//!   COMMIT, unlock, disconnect   home instance ──Release──► ring leader
//!   while any lock is held       home instance ──Renew────► ring leader
//! ```
//! Two sessions never hold conflicting locks, even after failures:
//! - An instance whose renewals go unacknowledged for [`HOLDER_LEASE`] terminates its sessions that
//!   hold locks. The leader grants those locks to other sessions only after [`LEASE`], which is
//!   longer and starts later.
//! - A new leader starts with an empty table. It collects every instance's locks before it grants
//!   any, and waits for an unresponsive instance only until that instance's lease has expired. The
//!   previous leader stopped acknowledging renewals when its own leader lease (`Group::may_serve`)
//!   expired, which was before the new leader was elected.
//!
//! Lost, delayed and duplicated messages are harmless, because claims are numbered and a renewal
//! implicitly releases every earlier claim that it omits.
//!
//! The leader runs deadlock detection once a session has waited for [`DEADLOCK_TIMEOUT`]. A cycle
//! may include waits for row locks.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError, SqlResult, SqlState};
use basalt_cluster::activity::WaitEvent;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, LockReleaseScope};
use basalt_types::lock_tag::AdvisoryLock;

use super::message::{AdvisoryRequest, Claim, Incarnation, Registration};
use super::state::AdvisoryState;
use super::state::held_locks::LockScope;
use super::state::lock_table::{AcquireResult, AdvisoryTable};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::entry::clients::state::Clients;
use crate::foundations::errors::no_leader;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::broadcast::broadcast;
use crate::services::rpc::client;
use crate::services::wait::{self, INTERRUPT_POLL_INTERVAL};
use crate::transactions::monitor::activity;

/// How long the leader keeps an instance's locks after it last heard from that instance.
const LEASE: Duration = Duration::from_secs(3);
/// How long an instance may rely on its locks, measured from when it sent the last acknowledged
/// renewal. The margin to [`LEASE`] covers clock drift and the time that a terminated session takes
/// to stop.
const HOLDER_LEASE: Duration = Duration::from_millis(2_400);
/// The interval between lease renewals.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const _: () = assert!(
    4 * RENEWAL_INTERVAL.as_millis() < HOLDER_LEASE.as_millis(),
    "must survive a lost renewal"
);
const _: () =
    assert!(HOLDER_LEASE.as_millis() * 5 <= LEASE.as_millis() * 4, "needs a drift margin");

/// The wait before the first deadlock check, like PostgreSQL's `deadlock_timeout`. Unlike in
/// PostgreSQL, the check is repeated, with exponential backoff.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(1);
const DEADLOCK_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// How long a new leader waits for an instance to report its locks before it retries.
const COLLECT_TIMEOUT: Duration = Duration::from_millis(250);
/// Time offline, in microseconds, after which an instance has certainly terminated its lock-holding
/// sessions, allowing for clock skew.
const LONG_OFFLINE_US: i64 = 60_000_000;

/// Handles an advisory lock request from another instance or from this one.
pub async fn handle_request(
    shared: &InstanceHandle,
    request: AdvisoryRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    match request {
        AdvisoryRequest::CollectClaims { term } => {
            let state = &mut *shared.borrow_mut();
            // Ignore grants from earlier leaders that are still in flight, because the new leader
            // does not know of them and may grant the same locks to other sessions.
            state.advisory.claims.advance_registration(Registration { term, number: 0 });
            ResponseKind::Claims(state.advisory.own_claims(&mut state.env))
        }
        AdvisoryRequest::Acquire { of: incarnation, claim, waits } => {
            match grant(shared, incarnation, claim, waits, interrupt).await {
                Ok(Some(registration)) => ResponseKind::Registered(registration),
                Ok(None) => ResponseKind::Locked(false),
                Err(declined) => declined.into(),
            }
        }
        AdvisoryRequest::Release { of: incarnation, number, claims } => {
            let state = &mut *shared.borrow_mut();
            match state
                .advisory
                .leader_lock_table(&state.env, &state.replicas)
                .map(|table| table.release(incarnation, number, &claims))
            {
                Ok(true) => ResponseKind::Done,
                // The sender retries until the new leader has collected its locks.
                Ok(false) => ResponseKind::NotLeader(Some(state.env.instance_id())),
                Err(declined) => declined.into(),
            }
        }
        AdvisoryRequest::Renew(claims) => {
            let state = &mut *shared.borrow_mut();
            let now = state.env.now.mono;
            let instance = claims.incarnation.instance;
            let renew = |table: &mut AdvisoryTable| {
                (table.renew(claims, now), table.registration(instance))
            };
            match state.advisory.leader_lock_table(&state.env, &state.replicas).map(renew) {
                Ok((lost, registration)) if lost.is_empty() => {
                    ResponseKind::Registered(registration)
                }
                Ok(_) => ResponseKind::Failed(lost_locks()),
                Err(declined) => declined.into(),
            }
        }
    }
}

// --- on the session's home instance --------------------------------------------------------------

/// Releases the locks of session `pid` that have no holds left after the `removed` ones.
pub async fn release_unheld(instance: &InstanceHandle, pid: i32, removed: &[(AdvisoryLock, u64)]) {
    let released = instance.borrow_mut().advisory.claims.release_unheld(pid, removed);
    release(instance, released).await;
}

/// Undoes one acquisition of `lock` by a statement of the session `pid` that will be retried.
pub async fn undo_acquire(
    instance: &InstanceHandle,
    pid: i32,
    lock: AdvisoryLock,
    scope: LockScope,
) {
    let released = instance.borrow_mut().advisory.claims.undo_acquire(pid, lock, scope);
    release(instance, released).await;
}

/// Releases the advisory locks of session `pid` whose scope ends with the event `end`: the end of a
/// transaction or savepoint, `DISCARD`, or the end of the session.
pub async fn release_on_end(instance: &InstanceHandle, pid: i32, end: LockReleaseScope) {
    let released = {
        let advisory = &mut instance.borrow_mut().advisory.claims;
        match end {
            _ if advisory.is_empty() => return,
            LockReleaseScope::Transaction { after_mark } => {
                advisory.rollback_to_mark(pid, after_mark)
            }
            LockReleaseScope::Discarded => advisory.release_all(pid),
            LockReleaseScope::Session => advisory.end_session(pid),
        }
    };
    wait::boxed(|| release(instance, released)).await;
}

/// Acquires `lock` for the session `pid` of this instance. Returns `false` if it is unavailable and
/// `waits` is not set.
///
/// # Errors
/// `40P01` for a deadlock, `55P03` after `timeout`, or `53200` if there are too many locks.
pub async fn acquire(
    instance: &InstanceHandle,
    pid: i32,
    lock: AdvisoryLock,
    scope: LockScope,
    waits: bool,
    timeout: Option<Duration>,
    interrupt: &Interrupt,
) -> SqlResult<bool> {
    let (claim, incarnation, until) = {
        let state = &mut *instance.borrow_mut();
        if state.advisory.claims.reacquire(pid, lock, scope) {
            return Ok(true);
        }
        let now = state.env.now.mono;
        let claim = state.advisory.claims.request(pid, lock, now)?;
        let until = timeout.map_or(Mono::NEVER, |timeout| now + timeout);
        if waits {
            state.begin_wait(pid, WaitEvent::AdvisoryLock, None);
        }
        (claim, state.advisory.incarnation(&mut state.env), until)
    };
    let pending = PendingClaim { instance, claim: Some(claim) };
    ensure_renewal_task(instance);
    let request = RequestKind::Advisory(AdvisoryRequest::Acquire { of: incarnation, claim, waits });
    let response = pin!(request_until_decided(instance, &request));
    let timer = instance.borrow_mut().env.deadline(until);
    let response = wait::with_timeout(async { Some(response.await) }, timer);
    let outcome = wait::unless_interrupted(interrupt, response).await;
    interrupt.check()?;
    match outcome.flatten() {
        Some(Ok(true)) => {
            pending.confirm(scope);
            Ok(true)
        }
        Some(refused) => refused,
        None => {
            let message = "canceling statement due to lock timeout";
            Err(SqlError::new(SqlState::LockNotAvailable, message))
        }
    }
}

/// Sends an acquire request to the ring leader, retrying across leader changes, until it is refused
/// (`false`) or granted with a lease that is still valid (`true`). A grant can arrive so late that
/// another session holds the lock by then. Retries are idempotent because they carry the same claim
/// number.
async fn request_until_decided(
    instance: &InstanceHandle,
    request: &RequestKind,
) -> SqlResult<bool> {
    loop {
        let (sent, deadline) =
            (instance.borrow().env.now.mono, instance.borrow().env.leader_wait_deadline());
        match client::call_leader(instance, GroupId::RING, request.clone(), deadline).await {
            RpcOutcome::Response(ResponseKind::Locked(granted)) => return Ok(granted),
            RpcOutcome::Response(ResponseKind::Registered(registration)) => {
                let state = &mut *instance.borrow_mut();
                let is_current = state.advisory.claims.record_ack(registration, sent);
                if is_current
                    && state.env.now.mono < state.advisory.claims.lease_start + HOLDER_LEASE
                    && !basalt_runtime::buggify!("advisory locks: a grant is treated as late")
                {
                    return Ok(true);
                }
                basalt_runtime::sometimes!("advisory locks: grant arrived after its lease expired");
            }
            RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
            RpcOutcome::NotExecuted
                if instance.borrow().replicas.leader_of(GroupId::RING).is_none() =>
            {
                return Err(no_leader(GroupId::RING));
            }
            _ => {}
        }
        wait::pause(instance).await;
    }
}

/// A guard for a claim that has been requested but not granted. Dropping it before
/// [`PendingClaim::confirm`] withdraws the claim.
struct PendingClaim<'a> {
    instance: &'a InstanceHandle,
    claim: Option<Claim>,
}

impl PendingClaim<'_> {
    fn confirm(mut self, scope: LockScope) {
        if let Some(claim) = self.claim.take() {
            let state = &mut *self.instance.borrow_mut();
            state.advisory.claims.resolve(claim, Some(scope));
            state.end_wait(claim.pid);
        }
    }
}

impl Drop for PendingClaim<'_> {
    fn drop(&mut self) {
        let Some(claim) = self.claim else { return };
        // The borrow fails only while the whole instance is being dropped, when there is nothing to
        // release.
        let Ok(mut state) = self.instance.try_borrow_mut() else { return };
        state.advisory.claims.resolve(claim, None);
        state.end_wait(claim.pid);
        let instance = self.instance.clone();
        state.env.spawner.spawn(async move { release(&instance, vec![claim.number]).await });
    }
}

/// Notifies the ring leader that the claims with the sequence numbers in `claims` are released.
/// This is best effort, because the next lease renewal also releases them.
async fn release(instance: &InstanceHandle, claims: Vec<u64>) {
    if claims.is_empty() {
        return;
    }
    let (request, deadline) = {
        let state = &mut *instance.borrow_mut();
        let (incarnation, number) =
            (state.advisory.incarnation(&mut state.env), state.advisory.claims.next_number());
        (
            AdvisoryRequest::Release { of: incarnation, number, claims },
            state.env.now.mono + RENEWAL_INTERVAL,
        )
    };
    client::call_leader(instance, GroupId::RING, RequestKind::Advisory(request), deadline).await;
}

fn ensure_renewal_task(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    if !std::mem::replace(&mut state.advisory.claims.is_renewing, true) {
        state.env.spawner.spawn(renew(instance.clone()));
    }
}

/// Renews the lease on this instance's locks until none are held or requested.
async fn renew(instance: InstanceHandle) {
    loop {
        let pause = {
            let state = &mut *instance.borrow_mut();
            let at = state.env.now.mono + RENEWAL_INTERVAL;
            state.env.sleep_until(at.min(state.advisory.claims.lease_start + HOLDER_LEASE))
        };
        pause.await;
        let (claims, sent) = {
            let state = &mut *instance.borrow_mut();
            if state.advisory.claims.is_empty() {
                state.advisory.claims.is_renewing = false;
                return;
            }
            state.advisory.expire_lease(&state.env, &state.clients);
            (state.advisory.own_claims(&mut state.env), state.env.now.mono)
        };
        let request = RequestKind::Advisory(AdvisoryRequest::Renew(claims));
        let deadline = {
            let advisory = &instance.borrow().advisory.claims;
            let has_time = advisory.lease_start + HOLDER_LEASE > sent;
            let until = if has_time { advisory.lease_start + HOLDER_LEASE } else { Mono::NEVER };
            until.min(sent + RENEWAL_INTERVAL)
        };
        let outcome = client::call_leader(&instance, GroupId::RING, request, deadline).await;
        let state = &mut *instance.borrow_mut();
        match outcome {
            RpcOutcome::Response(ResponseKind::Registered(registration)) => {
                // The renewal listed every held lock, so it extends the lease even under a new
                // registration.
                if registration >= state.advisory.claims.registration {
                    state.advisory.claims.registration = registration;
                    state.advisory.claims.lease_start = state.advisory.claims.lease_start.max(sent);
                }
            }
            RpcOutcome::Response(ResponseKind::Failed(_)) => {
                state.advisory.lose_locks(&state.clients)
            }
            _ => state.advisory.expire_lease(&state.env, &state.clients),
        }
    }
}

impl AdvisoryState {
    fn incarnation(&mut self, env: &mut Env) -> Incarnation {
        while self.claims.incarnation == 0 {
            self.claims.incarnation = u64::from_le_bytes(env.random());
        }
        Incarnation { instance: env.instance_id(), number: self.claims.incarnation }
    }

    fn own_claims(&mut self, env: &mut Env) -> super::message::ClaimReport {
        let incarnation = self.incarnation(env);
        self.claims.report(incarnation.instance)
    }

    fn expire_lease(&mut self, env: &Env, clients: &Clients) {
        if env.now.mono >= self.claims.lease_start + HOLDER_LEASE {
            self.lose_locks(clients);
        }
    }

    /// Terminates every local session that holds advisory locks, because the lease on them is lost.
    fn lose_locks(&mut self, clients: &Clients) {
        for pid in self.claims.holders() {
            basalt_runtime::sometimes!("advisory locks: session terminated after losing its lease");
            if let Some(session) = clients.session(pid.cast_unsigned()) {
                session.lose_locks();
            }
            self.claims.end_session(pid);
        }
    }
}

fn lost_locks() -> SqlError {
    SqlError::new(SqlState::LockNotAvailable, "advisory locks are now held by another session")
}

// --- on the ring leader --------------------------------------------------------------------------

/// The reason that a lock request was neither granted nor refused.
enum GrantError {
    /// This instance cannot act as the ring leader. Carries the presumed leader, if one is known.
    NotLeader(Option<InstanceId>),
    Deadlock,
}

impl From<GrantError> for ResponseKind {
    fn from(declined: GrantError) -> ResponseKind {
        match declined {
            GrantError::NotLeader(leader) => ResponseKind::NotLeader(leader),
            GrantError::Deadlock => ResponseKind::Failed(deadlock()),
        }
    }
}

impl AdvisoryState {
    /// Returns the cluster-wide lock table, after expiring leases, if this instance holds the
    /// ring's leader lease.
    fn leader_lock_table(
        &mut self,
        env: &Env,
        replicas: &Replicas,
    ) -> Result<&mut AdvisoryTable, GrantError> {
        let (now, own) = (env.now.mono, env.instance_id());
        let leader = replicas.leader_of(GroupId::RING).filter(|id| *id != own);
        let ring = replicas.ring.as_ref().filter(|ring| ring.group.may_serve(now));
        let table = ring.and_then(|ring| self.table.get_mut(ring.group.term()));
        let table = table.ok_or(GrantError::NotLeader(leader))?;
        table.expire(now, LEASE);
        Ok(table)
    }

    /// Returns the instances that may hold locks that are not yet in the lock table.
    fn unreported_instances(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
    ) -> Result<BTreeSet<InstanceId>, GrantError> {
        self.leader_lock_table(env, replicas)?;
        let now = env.now;
        let claims = self.own_claims(env);
        let table = self.leader_lock_table(env, replicas)?;
        if !table.is_registered(claims.incarnation.instance) {
            table.renew(claims, now.mono);
        }
        let Some(ring) = &replicas.ring else { return Ok(BTreeSet::new()) };
        if now.mono >= ring.leader_since + LEASE {
            return Ok(BTreeSet::new());
        }
        let long_ago = now.wall.since_2000() - LONG_OFFLINE_US;
        let possible_holders = ring.state.instances.values().filter(|instance| {
            instance.is_online() || instance.target_changed.since_2000() > long_ago
        });
        let mut ids: BTreeSet<InstanceId> = possible_holders.map(|instance| instance.id).collect();
        let table = self.leader_lock_table(env, replicas)?;
        ids.retain(|id| !table.is_registered(*id));
        Ok(ids)
    }
}

/// Waits until the lock table contains every lock held in the cluster. After a leader change, this
/// collects the claims of the other instances.
async fn rebuild_lock_table(instance: &InstanceHandle) -> Result<(), GrantError> {
    loop {
        let unreported = {
            let state = &mut *instance.borrow_mut();
            let unreported =
                state.advisory.unreported_instances(&mut state.env, &state.replicas)?;
            if unreported.is_empty() {
                return Ok(());
            }
            let is_collecting = std::mem::replace(
                &mut state.advisory.leader_lock_table(&state.env, &state.replicas)?.is_collecting,
                true,
            );
            (!is_collecting).then_some(unreported)
        };
        if let Some(unreported) = unreported {
            let (term, deadline) = {
                let state = instance.borrow();
                let term = state.replicas.ring_leader_term().ok_or(GrantError::NotLeader(None))?;
                (term, state.env.now.mono + COLLECT_TIMEOUT)
            };
            let recall = RequestKind::Advisory(AdvisoryRequest::CollectClaims { term: term.0 });
            let outcomes = broadcast(instance, &unreported, &recall, deadline).await;
            let state = &mut *instance.borrow_mut();
            // The responses are stale after a term change, because another leader may have granted
            // locks.
            state.advisory.table.get_mut(term).ok_or(GrantError::NotLeader(None))?.is_collecting =
                false;
            let now = state.env.now.mono;
            let table = state.advisory.leader_lock_table(&state.env, &state.replicas)?;
            for outcome in outcomes.into_values() {
                if let RpcOutcome::Response(ResponseKind::Claims(claims)) = outcome {
                    table.renew(claims, now);
                }
            }
            if state.advisory.unreported_instances(&mut state.env, &state.replicas)?.is_empty() {
                return Ok(());
            }
        }
        wait::pause(instance).await;
    }
}

/// Grants `claim` on the ring leader, queueing it behind conflicting claims if `waits` is set.
/// Returns the registration (epoch) under which `owner` holds the lock, or `None` if the lock is
/// not available and `waits` is not set.
async fn grant(
    instance: &InstanceHandle,
    owner: Incarnation,
    claim: Claim,
    waits: bool,
    interrupt: &Interrupt,
) -> Result<Option<Registration>, GrantError> {
    rebuild_lock_table(instance).await?;
    let (granted, term) = {
        let state = &mut *instance.borrow_mut();
        let (now, spawner) = (state.env.now, state.env.spawner.clone());
        let table = state.advisory.leader_lock_table(&state.env, &state.replicas)?;
        table.register(owner, now.mono);
        match table.acquire(&spawner, owner, claim, waits, now.mono, now.wall.since_2000()) {
            Some(AcquireResult::Granted) => return Ok(Some(table.registration(owner.instance))),
            Some(AcquireResult::Refused) => return Ok(None),
            Some(AcquireResult::Queued(granted)) => {
                (granted, table.registration(owner.instance).term)
            }
            None => return Err(GrantError::NotLeader(None)),
        }
    };
    let pid = claim.pid;
    let mut granted = pin!(granted);
    let mut pause = DEADLOCK_TIMEOUT;
    let mut search_at = instance.borrow().env.now.mono + pause;
    loop {
        let poll_timer = {
            let state = &mut *instance.borrow_mut();
            let at = state.env.now.mono + INTERRUPT_POLL_INTERVAL;
            state.env.deadline(at)
        };
        let mut poll_timer = pin!(poll_timer);
        let ended = poll_fn(|context| match granted.as_mut().poll(context) {
            Poll::Ready(granted) => Poll::Ready(Some(granted)),
            Poll::Pending if interrupt.reason().is_some() => Poll::Ready(Some(None)),
            Poll::Pending => poll_timer.as_mut().poll(context).map(|_| None),
        });
        match ended.await {
            Some(Some(())) => {
                let state = &mut *instance.borrow_mut();
                let registration = state
                    .advisory
                    .leader_lock_table(&state.env, &state.replicas)?
                    .registration(owner.instance);
                // A grant from an earlier term is void, because an intervening leader did not know
                // of it.
                let is_valid = registration.term == term;
                return is_valid.then_some(Some(registration)).ok_or(GrantError::NotLeader(None));
            }
            Some(None) => return Err(GrantError::NotLeader(None)),
            None => {}
        }
        {
            let state = &mut *instance.borrow_mut();
            state.advisory.leader_lock_table(&state.env, &state.replicas)?;
        }
        if instance.borrow().env.now.mono >= search_at {
            if is_deadlocked(instance, pid).await {
                return Err(GrantError::Deadlock);
            }
            pause = DEADLOCK_CHECK_INTERVAL_MAX.min(2 * pause);
            search_at = instance.borrow().env.now.mono + pause;
        }
    }
}

/// The waits-for graph: the blocking sessions of each waiting session, by process ID.
type WaitsFor = BTreeMap<i32, Vec<i32>>;

/// Returns whether session `pid` is in a deadlock and is the chosen victim.
///
/// The instances do not report their waits atomically, so the graph is collected twice. Only the
/// edges present in both rounds count, because those existed simultaneously between the rounds.
async fn is_deadlocked(instance: &InstanceHandle, pid: i32) -> bool {
    let mut seen: Option<WaitsFor> = None;
    for _ in 0..2 {
        let (activity, _) = activity::collect_from_all(instance).await;
        let mut waits = activity.blocking_pids();
        if let Some(before) = seen {
            waits.retain(|waiter, blockers| before.get(waiter) == Some(blockers));
        }
        // The victim must be waiting for an advisory lock. Row lock waiters are aborted by the row
        // lock deadlock detector.
        let is_candidate =
            |waiter: &i32| activity.advisory.iter().any(|claim| claim.is_awaited_by(*waiter));
        if cycle(&waits, pid).into_iter().filter(is_candidate).max() != Some(pid) {
            return false;
        }
        seen = Some(waits);
    }
    basalt_runtime::sometimes!("advisory locks: deadlock detected");
    true
}

/// Returns the strongly connected component of `pid` in the waits-for graph, or an empty set if
/// `pid` is not on a cycle.
fn cycle(waits: &WaitsFor, pid: i32) -> BTreeSet<i32> {
    let reached = |from: i32| {
        let (mut next, mut reached) = (vec![from], BTreeSet::new());
        while let Some(at) = next.pop() {
            let blockers = waits.get(&at).into_iter().flatten();
            next.extend(blockers.copied().filter(|blocker| reached.insert(*blocker)));
        }
        reached
    };
    reached(pid).into_iter().filter(|other| reached(*other).contains(&pid)).collect()
}

fn deadlock() -> SqlError {
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail("The requested lock is held by a session that is waiting for this session.")
}
