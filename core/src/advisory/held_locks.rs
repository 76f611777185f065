//! The advisory locks that the sessions of this instance have.
//!
//! A session may take a lock several times, and has it until it has given it up as often. The leader of the ring hears of
//! the first time and the last.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{InstanceId, SqlError, SqlResult, SqlState};
use basalt_runtime::Mono;
use basalt_types::lock_tag::AdvisoryLock;

use super::message::{Claim, Claims, Incarnation, LockScope, Registration};

/// Different locks of one session, and of all sessions of an instance: it renews them all at once.
const LOCKS_MAX: usize = 10_000;
const LOCKS_MAX_IN_ALL: usize = 100_000;

#[derive(Debug, Default)]
pub struct AdvisoryClaims {
    /// See [`Incarnation::number`].
    pub incarnation: u64,
    /// The last number given to a claim or a report.
    last: u64,
    sessions: BTreeMap<i32, BTreeMap<AdvisoryLock, Held>>,
    /// Claims that are not answered yet.
    wanted: BTreeSet<u64>,
    /// Different locks of all sessions.
    count: usize,
    /// The latest one that was heard of.
    pub registration: Registration,
    /// When the latest message was sent that a leader of the ring has answered.
    pub confirmed: Mono,
    /// They are told to the ring's leader now and then, as long as there are any.
    pub are_renewed: bool,
}

#[derive(Debug)]
struct Held {
    number: u64,
    by_session: u64,
    /// When the present transaction took it, each time: numbers to compare with a [mark](AdvisoryClaims::mark).
    by_transaction: Vec<u64>,
}

impl Held {
    fn is_over(&self) -> bool {
        self.by_session == 0 && self.by_transaction.is_empty()
    }

    fn add(&mut self, scope: LockScope, at: u64) {
        match scope {
            LockScope::Session => self.by_session += 1,
            LockScope::Transaction => self.by_transaction.push(at),
        }
    }
}

impl AdvisoryClaims {
    pub fn are_none(&self) -> bool {
        self.sessions.is_empty() && self.wanted.is_empty()
    }

    pub fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Takes a lock once more that the session has; `false` if it has it not.
    pub fn take_again(&mut self, pid: i32, lock: AdvisoryLock, scope: LockScope) -> bool {
        let at = self.next_number();
        let held = self.sessions.get_mut(&pid).and_then(|locks| locks.get_mut(&lock));
        held.map(|held| held.add(scope, at)).is_some()
    }

    /// A session wants a lock that it has not.
    ///
    /// # Errors
    /// `53200`.
    pub fn want(&mut self, pid: i32, lock: AdvisoryLock, now: Mono) -> SqlResult<Claim> {
        let own = self.sessions.get(&pid).map_or(0, BTreeMap::len);
        if own >= LOCKS_MAX || self.count >= LOCKS_MAX_IN_ALL {
            return Err(SqlError::new(SqlState::OutOfMemory, "out of shared memory")
                .with_detail(format!(
                    "A session may have {LOCKS_MAX} advisory locks, those of an instance {LOCKS_MAX_IN_ALL}."
                )));
        }
        if self.are_none() {
            // Nobody could have lost anything before.
            self.confirmed = now;
        }
        let number = self.next_number();
        self.wanted.insert(number);
        Ok(Claim { number, pid, lock })
    }

    /// What a session wanted it has; or, without a scope, it wants it no more.
    pub fn answered(&mut self, claim: Claim, scope: Option<LockScope>) {
        self.wanted.remove(&claim.number);
        let Some(scope) = scope else { return };
        let mut held = Held { number: claim.number, by_session: 0, by_transaction: Vec::new() };
        held.add(scope, self.next_number());
        let before = self.sessions.entry(claim.pid).or_default().insert(claim.lock, held);
        self.count += usize::from(before.is_none());
    }

    /// Gives up what `ends` says of each lock of a session. Gives the claims that are over.
    fn give_up(&mut self, pid: i32, mut ends: impl FnMut(&AdvisoryLock, &mut Held)) -> Vec<u64> {
        let Some(locks) = self.sessions.get_mut(&pid) else { return Vec::new() };
        locks.iter_mut().for_each(|(lock, held)| ends(lock, held));
        let over = locks.values().filter(|held| held.is_over()).map(|held| held.number).collect();
        let before = locks.len();
        locks.retain(|_, held| !held.is_over());
        self.count -= before - locks.len();
        if locks.is_empty() {
            self.sessions.remove(&pid);
        }
        over
    }

    /// `pg_advisory_unlock`. `None`: the session has not taken it for its whole length.
    pub fn release(&mut self, pid: i32, lock: AdvisoryLock) -> Option<Vec<u64>> {
        let held =
            self.sessions.get_mut(&pid)?.get_mut(&lock).filter(|held| held.by_session > 0)?;
        held.by_session -= 1;
        Some(self.give_up(pid, |_, _| ()))
    }

    /// `pg_advisory_unlock_all`.
    pub fn release_all(&mut self, pid: i32) -> Vec<u64> {
        self.give_up(pid, |_, held| held.by_session = 0)
    }

    /// Where a transaction is that may come back here.
    pub fn mark(&mut self) -> u64 {
        self.next_number()
    }

    /// What a transaction took behind a [mark](AdvisoryClaims::mark), or all of it for 0.
    pub fn go_back(&mut self, pid: i32, mark: u64) -> Vec<u64> {
        self.give_up(pid, |_, held| held.by_transaction.retain(|at| *at <= mark))
    }

    /// One that a statement has taken for nothing.
    pub fn take_back(&mut self, pid: i32, lock: AdvisoryLock, scope: LockScope) -> Vec<u64> {
        self.give_up(pid, |of, held| match scope {
            _ if *of != lock => {}
            LockScope::Session => held.by_session = held.by_session.saturating_sub(1),
            LockScope::Transaction => drop(held.by_transaction.pop()),
        })
    }

    /// A session has ended.
    pub fn end_session(&mut self, pid: i32) -> Vec<u64> {
        let locks = self.sessions.remove(&pid).into_iter().flat_map(BTreeMap::into_values);
        let numbers: Vec<u64> = locks.map(|held| held.number).collect();
        self.count -= numbers.len();
        numbers
    }

    /// A leader of the ring has answered what was sent then, and knows the locks by this registration. `false`: another one
    /// has taken over since, and the answer says nothing.
    pub fn registered(&mut self, registration: Registration, sent: Mono) -> bool {
        if registration < self.registration {
            return false;
        }
        // Under a new one the leader may lack what was had under the old one: the next renewal tells.
        if registration == self.registration || self.sessions.is_empty() {
            self.confirmed = self.confirmed.max(sent);
        }
        self.registration = registration;
        true
    }

    /// The sessions that have locks.
    pub fn holders(&self) -> Vec<i32> {
        self.sessions.keys().copied().collect()
    }

    /// All that the leader of the ring has to know.
    pub fn report(&mut self, instance: InstanceId) -> Claims {
        let number = self.next_number();
        let claims = self.sessions.iter().flat_map(|(pid, locks)| {
            locks.iter().map(|(lock, held)| Claim { number: held.number, pid: *pid, lock: *lock })
        });
        Claims {
            of: Incarnation { instance, number: self.incarnation },
            number,
            held: claims.collect(),
            wanted: self.wanted.iter().copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_if_no_other_leader_has_taken_over_since() {
        let at = |seconds: u64| Mono(seconds * 1_000_000_000);
        let of = |term, number| Registration { term, number };
        let mut claims = AdvisoryClaims::default();
        assert!(claims.registered(of(3, 1), at(1)));
        assert_eq!(claims.confirmed, at(1));
        // The next leader asks what there is: what the last one gives now, that one may have given to others.
        claims.registration = claims.registration.max(of(4, 0));
        assert!(!claims.registered(of(3, 1), at(2)));
        assert_eq!(claims.confirmed, at(1));
        assert!(claims.registered(of(4, 1), at(3)));
        assert_eq!(claims.confirmed, at(3));
        // What was had before may be lost where the instance is known by a new registration.
        let key = basalt_types::lock_tag::AdvisoryKey::of_one(1);
        let lock = AdvisoryLock { key, is_shared: false };
        let claim = claims.want(1, lock, at(3)).unwrap();
        claims.answered(claim, Some(LockScope::Session));
        assert!(claims.registered(of(4, 2), at(5)));
        assert_eq!(claims.confirmed, at(3));
        assert_eq!((claims.end_session(1), claims.count), (vec![claim.number], 0));
    }
}
