//! The statistics of statements and buckets, the data source of `pg_stat_statements` and
//! `basalt_stat_hot_buckets`.
//!
//! An instance counts the statements of its own clients, wherever they run, and the accesses to its
//! own replica's buckets. The reports of different instances therefore never overlap, and the
//! statistics of the cluster are their sum.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, DatabaseId, TableId, UserId, Wire, wire_struct};

use crate::conflicts::{ConflictTotals, Conflicts};
pub use crate::statement_key::StatementKey;

/// The maximum number of statements that one instance tracks, which is `pg_stat_statements.max`.
pub const STATEMENTS_MAX: usize = 5_000;
/// The maximum number of statements in a merged report. Those with the least total time are
/// omitted.
const MERGED_STATEMENTS_MAX: usize = 2 * STATEMENTS_MAX;

/// The statistics of one instance, or the merged statistics of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub statements: BTreeMap<StatementKey, StatementStatistics>,
    /// The number of times that statements were evicted to make room for others.
    pub evictions: u64,
    /// The last time at which an instance started or discarded all its statements, in microseconds
    /// since 2000-01-01 UTC.
    pub reset_at: i64,
    /// The recent load of the busiest buckets of each instance.
    pub buckets: BTreeMap<(TableId, BucketId), BucketRates>,
    pub conflicts: Conflicts,
}

/// The normalized text of a statement and the totals of its executions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementStatistics {
    pub text: Arc<str>,
    pub totals: ExecutionTotals,
    pub conflicts: ConflictTotals,
}

/// The totals of a statement's executions. They are integers, so that their sum does not depend on
/// the order in which reports arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExecutionTotals {
    pub calls: u64,
    /// The number of rows returned or changed.
    pub rows: u64,
    pub total_us: u64,
    pub min_us: u64,
    pub max_us: u64,
    /// The sum of the squares of the durations in microseconds.
    squares: u128,
}

impl ExecutionTotals {
    /// Returns the totals of one execution that took `us` microseconds.
    #[inline]
    pub fn of_one(us: u64, rows: u64) -> ExecutionTotals {
        let squares = u128::from(us) * u128::from(us);
        ExecutionTotals { calls: 1, rows, total_us: us, min_us: us, max_us: us, squares }
    }

    #[inline]
    pub fn add(&mut self, other: &ExecutionTotals) {
        if other.calls == 0 {
            return;
        }
        self.min_us = if self.calls == 0 { other.min_us } else { self.min_us.min(other.min_us) };
        self.max_us = self.max_us.max(other.max_us);
        self.calls = self.calls.saturating_add(other.calls);
        self.rows = self.rows.saturating_add(other.rows);
        self.total_us = self.total_us.saturating_add(other.total_us);
        self.squares = self.squares.saturating_add(other.squares);
    }

    pub fn mean_us(&self) -> f64 {
        self.total_us as f64 / self.calls.max(1) as f64
    }

    /// Returns the population standard deviation of the durations.
    pub fn deviation_us(&self) -> f64 {
        let mean = self.mean_us();
        (self.squares as f64 / self.calls.max(1) as f64 - mean * mean).max(0.0).sqrt()
    }
}

/// The estimated accesses to one table's rows in one bucket, per minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketRates {
    /// The key lookups, and the batches of scans that are confined to the bucket.
    pub reads: u64,
    /// The rows written.
    pub writes: u64,
    /// The waits for row locks.
    pub lock_waits: u64,
}

impl BucketRates {
    pub fn add(&mut self, other: &BucketRates) {
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
        self.lock_waits = self.lock_waits.saturating_add(other.lock_waits);
    }

    /// Returns the sum by which buckets are ranked.
    pub fn total(&self) -> u64 {
        self.reads.saturating_add(self.writes).saturating_add(self.lock_waits)
    }

    /// Returns the reads, writes and lock waits per second, to one decimal place.
    pub fn per_second(&self) -> [f64; 3] {
        [self.reads, self.writes, self.lock_waits].map(|rate| (rate as f64 / 6.0).round() / 10.0)
    }
}

/// The arguments of `pg_stat_statements_reset`. `None` matches any value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatementFilter {
    pub user: Option<UserId>,
    pub database: Option<DatabaseId>,
    pub query_id: Option<i64>,
}

impl StatementFilter {
    pub fn matches(&self, key: &StatementKey) -> bool {
        self.user.is_none_or(|user| user == key.user)
            && self.database.is_none_or(|database| database == key.database)
            && self.query_id.is_none_or(|id| id == key.query_id)
    }
}

impl Statistics {
    pub const EMPTY: Statistics = Statistics {
        statements: BTreeMap::new(),
        evictions: 0,
        reset_at: 0,
        buckets: BTreeMap::new(),
        conflicts: Conflicts::EMPTY,
    };

    /// Merges another instance's report into this one.
    pub fn merge(&mut self, other: Statistics) {
        for (key, more) in other.statements {
            match self.statements.entry(key) {
                Entry::Occupied(mut known) => {
                    known.get_mut().totals.add(&more.totals);
                    known.get_mut().conflicts.add(&more.conflicts);
                }
                Entry::Vacant(slot) => drop(slot.insert(more)),
            }
        }
        if self.statements.len() > MERGED_STATEMENTS_MAX {
            let kept = self.top_statements(MERGED_STATEMENTS_MAX).into_iter();
            self.statements = kept.map(|(key, statement)| (*key, statement.clone())).collect();
        }
        self.evictions = self.evictions.saturating_add(other.evictions);
        self.reset_at = self.reset_at.max(other.reset_at);
        for (bucket, more) in other.buckets {
            self.buckets.entry(bucket).or_default().add(&more);
        }
        other.conflicts.pairs.into_iter().for_each(|(key, more)| self.conflicts.add(key, more));
    }

    /// Returns the `count` statements with the greatest total time, greatest first.
    pub fn top_statements(&self, count: usize) -> Vec<(&StatementKey, &StatementStatistics)> {
        let mut all: Vec<_> = self.statements.iter().collect();
        all.sort_by_key(|(_, of)| Reverse((of.totals.total_us, of.totals.calls)));
        all.truncate(count);
        all
    }

    /// Returns the buckets, busiest first.
    pub fn hot_buckets(&self) -> Vec<(TableId, BucketId, BucketRates)> {
        let all = self.buckets.iter().map(|((table, bucket), rates)| (*table, *bucket, *rates));
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|(.., rates)| Reverse(rates.total()));
        all
    }
}

wire_struct!(Statistics {
    statements,
    evictions,
    reset_at,
    buckets,
    #[since(5)]
    conflicts
});
wire_struct!(StatementStatistics {
    text,
    totals,
    #[since(5)]
    conflicts
});
wire_struct!(BucketRates { reads, writes, lock_waits });
wire_struct!(StatementFilter { user, database, query_id });

/// Encodes the fields in order, with `squares` as its high and its low half.
impl Wire for ExecutionTotals {
    fn write(&self, w: &mut Writer) {
        let (high, low) = ((self.squares >> 64) as u64, self.squares as u64);
        for number in [self.calls, self.rows, self.total_us, self.min_us, self.max_us, high, low] {
            w.varint(number);
        }
    }

    fn read(r: &mut Reader) -> CodecResult<ExecutionTotals> {
        Ok(ExecutionTotals {
            calls: r.varint()?,
            rows: r.varint()?,
            total_us: r.varint()?,
            min_us: r.varint()?,
            max_us: r.varint()?,
            squares: u128::from(r.varint()?) << 64 | u128::from(r.varint()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(query_ids: std::ops::Range<i64>, us: u64) -> Statistics {
        let statements = query_ids.map(|query_id| {
            let key = StatementKey { query_id, user: UserId(1), database: DatabaseId::DEFAULT };
            (
                key,
                StatementStatistics {
                    text: "".into(),
                    totals: ExecutionTotals::of_one(us, 2),
                    conflicts: ConflictTotals::default(),
                },
            )
        });
        Statistics { statements: statements.collect(), ..Statistics::default() }
    }

    #[test]
    fn merged_totals_describe_all_executions() {
        let mut all = Statistics::default();
        [4, 2, 4, 4, 9, 5, 5, 7].into_iter().for_each(|us| all.merge(report(0..1, us)));
        let totals = all.top_statements(1)[0].1.totals;
        assert_eq!((totals.calls, totals.rows, totals.min_us, totals.max_us), (8, 16, 2, 9));
        assert_eq!((totals.mean_us(), totals.deviation_us()), (5.0, 2.0));
    }

    #[test]
    fn merged_report_keeps_the_most_expensive_statements() {
        let mut all = report(0..MERGED_STATEMENTS_MAX as i64, 1);
        all.merge(report(-3..0, 2));
        assert_eq!(all.statements.len(), MERGED_STATEMENTS_MAX);
        assert_eq!(all.statements.keys().filter(|key| key.query_id < 0).count(), 3);
    }
}
