//! Finds a moment at which no transaction uses the buckets of a migration.
//!
//! Under load there is never such a moment by chance. The source therefore closes a *gate* at which
//! transactions that are new to it wait, while those in progress finish. The gate must not make
//! clients wait for a long transaction, so it closes only while all users of the buckets are young,
//! and only for a limited time:
//!
//! ```text
//!   COPY     ────────────────────────┤
//!   short    ─┤ ├─┤ ├─┤ ├─┤ ├─┤ ├─┤ ├──┤   ├─┤ ├─┤
//!   gate              open           │ closed │ open
//!                                             └ the buckets are frozen
//! ```
//!
//! After `governor_handover_timeout`, the older users are no longer awaited, and fail with 40001.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::TransactionId;
use basalt_runtime::Mono;
use basalt_shard::transactions::BucketUser;

/// How long the gate may stay closed at first. The limit grows if transactions typically take
/// longer.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// If the gate reopens without a handover, it stays open this many times as long as it was closed.
const COOLDOWN_FACTOR: u32 = 9;

/// The inputs of [`Drain::update`], other than the users.
#[derive(Clone, Copy, Debug)]
pub struct DrainConditions {
    pub now: Mono,
    /// How long users are awaited before they may be aborted.
    pub timeout: Duration,
    /// The longest that the gate may stay closed.
    pub pause_max: Duration,
    /// Whether the copy has caught up, so that the buckets could be frozen.
    pub is_caught_up: bool,
}

#[derive(Debug, Default)]
enum Gate {
    #[default]
    Open,
    /// The gate closes as soon as the long transactions `after` have ended, because their clients
    /// may start others before the next update. It opens at `until` unless it is updated.
    Armed {
        after: Vec<TransactionId>,
        until: Mono,
    },
    Closed {
        since: Mono,
        until: Mono,
    },
}

#[derive(Clone, Copy, Debug)]
struct User {
    since: Mono,
    is_abortable: bool,
}

/// The progress of waiting for the users of some buckets.
#[derive(Debug, Default)]
pub struct Drain {
    /// The time of the first update.
    began: Option<Mono>,
    users: BTreeMap<TransactionId, User>,
    /// The subset of `users` that is awaited.
    blockers: Vec<TransactionId>,
    has_long_blockers: bool,
    /// The longest duration of a finished user for which the gate could have waited.
    longest_finished: Duration,
    gate: Gate,
    /// The transactions that pass the gate: the blockers, and those that they wait for.
    admitted: BTreeSet<TransactionId>,
    cooldown_until: Mono,
}

impl Drain {
    /// Returns a drain without users whose gate is closed from `now` for `pause`.
    pub fn closed(now: Mono, pause: Duration) -> Drain {
        Drain { gate: Gate::Closed { since: now, until: now + pause }, ..Drain::default() }
    }

    /// Records the current `users` of the buckets, and opens or closes the gate. `is_active`
    /// returns whether a transaction is still in progress on this leader.
    pub fn update(
        &mut self,
        users: Vec<BucketUser>,
        conditions: DrainConditions,
        is_active: impl Fn(TransactionId) -> bool,
    ) {
        let DrainConditions { now, timeout, pause_max, is_caught_up } = conditions;
        let waited = now.since(*self.began.get_or_insert(now));
        self.replace_users(users, now, pause_max);
        let pause = (2 * self.longest_finished).min(waited / 2).max(PAUSE_MIN).min(pause_max);
        let age = |user: &User| now.since(user.since);
        // Users that are young now become old within one pause, so an overdue drain succeeds.
        let is_overdue =
            |user: &User| timeout.is_zero() || waited >= timeout && age(user) >= pause / 2;
        let awaited =
            self.users.iter().filter(|(_, user)| !(user.is_abortable && is_overdue(user)));
        self.blockers = awaited.map(|(id, _)| *id).collect();
        let is_long = |id: &TransactionId| age(&self.users[id]) >= pause;
        let long: Vec<TransactionId> = self.blockers.iter().copied().filter(is_long).collect();
        self.has_long_blockers = !long.is_empty();
        if let Gate::Closed { since, until } = self.gate {
            if now < until {
                return self.admitted.extend(&self.blockers);
            }
            basalt_runtime::sometimes!("buckets: transactions outlast the pause for a handover");
            self.cooldown_until = until + COOLDOWN_FACTOR * until.since(since);
        }
        self.admitted = self.blockers.iter().copied().collect();
        self.gate = if !is_caught_up || now < self.cooldown_until || self.blockers.is_empty() {
            Gate::Open
        } else if long.is_empty() {
            basalt_runtime::sometimes!("buckets: new transactions wait for a handover");
            Gate::Closed { since: now, until: now + pause }
        } else if long.iter().all(|id| is_active(*id)) {
            Gate::Armed { after: long, until: now + PAUSE_MIN.min(pause_max) }
        } else {
            Gate::Open
        };
    }

    fn replace_users(&mut self, users: Vec<BucketUser>, now: Mono, pause_max: Duration) {
        let before = std::mem::take(&mut self.users);
        for BucketUser { id, since, is_abortable } in users {
            let first_seen = before.get(&id).map_or(now, |user| user.since);
            let user = self.users.entry(id).or_insert(User { since: first_seen, is_abortable });
            user.since = user.since.min(since.unwrap_or(now));
            user.is_abortable &= is_abortable;
        }
        let finished = before.iter().filter(|(id, _)| !self.users.contains_key(id));
        let durations = finished.map(|(_, user)| now.since(user.since));
        let longest = durations.filter(|duration| *duration <= pause_max).max();
        self.longest_finished = self.longest_finished.max(longest.unwrap_or_default());
    }

    /// Returns the transactions that the handover waits for, as of the last update.
    pub fn blockers(&self) -> &[TransactionId] {
        &self.blockers
    }

    /// Returns whether any blocker is too old for the gate to close.
    pub fn has_long_blockers(&self) -> bool {
        self.has_long_blockers
    }

    /// Returns the number of users that are no longer awaited.
    pub fn overdue_count(&self) -> usize {
        self.users.len() - self.blockers.len()
    }

    /// Returns whether new transactions must wait at `now`. `is_active` is as in [`Drain::update`].
    pub fn is_closed(&self, now: Mono, is_active: impl Fn(TransactionId) -> bool) -> bool {
        match &self.gate {
            Gate::Open => false,
            Gate::Armed { after, until } => now < *until && !after.iter().any(|id| is_active(*id)),
            Gate::Closed { until, .. } => now < *until,
        }
    }

    /// Returns whether the transaction `id` passes the closed gate.
    pub fn admits(&self, id: TransactionId) -> bool {
        self.admitted.contains(&id)
    }

    /// Lets `transactions` pass the gate until it opens.
    pub fn admit(&mut self, transactions: BTreeSet<TransactionId>) {
        self.admitted.extend(transactions);
    }
}

#[cfg(test)]
mod tests {
    use basalt_base::InstanceId;

    use super::*;

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    /// Runs a drain with a timeout of 60 s in steps of 5 ms. Each client runs transactions of the
    /// given duration without a break, and is given with the time of its first. Returns the time of
    /// the handover, the longest wait at the gate and the number of aborted transactions.
    fn run(clients: &[(u64, u64)]) -> (u64, u64, usize) {
        let mut drain = Drain::default();
        let mut running: Vec<Option<u64>> = clients.iter().map(|(_, first)| Some(*first)).collect();
        let (mut closed_ms, mut longest_ms) = (0, 0);
        for now in (10_000..100_000).step_by(5) {
            let id = |client: usize, number| TransactionId {
                instance: InstanceId(client as u64),
                number,
            };
            let is_active = |running: &[Option<u64>], id: TransactionId| {
                running[id.instance.0 as usize] == Some(id.number)
            };
            for (began, (duration, _)) in running.iter_mut().zip(clients) {
                began.take_if(|began| *began + duration <= now);
            }
            let is_closed = drain.is_closed(at(now), |id| is_active(&running, id));
            closed_ms = if is_closed { closed_ms + 5 } else { 0 };
            longest_ms = longest_ms.max(closed_ms);
            running.iter_mut().for_each(|began| *began = began.or((!is_closed).then_some(now)));
            let users = running.iter().enumerate().filter_map(|(client, began)| {
                let began = (*began)?;
                Some(BucketUser {
                    id: id(client, began),
                    since: Some(at(began)),
                    is_abortable: true,
                })
            });
            let (timeout, pause_max) = (Duration::from_secs(60), Duration::from_secs(2));
            let conditions =
                DrainConditions { now: at(now), timeout, pause_max, is_caught_up: true };
            drain.update(users.collect(), conditions, |id| is_active(&running, id));
            if drain.blockers().is_empty() {
                return (now - 10_000, longest_ms, drain.overdue_count());
            }
        }
        panic!("the drain starved");
    }

    #[test]
    fn overlapping_short_transactions_are_drained_at_once() {
        assert_eq!(run(&[(30, 10_000), (30, 9_985)]), (30, 30, 0));
    }

    #[test]
    fn pause_grows_for_overlapping_transactions_of_medium_length() {
        let (handover_ms, paused_ms, aborted) = run(&[(600, 10_000), (600, 9_800), (600, 9_600)]);
        assert!(
            handover_ms < 5_000 && paused_ms <= 600 && aborted == 0,
            "{handover_ms} {paused_ms}"
        );
    }

    #[test]
    fn long_transactions_delay_the_handover_but_not_other_clients() {
        let (handover_ms, paused_ms, aborted) = run(&[(20_000, 5_000), (30, 10_000)]);
        assert!((15_000..15_100).contains(&handover_ms), "{handover_ms}");
        assert!(paused_ms <= 35 && aborted == 0, "{paused_ms}");
    }

    #[test]
    fn overlapping_long_transactions_are_aborted_after_the_timeout() {
        let (handover_ms, paused_ms, aborted) =
            run(&[(9_000, 9_000), (9_000, 5_000), (30, 10_000)]);
        assert!((60_000..60_200).contains(&handover_ms), "{handover_ms}");
        assert!(paused_ms <= 100 && aborted == 2, "{paused_ms} {aborted}");
    }
}
