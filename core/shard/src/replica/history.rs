//! A replica's history: the period for which its rows and its [log of old
//! versions](basalt_storage::version_log) together determine the rows of the past.
//!
//! Every replica keeps its own history, so a new leader has one too. It begins when the replica has
//! replayed its log or loaded a snapshot. The rows of a bucket arrive without their versions, so
//! the history of their tables begins anew.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use basalt_base::{BucketId, LogIndex, TableId, Timestamp};
use basalt_cluster::governor::CLOCK_TOLERANCE_US;
use basalt_cluster::history::{HistoryLimit, HistoryStart};
use basalt_runtime::{Mono, Now};
use basalt_storage::version_log::{RecordKind, VersionRecord};
use basalt_types::schema::TableDef;

use super::ShardReplica;
use super::history_state::{History, LateCommit};

/// The interval at which the history adapts to the time and the free memory.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

impl ShardReplica {
    /// Returns whether [`ShardReplica::maintain_history`] or [`ShardReplica::suspend_history`]
    /// must be called.
    #[inline]
    pub fn is_history_due(&self, now: Mono) -> bool {
        now >= self.history.next_maintenance && self.has_replayed()
    }

    /// Frees all old row versions, and keeps none until the next maintenance.
    pub fn suspend_history(&mut self, now: Mono, cause: HistoryLimit) {
        let next_maintenance = now + MAINTENANCE_INTERVAL;
        self.history =
            History { suspended_by: Some(cause), next_maintenance, ..History::default() };
        self.store.old_versions.disable();
    }

    /// Starts keeping old row versions, and frees those that are older than `retention` or exceed
    /// `bytes_max`.
    pub fn maintain_history(&mut self, now: Now, retention: Duration, bytes_max: u64) {
        let (stamp, next_maintenance) = (self.current_stamp(now), now.mono + MAINTENANCE_INTERVAL);
        let history = &mut self.history;
        let limit = history.suspended_by.unwrap_or(HistoryLimit::Start);
        let mut start = history.start.unwrap_or(HistoryStart { stamp, limit });
        let oldest =
            Timestamp::from_micros(now.wall.0.saturating_sub(retention.as_micros() as u64));
        start = start.max(HistoryStart { stamp: oldest, limit: HistoryLimit::Retention });
        // Stamps never decrease. After the clock has been set back, they are not the times of their
        // commits until it has caught up with them.
        if stamp.micros() > now.wall.0 + 2 * CLOCK_TOLERANCE_US {
            start = start.max(HistoryStart { stamp, limit: HistoryLimit::Clock });
        }
        for (arrived, _) in &mut history.arrivals {
            *arrived = if *arrived == Timestamp::MAX { stamp } else { *arrived };
        }
        history.arrivals.retain(|(arrived, _)| *arrived > start.stamp);
        (history.start, history.next_maintenance) = (Some(start), next_maintenance);
        self.store.old_versions.expire(start.stamp);
        self.store.old_versions.set_limit(bytes_max);
    }

    /// Returns the earliest stamp at which this replica knows its rows of `table`, or `None` if it
    /// has no share of the table. Changes of the definition are not considered.
    pub fn history_start(&self, table: &TableDef) -> Option<HistoryStart> {
        let is_own = |bucket: &BucketId| match table.is_global() {
            true => *bucket == BucketId::GLOBAL,
            false => table.buckets().contains(*bucket),
        };
        let first = if table.is_global() { BucketId::GLOBAL } else { table.buckets().first() };
        let has_any =
            |buckets: &BTreeSet<BucketId>| buckets.range(first..).next().is_some_and(is_own);
        let has_share = match table.is_global() {
            true => self.ledger.owns(BucketId::GLOBAL),
            false => self.ledger.owned_count(table.buckets()) > 0,
        };
        if !has_share && !has_any(self.ledger.frozen()) {
            return None;
        }
        let History { start, suspended_by, arrivals, .. } = &self.history;
        let (Some(start), Some(storage_id)) = (*start, self.store.storage_id(table.id)) else {
            return Some(HistoryStart::never(suspended_by.unwrap_or(HistoryLimit::Start)));
        };
        if table.is_cold() {
            return Some(HistoryStart::never(HistoryLimit::Cold));
        }
        let evicted = self.store.old_versions.complete_from(storage_id);
        let arrival = arrivals.iter().rev().find(|(_, buckets)| has_any(buckets));
        let moved = arrival.map_or(Timestamp(0), |(stamp, _)| *stamp);
        let others = [(evicted, HistoryLimit::Memory), (moved, HistoryLimit::Move)];
        let others = others.into_iter().map(|(stamp, limit)| HistoryStart { stamp, limit });
        Some(others.fold(start, HistoryStart::max))
    }

    /// Adds the late commits up to the committed entry at `index` to the log of old versions.
    #[inline]
    pub(super) fn log_late_commits(&mut self, index: LogIndex) {
        let is_committed = |commit: &mut LateCommit| commit.index <= index;
        while let Some(commit) = self.history.late_commits.pop_front_if(is_committed) {
            let LateCommit { period, prepared, .. } = commit;
            let store = &mut self.store;
            let mut append = |table, record: VersionRecord<'_>| {
                if let Some(storage_id) = store.storage_id(table).filter(|_| !store.is_cold(table))
                {
                    store.old_versions.append(storage_id, &record);
                }
            };
            for write in &prepared.writes {
                let (kind, period) = (RecordKind::LateWrite, period.clone());
                let (bucket, key) = (write.bucket, &write.key[..]);
                let shared_row = write.row.as_ref().and_then(|row| row.parts().shared());
                let row = write.row.as_ref().filter(|_| shared_row.is_none()).map(|row| &row[..]);
                append(write.table, VersionRecord { kind, period, bucket, key, row, shared_row });
            }
            for table in &prepared.intents {
                append(*table, gap(period.clone()));
            }
        }
    }

    /// Makes `table` unreadable from `since` until now, if it is a partition. Its transaction has
    /// just ended, and has stored rows since then with timestamps that precede the commit. Other
    /// tables are never read as of a time before their creation.
    pub(super) fn log_filled_partition(&mut self, table: TableId, since: Timestamp) {
        let is_partition = self.store.table(table).is_some_and(|table| table.is_partition());
        if let Some(storage_id) = self.store.storage_id(table).filter(|_| is_partition) {
            self.store.old_versions.append(storage_id, &gap(since..self.clock.last()));
        }
    }

    /// Logs the late commits that this leader has committed, and returns whether no other one has a
    /// stamp up to `stamp`.
    pub(crate) fn settle_late_commits(&mut self, stamp: Timestamp) -> bool {
        self.log_late_commits(self.group.committed().min(self.speculated));
        self.history.late_commits.iter().all(|commit| !commit.period.contains(&stamp))
    }
}

/// Returns the record that makes a table unreadable for `period`.
fn gap(period: Range<Timestamp>) -> VersionRecord<'static> {
    let (kind, bucket) = (RecordKind::Gap, BucketId::GLOBAL);
    VersionRecord { kind, period, bucket, key: &[], row: None, shared_row: None }
}
