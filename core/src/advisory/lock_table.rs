//! The ring leader's table of all advisory locks in the cluster.
//!
//! The table exists only in memory. Each instance also knows its own sessions' locks and reports
//! them to a new leader, which grants no lock until every instance has reported or its lease has
//! expired.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use basalt_base::{InstanceId, Term};
use basalt_cluster::activity::AdvisoryClaim;
use basalt_runtime::{Completion, Mono, Resolver, Spawner};
use basalt_types::lock_tag::AdvisoryKey;

use super::message::{Claim, Claims, Incarnation, Registration};

/// The cluster-wide advisory lock table, valid for one term of the ring leader.
#[derive(Debug, Default)]
pub struct AdvisoryTable {
    /// The leader term for which the table is valid.
    term: Option<Term>,
    /// The number of registrations issued in this term.
    registrations: u64,
    instances: BTreeMap<InstanceId, Known>,
    /// Superseded incarnations, whose delayed messages must be ignored.
    former: BTreeSet<u64>,
    locks: BTreeMap<AdvisoryKey, Lock>,
    /// Whether a round of collecting the instances' claims is in progress.
    pub is_recalling: bool,
}

/// The leader's record of one instance's claims and lease.
#[derive(Debug)]
struct Known {
    incarnation: u64,
    registration: u64,
    /// The claims whose release arrived before their acquire request.
    released: BTreeSet<u64>,
    /// The highest sequence number of any report or release received.
    latest: u64,
    heard: Mono,
    /// The lock key of each held or waiting claim, by sequence number.
    claims: BTreeMap<u64, AdvisoryKey>,
}

/// The holders and the wait queue of one lock key. The entry is removed when both are empty.
#[derive(Debug, Default)]
struct Lock {
    held: Vec<(InstanceId, Claim)>,
    waiting: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    from: InstanceId,
    claim: Claim,
    /// When the wait began, in microseconds since 2000-01-01 UTC.
    since: i64,
    resolver: Resolver<()>,
}

/// The result of a request for an advisory lock.
#[derive(Debug)]
pub enum Taken {
    Granted,
    Refused,
    /// The claim is queued. The completion resolves when the lock is granted, and ends without a
    /// value if the request must be retried.
    Later(Completion<()>),
}

impl AdvisoryTable {
    /// Clears the table if `term` differs from the term for which it was built.
    pub fn begin_term(&mut self, term: Term) {
        if self.term != Some(term) {
            *self = AdvisoryTable { term: Some(term), ..AdvisoryTable::default() };
        }
    }

    /// Returns the registration of `instance`. Its number is 0 if the instance is not registered.
    pub fn registration(&self, instance: InstanceId) -> Registration {
        let number = self.instances.get(&instance).map_or(0, |known| known.registration);
        Registration { term: self.term.map_or(0, |term| term.0), number }
    }

    pub fn knows(&self, instance: InstanceId) -> bool {
        self.instances.contains_key(&instance)
    }

    /// Registers an incarnation with no locks, unless it is already registered.
    pub fn meet(&mut self, of: Incarnation, now: Mono) {
        if self.instances.get(&of.instance).is_none_or(|known| known.incarnation != of.number) {
            let (held, wanted) = (Vec::new(), Vec::new());
            self.renew(Claims { of, number: 0, held, wanted }, now);
        }
    }

    /// Reconciles the table with an instance's report and renews its lease. Returns the reported
    /// claims that now conflict with other sessions' locks, which the instance has therefore lost.
    pub fn renew(&mut self, claims: Claims, now: Mono) -> Vec<Claim> {
        let Claims { of: Incarnation { instance, number: incarnation }, number, held, wanted } =
            claims;
        if self.former.contains(&incarnation) {
            return Vec::new();
        }
        if let Some(known) =
            self.instances.get(&instance).filter(|known| known.incarnation != incarnation)
        {
            self.former.insert(known.incarnation);
            self.forget(instance);
        }
        let registrations = &mut self.registrations;
        let known = self.instances.entry(instance).or_insert_with(|| Known {
            incarnation,
            registration: {
                *registrations += 1;
                *registrations
            },
            released: BTreeSet::new(),
            latest: 0,
            heard: now,
            claims: BTreeMap::new(),
        });
        known.heard = now;
        if number < known.latest {
            return Vec::new();
        }
        known.latest = number;
        known.released.retain(|claim| *claim > number);
        let named = held.iter().map(|held| held.number).chain(wanted);
        let named: BTreeSet<u64> = named.collect();
        let goes_on = |claim: &u64| *claim > number || named.contains(claim);
        let over: Vec<u64> = known.claims.keys().copied().filter(|claim| !goes_on(claim)).collect();
        let new: Vec<Claim> =
            held.iter().copied().filter(|held| !known.claims.contains_key(&held.number)).collect();
        self.give_up(instance, &over);
        let mut lost = Vec::new();
        for claim in new {
            let lock = self.locks.entry(claim.lock.key).or_default();
            if lock.is_excluded(claim, None) {
                lost.push(claim);
            } else {
                lock.held.push((instance, claim));
                self.note(instance, claim);
            }
        }
        lost
    }

    fn note(&mut self, instance: InstanceId, claim: Claim) {
        if let Some(known) = self.instances.get_mut(&instance) {
            known.claims.insert(claim.number, claim.lock.key);
        }
    }

    /// Grants, refuses or queues a claim. Returns `None` if the request is stale: its incarnation
    /// is not registered or the claim has already been released.
    pub fn take(
        &mut self,
        spawner: &Spawner,
        (of, claim): (Incarnation, Claim),
        waits: bool,
        (now, since): (Mono, i64),
    ) -> Option<Taken> {
        let known = self.instances.get_mut(&of.instance)?;
        if known.incarnation != of.number {
            return None;
        }
        known.heard = now;
        if known.released.contains(&claim.number) {
            return None;
        }
        let lock = self.locks.entry(claim.lock.key).or_default();
        if lock.held.contains(&(of.instance, claim)) {
            return Some(Taken::Granted);
        }
        // A retried request keeps its position in the queue.
        let before = lock.waiting.iter().position(|w| (w.from, w.claim) == (of.instance, claim));
        let at = before.unwrap_or_else(|| lock.place_of(claim));
        if before.is_none() && !lock.is_excluded(claim, Some(at)) {
            lock.held.push((of.instance, claim));
            self.note(of.instance, claim);
            return Some(Taken::Granted);
        }
        if !waits {
            return Some(Taken::Refused);
        }
        let (completion, resolver) = spawner.completion();
        match before.and_then(|before| lock.waiting.get_mut(before)) {
            Some(waiting) => waiting.resolver = resolver,
            None => {
                lock.waiting.insert(at, Waiting { from: of.instance, claim, since, resolver });
                self.note(of.instance, claim);
            }
        }
        Some(Taken::Later(completion))
    }

    /// Releases `claims` of an instance. Returns `false` if the instance is not registered yet.
    pub fn release(&mut self, of: Incarnation, number: u64, claims: &[u64]) -> bool {
        let Some(known) = self.instances.get_mut(&of.instance) else { return false };
        if known.incarnation == of.number {
            known.latest = known.latest.max(number);
            let early = claims.iter().filter(|claim| !known.claims.contains_key(claim));
            known.released.extend(early);
            self.give_up(of.instance, claims);
        }
        true
    }

    /// Releases the locks of instances that have not been heard from for `lease`. Those instances
    /// have already terminated their lock-holding sessions.
    pub fn expire(&mut self, now: Mono, lease: Duration) {
        let late = |(id, known): (&InstanceId, &Known)| {
            (!known.claims.is_empty() && known.heard + lease <= now).then_some(*id)
        };
        let late: Vec<InstanceId> = self.instances.iter().filter_map(late).collect();
        for instance in late {
            basalt_runtime::sometimes!("advisory locks: expired lease released");
            self.forget(instance);
        }
    }

    fn forget(&mut self, instance: InstanceId) {
        let claims = self.instances.get(&instance).map(|known| known.claims.keys().copied());
        let claims: Vec<u64> = claims.into_iter().flatten().collect();
        self.give_up(instance, &claims);
        self.instances.remove(&instance);
    }

    fn give_up(&mut self, instance: InstanceId, claims: &[u64]) {
        for number in claims {
            let known = self.instances.get_mut(&instance);
            let Some(key) = known.and_then(|known| known.claims.remove(number)) else { continue };
            let Some(lock) = self.locks.get_mut(&key) else { continue };
            lock.held.retain(|(of, claim)| (*of, claim.number) != (instance, *number));
            lock.waiting.retain(|w| (w.from, w.claim.number) != (instance, *number));
            lock.hand_over();
            if lock.is_free() {
                self.locks.remove(&key);
            }
        }
    }

    /// Returns all held and waiting claims with their blockers, for `pg_locks` and deadlock
    /// detection.
    pub fn shown(&self) -> Vec<AdvisoryClaim> {
        let mut shown = Vec::new();
        for lock in self.locks.values() {
            let held = lock.held.iter().map(|(_, claim)| (*claim, None));
            let waiting = lock.waiting.iter().map(|w| (w.claim, Some(w.since)));
            let all: Vec<(Claim, Option<i64>)> = held.chain(waiting).collect();
            for (at, (claim, waits_since)) in all.iter().enumerate() {
                let excluded = |(other, _): &&(Claim, Option<i64>)| other.excludes(*claim);
                let before = if waits_since.is_some() { at } else { 0 };
                let blockers = all[..before].iter().filter(excluded).map(|(other, _)| other.pid);
                let (Claim { pid, lock, .. }, blockers) = (*claim, blockers.collect());
                shown.push(AdvisoryClaim { pid, lock, waits_since: *waits_since, blockers });
            }
        }
        shown
    }
}

impl Claim {
    /// Returns whether this claim blocks `other`. Claims of the same session never conflict.
    fn excludes(self, other: Claim) -> bool {
        self.pid != other.pid && self.lock.excludes(other.lock)
    }
}

impl Lock {
    fn is_free(&self) -> bool {
        self.held.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether `claim` conflicts with a holder, or with a waiter ahead of the queue
    /// position `at`.
    fn is_excluded(&self, claim: Claim, at: Option<usize>) -> bool {
        let before = self.waiting.iter().take(at.unwrap_or(0)).map(|waiting| waiting.claim);
        self.held.iter().map(|(_, held)| *held).chain(before).any(|other| other.excludes(claim))
    }

    /// Returns the queue position for a new claim: the end, or ahead of the first waiter that the
    /// claim's own session blocks, which would otherwise deadlock.
    fn place_of(&self, claim: Claim) -> usize {
        let own = self.held.iter().map(|(_, held)| *held).filter(|held| held.pid == claim.pid);
        let own: Vec<Claim> = own.collect();
        let waits_for_it = |w: &Waiting| own.iter().any(|own| own.excludes(w.claim));
        self.waiting.iter().position(waits_for_it).unwrap_or(self.waiting.len())
    }

    /// Grants the lock, in queue order, to every waiter that conflicts with no holder or earlier
    /// waiter.
    fn hand_over(&mut self) {
        let mut at = 0;
        while let Some(next) = self.waiting.get(at) {
            if self.is_excluded(next.claim, Some(at)) {
                at += 1;
                continue;
            }
            if let Some(Waiting { from, claim, resolver, .. }) = self.waiting.remove(at) {
                self.held.push((from, claim));
                resolver.resolve(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_types::lock_tag::AdvisoryLock;

    const LEASE: Duration = Duration::from_secs(3);

    fn claim(number: u64, pid: i32, object: i64, is_shared: bool) -> Claim {
        let lock = AdvisoryLock { key: AdvisoryKey::of_one(object), is_shared };
        Claim { number, pid, lock }
    }

    /// A lock table with one registered instance.
    struct Table {
        table: AdvisoryTable,
        spawner: Spawner,
        now: Mono,
        waiting: Vec<Completion<()>>,
    }

    const OF: Incarnation = Incarnation { instance: InstanceId(9), number: 1 };

    impl Table {
        fn new() -> Table {
            let (mut table, now) = (AdvisoryTable::default(), Mono(0));
            table.meet(OF, now);
            Table { table, spawner: Spawner::default(), now, waiting: Vec::new() }
        }

        fn take(&mut self, claim: Claim) -> &'static str {
            match self.table.take(&self.spawner, (OF, claim), true, (self.now, 0)) {
                None => "unknown",
                Some(Taken::Granted) => "granted",
                Some(Taken::Refused) => "refused",
                Some(Taken::Later(completion)) => {
                    self.waiting.push(completion);
                    "later"
                }
            }
        }

        fn renew(&mut self, number: u64, held: &[Claim], wanted: &[u64]) {
            let (held, wanted) = (held.to_vec(), wanted.to_vec());
            let lost = self.table.renew(Claims { of: OF, number, held, wanted }, self.now);
            assert_eq!(lost, []);
        }

        /// Formats the holders as `pid` and then the waiters as `<pid`.
        fn shown(&self) -> String {
            let shown = self.table.shown().into_iter();
            let shown = shown.map(|claim| match claim.waits_since {
                None => claim.pid.to_string(),
                Some(_) => format!("<{}", claim.pid),
            });
            shown.collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn a_lock_is_given_in_order_but_first_to_who_has_it_already() {
        let mut table = Table::new();
        assert_eq!(table.take(claim(1, 10, 1, true)), "granted");
        assert_eq!(table.take(claim(2, 20, 1, true)), "granted");
        assert_eq!(table.take(claim(3, 30, 1, false)), "later");
        assert_eq!(table.take(claim(4, 40, 1, true)), "later", "queued after 30");
        assert_eq!(table.take(claim(5, 20, 1, false)), "later", "ahead of 30, which 20 blocks");
        assert_eq!(table.shown(), "10 20 <20 <30 <40");
        table.table.release(OF, 6, &[1]);
        assert_eq!(table.shown(), "20 20 <30 <40");
        table.table.release(OF, 7, &[2, 5]);
        assert_eq!(table.shown(), "30 <40");
        table.table.release(OF, 8, &[3]);
        assert_eq!(table.shown(), "40");
    }

    #[test]
    fn messages_may_come_late_or_twice() {
        let mut table = Table::new();
        let (first, second) = (claim(1, 10, 1, false), claim(3, 20, 1, false));
        assert_eq!(table.take(first), "granted");
        assert_eq!(table.take(first), "granted", "duplicate request");
        assert_eq!(table.take(second), "later");
        assert_eq!(table.take(second), "later");
        assert_eq!(table.shown(), "10 <20");
        table.table.release(OF, 5, &[1]);
        // A delayed renewal, sent before the release.
        table.renew(4, &[first], &[3]);
        assert_eq!(table.shown(), "20");
        table.table.release(OF, 5, &[8]);
        assert_eq!(table.take(claim(8, 40, 1, false)), "unknown", "already released");
        // A report releases the earlier claims that it omits, but not later ones.
        assert_eq!(table.take(claim(7, 30, 1, false)), "later");
        table.renew(6, &[], &[]);
        assert_eq!(table.shown(), "30");
        let next_incarnation = Incarnation { number: 2, ..OF };
        table.table.meet(next_incarnation, table.now);
        assert_eq!((table.shown().as_str(), table.take(first)), ("", "unknown"));
        table.renew(9, &[first], &[]);
        assert_eq!(table.shown(), "", "report of a superseded incarnation");
    }

    #[test]
    fn the_locks_of_a_silent_instance_end_with_its_lease() {
        let mut table = Table::new();
        table.take(claim(1, 10, 1, false));
        table.now = Mono(0) + Duration::from_secs(1);
        table.renew(2, &[claim(1, 10, 1, false)], &[]);
        let almost = Mono(0) + Duration::from_millis(3_999);
        table.table.expire(almost, LEASE);
        assert_eq!(table.shown(), "10");
        table.table.expire(almost + Duration::from_millis(1), LEASE);
        assert_eq!(table.shown(), "");
    }
}
