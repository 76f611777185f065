//! Writes: applying log entries, loading a snapshot, and committing or rolling back entries.

use basalt_base::{BucketId, LogIndex, TableId, Timestamp};
use basalt_runtime::WorkKind;
use basalt_types::RowWrite;

use super::{Store, WrittenKey, pop_above, sorted_runs};
use crate::table::Table;
use crate::version::{AsOf, VersionRef};

impl Store {
    /// Applies a log entry's writes at timestamp `ts`. Returns `false` and does nothing if the
    /// entry was already applied. Writes to a dropped table are skipped.
    pub fn apply(&mut self, log_index: LogIndex, ts: Timestamp, writes: &[RowWrite]) -> bool {
        let is_new = log_index > self.applied;
        if is_new {
            self.apply_part(log_index, ts, writes);
        }
        is_new
    }

    /// Like [`Store::apply`], for one of several transactions that the entry at `log_index` commits
    /// with ascending timestamps. No later entry may have been applied.
    pub fn apply_part(&mut self, log_index: LogIndex, ts: Timestamp, writes: &[RowWrite]) {
        assert!(log_index >= self.applied, "entry {log_index} is applied after {}", self.applied);
        self.applied = log_index;
        self.defer_directories(writes);
        if writes.len() > 1 {
            RowWrite::prefetch(writes);
        }
        self.recent_writes.record(ts, writes, self.tracks_write_history());
        for run in sorted_runs(writes) {
            match run {
                [write] => self.put(log_index, ts, write),
                _ => self.put_run(AsOf { ts, log_index }, run),
            }
        }
    }

    /// Applies the log entry at `log_index`, which contains rows migrated from another replica set.
    /// Each row is written with its own original commit timestamp. Returns `false` and does nothing
    /// if the entry was already applied.
    pub fn apply_moved(&mut self, log_index: LogIndex, rows: &[(Timestamp, RowWrite)]) -> bool {
        if !self.advance_applied(log_index) {
            return false;
        }
        for (ts, write) in rows {
            self.recent_writes.record(*ts, std::slice::from_ref(write), false);
            // The former owner has counted the write.
            let counters = self.row_counters(write.table);
            self.put(log_index, *ts, write);
            self.change(write.table, |table| table.row_counters = counters);
        }
        true
    }

    /// Advances the applied index to `log_index`. Returns `false` if the entry was already applied.
    pub(crate) fn advance_applied(&mut self, log_index: LogIndex) -> bool {
        let is_new = log_index > self.applied;
        self.applied = self.applied.max(log_index);
        is_new
    }

    pub(super) fn put(&mut self, log_index: LogIndex, ts: Timestamp, write: &RowWrite) {
        let &RowWrite { table: id, bucket, .. } = write;
        assert!(!self.has_intents_in(id), "entry {log_index} writes to {id}, which has intents");
        let put = |table: &mut Table| {
            table.buffer_replaced_row(bucket, &write.key);
            (table.put_write(AsOf { ts, log_index }, write), table.indexes().len())
        };
        let Some((collect, indexes)) = self.change(id, put) else { return };
        self.work.add(WorkKind::Apply, 1 + indexes);
        self.queue_written(AsOf { ts, log_index }, write, collect);
    }

    /// Queues the key of `write`, which was stored at `written`, wherever it is still needed.
    #[inline(always)]
    pub(super) fn queue_written(&mut self, written: AsOf, write: &RowWrite, needs_gc: bool) {
        let (AsOf { ts, log_index }, id, bucket) = (written, write.table, write.bucket);
        self.changes.record(id, bucket, &write.key, || write.row_len());
        let written_key = WrittenKey { needs_gc, ..WrittenKey::new(log_index, ts, write) };
        // An insert creates no garbage, but an open transaction may need it for read validation.
        if needs_gc || self.tracks_write_history() {
            self.queued_bytes += written_key.bytes();
            let is_cold = self.is_cold(id);
            let queue = if is_cold { &mut self.superseded_cold } else { &mut self.superseded };
            queue.push_back(written_key.clone());
        }
        if log_index > self.committed {
            assert!(
                self.undo.back().is_none_or(|last| last.log_index <= log_index),
                "entry {log_index} writes versions out of log order"
            );
            self.queued_bytes += written_key.bytes();
            self.undo.push_back(written_key);
        }
    }

    /// Applies `writes`, which the committed log entry at `log_index` migrates into this store or
    /// adds to the change feed. They get timestamp 0, because no statement reads them yet. Only a
    /// snapshot scan can need the versions that they replace.
    pub fn ingest_rows(&mut self, log_index: LogIndex, writes: &[RowWrite]) {
        self.defer_directories(writes);
        let written = AsOf { ts: Timestamp(0), log_index };
        for run in sorted_runs(writes) {
            let put = |table: &mut Table| {
                table.cold.iter_mut().for_each(|cold| cold.last_ingest = log_index);
                let counters = table.row_counters;
                let needs_gc = table.put_writes(written, run);
                table.row_counters = counters;
                needs_gc
            };
            let needs_gc = self.change(run[0].table, put).unwrap_or_default();
            for (write, _) in run.iter().zip(needs_gc).filter(|(_, needs_gc)| *needs_gc) {
                let written_key = WrittenKey::new(log_index, written.ts, write);
                self.queued_bytes += written_key.bytes();
                self.reingested.push_back(written_key);
            }
        }
        self.work.add(WorkKind::Apply, writes.len());
    }

    /// Stores `writes` at the position `written`, which may precede that of earlier writes. Their
    /// keys must be new. They cannot be rolled back, so this is meant for the write buffer of a
    /// transaction.
    pub fn put_permanently(&mut self, written: AsOf, writes: &[RowWrite]) {
        self.defer_directories(writes);
        for run in sorted_runs(writes) {
            self.change(run[0].table, |table| table.put_writes(written, run));
        }
        self.work.add(WorkKind::Apply, writes.len());
    }

    /// Bulk-loads snapshot rows, which must sort after the bucket's existing keys. Only valid
    /// before any entry is applied. Returns `false` if the table does not exist.
    pub(crate) fn load(
        &mut self,
        table: TableId,
        bucket: BucketId,
        rows: &[(&[u8], VersionRef<'_>)],
    ) -> bool {
        self.work.add(WorkKind::Apply, rows.len());
        self.change(table, |table| table.load(bucket, rows)).is_some()
    }

    /// Inserts up to `budget` index entries for loaded rows and returns how many. A result below
    /// `budget` means that the indexes are complete.
    pub(crate) fn fill_loaded(&mut self, budget: usize) -> usize {
        let tables: Vec<TableId> = self.tables.keys().copied().collect();
        let mut filled = 0;
        for id in tables {
            filled += self.change(id, |table| table.fill_loaded(budget - filled)).unwrap_or(0);
        }
        self.work.add(WorkKind::Apply, filled);
        filled
    }

    /// Completes a snapshot restore by marking everything up to `at` as applied and committed.
    pub(crate) fn finish_load(&mut self, at: AsOf) {
        assert_eq!(self.applied, LogIndex(0), "a snapshot is loaded into an empty store");
        self.fill_loaded(usize::MAX);
        self.applied = at.log_index;
        self.readable_from = self.readable_from.max(at.ts);
        self.committed(at.log_index);
    }

    /// Returns the timestamp of the newest write to a table, even if that write was rolled back.
    pub fn newest_write(&self, table: TableId) -> Timestamp {
        self.tables.get(&table).map_or(Timestamp(0), Table::newest_write)
    }

    /// Returns the timestamps of the newest insert into and delete from a table in memory.
    pub fn newest_key_changes(&self, table: TableId) -> crate::table::KeyChanges {
        self.tables.get(&table).map(Table::newest_key_changes).unwrap_or_default()
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Records that the entries up to `index` are committed, and drops their undo information.
    pub fn committed(&mut self, index: LogIndex) {
        self.committed = self.committed.max(index);
        while let Some(written_key) = self.undo.front()
            && written_key.log_index <= index
        {
            self.queued_bytes -= written_key.bytes();
            self.undo.pop_front();
        }
        while self.uncommitted_fills.front().is_some_and(|(log_index, _)| *log_index <= index) {
            self.uncommitted_fills.pop_front();
        }
    }

    /// Rolls back the entries after `index`, which must not precede the commit index, in at most
    /// `budget` steps. Returns `true` once the rollback is complete. No entry may be applied until
    /// then.
    pub fn undo_above(&mut self, index: LogIndex, budget: usize) -> bool {
        assert!(
            index >= self.committed,
            "undo above {index}, but entries up to {} are committed",
            self.committed
        );
        self.undo_decision_above(index);
        self.undo_staging_above(index);
        let mut steps = 0;
        while steps < budget {
            steps += 1;
            let queued = pop_above(&mut self.superseded, index);
            if let Some(written_key) =
                queued.or_else(|| pop_above(&mut self.superseded_cold, index))
            {
                self.queued_bytes -= written_key.bytes();
            } else if let Some(written_key) = pop_above(&mut self.undo, index) {
                self.queued_bytes -= written_key.bytes();
                self.remove_versions(written_key, |version| version.log_index <= index);
            } else if !self.undo_intent_above(index) {
                if let Some(rows) = self.undo_fill_above(index) {
                    steps += rows;
                    continue;
                }
                self.applied = self.applied.min(index);
                return true;
            }
        }
        false
    }

    /// Rolls back the versions of the row `written_key` for which `keep` returns `false`. If that
    /// leaves a tombstone as the newest version, queues it for garbage collection.
    pub(crate) fn remove_versions(
        &mut self,
        written_key: WrittenKey,
        keep: impl Fn(VersionRef<'_>) -> bool,
    ) {
        let WrittenKey { table: id, bucket, key, .. } = written_key;
        self.work.add(WorkKind::Undo, 1);
        self.change(id, |table| {
            table.take_versions(bucket, key.as_slice(), |tree, key| tree.remove_unless(key, keep));
            table.cold.iter_mut().for_each(|cold| cold.has_rolled_back = true);
        });
        let newest = self.chain(id, bucket, key.as_slice()).map(|chain| chain.newest);
        if let Some(VersionRef { ts, log_index, row: None }) = newest.filter(|_| !self.is_cold(id))
        {
            // Requeue the uncovered tombstone, because garbage collection may have passed it while
            // a newer version covered it.
            let written_key = WrittenKey { ts, log_index, table: id, bucket, key, needs_gc: true };
            self.queued_bytes += written_key.bytes();
            self.superseded.insert_sorted(written_key, |other| other.log_index < log_index);
        }
    }
}
