//! The data that a statement reads: an MVCC snapshot of the store, overlaid with its transaction's
//! own writes, and the virtual tables computed from the ring.
//!
//! The reader tracks the highest log index of any uncommitted version it saw, including deletes,
//! because the reply must wait for that index to commit. In a multi-statement transaction, it also
//! records the read set.

use std::cell::{Cell, RefCell};
use std::iter::{Peekable, Rev};
use std::ops::Bound;

use basalt_base::{
    BucketId, LogIndex, SqlError, SqlResult, TableId, Timestamp, TransactionId, UserId,
};
use basalt_cluster::RingState;
use basalt_cluster::activity::Activity;
use basalt_exec::{
    KeyRange, Reader, RowSink, ScanPosition, ScanRequest, ScanSource, StoredRows, point,
};
use basalt_plan::PointPlan;
use basalt_plan::catalog::VirtualTable;
use basalt_storage::key::{Key, KeyRef};
use basalt_storage::{BucketScan, IndexHit, KeyRange as StoredRange, Seen, SettledRows, Store};
use basalt_sysviews::virtual_table::{self, SessionObjects, SettingRow, View};
use basalt_types::Datum;
use basalt_types::schema::TableDef;
use bytes::Bytes;
use itertools::Either;

use super::row_locks::{Row, RowLocks};
use crate::replica::ShardMember;
use crate::txn::ReadSet;
use crate::txn::ledger::Ledger;

/// One statement's view of the local store and the virtual tables.
pub struct StoreReader<'a> {
    /// The local replica, or `None` for a statement that only reads virtual tables.
    pub shard: Option<&'a ShardMember>,
    pub ring: &'a RingState,
    pub user: UserId,
    pub settings: &'a [SettingRow],
    /// The timestamp of the MVCC snapshot.
    at: Timestamp,
    /// The wall-clock time in microseconds since 2000-01-01 UTC.
    now: i64,
    observed: Cell<LogIndex>,
    own: Option<Own<'a>>,
    coverage: Coverage,
    /// The existing row that caused a uniqueness conflict. See [`Reader::note_conflict`].
    in_conflict: RefCell<Option<Row>>,
    /// The cluster activity and session objects that virtual tables expose.
    around: Option<(&'a Activity, &'a SessionObjects)>,
}

/// The set of buckets that a full table scan covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// All buckets. The scan fails if another replica set owns any of them.
    Everywhere,
    /// The buckets that this replica set owns. The caller scans the other replica sets itself.
    Owned,
    /// The owned buckets, plus fully migrated buckets that this replica set does not own yet.
    Stored,
}

/// The state that a statement's transaction overlays on the store.
#[derive(Clone, Copy)]
pub struct Own<'a> {
    /// The transaction's uncommitted writes, which are invisible to other transactions.
    pub writes: &'a Store,
    /// The read set to which this statement's reads are added.
    pub reads: &'a RefCell<ReadSet>,
    /// The row locking context, or `None` if the statement locks no rows.
    pub locking: Option<Locking<'a>>,
}

/// The context in which a statement requests row locks.
#[derive(Clone, Copy)]
pub struct Locking<'a> {
    /// The rows to lock when the statement ends.
    pub rows: &'a RefCell<Vec<Row>>,
    /// Whether every row that the statement finds is locked, not only the explicitly requested
    /// ones.
    pub has_all: bool,
    pub locks: &'a RowLocks,
    pub who: Option<TransactionId>,
}

/// An entry produced by a scan: its bucket, its key in scan order, and the visible version.
type Met<'s> = (BucketId, KeyRef<'s>, Seen<'s>);

/// A placeholder for an index entry whose row the transaction has updated or deleted.
const HIDDEN: Seen<'static> = Seen { row: None, ts: Timestamp(0), log_index: LogIndex(0) };

impl<'a> StoreReader<'a> {
    pub fn new(
        shard: Option<&'a ShardMember>,
        ring: &'a RingState,
        user: UserId,
        settings: &'a [SettingRow],
        at: Timestamp,
    ) -> StoreReader<'a> {
        let observed = Cell::new(LogIndex(0));
        let (own, around, coverage) = (None, None, Coverage::Everywhere);
        let in_conflict = RefCell::default();
        StoreReader {
            shard,
            ring,
            user,
            settings,
            at,
            now: 0,
            observed,
            own,
            coverage,
            in_conflict,
            around,
        }
    }

    /// Takes the existing row that caused the statement's uniqueness conflict, if any.
    pub fn take_conflict(&self) -> Option<Row> {
        self.in_conflict.take()
    }

    /// Sets the current time for virtual tables, in microseconds since 2000-01-01 UTC.
    pub fn with_time(self, now: i64) -> StoreReader<'a> {
        StoreReader { now, ..self }
    }

    /// Overlays the writes of a multi-statement transaction and records reads in its read set.
    pub fn within(self, own: Option<Own<'a>>) -> StoreReader<'a> {
        StoreReader { own, ..self }
    }

    /// Sets the buckets that scans cover. By default, a full scan fails unless all buckets are
    /// local.
    pub fn covering(self, coverage: Coverage) -> StoreReader<'a> {
        StoreReader { coverage, ..self }
    }

    /// Returns whether `bucket` is within this reader's coverage.
    fn covers(&self, ledger: &Ledger, bucket: BucketId) -> bool {
        match self.coverage {
            Coverage::Everywhere | Coverage::Owned => ledger.owns(bucket),
            Coverage::Stored => ledger.has_rows_of(bucket),
        }
    }

    /// Sets the cluster activity and session objects that virtual tables expose.
    pub fn around(self, activity: &'a Activity, session: &'a SessionObjects) -> StoreReader<'a> {
        StoreReader { around: Some((activity, session)), ..self }
    }

    /// Returns the log index that must commit before the results read so far may be sent.
    pub fn observed(&self) -> LogIndex {
        self.observed.get()
    }

    /// Executes a point lookup, passing the stored row directly to `sink`. Returns the number of
    /// rows sent (0 or 1).
    pub fn point(
        &self,
        plan: &PointPlan,
        params: &[Datum],
        buffer: &mut point::KeyBuffer,
        sink: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        let count = || self.bucket_count(&plan.table);
        let Some(bucket) = point::locate(plan, params, count, buffer)? else { return Ok(0) };
        let store = &self.owner_of(&plan.table, bucket)?.store;
        let (table, key) = (plan.table.id, buffer.key());
        if let Some(own) = self.own {
            own.reads.borrow_mut().add_key(table, bucket, key);
            if let Some(seen) = own.writes.get(table, bucket, key, Timestamp::MAX) {
                return point::send(plan, seen.row, sink);
            }
        }
        let seen = store.get(table, bucket, key, self.at);
        point::send(plan, seen.and_then(|seen| self.note(&seen)), sink)
    }

    fn note<'s>(&self, seen: &Seen<'s>) -> Option<&'s [u8]> {
        self.observe(seen.log_index);
        seen.row
    }

    fn observe(&self, log_index: LogIndex) {
        self.observed.set(self.observed.get().max(log_index));
    }

    /// Returns the local replica like [`StoreReader::shard`], but fails if `bucket` is not covered.
    fn owner_of(&self, table: &TableDef, bucket: BucketId) -> SqlResult<&'a ShardMember> {
        let shard = self.shard(table)?;
        let is_here =
            self.covers(&shard.ledger, bucket) || basalt_runtime::canary!(ServeForeignBucket);
        if is_here { Ok(shard) } else { Err(SqlError::rows_elsewhere()) }
    }

    /// Returns the local replica, or a retryable error if its version of `table` differs, because
    /// the plan may be older or newer than the applied schema.
    fn shard(&self, table: &TableDef) -> SqlResult<&'a ShardMember> {
        let shard = self
            .shard
            .ok_or_else(|| SqlError::internal("no local store is available to this statement"))?;
        match shard.store.table(table.id) {
            Some(known) if known.version == table.version => Ok(shard),
            Some(_) if basalt_runtime::canary!(RunOldPlan) => Ok(shard),
            // A table in the catalog may also not have been created on this replica yet.
            _ => Err(SqlError::table_changed().with_table(&table.schema, &table.name)),
        }
    }
}

impl Reader for StoreReader<'_> {
    fn bucket_count(&self, table: &TableDef) -> u16 {
        self.ring.bucket_count(table)
    }

    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        self.owner_of(table, bucket)?;
        if let Some(own) = self.own {
            own.reads.borrow_mut().add_key(table.id, bucket, key);
        }
        self.get_unchecked(table, bucket, key)
    }

    fn has_row(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        self.owner_of(table, bucket)?;
        if let Some(own) = self.own {
            own.reads.borrow_mut().add_presence(table.id, bucket, key);
        }
        Ok(self.get_unchecked(table, bucket, key)?.is_some())
    }

    fn note_conflict(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        *self.in_conflict.borrow_mut() = Some((table.id, bucket, Key::new(key)));
    }

    fn get_unchecked(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        let store = &self.owner_of(table, bucket)?.store;
        if let Some(own) = self.own
            && let Some(seen) = own.writes.get(table.id, bucket, key, Timestamp::MAX)
        {
            return Ok(seen.row.map(Bytes::copy_from_slice));
        }
        let Some(seen) = store.get(table.id, bucket, key, self.at) else { return Ok(None) };
        Ok(self.note(&seen).map(Bytes::copy_from_slice))
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn StoredRows<'s>,
    ) -> SqlResult<usize> {
        let shard = self.shard(request.table)?;
        let (store, ledger) = (&shard.store, &shard.ledger);
        let bucket = match request.source {
            ScanSource::Bucket(bucket) => Some(bucket),
            ScanSource::AllBuckets | ScanSource::Index(_) => None,
        };
        let has_all = bucket.map_or_else(|| ledger.owns_all(), |bucket| ledger.owns(bucket));
        let is_enough = has_all || self.coverage != Coverage::Everywhere && bucket.is_none();
        if !is_enough {
            return Err(SqlError::rows_elsewhere());
        }
        if let Some(own) = self.own.filter(|_| !request.is_unchecked) {
            own.reads.borrow_mut().add_buckets(bucket);
        }
        let table = request.table.id;
        let after = position.after.take();
        let resume = after.as_ref().map(|(_, key)| key.as_slice());
        let backwards = position.backwards;
        let rest = |resume| rest_of(&request.range, resume, backwards);
        let mut batch = Batch { reader: self, limit, looked_at: 0, rows, position };
        let is_full = match request.source {
            ScanSource::Bucket(bucket) => batch.add_bucket(store, table, bucket, rest(resume)),
            ScanSource::AllBuckets => {
                let first = after.as_ref().map_or(BucketId(0), |(bucket, _)| *bucket);
                let mut buckets = self.buckets_from(store, table, first);
                buckets.any(|bucket| {
                    if !has_all && !self.covers(ledger, bucket) {
                        return false;
                    }
                    let is_under_way = after.as_ref().is_some_and(|(b, _)| *b == bucket);
                    let range = rest(resume.filter(|_| is_under_way));
                    batch.add_bucket(store, table, bucket, range)
                })
            }
            ScanSource::Index(index) => {
                let range = rest(resume);
                let hits = directed(store.index_scan(table, index, range, self.at), backwards);
                let hits = hits.filter(|hit| has_all || self.covers(ledger, hit.bucket));
                match self.own {
                    None => {
                        batch.add_all(hits.map(|hit| (hit.bucket, hit.index_key.into(), hit.seen)))
                    }
                    Some(Own { writes, .. }) => {
                        let is_replaced = |hit: &IndexHit<'_>| {
                            let own =
                                writes.get(table, hit.bucket, hit.primary_key, Timestamp::MAX);
                            own.is_some_and(|own| {
                                own.row.is_some() || !basalt_runtime::canary!(FindDeletedByIndex)
                            })
                        };
                        let hits = hits.map(|hit| {
                            let seen = if is_replaced(&hit) { HIDDEN } else { hit.seen };
                            (hit.bucket, hit.index_key.into(), seen)
                        });
                        let own = writes.index_scan(table, index, range, Timestamp::MAX);
                        let own = directed(own, backwards)
                            .map(|hit| (hit.bucket, hit.index_key.into(), hit.seen.own()));
                        batch.add_all(Over::new(hits, own, backwards))
                    }
                }
            }
        };
        let looked_at = batch.looked_at;
        if !is_full {
            position.done = true;
        }
        if !request.is_unchecked {
            self.note_range(request, resume, position);
        }
        Ok(looked_at)
    }

    fn locks_rows(&self) -> bool {
        self.own.and_then(|own| own.locking).is_some_and(|locking| locking.has_all)
    }

    fn lock(&self, table: &TableDef, bucket: BucketId, key: &[u8]) {
        if let Some(locking) = self.own.and_then(|own| own.locking)
            && !basalt_runtime::canary!(LockNothing)
        {
            locking.rows.borrow_mut().push((table.id, bucket, Key::new(key)));
        }
    }

    fn try_lock(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        let locking = self.own.and_then(|own| Some((own.reads, own.locking?)));
        let Some((reads, locking)) = locking else {
            return Err(SqlError::internal("row lock requested by a non-locking statement"));
        };
        let row = (table.id, bucket, Key::new(key));
        if locking.locks.in_the_way(std::iter::once(row.clone()), locking.who).is_some() {
            basalt_runtime::sometimes!("statement: skips a locked row");
            return Ok(false);
        }
        // During a long scan, another transaction may have locked, changed and released the row.
        let newest = self.shard(table)?.store.get(table.id, bucket, key, Timestamp::MAX);
        if newest.is_some_and(|seen| seen.ts > self.at) {
            return Ok(false);
        }
        reads.borrow_mut().add_key(table.id, bucket, key);
        locking.rows.borrow_mut().push(row);
        Ok(true)
    }

    fn virtual_rows(&self, table: &VirtualTable) -> SqlResult<Vec<Vec<Datum>>> {
        let Some(found) = virtual_table::by_oid(table.id.0) else {
            return Err(SqlError::internal(format!("virtual table {} does not exist", table.name)));
        };
        let Some((activity, session)) = self.around else {
            return Err(SqlError::internal("virtual table read without a session context"));
        };
        let (ring, user, settings, now) = (self.ring, self.user, self.settings, self.now);
        Ok((found.rows)(&View { ring, user, settings, session, activity, now }))
    }
}

impl StoreReader<'_> {
    /// Returns the nonempty buckets of the store and the overlay in ascending order, from `first`.
    fn buckets_from<'s>(
        &'s self,
        store: &'s Store,
        table: TableId,
        first: BucketId,
    ) -> impl Iterator<Item = BucketId> + 's {
        let own = self.own.into_iter().flat_map(move |own| own.writes.buckets_from(table, first));
        let (mut own, mut others) = (own.peekable(), store.buckets_from(table, first).peekable());
        std::iter::from_fn(move || {
            let next = own.peek().into_iter().chain(others.peek()).min().copied()?;
            own.next_if_eq(&next);
            others.next_if_eq(&next);
            Some(next)
        })
    }

    /// Adds the key range that one scan batch covered, from `after` to `position`, to the read set.
    fn note_range(&self, request: &ScanRequest<'_>, after: Option<&[u8]>, position: &ScanPosition) {
        let Some(own) = self.own.filter(|_| !basalt_runtime::canary!(ForgetReadRanges)) else {
            return;
        };
        let table = request.table.id;
        let index = match request.source {
            ScanSource::Index(index) => Some(index),
            ScanSource::Bucket(_) => None,
            ScanSource::AllBuckets => {
                // Record the whole range, because the scan restarts at the first key in each
                // bucket.
                let (start, end) = (&request.range.start, request.range.end.as_deref());
                return own.reads.borrow_mut().add_range(table, None, start, end);
            }
        };
        let behind = |key: &[u8]| [key, &[0]].concat();
        let KeyRange { start, end } = &request.range;
        let last = position.after.as_ref().map(|(_, key)| key.as_slice());
        let (start, end) = if position.backwards {
            (last.unwrap_or(start).to_vec(), after.map(<[u8]>::to_vec).or_else(|| end.clone()))
        } else {
            (after.map_or_else(|| start.clone(), behind), last.map(behind).or_else(|| end.clone()))
        };
        own.reads.borrow_mut().add_range(table, index, &start, end.as_deref());
    }
}

/// Returns the part of `range` that remains to be scanned after the key `after`.
fn rest_of<'k>(range: &'k KeyRange, after: Option<&'k [u8]>, backwards: bool) -> StoredRange<'k> {
    let (start, end) = (range.start.as_slice(), range.end.as_deref());
    // The range may have narrowed since the previous batch, so `after` can be outside it.
    match after {
        Some(after) if backwards && end.is_none_or(|end| after < end) => {
            (Bound::Included(start), Bound::Excluded(after))
        }
        Some(after) if !backwards && after >= start => {
            (Bound::Excluded(after), end.map_or(Bound::Unbounded, Bound::Excluded))
        }
        _ => (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded)),
    }
}

/// Reverses the iterator if `backwards` is set.
fn directed<I: DoubleEndedIterator>(all: I, backwards: bool) -> Either<I, Rev<I>> {
    if backwards { Either::Right(all.rev()) } else { Either::Left(all) }
}

/// The state of one `scan` call, which examines at most `limit` entries.
struct Batch<'s, 'r> {
    reader: &'s StoreReader<'s>,
    limit: usize,
    looked_at: usize,
    rows: &'r mut dyn StoredRows<'s>,
    position: &'r mut ScanPosition,
}

impl<'s> Batch<'s, '_> {
    /// Adds the rows of a bucket. Returns `true` if the batch is full, with the scan position set
    /// to resume after the last key.
    fn add_bucket(
        &mut self,
        store: &'s Store,
        table: TableId,
        bucket: BucketId,
        range: StoredRange<'_>,
    ) -> bool {
        let backwards = self.position.backwards;
        let rows = store.scan(table, bucket, range, self.reader.at);
        let own = self.reader.own.map(|own| own.writes.scan(table, bucket, range, Timestamp::MAX));
        let own = own.filter(|own| own.clone().next().is_some());
        if own.is_none() && !backwards {
            return self.add_found(bucket, rows);
        }
        let rows = directed(rows, backwards).map(|(key, seen)| (bucket, key, seen));
        let own = own.into_iter().flat_map(|own| directed(own, backwards));
        let own = own.map(|(key, seen)| (bucket, key, seen.own()));
        self.add_all(Over::new(rows, own, backwards))
    }

    /// Like [`ScanBatch::add_bucket`], for a forward scan of a range without overlay writes. Adds
    /// the rows of a B+tree leaf in bulk where possible.
    fn add_found(&mut self, bucket: BucketId, mut rows: BucketScan<'s>) -> bool {
        loop {
            let is_full = if let Some(settled) = self.next_settled(&mut rows) {
                let looks = self.add_settled(&settled);
                self.go_behind(bucket, settled.last_key(), looks)
            } else if let Some((key, seen)) = rows.next() {
                self.add(bucket, key, &seen)
            } else {
                return false;
            };
            if is_full {
                return true;
            }
        }
    }

    /// Returns the next run of rows in a leaf, if both the leaf and the consumer allow bulk
    /// transfer.
    fn next_settled(&mut self, rows: &mut BucketScan<'s>) -> Option<SettledRows<'s>> {
        let most = match self.rows.counter() {
            Some(_) => usize::MAX,
            None => self.rows.stored().map(|_| self.limit.saturating_sub(self.looked_at))?,
        };
        rows.next_settled(most)
    }

    /// Adds a run of rows and returns its cost against the batch limit: one per row, or one in
    /// total if the rows are only counted.
    fn add_settled(&mut self, settled: &SettledRows<'s>) -> usize {
        if let Some(count) = self.rows.counter() {
            *count += settled.count();
            return 1;
        }
        if let Some(rows) = self.rows.stored() {
            settled.append_to(rows);
        }
        settled.count()
    }

    /// Adds entries until the batch is full, and returns whether it is.
    fn add_all(&mut self, mut met: impl Iterator<Item = Met<'s>>) -> bool {
        met.any(|(bucket, key, seen)| self.add(bucket, key, &seen))
    }

    /// Adds the row at `key` unless it is deleted. Returns `true` if the batch is full, with the
    /// scan position set to resume after `key`.
    fn add(&mut self, bucket: BucketId, key: KeyRef<'_>, seen: &Seen<'s>) -> bool {
        if let Some(row) = self.reader.note(seen) {
            self.rows.add(row);
        }
        self.go_behind(bucket, key, 1)
    }

    /// Charges `cost` against the batch limit. If the batch is then full, saves `key` as the scan
    /// position and returns `true`.
    fn go_behind(&mut self, bucket: BucketId, key: KeyRef<'_>, looks: usize) -> bool {
        self.looked_at += looks;
        let full = self.looked_at == self.limit;
        if full {
            self.position.after = Some((bucket, key.to_vec()));
        }
        full
    }
}

/// An iterator that merges a transaction's own writes with stored rows in key order. An own write
/// hides the stored row with the same key.
struct Over<F: Iterator, O: Iterator> {
    found: Peekable<F>,
    own: Peekable<O>,
    /// Whether keys are in descending order.
    backwards: bool,
}

impl<'s, F: Iterator<Item = Met<'s>>, O: Iterator<Item = Met<'s>>> Over<F, O> {
    fn new(found: F, own: O, backwards: bool) -> Over<F, O> {
        Over { found: found.peekable(), own: own.peekable(), backwards }
    }
}

impl<'s, F: Iterator<Item = Met<'s>>, O: Iterator<Item = Met<'s>>> Iterator for Over<F, O> {
    type Item = Met<'s>;

    fn next(&mut self) -> Option<Met<'s>> {
        let Some((_, own, _)) = self.own.peek() else { return self.found.next() };
        match self.found.peek() {
            Some((_, found, _)) if found != own && (found < own) != self.backwards => {
                self.found.next()
            }
            Some((_, found, _)) if found == own => {
                self.found.next();
                self.own.next()
            }
            _ => self.own.next(),
        }
    }
}
