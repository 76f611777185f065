//! The state of a replica set of release 0.1, rebuilt from a snapshot and the log after it.

use std::collections::BTreeMap;
use std::ops::Bound;

use basalt_base::{BucketId, GroupId, LogIndex, TableId, Term, Timestamp, TransactionId};
use basalt_runtime::{Rng, WorkMeter};
use basalt_shard::txn::Ledger;
use basalt_shard::txn::ledger::{BucketChange, MigrationPart, PreparedTransaction};
use basalt_storage::lsm::{FileSpace, Options, Pins};
use basalt_storage::snapshot::{SnapshotError, SnapshotLoad, SnapshotReader};
use basalt_storage::wal::LogEntry;
use basalt_storage::{DiskHandle, Store};
use basalt_types::RowWrite;
use basalt_types::schema::{Distribution, TableDef, TableRef};
use bytes::Bytes;

use super::OfflineError;
use super::format1::{self, Draft, ShardEffect, ShardState, StorageOp};
use crate::persistence::cold::page_scan::PageScan;

/// The size of one read from a snapshot file, in bytes.
pub const READ_BYTES: usize = 4 << 20;
/// The size of the cache of the blocks of cold tables, in bytes.
const CACHE_BYTES: u64 = 32 << 20;
/// The sizes of cold files, of which only the read-ahead matters because none is written.
const FILE_OPTIONS: Options = Options {
    block_bytes: 4 << 10,
    partition_blocks: 64,
    file_bytes: 64 << 20,
    read_ahead_blocks: 32,
    runs_before_compaction: 4,
};

/// The parts of a replica set's state to rebuild.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The transactions and the ownership of buckets. The store then has no tables.
    Ledger,
    Rows,
}

/// A replica that applies every entry as committed.
pub struct ReplicaSet {
    pub ledger: Ledger,
    pub drafts: BTreeMap<TransactionId, Draft>,
    /// The highest commit timestamp.
    pub clock: Timestamp,
    extent: Extent,
    store: Store,
    space: FileSpace,
    applied: LogIndex,
    /// The term of the leader that has logged the store's intents.
    intents_term: Term,
}

/// Returns `table` without a key directory, of which release 0.1 has no files. A global table has
/// none, and storage does not otherwise depend on the distribution.
fn without_directory(table: &TableDef) -> TableDef {
    TableDef { distribution: Distribution::Global, ..table.clone() }
}

/// Returns `table` without its indexes, which a restore derives from the rows.
fn without_indexes(table: &TableRef) -> TableRef {
    let (indexes, global_indexes) = Default::default();
    TableRef::new(TableDef { indexes, global_indexes, ..without_directory(table) })
}

impl ReplicaSet {
    /// Returns the replica set `group` before its first entry.
    pub fn new(disk: &DiskHandle, group: GroupId, extent: Extent) -> ReplicaSet {
        let work = WorkMeter::default();
        let space = FileSpace::new(Box::new(disk.clone()), FILE_OPTIONS, Rng::from_u64(0), &work);
        space.set_cache_capacity(CACHE_BYTES);
        ReplicaSet {
            ledger: Ledger::new(group),
            drafts: BTreeMap::new(),
            clock: Timestamp(0),
            extent,
            store: Store::with_cold_tables(&work),
            space,
            applied: LogIndex(0),
            intents_term: Term(0),
        }
    }

    /// Loads the snapshot that `reader` has opened. No entry may have been applied.
    pub async fn load(&mut self, reader: &mut SnapshotReader) -> Result<(), SnapshotError> {
        let first = reader.next_chunk().await?.unwrap_or_default();
        let mut load = SnapshotLoad::start(&first)?;
        let meta = load.meta().clone();
        let ShardState { applied_at, ledger, drafts, tables, mut manifests } =
            format1::shard_state(meta.state)?;
        (self.ledger, self.drafts, self.clock) = (ledger, drafts, applied_at.max(meta.ts));
        (self.applied, self.intents_term) = (meta.index, meta.term);
        if self.extent == Extent::Ledger {
            return Ok(());
        }
        // The manifest of a cold table lists the files of its indexes too.
        for table in &tables {
            self.store.create_table(if table.is_cold() {
                without_directory(table).into()
            } else {
                without_indexes(table)
            });
        }
        self.store.read_cold_manifests(&mut manifests, &self.space)?;
        manifests.finish()?;
        if self.store.cold_files().next().is_some() {
            self.space.find_present_files().await?;
        }
        while let Some(chunk) = reader.next_chunk().await? {
            load.chunk(&mut self.store, &chunk)?;
        }
        load.finish(&mut self.store);
        for table in tables.iter().filter(|table| table.is_cold()) {
            self.store.alter_table(without_indexes(table));
        }
        Ok(())
    }

    /// Applies the next `entry`, which must not be a change of the membership.
    pub fn apply(&mut self, entry: &LogEntry) -> Result<(), OfflineError> {
        let effect = if !entry.data.is_empty() {
            format1::shard_entry(entry.data.clone())
                .map_err(|error| OfflineError(format!("log entry {}: {error}", entry.index)))?
        } else if self.intents_term < entry.term && !self.ledger.has_prepared_intents() {
            // A new leader aborts the intents that its predecessor has not prepared.
            ShardEffect::Decision(None)
        } else {
            ShardEffect::None
        };
        if matches!(effect, ShardEffect::Intents { .. }) {
            self.intents_term = entry.term;
        }
        self.perform(entry.index, effect);
        Ok(())
    }

    /// Ends the prepared transactions as `has_committed` tells, and aborts all other intents.
    pub fn end_transactions(&mut self, has_committed: impl Fn(TransactionId) -> bool) {
        if !self.ledger.has_prepared_intents() {
            self.perform(LogIndex(self.applied.0 + 1), ShardEffect::Decision(None));
        }
        // A table that has intents takes no other writes, so the transaction with intents is first.
        let prepared = self.ledger.prepared().map(|(id, of)| (of.intents.is_empty(), id));
        let mut prepared = Vec::from_iter(prepared);
        prepared.sort_unstable();
        for (_, id) in prepared {
            let commit = has_committed(id).then_some(Timestamp(self.clock.0 + 1));
            self.perform(LogIndex(self.applied.0 + 1), ShardEffect::End(id, commit));
        }
    }

    fn perform(&mut self, index: LogIndex, effect: ShardEffect) {
        // The store then keeps no information for a rollback.
        self.store.committed(index);
        match effect {
            ShardEffect::Write(at, writes) => self.write(index, at, &writes),
            ShardEffect::Schema(ops) => ops.into_iter().for_each(|op| self.change_storage(op)),
            ShardEffect::Intents { writes, are_staged: true } => {
                self.store.put_staged_intents(index, &writes);
            }
            ShardEffect::Intents { writes, are_staged: false } => {
                self.store.put_intents(index, &writes);
            }
            ShardEffect::Decision(commit) => self.decide(index, commit),
            ShardEffect::Prepare { transaction, primary, writes } => {
                let intents = match writes {
                    Some(_) => Default::default(),
                    None => self.store.tables_with_intents(),
                };
                let (writes, final_vote) = (writes.unwrap_or_default(), None);
                let prepared = PreparedTransaction { primary, writes, intents, final_vote };
                self.ledger.prepare(index, transaction, prepared);
            }
            ShardEffect::End(transaction, commit) => {
                match (self.ledger.end(index, transaction, commit, &[]), commit) {
                    (Some(prepared), _) if !prepared.intents.is_empty() => {
                        self.decide(index, commit)
                    }
                    (Some(prepared), Some(at)) => self.write(index, at, &prepared.writes),
                    _ => {}
                }
            }
            ShardEffect::Forget(transactions) => self.ledger.forget(index, &transactions),
            ShardEffect::Buckets(change) => self.change_buckets(index, change),
            ShardEffect::None => {}
        }
        self.ledger.committed(index);
        self.applied = index;
    }

    fn write(&mut self, index: LogIndex, at: Timestamp, writes: &[RowWrite]) {
        self.clock = self.clock.max(at);
        self.store.apply(index, at, writes);
    }

    fn decide(&mut self, index: LogIndex, commit: Option<Timestamp>) {
        self.clock = self.clock.max(commit.unwrap_or_default());
        self.store.decide_intents(index, commit);
        self.store.resolve_intents(usize::MAX);
    }

    fn change_storage(&mut self, op: StorageOp) {
        match op {
            StorageOp::PutDraft { transaction, draft: Some(draft) } => {
                self.drafts.insert(transaction, draft);
            }
            StorageOp::PutDraft { transaction, draft: None } => {
                drop(self.drafts.remove(&transaction))
            }
            _ if self.extent == Extent::Ledger => {}
            StorageOp::PutTable(table) | StorageOp::BuildIndex { table, .. } => {
                self.store.create_table(without_indexes(&table));
            }
            StorageOp::DropTable(id) => self.store.drop_table(id),
            StorageOp::SwapIn { table, storage } => {
                self.store.replace_table(without_indexes(&table), storage);
            }
        }
    }

    fn change_buckets(&mut self, index: LogIndex, change: BucketChange) {
        let (emptied, arrived) = self.ledger.change_buckets(&change);
        for bucket in emptied {
            self.store.drop_bucket(bucket);
        }
        if let BucketChange::Arrive(MigrationPart { cleared, mut rows, .. }) = change {
            for table in cleared {
                arrived.iter().for_each(|bucket| self.store.drop_bucket_of(table, *bucket));
            }
            rows.retain(|row| arrived.contains(&row.bucket));
            self.store.ingest_rows(index, &rows);
        }
    }

    /// Returns the buckets in which the stored `table` may have rows.
    pub fn buckets_of(&self, table: TableId) -> Vec<BucketId> {
        self.store.buckets_from(table, BucketId(0)).collect()
    }

    /// Passes the rows of `bucket` in the stored `table` to `visit`, one page at a time.
    pub async fn scan(
        &self,
        table: TableId,
        bucket: BucketId,
        mut visit: impl AsyncFnMut(Vec<RowWrite>) -> Result<(), OfflineError>,
    ) -> Result<(), OfflineError> {
        let (mut after, mut pins) = (Bytes::new(), Pins::default());
        loop {
            let mut page = PageScan::at(Timestamp(Timestamp::MAX.0 - 1));
            let is_complete = page.scan(&self.store, table, bucket, &after, Bound::Unbounded)?;
            if let Some(last) = page.last_key {
                (after, pins) = (last, Pins::default());
            }
            if let Some(wait) = page.wait {
                let loaded = wait.load(&self.space).await;
                pins.absorb(loaded.map_err(|error| OfflineError(error.to_string()))?);
            }
            if !page.rows.is_empty() {
                visit(page.rows).await?;
            }
            if is_complete {
                return Ok(());
            }
        }
    }
}
