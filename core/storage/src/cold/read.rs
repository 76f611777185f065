//! Reads of a cold table, which merge its write buffer with its files.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Bound;

use basalt_base::{BucketId, IndexId, LogIndex, TableId, Timestamp};
use basalt_lsm::{Access, Cursor, FileSpace, LsmError, Miss, Pins, ScanOptions, Tree};
use bytes::Bytes;
use itertools::{Either, Itertools};

use super::files::{ColdTable, TableFiles, indexed_row, row_key, split_row_key};
use crate::inline_key::Key;
use crate::ordered_map::{ALL_KEYS, KeyRange};
use crate::secondary::SecondaryIndex;
use crate::store::Store;
use crate::table::{Fetch, Table};
use crate::term_search::PostingSource;
use crate::version::AsOf;

/// The number of further index entries whose rows are requested together with a missing one.
const INDEX_LOOKAHEAD: usize = 24;

/// The cost of fetching the row of an index entry from disk, in sequentially scanned rows.
const SCANNED_ROWS_PER_FETCH: u64 = 25;
/// The fewest index entries for which a scan of the table is considered. Smaller estimates are
/// imprecise.
const UNSELECTIVE_ENTRIES_MIN: u64 = 2_000;

/// The blocks that must be read from disk before a read can continue.
#[derive(Debug, Default)]
pub struct ColdWait {
    blocks: Vec<Miss>,
    /// The lookups that are to find all their blocks in memory.
    lookups: Vec<PendingLookup>,
    /// Whether the read needs an index or rows that this replica is still adding. No block helps
    /// then.
    pub needs_pause: bool,
}

#[derive(Debug)]
struct PendingLookup {
    tree: Tree,
    key: Vec<u8>,
    access: Access,
}

impl From<Vec<Miss>> for ColdWait {
    fn from(blocks: Vec<Miss>) -> ColdWait {
        ColdWait { blocks, ..ColdWait::default() }
    }
}

impl ColdWait {
    /// Returns the wait for an index that is still being built.
    pub(super) fn for_index() -> ColdWait {
        basalt_runtime::sometimes!("cold: a read waits for an index build");
        ColdWait { needs_pause: true, ..ColdWait::default() }
    }

    /// Returns the wait for a table with [unapplied writes](Store::has_unapplied_writes_in).
    pub fn for_unapplied_writes() -> ColdWait {
        basalt_runtime::sometimes!("cold: a read waits for deferred writes");
        ColdWait { needs_pause: true, ..ColdWait::default() }
    }

    /// Returns the number of disk reads that can be started at once.
    pub fn reads(&self) -> usize {
        self.blocks.len() + self.lookups.len()
    }

    /// Adds the reads of `other`, so that all of them run concurrently.
    pub fn absorb(&mut self, other: ColdWait) {
        self.blocks.extend(other.blocks);
        self.lookups.extend(other.lookups);
        self.needs_pause |= other.needs_pause;
    }

    /// Reads the blocks. The caller must keep the returned pins until its read has succeeded, even
    /// if that takes further waits. Otherwise a small cache could keep it from making progress.
    pub async fn load(mut self, space: &FileSpace) -> Result<Pins, LsmError> {
        let mut pins = Pins::default();
        loop {
            self.lookups.retain(|lookup| {
                let miss = lookup.tree.get(&lookup.key, lookup.access).err();
                miss.map(|miss| self.blocks.push(miss)).is_some()
            });
            if self.blocks.is_empty() {
                return Ok(pins);
            }
            pins.absorb(space.load(std::mem::take(&mut self.blocks)).await?);
        }
    }
}

/// The reason that a read of a cold table has no result.
#[derive(Debug)]
pub enum ColdError {
    /// The read can be repeated after the wait.
    Wait(ColdWait),
    /// The state as of the reader's timestamp is gone.
    SnapshotTooOld,
}

impl From<ColdWait> for ColdError {
    fn from(wait: ColdWait) -> ColdError {
        ColdError::Wait(wait)
    }
}

/// The error of a read that may not wait, if the row is on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotCached;

/// The version of a cold row that is visible to a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ColdRow {
    /// The row, or `None` if it does not exist or does not match the scanned index entry.
    pub row: Option<Bytes>,
    /// The index of the entry that wrote the version, or 0 if it is certain to be committed.
    pub log_index: LogIndex,
}

impl ColdRow {
    pub const ABSENT: ColdRow = ColdRow { row: None, log_index: LogIndex(0) };

    pub(super) fn flushed(row: Option<Bytes>) -> ColdRow {
        ColdRow { row, log_index: LogIndex(0) }
    }
}

/// One key that a scan has examined.
#[derive(Clone, Debug)]
pub struct ColdEntry {
    pub bucket: BucketId,
    /// The primary key, or the index key in an index scan.
    pub key: Key,
    /// The length of the primary key, with which `key` ends.
    pub primary_key_len: usize,
    pub seen: ColdRow,
}

impl ColdEntry {
    /// Creates the entry of a scan by primary key.
    pub fn of_row(bucket: BucketId, key: Key, seen: ColdRow) -> ColdEntry {
        ColdEntry { bucket, primary_key_len: key.as_slice().len(), key, seen }
    }

    pub fn primary_key(&self) -> &[u8] {
        let key = self.key.as_slice();
        &key[key.len() - self.primary_key_len..]
    }
}

/// The direction and expected length of a scan.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScanPlan {
    pub is_backward: bool,
    /// The number of blocks to read at once. With more than one, they are not expected to be
    /// reused.
    pub read_ahead: usize,
    /// Whether the caller continues with all rows of the following buckets, which is then where
    /// reading ahead continues too.
    pub spans_buckets: bool,
    /// Whether an index scan reads no rows from the files. It yields an empty row for each of them.
    pub is_index_only: bool,
}

impl ScanPlan {
    /// Returns the options for scanning `range` of the keys that begin with `prefix`, for a reader
    /// with the purpose `access`.
    pub(super) fn options(self, prefix: &[u8], range: KeyRange<'_>, access: Access) -> ScanOptions {
        let start = match range.0 {
            Bound::Included(key) => [prefix, key].concat(),
            Bound::Excluded(key) => [prefix, key, &[0]].concat(),
            Bound::Unbounded => prefix.to_vec(),
        };
        let end = match range.1 {
            Bound::Included(key) => Some([prefix, key, &[0]].concat()),
            Bound::Excluded(key) => Some([prefix, key].concat()),
            Bound::Unbounded => None,
        };
        let is_long = access == Access::Lookup && self.read_ahead > 1;
        let access = if is_long { Access::Scan } else { access };
        let ScanPlan { is_backward, read_ahead, .. } = self;
        ScanOptions { start, end, is_backward, access, read_ahead }
    }
}

/// A cold table as of one timestamp.
#[derive(Clone, Copy, Debug)]
pub struct ColdReader<'a> {
    table: &'a Table,
    files: &'a TableFiles,
    /// Whether the write buffer applies. It does not if `files` are an earlier state.
    has_buffer: bool,
    at: AsOf,
    /// The commit position of the table's intents, if their transaction has committed.
    commit: Option<AsOf>,
    /// The index of the entry that has made `files` visible, or 0 if it is certain to be committed.
    pub log_index: LogIndex,
    access: Access,
}

impl Store {
    /// Returns whether `table` exists and keeps its rows on disk.
    #[inline]
    pub fn is_cold(&self, table: TableId) -> bool {
        self.has_cold_tables() && self.tables.get(&table).is_some_and(|table| table.cold.is_some())
    }

    /// Returns a reader of `table` as of `at`, or `None` unless it is a cold table. `access` is the
    /// purpose of its reads.
    pub fn cold_reader(
        &self,
        table: TableId,
        at: Timestamp,
        access: Access,
    ) -> Option<Result<ColdReader<'_>, ColdError>> {
        let table = self.tables.get(&table)?;
        let cold = table.cold.as_deref()?;
        let commit = self.commit_of_intents().filter(|commit| commit.ts <= at);
        let reader = ColdReader::current(table, cold, commit, access);
        let reader = ColdReader { at: AsOf::ts(at), ..reader };
        if at >= cold.files.newest_flushed {
            return Some(Ok(reader));
        }
        basalt_runtime::sometimes!("cold: a reader uses the files of an earlier flush");
        let files = cold.retained.iter().find(|files| files.is_snapshot_at(at));
        let earlier = files.map(|files| ColdReader { files, has_buffer: false, ..reader });
        Some(earlier.ok_or(ColdError::SnapshotTooOld))
    }

    /// Returns the row of a table of either engine that is visible at `at`, without reading from
    /// disk. The caller must treat [`NotCached`] as any possible row.
    pub fn cached_row(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        at: Timestamp,
    ) -> Result<Option<Either<&[u8], Bytes>>, NotCached> {
        if !self.is_cold(table) {
            return Ok(self
                .get(table, bucket, key, at)
                .and_then(|seen| seen.row)
                .map(Either::Left));
        }
        let reader = self.cold_reader(table, at, Access::Background).and_then(Result::ok);
        let found = reader.and_then(|reader| reader.get(bucket, key).ok());
        if found.is_none() {
            basalt_runtime::sometimes!("cold: a check assumes the worst about an uncached row");
        }
        found.map(|seen| seen.row.map(Either::Right)).ok_or(NotCached)
    }

    /// Returns whether writes to `table` that are later than `at` were deferred, or evicted by a
    /// flush. They are then missing from [`Store::written_after`], so reads at `at` cannot be
    /// validated.
    pub fn is_flushed_after(&self, table: TableId, at: Timestamp) -> bool {
        let Some(table) = self.tables.get(&table) else { return false };
        let is_committed_after = || self.commit_of_intents().is_some_and(|commit| commit.ts > at);
        table.newest_deferred_commit > at
            || table.cold.as_deref().is_some_and(|cold| {
                cold.files.newest_flushed > at
                    || cold.with_flushed_intents().is_some() && is_committed_after()
            })
    }

    /// Returns `false`, in constant time, if [`Store::is_flushed_after`] holds for no table.
    #[inline]
    pub fn may_be_flushed_after(&self, at: Timestamp) -> bool {
        self.has_cold_tables() || self.newest_deferred_commit > at
    }
}

impl<'a> ColdReader<'a> {
    /// Returns a reader of the newest rows of `table`, whose files are those of `cold`.
    pub(super) fn current(
        table: &'a Table,
        cold: &'a ColdTable,
        commit: Option<AsOf>,
        access: Access,
    ) -> ColdReader<'a> {
        let at = AsOf::ts(Timestamp::MAX);
        let (files, log_index) = match cold.with_flushed_intents().zip(commit) {
            Some((staged, commit)) => (staged, commit.log_index),
            None => (&cold.files, LogIndex(0)),
        };
        ColdReader { table, files, has_buffer: true, at, commit, log_index, access }
    }

    /// Returns the visible version of `key` in the write buffer, or `None` if the files decide.
    fn buffered(self, bucket: BucketId, key: &[u8]) -> Option<ColdRow> {
        let chain = self.table.chain(bucket, key).filter(|_| self.has_buffer)?;
        self.visible_in(chain)
    }

    fn visible_in(self, chain: crate::mvcc_tree::VersionChain<'_>) -> Option<ColdRow> {
        let (version, written) = chain.as_of(self.at, self.commit)?;
        Some(ColdRow { row: version.row.map(Bytes::copy_from_slice), log_index: written.log_index })
    }

    /// Returns the row with the primary key `key` in the files, ignoring the write buffer.
    pub(super) fn flushed_row(
        self,
        bucket: BucketId,
        key: &[u8],
    ) -> Result<Option<Bytes>, ColdWait> {
        if !self.files.counts.contains_key(&bucket) {
            return Ok(None);
        }
        let key = row_key(bucket, key);
        match self.files.rows.get(&key, self.access) {
            // Copy the row, because it would otherwise keep its block in memory.
            Ok(row) => Ok(row.map(|row| Bytes::copy_from_slice(&row))),
            Err(_) => {
                let access =
                    if self.access == Access::Lookup { Access::Prefetch } else { self.access };
                let lookups = vec![PendingLookup { tree: self.files.rows.clone(), key, access }];
                Err(ColdWait { lookups, ..ColdWait::default() })
            }
        }
    }

    /// Looks up the row with the primary key `key`.
    pub fn get(self, bucket: BucketId, key: &[u8]) -> Result<ColdRow, ColdWait> {
        match self.buffered(bucket, key) {
            Some(seen) => Ok(seen),
            None => self.flushed_row(bucket, key).map(ColdRow::flushed),
        }
    }

    /// Returns the buckets that may have rows, in ascending order from `first`.
    pub fn buckets_from(self, first: BucketId) -> impl Iterator<Item = BucketId> + 'a {
        let buffered = self.table.buckets_from(first).map(|(bucket, _)| bucket);
        self.files.counts.range(first..).map(|(bucket, _)| *bucket).merge(buffered).dedup()
    }

    /// Scans a range of primary keys in one bucket. Deleted keys are included.
    pub fn scan(self, bucket: BucketId, range: KeyRange<'_>, plan: ScanPlan) -> RowScan<'a> {
        let tree = self.table.bucket(bucket).filter(|_| self.has_buffer);
        let chains = tree.map(|tree| tree.range(range)).unwrap_or_default();
        let chains = chains.map(move |(key, chain)| (key.to_key(), self.visible_in(chain)));
        let buffered: BufferedRows<'a> =
            if plan.is_backward { Box::new(chains.rev()) } else { Box::new(chains) };
        let cursor = self.files.counts.contains_key(&bucket).then(|| {
            let mut options = plan.options(&bucket.0.to_be_bytes(), range, self.access);
            if options.end.is_none() && (plan.is_backward || !plan.spans_buckets) {
                options.end = bucket.0.checked_add(1).map(|next| next.to_be_bytes().to_vec());
            }
            Cursor::new(&self.files.rows, options)
        });
        RowScan { bucket, buffered: buffered.peekable(), cursor, is_backward: plan.is_backward }
    }

    /// Returns whether `range` of the index `id` has so many entries that scanning the whole table
    /// is cheaper than fetching their rows one by one. Only the files are considered.
    pub fn is_unselective(self, id: IndexId, range: KeyRange<'_>) -> Result<bool, ColdWait> {
        let index = self.files.index(id);
        let Some(index) = index.filter(|of| of.def.is_tree() && of.unbuilt_from.is_none()) else {
            return Ok(false);
        };
        if index.tree.entries() < UNSELECTIVE_ENTRIES_MIN {
            return Ok(basalt_runtime::buggify!("cold: a table scan replaces an index scan"));
        }
        let ScanOptions { start, end, .. } = ScanPlan::default().options(&[], range, self.access);
        let entries =
            index.tree.estimate_entries(&start, end.as_deref()).map_err(|miss| vec![miss])?;
        Ok(entries
            >= UNSELECTIVE_ENTRIES_MIN.max(self.files.rows.entries() / SCANNED_ROWS_PER_FETCH))
    }

    /// Returns the buffered part of the index `id` and its files, which must cover all rows.
    fn complete_index(self, id: IndexId) -> Result<(&'a SecondaryIndex, &'a Tree), ColdError> {
        let current = self.table.cold.as_deref().and_then(|cold| cold.files.index(id));
        let files =
            self.files.index(id).filter(|f| current.is_some_and(|c| c.identity == f.identity));
        let (index, files) = self.table.index(id).zip(files).ok_or(ColdError::SnapshotTooOld)?;
        match files.unbuilt_from {
            Some(_) if self.has_buffer => Err(ColdWait::for_index().into()),
            Some(_) => Err(ColdError::SnapshotTooOld),
            None => Ok((index, &files.tree)),
        }
    }

    /// Returns the places that have the entries of the inverted index `id`.
    pub fn posting_sources(self, id: IndexId) -> Result<Vec<PostingSource<'a>>, ColdError> {
        let (index, tree) = self.complete_index(id)?;
        let buffered = index.postings().filter(|_| self.has_buffer).map(PostingSource::Memory);
        Ok(buffered.into_iter().chain([PostingSource::Files(tree)]).collect())
    }

    /// Scans a range of a secondary index. Entries that do not match a visible row are included,
    /// and so are those that `is_wanted` rejects by their bucket and primary key, without their
    /// rows.
    pub fn index_scan<F: Fn(BucketId, &[u8]) -> bool + 'a>(
        self,
        id: IndexId,
        range: KeyRange<'_>,
        plan: ScanPlan,
        is_wanted: F,
    ) -> Result<impl Iterator<Item = Result<ColdEntry, ColdWait>> + use<'a, F>, ColdError> {
        let (index, tree) = self.complete_index(id)?;
        let entries = self.has_buffer.then(|| index.entries().range(range)).into_iter().flatten();
        let entries = entries.map(|(key, entry)| IndexPointer {
            primary_key: entry.primary_key(key),
            key: key.to_key(),
            bucket: entry.bucket,
            is_flushed: false,
        });
        let buffered: BufferedPointers<'a> =
            if plan.is_backward { Box::new(entries.rev()) } else { Box::new(entries) };
        Ok(IndexScan {
            reader: self,
            index,
            buffered: buffered.peekable(),
            cursor: Cursor::new(tree, plan.options(&[], range, self.access)),
            is_backward: plan.is_backward,
            fetch: if plan.is_index_only { Fetch::ForVisibility } else { Fetch::Always },
            is_wanted,
        })
    }

    /// Calls `visit` with the primary key and the row of each row in `bucket`. The reader must have
    /// [`Access::Audit`].
    pub(super) fn audit_bucket(self, bucket: BucketId, visit: &mut dyn FnMut(&[u8], &[u8])) {
        for entry in self.scan(bucket, ALL_KEYS, ScanPlan::default()) {
            let entry = entry.expect("the archive has every block");
            if let Some(row) = &entry.seen.row {
                visit(entry.key.as_slice(), row);
            }
        }
    }
}

/// Returns the order in which a scan visits the next key of the buffer and that of the files, of
/// which a missing one comes last. Returns `None` if both are missing.
pub(super) fn scan_order(
    buffered: Option<&[u8]>,
    flushed: Option<&[u8]>,
    is_backward: bool,
) -> Option<Ordering> {
    match (buffered, flushed) {
        (None, None) => None,
        (Some(_), None) => Some(Ordering::Less),
        (None, Some(_)) => Some(Ordering::Greater),
        (Some(a), Some(b)) => Some(if is_backward { b.cmp(a) } else { a.cmp(b) }),
    }
}

/// The buffered keys of a range, each with its visible version if it has one.
type BufferedRows<'a> = Box<dyn Iterator<Item = (Key, Option<ColdRow>)> + 'a>;

/// A scan of one bucket. It must not be continued after a wait.
pub struct RowScan<'a> {
    bucket: BucketId,
    buffered: Peekable<BufferedRows<'a>>,
    cursor: Option<Cursor>,
    is_backward: bool,
}

impl Iterator for RowScan<'_> {
    type Item = Result<ColdEntry, ColdWait>;

    fn next(&mut self) -> Option<Self::Item> {
        let bucket = self.bucket;
        let flushed = match self.cursor.as_mut().map(Cursor::peek).transpose() {
            Ok(entry) => entry.flatten().filter(|entry| split_row_key(entry.key).0 == bucket),
            Err(misses) => return Some(Err(misses.into())),
        };
        let buffered_key = self.buffered.peek().map(|(key, _)| key.as_slice());
        let flushed_key = flushed.map(|entry| split_row_key(entry.key).1);
        let order = scan_order(buffered_key, flushed_key, self.is_backward)?;
        let flushed_row = || flushed.filter(|_| order.is_ge()).and_then(|e| e.shared_value());
        let (key, visible) = match order {
            Ordering::Greater => (Key::new(flushed_key?), None),
            _ => self.buffered.next()?,
        };
        let seen = visible.unwrap_or_else(|| ColdRow::flushed(flushed_row()));
        if order.is_ge() {
            self.cursor.as_mut()?.step();
        }
        Some(Ok(ColdEntry::of_row(bucket, key, seen)))
    }
}

/// An index entry whose row has not been looked up.
struct IndexPointer {
    key: Key,
    bucket: BucketId,
    primary_key: Key,
    /// Whether the files have the entry, so that it matches the row in the files.
    is_flushed: bool,
}

type BufferedPointers<'a> = Box<dyn Iterator<Item = IndexPointer> + 'a>;

struct IndexScan<'a, F> {
    reader: ColdReader<'a>,
    index: &'a SecondaryIndex,
    buffered: Peekable<BufferedPointers<'a>>,
    cursor: Cursor,
    is_backward: bool,
    fetch: Fetch,
    is_wanted: F,
}

impl<F: Fn(BucketId, &[u8]) -> bool> IndexScan<'_, F> {
    fn next_pointer(&mut self) -> Result<Option<IndexPointer>, ColdWait> {
        let flushed = self.cursor.peek()?;
        let buffered_key = self.buffered.peek().map(|pointer| pointer.key.as_slice());
        let Some(order) = scan_order(buffered_key, flushed.map(|e| e.key), self.is_backward) else {
            return Ok(None);
        };
        let buffered = if order.is_le() { self.buffered.next() } else { None };
        let Some(entry) = flushed.filter(|_| order.is_ge()) else { return Ok(buffered) };
        // A tombstone yields a pointer to no row, so that the caller can count it.
        let (bucket, primary_key) = indexed_row(entry.key, entry.value.unwrap_or_default());
        let (key, primary_key) = (Key::new(entry.key), Key::new(primary_key));
        let pointer = IndexPointer { key, bucket, primary_key, is_flushed: entry.value.is_some() };
        self.cursor.step();
        Ok(Some(buffered.filter(|_| !pointer.is_flushed).unwrap_or(pointer)))
    }

    fn resolve(&self, pointer: IndexPointer) -> Result<ColdEntry, ColdWait> {
        let IndexPointer { key, bucket, primary_key, is_flushed } = pointer;
        let (reader, primary_key) = (self.reader, primary_key.as_slice());
        let primary_key_len = primary_key.len();
        if !(self.is_wanted)(bucket, primary_key) {
            return Ok(ColdEntry { bucket, key, primary_key_len, seen: ColdRow::ABSENT });
        }
        let seen = match reader.buffered(bucket, primary_key) {
            Some(ColdRow { row, log_index }) => {
                let key_of =
                    |row: &Bytes| self.index.key_of(reader.table.layout(), row, primary_key);
                let row = row.filter(|row| key_of(row).as_deref() == Some(key.as_slice()));
                ColdRow { row, log_index }
            }
            None if is_flushed && self.fetch == Fetch::ForVisibility => {
                ColdRow::flushed(Some(Bytes::new()))
            }
            None if is_flushed => ColdRow::flushed(reader.flushed_row(bucket, primary_key)?),
            None => ColdRow::ABSENT,
        };
        Ok(ColdEntry { bucket, key, primary_key_len, seen })
    }
}

impl<F: Fn(BucketId, &[u8]) -> bool> Iterator for IndexScan<'_, F> {
    type Item = Result<ColdEntry, ColdWait>;

    fn next(&mut self) -> Option<Self::Item> {
        let pointer = match self.next_pointer().transpose()? {
            Ok(pointer) => pointer,
            Err(wait) => return Some(Err(wait)),
        };
        Some(self.resolve(pointer).map_err(|mut wait| {
            for _ in 0..INDEX_LOOKAHEAD {
                let Ok(Some(pointer)) = self.next_pointer() else { break };
                self.resolve(pointer).err().into_iter().for_each(|more| wait.absorb(more));
            }
            wait
        }))
    }
}
