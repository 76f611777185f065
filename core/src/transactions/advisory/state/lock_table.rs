//! The ring leader's table of all advisory locks in the cluster.
//!
//! The table exists only in memory. Each instance also knows its own sessions' locks and reports
//! them to a new leader, which grants no lock until every instance has reported or its lease has
//! expired.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use basalt_base::{InstanceId, Term};
use basalt_cluster::activity::AdvisoryLockStatus;
use basalt_runtime::{Completion, Mono, Resolver, Spawner};
use basalt_types::lock_tag::AdvisoryKey;

use crate::transactions::advisory::message::{Claim, ClaimReport, Incarnation, Registration};

/// The cluster-wide advisory lock table, valid for one term of the ring leader.
#[derive(Debug, Default)]
pub struct AdvisoryTable {
    /// The Raft term of the ring leader that owns this table. It is part of every [`Registration`],
    /// so that instances notice a leader change.
    term: Term,
    /// The number of times that an instance has registered with this leader, used to give each
    /// [`Registration`] a unique number.
    registrations: u64,
    instances: BTreeMap<InstanceId, InstanceLease>,
    /// Superseded incarnations, whose delayed messages must be ignored.
    old_incarnations: BTreeSet<u64>,
    locks: BTreeMap<AdvisoryKey, LockEntry>,
    /// Whether a round of collecting the instances' claims is in progress.
    pub(in crate::transactions::advisory) is_collecting: bool,
}

/// The leader's record of one instance's claims and lease.
#[derive(Debug)]
struct InstanceLease {
    incarnation: u64,
    registration: u64,
    /// The claims whose release arrived before their acquire request.
    released: BTreeSet<u64>,
    /// The highest sequence number of any claim report or release received from the instance, used
    /// to recognize delayed messages.
    latest: u64,
    last_contact: Mono,
    /// The lock key of each held or waiting claim, by sequence number.
    claims: BTreeMap<u64, AdvisoryKey>,
}

/// The holders and the wait queue of one lock key. The entry is removed when both are empty.
#[derive(Debug, Default)]
struct LockEntry {
    held: Vec<(InstanceId, Claim)>,
    waiting: VecDeque<QueuedClaim>,
}

#[derive(Debug)]
struct QueuedClaim {
    from: InstanceId,
    claim: Claim,
    /// When the wait began, in microseconds since 2000-01-01 UTC.
    since: i64,
    resolver: Resolver<()>,
}

/// The result of a request for an advisory lock.
#[derive(Debug)]
pub enum AcquireResult {
    Granted,
    Refused,
    /// The claim is queued. The completion resolves when the lock is granted, and ends without a
    /// value if the request must be retried.
    Queued(Completion<()>),
}

impl AdvisoryTable {
    /// Creates the empty table of the leader of `term`.
    pub fn new(term: Term) -> AdvisoryTable {
        AdvisoryTable { term, ..AdvisoryTable::default() }
    }

    /// Returns the epoch under which this leader tracks the locks of `instance`. Its number is 0 if
    /// the instance is not registered.
    pub fn registration(&self, instance: InstanceId) -> Registration {
        let number = self.instances.get(&instance).map_or(0, |entry| entry.registration);
        Registration { term: self.term.0, number }
    }

    pub fn is_registered(&self, instance: InstanceId) -> bool {
        self.instances.contains_key(&instance)
    }

    /// Starts tracking `owner`, one run of an instance, with no locks and a lease that begins at
    /// `now`. Does nothing if that run is already registered.
    pub fn register(&mut self, owner: Incarnation, now: Mono) {
        if self.instances.get(&owner.instance).is_none_or(|entry| entry.incarnation != owner.number)
        {
            let (held, pending) = (Vec::new(), Vec::new());
            self.renew(ClaimReport { incarnation: owner, number: 0, held, pending }, now);
        }
    }

    /// Reconciles the table with an instance's report and renews its lease. Returns the reported
    /// claims that now conflict with other sessions' locks, which the instance has therefore lost.
    pub fn renew(&mut self, claims: ClaimReport, now: Mono) -> Vec<Claim> {
        let ClaimReport {
            incarnation: Incarnation { instance, number: incarnation },
            number,
            held,
            pending,
        } = claims;
        if self.old_incarnations.contains(&incarnation) {
            return Vec::new();
        }
        if let Some(entry) =
            self.instances.get(&instance).filter(|entry| entry.incarnation != incarnation)
        {
            self.old_incarnations.insert(entry.incarnation);
            self.unregister(instance);
        }
        let registrations = &mut self.registrations;
        let entry = self.instances.entry(instance).or_insert_with(|| InstanceLease {
            incarnation,
            registration: {
                *registrations += 1;
                *registrations
            },
            released: BTreeSet::new(),
            latest: 0,
            last_contact: now,
            claims: BTreeMap::new(),
        });
        entry.last_contact = now;
        if number < entry.latest {
            return Vec::new();
        }
        entry.latest = number;
        entry.released.retain(|claim| *claim > number);
        let reported = held.iter().map(|held| held.number).chain(pending);
        let reported: BTreeSet<u64> = reported.collect();
        let is_live = |claim: &u64| *claim > number || reported.contains(claim);
        let released: Vec<u64> =
            entry.claims.keys().copied().filter(|claim| !is_live(claim)).collect();
        let new: Vec<Claim> =
            held.iter().copied().filter(|held| !entry.claims.contains_key(&held.number)).collect();
        self.remove_claims(instance, &released);
        let mut lost = Vec::new();
        for claim in new {
            let lock = self.locks.entry(claim.lock.key).or_default();
            if lock.is_blocked(claim, None) {
                lost.push(claim);
            } else {
                lock.held.push((instance, claim));
                self.index_claim(instance, claim);
            }
        }
        lost
    }

    fn index_claim(&mut self, instance: InstanceId, claim: Claim) {
        let entry = self.instances.get_mut(&instance).expect("a claim's instance is registered");
        entry.claims.insert(claim.number, claim.lock.key);
    }

    /// Grants `claim` if nothing conflicts with it. Otherwise, queues it if `waits` is set and
    /// refuses it if not. `since` is the start of the wait, in microseconds since 2000-01-01 UTC.
    /// Returns `None` if the request is stale: `owner` is not registered or the claim has already
    /// been released.
    pub fn acquire(
        &mut self,
        spawner: &Spawner,
        owner: Incarnation,
        claim: Claim,
        waits: bool,
        now: Mono,
        since: i64,
    ) -> Option<AcquireResult> {
        let entry = self.instances.get_mut(&owner.instance)?;
        if entry.incarnation != owner.number {
            return None;
        }
        entry.last_contact = now;
        if entry.released.contains(&claim.number) {
            return None;
        }
        let lock = self.locks.entry(claim.lock.key).or_default();
        if lock.held.contains(&(owner.instance, claim)) {
            return Some(AcquireResult::Granted);
        }
        // A retried request keeps its position in the queue.
        let before = lock.waiting.iter().position(|w| (w.from, w.claim) == (owner.instance, claim));
        let at = before.unwrap_or_else(|| lock.queue_position(claim));
        if before.is_none() && !lock.is_blocked(claim, Some(at)) {
            lock.held.push((owner.instance, claim));
            self.index_claim(owner.instance, claim);
            return Some(AcquireResult::Granted);
        }
        if !waits {
            return Some(AcquireResult::Refused);
        }
        let (completion, resolver) = spawner.completion();
        match before.and_then(|before| lock.waiting.get_mut(before)) {
            Some(waiting) => waiting.resolver = resolver,
            None => {
                lock.waiting
                    .insert(at, QueuedClaim { from: owner.instance, claim, since, resolver });
                self.index_claim(owner.instance, claim);
            }
        }
        Some(AcquireResult::Queued(completion))
    }

    /// Releases the claims of `owner` whose sequence numbers are in `claims`. `number` is the
    /// sequence number of the release message itself, used to recognize delayed messages. Returns
    /// `false` if the instance is not registered yet.
    pub fn release(&mut self, owner: Incarnation, number: u64, claims: &[u64]) -> bool {
        let Some(entry) = self.instances.get_mut(&owner.instance) else { return false };
        if entry.incarnation == owner.number {
            entry.latest = entry.latest.max(number);
            let early = claims.iter().filter(|claim| !entry.claims.contains_key(claim));
            entry.released.extend(early);
            self.remove_claims(owner.instance, claims);
        }
        true
    }

    /// Releases the locks of instances that have not been heard from for `lease`. Those instances
    /// have already terminated their lock-holding sessions.
    pub fn expire(&mut self, now: Mono, lease: Duration) {
        let expired = |(id, entry): (&InstanceId, &InstanceLease)| {
            (!entry.claims.is_empty() && entry.last_contact + lease <= now).then_some(*id)
        };
        let expired: Vec<InstanceId> = self.instances.iter().filter_map(expired).collect();
        for instance in expired {
            basalt_runtime::sometimes!("advisory locks: expired lease released");
            self.unregister(instance);
        }
    }

    fn unregister(&mut self, instance: InstanceId) {
        let claims = self.instances.get(&instance).map(|entry| entry.claims.keys().copied());
        let claims: Vec<u64> = claims.into_iter().flatten().collect();
        self.remove_claims(instance, &claims);
        self.instances.remove(&instance);
    }

    fn remove_claims(&mut self, instance: InstanceId, claims: &[u64]) {
        for number in claims {
            let entry = self.instances.get_mut(&instance);
            let Some(key) = entry.and_then(|entry| entry.claims.remove(number)) else { continue };
            let lock = self.locks.get_mut(&key).expect("an indexed claim is held or queued");
            lock.held.retain(|(owner, claim)| (*owner, claim.number) != (instance, *number));
            lock.waiting.retain(|w| (w.from, w.claim.number) != (instance, *number));
            lock.grant_waiters();
            assert!(
                !lock.held.is_empty() || lock.waiting.is_empty(),
                "free advisory lock has waiters"
            );
            if lock.is_free() {
                self.locks.remove(&key);
            }
        }
    }

    /// Returns all held and waiting claims with their blockers, for `pg_locks` and deadlock
    /// detection.
    pub fn list_claims(&self) -> Vec<AdvisoryLockStatus> {
        let mut shown = Vec::new();
        for lock in self.locks.values() {
            let held = lock.held.iter().map(|(_, claim)| (*claim, None));
            let waiting = lock.waiting.iter().map(|w| (w.claim, Some(w.since)));
            let all: Vec<(Claim, Option<i64>)> = held.chain(waiting).collect();
            for (at, (claim, waits_since)) in all.iter().enumerate() {
                let excluded = |(other, _): &&(Claim, Option<i64>)| other.conflicts_with(*claim);
                let before = if waits_since.is_some() { at } else { 0 };
                let blockers = all[..before].iter().filter(excluded).map(|(other, _)| other.pid);
                let (Claim { pid, lock, .. }, blockers) = (*claim, blockers.collect());
                shown.push(AdvisoryLockStatus { pid, lock, waits_since: *waits_since, blockers });
            }
        }
        shown
    }
}

impl Claim {
    /// Returns whether this claim blocks `other`. Claims of the same session never conflict.
    fn conflicts_with(self, other: Claim) -> bool {
        self.pid != other.pid && self.lock.conflicts_with(other.lock)
    }
}

impl LockEntry {
    fn is_free(&self) -> bool {
        self.held.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether `claim` conflicts with a holder, or with a waiter ahead of the queue
    /// position `at`. If `at` is `None`, only holders are considered.
    fn is_blocked(&self, claim: Claim, at: Option<usize>) -> bool {
        let before = self.waiting.iter().take(at.unwrap_or(0)).map(|waiting| waiting.claim);
        self.held
            .iter()
            .map(|(_, held)| *held)
            .chain(before)
            .any(|other| other.conflicts_with(claim))
    }

    /// Returns the queue position for a new claim: the end, or ahead of the first waiter that the
    /// claim's own session blocks, which would otherwise deadlock.
    fn queue_position(&self, claim: Claim) -> usize {
        let own = self.held.iter().map(|(_, held)| *held).filter(|held| held.pid == claim.pid);
        let own: Vec<Claim> = own.collect();
        let is_blocked_by_own = |w: &QueuedClaim| own.iter().any(|own| own.conflicts_with(w.claim));
        self.waiting.iter().position(is_blocked_by_own).unwrap_or(self.waiting.len())
    }

    /// Grants the lock, in queue order, to every waiter that conflicts with no holder or earlier
    /// waiter.
    fn grant_waiters(&mut self) {
        let mut at = 0;
        while let Some(next) = self.waiting.get(at) {
            if self.is_blocked(next.claim, Some(at)) {
                at += 1;
                continue;
            }
            if let Some(QueuedClaim { from, claim, resolver, .. }) = self.waiting.remove(at) {
                self.held.push((from, claim));
                resolver.resolve(());
            }
        }
    }
}
