//! The executor's interface to storage: an MVCC snapshot overlaid with the transaction's own
//! writes.
//!
//! [`Reader`] is implemented over the rows of a local replica, and over rows fetched from several
//! replica sets. Reads are recorded on the replica that holds the rows, for validation at commit. A
//! scan keeps no cursor open. Each call resumes after a [`ScanPosition`], so a statement can yield
//! between batches.
//!
//! A read may suspend the statement until its rows are available. It never reports a row as absent
//! because the row has not been fetched.

use basalt_base::{BucketId, IndexId, SqlError, SqlResult};
use basalt_plan::catalog::VirtualTable;
use basalt_plan::{ColumnSet, Physical, RowLock, RowLocking, TableAccess};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, RowBytes};
use bytes::Bytes;

use crate::remote::motion::{BlockSource, Coordinator};

/// The size of its rows in bytes at which a batch of a scan ends, whatever their number.
pub const BATCH_BYTES: usize = 1 << 20;

/// A consumer of the encoded rows that a scan finds. `'s` is the lifetime of rows borrowed from
/// storage.
pub trait ScanSink<'s> {
    /// Adds a row that is borrowed from storage.
    fn add(&mut self, row: &'s [u8]);

    /// Returns a counter if the consumer only needs the number of rows. The scan can then increment
    /// it instead of adding rows.
    fn counter(&mut self) -> Option<&mut usize> {
        None
    }

    /// Returns a vector to which the scan can append borrowed rows in bulk, if the consumer has
    /// one.
    fn stored(&mut self) -> Option<&mut Vec<&'s [u8]>> {
        None
    }

    /// Adds a reference-counted row that does not live for `'s`.
    fn add_shared(&mut self, row: &Bytes);

    /// Adds a copy of a temporary row.
    fn add_copy(&mut self, row: &[u8]) {
        self.add_shared(&Bytes::copy_from_slice(row));
    }
}

impl ScanSink<'_> for Vec<Bytes> {
    fn add(&mut self, row: &[u8]) {
        self.push(Bytes::copy_from_slice(row));
    }

    fn add_shared(&mut self, row: &Bytes) {
        self.push(row.clone());
    }
}

/// A scan consumer that only counts rows.
#[derive(Debug, Default)]
pub struct RowCounter(pub usize);

impl ScanSink<'_> for RowCounter {
    fn add(&mut self, _: &[u8]) {
        self.0 += 1;
    }

    fn add_shared(&mut self, _: &Bytes) {
        self.0 += 1;
    }

    fn counter(&mut self) -> Option<&mut usize> {
        Some(&mut self.0)
    }
}

/// Read access to one snapshot of the database.
pub trait Reader {
    /// Returns the encoded row with this primary key, or `None` if there is none.
    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>>;

    /// Like [`Reader::get`], but may return the result of `copy` for the row instead of a whole
    /// copy.
    fn get_with(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        _copy: &dyn Fn(&[u8]) -> Bytes,
    ) -> SqlResult<Option<Bytes>> {
        self.get(table, bucket, key)
    }

    /// Like [`Reader::get`], for a key that the statement has already read. A shared row is not
    /// copied.
    fn get_again(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<RowBytes>> {
        Ok(self.get(table, bucket, key)?.map(RowBytes::from))
    }

    /// Returns whether a row with this primary key exists. The transaction depends only on the
    /// row's existence, so concurrent updates of it need not conflict.
    fn has_row(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        Ok(self.get(table, bucket, key)?.is_some())
    }

    /// Returns the encoded row with this primary key, or `None` if there is none. The read is not
    /// validated at commit, so a concurrent write to the row causes no serialization failure.
    fn get_unvalidated(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        self.get(table, bucket, key)
    }

    /// Returns whether the reading transaction has written this row in a statement after the one
    /// numbered `command_id`. Writes that it has spilled to disk do not count.
    fn is_written_after(
        &self,
        _table: &TableDef,
        _bucket: BucketId,
        _key: &[u8],
        _command_id: u64,
    ) -> SqlResult<bool> {
        Ok(false)
    }

    /// Looks up many primary keys, and returns the positions in `probe` of those that have a row.
    fn existing_keys(&self, table: &TableDef, probe: KeyProbe<'_>) -> SqlResult<Vec<usize>> {
        probe.filter(|bucket, key| Ok(self.get(table, bucket, key)?.is_some()))
    }

    /// Examines up to `limit` more keys, adds their rows to `rows`, and advances `position`. Stops
    /// sooner once the rows have about [`BATCH_BYTES`]. Within
    /// each bucket or index, keys are in ascending order, or descending with
    /// [`ScanPosition::backwards`]. Sets [`ScanPosition::done`] at the end. Returns the number of
    /// keys examined.
    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize>;

    /// Calls `read` once, to scan and process one batch without copying its rows. `read` receives a
    /// reader of the same snapshot whose scans lend their rows, and must not call a function that
    /// waits. It receives `None` if it should use this reader.
    fn lend_rows(&self, read: &mut dyn FnMut(Option<&dyn Reader>)) -> SqlResult<()> {
        read(None);
        Ok(())
    }

    /// Announces the insertion of a random `key`, which no stored row has.
    ///
    /// # Errors
    /// As [`Reader::get`].
    fn expect_new_key(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<()> {
        self.get(table, bucket, key).map(drop)
    }

    /// Returns whether [`Reader::prefers_bucket`] is known to hold for every bucket.
    fn prefers_all_buckets(&self) -> bool {
        false
    }

    /// Returns whether `bucket` is a cheap place for a new row that could be stored in any bucket.
    fn prefers_bucket(&self, _bucket: BucketId) -> bool {
        true
    }

    /// Returns whether a scan of `table` counts no more rows than its limit.
    fn counts_exactly(&self, _table: &TableDef) -> bool {
        false
    }

    /// Returns the number of replica sets that have rows for `request`. A scan reads one after
    /// another unless it selects a [part](ScanPosition::part), so only each part is in key order.
    fn parts(&self, _request: &ScanRequest<'_>) -> usize {
        1
    }

    /// Returns whether logical decoding can show the changes of `table`, which then need an
    /// [order](crate::RowOrder).
    fn is_decoded(&self, _table: &TableDef) -> bool {
        false
    }

    /// Returns whether reads cost a round trip, so that [`Reader::prefetch`] is worthwhile.
    fn is_remote(&self) -> bool {
        false
    }

    /// Announces a read of `table` that will probably follow, so that it can share a round trip
    /// with other reads. Never waits.
    fn prefetch(&self, _table: &TableDef, _read: Prefetch<'_>) {}

    /// Selects a row that the statement has read for locking. Returns false if the row is to be
    /// skipped. The statement takes its locks before it ends, and restarts if a row has changed.
    fn lock_row(
        &self,
        _table: &TableDef,
        _bucket: BucketId,
        _key: &[u8],
        _locking: RowLocking,
    ) -> SqlResult<bool> {
        Ok(true)
    }

    /// Runs `plan` as an internal statement of the procedural statement that this reader belongs
    /// to, and returns its rows.
    fn run_query(&self, _plan: Physical, _access: TableAccess) -> SqlResult<Vec<Vec<Datum>>> {
        Err(SqlError::internal("this reader does not belong to a procedural statement"))
    }

    /// Returns whether the rows may be on several replica sets, in which case a lookup by a unique
    /// key uses its global index instead of the local indexes of all of them.
    fn spans_replica_sets(&self) -> bool {
        false
    }

    /// Returns the rows of a virtual table, with all its columns. If `keys` is given, it may omit
    /// the rows that have none of these values in a [key column](VirtualTable::keys).
    fn virtual_rows(
        &self,
        table: &VirtualTable,
        keys: Option<&[Datum]>,
    ) -> SqlResult<Vec<Vec<Datum>>>;

    /// Reports a row on which the statement's error depends. The error is not final until the row
    /// could be locked in `mode`, because a concurrent transaction may be about to change it.
    ///
    /// The rows in `KeyShare` mode each violate a foreign key, so locking one of them is enough.
    fn lock_before_error(&self, _table: &TableDef, _bucket: BucketId, _key: &[u8], _mode: RowLock) {
    }

    /// Returns whether the reader can use a filter condition in a scan request to omit rows early,
    /// so that serializing the condition is worthwhile.
    fn supports_filters(&self) -> bool {
        false
    }

    /// Returns the means to run fragments, or `None` unless this reader belongs to the coordinator
    /// of a distributed statement.
    fn coordinator(&self) -> Option<&dyn Coordinator> {
        None
    }

    /// Takes the rows that a motion has sent to the running fragment as its input number `input`.
    ///
    /// # Errors
    /// The error that the motion's senders have raised, if any.
    fn take_input(&self, _input: usize) -> SqlResult<Box<dyn BlockSource>> {
        Err(SqlError::internal("this reader does not belong to a fragment"))
    }
}

/// The primary keys that [`Reader::existing_keys`] looks up.
#[derive(Clone, Copy, Debug)]
pub struct KeyProbe<'a> {
    /// The buckets and encoded keys, in ascending order.
    pub keys: &'a [(BucketId, &'a [u8])],
    /// Whether the statement looks up so many keys that its read set should have the whole table
    /// instead.
    pub reads_table: bool,
}

impl KeyProbe<'_> {
    /// Returns the positions of the keys for which `exists` returns `true`.
    pub fn filter(
        self,
        mut exists: impl FnMut(BucketId, &[u8]) -> SqlResult<bool>,
    ) -> SqlResult<Vec<usize>> {
        let mut found = Vec::new();
        for (at, (bucket, key)) in self.keys.iter().enumerate() {
            found.extend(exists(*bucket, key)?.then_some(at));
        }
        Ok(found)
    }
}

/// A read that is announced with [`Reader::prefetch`]. Rows are identified by their bucket and
/// encoded primary key.
#[derive(Clone, Copy, Debug)]
pub enum Prefetch<'a> {
    /// A call of [`Reader::get`] or [`Reader::has_row`].
    Row(BucketId, &'a [u8]),
    /// A call of [`Reader::get_unvalidated`].
    UnvalidatedRow(BucketId, &'a [u8]),
    /// A call of [`Reader::is_written_after`].
    OwnWrite(BucketId, &'a [u8], u64),
    /// The next call of [`Reader::scan`] for a range.
    Range(&'a ScanRequest<'a>, &'a ScanPosition),
    /// A call of [`Reader::lock_row`] for `SKIP LOCKED`. The row may be locked even if the call
    /// does not follow.
    Lock(BucketId, &'a [u8], RowLock),
}

/// The table, key range and options of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRequest<'a> {
    pub table: &'a TableDef,
    pub source: ScanSource,
    /// The range of primary keys, or of index keys (the indexed columns followed by the primary
    /// key). For an inverted index, the start is the encoded query and there is no end.
    pub range: KeyRange,
    /// Whether the scan is exempt from validation at commit, because the rows that matter are
    /// locked instead.
    pub skips_validation: bool,
    /// A serialized condition over all columns of the table. The reader may omit rows that do not
    /// satisfy it.
    pub filter: Option<Bytes>,
}

impl ScanRequest<'_> {
    /// Returns the scanned index if it is inverted. Such a scan returns every row that the query
    /// selects once. Unless the search [is exact](basalt_types::inverted::TermSearch::is_exact), it
    /// may return other rows too.
    pub fn inverted_index(&self) -> Option<IndexId> {
        let (ScanSource::Index(id) | ScanSource::IndexInBucket(id, _)) = self.source else {
            return None;
        };
        self.table.indexes.iter().any(|index| index.id == id && !index.is_tree()).then_some(id)
    }
}

/// The buckets or index that a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScanSource {
    /// All buckets that the reader covers, in ascending order.
    AllBuckets,
    /// The same rows in the order of their keys, through the table's key directory.
    KeyOrder,
    Bucket(BucketId),
    /// A secondary index, in all buckets that the reader covers.
    Index(IndexId),
    /// A secondary index, of which only the rows in one bucket are needed. The scan may also return
    /// rows of other buckets.
    IndexInBucket(IndexId, BucketId),
}

impl ScanSource {
    /// Returns the one bucket that the scan needs, or `None` if it needs all buckets.
    pub fn bucket(self) -> Option<BucketId> {
        match self {
            ScanSource::Bucket(bucket) | ScanSource::IndexInBucket(_, bucket) => Some(bucket),
            ScanSource::AllBuckets | ScanSource::KeyOrder | ScanSource::Index(_) => None,
        }
    }

    /// Returns the source that reads `index`, or the primary key for `None`, in `bucket`, or in all
    /// buckets for `None`.
    pub fn new(index: Option<IndexId>, bucket: Option<BucketId>) -> ScanSource {
        match (index, bucket) {
            (None, None) => ScanSource::AllBuckets,
            (None, Some(bucket)) => ScanSource::Bucket(bucket),
            (Some(index), None) => ScanSource::Index(index),
            (Some(index), Some(bucket)) => ScanSource::IndexInBucket(index, bucket),
        }
    }
}

/// A half-open range of encoded keys, `start..end`. An `end` of `None` is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    pub start: Vec<u8>,
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_slice() && self.end.as_ref().is_none_or(|end| key < end.as_slice())
    }

    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }
}

/// The resume point of a scan. The executor creates it and the reader advances it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPosition {
    /// The bucket and key last examined, or `None` at the start. The bucket is arbitrary for an
    /// index scan.
    pub after: Option<(BucketId, Vec<u8>)>,
    pub done: bool,
    /// Whether to read each bucket, or the index, in descending key order.
    pub backwards: bool,
    /// The number of rows after which a replica set ends its page, or `None` for a full page.
    pub page_rows: Option<PageRows>,
    /// The only one of the scan's [parts](Reader::parts) to read, or `None` for all.
    pub part: Option<usize>,
    /// The number of trees that a scan of all buckets has opened since this was last reset.
    pub buckets: usize,
    pub index_use: IndexUse,
    /// The only columns that will be read, in an index-only scan. A reader may then return rows
    /// that it has built from index keys, and whose other columns have arbitrary values.
    pub index_only: Option<ColumnSet>,
    /// The mode in which the rows will be claimed with `SKIP LOCKED`. A reader may omit the rows on
    /// which other transactions hold conflicting locks.
    pub claim_mode: Option<RowLock>,
}

/// The way in which a reader finds the rows of an index range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IndexUse {
    /// It scans the index.
    #[default]
    Scan,
    /// The order of the rows does not matter, so it may choose with the first batch.
    Optional,
    /// It filters a scan of the table, and the position is one in that scan.
    Replaced,
}

/// The number of rows after which a page of a key range ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageRows {
    pub count: u32,
    /// Whether the rows that the scan's filter rejects count too. The page then includes its last
    /// row in any case, to show a merge how far the scan has come.
    pub counts_rejected: bool,
}

impl PageRows {
    pub const UNLIMITED: PageRows = PageRows { count: u32::MAX, counts_rejected: false };
}

basalt_base::wire_struct!(PageRows { count, counts_rejected });

/// The rows of one page of a key range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FirstRows {
    pub count: PageRows,
    /// Whether the rows are counted from the end of the range.
    pub backwards: bool,
}

basalt_base::wire_struct!(FirstRows { count, backwards });
