//! The MVCC store for the tables of one Raft group.
//!
//! # Model
//!
//! Each key has a chain of versions, and each version carries its transaction's commit timestamp
//! and the index of the log entry that wrote it. A reader at a given timestamp sees the newest
//! version at or before it. A leader applies an entry speculatively when it proposes it, and rolls
//! back the versions above the commit index if it loses leadership:
//!
//! ```text
//!   log     1   2   3   4   5          undo list: the keys written by 4 and 5
//!                   │       │          committed(4): drops the keys of 4 from the list
//!            committed   applied       undo_above(3): removes the versions of 4 and 5
//! ```
//!
//! # Garbage collection
//!
//! Each write that supersedes a version queues its key. Once no reader can precede the write's
//! timestamp, the older versions are freed, so the cost is proportional to the number of writes and
//! not to the table size. A [`GcPin`] protects the versions that a reader or snapshot scan needs.
//! A copy of each freed version goes to the [`VersionLog`].
//! Dropped tables, indexes and buckets become invisible immediately and are freed in slices.
//!
//! For a [cold table](crate::cold), the store holds only the recent writes. Such a table is read
//! through [`Store::cold_reader`], and the other read functions panic for it.
//!
//! The store's contents are identical on all replicas, except for uncollected garbage.

mod fill;
mod garbage;
mod ordered_scan;
mod reads;
mod recent_writes;
mod runs;
mod statistics;
mod writes;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::{BucketId, IndexId, LogIndex, TableId, Timestamp};
use basalt_expr::index_expression::unfilled_column;
use basalt_runtime::{WorkKind, WorkMeter};
use basalt_types::schema::TableRef;
use basalt_types::write_block::WriteBlock;
use basalt_types::{RowLayout, RowWrite};
use xxhash_rust::xxh3::Xxh3;

use super::dropped_buckets::{DroppedBuckets, KeyPosition, keys_after};
use super::intents::{Intents, LargeWrite};
use super::secondary::SecondaryIndex;
use super::table::{EntryScan, Fetch, IndexHit, Table};
use super::version::AsOf;
use crate::changed_keys::{ChangeRecorder, ChangeTracker, TrackedRows};
use crate::deque::SegmentedQueue;
use crate::detached_bucket::DetachedBucket;
use crate::inline_key::{Key, KeyRef};
use crate::mvcc_tree::VersionChain;
use crate::ordered_map::KeyRange;
use crate::table_map::TableMap;
use crate::version_log::VersionLog;

/// A key written by a log entry, as queued for rollback, read validation and garbage collection.
#[derive(Clone, Debug)]
pub(super) struct WrittenKey {
    pub log_index: LogIndex,
    ts: Timestamp,
    pub table: TableId,
    pub bucket: BucketId,
    pub key: Key,
    /// Whether the write may have left garbage. Otherwise only read validation needs the key.
    pub needs_gc: bool,
}

impl WrittenKey {
    pub fn new(log_index: LogIndex, ts: Timestamp, write: &RowWrite) -> WrittenKey {
        let &RowWrite { table, bucket, ref key, .. } = write;
        WrittenKey { log_index, ts, table, bucket, key: Key::new(key), needs_gc: true }
    }

    /// Returns whether `next` is a later key of the same tree, so that it continues a sorted run.
    pub fn precedes(&self, next: &WrittenKey) -> bool {
        (self.table, self.bucket) == (next.table, next.bucket) && self.key < next.key
    }

    pub fn bytes(&self) -> u64 {
        size_of::<WrittenKey>() as u64 + self.key.heap_bytes()
    }
}

/// Pops the last key of a queue in log order if it was written by an entry after `index`.
pub(super) fn pop_above(
    queue: &mut SegmentedQueue<WrittenKey>,
    index: LogIndex,
) -> Option<WrittenKey> {
    let is_above = queue.back().is_some_and(|written_key| written_key.log_index > index);
    is_above.then(|| queue.pop_back()).flatten()
}

/// A reference to the physical storage that a table has at one time. A truncation or rewrite gives
/// the table different storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TableStorage {
    pub table: TableId,
    /// The storage id, which is unique over the lifetime of the store.
    pub storage_id: u64,
    /// The position as of which the rows of a cold table are in its files.
    pub flushed: Option<AsOf>,
}

/// Returns a table's keys after the position `from`, in bucket and key order.
fn rows_of<'a>(
    table: &'a Table,
    from: KeyPosition<'_>,
) -> impl Iterator<Item = (BucketId, KeyRef<'a>, VersionChain<'a>)> {
    keys_after(table.buckets_from(from.bucket), from)
}

/// A guard that prevents garbage collection of the versions visible at an MVCC position until it is
/// dropped.
#[derive(Debug)]
#[must_use = "the versions may be collected once the pin is dropped"]
pub struct GcPin(Rc<AsOf>);

impl GcPin {
    fn is(&self, known: &Weak<AsOf>) -> bool {
        std::ptr::eq(known.as_ptr(), Rc::as_ptr(&self.0))
    }
}

/// A dropped object that is waiting to be freed incrementally.
#[derive(Debug)]
enum PendingFree {
    Table(Box<DroppedTable>),
    /// A table of a store that this store has replaced.
    Replaced(Box<Table>),
    Index(Box<SecondaryIndex>),
    Bucket {
        /// The table whose indexes reference the rows, or `None` if it was dropped or belonged to a
        /// replaced store.
        table: Option<TableId>,
        rows: DetachedBucket,
    },
}

/// A dropped or truncated table, which stays intact until the snapshot scans that need it finish.
#[derive(Debug)]
struct DroppedTable {
    table: Table,
    needed_by: Vec<Weak<AsOf>>,
}

impl DroppedTable {
    fn is_needed(&self) -> bool {
        self.needed_by.iter().any(|pin| pin.strong_count() > 0)
    }
}

impl PendingFree {
    fn is_needed(&self) -> bool {
        match self {
            PendingFree::Table(dropped) => dropped.is_needed(),
            PendingFree::Bucket { rows, .. } => rows.is_needed(),
            PendingFree::Replaced(_) | PendingFree::Index(_) => false,
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            PendingFree::Table(dropped) => dropped.table.bytes(),
            PendingFree::Replaced(table) => table.bytes(),
            PendingFree::Index(index) => index.bytes(),
            // These rows are still counted in their table's size.
            PendingFree::Bucket { .. } => 0,
        }
    }
}

/// The MVCC store that holds all tables of one Raft group.
#[derive(Debug, Default)]
pub struct Store {
    pub(super) tables: TableMap<Table>,
    /// For each table, the store's table change count when it was last created, truncated or
    /// altered. A running statement compares it to detect such a change.
    definition_epochs: BTreeMap<TableId, u64>,
    table_changes: u64,
    /// For each table, the store's table change count when it was last created, truncated, or
    /// altered in a way that is incompatible with its previous definition.
    incompatible_since: TableMap<u64>,
    /// For each table, the store's table change count when it was last created, truncated or
    /// rewritten. It changes whenever all of the table's rows are replaced.
    generation: BTreeMap<TableId, u64>,
    /// The index of the last applied entry.
    applied: LogIndex,
    /// The commit index. Entries up to it are never rolled back.
    pub(super) committed: LogIndex,
    /// The keys written by entries after `committed`, in log order.
    undo: SegmentedQueue<WrittenKey>,
    /// The [fills](fill) after `committed`, in log order.
    uncommitted_fills: VecDeque<(LogIndex, WriteBlock)>,
    /// The written keys that garbage collection or read validation still needs, in log order.
    superseded: SegmentedQueue<WrittenKey>,
    /// The counterpart of `superseded` for cold tables. A flush also lets keys leave this queue.
    superseded_cold: SegmentedQueue<WrittenKey>,
    /// The keys of arriving buckets that were ingested more than once, in log order. They are not
    /// in `superseded`, which must be ordered by timestamp.
    reingested: SegmentedQueue<WrittenKey>,
    recent_writes: recent_writes::RecentWrites,
    pub(super) changes: ChangeRecorder,
    /// Maps the id of a table whose rows were moved by a rewrite to the table that now has them, so
    /// that garbage collection can find the keys that were queued under the old id.
    replaced: BTreeMap<TableId, TableId>,
    /// The unresolved intents of a large transaction, if any.
    pub(super) intents: Option<Intents>,
    /// The log index of the latest commit or abort decision of a large transaction whose intents
    /// the store has started to resolve. Never above the commit index.
    pub(super) last_resolved_decision: LogIndex,
    /// The timestamp of the newest commit with deferred writes, even if it was rolled back.
    pub(super) newest_deferred_commit: Timestamp,
    /// The resolved large transactions that garbage collection has not finished, in log order.
    pub(super) large_writes: VecDeque<LargeWrite>,
    /// The memory, in bytes, used by the keys queued for rollback, intent resolution and garbage
    /// collection.
    pub(super) queued_bytes: u64,
    /// The memory, in bytes, used by all tables and by dropped objects that are not yet freed.
    held_bytes: u64,
    pending_free: VecDeque<PendingFree>,
    pins: Vec<Weak<AsOf>>,
    /// The garbage collection pins of snapshot scans, which also keep dropped tables from being
    /// freed. Each is paired with the table change count at its creation, which determines the
    /// tables that it needs.
    scans: Vec<(u64, Weak<AsOf>)>,
    /// The containers that retain dropped buckets, one for each snapshot scan.
    dropped_buckets: Vec<Weak<RefCell<DroppedBuckets>>>,
    /// The collected versions of the tables in memory.
    pub old_versions: VersionLog,
    /// The oldest readable timestamp. Earlier reads could miss collected versions.
    readable_from: Timestamp,
    /// Whether tables can be cold. Otherwise all of them are in memory, whatever their engine.
    allows_cold_tables: bool,
    pub(crate) cold_table_ids: BTreeSet<TableId>,
    /// The memory, in bytes, used by the write buffers of the cold tables.
    cold_bytes: u64,
    /// The total growth of these buffers, in bytes.
    cold_growth: u64,
    /// A guard that snapshot scans hold until they have read these buffers.
    eviction_block: Rc<()>,
    /// The tables whose deferred key directories a scan has asked for.
    wanted_directories: std::cell::RefCell<BTreeSet<TableId>>,
    work: WorkMeter,
}

/// Divides `writes` into maximal [runs].
pub(crate) fn sorted_runs(writes: &[RowWrite]) -> impl Iterator<Item = &[RowWrite]> {
    writes.chunk_by(|a, b| {
        (a.table, a.bucket) == (b.table, b.bucket)
            && crate::inline_key::compare(&a.key, &b.key).is_lt()
    })
}

impl Store {
    pub fn new() -> Store {
        Store::default()
    }

    /// Creates an empty store that charges its work to `work`.
    pub fn with_work(work: &WorkMeter) -> Store {
        Store { work: work.clone(), ..Store::default() }
    }

    /// Creates an empty store for a replica, in which `USING VINYL` tables are cold.
    pub fn with_cold_tables(work: &WorkMeter) -> Store {
        Store { allows_cold_tables: true, ..Store::with_work(work) }
    }

    /// Returns whether any table is cold, in constant time.
    #[inline]
    pub fn has_cold_tables(&self) -> bool {
        !self.cold_table_ids.is_empty()
    }

    /// Returns the bytes in the write buffers of the cold tables, except for the tables whose
    /// intents prevent a flush.
    pub fn cold_buffer_bytes(&self) -> u64 {
        let is_blocked = |id: &TableId| self.is_cold(*id) && !self.is_flushable(*id);
        let with_intents = self.tables_with_intents().into_iter().filter(is_blocked);
        self.cold_bytes - with_intents.map(|id| self.table_bytes(id)).sum::<u64>()
    }

    /// Returns the total number of bytes that writes have added to these buffers.
    pub fn cold_growth(&self) -> u64 {
        self.cold_growth
    }

    /// Returns a guard that keeps flushed rows in the write buffers until it is dropped.
    pub(super) fn block_eviction(&self) -> Rc<()> {
        self.eviction_block.clone()
    }

    /// Returns whether a snapshot scan still needs the flushed rows in the write buffers.
    pub fn is_eviction_blocked(&self) -> bool {
        Rc::strong_count(&self.eviction_block) > 1
    }

    /// Returns the meter to which work on this store is charged.
    pub fn work(&self) -> &WorkMeter {
        &self.work
    }

    // Tables

    /// Creates an empty table, or alters the table if its id already exists.
    pub fn create_table(&mut self, def: TableRef) {
        let is_cold = self.allows_cold_tables && def.is_cold();
        match self.tables.get(&def.id) {
            Some(known) if known.cold.is_some() == is_cold => return self.alter_table(def),
            // Another engine implies a rewrite, so these rows have no place in the new table.
            Some(_) => self.drop_table(def.id),
            None => {}
        }
        self.redefine_incompatibly(def.id);
        self.generation.insert(def.id, self.table_changes);
        let (id, table) = (def.id, Table::new(def, self.table_changes));
        self.cold_table_ids.extend(is_cold.then_some(id));
        self.tables.insert(id, if is_cold { table.into_cold() } else { table });
    }

    /// Applies a changed table definition. New indexes are built synchronously unless already
    /// backfilled, and removed ones are freed incrementally. The stored rows must be readable with
    /// the new columns, so only columns that no row has may be removed, from the end.
    pub fn alter_table(&mut self, def: TableRef) {
        let id = def.id;
        let Some(known) = self.table(id).filter(|known| **known != def) else { return };
        let validated = def.valid_indexes().filter(|index| known.invalid_index(index.id).is_some());
        let mut filled = Vec::new();
        for index in validated {
            filled.extend(def.global_index(index.id).map(|global| global.table().id));
            filled.extend(unfilled_column(known, index).map(|_| id));
        }
        // Under the same version, only the columns and indexes of an uncommitted schema change come
        // or go. Other transactions do not use them, so their statements continue.
        if !def.is_compatible_with(known) {
            self.redefine_incompatibly(id);
        } else if def.version != known.version {
            self.bump_definition_epoch(id);
        }
        // An earlier snapshot lacks index entries or expressions in these tables, so they count as
        // new.
        for table in filled {
            self.generation.entry(table).and_modify(|generation| *generation = self.table_changes);
        }
        let removed = self.change(id, |table| table.alter(def));
        self.queue_free_indexes(id, removed.into_iter().flatten());
    }

    pub fn drop_table(&mut self, table: TableId) {
        self.table_changes += 1;
        self.definition_epochs.remove(&table);
        self.incompatible_since.remove(&table);
        self.generation.remove(&table);
        let Some(mut table) = self.tables.remove(&table) else { return };
        self.old_versions.remove_table(table.storage_id());
        if table.cold.take().is_some() {
            self.cold_table_ids.remove(&table.def().id);
            self.cold_bytes -= table.bytes();
        }
        // Detach its dropped buckets, so that they are not attributed to a later table with this
        // id.
        self.reassign_dropped_buckets(table.def().id, None);
        self.scans.retain(|(_, scan)| scan.strong_count() > 0);
        let older = self.scans.iter().filter(|(began, _)| table.storage_id() <= *began);
        let needed_by = older.map(|(_, scan)| scan.clone()).collect();
        let dropped = DroppedTable { table, needed_by };
        self.pending_free.push_back(PendingFree::Table(Box::new(dropped)));
    }

    /// Takes ownership of a store that this one replaces, to free it incrementally.
    pub fn free_incrementally(&mut self, replaced: Store) {
        let tables = replaced.tables.into_values().map(|mut table| {
            table.cold = None;
            PendingFree::Replaced(Box::new(table))
        });
        let dropped =
            replaced.pending_free.into_iter().map(|pending_object| match pending_object {
                // No scan continues on a replaced store, so its dropped tables need not be
                // retained.
                PendingFree::Table(dropped) => PendingFree::Replaced(Box::new(dropped.table)),
                PendingFree::Bucket { rows, .. } => PendingFree::Bucket { table: None, rows },
                other => other,
            });
        for pending_object in dropped.chain(tables) {
            self.held_bytes += pending_object.bytes();
            self.pending_free.push_back(pending_object);
        }
    }

    /// Removes all rows of a table.
    pub fn truncate_table(&mut self, id: TableId) {
        let Some(def) = self.table(id).cloned() else { return };
        self.drop_table(id);
        self.create_table(def);
    }

    /// Frees all rows of a table and their write history at once. It is meant for the write buffer
    /// of a transaction, which has no garbage collection.
    pub(super) fn clear_table(&mut self, id: TableId) -> Option<&mut Table> {
        for queue in [&mut self.undo, &mut self.superseded] {
            let mut all = std::mem::take(queue);
            while let Some(written_key) = all.pop_front() {
                match written_key.table == id {
                    true => self.queued_bytes -= written_key.bytes(),
                    false => queue.push_back(written_key),
                }
            }
        }
        self.change(id, |table| *table = Table::new(table.def().clone(), table.storage_id()))?;
        self.tables.get_mut(&id)
    }

    /// Replaces a table's definition with `def` and its rows with those of the table `rows`, which
    /// is removed. Does nothing if `rows` does not exist.
    pub fn replace_table(&mut self, def: TableRef, rows: TableId) {
        let Some(mut table) = self.tables.remove(&rows) else { return };
        self.definition_epochs.remove(&rows);
        self.incompatible_since.remove(&rows);
        self.generation.remove(&rows);
        self.drop_table(def.id);
        self.reassign_dropped_buckets(rows, Some(def.id));
        self.redefine_incompatibly(def.id);
        self.generation.insert(def.id, self.table_changes);
        if self.cold_table_ids.remove(&rows) {
            self.cold_table_ids.insert(def.id);
        }
        table.rename(def.clone());
        self.replaced.insert(rows, def.id);
        self.tables.insert(def.id, table);
    }

    /// Drops a bucket's rows from all tables, in constant time per table. [`Store::gc`] frees them.
    pub fn drop_bucket(&mut self, bucket: BucketId) {
        let tables: Vec<TableId> = self.tables().map(|table| table.id).collect();
        tables.into_iter().for_each(|table| self.drop_bucket_of(table, bucket));
    }

    /// Drops a bucket's rows from the table `id`, in constant time. [`Store::gc`] frees them.
    pub fn drop_bucket_of(&mut self, id: TableId, bucket: BucketId) {
        let Some(table) = self.tables.get_mut(&id) else { return };
        let Some(rows) = table.detach_bucket(bucket) else { return };
        for retained in self.dropped_buckets.iter().filter_map(Weak::upgrade) {
            retained.borrow_mut().retain_bucket(table.storage_id(), &rows);
        }
        self.pending_free.push_back(PendingFree::Bucket { table: Some(id), rows });
    }

    /// Starts recording the keys that are written in `rows`, for as long as the returned tracker
    /// lives. The keys of a large transaction are recorded when its intents are resolved.
    pub fn track_changes(&mut self, rows: TrackedRows) -> ChangeTracker {
        self.changes.start(rows)
    }

    /// Attributes the dropped buckets of the table `from` to the table `to`.
    fn reassign_dropped_buckets(&mut self, from: TableId, to: Option<TableId>) {
        for pending_object in &mut self.pending_free {
            if let PendingFree::Bucket { table, .. } = pending_object
                && *table == Some(from)
            {
                *table = to;
            }
        }
    }

    /// Returns a value that changes whenever the table is truncated or altered, or `None` if the
    /// table does not exist.
    pub fn definition_epoch(&self, table: TableId) -> Option<u64> {
        self.definition_epochs.get(&table).copied()
    }

    /// Returns a value that changes whenever the table is truncated or gets a definition that is
    /// incompatible with the previous one (`TableDef::is_compatible_with`). Returns `None` if the
    /// table does not exist.
    #[inline(always)]
    pub fn incompatible_since(&self, table: TableId) -> Option<u64> {
        self.incompatible_since.get(&table).copied()
    }

    /// Returns a value that changes whenever the table is truncated or rewritten, or `None` if the
    /// table does not exist.
    pub fn generation(&self, table: TableId) -> Option<u64> {
        self.generation.get(&table).copied()
    }

    /// Returns the ID of the table's physical storage, which a truncation or rewrite replaces, or
    /// `None` if the table does not exist.
    pub fn storage_id(&self, table: TableId) -> Option<u64> {
        self.tables.get(&table).map(Table::storage_id)
    }

    /// Returns the number of table changes so far. Tables that are created, truncated or rewritten
    /// later have a higher [`Store::generation`].
    pub fn table_changes(&self) -> u64 {
        self.table_changes
    }

    fn bump_definition_epoch(&mut self, table: TableId) {
        self.table_changes += 1;
        self.definition_epochs.insert(table, self.table_changes);
    }

    /// Records a definition change that is incompatible with the previous definition.
    fn redefine_incompatibly(&mut self, table: TableId) {
        self.bump_definition_epoch(table);
        self.incompatible_since.insert(table, self.table_changes);
    }

    /// Calls `change` on the table `id`, updates the store's memory accounting, and returns the
    /// closure's result. Returns `None` if the table does not exist.
    #[inline(always)]
    pub(super) fn change<T>(
        &mut self,
        id: TableId,
        change: impl FnOnce(&mut Table) -> T,
    ) -> Option<T> {
        self.change_with_log(id, |table, _| change(table))
    }

    /// Like [`Store::change`], for a change that adds to the log of old versions.
    #[inline(always)]
    fn change_with_log<T>(
        &mut self,
        id: TableId,
        change: impl FnOnce(&mut Table, &mut VersionLog) -> T,
    ) -> Option<T> {
        let table = self.tables.get_mut(&id)?;
        let before = table.bytes();
        let result = change(table, &mut self.old_versions);
        let after = table.bytes();
        self.held_bytes = self.held_bytes + after - before;
        if table.cold.is_some() {
            self.cold_bytes = self.cold_bytes + after - before;
            self.cold_growth += after.saturating_sub(before);
        }
        Some(result)
    }

    fn queue_free_indexes(&mut self, id: TableId, removed: impl Iterator<Item = SecondaryIndex>) {
        for index in removed {
            for pending_object in &mut self.pending_free {
                if let PendingFree::Bucket { table, rows } = pending_object
                    && *table == Some(id)
                {
                    rows.indexes.remove(index.def().id);
                }
            }
            self.held_bytes += index.bytes();
            self.pending_free.push_back(PendingFree::Index(Box::new(index)));
        }
    }

    // Incremental index builds

    /// Starts building `index` of the future definition `def`. Readers do not see the index until
    /// [`Store::alter_table`] applies `def`. Returns `false` if the table or index does not exist.
    pub fn begin_index(&mut self, def: &TableRef, index: IndexId) -> bool {
        let Some(index) = def.indexes.iter().find(|i| i.id == index) else { return false };
        self.change(def.id, |table| table.begin_index(def, index)).is_some()
    }

    /// Backfills up to `budget` rows into the index being built and returns how many. A result
    /// below `budget` means that the backfill is complete.
    pub fn fill_index(&mut self, table: TableId, budget: usize) -> usize {
        let filled = self.change(table, |table| table.fill_index(budget)).unwrap_or(0);
        self.work.add(WorkKind::Apply, filled);
        filled
    }

    /// Scans `range` of the table's index that has been backfilled but is not yet visible to
    /// queries. Returns the entries in key order, each with its row as of the log index `at`.
    /// Returns nothing if no index is being built.
    pub fn scan_backfilled_index(
        &self,
        table: TableId,
        range: KeyRange<'_>,
        at: LogIndex,
    ) -> impl Iterator<Item = IndexHit<'_>> {
        let at = AsOf { ts: Timestamp::MAX, log_index: at };
        let scan = EntryScan { at, commit: None, ..self.entry_scan(table, at.ts, Fetch::Always) };
        let found = self.tables.get(&table).and_then(|t| Some((t, t.backfill()?.index())));
        let hits = found.map(|(table, index)| table.index_scan(index, range, scan));
        hits.into_iter().flatten()
    }

    /// Returns the id of the table's index that is being built, if any.
    pub fn index_being_built(&self, table: TableId) -> Option<IndexId> {
        Some(self.tables.get(&table)?.backfill()?.index().def().id)
    }

    /// Abandons the index being built and frees it incrementally.
    pub fn abandon_index(&mut self, table: TableId) {
        let removed = self.change(table, Table::abandon_index);
        self.queue_free_indexes(table, removed.flatten().into_iter());
    }

    /// Estimates the bytes that the build of `index`, of the future definition `table`, needs.
    pub fn index_bytes(&self, table: &TableRef, index: IndexId) -> u64 {
        let index = table.indexes.iter().find(|def| def.id == index);
        let found = self.tables.get(&table.id).zip(index);
        found.map_or(0, |(stored, index)| stored.estimate_index_bytes(table, index))
    }

    pub fn table(&self, table: TableId) -> Option<&TableRef> {
        self.tables.get(&table).map(Table::def)
    }

    /// Returns the definition of `table` and the layout of its rows, if it exists.
    pub fn table_with_layout(&self, table: TableId) -> Option<(&TableRef, &RowLayout)> {
        self.tables.get(&table).map(|table| (table.def(), table.layout()))
    }

    /// Returns the tables that store relations, which excludes the segments of the change feed and
    /// the deferred writes.
    pub fn tables(&self) -> impl Iterator<Item = &TableRef> {
        self.relations().map(Table::def)
    }

    fn relations(&self) -> impl Iterator<Item = &Table> {
        let tables = self.tables.values_before(TableId::FIRST_SEGMENT);
        tables.filter(|table| table.def().id != TableId::DEFERRED_WRITES)
    }

    /// Returns all tables, including those that [`Store::tables`] omits.
    pub fn tables_and_segments(&self) -> impl Iterator<Item = &TableRef> {
        self.tables.values().map(Table::def)
    }

    // Snapshots and verification

    /// Returns a hash of all table definitions and current rows, which is equal on replicas that
    /// have applied the same entries. Repeated calls only rehash the buckets that changed.
    pub fn state_hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        for (id, table) in self.tables.iter() {
            hash.update(&id.0.to_le_bytes());
            let intents = self.has_intents_in(*id).then(|| self.commit_of_intents());
            hash.update(&table.digest(intents).to_le_bytes());
        }
        hash.digest()
    }

    /// Returns the store's keys with their version chains in table, bucket and key order, starting
    /// after the position `from` in `table` and continuing through all later tables.
    fn rows_from(
        &self,
        table: TableId,
        from: KeyPosition<'_>,
    ) -> impl Iterator<Item = (TableId, BucketId, KeyRef<'_>, VersionChain<'_>)> {
        self.tables.iter_from(table).flat_map(move |(id, rows)| {
            let from = if *id == table { from } else { KeyPosition::START };
            let found = rows_of(rows, from);
            found.map(move |(bucket, key, chain)| (*id, bucket, key, chain))
        })
    }

    /// Returns references to the current storage of all tables, ordered by table id.
    pub(super) fn table_storages(&self) -> impl Iterator<Item = TableStorage> {
        self.tables.iter().map(|(id, table)| TableStorage {
            table: *id,
            storage_id: table.storage_id(),
            flushed: table.cold.as_ref().map(|cold| cold.flushed()),
        })
    }

    /// Returns the keys of the storage `rows` after a position, in bucket and key order, even if
    /// its table was since dropped or rewritten. Complete only under a pin from
    /// [`Store::pin_tables`].
    pub(super) fn keys_of(
        &self,
        rows: TableStorage,
        from: KeyPosition<'_>,
    ) -> impl Iterator<Item = (BucketId, KeyRef<'_>, VersionChain<'_>)> {
        let is_match = |table: &&Table| table.storage_id() == rows.storage_id;
        let elsewhere = || {
            basalt_runtime::sometimes!(
                "snapshots: a table dropped or replaced while it was being scanned"
            );
            let dropped = self.dropped_tables().map(|dropped| &dropped.table);
            self.tables.values().chain(dropped).find(is_match)
        };
        let table = self.tables.get(&rows.table).filter(is_match).or_else(elsewhere);
        table.into_iter().flat_map(move |table| rows_of(table, from))
    }

    fn dropped_tables(&self) -> impl Iterator<Item = &DroppedTable> {
        self.pending_free.iter().filter_map(|pending_object| match pending_object {
            PendingFree::Table(dropped) => Some(&**dropped),
            _ => None,
        })
    }

    pub(super) fn each_table(&self) -> impl Iterator<Item = &Table> {
        self.tables.values()
    }

    /// Returns a table's dropped buckets that are not yet freed, and which its indexes still
    /// reference.
    pub(super) fn dropped_bucket_rows(&self, id: TableId) -> impl Iterator<Item = &DetachedBucket> {
        self.pending_free.iter().filter_map(move |pending_object| match pending_object {
            PendingFree::Bucket { table, rows } if *table == Some(id) => Some(rows),
            _ => None,
        })
    }

    /// Recomputes `queued_bytes` from scratch, for verification.
    pub(super) fn recount_queued(&self) -> u64 {
        let queues =
            [&self.undo, &self.superseded, &self.superseded_cold, &self.reingested].into_iter();
        let intents = self.intents.iter().flat_map(|intents| [&intents.keys, &intents.resolved]);
        let large = self.large_writes.iter().map(|write| &write.keys);
        queues
            .chain(intents)
            .chain(large)
            .flat_map(SegmentedQueue::iter)
            .map(WrittenKey::bytes)
            .sum()
    }

    /// Returns the bytes of the dropped objects that are not yet freed.
    pub(super) fn pending_free_bytes(&self) -> u64 {
        self.pending_free.iter().map(PendingFree::bytes).sum()
    }
}
