//! The recent conflicts between statements, the data source of `basalt_stat_conflicts`.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{TableId, UserId, wire_struct};

use crate::statement_key::StatementKey;

/// The first format in which instances report conflicts to each other.
pub const FORMAT: FormatVersion = FormatVersion(5);
/// The number of pairs of statements that are kept.
const PAIRS_MAX: usize = 200;

/// A statement, the statement that was in its way, and the table on which they met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConflictKey {
    pub statement: StatementKey,
    /// The user and the query ID of the other statement, if it is known.
    pub rival: Option<(UserId, i64)>,
    pub table: Option<TableId>,
}

/// The conflicts of one pair of statements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConflictRecord {
    /// The normalized texts of both statements.
    pub text: Arc<str>,
    pub rival_text: Option<Arc<str>>,
    /// The serialization failures and the deadlocks that clients have received.
    pub failures: u64,
    pub deadlocks: u64,
    /// The conflicts of either kind that a replay has resolved.
    pub replays: u64,
    pub long_waits: u64,
    /// The time of the last conflict, in microseconds since 2000-01-01 UTC.
    pub last_at: i64,
    /// The detail of the last error, as the statement's user may see it.
    pub detail: Option<String>,
}

/// The pairs of statements that have conflicted most recently.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conflicts {
    pub pairs: BTreeMap<ConflictKey, ConflictRecord>,
}

impl Conflicts {
    pub const EMPTY: Conflicts = Conflicts { pairs: BTreeMap::new() };

    /// Adds the counts of `more` to the pair `key`.
    pub fn add(&mut self, key: ConflictKey, mut more: ConflictRecord) {
        if let Some(mut known) = self.pairs.remove(&key) {
            if known.last_at > more.last_at {
                std::mem::swap(&mut known, &mut more);
            }
            more.failures = more.failures.saturating_add(known.failures);
            more.deadlocks = more.deadlocks.saturating_add(known.deadlocks);
            more.replays = more.replays.saturating_add(known.replays);
            more.long_waits = more.long_waits.saturating_add(known.long_waits);
            more.detail = more.detail.or(known.detail);
        }
        self.pairs.insert(key, more);
        if self.pairs.len() > PAIRS_MAX
            && let Some((&oldest, _)) = self.pairs.iter().min_by_key(|(_, of)| of.last_at)
        {
            self.pairs.remove(&oldest);
        }
    }
}

/// The cost of conflicts to one statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConflictTotals {
    /// The serialization failures and the deadlocks that clients have received.
    pub failures: u64,
    pub replays: u64,
    pub lock_wait_us: u64,
}

impl ConflictTotals {
    pub fn add(&mut self, other: &ConflictTotals) {
        self.failures = self.failures.saturating_add(other.failures);
        self.replays = self.replays.saturating_add(other.replays);
        self.lock_wait_us = self.lock_wait_us.saturating_add(other.lock_wait_us);
    }
}

wire_struct!(ConflictKey { statement, rival, table });
wire_struct!(ConflictRecord {
    text,
    rival_text,
    failures,
    deadlocks,
    replays,
    long_waits,
    last_at,
    detail
});
wire_struct!(Conflicts { pairs });
wire_struct!(ConflictTotals { failures, replays, lock_wait_us });

#[cfg(test)]
mod tests {
    use basalt_base::DatabaseId;

    use super::*;

    #[test]
    fn the_most_recent_pairs_are_kept_with_their_sums() {
        let mut conflicts = Conflicts::default();
        for at in 0..1_000 {
            let query_id = if at % 2 == 0 { 0 } else { at };
            let statement =
                StatementKey { query_id, user: UserId(1), database: DatabaseId::DEFAULT };
            let record = ConflictRecord { failures: 1, last_at: at, ..ConflictRecord::default() };
            conflicts.add(ConflictKey { statement, rival: None, table: None }, record);
        }
        let kept: Vec<_> = conflicts.pairs.values().map(|of| (of.failures, of.last_at)).collect();
        assert_eq!((kept.len(), kept[0], kept[1]), (PAIRS_MAX, (500, 998), (1, 603)));
    }
}
