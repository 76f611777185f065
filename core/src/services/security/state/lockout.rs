//! The limits on failed logins.
//!
//! Failures are counted per client address, so a guessing client locks out only itself. Locking the
//! role instead would let anyone who knows its name deny service to its rightful clients. Each
//! address has one counter per account, and one with a higher limit for all accounts together,
//! which stops a client that tries one password on many roles.
//!
//! A counter is forgotten one period after its first failure. If it reaches its limit before that,
//! logins are refused for a full period. Refused logins do not count, so a lockout always ends.

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_pgwire::scram::Fingerprint;
use basalt_runtime::Mono;

/// The maximum number of counters. Beyond it, the one that would expire first is dropped.
pub const COUNTERS_MAX: usize = 16_384;
/// The limit of an address over all accounts, as a multiple of its limit for one account.
const ADDRESS_LIMIT_FACTOR: u64 = 10;

/// The values of the parameters that govern lockouts.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The number of failures that start a lockout, or 0 for no limit.
    pub attempts_max: u64,
    pub period: Duration,
}

/// The part of a client's address that identifies its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    V4(u32),
    /// A /64 network, in which one machine can usually take any address.
    V6(u64),
    /// All clients whose address is not known, such as those of plugins. They have no common limit,
    /// because one of them could then lock out every account.
    Unknown,
}

impl Source {
    /// Returns the source of a client at `host:port`.
    pub fn of(client: Option<&str>) -> Source {
        let address = client.and_then(|client| client.parse::<SocketAddr>().ok());
        match address.map(|address| address.ip().to_canonical()) {
            Some(IpAddr::V4(address)) => Source::V4(address.to_bits()),
            Some(IpAddr::V6(address)) => Source::V6((address.to_bits() >> 64) as u64),
            None => Source::Unknown,
        }
    }
}

/// A source, and the account that the counter is for, or `None` for all accounts.
type Key = (Source, Option<Fingerprint>);

#[derive(Clone, Copy, Debug)]
struct Counter {
    failures: u64,
    expires: Mono,
}

/// The recent failed logins of an instance.
#[derive(Debug, Default)]
pub struct FailedLogins {
    counters: BTreeMap<Key, Counter>,
    /// The keys of `counters` in the order in which they expire.
    by_expiry: BTreeSet<(Mono, Key)>,
}

impl FailedLogins {
    /// Returns the time until which logins from `source` to `account` are refused, or `None` if
    /// they are allowed at `now`.
    pub fn locked_until(
        &self,
        source: Source,
        account: Fingerprint,
        policy: Policy,
        now: Mono,
    ) -> Option<Mono> {
        let end = |(key, limit): (Key, u64)| {
            let counter = self.counters.get(&key)?;
            (counter.failures >= limit && now < counter.expires).then_some(counter.expires)
        };
        limits(source, account, policy).filter_map(end).max()
    }

    /// Counts a failed login. Returns whether that starts a lockout.
    pub fn record_failure(
        &mut self,
        source: Source,
        account: Fingerprint,
        policy: Policy,
        now: Mono,
    ) -> bool {
        let mut starts_lockout = false;
        for (key, limit) in limits(source, account, policy) {
            let fresh = Counter { failures: 0, expires: now + policy.period };
            let mut counter = self.remove(key).filter(|old| now < old.expires).unwrap_or(fresh);
            counter.failures += 1;
            if counter.failures == limit {
                (counter.expires, starts_lockout) = (fresh.expires, true);
            }
            if self.counters.len() >= COUNTERS_MAX
                && let Some(&(_, first)) = self.by_expiry.first()
            {
                self.remove(first);
            }
            self.counters.insert(key, counter);
            self.by_expiry.insert((counter.expires, key));
        }
        starts_lockout
    }

    /// Forgets the failures of `source` for `account`. Its total remains, because otherwise a
    /// client with one valid password could guess the others without limit.
    pub fn record_success(&mut self, source: Source, account: Fingerprint) {
        self.remove((source, Some(account)));
    }

    /// Returns the number of counters and the number of entries in their index.
    #[cfg(feature = "testing")]
    pub fn sizes(&self) -> (usize, usize) {
        (self.counters.len(), self.by_expiry.len())
    }

    /// Returns whether `source` has a counter for its failures over all accounts.
    #[cfg(feature = "testing")]
    pub fn has_total(&self, source: Source) -> bool {
        self.counters.contains_key(&(source, None))
    }

    fn remove(&mut self, key: Key) -> Option<Counter> {
        let counter = self.counters.remove(&key)?;
        assert!(self.by_expiry.remove(&(counter.expires, key)), "every counter is indexed");
        Some(counter)
    }
}

/// Returns the counters that apply to a login, each with its limit.
fn limits(
    source: Source,
    account: Fingerprint,
    policy: Policy,
) -> impl Iterator<Item = (Key, u64)> {
    let factor = if source == Source::Unknown { 0 } else { ADDRESS_LIMIT_FACTOR };
    [((source, Some(account)), policy.attempts_max), ((source, None), policy.attempts_max * factor)]
        .into_iter()
        .filter(|(_, limit)| *limit > 0)
}
