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
//!
//! A leader that is about to transfer its leadership waits in the same way, for all transactions.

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
