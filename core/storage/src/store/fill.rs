//! Writes to storage that is private to one uncommitted transaction.
//!
//! No other transaction reads such a table, and it is dropped unless its transaction commits. Its
//! rows therefore need no intents, and their keys join no queue for read validation. They arrive in
//! sorted [blocks](WriteBlock), which are merged into the trees one leaf at a time. A leader that
//! must roll an entry back finds its keys in the block.

use std::ops::Bound;

use basalt_base::{LogIndex, TableId, Timestamp};
use basalt_runtime::WorkKind;
use basalt_types::write_block::{BlockWrite, WriteBlock};

use super::ordered_scan::is_bulk_load;
use super::{Store, WrittenKey};
use crate::inline_key::compare;
use crate::table::Table;
use crate::version::VersionRef;

/// Divides `writes` into maximal [runs](super::runs).
fn runs_of<'w, 'a>(writes: &'w [BlockWrite<'a>]) -> impl Iterator<Item = &'w [BlockWrite<'a>]> {
    writes.chunk_by(|a, b| {
        a.table == b.table && a.bucket == b.bucket && compare(a.key, b.key).is_lt()
    })
}

impl Store {
    /// Applies a log entry that stores `block` in private storage at the timestamp `ts`. Returns
    /// `false` and does nothing if the entry was already applied.
    pub fn fill(&mut self, log_index: LogIndex, ts: Timestamp, block: &WriteBlock) -> bool {
        let writes = block.writes();
        // The flush of a cold table depends on the queue of its keys.
        if self.has_cold_tables() && writes.iter().any(|write| self.is_cold(write.table)) {
            return self.apply(log_index, ts, &block.to_row_writes());
        }
        if !self.advance_applied(log_index) {
            return false;
        }
        let is_bulk = is_bulk_load(writes.len());
        for run in runs_of(&writes) {
            let BlockWrite { table: id, bucket, .. } = run[0];
            assert!(!self.has_intents_in(id), "entry {log_index} fills {id}, which has intents");
            let rows =
                run.iter().map(|write| (write.key, VersionRef { ts, log_index, row: write.row }));
            let rows: Vec<_> = rows.collect();
            let put = |table: &mut Table| {
                if is_bulk {
                    table.defer_directory();
                }
                (table.put_run(bucket, &rows), table.indexes().len())
            };
            let Some((needs_gc, indexes)) = self.change(id, put) else { continue };
            self.work.add(WorkKind::Apply, run.len() * (1 + indexes));
            for (write, needs_gc) in run.iter().zip(needs_gc) {
                self.changes.record(id, bucket, write.key, || write.row.map_or(0, <[u8]>::len));
                // A key is stored again for a sequence, and when an online change catches up.
                if needs_gc {
                    let written = WrittenKey::new(log_index, ts, &block.share(write));
                    self.queued_bytes += written.bytes();
                    self.superseded.push_back(written);
                }
            }
        }
        if log_index > self.committed {
            self.uncommitted_fills.push_back((log_index, block.clone()));
        }
        true
    }

    /// Returns the position of a write whose key is that of the previous write, or is already in
    /// its table. Only tables in memory are searched.
    pub fn find_duplicate(&self, writes: &[BlockWrite<'_>]) -> Option<usize> {
        let mut start = 0;
        for run in runs_of(writes) {
            let BlockWrite { table, bucket, key: first, .. } = run[0];
            let previous = writes[..start].last();
            if previous
                .is_some_and(|last| (last.table, last.bucket, last.key) == (table, bucket, first))
            {
                return Some(start);
            }
            let stored = self.tables.get(&table).filter(|stored| stored.cold.is_none());
            let range = (Bound::Included(first), Bound::Included(run[run.len() - 1].key));
            let has_row = |write: &BlockWrite<'_>| {
                let chain = stored.and_then(|stored| stored.chain(bucket, write.key));
                chain.is_some_and(|chain| chain.newest.row.is_some())
            };
            // A load in key order needs one search per run.
            if let Some(tree) = stored.and_then(|stored| stored.bucket(bucket))
                && tree.range(range).next().is_some()
                && let Some(at) = run.iter().position(has_row)
            {
                return Some(start + at);
            }
            start += run.len();
        }
        None
    }

    /// Makes `table` count as new, because the transaction that has filled it has ended. An earlier
    /// snapshot would have only a part of its rows.
    pub fn renew_generation(&mut self, table: TableId) {
        if let Some(generation) = self.generation.get_mut(&table) {
            self.table_changes += 1;
            *generation = self.table_changes;
        }
    }

    /// Rolls back the newest fill if it was logged after `index`, and returns its number of rows.
    pub(super) fn undo_fill_above(&mut self, index: LogIndex) -> Option<usize> {
        self.uncommitted_fills.back().filter(|(log_index, _)| *log_index > index)?;
        let (log_index, block) = self.uncommitted_fills.pop_back()?;
        for write in block.to_row_writes() {
            let written = WrittenKey::new(log_index, Timestamp(0), &write);
            self.remove_versions(written, |version| version.log_index <= index);
        }
        Some(block.len())
    }
}
