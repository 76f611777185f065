//! Advisory locks: `pg_advisory_lock` and its like, over the whole cluster.
//!
//! The leader of the ring gives them, one session after the other, out of its memory ([`advisory_table`]). The instance that
//! has a session counts what it has ([`advisory_claims`]) and tells the leader every [`RENEWAL`]:
//!
//! ```text
//!   SELECT pg_advisory_lock(1)      where it runs ──Call──► the session's instance ──Take──► the ring's leader
//!   COMMIT, unlock, disconnect                              the session's instance ──Release──► the ring's leader
//!   as long as it has any                                   the session's instance ──Renew──► the ring's leader
//! ```
//! So a lock is never two sessions', whatever breaks:
//! - An instance whose renewals are not answered for [`HOLDER_LEASE`] ends its sessions that have locks. The leader gives them to
//!   others after [`LEASE`], counted from a later moment.
//! - A new leader begins with an empty memory. It asks every instance for its locks before it gives any, and does not wait
//!   for those that are silent longer than for the end of their lease. The former leader has not answered renewals since
//!   its own lease ended ([`Group::may_serve`](crate::group::Group::may_serve)), which was before the new one was elected.
//!
//! Messages that are lost, late or doubled do no harm: claims have numbers, and what a renewal does not name is over.
//!
//! Deadlocks are looked for by the leader, where somebody has waited for [`DEADLOCK_AFTER`]: the wait may also be for a row.
//!
//! [`advisory_table`]: super::state::advisory_table
//! [`advisory_claims`]: super::state::advisory_claims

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

/// The leader keeps the locks of an instance for so long after it has heard of it.
const LEASE: Duration = Duration::from_secs(3);
/// An instance trusts in them for so long after it has sent what the leader has answered. The rest is for clocks that
/// run at different speeds, and for what a session that is ended still does.
const HOLDER_LEASE: Duration = Duration::from_millis(2_400);
const RENEWAL: Duration = Duration::from_millis(500);
const _: () =
    assert!(4 * RENEWAL.as_millis() < HOLDER_LEASE.as_millis(), "one renewal may be lost");
const _: () = assert!(HOLDER_LEASE.as_millis() * 5 <= LEASE.as_millis() * 4, "clocks differ");

/// As PostgreSQL's `deadlock_timeout`; a search that has found nothing is followed by a later one.
const DEADLOCK_AFTER: Duration = Duration::from_secs(1);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(15);
/// How long an instance may take to tell a new leader what it has, before it is asked again.
const RECALL_PATIENCE: Duration = Duration::from_millis(250);
/// Whoever has been offline for so long has ended its sessions, by any clock.
const LONG_OFFLINE_US: i64 = 60_000_000;

/// Carries out a request of another instance, or of this one.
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
            // What a leader before that one has given and is not held yet, the new one may give to others.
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
                // It is asked again, once the instance has told what it has.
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

// --- where the session is -----------------------------------------------------------------------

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

/// Takes a lock for `LOCK TABLE`, until the transaction ends.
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

/// Something of a session has ended, and its advisory locks with it.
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
            // It may have ended while its statement ran elsewhere.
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

/// Asks the leaders of the ring, one after the other, until one has decided and the lock can be kept: an answer may come so
/// late that the lock is another session's by then. The number of the claim tells that it is the same.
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
                basalt_runtime::sometimes!("advisory locks: one was given too long ago");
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

/// A claim on its way. Dropped before it is had, it is given up.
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
        // Where the instance ends as a whole, nobody waits any more.
        let Ok(mut state) = self.me.try_borrow_mut() else { return };
        state.advisory.answered(claim, None);
        state.waits.end(claim.pid);
        let me = self.me.clone();
        state.spawner.spawn(async move { release(&me, vec![claim.number]).await });
    }
}

/// Tells the leader of claims that are over. It hears of them later in any case, if it does not now.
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
                // It was told of all that is held.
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

    /// Ends the sessions that have locks.
    fn lose_locks(&mut self) {
        for pid in self.advisory.holders() {
            basalt_runtime::sometimes!("advisory locks: a session ends that cannot keep its locks");
            if let Some(session) = self.clients.session(pid.cast_unsigned()) {
                session.lose_locks();
            }
            self.advisory.end_session(pid);
        }
    }
}

fn lost_locks() -> SqlError {
    SqlError::new(SqlState::LockNotAvailable, "somebody else has these advisory locks")
}

// --- at the leader of the ring ------------------------------------------------------------------

/// Why a lock is neither given nor refused here.
enum Declined {
    /// Another instance may lead.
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
    /// The table of all locks, if this instance may give them.
    fn leads_locks(&mut self) -> Result<&mut AdvisoryTable, Declined> {
        let (now, own) = (self.now.mono, self.me());
        let leader = self.leader_of(GroupId::RING).filter(|id| *id != own);
        let ring = self.ring.as_ref().filter(|ring| ring.group.may_serve(now));
        let Some(ring) = ring else { return Err(Declined::NotLeader(leader)) };
        self.advisory_table.begin_term(ring.group.term());
        self.advisory_table.expire(now, LEASE);
        Ok(&mut self.advisory_table)
    }

    /// The instances that may have locks which the table lacks.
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

/// Waits until the table has all locks that anybody has.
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
            // Another leader may have given locks since these answers.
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

/// Gives a lock to a session, if need be after others; `None`: it is refused.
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
                // A leader in between has not known of the grant.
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

/// Whom each session waits for.
type WaitsFor = BTreeMap<i32, Vec<i32>>;

/// Whether a session waits for itself, over others, and is the one of them that gives in. The instances do not answer at
/// one moment, so they are asked twice: what is in both answers was there together between the two.
async fn is_deadlocked(me: &Shared, pid: i32) -> bool {
    let mut seen: Option<WaitsFor> = None;
    for _ in 0..2 {
        let (activity, _) = activity::ask_all(me).await;
        let mut waits = activity.blocking_pids();
        if let Some(before) = seen {
            waits.retain(|who, blockers| before.get(who) == Some(blockers));
        }
        // Those that wait for rows only are found by others.
        let gives_in = |who: &i32| activity.advisory.iter().any(|claim| claim.waits(*who));
        if cycle(&waits, pid).into_iter().filter(gives_in).max() != Some(pid) {
            return false;
        }
        seen = Some(waits);
    }
    basalt_runtime::sometimes!("advisory locks: a deadlock");
    true
}

/// The sessions that `pid` waits for and that wait for it, with itself; none if it does not wait for itself.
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
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected").with_detail(
        "Another session waits for a lock of this one, and has the lock that this one wants.",
    )
}
