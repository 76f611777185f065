//! The advisory locks held by this instance's sessions.
//!
//! Locks are reentrant: a session holds a lock until it has released it as many times as it
//! acquired it. Only the first acquisition and the last release are sent to the ring leader.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{InstanceId, SqlError, SqlResult, SqlState};
use basalt_runtime::Mono;
use basalt_types::lock_tag::AdvisoryLock;

use crate::transactions::advisory::message::{Claim, ClaimReport, Incarnation, Registration};

/// The maximum number of distinct locks per session. There is also a limit per instance, because
/// one renewal message lists them all.
const LOCKS_MAX: usize = 10_000;
const LOCKS_MAX_IN_ALL: usize = 100_000;

/// The lifetime of an advisory lock: until the end of the session or of the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockScope {
    Session,
    Transaction,
}

/// The held and pending advisory locks of this instance's sessions, and the state of their lease.
#[derive(Debug, Default)]
pub struct AdvisoryClaims {
    /// The random number that distinguishes this run of the instance from earlier ones
    /// ([`Incarnation::number`]), or 0 until it is first needed.
    pub(in crate::transactions::advisory) incarnation: u64,
    /// The last sequence number assigned to a lock claim or report, by which the ring leader orders
    /// this instance's messages.
    last_number: u64,
    sessions: BTreeMap<i32, BTreeMap<AdvisoryLock, HeldLock>>,
    /// The locks that each session has acquired for its current transaction, so that the end of a
    /// transaction need not visit its other locks. They may have been released since.
    in_transaction: BTreeMap<i32, BTreeSet<AdvisoryLock>>,
    /// The sequence numbers of the claims that are awaiting the leader's decision.
    pending: BTreeSet<u64>,
    /// The number of distinct locks held, summed over all sessions.
    count: usize,
    /// The latest known epoch under which the ring leader tracks this instance's advisory locks.
    pub(in crate::transactions::advisory) registration: Registration,
    /// When the last request that a ring leader acknowledged was sent. The lease is measured from
    /// this time.
    pub(in crate::transactions::advisory) lease_start: Mono,
    /// Whether the renewal task is running.
    pub(in crate::transactions::advisory) is_renewing: bool,
}

#[derive(Debug)]
struct HeldLock {
    number: u64,
    session_holds: u64,
    /// The sequence number of each acquisition by the current transaction, for comparison with a
    /// savepoint's [mark](AdvisoryClaims::mark).
    transaction_holds: Vec<u64>,
}

impl HeldLock {
    fn is_released(&self) -> bool {
        self.session_holds == 0 && self.transaction_holds.is_empty()
    }

    fn add(&mut self, scope: LockScope, at: u64) {
        match scope {
            LockScope::Session => self.session_holds += 1,
            LockScope::Transaction => self.transaction_holds.push(at),
        }
    }
}

impl AdvisoryClaims {
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.pending.is_empty()
    }

    /// Returns the number of locks that the end of the transaction of session `pid` must visit.
    #[cfg(feature = "testing")]
    pub fn transaction_lock_count(&self, pid: i32) -> usize {
        self.in_transaction.get(&pid).map_or(0, BTreeSet::len)
    }

    /// Returns the number of locks that count toward the limit of the instance.
    #[cfg(feature = "testing")]
    pub fn lock_count(&self) -> usize {
        self.count
    }

    #[cfg(feature = "testing")]
    pub fn lease_start(&self) -> Mono {
        self.lease_start
    }

    /// Adopts `registration` unless a later one is known.
    pub fn advance_registration(&mut self, registration: Registration) {
        self.registration = self.registration.max(registration);
    }

    /// Returns whether session `pid` holds a lock that outlasts its transaction.
    pub fn has_session_locks(&self, pid: i32) -> bool {
        let locks = self.sessions.get(&pid);
        locks.is_some_and(|locks| locks.values().any(|held| held.session_holds > 0))
    }

    pub fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Adds another hold with the lifetime `scope` to a lock that session `pid` already holds.
    /// Returns `false` if the session does not hold the lock.
    pub fn reacquire(&mut self, pid: i32, lock: AdvisoryLock, scope: LockScope) -> bool {
        let at = self.next_number();
        let held = self.sessions.get_mut(&pid).and_then(|locks| locks.get_mut(&lock));
        let Some(held) = held else { return false };
        held.add(scope, at);
        if scope == LockScope::Transaction {
            self.in_transaction.entry(pid).or_default().insert(lock);
        }
        true
    }

    /// Registers and returns a pending claim, to be sent to the ring leader, for a lock that
    /// session `pid` does not hold. If the instance has no other claims, a new lease starts at
    /// `now`.
    ///
    /// # Errors
    /// SQLSTATE `53200` if the session or the instance has reached its lock limit.
    pub fn request(&mut self, pid: i32, lock: AdvisoryLock, now: Mono) -> SqlResult<Claim> {
        let own = self.sessions.get(&pid).map_or(0, BTreeMap::len);
        if own >= LOCKS_MAX || self.count >= LOCKS_MAX_IN_ALL {
            return Err(SqlError::new(SqlState::OutOfMemory, "out of shared memory")
                .with_detail(format!(
                    "The limit is {LOCKS_MAX} advisory locks per session and {LOCKS_MAX_IN_ALL} per instance."
                )));
        }
        if self.is_empty() {
            // Start a new lease, because no locks are held that an expired one could have
            // invalidated.
            self.lease_start = now;
        }
        let number = self.next_number();
        self.pending.insert(number);
        Ok(Claim { number, pid, lock })
    }

    /// Resolves a pending claim: records it as held with `scope`, or withdraws it if `scope` is
    /// `None`.
    pub fn resolve(&mut self, claim: Claim, scope: Option<LockScope>) {
        self.pending.remove(&claim.number);
        let Some(scope) = scope else { return };
        let held =
            HeldLock { number: claim.number, session_holds: 0, transaction_holds: Vec::new() };
        let before = self.sessions.entry(claim.pid).or_default().insert(claim.lock, held);
        self.count += usize::from(before.is_none());
        self.reacquire(claim.pid, claim.lock, scope);
    }

    /// Removes one session-level hold of session `pid` on `lock`, or all its holds for `None`.
    /// Returns the number removed from each lock. The locks stay claimed until
    /// [`AdvisoryClaims::release_unheld`], so that [`AdvisoryClaims::restore_holds`] can undo this.
    pub fn remove_holds(
        &mut self,
        pid: i32,
        lock: Option<AdvisoryLock>,
    ) -> Vec<(AdvisoryLock, u64)> {
        let Some(locks) = self.sessions.get_mut(&pid) else { return Vec::new() };
        let (selected, most) = match lock {
            Some(lock) => (locks.range_mut(lock..=lock), 1),
            None => (locks.range_mut(..), u64::MAX),
        };
        let mut removed = Vec::new();
        for (lock, held) in selected.filter(|(_, held)| held.session_holds > 0) {
            let count = held.session_holds.min(most);
            held.session_holds -= count;
            removed.push((*lock, count));
        }
        removed
    }

    /// Gives the `removed` holds back to session `pid`, unless it has lost its locks.
    pub fn restore_holds(&mut self, pid: i32, removed: &[(AdvisoryLock, u64)]) {
        for (lock, count) in removed {
            if let Some(held) = self.sessions.get_mut(&pid).and_then(|locks| locks.get_mut(lock)) {
                held.session_holds += count;
            }
        }
    }

    /// Makes the removal of the holds `removed` final. Returns the claim numbers of the locks that
    /// session `pid` no longer holds at all, which the ring leader must release.
    pub fn release_unheld(&mut self, pid: i32, removed: &[(AdvisoryLock, u64)]) -> Vec<u64> {
        removed.iter().flat_map(|(lock, _)| self.remove_if_released(pid, *lock)).collect()
    }

    /// Removes `lock` from the locks of session `pid` if it has no holds left, and then returns its
    /// claim number.
    fn remove_if_released(&mut self, pid: i32, lock: AdvisoryLock) -> Vec<u64> {
        let Some(locks) = self.sessions.get_mut(&pid) else { return Vec::new() };
        let Some(held) = locks.get(&lock).filter(|held| held.is_released()) else {
            return Vec::new();
        };
        let released = vec![held.number];
        locks.remove(&lock);
        self.count -= 1;
        if locks.is_empty() {
            self.sessions.remove(&pid);
            self.in_transaction.remove(&pid);
        }
        released
    }

    /// Releases all session-level holds of session `pid`, for `DISCARD ALL`. Returns the
    /// claim numbers of the locks that are no longer held at all, which the ring leader must
    /// release.
    pub fn release_all(&mut self, pid: i32) -> Vec<u64> {
        let removed = self.remove_holds(pid, None);
        self.release_unheld(pid, &removed)
    }

    /// Returns the current position in the order of lock acquisitions. A savepoint stores it and
    /// passes it to [`AdvisoryClaims::rollback_to_mark`] to release the locks acquired later.
    pub fn mark(&mut self) -> u64 {
        self.next_number()
    }

    /// Releases the transaction-level holds that session `pid` acquired after `mark`, or all of
    /// them if `mark` is 0. Returns the claim numbers of the locks that are no longer held at all,
    /// which the ring leader must release.
    pub fn rollback_to_mark(&mut self, pid: i32, mark: u64) -> Vec<u64> {
        let Some(mut locks) = self.in_transaction.remove(&pid) else { return Vec::new() };
        let mut released = Vec::new();
        locks.retain(|lock| {
            let held = self.sessions.get_mut(&pid).and_then(|locks| locks.get_mut(lock));
            let Some(held) = held else { return false };
            held.transaction_holds.retain(|at| *at <= mark);
            let is_kept = !held.transaction_holds.is_empty();
            released.extend(self.remove_if_released(pid, *lock));
            is_kept
        });
        if !locks.is_empty() {
            self.in_transaction.insert(pid, locks);
        }
        released
    }

    /// Undoes one acquisition of `lock` by a statement that will be retried. Returns the claim
    /// numbers of the locks that are no longer held at all, which the ring leader must release.
    pub fn undo_acquire(&mut self, pid: i32, lock: AdvisoryLock, scope: LockScope) -> Vec<u64> {
        let held = self.sessions.get_mut(&pid).and_then(|locks| locks.get_mut(&lock));
        let Some(held) = held else { return Vec::new() };
        match scope {
            LockScope::Session => held.session_holds = held.session_holds.saturating_sub(1),
            LockScope::Transaction => drop(held.transaction_holds.pop()),
        }
        self.remove_if_released(pid, lock)
    }

    /// Releases all locks of a session that has ended. Returns their claim numbers.
    pub fn end_session(&mut self, pid: i32) -> Vec<u64> {
        self.in_transaction.remove(&pid);
        let locks = self.sessions.remove(&pid).into_iter().flat_map(BTreeMap::into_values);
        let numbers: Vec<u64> = locks.map(|held| held.number).collect();
        self.count -= numbers.len();
        numbers
    }

    /// Records that a ring leader acknowledged, under `registration`, a request sent at `sent`.
    /// Returns `false` if the acknowledgment is stale because a newer registration is known.
    pub fn record_ack(&mut self, registration: Registration, sent: Mono) -> bool {
        if registration < self.registration {
            return false;
        }
        // Under a new registration the leader may not know the locks already held, so only a full
        // renewal extends their lease.
        if registration == self.registration || self.sessions.is_empty() {
            self.lease_start = self.lease_start.max(sent);
        }
        self.registration = registration;
        true
    }

    /// Returns the process IDs of the sessions that hold locks.
    pub fn holders(&self) -> Vec<i32> {
        self.sessions.keys().copied().collect()
    }

    /// Builds the report for the ring leader that lists all held and pending claims of this
    /// instance, whose ID is `instance`. Each report gets a new sequence number.
    pub fn report(&mut self, instance: InstanceId) -> ClaimReport {
        let number = self.next_number();
        let claims = self.sessions.iter().flat_map(|(pid, locks)| {
            locks.iter().map(|(lock, held)| Claim { number: held.number, pid: *pid, lock: *lock })
        });
        ClaimReport {
            incarnation: Incarnation { instance, number: self.incarnation },
            number,
            held: claims.collect(),
            pending: self.pending.iter().copied().collect(),
        }
    }
}
