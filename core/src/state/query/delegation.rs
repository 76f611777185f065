//! The record of the statements that are worth sending to the leader of their database.
//!
//! A statement that runs user code sends each of its parts to the leader that has the rows. If one
//! replica set has the database's home, [delegating](crate::call::routed) the statement to that
//! leader takes a single round trip instead.
//!
//! The plan does not show what user code will do. It may use no table, or need its session, in
//! which case the leader sends it back after using up sequence values. A statement therefore first
//! runs at its session, and is delegated once an execution has needed only that leader.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use basalt_base::DatabaseId;
use basalt_runtime::Mono;

/// The number of statements that are remembered.
const STATEMENTS_MAX: usize = 4_096;
/// The time for which a statement stays at its session after a leader has sent it back.
const PAUSE: Duration = Duration::from_secs(60);

/// A statement's database and query ID, which ignores its literals.
pub type StatementKey = (DatabaseId, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Delegate,
    /// The statement must not be delegated before this time.
    SentBack(Mono),
}

/// The verdicts on the statements that have run on this instance.
#[derive(Debug, Default)]
pub struct Delegation {
    verdicts: BTreeMap<StatementKey, Verdict>,
    /// The keys of `verdicts`, oldest first.
    order: VecDeque<StatementKey>,
}

impl Delegation {
    pub fn is_delegated(&self, key: StatementKey) -> bool {
        self.verdicts.get(&key) == Some(&Verdict::Delegate)
    }

    /// Records an execution at the session that could have been delegated.
    pub fn record_candidate(&mut self, key: StatementKey, now: Mono) {
        if !matches!(self.verdicts.get(&key), Some(Verdict::SentBack(until)) if now < *until) {
            self.insert(key, Verdict::Delegate);
        }
    }

    /// Records that a leader has sent the statement back.
    pub fn record_return(&mut self, key: StatementKey, now: Mono) {
        self.insert(key, Verdict::SentBack(now + PAUSE));
    }

    fn insert(&mut self, key: StatementKey, verdict: Verdict) {
        if self.verdicts.insert(key, verdict).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > STATEMENTS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.verdicts.remove(&oldest);
        }
    }
}
