//! What statements read: rows of the store as of one moment, with their transaction's own writes over them, and
//! tables computed from the ring.
//!
//! The reader notes the highest log position of any version it saw, a delete included, unless that is committed: the
//! reply waits for it to be. For a transaction over several statements it notes what was read, too.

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

/// One statement's view.
pub struct StoreReader<'a> {
    /// `None` for a statement that reads virtual tables only.
    pub shard: Option<&'a ShardMember>,
    pub ring: &'a RingState,
    pub user: UserId,
    pub settings: &'a [SettingRow],
    /// Rows are as of here.
    at: Timestamp,
    /// The wall clock's time, in microseconds since 2000-01-01 UTC.
    now: i64,
    observed: Cell<LogIndex>,
    own: Option<Own<'a>>,
    coverage: Coverage,
    /// See [`Reader::note_conflict`].
    in_conflict: RefCell<Option<Row>>,
    /// What it knows of other instances, and what its session has made.
    around: Option<(&'a Activity, &'a SessionObjects)>,
}

/// Which rows a scan of all buckets finds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// All there are. Where some are in other replica sets, it fails.
    Everywhere,
    /// Rows of the buckets that are served here; the caller reads the other replica sets itself.
    Owned,
    /// Also rows of buckets that have arrived completely and may be served later.
    Stored,
}

/// What the statement's transaction brings along.
#[derive(Clone, Copy)]
pub struct Own<'a> {
    /// Rows it has written and nobody else sees.
    pub writes: &'a Store,
    /// What this statement reads.
    pub reads: &'a RefCell<ReadSet>,
    /// Where it locks rows.
    pub locking: Option<Locking<'a>>,
}

/// How a statement locks rows.
#[derive(Clone, Copy)]
pub struct Locking<'a> {
    /// The rows that are to be locked when it ends.
    pub rows: &'a RefCell<Vec<Row>>,
    /// All that it finds are, not only those that it asks to lock.
    pub has_all: bool,
    pub locks: &'a RowLocks,
    pub who: Option<TransactionId>,
}

/// A key that a scan meets: its bucket, its place in the order of the scan, what is there.
type Met<'s> = (BucketId, KeyRef<'s>, Seen<'s>);

/// Nothing: there is another row in its place, or none.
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

    /// The row that a new one is in conflict with, if the statement fails for that.
    pub fn take_conflict(&self) -> Option<Row> {
        self.in_conflict.take()
    }

    /// Sets the time that virtual tables show, in microseconds since 2000-01-01 UTC.
    pub fn with_time(self, now: i64) -> StoreReader<'a> {
        StoreReader { now, ..self }
    }

    /// Reads as part of a transaction over several statements, with its own writes over the rows.
    pub fn within(self, own: Option<Own<'a>>) -> StoreReader<'a> {
        StoreReader { own, ..self }
    }

    /// Sets which buckets scans cover. By default a scan fails unless all rows are here.
    pub fn covering(self, coverage: Coverage) -> StoreReader<'a> {
        StoreReader { coverage, ..self }
    }

    /// Whether a scan of all buckets finds the rows of this one.
    fn covers(&self, ledger: &Ledger, bucket: BucketId) -> bool {
        match self.coverage {
            Coverage::Everywhere | Coverage::Owned => ledger.owns(bucket),
            Coverage::Stored => ledger.has_rows_of(bucket),
        }
    }

    /// Adds what virtual tables show of other instances and of this session.
    pub fn around(self, activity: &'a Activity, session: &'a SessionObjects) -> StoreReader<'a> {
        StoreReader { around: Some((activity, session)), ..self }
    }

    /// The highest log position of anything seen.
    pub fn observed(&self) -> LogIndex {
        self.observed.get()
    }

    /// The point path: the row goes to the sink as it is stored; how many rows that were.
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

    /// As [`StoreReader::shard`], if it has the rows of the bucket.
    fn owner_of(&self, table: &TableDef, bucket: BucketId) -> SqlResult<&'a ShardMember> {
        let shard = self.shard(table)?;
        let is_here =
            self.covers(&shard.ledger, bucket) || basalt_runtime::canary!(ServeForeignBucket);
        if is_here { Ok(shard) } else { Err(SqlError::rows_elsewhere()) }
    }

    /// The store, if it has this version of the table: a plan may be older or newer than the log.
    fn shard(&self, table: &TableDef) -> SqlResult<&'a ShardMember> {
        let shard = self.shard.ok_or_else(|| SqlError::internal("no rows are at hand here"))?;
        match shard.store.table(table.id) {
            Some(known) if known.version == table.version => Ok(shard),
            Some(_) if basalt_runtime::canary!(RunOldPlan) => Ok(shard),
            // Nor need a table that the catalog has be in the log yet.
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
            return Err(SqlError::internal("a statement that locks no rows"));
        };
        let row = (table.id, bucket, Key::new(key));
        if locking.locks.in_the_way(std::iter::once(row.clone()), locking.who).is_some() {
            basalt_runtime::sometimes!("statement: it passes over a locked row");
            return Ok(false);
        }
        // Where the scan takes long, somebody may have had it meanwhile, and be done with it.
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
            return Err(SqlError::internal(format!("virtual table {} is not there", table.name)));
        };
        let Some((activity, session)) = self.around else {
            return Err(SqlError::internal("a computed table where only rows are read"));
        };
        let (ring, user, settings, now) = (self.ring, self.user, self.settings, self.now);
        Ok((found.rows)(&View { ring, user, settings, session, activity, now }))
    }
}

impl StoreReader<'_> {
    /// The buckets with rows, from `first` on, in order.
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

    /// Notes the keys between two positions of a scan as read.
    fn note_range(&self, request: &ScanRequest<'_>, after: Option<&[u8]>, position: &ScanPosition) {
        let Some(own) = self.own.filter(|_| !basalt_runtime::canary!(ForgetReadRanges)) else {
            return;
        };
        let table = request.table.id;
        let index = match request.source {
            ScanSource::Index(index) => Some(index),
            ScanSource::Bucket(_) => None,
            ScanSource::AllBuckets => {
                // Each bucket begins again with the first key.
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

/// What of a range is still to be read behind a key.
fn rest_of<'k>(range: &'k KeyRange, after: Option<&'k [u8]>, backwards: bool) -> StoredRange<'k> {
    let (start, end) = (range.start.as_slice(), range.end.as_deref());
    // The range may have become smaller since.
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

/// From the last one to the first if `backwards`.
fn directed<I: DoubleEndedIterator>(all: I, backwards: bool) -> Either<I, Rev<I>> {
    if backwards { Either::Right(all.rev()) } else { Either::Left(all) }
}

/// Rows of one call of `scan`.
struct Batch<'s, 'r> {
    reader: &'s StoreReader<'s>,
    limit: usize,
    looked_at: usize,
    rows: &'r mut dyn StoredRows<'s>,
    position: &'r mut ScanPosition,
}

impl<'s> Batch<'s, '_> {
    /// Takes the rows of a bucket; `true` when the batch is full, with the position behind the last.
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

    /// As [`Batch::add_bucket`], of rows that the transaction has not written to: those of a leaf are taken together
    /// where that is possible.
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

    /// The next rows of a leaf, if they can be taken together.
    fn next_settled(&mut self, rows: &mut BucketScan<'s>) -> Option<SettledRows<'s>> {
        let most = match self.rows.counter() {
            Some(_) => usize::MAX,
            None => self.rows.stored().map(|_| self.limit.saturating_sub(self.looked_at))?,
        };
        rows.next_settled(most)
    }

    /// Takes rows; gives how many looks that were: rows that are only counted are one together.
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

    /// As [`Batch::add_bucket`], of whatever a scan meets.
    fn add_all(&mut self, mut met: impl Iterator<Item = Met<'s>>) -> bool {
        met.any(|(bucket, key, seen)| self.add(bucket, key, &seen))
    }

    /// Takes the row under a key, if there is one; `true` when the batch is full, with the position
    /// behind it.
    fn add(&mut self, bucket: BucketId, key: KeyRef<'_>, seen: &Seen<'s>) -> bool {
        if let Some(row) = self.reader.note(seen) {
            self.rows.add(row);
        }
        self.go_behind(bucket, key, 1)
    }

    /// Counts looks at keys up to this one; `true` as [`Batch::add`] gives it.
    fn go_behind(&mut self, bucket: BucketId, key: KeyRef<'_>, looks: usize) -> bool {
        self.looked_at += looks;
        let full = self.looked_at == self.limit;
        if full {
            self.position.after = Some((bucket, key.to_vec()));
        }
        full
    }
}

/// What a transaction has written over what it found, in one order. What it wrote to hides what was there.
struct Over<F: Iterator, O: Iterator> {
    found: Peekable<F>,
    own: Peekable<O>,
    /// The greatest keys come first.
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
