//! Deferred writes: the rows of a committing transaction that wait on disk for its decision.
//!
//! An [intent](crate::intents) takes memory beside the row that it replaces, so a transaction that
//! updates a whole table would need room for two copies of it. If there is no such room, only the
//! first log entry for each table has intents. A replica stores the other entries unopened in a
//! hidden [cold table](crate::cold), and applies them one by one once the transaction has
//! committed:
//!
//! ```text
//!   log        I  W  W  W  …  W  D            I: intents    W: deferred writes    D: the decision
//!   memory     ──────────────────┬─ apply W ─ free the replaced rows ─ apply W ─ … ─ resolve I
//!   readers    see the old rows  │ see the spilled writes over the table         │ see the new rows
//! ```
//! Only the leader that has logged the writes has their [spilled](crate::cold::SpilledWrites) form.
//! On any other replica, readers wait meanwhile, unless their snapshot precedes the decision.
//!
//! The intents keep other writers and bucket moves away from the tables, and they are what a
//! rollback or a new leader acts on. Only committed entries are stored, so the hidden table is
//! never rolled back. A snapshot contains it like any other cold table, and none is taken while it
//! is applied.

use std::ops::Bound;
use std::sync::Arc;

use basalt_base::{BucketId, LogIndex, TableId, Timestamp};
use basalt_lsm::Access;
use basalt_runtime::WorkKind;
use basalt_types::schema::{ColumnDef, Engine, TableDef};
use basalt_types::{RowWrite, SqlType};
use bytes::Bytes;

use crate::cold::{ColdWait, ScanPlan};
use crate::intents::LargeWrite;
use crate::store::{Store, WrittenKey, sorted_runs};
use crate::table::Table;

/// The number of blocks that are read at once. Each has at least one log entry.
const READ_AHEAD_BLOCKS: usize = 4;

impl Store {
    /// Applies the log entry at `log_index`, which has deferred writes and may not be committed
    /// yet.
    pub fn announce_deferred_writes(&mut self, log_index: LogIndex) {
        if self.advance_applied(log_index) {
            self.intents.get_or_insert_default().has_deferred_writes = true;
        }
    }

    /// Stores the committed log `entry` at `log_index`, which has been
    /// [announced](Store::announce_deferred_writes).
    pub fn store_deferred_writes(&mut self, log_index: LogIndex, entry: Bytes) {
        let (table, bucket) = (TableId::DEFERRED_WRITES, BucketId::GLOBAL);
        if self.table(table).is_none() {
            let columns = vec![ColumnDef::plain("entry", SqlType::Bytea, -1)];
            let def = TableDef::internal(table, "deferred writes".to_owned(), columns);
            self.create_table(Arc::new(TableDef { engine: Engine::Vinyl, ..def }));
        }
        let key = Bytes::copy_from_slice(&log_index.0.to_be_bytes());
        self.ingest_rows(log_index, &[RowWrite { table, bucket, key, row: Some(entry.into()) }]);
    }

    /// Returns whether the transaction with intents has deferred writes that are neither applied
    /// nor discarded.
    #[inline(always)]
    pub fn has_deferred_writes(&self) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.has_deferred_writes)
    }

    /// Returns whether such a transaction has committed, so that its tables lack rows.
    #[inline(always)]
    pub fn has_unapplied_writes(&self) -> bool {
        self.has_deferred_writes() && self.commit_of_intents().is_some()
    }

    /// Returns whether `table` lacks rows that a reader at `at` must see.
    #[inline(always)]
    pub fn has_unapplied_writes_in(&self, table: TableId, at: Timestamp) -> bool {
        self.has_deferred_writes()
            && self.commit_of_intents().is_some_and(|commit| commit.ts <= at)
            && self.has_intents_in(table)
    }

    /// Returns the first stored entry whose log index follows `after`, with that index.
    ///
    /// # Errors
    /// The entry is on disk.
    pub fn next_deferred_writes(
        &self,
        after: LogIndex,
    ) -> Result<Option<(LogIndex, Bytes)>, ColdWait> {
        let reader = self.cold_reader(TableId::DEFERRED_WRITES, Timestamp::MAX, Access::Background);
        let Some(reader) = reader else { return Ok(None) };
        let after = after.0.to_be_bytes();
        let range = (Bound::Excluded(&after[..]), Bound::Unbounded);
        let plan = ScanPlan { read_ahead: READ_AHEAD_BLOCKS, ..ScanPlan::default() };
        let reader = reader.expect("the newest rows are never too old");
        let next = reader.scan(BucketId::GLOBAL, range, plan).next().transpose()?;
        Ok(next.map(|next| {
            let index = next.key.as_slice().try_into().expect("the key is a log index");
            (LogIndex(u64::from_be_bytes(index)), next.seen.row.expect("no entry is deleted"))
        }))
    }

    /// Applies the `writes` of one stored entry. Their transaction must have committed.
    pub fn apply_deferred_writes(&mut self, writes: &[RowWrite]) {
        let commit = self.commit_of_intents().expect("the transaction has committed");
        if self.large_writes.back().is_none_or(|last| last.commit.log_index != commit.log_index) {
            let (tables, keys) = (self.tables_with_intents(), Default::default());
            self.large_writes.push_back(LargeWrite { commit, tables, keys });
        }
        for run in sorted_runs(writes) {
            // Any other table with this ID was created after that of the transaction was dropped.
            if !self.has_intents_in(run[0].table) {
                continue;
            }
            let put = |table: &mut Table| (table.put_writes(commit, run), table.indexes().len());
            let Some((needs_gc, indexes)) = self.change(run[0].table, put) else { continue };
            self.work().add(WorkKind::Apply, run.len() * (1 + indexes));
            let queue = &mut self.large_writes.back_mut().expect("it was added above").keys;
            for (write, _) in run.iter().zip(needs_gc).filter(|(_, needs_gc)| *needs_gc) {
                let written = WrittenKey::new(commit.log_index, commit.ts, write);
                self.queued_bytes += written.bytes();
                queue.push_back(written);
            }
        }
    }

    /// Drops the stored entries, after which the intents can be resolved. The entries must all have
    /// been applied, unless their transaction has aborted.
    pub fn end_deferred_writes(&mut self) {
        if self.has_unapplied_writes() {
            self.tables_with_intents().into_iter().for_each(|id| self.changes.record_all(id));
        }
        self.intents.iter_mut().for_each(|intents| intents.has_deferred_writes = false);
        self.drop_table(TableId::DEFERRED_WRITES);
    }
}
