//! The rows of one Raft group's tables.
//!
//! # Model
//!
//! A key leads to its versions, newest first, each with the timestamp of its transaction and the
//! index of the log entry that made it. Readers name a timestamp and see the newest version at or
//! below it. A leader applies an entry when it appends it; should it lose leadership, the versions
//! above the commit index are popped:
//!
//! ```text
//!   log     1   2   3   4   5          undo list: the keys written by 4 and 5
//!                   │       │          committed(4): forget 4's
//!            committed   applied       undo_above(3): pop the versions of 4 and 5
//! ```
//!
//! # Garbage
//!
//! Each write over an older version queues its key. Once no reader can be below the write's
//! timestamp, what is under it goes: work follows writes, never table sizes. What a snapshot scan
//! still needs is kept by a hold. Dropped tables, indexes and buckets disappear at once and are freed
//! in slices.
//!
//! Everything here is the same on every replica, except how much garbage is left.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::{BucketId, IndexId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_runtime::memory::{Demand, Wanted, allocation_bytes};
use basalt_runtime::{WorkKind, WorkMeter};
use basalt_types::RowWrite;
use basalt_types::schema::TableRef;
use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::dropped_buckets::{DroppedBuckets, keys_behind};
use super::intents::{Intents, LargeWrite};
use super::key::{Key, KeyRef};
use super::scan::BucketScan;
use super::secondary::{IndexEntry, SecondaryIndex};
use super::table::{Building, IndexHit, Seen, Table, see};
use super::version::{AsOf, VersionRef};
use crate::deque::SegmentedQueue;
use crate::merge_iter::Merge;
use crate::mvcc_tree::{BucketTree, Chain};
use crate::ordered_map::{KeyRange, OrderedIndex};

/// Bytes of a key of an index, before anybody knows them.
const INDEX_KEY_BYTES: usize = 32;

/// Bytes that a row takes in its tree besides those of its key and its own, at most.
const ENTRY_BYTES: usize = 32;

/// A key a log entry wrote to.
#[derive(Clone, Debug)]
pub(super) struct Touched {
    pub log_index: LogIndex,
    ts: Timestamp,
    pub table: TableId,
    pub bucket: BucketId,
    pub key: Key,
}

impl Touched {
    pub fn new(log_index: LogIndex, ts: Timestamp, write: &RowWrite) -> Touched {
        let &RowWrite { table, bucket, ref key, .. } = write;
        Touched { log_index, ts, table, bucket, key: Key::new(key) }
    }

    pub fn bytes(&self) -> u64 {
        size_of::<Touched>() as u64 + self.key.heap_bytes()
    }
}

/// Takes the last key out of a queue in log order, if an entry above `index` wrote to it.
pub(super) fn pop_above(queue: &mut SegmentedQueue<Touched>, index: LogIndex) -> Option<Touched> {
    let is_above = queue.back().is_some_and(|touched| touched.log_index > index);
    is_above.then(|| queue.pop_back()).flatten()
}

/// What was dropped and is being freed.
#[derive(Debug)]
enum Doomed {
    Table(Box<DroppedTable>),
    /// Of a store in whose place this one came.
    Replaced(Box<Table>),
    Index(SecondaryIndex),
    Bucket {
        table: TableId,
        bucket: BucketId,
        tree: Box<BucketTree>,
    },
    /// Of a bucket whose table is gone, or belongs to a store in whose place this one came.
    Rows(Box<BucketTree>),
}

/// A dropped or truncated table. It stays whole for whoever reads as of a time when it was there.
#[derive(Debug)]
struct DroppedTable {
    table: Table,
    needed_by: Vec<Weak<AsOf>>,
}

impl DroppedTable {
    fn is_needed(&self) -> bool {
        self.needed_by.iter().any(|hold| hold.strong_count() > 0)
    }
}

/// The rows that a table has at some time. Another one may take them over, or it gets others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct TableRows {
    pub table: TableId,
    /// Different for all rows that tables of a store ever had.
    pub number: u64,
}

/// The keys of a table from a bucket on, in it only those behind a key.
fn rows_of<'a>(
    table: &'a Table,
    from: (BucketId, Option<&[u8]>),
) -> impl Iterator<Item = (BucketId, KeyRef<'a>, Chain<'a>)> {
    keys_behind(table.buckets_from(from.0), from)
}

/// A promise that garbage collection keeps what a reader as of some time needs, until it is dropped.
#[derive(Debug)]
#[must_use = "without it the versions may go"]
pub struct Hold(Rc<AsOf>);

impl Hold {
    fn is(&self, known: &Weak<AsOf>) -> bool {
        std::ptr::eq(known.as_ptr(), Rc::as_ptr(&self.0))
    }
}

/// The tables of a group.
#[derive(Debug, Default)]
pub struct Store {
    tables: BTreeMap<TableId, Table>,
    /// When each table was created, truncated or got another definition: the `table_changes` of that time.
    shaped: BTreeMap<TableId, u64>,
    table_changes: u64,
    /// As `shaped`, but without definitions that are compatible with the one before.
    incompatible_since: BTreeMap<TableId, u64>,
    /// The `table_changes` when each table was created or truncated.
    born: BTreeMap<TableId, u64>,
    /// The highest entry applied.
    applied: LogIndex,
    /// Entries up to here are never undone.
    pub(super) committed: LogIndex,
    /// Keys written by entries above `committed`, in log order.
    undo: SegmentedQueue<Touched>,
    /// Keys with something to collect, in log order.
    superseded: SegmentedQueue<Touched>,
    /// Tables whose rows are those of another one now, while `superseded` may name them.
    replaced: BTreeMap<TableId, TableId>,
    /// Of a transaction that commits in several entries of the log.
    pub(super) intents: Option<Intents>,
    /// The newest decision by which intents were resolved; never above `committed`.
    pub(super) last_resolved_decision: LogIndex,
    /// What such transactions have written, with something to collect, in log order.
    pub(super) large_writes: VecDeque<LargeWrite>,
    /// Bytes of the keys in all queues.
    pub(super) queued_bytes: u64,
    /// Bytes of `tables` and `doomed`.
    held_bytes: u64,
    doomed: VecDeque<Doomed>,
    holds: Vec<Weak<AsOf>>,
    /// Those of `holds` that need the tables there were, too, and the `table_changes` when they began.
    scans: Vec<(u64, Weak<AsOf>)>,
    /// Where the scans of snapshots want copies of the buckets that are dropped.
    dropped_buckets: Vec<Weak<RefCell<DroppedBuckets>>>,
    /// Reads below this may miss versions that were collected.
    readable_from: Timestamp,
    work: WorkMeter,
}

impl Store {
    pub fn new() -> Store {
        Store::default()
    }

    /// An empty store that counts what it does on its instance's meter.
    pub fn with_work(work: &WorkMeter) -> Store {
        Store { work: work.clone(), ..Store::default() }
    }

    /// Counts what is done to this store, and with it.
    pub fn work(&self) -> &WorkMeter {
        &self.work
    }

    // Tables

    /// Adds an empty table; an existing one with its id is altered.
    pub fn create_table(&mut self, def: TableRef) {
        if self.tables.contains_key(&def.id) {
            return self.alter_table(def);
        }
        self.redefine_incompatibly(def.id);
        self.born.insert(def.id, self.table_changes);
        self.tables.insert(def.id, Table::new(def, self.table_changes));
    }

    /// Takes a table's changed definition. New indexes are filled from its rows, vanished ones go.
    /// Columns may only have been added at the end.
    pub fn alter_table(&mut self, def: TableRef) {
        let id = def.id;
        let Some(known) = self.table(id).filter(|known| **known != def) else { return };
        let is_compatible = def.is_compatible_with(known);
        self.finish_buckets(id);
        if is_compatible {
            self.shape(id);
        } else {
            self.redefine_incompatibly(id);
        }
        let gone = self.change(id, |table| table.alter(def));
        self.doom_indexes(gone.into_iter().flatten());
    }

    pub fn drop_table(&mut self, table: TableId) {
        self.shaped.remove(&table);
        self.incompatible_since.remove(&table);
        self.born.remove(&table);
        let Some(table) = self.tables.remove(&table) else { return };
        // Its dropped buckets are not those of a later table with the same id.
        for doomed in &mut self.doomed {
            if let Doomed::Bucket { table: id, tree, .. } = doomed
                && *id == table.def().id
            {
                *doomed = Doomed::Rows(std::mem::take(tree));
            }
        }
        self.scans.retain(|(_, scan)| scan.strong_count() > 0);
        let older = self.scans.iter().filter(|(began, _)| table.number() <= *began);
        let needed_by = older.map(|(_, scan)| scan.clone()).collect();
        let dropped = DroppedTable { table, needed_by };
        self.doomed.push_back(Doomed::Table(Box::new(dropped)));
    }

    /// Frees another store, whose place this one takes, little by little.
    pub fn free(&mut self, replaced: Store) {
        let tables = replaced.tables.into_values().map(|table| Doomed::Replaced(Box::new(table)));
        let dropped = replaced.doomed.into_iter().map(|doomed| match doomed {
            // Nobody goes on reading a store that was replaced.
            Doomed::Table(dropped) => Doomed::Replaced(Box::new(dropped.table)),
            Doomed::Bucket { tree, .. } => Doomed::Rows(tree),
            other => other,
        });
        for doomed in dropped.chain(tables) {
            self.held_bytes += doomed.bytes();
            self.doomed.push_back(doomed);
        }
    }

    /// Drops all rows of a table.
    pub fn truncate_table(&mut self, id: TableId) {
        let Some(def) = self.table(id).cloned() else { return };
        self.finish_buckets(id);
        self.drop_table(id);
        self.create_table(def);
    }

    /// Gives a table a new definition, and the rows of another one in the place of its own. The other one is gone then;
    /// nothing happens if there is none.
    pub fn replace_table(&mut self, def: TableRef, rows: TableId) {
        self.finish_buckets(rows);
        self.finish_buckets(def.id);
        let Some(mut table) = self.tables.remove(&rows) else { return };
        self.shaped.remove(&rows);
        self.incompatible_since.remove(&rows);
        self.born.remove(&rows);
        self.drop_table(def.id);
        self.redefine_incompatibly(def.id);
        self.born.insert(def.id, self.table_changes);
        table.rename(def.clone());
        self.replaced.insert(rows, def.id);
        self.tables.insert(def.id, table);
    }

    /// Drops the rows of a bucket in all tables.
    pub fn drop_bucket(&mut self, bucket: BucketId) {
        let ids: Vec<TableId> = self.tables.keys().copied().collect();
        for id in ids {
            if let Some(table) = self.tables.get_mut(&id)
                && let Some(tree) = table.take_bucket(bucket)
            {
                for copies in self.dropped_buckets.iter().filter_map(Weak::upgrade) {
                    copies.borrow_mut().keep(table.number(), bucket, &tree);
                    self.work.add(WorkKind::Snapshot, tree.len());
                }
                self.doomed.push_back(Doomed::Bucket { table: id, bucket, tree });
            }
            // What fills an index must not meet rows of a bucket that is gone and came back.
            if self.building(id).is_some() {
                self.finish_buckets(id);
            }
        }
    }

    /// Tells one shape of a table from another: it changes when the table is truncated or gets another
    /// definition. `None`: there is no such table.
    pub fn shape_of(&self, table: TableId) -> Option<u64> {
        self.shaped.get(&table).copied()
    }

    /// As [`Store::shape_of`], but it changes only with definitions that are
    /// [incompatible](crate::base::schema::TableDef::is_compatible_with) with the one before.
    pub fn incompatible_since(&self, table: TableId) -> Option<u64> {
        self.incompatible_since.get(&table).copied()
    }

    /// Tells the rows of a table from those it had before it was truncated. `None`: there is no such table.
    pub fn born(&self, table: TableId) -> Option<u64> {
        self.born.get(&table).copied()
    }

    /// Changes of tables so far: what [`Store::born`] gives is higher for those that were created or emptied since.
    pub fn table_changes(&self) -> u64 {
        self.table_changes
    }

    fn shape(&mut self, table: TableId) {
        self.table_changes += 1;
        self.shaped.insert(table, self.table_changes);
    }

    /// Notes a definition that is incompatible with the one before.
    fn redefine_incompatibly(&mut self, table: TableId) {
        self.shape(table);
        self.incompatible_since.insert(table, self.table_changes);
    }

    /// Changes a table and counts what it takes; `None` if there is none.
    pub(super) fn change<T>(
        &mut self,
        id: TableId,
        change: impl FnOnce(&mut Table) -> T,
    ) -> Option<T> {
        let table = self.tables.get_mut(&id)?;
        let before = table.bytes();
        let result = change(table);
        self.held_bytes = self.held_bytes + table.bytes() - before;
        Some(result)
    }

    fn doom_indexes(&mut self, gone: impl Iterator<Item = SecondaryIndex>) {
        for index in gone {
            self.held_bytes += index.bytes();
            self.doomed.push_back(Doomed::Index(index));
        }
    }

    // Indexes in the making

    /// Begins to build an index of a definition that comes into force with [`Store::alter_table`].
    /// Readers do not see it before. `false`: there is no such table or index.
    pub fn begin_index(&mut self, def: &TableRef, index: IndexId) -> bool {
        let Some(index) = def.indexes.iter().find(|i| i.id == index) else { return false };
        self.finish_buckets(def.id);
        self.change(def.id, |table| table.begin_index(def, index)).is_some()
    }

    /// Puts up to `budget` more rows of a table into the index being built; gives how many. Fewer than
    /// `budget`: it is complete.
    pub fn fill_index(&mut self, table: TableId, budget: usize) -> usize {
        let filled = self.change(table, |table| table.fill_index(budget)).unwrap_or(0);
        self.work.add(WorkKind::Apply, filled);
        filled
    }

    /// What a complete index being built holds, as [`Store::index_scan`] tells it, with the rows as of
    /// a position of the log.
    pub fn scan_building(
        &self,
        table: TableId,
        range: KeyRange<'_>,
        at: LogIndex,
    ) -> impl Iterator<Item = IndexHit<'_>> {
        let at = (AsOf { ts: Timestamp::MAX, log_index: at }, None);
        let found = self.tables.get(&table).and_then(|t| Some((t, t.building()?.index())));
        let pending = self.has_doomed_buckets();
        let hits = found.map(|(table, index)| table.index_scan(index, range, at, pending));
        hits.into_iter().flatten()
    }

    /// The index of a table that was begun and is not in force yet.
    pub fn index_being_built(&self, table: TableId) -> Option<IndexId> {
        Some(self.tables.get(&table)?.building()?.index().def().id)
    }

    /// Gives up the index being built.
    pub fn abandon_index(&mut self, table: TableId) {
        let gone = self.change(table, Table::abandon_index);
        self.doom_indexes(gone.flatten().into_iter());
    }

    fn building(&self, table: TableId) -> Option<&Building> {
        self.tables.get(&table)?.building()
    }

    /// An estimate of what one more index of a table adds, for admission.
    pub fn index_bytes(&self, table: TableId) -> u64 {
        let entry = OrderedIndex::<IndexEntry>::ENTRY_BYTES + allocation_bytes(INDEX_KEY_BYTES);
        self.table_keys(table) * entry
    }

    pub fn table(&self, table: TableId) -> Option<&TableRef> {
        self.tables.get(&table).map(Table::def)
    }

    pub fn tables(&self) -> impl Iterator<Item = &TableRef> {
        self.tables.values().map(Table::def)
    }

    // Reads

    /// What a read at `at` finds under a key; `None` if the key has no version at all.
    pub fn get(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> Option<Seen<'_>> {
        Some(see(self.chain(table, bucket, key)?, AsOf::ts(at), self.commit_of_intents()))
    }

    /// All versions of a key, oldest first.
    pub fn versions(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
    ) -> impl DoubleEndedIterator<Item = VersionRef<'_>> {
        self.chain(table, bucket, key).into_iter().flat_map(Chain::versions)
    }

    /// The keys written to after `at`, a key as often as that happened; of large transactions only where they wrote
    /// to a table that is `wanted`. Complete for whoever has held `at` since then.
    pub fn written_after(
        &self,
        at: Timestamp,
        wanted: impl Fn(TableId) -> bool,
    ) -> impl Iterator<Item = (TableId, BucketId, &[u8])> {
        let newer = self.superseded.iter().rev().take_while(move |touched| touched.ts > at);
        let committed = |intents: &&Intents| intents.commit().is_some_and(|commit| commit.ts > at);
        let intents = self.intents.iter().filter(committed);
        let intents =
            intents.flat_map(|intents| intents.keys.iter().chain(intents.resolved.iter()));
        let concerns = |write: &&LargeWrite| {
            write.commit.ts > at && write.tables.iter().any(|table| wanted(*table))
        };
        let large: Vec<&LargeWrite> = self.large_writes.iter().filter(concerns).collect();
        let large = large.into_iter().flat_map(|write| write.keys.iter());
        let all = newer.chain(intents.collect::<Vec<_>>()).chain(large);
        let all = all.inspect(|_| self.work.add(WorkKind::Validate, 1));
        all.map(|touched| (touched.table, touched.bucket, touched.key.as_slice()))
    }

    /// The keys under which an index has led to a row since `at`, and led to it then; none if there is no such
    /// index.
    pub fn index_keys_since(
        &self,
        (table, index): (TableId, IndexId),
        (bucket, key): (BucketId, &[u8]),
        at: Timestamp,
    ) -> impl Iterator<Item = Vec<u8>> {
        let found = self.tables.get(&table).and_then(|table| Some((table, table.index(index)?)));
        let versions: Vec<VersionRef<'_>> = self.versions(table, bucket, key).collect();
        let seen = versions.iter().rposition(|version| version.ts <= at);
        let commit = self.commit_of_intents();
        found.into_iter().flat_map(move |(table, index)| {
            let since = versions[seen.unwrap_or(0)..].iter();
            let written = since.filter(|version| version.written(commit).is_some());
            let rows = written.filter_map(|version| version.row);
            let keys = rows.filter_map(|row| index.key_of(table.layout(), row, key));
            keys.collect::<Vec<Vec<u8>>>()
        })
    }

    /// The key under which an index would lead to a row; `None` if there is no such index.
    pub fn index_key(
        &self,
        (table, index): (TableId, IndexId),
        row: &[u8],
        primary_key: &[u8],
    ) -> Option<Vec<u8>> {
        let table = self.tables.get(&table)?;
        table.index(index)?.key_of(table.layout(), row, primary_key)
    }

    /// The [values](SecondaryIndex::unique_key) that nobody else may have from a write on, and that its row did not have before.
    pub fn new_unique_keys(&self, write: &RowWrite) -> Vec<Vec<u8>> {
        let (Some(table), Some(row)) = (self.tables.get(&write.table), &write.row) else {
            return Vec::new();
        };
        let mut unique = table.indexes().iter().filter(|index| index.def().unique).peekable();
        if unique.peek().is_none() {
            return Vec::new();
        }
        let before = self.get(write.table, write.bucket, &write.key, Timestamp::MAX);
        let before = before.and_then(|seen| seen.row);
        let new = |index: &SecondaryIndex| {
            let key = index.unique_key(table.layout(), row)?;
            let known = before.and_then(|before| index.unique_key(table.layout(), before));
            (known.as_ref() != Some(&key)).then_some(key)
        };
        unique.filter_map(new).collect()
    }

    /// How many keys [`Store::written_after`] tells.
    pub fn writes_after(&self, at: Timestamp) -> usize {
        let large = self.large_writes.iter().filter(|write| write.commit.ts > at);
        let large: usize = large.map(|write| write.keys.len()).sum();
        large + self.superseded.len() - self.superseded.partition_point(|touched| touched.ts <= at)
    }

    /// Every key with its newest version, as a write that makes another store the same there.
    pub fn writes(&self) -> impl Iterator<Item = RowWrite> {
        self.writes_from((TableId(0), BucketId(0), None))
    }

    /// The next `limit` of [`Store::writes`] behind one of them; from the first on without one.
    pub fn writes_behind(&self, after: Option<&RowWrite>, limit: usize) -> Vec<RowWrite> {
        let start = (TableId(0), BucketId(0), None);
        let from = after.map_or(start, |write| (write.table, write.bucket, Some(&write.key[..])));
        self.writes_from(from).take(limit).collect()
    }

    fn writes_from(
        &self,
        from: (TableId, BucketId, Option<&[u8]>),
    ) -> impl Iterator<Item = RowWrite> {
        let rows = self.rows_from(from).inspect(|_| self.work.add(WorkKind::Scan, 1));
        rows.map(|(table, bucket, key, chain)| RowWrite {
            table,
            bucket,
            key: key.to_vec().into(),
            row: chain.newest.row.map(Bytes::copy_from_slice),
        })
    }

    /// The keys of a bucket in order, with what a read at `at` finds: also deletes and rows that are
    /// newer than the read, with `row` being `None`.
    pub fn scan(
        &self,
        table: TableId,
        bucket: BucketId,
        range: KeyRange<'_>,
        at: Timestamp,
    ) -> BucketScan<'_> {
        let tree = self.tables.get(&table).and_then(|t| t.bucket(bucket));
        let rows = tree.map(|tree| tree.range(range)).unwrap_or_default();
        // What was undone may have had a higher log index than all there are.
        let is_all_committed = self.committed >= self.applied;
        let committed = if is_all_committed { LogIndex(u64::MAX) } else { self.committed };
        BucketScan { rows, at, commit: self.commit_of_intents(), committed }
    }

    /// The buckets of a table that hold something, in order, from `first` on.
    pub fn buckets_from(&self, table: TableId, first: BucketId) -> impl Iterator<Item = BucketId> {
        let table = self.tables.get(&table).into_iter();
        table.flat_map(move |table| table.buckets_from(first)).map(|(bucket, _)| bucket)
    }

    /// As [`Store::scan`], bucket after bucket: in key order only within each.
    pub fn scan_buckets<'a>(
        &'a self,
        table: TableId,
        range: KeyRange<'a>,
        at: Timestamp,
    ) -> impl Iterator<Item = (BucketId, KeyRef<'a>, Seen<'a>)> + use<'a> {
        let buckets = self.tables.get(&table).into_iter().flat_map(Table::buckets);
        let commit = self.commit_of_intents();
        buckets.flat_map(move |(bucket, tree)| {
            let see = move |(key, chain)| (bucket, key, see(chain, AsOf::ts(at), commit));
            tree.range(range).map(see)
        })
    }

    /// As [`Store::scan`], over all buckets, in key order: a merge.
    pub fn scan_ordered<'a>(
        &'a self,
        table: TableId,
        range: KeyRange<'_>,
        at: Timestamp,
    ) -> impl Iterator<Item = (BucketId, KeyRef<'a>, Seen<'a>)> + use<'a> {
        let buckets = self.tables.get(&table).into_iter().flat_map(Table::buckets);
        let commit = self.commit_of_intents();
        let see = move |chain| see(chain, AsOf::ts(at), commit);
        Merge::new(buckets.map(|(bucket, tree)| (bucket, tree.range(range))))
            .map(move |(bucket, key, chain)| (bucket, key, see(chain)))
    }

    /// The entries of a secondary index in order. Those whose `seen.row` is `None` are no result, but
    /// tell of versions that were seen or are newer.
    pub fn index_scan<'a>(
        &'a self,
        table: TableId,
        index: IndexId,
        range: KeyRange<'_>,
        at: Timestamp,
    ) -> impl DoubleEndedIterator<Item = IndexHit<'a>> + use<'a> {
        let found = self.tables.get(&table).and_then(|table| Some((table, table.index(index)?)));
        let pending = self.has_doomed_buckets();
        let at = (AsOf::ts(at), self.commit_of_intents());
        let hits = found.map(|(table, index)| table.index_scan(index, range, at, pending));
        hits.into_iter().flatten()
    }

    /// Whether a read at `at` still finds everything. 40001 if versions it needs may be gone.
    pub fn check_readable(&self, at: Timestamp) -> SqlResult<()> {
        if at >= self.readable_from {
            return Ok(());
        }
        Err(SqlError::new(SqlState::SerializationFailure, "snapshot too old")
            .with_detail("The transaction is older than the versions that are kept.")
            .with_hint("Retry the transaction."))
    }

    fn chain(&self, table: TableId, bucket: BucketId, key: &[u8]) -> Option<Chain<'_>> {
        self.tables.get(&table)?.chain(bucket, key)
    }

    // Writes

    /// Applies a log entry's writes; never fails. `false` and no effect if the entry was applied
    /// before. Writes to a table that was dropped earlier in the log are left out.
    pub fn apply(&mut self, log_index: LogIndex, ts: Timestamp, writes: &[RowWrite]) -> bool {
        self.apply_each(log_index, writes.iter().map(|write| (ts, write)))
    }

    /// As [`Store::apply`], with a timestamp a row: rows that came from another shard keep theirs.
    pub fn apply_moved(&mut self, log_index: LogIndex, rows: &[(Timestamp, RowWrite)]) -> bool {
        self.apply_each(log_index, rows.iter().map(|(ts, write)| (*ts, write)))
    }

    fn apply_each<'a>(
        &mut self,
        log_index: LogIndex,
        writes: impl Iterator<Item = (Timestamp, &'a RowWrite)>,
    ) -> bool {
        if !self.advance_applied(log_index) {
            return false;
        }
        for (ts, write) in writes {
            self.put(log_index, ts, write);
        }
        true
    }

    /// Notes that an entry is being applied; `false` if it was before.
    pub(super) fn advance_applied(&mut self, log_index: LogIndex) -> bool {
        let is_new = log_index > self.applied;
        self.applied = self.applied.max(log_index);
        is_new
    }

    fn put(&mut self, log_index: LogIndex, ts: Timestamp, write: &RowWrite) {
        let &RowWrite { table: id, bucket, .. } = write;
        assert!(!self.has_intents_in(id), "entry {log_index} writes to {id}, which has intents");
        let put = |table: &mut Table| {
            let version = VersionRef { ts, log_index, row: write.row.as_deref() };
            (table.put(bucket, &write.key, version), table.indexes().len())
        };
        let Some((collect, indexes)) = self.change(id, put) else { return };
        self.work.add(WorkKind::Apply, 1 + indexes);
        let touched = Touched::new(log_index, ts, write);
        // A new row is nothing to collect, but whoever holds what was there before may ask for it.
        if collect || self.may_be_asked() {
            self.queued_bytes += touched.bytes();
            self.superseded.push_back(touched.clone());
        }
        if log_index > self.committed {
            self.queued_bytes += touched.bytes();
            self.undo.push_back(touched);
        }
    }

    /// Puts rows in their places that come from another replica set, by a committed entry. Nobody reads their bucket
    /// yet, so nobody will ask what was there before: they are older than everything else.
    pub fn put_arrived(&mut self, log_index: LogIndex, writes: &[RowWrite]) {
        for write in writes {
            let version = VersionRef { ts: Timestamp(0), log_index, row: write.row.as_deref() };
            self.change(write.table, |table| table.put(write.bucket, &write.key, version));
        }
        self.work.add(WorkKind::Apply, writes.len());
    }

    /// Adds rows of a snapshot to a bucket, in order behind all it has. Only while nothing was applied yet. `false`:
    /// there is no such table.
    pub(super) fn load(
        &mut self,
        table: TableId,
        bucket: BucketId,
        rows: &[(&[u8], VersionRef<'_>)],
    ) -> bool {
        self.work.add(WorkKind::Apply, rows.len());
        self.change(table, |table| table.load(bucket, rows)).is_some()
    }

    /// Puts up to `budget` rows that were loaded into the indexes; gives how many. Fewer than `budget`: all are there.
    pub(super) fn fill_loaded(&mut self, budget: usize) -> usize {
        let tables: Vec<TableId> = self.tables.keys().copied().collect();
        let mut filled = 0;
        for id in tables {
            filled += self.change(id, |table| table.fill_loaded(budget - filled)).unwrap_or(0);
        }
        self.work.add(WorkKind::Apply, filled);
        filled
    }

    /// Declares everything up to `index` applied and committed: at the end of loading a snapshot.
    pub(super) fn loaded(&mut self, at: AsOf) {
        assert_eq!(self.applied, LogIndex(0), "a snapshot is loaded into an empty store");
        self.fill_loaded(usize::MAX);
        self.applied = at.log_index;
        self.readable_from = self.readable_from.max(at.ts);
        self.committed(at.log_index);
    }

    /// Timestamp of the newest write to a table, whether it was undone since or not.
    pub fn newest_write(&self, table: TableId) -> Timestamp {
        self.tables.get(&table).map_or(Timestamp(0), Table::newest_write)
    }

    /// The highest entry applied.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Entries up to `index` are committed and will never be undone.
    pub fn committed(&mut self, index: LogIndex) {
        self.committed = self.committed.max(index);
        while let Some(touched) = self.undo.front()
            && touched.log_index <= index
        {
            self.queued_bytes -= touched.bytes();
            self.undo.pop_front();
        }
    }

    /// Pops the versions of entries above `index`, which must not be below what is committed, up to `budget` of them;
    /// `true` once all are gone. Until then nothing may be applied.
    pub fn undo_above(&mut self, index: LogIndex, budget: usize) -> bool {
        assert!(
            index >= self.committed,
            "undo above {index}, but entries up to {} are committed",
            self.committed
        );
        self.undo_decision_above(index);
        for _ in 0..budget {
            if let Some(touched) = pop_above(&mut self.superseded, index) {
                self.queued_bytes -= touched.bytes();
            } else if let Some(touched) = pop_above(&mut self.undo, index) {
                self.queued_bytes -= touched.bytes();
                self.take_out(touched, |version| version.log_index <= index);
            } else if !self.undo_intent_above(index) {
                self.applied = self.applied.min(index);
                return true;
            }
        }
        false
    }

    /// Takes the versions of a key out that are not to be kept.
    pub(super) fn take_out(&mut self, touched: Touched, keep: impl Fn(VersionRef<'_>) -> bool) {
        let Touched { table: id, bucket, key, .. } = touched;
        self.work.add(WorkKind::Undo, 1);
        self.change(id, |table| {
            table.take_versions(bucket, key.as_slice(), |tree, key| tree.take_unless(key, keep));
        });
        let newest = self.chain(id, bucket, key.as_slice()).map(|chain| chain.newest);
        if let Some(VersionRef { ts, log_index, row: None }) = newest {
            // Its turn may have come while a version stood above it.
            let touched = Touched { ts, log_index, table: id, bucket, key };
            self.queued_bytes += touched.bytes();
            self.superseded.insert_behind(touched, |other| other.log_index < log_index);
        }
    }

    // Garbage

    /// Keeps what a reader at `at` needs for as long as the hold lives.
    pub fn hold(&mut self, at: AsOf) -> Hold {
        let at = Rc::new(at);
        self.holds.push(Rc::downgrade(&at));
        Hold(at)
    }

    /// As [`Store::hold`], for one that reads all tables there are now, dropped meanwhile or not.
    pub fn hold_tables(&mut self, at: AsOf) -> Hold {
        let hold = self.hold(at);
        self.scans.retain(|(_, scan)| scan.strong_count() > 0);
        self.scans.push((self.table_changes, Rc::downgrade(&hold.0)));
        hold
    }

    /// Has buckets that are dropped from now on copied to what this returns, for as long as that lives.
    pub(super) fn keep_dropped_buckets(&mut self) -> Rc<RefCell<DroppedBuckets>> {
        let numbers = self.tables.values().map(Table::number);
        let copies = Rc::new(RefCell::new(DroppedBuckets::of_tables(numbers)));
        self.dropped_buckets.retain(|copies| copies.strong_count() > 0);
        self.dropped_buckets.push(Rc::downgrade(&copies));
        copies
    }

    /// Whether a hold is this store's.
    pub fn keeps(&self, hold: &Hold) -> bool {
        self.holds.iter().any(|known| hold.is(known))
    }

    /// Holds that live.
    pub fn holds(&self) -> usize {
        self.holds.iter().filter(|hold| hold.strong_count() > 0).count()
    }

    /// Whether somebody may ask what was written since some time: snapshots, which also hold versions, do not.
    pub(super) fn may_be_asked(&self) -> bool {
        self.holds.len() > self.scans.len()
    }

    /// Rows with versions that wait to be freed.
    pub fn superseded(&self) -> usize {
        let large = self.large_writes.iter().map(|write| write.keys.len());
        self.superseded.len() + large.sum::<usize>()
    }

    /// Frees what no reader at or above `watermark` needs, up to `budget` rows. `true` if the budget
    /// ended it and there may be more.
    pub fn gc(&mut self, watermark: Timestamp, budget: usize) -> bool {
        let is_clean = self.superseded.is_empty() && self.large_writes.is_empty();
        if self.holds.is_empty() && is_clean && self.doomed.is_empty() {
            return false;
        }
        let limit = AsOf { ts: watermark, log_index: self.committed };
        self.holds.retain(|hold| hold.strong_count() > 0);
        self.scans.retain(|(_, scan)| scan.strong_count() > 0);
        let held = self.holds.iter().filter_map(Weak::upgrade);
        let horizon = held.fold(limit, |at, hold| at.min(*hold));
        let mut left = budget;
        while left > 0 && self.collect_one(horizon) {
            left -= 1;
        }
        if self.superseded() == 0 {
            self.replaced.clear();
        }
        while left > 0
            && let Some(at) = self.doomed.iter().position(|doomed| !doomed.is_needed())
        {
            left -= self.sweep_doomed(at, left).max(1);
        }
        self.work.add(WorkKind::Free, budget - left);
        left == 0
    }

    /// Prunes the key whose turn it is; `false` if it is too early for it.
    fn collect_one(&mut self, horizon: AsOf) -> bool {
        let is_ripe = |t: &Touched| t.ts <= horizon.ts && t.log_index <= horizon.log_index;
        let touched = match self.superseded.front().is_some_and(is_ripe) {
            true => self.superseded.pop_front(),
            false => self.next_of_large_write(horizon),
        };
        let Some(touched) = touched else { return false };
        self.queued_bytes -= touched.bytes();
        self.readable_from = self.readable_from.max(horizon.ts);
        let table = self.replaced.get(&touched.table).copied().unwrap_or(touched.table);
        self.change(table, |table| {
            let prune = |tree: &mut BucketTree, key: &[u8]| tree.prune(key, horizon);
            table.take_versions(touched.bucket, touched.key.as_slice(), prune);
        });
        true
    }

    /// The next key of the oldest large write, unless it is too early for it.
    fn next_of_large_write(&mut self, horizon: AsOf) -> Option<Touched> {
        while let Some(oldest) = self.large_writes.front_mut()
            && horizon.includes(oldest.commit)
        {
            if let Some(touched) = oldest.keys.pop_front() {
                return Some(touched);
            }
            self.large_writes.pop_front();
        }
        None
    }

    /// Frees up to `budget` rows of what is at this place of the dropped; gives how many.
    fn sweep_doomed(&mut self, at: usize, budget: usize) -> usize {
        let Some(mut doomed) = self.doomed.remove(at) else { return 0 };
        let before = doomed.bytes();
        let swept = match &mut doomed {
            Doomed::Table(dropped) => dropped.table.sweep(budget),
            Doomed::Replaced(table) => table.sweep(budget),
            Doomed::Index(index) => index.sweep(budget),
            Doomed::Bucket { table, bucket, tree } => {
                let swept = self.change(*table, |table| table.sweep_rows(*bucket, tree, budget));
                swept.unwrap_or_else(|| sweep_rows(tree, budget))
            }
            Doomed::Rows(tree) => sweep_rows(tree, budget),
        };
        self.held_bytes -= before;
        if swept == budget {
            self.held_bytes += doomed.bytes();
            self.doomed.insert(at, doomed);
        }
        swept
    }

    /// Frees a table's dropped buckets at once: they are in the indexes it has, not in those it will
    /// have.
    fn finish_buckets(&mut self, id: TableId) {
        let is_bucket = |d: &Doomed| matches!(d, Doomed::Bucket { table, .. } if *table == id);
        if !self.doomed.iter().any(is_bucket) {
            return;
        }
        let (buckets, others): (VecDeque<_>, _) =
            std::mem::take(&mut self.doomed).into_iter().partition(is_bucket);
        self.doomed = others;
        for doomed in buckets {
            if let Doomed::Bucket { bucket, mut tree, .. } = doomed {
                self.change(id, |table| table.sweep_rows(bucket, &mut tree, usize::MAX));
            }
        }
    }

    /// Whether indexes may have entries of buckets that are gone.
    fn has_doomed_buckets(&self) -> bool {
        self.doomed.iter().any(|doomed| matches!(doomed, Doomed::Bucket { .. }))
    }

    /// Parts dropped and not freed yet.
    pub fn doomed(&self) -> usize {
        self.doomed.len()
    }

    // Measures

    /// Bytes of everything here.
    pub fn bytes(&self) -> u64 {
        self.held_bytes + self.queued_bytes + self.copied_bytes()
    }

    /// Bytes of the dropped buckets that were copied for snapshots.
    pub(super) fn copied_bytes(&self) -> u64 {
        let copies = self.dropped_buckets.iter().filter_map(Weak::upgrade);
        copies.map(|copies| copies.borrow().bytes()).sum()
    }

    /// Bytes of a table's rows and indexes; those of buckets being freed included.
    pub fn table_bytes(&self, table: TableId) -> u64 {
        self.tables.get(&table).map_or(0, Table::bytes)
    }

    /// Keys of a table, deleted ones that garbage collection has not reached included.
    pub fn table_keys(&self, table: TableId) -> u64 {
        let buckets = self.tables.get(&table).into_iter().flat_map(Table::buckets);
        buckets.map(|(_, tree)| tree.len() as u64).sum()
    }

    /// An estimate of what writing a row adds, for admission.
    pub fn write_bytes(write: &RowWrite) -> u64 {
        let row = write.row.as_ref().map_or(0, |row| row.len());
        allocation_bytes(write.key.len() + row + ENTRY_BYTES) + 2 * size_of::<Touched>() as u64
    }

    /// The memory that writes need which are applied together.
    pub fn memory_for(writes: &[RowWrite]) -> Wanted {
        let grows = writes.iter().any(|write| write.row.is_some());
        let demand = if grows { Demand::Growth } else { Demand::Delete };
        Wanted { bytes: writes.iter().map(Self::write_bytes).sum(), demand }
    }

    /// A hash over every definition and every row there is now, equal on replicas that applied the
    /// same entries. Asked again, it looks at the buckets that were written to since.
    pub fn state_hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        for (id, table) in &self.tables {
            hash.update(&id.0.to_le_bytes());
            let intents = self.has_intents_in(*id).then(|| self.commit_of_intents());
            hash.update(&table.digest(intents).to_le_bytes());
        }
        hash.digest()
    }

    /// The keys behind a position, in table, bucket and key order.
    fn rows_from(
        &self,
        (table, bucket, after): (TableId, BucketId, Option<&[u8]>),
    ) -> impl Iterator<Item = (TableId, BucketId, KeyRef<'_>, Chain<'_>)> {
        self.tables.range(table..).flat_map(move |(id, rows)| {
            let from = if *id == table { (bucket, after) } else { (BucketId(0), None) };
            let found = rows_of(rows, from);
            found.map(move |(bucket, key, chain)| (*id, bucket, key, chain))
        })
    }

    /// The rows of the tables there are now, by table id.
    pub(super) fn table_rows(&self) -> impl Iterator<Item = TableRows> {
        self.tables.iter().map(|(id, table)| TableRows { table: *id, number: table.number() })
    }

    /// The keys of these rows behind a position, in bucket and key order, wherever they are now. Complete for whoever has
    /// held them.
    pub(super) fn keys_of(
        &self,
        rows: TableRows,
        from: (BucketId, Option<&[u8]>),
    ) -> impl Iterator<Item = (BucketId, KeyRef<'_>, Chain<'_>)> {
        let has_them = |table: &&Table| table.number() == rows.number;
        let elsewhere = || {
            basalt_runtime::sometimes!(
                "snapshots: a table dropped or replaced while it was being scanned"
            );
            let dropped = self.dropped_tables().map(|dropped| &dropped.table);
            self.tables.values().chain(dropped).find(has_them)
        };
        let table = self.tables.get(&rows.table).filter(has_them).or_else(elsewhere);
        table.into_iter().flat_map(move |table| rows_of(table, from))
    }

    fn dropped_tables(&self) -> impl Iterator<Item = &DroppedTable> {
        self.doomed.iter().filter_map(|doomed| match doomed {
            Doomed::Table(dropped) => Some(&**dropped),
            _ => None,
        })
    }

    pub(super) fn each_table(&self) -> impl Iterator<Item = &Table> {
        self.tables.values()
    }

    /// Rows of a table's buckets that were dropped and are not freed: its indexes have them.
    pub(super) fn doomed_rows(&self, id: TableId) -> impl Iterator<Item = (BucketId, &BucketTree)> {
        self.doomed.iter().filter_map(move |doomed| match doomed {
            Doomed::Bucket { table, bucket, tree } if *table == id => Some((*bucket, &**tree)),
            _ => None,
        })
    }

    /// Bytes of the keys in the queues, counted anew.
    pub(super) fn recount_queued(&self) -> u64 {
        let queues = [&self.undo, &self.superseded].into_iter();
        let intents = self.intents.iter().flat_map(|intents| [&intents.keys, &intents.resolved]);
        let large = self.large_writes.iter().map(|write| &write.keys);
        queues.chain(intents).chain(large).flat_map(SegmentedQueue::iter).map(Touched::bytes).sum()
    }

    /// Bytes of what was dropped.
    pub(super) fn doomed_bytes(&self) -> u64 {
        self.doomed.iter().map(Doomed::bytes).sum()
    }
}

/// Drops up to `budget` rows that no index has any more; gives how many.
fn sweep_rows(tree: &mut BucketTree, budget: usize) -> usize {
    (0..budget).take_while(|_| tree.pop_last(|_, _| ()).is_some()).count()
}

impl Doomed {
    fn is_needed(&self) -> bool {
        matches!(self, Doomed::Table(dropped) if dropped.is_needed())
    }

    fn bytes(&self) -> u64 {
        match self {
            Doomed::Table(dropped) => dropped.table.bytes(),
            Doomed::Replaced(table) => table.bytes(),
            Doomed::Index(index) => index.bytes(),
            // Still counted by its table.
            Doomed::Bucket { .. } | Doomed::Rows(_) => 0,
        }
    }
}
