//! One table on a shard: a primary tree per bucket, the [key directory](crate::key_directory) and
//! the table's secondary indexes.

mod large_rows;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use basalt_base::codec::Writer;
use basalt_base::{BucketId, IndexId, LogIndex, Timestamp, Wire};
use basalt_expr::index_expression::{ExpressionMeter, row_layout};
use basalt_types::row::shared::SHARED_VALUE_BYTES;
use basalt_types::schema::{IndexDef, TableRef};
use basalt_types::{RowLayout, SharedRow};
use itertools::{Either, Itertools};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::secondary::SecondaryIndex;
use super::version::{AsOf, Version, VersionRef};
use crate::btree::entry_leaf::{EntryKey, IndexEntry};
use crate::bucket_trees::SparseBuckets;
use crate::cold::{ColdTable, SpilledWrites};
use crate::detached_bucket::{DetachedBucket, ReferencingIndexes};
use crate::index_tree::queued_bytes;
use crate::inline_key::{Key, KeyRef};
use crate::key_directory::{BackfillProgress, KeyDirectory, directory_index};
use crate::mvcc_tree::{MvccTree, VersionChain};
use crate::ordered_map::{ALL_KEYS, KeyRange};
use crate::row_fetcher::{FetchedRow, RowFetcher};
use crate::version_log::VersionLog;

/// The version of a key that is visible to a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VisibleVersion<'a> {
    /// The row, or `None` if it was deleted or did not exist at the time of the read.
    pub row: Option<&'a [u8]>,
    /// The commit timestamp of the visible version, which may be a tombstone. Zero if no version is
    /// visible.
    pub ts: Timestamp,
    pub log_index: LogIndex,
}

/// A secondary index entry returned by a scan.
#[derive(Clone, Copy, Debug)]
pub struct IndexHit<'a> {
    pub index_key: EntryKey<'a>,
    pub entry: IndexEntry,
    /// The version of the indexed row that is visible to the scan. Its `row` is `None` if the row
    /// is deleted or its bucket dropped, or if this index entry belongs to another version with
    /// different indexed values.
    pub seen: VisibleVersion<'a>,
}

impl IndexHit<'_> {
    /// Returns the primary key of the indexed row.
    #[inline]
    pub fn primary_key(&self) -> Key {
        self.entry.primary_key(self.index_key)
    }
}

/// The entries of an index or key directory whose rows a scan fetches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fetch {
    Always,
    /// Only those whose visibility is in doubt. The others yield [`VisibleVersion::UNFETCHED`].
    ForVisibility,
}

/// The snapshot and options of a scan of an index or key directory.
#[derive(Clone, Copy, Debug)]
pub struct EntryScan {
    pub at: AsOf,
    /// The position at which the table's intents committed, or `None` if they have not.
    pub commit: Option<AsOf>,
    /// Whether there may still be entries of dropped buckets, so that every entry must be rechecked
    /// against its row.
    pub has_dropped_rows: bool,
    /// The position up to which rows need not be fetched, or `None` if all must be.
    pub unfetched_until: Option<AsOf>,
}

/// The number of sorted entries that can be inserted into an index for the cost of scanning a row.
const INSERTS_PER_ROW: usize = 4;

/// An index that is being backfilled. It is invisible to readers, and writes maintain it for the
/// rows that the backfill has passed.
///
/// The scan of a table in memory only queues the entries. They are inserted in key order afterward,
/// which is several times faster than in the order of their rows.
#[derive(Debug)]
pub struct IndexBackfill {
    index: SecondaryIndex,
    progress: BackfillProgress,
}

impl IndexBackfill {
    pub fn index(&self) -> &SecondaryIndex {
        &self.index
    }

    /// Returns whether the index has searchable entries for all rows.
    fn is_complete(&self) -> bool {
        matches!(self.progress, BackfillProgress::Complete) && !self.index.entries().has_queued()
    }

    /// Returns whether the backfill has passed this row, so that its versions are indexed.
    pub fn covers(&self, bucket: BucketId, key: &[u8]) -> bool {
        self.progress.covers(bucket, key)
    }
}

/// The rows, secondary indexes and memory accounting of one table.
#[derive(Debug)]
pub struct Table {
    def: TableRef,
    /// The digest of the definition. It is computed lazily, because every transaction creates its
    /// own tables to buffer writes.
    def_digest: OnceCell<u64>,
    layout: RowLayout,
    /// The primary tree of each bucket, created on its first write.
    buckets: SparseBuckets<MvccTree>,
    /// The key directory, if the definition calls for one.
    directory: Option<KeyDirectory>,
    indexes: Vec<SecondaryIndex>,
    backfill: Option<IndexBackfill>,
    /// The progress of adding the rows of a snapshot to the inverted indexes.
    term_load: BackfillProgress,
    /// The bytes of the primary trees, excluding indexes.
    row_bytes: u64,
    newest_write: Timestamp,
    newest_key_changes: KeyChanges,
    /// The timestamp of the newest commit that may have had deferred writes to this table.
    pub(crate) newest_deferred_commit: Timestamp,
    /// Whether a key has ever had a tombstone.
    has_tombstones: bool,
    /// The number of versions that have been inserted, other than by loading a snapshot.
    pub write_count: u64,
    /// The part of `write_count` that transactions have written. The write buffer of a cold table
    /// does not know the rows on disk, so it cannot tell inserts from updates.
    pub(crate) row_counters: basalt_types::bucket::RowCounters,
    digests: RefCell<DigestCache>,
    storage_id: u64,
    /// The files of a cold table, for which the fields above are only the write buffer.
    pub(crate) cold: Option<Box<ColdTable>>,
    /// The older writes of an open transaction, whose newer ones the fields above buffer.
    pub(crate) spilled: Option<Box<SpilledWrites>>,
}

/// Upper bounds on the timestamps at which the set of rows of a table in memory has last changed.
/// They cover only the writes that this process has applied from the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyChanges {
    pub insert: Timestamp,
    pub delete: Timestamp,
}

/// The cached per-bucket digests of a table. It stays empty until a digest is first requested.
#[derive(Debug, Default)]
struct DigestCache {
    /// The buckets whose cached digests are stale because they were written since the table's
    /// digest was last computed, or `None` if it has never been computed.
    changed: Option<BTreeSet<BucketId>>,
    /// The digest of each nonempty bucket.
    by_bucket: BTreeMap<BucketId, u64>,
    /// The wrapping sum of the bucket digests, which is independent of their order.
    sum: u64,
}

impl DigestCache {
    fn mark_changed(&mut self, bucket: BucketId) {
        if let Some(changed) = &mut self.changed {
            changed.insert(bucket);
        }
    }

    fn set(&mut self, bucket: BucketId, digest: u64) {
        let before = match digest {
            NO_ROWS => self.by_bucket.remove(&bucket),
            _ => self.by_bucket.insert(bucket, digest),
        };
        self.sum = self.sum.wrapping_add(digest).wrapping_sub(before.unwrap_or(NO_ROWS));
    }
}

impl Table {
    /// Creates an empty table. `storage_id` must be unique within the store.
    pub fn new(def: TableRef, storage_id: u64) -> Table {
        let layout = row_layout(&def.columns, 0);
        let directory = directory_index(&def);
        let indexes = def.indexes.iter().chain(&directory);
        let indexes = indexes.map(|index| SecondaryIndex::new(&def, index)).collect();
        Table {
            layout,
            directory: (def.has_key_directory() && !def.is_cold())
                .then(|| KeyDirectory::new(BackfillProgress::Complete)),
            indexes,
            backfill: None,
            term_load: BackfillProgress::Complete,
            def_digest: OnceCell::new(),
            def,
            buckets: SparseBuckets::default(),
            row_bytes: 0,
            newest_write: Timestamp(0),
            newest_key_changes: KeyChanges::default(),
            newest_deferred_commit: Timestamp(0),
            has_tombstones: false,
            write_count: 0,
            row_counters: Default::default(),
            digests: RefCell::default(),
            storage_id,
            cold: None,
            spilled: None,
        }
    }

    /// Turns this empty table into the write buffer of a cold table without files.
    pub(crate) fn into_cold(mut self) -> Table {
        self.cold = Some(Box::default());
        self.match_cold_indexes();
        self
    }

    /// Gives a cold table the files for exactly its current indexes.
    fn match_cold_indexes(&mut self) {
        if let Some(mut cold) = self.cold.take() {
            cold.match_indexes(&self.all_indexes().collect::<Vec<_>>());
            self.cold = Some(cold);
        }
    }

    /// Returns the buckets that have a tree or rows on disk, in ascending order from `first`.
    pub fn used_buckets_from(&self, first: BucketId) -> impl Iterator<Item = BucketId> {
        let buffered = self.buckets_from(first).map(|(bucket, _)| bucket);
        if self.cold.is_none() && self.spilled.is_none() {
            return Either::Left(buffered);
        }
        let flushed = self.cold.iter().flat_map(move |cold| cold.buckets_from(first));
        let spilled = self.spilled.iter().flat_map(move |spilled| spilled.buckets_from(first));
        Either::Right(flushed.chain(spilled).merge(buffered).dedup())
    }

    /// Returns the number of keys in `bucket`, including uncollected tombstones. A key of a cold
    /// table counts twice while it is both on disk and in the write buffer.
    pub fn keys_in(&self, bucket: BucketId) -> u64 {
        let flushed = self.cold.as_ref().and_then(|cold| cold.counts().get(&bucket));
        self.bucket(bucket).map_or(0, |tree| tree.len() as u64) + flushed.unwrap_or(&0)
    }

    /// Frees the tree of `bucket`, which must be empty.
    pub(crate) fn free_empty_bucket(&mut self, bucket: BucketId) {
        self.row_bytes -= self.buckets.take(bucket).map_or(0, |tree| tree.bytes());
    }

    /// Returns the id of the table's physical storage, like PostgreSQL's relfilenode. It stays with
    /// the rows when a rewrite moves them to another table.
    pub fn storage_id(&self) -> u64 {
        self.storage_id
    }

    /// Returns the number of buckets that have a tree.
    pub fn bucket_count(&self) -> usize {
        self.buckets.count()
    }

    pub fn def(&self) -> &TableRef {
        &self.def
    }

    /// Returns the highest commit timestamp ever written to this table.
    pub fn newest_write(&self) -> Timestamp {
        self.newest_write
    }

    pub fn newest_key_changes(&self) -> KeyChanges {
        self.newest_key_changes
    }

    /// Records that `version` has been stored. `may_insert` is false if its key had a row before.
    fn record_write(&mut self, version: VersionRef<'_>, may_insert: bool) {
        self.write_count += 1;
        self.has_tombstones |= version.row.is_none();
        match version.row {
            None => self.row_counters.deleted += 1,
            Some(_) if may_insert => self.row_counters.inserted += 1,
            Some(_) => self.row_counters.updated += 1,
        }
        if version.is_intent() {
            return;
        }
        self.newest_write = self.newest_write.max(version.ts);
        let KeyChanges { insert, delete } = &mut self.newest_key_changes;
        match version.row {
            None => *delete = version.ts.max(*delete),
            Some(_) if may_insert => *insert = version.ts.max(*insert),
            Some(_) => {}
        }
    }

    /// Returns the bytes of the rows and indexes.
    #[inline(always)]
    pub fn bytes(&self) -> u64 {
        let directory = self.directory.as_ref().map_or(0, |directory| directory.entries.bytes());
        let indexes: u64 = self.indexes.iter().map(SecondaryIndex::bytes).sum();
        let backfill = self.backfill().map_or(0, |backfill| backfill.index().bytes());
        self.row_bytes + directory + indexes + backfill
    }

    pub(crate) fn directory(&self) -> Option<&KeyDirectory> {
        self.directory.as_ref()
    }

    /// Adds a deferred key directory if only a changed definition calls for one. That is a
    /// precaution, because a new primary key, distribution or engine comes with new storage.
    fn match_directory(&mut self) {
        if self.directory.is_none() && self.def.has_key_directory() && !self.def.is_cold() {
            self.directory = Some(KeyDirectory::new(BackfillProgress::NotStarted));
        }
    }

    /// Calls [`KeyDirectory::defer`] before a bulk load.
    pub(crate) fn defer_directory(&mut self) {
        self.directory.iter_mut().for_each(KeyDirectory::defer);
    }

    /// Lists up to `budget` more keys in a deferred directory, and returns how many. They are fewer
    /// only if the directory is complete.
    pub(crate) fn build_directory(&mut self, budget: usize) -> usize {
        let Some(mut directory) = self.directory.take() else { return 0 };
        let (before, mut listed) = (directory.progress.clone(), 0);
        if let Some((first, after)) = before.position() {
            let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded(key.as_slice()));
            for (bucket, key, _) in self.rows_from(first, from).take(budget) {
                let key = key.to_key();
                directory.entries.add(key.as_slice(), bucket, key.as_slice());
                (directory.progress, listed) = (BackfillProgress::UpTo(bucket, key), listed + 1);
            }
        }
        if listed < budget {
            directory.progress = BackfillProgress::Complete;
        }
        self.directory = Some(directory);
        listed
    }

    /// Adds a key that is new in the tree of `bucket` to the key directory.
    fn list_key(&mut self, bucket: BucketId, key: &[u8]) {
        if let Some(directory) = &mut self.directory {
            directory.add(bucket, key);
        }
    }

    /// Removes a key that has left the tree of `bucket` from the key directory.
    fn unlist_key(&mut self, bucket: BucketId, key: &[u8]) {
        if let Some(directory) = &mut self.directory {
            directory.remove(bucket, key);
        }
    }

    /// Scans `range` of the key directory, and returns each key with its bucket and the version
    /// that is visible to `scan`.
    pub fn directory_scan<'a>(
        &'a self,
        range: KeyRange<'_>,
        scan: EntryScan,
    ) -> impl DoubleEndedIterator<Item = (BucketId, Key, VisibleVersion<'a>)> + use<'a> {
        let directory = self.directory.as_ref().expect("the table has a key directory");
        directory.is_used.set(true);
        let entries = directory.entries.range(range);
        RowFetcher::new(&self.buckets, entries, scan.unfetched_until, move |(key, entry), row| {
            let Some(FetchedRow { primary_key, chain }) = row else {
                return (entry.bucket, key.to_key(), VisibleVersion::UNFETCHED);
            };
            // The keys of a dropped bucket are returned too, so that they count as work.
            let seen = chain.map(|chain| visible_version(chain, scan.at, scan.commit));
            (entry.bucket, primary_key, seen.unwrap_or(VisibleVersion::NONE))
        })
    }

    /// Returns the parts of `range` that a deferred key directory lacks, by bucket.
    pub(crate) fn unlisted_ranges<'k>(
        &'k self,
        range: KeyRange<'k>,
    ) -> impl Iterator<Item = (BucketId, KeyRange<'k>)> {
        let position = self.directory.as_ref().and_then(|directory| directory.progress.position());
        position.into_iter().flat_map(move |(first, after)| {
            self.buckets_from(first).map(move |(bucket, _)| {
                let after = after.filter(|_| bucket == first).map(Key::as_slice);
                let start = match (after, range.0) {
                    (Some(after), Bound::Included(start) | Bound::Excluded(start))
                        if start > after =>
                    {
                        range.0
                    }
                    (Some(after), _) => Bound::Excluded(after),
                    (None, start) => start,
                };
                (bucket, (start, range.1))
            })
        })
    }

    /// Returns all indexes, including one that is being backfilled.
    pub(crate) fn all_indexes(&self) -> impl Iterator<Item = &SecondaryIndex> {
        self.indexes.iter().chain(self.backfill().map(IndexBackfill::index))
    }

    /// Applies a changed definition and returns the indexes that it removes. New indexes are built
    /// synchronously unless their backfill is already complete.
    pub fn alter(&mut self, def: TableRef) -> Vec<SecondaryIndex> {
        self.layout = row_layout(&def.columns, 0);
        let built = self.backfill.take_if(|backfill| backfill.is_complete());
        self.indexes.extend(built.map(|backfill| backfill.index));
        let directory = directory_index(&def);
        let wanted = || def.indexes.iter().chain(&directory);
        let is_retained = |index: &SecondaryIndex| wanted().any(|d| index.implements(d));
        let (retained, mut removed): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.indexes).into_iter().partition(is_retained);
        self.indexes = retained;
        removed.extend(self.abandon_index());
        for wanted in wanted() {
            match self.indexes.iter_mut().find(|index| index.def().id == wanted.id) {
                Some(index) => index.redefine(wanted),
                None => {
                    self.begin_index(&def, wanted);
                    self.fill_index(usize::MAX);
                    let filled = self.backfill.take();
                    self.indexes.extend(filled.map(|backfill| backfill.index));
                }
            }
        }
        self.def_digest.take();
        self.def = def;
        self.match_directory();
        self.match_cold_indexes();
        removed
    }

    /// Applies a definition that differs only in names and ids.
    pub fn rename(&mut self, def: TableRef) {
        assert_eq!(
            self.def.columns.len(),
            def.columns.len(),
            "columns of renamed table {}",
            def.id
        );
        self.def_digest.take();
        self.def = def;
        self.match_directory();
    }

    /// Starts backfilling an index of the future definition `def`, which [`Table::alter`] later
    /// applies.
    pub fn begin_index(&mut self, def: &TableRef, index: &IndexDef) {
        assert!(self.backfill.is_none(), "an index backfill is already in progress");
        let index = SecondaryIndex::new(def, index);
        self.backfill = Some(IndexBackfill { index, progress: BackfillProgress::NotStarted });
        self.match_cold_indexes();
    }

    /// Estimates the bytes that the backfill of `index` needs at its peak, from the keys of a
    /// sample of the rows. `def` is the definition that has the index.
    pub fn estimate_index_bytes(&self, def: &TableRef, index: &IndexDef) -> u64 {
        const SAMPLED_ROWS: usize = 256;
        const SAMPLED_BYTES_MAX: usize = 256 << 10;
        let (index, layout) = (SecondaryIndex::new(def, index), row_layout(&def.columns, 0));
        let trees: Vec<_> = self.buckets().map(|(_, tree)| tree).collect();
        // Buckets are chosen by a hash, so any of them are a fair sample.
        let per_bucket = SAMPLED_ROWS.div_ceil(trees.len().max(1));
        let chains = trees.iter().flat_map(|tree| tree.range(ALL_KEYS).take(per_bucket));
        let (mut count, mut row_bytes, mut entry_bytes) = (0, 0, 0);
        for (key, chain) in chains.take(SAMPLED_ROWS) {
            if let Some(row) = chain.versions().find_map(|version| version.row) {
                let keys = index.keys_of(&layout, row, &key.to_vec());
                entry_bytes += keys.map(|key| queued_bytes(&Key::new(&key))).sum::<u64>();
                (count, row_bytes) = (count + 1, row_bytes + row.len());
            }
            if row_bytes > SAMPLED_BYTES_MAX {
                break;
            }
        }
        entry_bytes * trees.iter().map(|tree| tree.len() as u64).sum::<u64>() / count.max(1)
    }

    /// Returns the index backfill in progress, if any.
    pub fn backfill(&self) -> Option<&IndexBackfill> {
        self.backfill.as_ref()
    }

    /// Abandons the backfill in progress and returns its index.
    pub fn abandon_index(&mut self) -> Option<SecondaryIndex> {
        let abandoned = self.backfill.take().map(|backfill| backfill.index);
        self.match_cold_indexes();
        abandoned
    }

    /// Backfills up to `budget` more rows and returns how many. A result below `budget` means that
    /// the backfill is complete.
    pub fn fill_index(&mut self, budget: usize) -> usize {
        let Some(mut backfill) = self.backfill.take() else { return 0 };
        let (first, after) = match &backfill.progress {
            BackfillProgress::NotStarted => (BucketId(0), None),
            BackfillProgress::UpTo(bucket, key) => (*bucket, Some(key.clone())),
            BackfillProgress::Complete => (BucketId(u16::MAX), None),
        };
        let done = matches!(backfill.progress, BackfillProgress::Complete);
        let from = after.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(key.as_slice()));
        let rows = self.rows_from(first, from).take_while(|_| !done);
        let (mut filled, mut last, mut buffer) = (0, None, Vec::new());
        let expressions = ExpressionMeter::start();
        for (bucket, key, chain) in rows {
            if filled + expressions.rows() >= budget {
                break;
            }
            let key = key.to_key();
            for row in chain.versions().filter_map(|version| version.row) {
                let index = &mut backfill.index;
                if self.cold.is_none() && index.def().is_tree() {
                    index.queue_row(&self.layout, row, bucket, key.as_slice(), &mut buffer);
                    continue;
                }
                filled += index.add_row(&self.layout, row, None, bucket, key.as_slice()) / 2;
            }
            filled += 1;
            last = Some((bucket, key));
        }
        filled = budget.min(filled + expressions.rows());
        backfill.progress = match last {
            Some((bucket, key)) if filled == budget => BackfillProgress::UpTo(bucket, key),
            _ => BackfillProgress::Complete,
        };
        if filled < budget {
            let inserts = (budget - filled).saturating_mul(INSERTS_PER_ROW);
            filled += backfill.index.fill_loaded(inserts) / INSERTS_PER_ROW;
        }
        self.backfill = Some(backfill);
        filled
    }

    /// Iterates over the keys in bucket and key order, starting at `from` in the bucket `first`.
    fn rows_from<'a>(
        &'a self,
        first: BucketId,
        from: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (BucketId, KeyRef<'a>, VersionChain<'a>)> {
        self.buckets_from(first).flat_map(move |(bucket, tree)| {
            let range = if bucket == first { (from, Bound::Unbounded) } else { ALL_KEYS };
            tree.range(range).map(move |(key, chain)| (bucket, key, chain))
        })
    }

    /// Returns the buckets that have been written to, in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = (BucketId, &MvccTree)> {
        self.buckets_from(BucketId(0))
    }

    /// Returns the buckets that have been written to, each with its rows, in ascending order
    /// starting at the bucket `first`.
    pub fn buckets_from(&self, first: BucketId) -> impl Iterator<Item = (BucketId, &MvccTree)> {
        self.buckets.iter_from(first)
    }

    pub fn bucket(&self, bucket: BucketId) -> Option<&MvccTree> {
        self.buckets.get(bucket)
    }

    #[inline(always)]
    pub fn chain(&self, bucket: BucketId, key: &[u8]) -> Option<VersionChain<'_>> {
        self.bucket(bucket)?.get(key)
    }

    pub fn indexes(&self) -> &[SecondaryIndex] {
        &self.indexes
    }

    pub fn layout(&self) -> &RowLayout {
        &self.layout
    }

    pub fn index(&self, id: IndexId) -> Option<&SecondaryIndex> {
        self.indexes.iter().find(|index| index.def().id == id)
    }

    /// Scans `range` of `index` and returns each entry with the row version that is visible to
    /// `scan`.
    pub fn index_scan<'a>(
        &'a self,
        index: &'a SecondaryIndex,
        range: KeyRange<'_>,
        scan: EntryScan,
    ) -> impl DoubleEndedIterator<Item = IndexHit<'a>> + use<'a> {
        let entries = index.entries().range(range);
        RowFetcher::new(
            &self.buckets,
            entries,
            scan.unfetched_until,
            move |(index_key, entry), row| {
                let Some(FetchedRow { primary_key, chain }) = row else {
                    return IndexHit { index_key, entry, seen: VisibleVersion::UNFETCHED };
                };
                // The entries of a dropped bucket are returned too, so that they count as work.
                let Some(chain) = chain else {
                    return IndexHit { index_key, entry, seen: VisibleVersion::NONE };
                };
                let mut seen = visible_version(chain, scan.at, scan.commit);
                // A row with a single version has a single index entry, so the key needs no
                // recheck.
                let only = chain.is_single() && !scan.has_dropped_rows;
                if let Some(row) = seen.row
                    && !only
                    && index
                        .key_of(&self.layout, row, primary_key.as_slice())
                        .is_none_or(|key| index_key.to_key().as_slice() != key)
                {
                    seen.row = None;
                }
                IndexHit { index_key, entry, seen }
            },
        )
    }

    /// Inserts and indexes a version. Returns whether the key will need garbage collection, because
    /// the version supersedes another or is a tombstone.
    pub fn put(&mut self, bucket: BucketId, key: &[u8], version: VersionRef<'_>) -> bool {
        if let Some(row) = self.shared_copy(bucket, key, version) {
            return self.put_shared(bucket, key, version.position(), row);
        }
        self.digests.get_mut().mark_changed(bucket);
        self.index_version(bucket, key, version);
        let tree = self.buckets.get_or_insert(bucket);
        let (keys, before) = (tree.len(), tree.bytes());
        let replaced = tree.put(key, version);
        let is_new = tree.len() > keys;
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        if is_new {
            self.list_key(bucket, key);
        }
        if let Some(replaced) = &replaced {
            self.unindex_version(bucket, key.into(), replaced);
        }
        let follows_row = || replaced.is_none() && self.follows_row(bucket, key);
        let may_insert = is_new || self.has_tombstones && version.row.is_some() && !follows_row();
        self.record_write(version, may_insert);
        let has_older = || self.chain(bucket, key).is_some_and(|chain| !chain.is_single());
        version.row.is_none() || !is_new && (replaced.is_none() || has_older())
    }

    /// Returns whether the newest version of `key` supersedes a row, and not a tombstone.
    fn follows_row(&self, bucket: BucketId, key: &[u8]) -> bool {
        let previous = self.chain(bucket, key).and_then(|chain| chain.headers().nth_back(1));
        previous.is_some_and(|previous| previous.row.is_some())
    }

    /// Inserts and indexes the versions in `rows`, whose keys must be strictly ascending. Returns
    /// for each what [`Table::put`] would.
    pub fn put_run(&mut self, bucket: BucketId, rows: &[(&[u8], VersionRef<'_>)]) -> Vec<bool> {
        if rows.iter().any(|(_, version)| is_large(*version)) {
            return rows.iter().map(|(key, version)| self.put(bucket, key, *version)).collect();
        }
        self.digests.get_mut().mark_changed(bucket);
        let tree = self.buckets.get_or_insert(bucket);
        let before = tree.bytes();
        let inserted = tree.put_run(rows);
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        let finish = |(&(key, version), existed): (&(&[u8], VersionRef<'_>), Option<bool>)| {
            let Some(existed) = existed else { return self.put(bucket, key, version) };
            if !existed {
                self.list_key(bucket, key);
            }
            let may_revive = self.has_tombstones && version.row.is_some();
            self.record_write(version, !existed || may_revive && !self.follows_row(bucket, key));
            self.index_version(bucket, key, version);
            existed || version.row.is_none()
        };
        rows.iter().zip(inserted).map(finish).collect()
    }

    /// Converts the intents at the strictly ascending `keys` to versions committed at `commit`.
    /// Returns for each key whether it will need garbage collection.
    pub fn resolve_run(&mut self, bucket: BucketId, keys: &[&[u8]], commit: AsOf) -> Vec<bool> {
        if self.cold.is_some() || keys.len() == 1 {
            return keys.iter().map(|key| self.resolve_intent(bucket, key, commit)).collect();
        }
        self.digests.get_mut().mark_changed(bucket);
        let tree = self.buckets.get_mut(bucket).expect("a key with an intent has a version");
        let before = tree.bytes();
        let needs_gc = tree.resolve_run(keys, commit);
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        needs_gc
    }

    /// Frees the versions of the strictly ascending `keys` that no reader at or after `horizon` can
    /// see. Those of a table in memory are added to `log`.
    pub fn prune_run(
        &mut self,
        bucket: BucketId,
        keys: &[&[u8]],
        horizon: AsOf,
        log: &mut VersionLog,
    ) {
        if self.cold.is_some() || self.bucket(bucket).is_some_and(MvccTree::has_shared_rows) {
            return keys.iter().for_each(|key| self.prune(bucket, key, horizon, log));
        }
        self.digests.get_mut().mark_changed(bucket);
        let Some(tree) = self.buckets.get_mut(bucket) else { return };
        let before = tree.bytes();
        let deleted = tree.prune_run(keys, horizon, |key, version, until| {
            log.append_superseded(self.storage_id, bucket, key, version, until);
            let backfill = self.backfill.as_mut().filter(|b| b.covers(bucket, key));
            for index in self.indexes.iter_mut().chain(backfill.map(|b| &mut b.index)) {
                let Some(row) = version.get().row else { return };
                unindex_row(index, &self.layout, row, version.shared_row(), key);
            }
        });
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        deleted.into_iter().for_each(|key| self.unlist_key(bucket, key));
    }

    /// Bulk-loads snapshot rows with one version each, which must sort after the bucket's existing
    /// keys. They are indexed by [`Table::fill_loaded`].
    pub fn load(&mut self, bucket: BucketId, rows: &[(&[u8], VersionRef<'_>)]) {
        let newest = rows.iter().map(|(_, version)| version.ts).max();
        self.newest_write = self.newest_write.max(newest.unwrap_or(Timestamp(0)));
        self.has_tombstones |= rows.iter().any(|(_, version)| version.row.is_none());
        self.digests.get_mut().mark_changed(bucket);
        self.indexes.iter_mut().for_each(|index| index.load(&self.layout, bucket, rows));
        if let Some(directory) = &mut self.directory {
            let listed = rows.iter().filter(|(key, _)| directory.progress.covers(bucket, key));
            listed.for_each(|(key, _)| directory.entries.queue(key, bucket, key));
        }
        if self.indexes.iter().any(|index| !index.def().is_tree()) {
            self.term_load = BackfillProgress::NotStarted;
        }
        let (rows, shared) = self.without_large_rows(rows);
        let tree = self.buckets.get_or_insert(bucket);
        let before = tree.bytes();
        tree.append(&rows);
        for (key, row) in shared {
            tree.attach(key, row);
        }
        self.row_bytes = self.row_bytes + tree.bytes() - before;
    }

    /// Inserts up to `budget` index entries for loaded rows and returns how many.
    pub fn fill_loaded(&mut self, budget: usize) -> usize {
        let terms = self.load_terms(budget);
        terms + self.fill_queued(budget - terms)
    }

    /// Inserts up to `budget` queued entries into the ordered indexes and returns how many. More
    /// rows may be loaded once none is left.
    pub fn fill_queued(&mut self, budget: usize) -> usize {
        let fill = |filled, index: &mut SecondaryIndex| filled + index.fill_loaded(budget - filled);
        let keys = self.directory.as_mut().map_or(0, |directory| directory.entries.fill(budget));
        self.indexes.iter_mut().fold(keys, fill)
    }

    /// Adds loaded rows to the inverted indexes until about `budget` entries are inserted, and
    /// returns how many, at most `budget`. A small row can have thousands of terms, so this cannot
    /// be done for a whole chunk of a snapshot at once.
    fn load_terms(&mut self, budget: usize) -> usize {
        let (first, after) = match &self.term_load {
            BackfillProgress::NotStarted => (BucketId(0), None),
            BackfillProgress::UpTo(bucket, key) => (*bucket, Some(key.clone())),
            BackfillProgress::Complete => return 0,
        };
        if budget == 0 {
            return 0;
        }
        let from = after.as_ref().map_or(Bound::Unbounded, |key| Bound::Excluded(key.as_slice()));
        let mut indexes = std::mem::take(&mut self.indexes);
        let (mut filled, mut progress) = (0, BackfillProgress::Complete);
        for (bucket, key, chain) in self.rows_from(first, from) {
            let key = key.to_key();
            for row in chain.versions().filter_map(|version| version.row) {
                for index in &mut indexes {
                    filled += index.load_terms(&self.layout, bucket, key.as_slice(), row);
                }
            }
            filled += 1;
            if filled >= budget {
                progress = BackfillProgress::UpTo(bucket, key);
                break;
            }
        }
        (self.indexes, self.term_load) = (indexes, progress);
        filled.min(budget)
    }

    /// Advances the table's newest write timestamp to that of `commit`, at which its intents
    /// (provisional rows) committed. Does not resolve the intents.
    pub fn intents_committed(&mut self, commit: AsOf) {
        self.newest_write = self.newest_write.max(commit.ts);
        self.newest_key_changes =
            KeyChanges { insert: self.newest_write, delete: self.newest_write };
    }

    /// Converts the intent at `key` to a version committed at `commit`. Returns whether the key
    /// will need garbage collection.
    pub fn resolve_intent(&mut self, bucket: BucketId, key: &[u8], commit: AsOf) -> bool {
        self.digests.get_mut().mark_changed(bucket);
        let tree = self.buckets.get_mut(bucket).expect("a key with an intent has a version");
        let before = tree.bytes();
        let collect = tree.resolve(key, commit).is_some_and(VersionChain::needs_gc);
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        collect
    }

    /// Calls `take` with the tree of `bucket` and with `key` to remove some of the row's versions,
    /// then updates the byte count and unindexes the versions that `take` returns.
    #[inline(always)]
    pub fn take_versions(
        &mut self,
        bucket: BucketId,
        key: &[u8],
        take: impl FnOnce(&mut MvccTree, &[u8]) -> Vec<Version>,
    ) {
        self.digests.get_mut().mark_changed(bucket);
        let Some(tree) = self.buckets.get_mut(bucket) else { return };
        let (keys, before) = (tree.len(), tree.bytes());
        let taken = take(tree, key);
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        if tree.len() < keys {
            self.unlist_key(bucket, key);
        }
        for version in taken {
            match version {
                Version::Packed(_) => self.unindex_version(bucket, key.into(), &version),
                Version::Shared(_) => self.unindex_shared(bucket, key, version),
            }
        }
    }

    /// Detaches a bucket's tree in constant time. Its rows stay counted and indexed until
    /// [`Table::sweep_detached`] frees them.
    pub fn detach_bucket(&mut self, bucket: BucketId) -> Option<DetachedBucket> {
        self.digests.get_mut().mark_changed(bucket);
        self.cold.iter_mut().for_each(|cold| cold.drop_bucket(bucket));
        let tree = Rc::new(self.buckets.take(bucket)?);
        let complete = self.indexes.iter().map(|index| index.def().id).collect();
        let directory = self.directory.as_ref();
        let directory = directory.map_or(BackfillProgress::NotStarted, |of| of.progress.clone());
        let mut indexes = ReferencingIndexes { complete, partial: None, directory };
        if let Some(IndexBackfill { index, progress }) = &self.backfill {
            match progress {
                BackfillProgress::NotStarted => {}
                BackfillProgress::UpTo(last, _) if *last < bucket => {}
                BackfillProgress::UpTo(last, key) if *last == bucket => {
                    indexes.partial = Some((index.def().id, key.clone()));
                }
                _ => indexes.complete.push(index.def().id),
            }
        }
        Some(DetachedBucket { bucket, tree, indexes })
    }

    /// Frees and unindexes up to `budget` rows of a detached bucket, and returns how many. No
    /// snapshot scan may need the bucket.
    pub fn sweep_detached(&mut self, detached: &mut DetachedBucket, budget: usize) -> usize {
        let DetachedBucket { tree, indexes, bucket } = detached;
        let tree = Rc::get_mut(tree).expect("no snapshot scan needs the rows");
        let before = tree.bytes();
        let mut sweep_last = || {
            let mut last = None;
            tree.pop_last(|key, version| {
                let key = last.get_or_insert_with(|| key.to_key()).as_slice();
                let Some(row) = version.row else { return };
                let backfill = self.backfill.as_mut().map(|backfill| &mut backfill.index);
                for index in self.indexes.iter_mut().chain(backfill) {
                    if indexes.covers(index.def().id, key) {
                        unindex_row(index, &self.layout, row, None, key);
                    }
                }
            })?;
            if let (Some(directory), Some(key)) = (&mut self.directory, last)
                && indexes.directory.covers(*bucket, key.as_slice())
            {
                directory.entries.remove(key.as_slice());
            }
            Some(())
        };
        let swept = (0..budget).take_while(|_| sweep_last().is_some()).count();
        self.row_bytes = self.row_bytes + tree.bytes() - before;
        swept
    }

    /// Frees up to `budget` index entries or rows of a dropped table, and returns how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        self.indexes.extend(self.backfill.take().map(|backfill| backfill.index));
        let mut swept =
            self.directory.as_mut().map_or(0, |directory| directory.entries.sweep(budget));
        while swept < budget
            && let Some(index) = self.indexes.last_mut()
        {
            match index.sweep(budget - swept) {
                0 => drop(self.indexes.pop()),
                some => swept += some,
            }
        }
        while swept < budget
            && let Some((bucket, mut rows)) = self.buckets.pop()
        {
            let before = rows.bytes();
            swept += rows.sweep(budget - swept);
            self.row_bytes = self.row_bytes + rows.bytes() - before;
            if !rows.is_empty() {
                *self.buckets.get_or_insert(bucket) = rows;
            }
        }
        swept
    }

    #[inline(always)]
    fn index_version(&mut self, bucket: BucketId, key: &[u8], version: VersionRef<'_>) {
        let Some(row) = version.row else { return };
        let backfill = self.backfill.as_mut().filter(|b| b.covers(bucket, key));
        for index in self.indexes.iter_mut().chain(backfill.map(|b| &mut b.index)) {
            index.add_row(&self.layout, row, None, bucket, key);
        }
    }

    /// Removes the index references of a version that was removed from its tree.
    #[inline(always)]
    fn unindex_version(&mut self, bucket: BucketId, key: KeyRef<'_>, version: &Version) {
        if self.indexes.is_empty() && self.backfill.is_none() {
            return;
        }
        let Some(row) = version.get().row else { return };
        let key = key.to_key();
        let key = key.as_slice();
        let backfill = self.backfill.as_mut().filter(|b| b.covers(bucket, key));
        for index in self.indexes.iter_mut().chain(backfill.map(|b| &mut b.index)) {
            unindex_row(index, &self.layout, row, version.shared_row(), key);
        }
    }

    /// Returns a hash of the table's definition and current rows, for comparing replicas.
    ///
    /// `intents` is `None` if the table has no intents (provisional rows), `Some(None)` if they are
    /// uncommitted and thus excluded, and `Some(Some(position))` if they committed at `position`.
    pub fn digest(&self, intents: Option<Option<AsOf>>) -> u64 {
        if let Some(commit) = intents {
            return self.digest_with(self.uncached_digest(commit));
        }
        let (cache, buffer) = (&mut *self.digests.borrow_mut(), &mut Vec::new());
        let changed = cache.changed.replace(BTreeSet::new());
        for bucket in changed.unwrap_or_else(|| self.used_buckets_from(BucketId(0)).collect()) {
            cache.set(bucket, self.bucket_digest(bucket, None, buffer));
        }
        self.digest_with(cache.sum)
    }

    /// Discards the cached digests, because any bucket may have changed.
    pub(crate) fn forget_digests(&mut self) {
        self.digests.take();
    }

    /// Returns whether the cached digests match the rows, which a flush or compaction must not
    /// change.
    pub(crate) fn has_valid_digests(&self) -> bool {
        self.digest(None) == self.digest_with(self.uncached_digest(None))
    }

    fn uncached_digest(&self, commit: Option<AsOf>) -> u64 {
        let buffer = &mut Vec::new();
        let of_bucket = |bucket| self.bucket_digest(bucket, commit, buffer);
        self.used_buckets_from(BucketId(0)).map(of_bucket).fold(0, u64::wrapping_add)
    }

    fn bucket_digest(&self, bucket: BucketId, commit: Option<AsOf>, buffer: &mut Vec<u8>) -> u64 {
        self.cold_digest(bucket, commit).unwrap_or_else(|| {
            self.bucket(bucket).map_or(NO_ROWS, |tree| digest_of_rows(bucket, tree, commit, buffer))
        })
    }

    fn digest_with(&self, rows: u64) -> u64 {
        let mut hash = Xxh3::new();
        hash.update(&self.def_digest.get_or_init(|| digest_of(&self.def)).to_le_bytes());
        hash.update(&rows.to_le_bytes());
        hash.digest()
    }
}

/// Drops the reference that a version of the row with the primary key `key` has in `index`.
fn unindex_row(
    index: &mut SecondaryIndex,
    layout: &RowLayout,
    row: &[u8],
    shared: Option<&SharedRow>,
    key: &[u8],
) {
    if !basalt_runtime::canary!(KeepIndexEntry) {
        index.remove_row(layout, row, shared, key);
    }
}

/// Returns whether the row of `version` is large enough to have values that are worth sharing.
#[inline]
fn is_large(version: VersionRef<'_>) -> bool {
    version.row.is_some_and(|row| row.len() > SHARED_VALUE_BYTES)
}

fn digest_of(def: &TableRef) -> u64 {
    let mut encoded = Writer::new();
    def.write(&mut encoded);
    xxh3_64(encoded.as_slice())
}

/// The digest of a bucket without live rows. It equals that of a missing bucket, because another
/// replica may already have freed it.
const NO_ROWS: u64 = 0;

/// Returns the sum of the hashes of a bucket's live rows. Intents (provisional rows) count only if
/// `commit` gives the position at which they committed. `buffer` is scratch space.
fn digest_of_rows(
    bucket: BucketId,
    tree: &MvccTree,
    commit: Option<AsOf>,
    buffer: &mut Vec<u8>,
) -> u64 {
    let mut sum = NO_ROWS;
    for (key, chain) in tree.range(ALL_KEYS) {
        let Some((newest, written)) = chain.as_of(AsOf::ts(Timestamp::MAX), commit) else {
            continue;
        };
        let Some(row) = newest.row else { continue };
        buffer.clear();
        buffer.extend_from_slice(&bucket.0.to_le_bytes());
        buffer.extend_from_slice(&written.ts.0.to_le_bytes());
        buffer.extend_from_slice(&(key.len() as u64).to_le_bytes());
        key.append_to(buffer);
        buffer.extend_from_slice(&(row.len() as u64).to_le_bytes());
        buffer.extend_from_slice(row);
        sum = sum.wrapping_add(xxh3_64(buffer));
    }
    sum
}

/// Returns the version in `chain` that is visible at `at`. An intent (provisional row) counts as
/// written at `commit`, and is invisible if `commit` is `None`.
#[inline(always)]
pub fn visible_version(
    chain: VersionChain<'_>,
    at: AsOf,
    commit: Option<AsOf>,
) -> VisibleVersion<'_> {
    match chain.as_of(at, commit) {
        Some((version, written)) => {
            VisibleVersion { row: version.row, ts: written.ts, log_index: written.log_index }
        }
        None => VisibleVersion::NONE,
    }
}

impl VisibleVersion<'_> {
    /// The result for a key that has no visible version.
    pub const NONE: Self = VisibleVersion { row: None, ts: Timestamp(0), log_index: LogIndex(0) };

    /// The result for an entry whose row is visible and committed, but was not [fetched](Fetch). No
    /// stored row is empty.
    pub const UNFETCHED: Self = VisibleVersion { row: Some(&[]), ..Self::NONE };

    /// Returns this version with its log index set to zero, which is how a transaction sees its own
    /// buffered write, because that write is not in the log yet.
    pub fn into_overlay(self) -> Self {
        VisibleVersion { log_index: LogIndex(0), ..self }
    }
}
