//! The part of a [read set](super::read_set) that is searched by key: ranges, and the point lookups
//! of a transaction that makes many.
//!
//! Validation compares each row written since the snapshot with the ranges, using every key that
//! the row has had since then:
//!
//! ```text
//!   SELECT … WHERE a BETWEEN 3 AND 5     index on a: [3, 5]
//!   another transaction: UPDATE … SET a = 9 WHERE id = 7, which had a = 4
//!                                        keys of row 7 since then: 4, 9; 4 conflicts
//! ```
//!
//! Its cost is therefore proportional to the concurrent writes, not to the number of reads.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    BucketId, IndexId, TableFilter, TableId, TierBuckets, Timestamp, Wire, wire_struct,
};
use basalt_exec::constraints::constraint_locks;
use basalt_plan::{ChildSearch, ColumnSet};
use basalt_storage::Store;
use basalt_storage::inline_key::Key;
use basalt_types::RowWrite;
use basalt_types::schema::{ColumnIndex, TableDef};
use itertools::Itertools;

/// The maximum number of ranges per table or index, beyond which they are widened to cover all
/// keys.
const RANGES_MAX: usize = 65_536;
/// The maximum number of concurrent writes that validation examines. With more, it fails.
const WRITES_MAX: usize = 250_000;
/// The maximum number of rows whose versions [`ReadIndex::newest_change`] looks up per table.
const VERSION_LOOKUPS_MAX: usize = 64;

/// The maximum number of ranges per table or index that a statement reserves.
const RESERVED_RANGES_MAX: usize = 1_000;

/// The information about the rows of its point lookups that a statement's result contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revealed {
    Values,
    /// Only whether the rows exist.
    Existence,
    /// Nothing, because the result would be the same in any state.
    Nothing,
}

/// The keys, key ranges and buckets that a transaction has read.
#[derive(Debug, Default)]
pub(super) struct ReadIndex {
    ranges: BTreeMap<ReadSource, RangeSet>,
    /// The keys whose children were searched for, by table and referencing columns.
    searches: BTreeMap<(TableId, Vec<ColumnIndex>), RangeSet>,
    /// The primary keys for which only the existence of a row was read.
    presences: BTreeSet<(TableId, BucketId, Key)>,
    /// The heap bytes of the keys in `presences`. Every statement asks for the size of the set.
    presence_key_bytes: u64,
    buckets: BTreeSet<BucketId>,
    /// The buckets of the tables that were scanned as a whole.
    scanned_buckets: Vec<TierBuckets>,
}

/// The table and index that ranges belong to, and the columns that were used of their rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadSource {
    pub table: TableId,
    /// The scanned index, or `None` for the primary key.
    pub index: Option<IndexId>,
    /// The columns used. They must include those of `index`, which determine the range and order of
    /// the rows.
    pub columns: ColumnSet,
}

/// A set of disjoint key ranges, ordered by start key.
#[derive(Clone, Debug, Default)]
struct RangeSet {
    ends: BTreeMap<Key, RangeEnd>,
    /// The heap bytes of the start and end keys.
    key_bytes: u64,
    /// Whether any range has more than one key.
    has_intervals: bool,
}

/// The end of a key range. For ranges with the same start, a greater value means a longer range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RangeEnd {
    /// The range contains only its start key.
    AtStart,
    Before(Key),
    Unbounded,
}

impl ReadIndex {
    /// Records a point lookup of a primary key that used the given `columns` of the row.
    pub fn add_key(&mut self, table: TableId, bucket: BucketId, key: &[u8], columns: ColumnSet) {
        self.buckets.insert(bucket);
        let source = ReadSource { table, index: None, columns };
        self.ranges.entry(source).or_default().add(Key::new(key), RangeEnd::AtStart);
    }

    /// Records an existence check for a primary key.
    pub fn add_presence(&mut self, table: TableId, bucket: BucketId, key: &[u8]) {
        self.buckets.insert(bucket);
        let key = Key::new(key);
        let key_bytes = key.heap_bytes();
        if self.presences.insert((table, bucket, key)) {
            self.presence_key_bytes += key_bytes;
        }
    }

    /// Returns whether a write invalidates a recorded existence check of `key`, by inserting or
    /// deleting the row relative to the snapshot `at`. `exists` returns whether the row exists
    /// after the write, if that is known.
    fn presence_changed(
        &self,
        store: &Store,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
        exists: impl FnOnce() -> Option<bool>,
    ) -> bool {
        if self.presences.is_empty() || !self.presences.contains(&(table, bucket, Key::new(key))) {
            return false;
        }
        presence_differs(store, table, (bucket, key), at, exists())
    }

    /// Records a scan of one bucket.
    pub fn add_bucket(&mut self, bucket: BucketId) {
        self.buckets.insert(bucket);
    }

    /// Records a scan of all `buckets` of a sharded table.
    pub fn add_buckets(&mut self, buckets: TierBuckets) {
        if !self.scanned_buckets.contains(&buckets) {
            self.scanned_buckets.push(buckets);
        }
    }

    /// Returns whether the reads are invalid once `bucket` has arrived or left.
    pub fn depends_on(&self, bucket: BucketId) -> bool {
        let is_in = |scanned: &TierBuckets| scanned.contains(bucket);
        self.buckets.contains(&bucket) || self.scanned_buckets.iter().any(is_in)
    }

    /// Records a scan of the keys from `start` (inclusive) to `end` (exclusive, unbounded if
    /// `None`).
    pub fn add_range(&mut self, source: ReadSource, start: &[u8], end: Option<&[u8]>) {
        if end.is_some_and(|end| end <= start) {
            return;
        }
        let end = end.map_or(RangeEnd::Unbounded, |end| RangeEnd::Before(Key::new(end)));
        self.ranges.entry(source).or_default().add(Key::new(start), end);
    }

    /// Records a scan whose result depends only on the rows that `search` describes.
    pub fn add_child_search(&mut self, search: &ChildSearch) {
        let keys = self.searches.entry((search.table, search.columns.clone())).or_default();
        for key in &search.keys {
            keys.add(Key::new(key), RangeEnd::AtStart);
        }
    }

    /// Returns whether `row` of `table` may be a child that was searched for, at the snapshot `at`
    /// or in one of its later `versions`.
    fn has_searched_for<'v>(
        &self,
        store: &Store,
        table: TableId,
        row: RowLocation<'_>,
        at: Timestamp,
        versions: impl Iterator<Item = Option<&'v [u8]>>,
    ) -> bool {
        let Ok(read) = store.cached_row(table, row.0, row.1, at) else { return true };
        let is_child = |version: &[u8]| {
            let (Some(child), Some(version)) =
                (store.table(table), store.decode_row(table, version))
            else {
                return true;
            };
            self.table_searches(table).any(|(columns, keys)| {
                columns.iter().any(|column| usize::from(*column) >= child.columns.len())
                    || constraint_locks::reference(child, columns, |column| version.datum(column))
                        .map_or(true, |key| key.is_some_and(|key| keys.contains(&key)))
            })
        };
        read.as_deref().is_some_and(is_child) || versions.flatten().any(is_child)
    }

    /// Returns the referencing columns of `table` by which children were searched for, with the
    /// keys.
    fn table_searches(&self, table: TableId) -> impl Iterator<Item = (&[ColumnIndex], &RangeSet)> {
        let searches = self.searches.iter().filter(move |((child, _), _)| *child == table);
        searches.map(|((_, columns), keys)| (&columns[..], keys))
    }

    fn has_searched(&self, table: TableId) -> bool {
        !self.searches.is_empty() && self.table_searches(table).next().is_some()
    }

    /// Returns whether any read of `table` is recorded.
    pub fn has_read(&self, table: TableId) -> bool {
        let first_presence = self.presences.range((table, BucketId(0), Key::new(&[]))..).next();
        self.table_ranges(table).next().is_some()
            || self.has_searched(table)
            || first_presence.is_some_and(|(found, ..)| *found == table)
    }

    /// Replaces the ranges of indexes that `table` no longer has with a read of the whole table.
    pub fn widen_dropped_indexes(&mut self, table: &TableDef) {
        let is_dropped = |id: IndexId| table.indexes.iter().all(|index| index.id != id);
        let count = self.ranges.len();
        self.ranges.retain(|of, _| of.table != table.id || !of.index.is_some_and(is_dropped));
        if self.ranges.len() < count {
            let source = ReadSource { table: table.id, index: None, columns: ColumnSet::ALL };
            self.add_range(source, &[], None);
        }
    }

    /// Replaces the existence checks with reads of the existence of all rows in their tables, if
    /// they take more than `bytes_max` bytes.
    pub fn widen_presences(&mut self, bytes_max: usize) {
        let is_forced =
            || basalt_runtime::buggify!("transaction: existence checks are widened early");
        if self.presences.is_empty() || self.presence_bytes() <= bytes_max && !is_forced() {
            return;
        }
        basalt_runtime::sometimes!("transaction: existence checks are widened to their tables");
        self.presence_key_bytes = 0;
        let presences = std::mem::take(&mut self.presences);
        for table in presences.into_iter().map(|(table, ..)| table).dedup() {
            self.add_range(ReadSource { table, index: None, columns: ColumnSet::NONE }, &[], None);
        }
    }

    /// Widens the ranges of each table or index to all keys if they take more than `bytes_max`
    /// bytes.
    pub fn widen_ranges(&mut self, bytes_max: usize) {
        for ranges in self.ranges.values_mut().chain(self.searches.values_mut()) {
            if ranges.bytes() > bytes_max {
                ranges.widen();
            }
        }
    }

    fn presence_bytes(&self) -> usize {
        self.presences.len() * size_of::<(TableId, BucketId, Key)>()
            + self.presence_key_bytes as usize
    }

    /// Merges another read set into this one.
    pub fn absorb(&mut self, mut other: ReadIndex) {
        merge_sets(&mut self.buckets, other.buckets);
        if other.presences.len() > self.presences.len() {
            std::mem::swap(&mut self.presences, &mut other.presences);
            self.presence_key_bytes = other.presence_key_bytes;
        }
        for (table, bucket, key) in other.presences {
            self.add_presence(table, bucket, key.as_slice());
        }
        other.scanned_buckets.into_iter().for_each(|buckets| self.add_buckets(buckets));
        for (source, keys) in other.searches {
            let known = self.searches.entry(source).or_default();
            for (start, end) in keys.ends {
                known.add(start, end);
            }
        }
        if self.ranges.is_empty() {
            self.ranges = other.ranges;
            return;
        }
        for (source, mut ranges) in other.ranges {
            let known = self.ranges.entry(source).or_default();
            if ranges.ends.len() > known.ends.len() {
                std::mem::swap(known, &mut ranges);
            }
            ranges.ends.into_iter().for_each(|(start, end)| known.add(start, end));
        }
    }

    /// Returns the ranges of `tables`, or `None` if there are none.
    pub fn reservable(&self, tables: TableFilter) -> Option<Box<ReadIndex>> {
        let ranges = self.ranges.iter().filter(|(source, ranges)| {
            tables.contains(source.table) && ranges.ends.len() <= RESERVED_RANGES_MAX
        });
        let ranges: BTreeMap<_, _> = ranges.map(|(of, ranges)| (*of, ranges.clone())).collect();
        (!ranges.is_empty()).then(|| Box::new(ReadIndex { ranges, ..ReadIndex::default() }))
    }

    /// Returns whether a range of primary keys of `table` contains `key`.
    pub fn has_key(&self, table: TableId, key: &[u8]) -> bool {
        self.table_ranges(table).any(|(of, ranges)| of.index.is_none() && ranges.contains(key))
    }

    /// Returns whether a range overlaps one that `other` has in the same table or index.
    pub fn overlaps(&self, other: &ReadIndex) -> bool {
        self.ranges.iter().any(|(source, own)| {
            other.table_ranges(source.table).any(|(of, theirs)| {
                of.index == source.index && (own.has_start_of(theirs) || theirs.has_start_of(own))
            })
        })
    }

    /// Returns the first bucket of each table that was scanned as a whole.
    pub fn scan_starts(&self) -> impl Iterator<Item = BucketId> {
        self.scanned_buckets.iter().map(|buckets| buckets.first())
    }

    /// Returns the approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.ranges.values().chain(self.searches.values()).map(RangeSet::bytes).sum::<usize>()
            + self.presence_bytes()
            + self.buckets.len() * size_of::<BucketId>()
    }

    /// Implements [`ReadSet::conflicts_with`](super::ReadSet::conflicts_with).
    pub fn conflicts_with(&self, store: &Store, write: &RowWrite, at: Timestamp) -> bool {
        let (row, new) = ((write.bucket, &write.key[..]), write.row.as_deref());
        if self.has_searched(write.table)
            && self.has_searched_for(store, write.table, row, at, std::iter::once(new))
        {
            return true;
        }
        self.presence_changed(store, write.table, write.bucket, &write.key, at, || {
            Some(write.row.is_some())
        }) || self.table_ranges(write.table).any(|(source, ranges)| {
            let enters_range = || {
                let mut keys = store.index_keys(write.table, source.index?, new?, &write.key);
                Some(keys.any(|key| ranges.contains(&key)))
            };
            (source.covers(ranges, store, row, at) || enters_range() == Some(true))
                && source.is_changed_by(store, row, at, std::iter::once(new))
        })
    }

    /// Returns whether every read is a lookup of a single primary key for which `is_written`
    /// returns `true`, meaning that the transaction also writes that key.
    pub fn reads_only_keys(&self, is_written: impl Fn(TableId, &[u8]) -> bool) -> bool {
        self.ranges.iter().all(|(ReadSource { table, index, .. }, ranges)| {
            let is_one = |(key, end): (&Key, &RangeEnd)| {
                *end == RangeEnd::AtStart && is_written(*table, key.as_slice())
            };
            index.is_none() && ranges.ends.iter().all(is_one)
        }) && self.presences.iter().all(|(table, _, key)| is_written(*table, key.as_slice()))
            && self.searches.is_empty()
    }

    /// Implements [`ReadSet::is_valid_despite`](super::ReadSet::is_valid_despite).
    pub fn is_valid_despite(
        &self,
        store: &Store,
        at: Timestamp,
        is_seen: impl Fn(&(TableId, BucketId, &[u8])) -> bool,
    ) -> bool {
        let written = store.written_after(at, |table| self.has_read(table));
        let mut written = written.filter(|row| !is_seen(row));
        self.first_conflict(store, at, written.by_ref().take(WRITES_MAX)).is_none()
            && written.next().is_none()
    }

    /// Returns the first of the rows `written` after the snapshot timestamp `at` that invalidates
    /// these reads, as its table, bucket and primary key.
    pub fn first_conflict<'s>(
        &self,
        store: &Store,
        at: Timestamp,
        mut written: impl Iterator<Item = (TableId, BucketId, &'s [u8])>,
    ) -> Option<(TableId, BucketId, &'s [u8])> {
        // A range query of the map for each write would cost more than the comparison.
        let sources = LazyCell::new(|| self.ranges.iter().collect::<Vec<_>>());
        // Each comparison covers all of a row's versions, so a frequently updated row needs only
        // one.
        let (mut unchanged, mut compared_children) = (BTreeSet::new(), BTreeSet::new());
        let buckets = self.bucket_filter();
        written.find(|&(table, bucket, key)| {
            if buckets & bucket_bit(bucket) == 0 {
                return false;
            }
            let row = (bucket, key);
            let exists = || exists_at(store, table, row, Timestamp::MAX);
            let later = &sources[sources.partition_point(|(source, _)| source.table < table)..];
            let mut of_table = later.iter().copied().take_while(|(of, _)| of.table == table);
            let versions = || store.rows_after(table, bucket, key, at);
            self.presence_changed(store, table, bucket, key, at, exists)
                || self.has_searched(table)
                    && compared_children.insert((table, key))
                    && self.has_searched_for(store, table, row, at, versions())
                || of_table.any(|(source, ranges)| {
                    !unchanged.contains(&(*source, key))
                        && source.covers(ranges, store, row, at)
                        && unchanged.insert((*source, key))
                        && source.is_changed_by(store, row, at, versions())
                })
        })
    }

    /// Returns the [bits](bucket_bit) of the buckets in which a write can invalidate these reads.
    fn bucket_filter(&self) -> u64 {
        let is_scan = |(source, ranges): (&ReadSource, &RangeSet)| {
            source.index.is_some() || ranges.has_intervals
        };
        if self.buckets.len() > u64::BITS as usize
            || self.ranges.iter().any(is_scan)
            || !self.searches.is_empty()
        {
            return u64::MAX;
        }
        self.buckets.iter().fold(0, |bits, bucket| bits | bucket_bit(*bucket))
    }

    /// Implements [`ReadSet::newest_change`](super::ReadSet::newest_change).
    pub fn newest_change(&self, store: &Store, revealed: Revealed) -> Timestamp {
        let of_key = |table, bucket, key: &[u8], revealed| {
            newest_change_of_row(store, table, (bucket, key), revealed)
        };
        if self.presences.len() > VERSION_LOOKUPS_MAX || !self.searches.is_empty() {
            return self.tables().map(|table| store.newest_write(table)).max().unwrap_or_default();
        }
        let mut newest = Timestamp(0);
        for (table, bucket, key) in &self.presences {
            newest = newest.max(of_key(*table, *bucket, key.as_slice(), Revealed::Existence));
        }
        for (source, ranges) in &self.ranges {
            let are_few_keys = source.index.is_none()
                && self.scanned_buckets.is_empty()
                && (1..=VERSION_LOOKUPS_MAX).contains(&(ranges.ends.len() * self.buckets.len()))
                && ranges.ends.values().all(|end| *end == RangeEnd::AtStart);
            if !are_few_keys {
                newest = newest.max(store.newest_write(source.table));
                continue;
            }
            // A key is recorded without its bucket, which is one of those that were read.
            for (key, bucket) in ranges.ends.keys().cartesian_product(&self.buckets) {
                newest = newest.max(of_key(source.table, *bucket, key.as_slice(), revealed));
            }
        }
        newest
    }

    /// Returns the tables that were read. A table can occur more than once.
    pub fn tables(&self) -> impl Iterator<Item = TableId> {
        let first_after = |table: u32| {
            let found = self.presences.range((TableId(table), BucketId(0), Key::new(&[]))..).next();
            found.map(|(table, ..)| *table)
        };
        let checked =
            std::iter::successors(first_after(0), move |last| first_after(last.0.checked_add(1)?));
        let searched = self.searches.keys().map(|(table, _)| *table);
        self.ranges.keys().map(|source| source.table).chain(checked).chain(searched)
    }

    /// Returns the ranges read from `table`, for the primary key and for each index.
    fn table_ranges(&self, table: TableId) -> impl Iterator<Item = (&ReadSource, &RangeSet)> {
        let first = ReadSource { table, index: None, columns: ColumnSet::NONE };
        self.ranges.range(first..).take_while(move |(source, _)| source.table == table)
    }
}

/// Returns whether `row` exists in `store` as of `at`, or `None` if only the disk has the answer.
pub(super) fn exists_at(
    store: &Store,
    table: TableId,
    row: RowLocation<'_>,
    at: Timestamp,
) -> Option<bool> {
    store.cached_row(table, row.0, row.1, at).ok().map(|row| row.is_some())
}

/// Returns whether the existence of `row` at the snapshot `at` may differ from `exists`.
pub(super) fn presence_differs(
    store: &Store,
    table: TableId,
    row: RowLocation<'_>,
    at: Timestamp,
    exists: Option<bool>,
) -> bool {
    exists.is_none() || exists_at(store, table, row, at) != exists
}

/// Returns the bit that stands for `bucket`, and for some other buckets, in a filter.
fn bucket_bit(bucket: BucketId) -> u64 {
    1 << (u32::from(bucket.0) % u64::BITS)
}

/// The bucket and primary key of a row.
pub(super) type RowLocation<'a> = (BucketId, &'a [u8]);

impl ReadSource {
    /// Returns whether `row` has been in `ranges` at any time since the snapshot `at`. An index
    /// range of a cold table can miss the version at the snapshot, for which the row's key was
    /// recorded.
    fn covers(self, ranges: &RangeSet, store: &Store, row: RowLocation<'_>, at: Timestamp) -> bool {
        let (bucket, key) = row;
        let Some(index) = self.index else { return ranges.contains(key) };
        store.index_keys_since(self.table, index, bucket, key, at).any(|key| ranges.contains(&key))
    }

    /// Returns whether one of the `versions` of `row` differs from the version at the snapshot `at`
    /// in a way that the read could observe.
    ///
    /// Comparing only the newest version would not do, because validation on several replica sets
    /// relies on the read having been current during the whole time since the snapshot.
    pub(super) fn is_changed_by<'v>(
        self,
        store: &Store,
        row: RowLocation<'_>,
        at: Timestamp,
        mut versions: impl Iterator<Item = Option<&'v [u8]>>,
    ) -> bool {
        if self.columns == ColumnSet::ALL {
            return true;
        }
        let Ok(read) = store.cached_row(self.table, row.0, row.1, at) else { return true };
        let read = read.as_deref();
        let is_used = |column| self.columns.contains(column);
        let is_changed = versions.any(|new| store.rows_differ(self.table, [read, new], is_used));
        if !is_changed {
            basalt_runtime::sometimes!("transaction: a write changed no column that was read");
        }
        is_changed
    }
}

/// Merges two sets by inserting the smaller into the larger. `BTreeSet::append` would rebuild both
/// for every statement of a transaction.
fn merge_sets<T: Ord>(set: &mut BTreeSet<T>, mut other: BTreeSet<T>) {
    if other.len() > set.len() {
        std::mem::swap(set, &mut other);
    }
    set.extend(other);
}

impl RangeSet {
    /// Returns the last range that starts at or before `key`.
    fn at_or_before(&self, key: &[u8]) -> Option<(&Key, &RangeEnd)> {
        self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    fn contains(&self, key: &[u8]) -> bool {
        // Validation calls this for every concurrent write, and most sets have a single key.
        if let (1, Some((only, RangeEnd::AtStart))) = (self.ends.len(), self.ends.first_key_value())
        {
            return only.as_slice() == key;
        }
        self.at_or_before(key).is_some_and(|(start, end)| end.covers(start, key))
    }

    /// Returns whether one of the ranges of `other` starts within this set.
    fn has_start_of(&self, other: &RangeSet) -> bool {
        other.ends.keys().any(|start| self.contains(start.as_slice()))
    }

    fn add(&mut self, mut start: Key, mut end: RangeEnd) {
        self.has_intervals |= end != RangeEnd::AtStart;
        if self.has_intervals
            && let Some((before, other_end)) = self.at_or_before(start.as_slice())
            && other_end.covers(before, start.as_slice())
        {
            if *other_end >= end {
                return;
            }
            start = before.clone();
        }
        if end == RangeEnd::AtStart {
            // No range contains the key, and a single key cannot overlap a later range.
            return self.insert(start, end);
        }
        let next =
            self.ends.range::<[u8], _>((Bound::Included(start.as_slice()), Bound::Unbounded));
        let overlapped =
            next.map(|(next, _)| next).take_while(|n| end.covers(&start, n.as_slice()));
        let merged: Vec<Key> = overlapped.cloned().collect();
        for next in merged {
            if let Some(other_end) = self.ends.remove(&next) {
                self.key_bytes -= next.heap_bytes() + other_end.key_bytes();
                end = end.max(other_end);
            }
        }
        self.insert(start, end);
    }

    /// Inserts a range that overlaps no different one, and widens the set to all keys if it grows
    /// too large.
    fn insert(&mut self, start: Key, end: RangeEnd) {
        let key_bytes = start.heap_bytes() + end.key_bytes();
        if self.ends.insert(start, end).is_none() {
            self.key_bytes += key_bytes;
        }
        if self.ends.len() > RANGES_MAX {
            self.widen();
        }
    }

    /// Replaces the ranges with one that has all keys.
    fn widen(&mut self) {
        self.ends = BTreeMap::from([(Key::new(&[]), RangeEnd::Unbounded)]);
        (self.key_bytes, self.has_intervals) = (0, true);
    }

    fn bytes(&self) -> usize {
        self.ends.len() * size_of::<(Key, RangeEnd)>() + self.key_bytes as usize
    }
}

impl RangeEnd {
    fn key_bytes(&self) -> u64 {
        match self {
            RangeEnd::Before(key) => key.heap_bytes(),
            RangeEnd::AtStart | RangeEnd::Unbounded => 0,
        }
    }

    /// Returns whether the range from `start` to this end contains `key`, which must not precede
    /// `start`.
    fn covers(&self, start: &Key, key: &[u8]) -> bool {
        match self {
            RangeEnd::AtStart => start.as_slice() == key,
            RangeEnd::Before(end) => key < end.as_slice(),
            RangeEnd::Unbounded => true,
        }
    }
}

/// Returns a timestamp since which the part of `row` that a lookup has `revealed` is unchanged.
pub(super) fn newest_change_of_row(
    store: &Store,
    table: TableId,
    (bucket, key): RowLocation<'_>,
    revealed: Revealed,
) -> Timestamp {
    if store.is_cold(table) || store.has_unapplied_writes_in(table, Timestamp::MAX) {
        return store.newest_write(table);
    }
    let changes = store.newest_key_changes(table);
    let version = store.get(table, bucket, key, Timestamp::MAX);
    match (version.filter(|version| version.row.is_some()), revealed) {
        (None, _) => changes.delete,
        (Some(version), Revealed::Values) => version.ts,
        (Some(version), Revealed::Existence | Revealed::Nothing) => version.ts.min(changes.insert),
    }
}

wire_struct!(ReadSource { table, index, columns });

impl Wire for RangeSet {
    fn write(&self, w: &mut Writer) {
        w.list(&Vec::from_iter(&self.ends), |w, (start, end)| {
            w.bytes(start.as_slice());
            match end {
                RangeEnd::AtStart => w.u8(1),
                RangeEnd::Before(key) => {
                    w.u8(2);
                    w.bytes(key.as_slice());
                }
                RangeEnd::Unbounded => w.u8(3),
            }
        });
    }

    fn read(r: &mut Reader) -> CodecResult<RangeSet> {
        let ranges = r.list(|r| {
            let start = Key::new(&r.bytes()?);
            match r.u8()? {
                1 => Ok((start, RangeEnd::AtStart)),
                2 => Ok((start, RangeEnd::Before(Key::new(&r.bytes()?)))),
                3 => Ok((start, RangeEnd::Unbounded)),
                tag => r.unknown_tag(tag),
            }
        })?;
        let mut set = RangeSet::default();
        for (start, end) in ranges {
            set.add(start, end);
        }
        Ok(set)
    }
}

impl Wire for ReadIndex {
    fn write(&self, w: &mut Writer) {
        self.ranges.write(w);
        self.searches.write(w);
        self.buckets.write(w);
        self.scanned_buckets.write(w);
        w.list(&Vec::from_iter(&self.presences), |w, (table, bucket, key)| {
            (*table, *bucket).write(w);
            w.bytes(key.as_slice());
        });
    }

    fn read(r: &mut Reader) -> CodecResult<ReadIndex> {
        let mut index = ReadIndex {
            ranges: Wire::read(r)?,
            searches: Wire::read(r)?,
            buckets: Wire::read(r)?,
            scanned_buckets: Wire::read(r)?,
            ..ReadIndex::default()
        };
        let presence = |r: &mut Reader| Ok((<(TableId, BucketId)>::read(r)?, r.bytes()?));
        for ((table, bucket), key) in r.list(presence)? {
            index.add_presence(table, bucket, &key);
        }
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a key that is too long to be stored inline.
    fn key(first: u8) -> [u8; 60] {
        let mut key = [0; 60];
        key[0] = first;
        key
    }

    fn range() -> impl Strategy<Value = (u8, Option<u8>)> {
        (0..40u8, prop::option::of(0..40u8))
    }

    proptest! {
        /// Checks that the merged ranges cover the same keys as a plain list of the reads, in any
        /// insertion order.
        #[test]
        fn ranges_cover_exactly_the_added_keys(added in prop::collection::vec((range(), any::<bool>()), 0..12)) {
            let mut reads = ReadIndex::default();
            let mut other = ReadIndex::default();
            let table = TableId(1);
            let source = ReadSource { table, index: None, columns: ColumnSet::ALL };
            for ((start, end), elsewhere) in &added {
                let reads = if *elsewhere { &mut other } else { &mut reads };
                match end {
                    Some(end) if end == start => reads.add_key(table, BucketId(1), &key(*start), source.columns),
                    end => reads.add_range(source, &key(*start), end.map(key).as_ref().map(|end| &end[..])),
                }
            }
            reads.absorb(other);
            let ranges = reads.ranges.remove(&source).unwrap_or_default();
            for at in 0..45u8 {
                let was_read = added.iter().any(|((start, end), _)| match end {
                    Some(end) if end == start => at == *start,
                    Some(end) => (*start..*end).contains(&at),
                    None => at >= *start,
                });
                prop_assert_eq!(ranges.contains(&key(at)), was_read, "{} of {:?}", at, ranges);
            }
            let keys = ranges.ends.iter().map(|(start, end)| start.heap_bytes() + end.key_bytes());
            prop_assert_eq!(keys.sum::<u64>(), ranges.key_bytes);
            let mut last: Option<(&Key, &RangeEnd)> = None;
            for (start, end) in &ranges.ends {
                if let Some((before, other_end)) = last {
                    prop_assert!(!other_end.covers(before, start.as_slice()), "{:?}", ranges);
                }
                last = Some((start, end));
            }
        }
    }
}
