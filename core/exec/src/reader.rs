//! What execution reads from: one snapshot of the rows, with the transaction's own writes over it.
//!
//! `shard::reader` implements [`Reader`] over the rows of one replica, `instance::statement::gathered` over rows
//! fetched from several replica sets. What was read is noted where the rows are, for validation at commit. A scan keeps
//! no cursor open: it is asked for the rows behind a [`ScanPosition`] again and again, so a statement may stop between
//! two batches and go on later.

use basalt_base::{BucketId, IndexId, SqlError, SqlResult};
use basalt_plan::catalog::VirtualTable;
use basalt_types::schema::TableDef;
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

use super::operator::Row;

/// What [`Reader::scan`] gives where somebody else has the next rows and was not asked yet: the statement has to wait.
pub const NOT_HERE_YET: usize = usize::MAX;

/// Takes the rows that a scan finds; `'s` is how long they stay where they are stored.
pub trait StoredRows<'s> {
    /// Takes a row where it is stored.
    fn add(&mut self, row: &'s [u8]);

    /// Where only the number of rows counts: rows may be added to it that nobody looks at.
    fn counter(&mut self) -> Option<&mut usize> {
        None
    }

    /// Where rows may be added that stay where they are stored, many at once.
    fn stored(&mut self) -> Option<&mut Vec<&'s [u8]>> {
        None
    }

    /// Takes one that stays as long as somebody keeps it.
    fn add_shared(&mut self, row: &Bytes);
}

impl StoredRows<'_> for Vec<Bytes> {
    fn add(&mut self, row: &[u8]) {
        self.push(Bytes::copy_from_slice(row));
    }

    fn add_shared(&mut self, row: &Bytes) {
        self.push(row.clone());
    }
}

/// Counts the rows that a scan finds.
#[derive(Debug, Default)]
pub struct RowCounter(pub usize);

impl StoredRows<'_> for RowCounter {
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

/// One snapshot.
pub trait Reader {
    /// Number of buckets of the table's tier; not asked for global tables.
    fn bucket_count(&self, table: &TableDef) -> u16;

    /// The row with this primary key.
    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>>;

    /// Whether there is a row with this primary key. It may change, as long as there is one.
    fn has_row(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        Ok(self.get(table, bucket, key)?.is_some())
    }

    /// As [`Reader::get`], of a row that may change without anybody noting it.
    fn get_unchecked(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        self.get(table, bucket, key)
    }

    /// Looks at the next keys, at most `limit`, appends the rows that are under them, within each bucket or index in
    /// ascending key order, or descending if [`ScanPosition::backwards`], and moves the position past them. At the end it
    /// sets [`ScanPosition::done`]. Gives how many keys it looked at, or [`NOT_HERE_YET`].
    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn StoredRows<'s>,
    ) -> SqlResult<usize>;

    /// Whether rows that were asked for are elsewhere and were passed off as not there: the statement will be run again
    /// with them, and what it finds now does not count.
    fn is_missing_rows(&self) -> bool {
        false
    }

    /// Whether the rows that a query finds are locked for its transaction: [`Reader::lock`] is told of them.
    fn locks_rows(&self) -> bool {
        false
    }

    fn lock(&self, _table: &TableDef, _bucket: BucketId, _key: &[u8]) {}

    /// Locks a row unless another transaction has it: false then.
    fn try_lock(&self, _table: &TableDef, _bucket: BucketId, _key: &[u8]) -> SqlResult<bool> {
        Err(SqlError::internal("rows are to be locked where nobody can"))
    }

    /// All rows of a virtual table, with all its columns.
    fn virtual_rows(&self, table: &VirtualTable) -> SqlResult<Vec<Vec<Datum>>>;

    /// A statement fails, as a new row has a unique value that this one has. Somebody may be about to delete or change it:
    /// then the failure is not final.
    fn note_conflict(&self, _table: &TableDef, _bucket: BucketId, _key: &[u8]) {}

    /// Whether [`ScanRequest::filter`] spares work.
    fn takes_filters(&self) -> bool {
        false
    }

    /// Whether a scan reads less if its range is narrowed between two calls.
    fn takes_narrower_ranges(&self) -> bool {
        !self.takes_filters()
    }

    /// The rows that all replica sets give for a [part](crate::sql::plan::part) of the query. `None`: they are asked for,
    /// and the query has to wait.
    fn gather(&self, _part: &Bytes, _types: &[SqlType]) -> SqlResult<Option<GatheredRows>> {
        Err(SqlError::internal("a part of a query where all rows are"))
    }
}

/// Rows that others have worked out; they are decoded as they are taken, as there may be millions.
pub type GatheredRows = Box<dyn Iterator<Item = SqlResult<Row>>>;

/// Rows to be scanned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRequest<'a> {
    pub table: &'a TableDef,
    pub source: ScanSource,
    /// Of the primary key, or of the index's columns followed by the primary key.
    pub range: KeyRange,
    /// Rows may come or change among them without anybody noting it: those that matter are locked.
    pub is_unchecked: bool,
    /// A condition over all columns of the table, as bytes: rows for which it does not hold may be left out.
    pub filter: Option<Bytes>,
}

/// What is scanned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScanSource {
    /// Every bucket that the reader covers, lowest first.
    AllBuckets,
    Bucket(BucketId),
    Index(IndexId),
}

/// Keys from `start`, which is included, to `end`, which is not; `None` has no end.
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

/// How far a scan has come. Execution makes it, the reader moves it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPosition {
    /// The last key looked at: its bucket (for an index, any) and its key.
    pub after: Option<(BucketId, Vec<u8>)>,
    pub done: bool,
    /// Read each bucket, or the index, in descending order of keys. A hint: a reader may ignore it.
    pub backwards: bool,
}
