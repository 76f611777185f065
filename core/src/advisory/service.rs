//! Cluster-wide advisory locks (`pg_advisory_lock` and related functions).
//!
//! The ring leader is the lock server: it grants locks in queue order from an in-memory
//! [`AdvisoryTable`]. The instance that hosts a session (its home instance) counts the session's
//! locks in `AdvisoryClaims` and renews a lease on them every [`RENEWAL_INTERVAL`]:
//!
//! ```text
//!   SELECT pg_advisory_lock(1)   executing instance ──Call──► home instance ──Acquire──► ring leader
//!   COMMIT, unlock, disconnect                                home instance ──Release──► ring leader
//!   while any lock is held                                    home instance ──Renew────► ring leader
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
use basalt_session::{Interrupt, LockWait, LocksEnd};
use basalt_types::lock_tag::AdvisoryLock;

use super::lock_table::{AdvisoryTable, Taken};
use super::message::{AdvisoryRequest, Claim, Incarnation, LockCall, LockScope, Registration};
use crate::errors::no_leader;
use crate::monitor::activity;
use crate::rpc::broadcast::ask_each;
use crate::rpc::client;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait::{self, LOCK_LOOK};

/// How long the leader keeps an instance's locks after it last heard from that instance.
const LEASE: Duration = Duration::from_secs(3);
/// How long an instance may rely on its locks, measured from when it sent the last acknowledged
/// renewal. The margin to [`LEASE`] covers clock drift and the time that a terminated session takes
/// to stop.
const HOLDER_LEASE: Duration = Duration::from_millis(2_400);
/// The interval between lease renewals.
const RENEWAL: Duration = Duration::from_millis(500);
const _: () =
    assert!(4 * RENEWAL.as_millis() < HOLDER_LEASE.as_millis(), "must survive a lost renewal");
const _: () =
    assert!(HOLDER_LEASE.as_millis() * 5 <= LEASE.as_millis() * 4, "needs a drift margin");

/// The wait before the first deadlock check, like PostgreSQL's `deadlock_timeout`. Unlike in
/// PostgreSQL, the check is repeated, with exponential backoff.
const DEADLOCK_AFTER: Duration = Duration::from_secs(1);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(15);
/// How long a new leader waits for an instance to report its locks before it retries.
const RECALL_PATIENCE: Duration = Duration::from_millis(250);
/// Time offline, in microseconds, after which an instance has certainly terminated its lock-holding
/// sessions, allowing for clock skew.
const LONG_OFFLINE_US: i64 = 60_000_000;

/// Handles an advisory lock request from another instance or from this one.
pub async fn answer(me: &Shared, what: AdvisoryRequest, interrupt: &Interrupt) -> ResponseKind {
    match what {
        AdvisoryRequest::Call { pid, call, timeout_ms } => {
            let timeout = timeout_ms.map(Duration::from_millis);
            match carry_out(me, pid, call, timeout, interrupt).await {
                Ok(done) => ResponseKind::Locked(done),
                Err(error) => ResponseKind::Failed(error),
            }
        }
        AdvisoryRequest::TakeBack { pid, lock, scope } => {
            let over = me.borrow_mut().advisory.take_back(pid, lock, scope);
            release(me, over).await;
            ResponseKind::Done
        }
        AdvisoryRequest::Recall { term } => {
            let state = &mut *me.borrow_mut();
            // Ignore grants from earlier leaders that are still in flight, because the new leader
            // does not know of them and may grant the same locks to other sessions.
            let known = &mut state.advisory.registration;
            *known = (*known).max(Registration { term, number: 0 });
            ResponseKind::Claims(state.own_claims())
        }
        AdvisoryRequest::Take { of, claim, waits } => {
            match give(me, (of, claim), waits, interrupt).await {
                Ok(Some(registration)) => ResponseKind::Registered(registration),
                Ok(None) => ResponseKind::Locked(false),
                Err(declined) => declined.into(),
            }
        }
        AdvisoryRequest::Release { of, number, claims } => {
            let state = &mut *me.borrow_mut();
            match state.leads_locks().map(|table| table.release(of, number, &claims)) {
                Ok(true) => ResponseKind::Done,
                // The sender retries until the new leader has collected its locks.
                Ok(false) => ResponseKind::NotLeader(Some(state.me())),
                Err(declined) => declined.into(),
            }
        }
        AdvisoryRequest::Renew(claims) => {
            let state = &mut *me.borrow_mut();
            let now = state.now.mono;
            let instance = claims.of.instance;
            let renew = |table: &mut AdvisoryTable| {
                (table.renew(claims, now), table.registration(instance))
            };
            match state.leads_locks().map(renew) {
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

async fn carry_out(
    me: &Shared,
    pid: i32,
    call: LockCall,
    timeout: Option<Duration>,
    interrupt: &Interrupt,
) -> SqlResult<bool> {
    let over = match call {
        LockCall::Take { lock, scope, waits } => {
            return take(me, (pid, lock, scope), waits, timeout, interrupt).await;
        }
        LockCall::Release(lock) => me.borrow_mut().advisory.release(pid, lock),
        LockCall::ReleaseAll => Some(me.borrow_mut().advisory.release_all(pid)),
    };
    let had = over.is_some();
    release(me, over.unwrap_or_default()).await;
    Ok(had)
}

/// Acquires a transaction-level lock for `LOCK TABLE`. Returns `false` if the lock is not available
/// and `wait` is `NoWait`.
pub async fn take_for_transaction(
    me: &Shared,
    (pid, lock): (i32, AdvisoryLock),
    wait: LockWait,
    interrupt: &Interrupt,
) -> SqlResult<bool> {
    let (waits, timeout) = match wait {
        LockWait::NoWait => (false, None),
        LockWait::AtMost(timeout) => (true, timeout),
    };
    take(me, (pid, lock, LockScope::Transaction), waits, timeout, interrupt).await
}

/// Releases the advisory locks of session `pid` whose scope ends with the event `end`: the end of a
/// transaction or savepoint, `DISCARD`, or the end of the session.
pub async fn end(me: &Shared, pid: i32, end: LocksEnd) {
    let over = {
        let advisory = &mut me.borrow_mut().advisory;
        match end {
            _ if advisory.are_none() => return,
            LocksEnd::Transaction { behind } => advisory.go_back(pid, behind),
            LocksEnd::Discarded => advisory.release_all(pid),
            LocksEnd::Session => advisory.end_session(pid),
        }
    };
    release(me, over).await;
}

async fn take(
    me: &Shared,
    (pid, lock, scope): (i32, AdvisoryLock, LockScope),
    waits: bool,
    timeout: Option<Duration>,
    interrupt: &Interrupt,
) -> SqlResult<bool> {
    let (claim, of, until) = {
        let state = &mut *me.borrow_mut();
        if state.advisory.take_again(pid, lock, scope) {
            return Ok(true);
        }
        let now = state.now.mono;
        let claim = state.advisory.want(pid, lock, now)?;
        let until = timeout.map_or(Mono::NEVER, |timeout| now + timeout);
        if waits {
            state.begin_wait(pid, WaitEvent::AdvisoryLock, None);
        }
        (claim, state.incarnation(), until)
    };
    let wanted = Wanted { me, claim: Some(claim) };
    renew_while_any(me);
    let request = RequestKind::Advisory(AdvisoryRequest::Take { of, claim, waits });
    let asked = pin!(ask_until_answered(me, &request));
    let late = me.borrow_mut().deadline(until);
    let asked = wait::in_time(async { Some(asked.await) }, late);
    let answer = wait::unless_interrupted(interrupt, asked).await;
    interrupt.check()?;
    match answer.flatten() {
        Some(Ok(true)) => {
            // The session may have ended while its statement was running on another instance.
            let is_there = me.borrow().clients.session(pid.cast_unsigned()).is_some();
            if is_there {
                wanted.keep(scope);
            }
            Ok(is_there)
        }
        Some(refused) => refused,
        None => {
            let message = "canceling statement due to lock timeout";
            Err(SqlError::new(SqlState::LockNotAvailable, message))
        }
    }
}

/// Sends an acquire request to the ring leader, retrying across leader changes, until it is refused
/// or granted with a lease that is still valid. A grant can arrive so late that another session
/// holds the lock by then. Retries are idempotent because they carry the same claim number.
async fn ask_until_answered(me: &Shared, request: &RequestKind) -> SqlResult<bool> {
    loop {
        let (sent, deadline) = (me.borrow().now.mono, me.borrow().patience_ends());
        match client::ask_leader(me, GroupId::RING, request.clone(), deadline).await {
            Answer::Response(ResponseKind::Locked(given)) => return Ok(given),
            Answer::Response(ResponseKind::Registered(registration)) => {
                let state = &mut *me.borrow_mut();
                let is_current = state.advisory.registered(registration, sent);
                if is_current && state.now.mono < state.advisory.confirmed + HOLDER_LEASE {
                    return Ok(true);
                }
                basalt_runtime::sometimes!("advisory locks: grant arrived after its lease expired");
            }
            Answer::Response(ResponseKind::Failed(error)) => return Err(error),
            Answer::NotDone if me.borrow().leader_of(GroupId::RING).is_none() => {
                return Err(no_leader(GroupId::RING));
            }
            _ => {}
        }
        wait::pause(me).await;
    }
}

/// A guard for a claim that has been requested but not granted. Dropping it before
/// [`PendingClaim::confirm`] withdraws the claim.
struct Wanted<'a> {
    me: &'a Shared,
    claim: Option<Claim>,
}

impl Wanted<'_> {
    fn keep(mut self, scope: LockScope) {
        if let Some(claim) = self.claim.take() {
            let state = &mut *self.me.borrow_mut();
            state.advisory.answered(claim, Some(scope));
            state.waits.end(claim.pid);
        }
    }
}

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        let Some(claim) = self.claim else { return };
        // The borrow fails only while the whole instance is being dropped, when there is nothing to
        // release.
        let Ok(mut state) = self.me.try_borrow_mut() else { return };
        state.advisory.answered(claim, None);
        state.waits.end(claim.pid);
        let me = self.me.clone();
        state.spawner.spawn(async move { release(&me, vec![claim.number]).await });
    }
}

/// Notifies the ring leader that `claims` are released. This is best effort, because the next
/// renewal also releases them.
async fn release(me: &Shared, claims: Vec<u64>) {
    if claims.is_empty() {
        return;
    }
    let (request, deadline) = {
        let state = &mut *me.borrow_mut();
        let (of, number) = (state.incarnation(), state.advisory.next_number());
        (AdvisoryRequest::Release { of, number, claims }, state.now.mono + RENEWAL)
    };
    client::ask_leader(me, GroupId::RING, RequestKind::Advisory(request), deadline).await;
}

fn renew_while_any(me: &Shared) {
    let state = &mut *me.borrow_mut();
    if !std::mem::replace(&mut state.advisory.are_renewed, true) {
        state.spawner.spawn(renew(me.clone()));
    }
}

/// Renews the lease on this instance's locks until none are held or requested.
async fn renew(me: Shared) {
    loop {
        let pause = {
            let state = &mut *me.borrow_mut();
            let at = state.now.mono + RENEWAL;
            state.sleep_until(at.min(state.advisory.confirmed + HOLDER_LEASE))
        };
        pause.await;
        let (claims, sent) = {
            let state = &mut *me.borrow_mut();
            if state.advisory.are_none() {
                state.advisory.are_renewed = false;
                return;
            }
            state.end_unconfirmed();
            (state.own_claims(), state.now.mono)
        };
        let request = RequestKind::Advisory(AdvisoryRequest::Renew(claims));
        let deadline = {
            let advisory = &me.borrow().advisory;
            let has_time = advisory.confirmed + HOLDER_LEASE > sent;
            let until = if has_time { advisory.confirmed + HOLDER_LEASE } else { Mono::NEVER };
            until.min(sent + RENEWAL)
        };
        let answer = client::ask_leader(&me, GroupId::RING, request, deadline).await;
        let state = &mut *me.borrow_mut();
        match answer {
            Answer::Response(ResponseKind::Registered(registration)) => {
                // The renewal listed every held lock, so it extends the lease even under a new
                // registration.
                if registration >= state.advisory.registration {
                    state.advisory.registration = registration;
                    state.advisory.confirmed = state.advisory.confirmed.max(sent);
                }
            }
            Answer::Response(ResponseKind::Failed(_)) => state.lose_locks(),
            _ => state.end_unconfirmed(),
        }
    }
}

impl State {
    fn incarnation(&mut self) -> Incarnation {
        while self.advisory.incarnation == 0 {
            self.advisory.incarnation = u64::from_le_bytes(self.random());
        }
        Incarnation { instance: self.me(), number: self.advisory.incarnation }
    }

    fn own_claims(&mut self) -> super::message::Claims {
        let of = self.incarnation();
        self.advisory.report(of.instance)
    }

    fn end_unconfirmed(&mut self) {
        if self.now.mono >= self.advisory.confirmed + HOLDER_LEASE {
            self.lose_locks();
        }
    }

    /// Terminates every local session that holds advisory locks, because the lease on them is lost.
    fn lose_locks(&mut self) {
        for pid in self.advisory.holders() {
            basalt_runtime::sometimes!("advisory locks: session terminated after losing its lease");
            if let Some(session) = self.clients.session(pid.cast_unsigned()) {
                session.lose_locks();
            }
            self.advisory.end_session(pid);
        }
    }
}

fn lost_locks() -> SqlError {
    SqlError::new(SqlState::LockNotAvailable, "advisory locks are now held by another session")
}

// --- on the ring leader --------------------------------------------------------------------------

/// The reason that a lock request was neither granted nor refused.
enum Declined {
    /// This instance cannot act as the ring leader. Carries the presumed leader, if one is known.
    NotLeader(Option<InstanceId>),
    Deadlock,
}

impl From<Declined> for ResponseKind {
    fn from(declined: Declined) -> ResponseKind {
        match declined {
            Declined::NotLeader(leader) => ResponseKind::NotLeader(leader),
            Declined::Deadlock => ResponseKind::Failed(deadlock()),
        }
    }
}

impl State {
    /// Returns the cluster-wide lock table, after expiring leases, if this instance holds the
    /// ring's leader lease.
    fn leads_locks(&mut self) -> Result<&mut AdvisoryTable, Declined> {
        let (now, own) = (self.now.mono, self.me());
        let leader = self.leader_of(GroupId::RING).filter(|id| *id != own);
        let ring = self.ring.as_ref().filter(|ring| ring.group.may_serve(now));
        let Some(ring) = ring else { return Err(Declined::NotLeader(leader)) };
        self.advisory_table.begin_term(ring.group.term());
        self.advisory_table.expire(now, LEASE);
        Ok(&mut self.advisory_table)
    }

    /// Returns the instances that may hold locks that are not yet in the lock table.
    fn unheard(&mut self) -> Result<BTreeSet<InstanceId>, Declined> {
        self.leads_locks()?;
        let now = self.now;
        let claims = self.own_claims();
        if !self.advisory_table.knows(claims.of.instance) {
            self.advisory_table.renew(claims, now.mono);
        }
        let Some(ring) = &self.ring else { return Ok(BTreeSet::new()) };
        if now.mono >= ring.led_since + LEASE {
            return Ok(BTreeSet::new());
        }
        let long_ago = now.wall.since_2000() - LONG_OFFLINE_US;
        let may_have_some = ring.state.instances.values().filter(|instance| {
            instance.is_online() || instance.target_changed.since_2000() > long_ago
        });
        let ids = may_have_some.map(|instance| instance.id);
        Ok(ids.filter(|id| !self.advisory_table.knows(*id)).collect())
    }
}

/// Waits until the lock table contains every lock held in the cluster. After a leader change, this
/// collects the claims of the other instances.
async fn learn(me: &Shared) -> Result<(), Declined> {
    loop {
        let unheard = {
            let state = &mut *me.borrow_mut();
            let unheard = state.unheard()?;
            if unheard.is_empty() {
                return Ok(());
            }
            let is_asked = std::mem::replace(&mut state.advisory_table.is_recalling, true);
            (!is_asked).then_some(unheard)
        };
        if let Some(unheard) = unheard {
            let (term, deadline) = {
                let state = me.borrow();
                let term = state.ring.as_ref().map_or(0, |ring| ring.group.term().0);
                (term, state.now.mono + RECALL_PATIENCE)
            };
            let recall = RequestKind::Advisory(AdvisoryRequest::Recall { term });
            let answers = ask_each(me, &unheard, &recall, deadline).await;
            let state = &mut *me.borrow_mut();
            // The responses are stale after a term change, because another leader may have granted
            // locks.
            if state.ring.as_ref().is_none_or(|ring| ring.group.term().0 != term) {
                return Err(Declined::NotLeader(None));
            }
            state.advisory_table.is_recalling = false;
            let now = state.now.mono;
            let table = state.leads_locks()?;
            for answer in answers.into_values() {
                if let Answer::Response(ResponseKind::Claims(claims)) = answer {
                    table.renew(claims, now);
                }
            }
            if state.unheard()?.is_empty() {
                return Ok(());
            }
        }
        wait::pause(me).await;
    }
}

/// Grants a lock to a session, queueing behind conflicting claims if `waits` is set. Returns `None`
/// if the lock is not available and `waits` is not set.
async fn give(
    me: &Shared,
    claim: (Incarnation, Claim),
    waits: bool,
    interrupt: &Interrupt,
) -> Result<Option<Registration>, Declined> {
    learn(me).await?;
    let (given, term) = {
        let state = &mut *me.borrow_mut();
        let (now, spawner) = (state.now, state.spawner.clone());
        let table = state.leads_locks()?;
        table.meet(claim.0, now.mono);
        let times = (now.mono, now.wall.since_2000());
        match table.take(&spawner, claim, waits, times) {
            Some(Taken::Granted) => return Ok(Some(table.registration(claim.0.instance))),
            Some(Taken::Refused) => return Ok(None),
            Some(Taken::Later(given)) => (given, table.registration(claim.0.instance).term),
            None => return Err(Declined::NotLeader(None)),
        }
    };
    let pid = claim.1.pid;
    let mut given = pin!(given);
    let mut pause = DEADLOCK_AFTER;
    let mut search_at = me.borrow().now.mono + pause;
    loop {
        let look = {
            let state = &mut *me.borrow_mut();
            let at = state.now.mono + LOCK_LOOK;
            state.deadline(at)
        };
        let mut look = pin!(look);
        let ended = poll_fn(|context| match given.as_mut().poll(context) {
            Poll::Ready(given) => Poll::Ready(Some(given)),
            Poll::Pending if interrupt.reason().is_some() => Poll::Ready(Some(None)),
            Poll::Pending => look.as_mut().poll(context).map(|_| None),
        });
        match ended.await {
            Some(Some(())) => {
                let state = &mut *me.borrow_mut();
                let registration = state.leads_locks()?.registration(claim.0.instance);
                // A grant from an earlier term is void, because an intervening leader did not know
                // of it.
                let is_valid = registration.term == term;
                return is_valid.then_some(Some(registration)).ok_or(Declined::NotLeader(None));
            }
            Some(None) => return Err(Declined::NotLeader(None)),
            None => {}
        }
        me.borrow_mut().leads_locks()?;
        if me.borrow().now.mono >= search_at {
            if is_deadlocked(me, pid).await {
                return Err(Declined::Deadlock);
            }
            pause = SEARCH_PAUSE_MAX.min(2 * pause);
            search_at = me.borrow().now.mono + pause;
        }
    }
}

/// The waits-for graph: the blocking sessions of each waiting session, by process ID.
type WaitsFor = BTreeMap<i32, Vec<i32>>;

/// Returns whether session `pid` is in a deadlock and is the chosen victim.
///
/// The instances do not report their waits atomically, so the graph is collected twice. Only the
/// edges present in both rounds count, because those existed simultaneously between the rounds.
async fn is_deadlocked(me: &Shared, pid: i32) -> bool {
    let mut seen: Option<WaitsFor> = None;
    for _ in 0..2 {
        let (activity, _) = activity::ask_all(me).await;
        let mut waits = activity.blocking_pids();
        if let Some(before) = seen {
            waits.retain(|who, blockers| before.get(who) == Some(blockers));
        }
        // The victim must be waiting for an advisory lock. Row lock waiters are aborted by the row
        // lock deadlock detector.
        let gives_in = |who: &i32| activity.advisory.iter().any(|claim| claim.waits(*who));
        if cycle(&waits, pid).into_iter().filter(gives_in).max() != Some(pid) {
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
