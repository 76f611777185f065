//! Reads of cold tables, overlaid with the transaction's own writes.
//!
//! A scan returns the rows that it finds in memory and ends its batch at the first missing block. It
//! asks for a wait only if it has made no progress.

use basalt_base::{BucketId, IndexId, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_exec::{ScanPosition, ScanRequest, ScanSink, ScanSource};
use basalt_storage::cold::{ColdEntry, ColdError, ColdReader, ColdRow, ColdWait, ScanPlan};
use basalt_storage::inline_key::Key;
use basalt_storage::lsm::Access;
use basalt_storage::{KeyRange, Store, VisibleVersion};
use bytes::Bytes;
use itertools::Itertools;

use super::{StoreReader, in_direction, remaining_range};
use crate::replica::ShardReplica;

/// The number of blocks that a long scan reads at once.
const READ_AHEAD_BLOCKS: usize = 16;
/// The cost of searching the files for the start of a range, in rows.
const SEEK_COST_ROWS: usize = 8;
/// The number of further buckets whose ranges are requested together with a missing one.
const BUCKET_LOOKAHEAD: usize = 24;
/// The bytes of rows at which a batch ends, because it holds copies of them.
const BATCH_BYTES: usize = 1 << 20;

impl StoreReader<'_> {
    /// Takes the disk reads that a failed read needs, if that is why it failed.
    pub fn take_wait(&self) -> Option<ColdWait> {
        self.wait.take().map(|wait| *wait)
    }

    /// Separates a wait from the other failures of a read through this reader.
    pub fn or_wait<T>(&self, result: SqlResult<T>) -> SqlResult<Result<T, ColdWait>> {
        self.take_wait().map_or_else(|| result.map(Ok), |wait| Ok(Err(wait)))
    }

    fn fail(&self, error: ColdError) -> SqlError {
        match error {
            ColdError::Wait(wait) => {
                self.wait.replace(Some(Box::new(wait)));
                SqlError::internal("a cold table was read where the statement cannot wait")
            }
            ColdError::SnapshotTooOld => {
                SqlError::new(SqlState::SerializationFailure, "snapshot too old")
                    .with_detail("Rows that the transaction needs have been replaced on disk.")
                    .with_hint("Retry the transaction.")
            }
        }
    }

    fn cold_reader<'s>(&self, store: &'s Store, table: TableId) -> SqlResult<ColdReader<'s>> {
        let reader = store.cold_reader(table, self.snapshot_ts, Access::Lookup);
        reader.expect("the table is cold").map_err(|error| self.fail(error))
    }

    /// Returns the stored row of a cold `table` that is visible to the statement.
    pub(super) fn get_cold(
        &self,
        store: &Store,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        let seen = self.cold_reader(store, table)?.get(bucket, key);
        let seen = seen.map_err(|wait| self.fail(wait.into()))?;
        self.observe(seen.log_index);
        Ok(seen.row)
    }

    /// Implements [`Reader::scan`](basalt_exec::Reader::scan) for a cold table. `position` is
    /// unchanged after an error.
    pub(super) fn scan_cold(
        &self,
        shard: &ShardReplica,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'_>,
    ) -> SqlResult<usize> {
        let cold = self.cold_reader(&shard.store, request.table.id)?;
        let scan = ColdScan { reader: self, shard, cold, request, position };
        let mut batch = Batch { reader: self, rows, limit, cost: 0, bytes: 0, last: None };
        let ended = match request.source {
            ScanSource::Bucket(bucket) => scan.bucket(bucket, &mut batch).map_err(ColdError::Wait),
            ScanSource::AllBuckets => scan.all_buckets(&mut batch).map_err(ColdError::Wait),
            ScanSource::Index(index) | ScanSource::IndexInBucket(index, _) => {
                scan.index(index, &mut batch)
            }
        };
        let is_done = match ended {
            Ok(is_done) => is_done,
            Err(ColdError::Wait(_)) if batch.last.is_some() => false,
            Err(error) => return Err(self.fail(error)),
        };
        let last =
            batch.last.filter(|_| !is_done).map(|(bucket, key)| (bucket, key.as_slice().to_vec()));
        let resumed = std::mem::replace(&mut position.after, last);
        position.done = is_done;
        if !request.skips_validation {
            self.record_range(request, resumed.as_ref().map(|(_, key)| key.as_slice()), position);
        }
        Ok(batch.cost.min(limit))
    }
}

/// The output of one `scan` call.
struct Batch<'b, 's> {
    reader: &'b StoreReader<'b>,
    rows: &'b mut dyn ScanSink<'s>,
    limit: usize,
    cost: usize,
    bytes: usize,
    /// The position after which the scan resumes. An empty key is the start of its bucket.
    last: Option<(BucketId, Key)>,
}

impl Batch<'_, '_> {
    fn is_full(&self) -> bool {
        self.last.is_some() && (self.cost >= self.limit || self.bytes >= BATCH_BYTES)
    }

    /// Merges the `stored` entries with the transaction's `own`, which hide those with the same key,
    /// until the batch is full. Returns whether both are exhausted.
    fn add_all(
        &mut self,
        stored: impl Iterator<Item = Result<ColdEntry, ColdWait>>,
        own: impl Iterator<Item = ColdEntry>,
        is_backward: bool,
    ) -> Result<bool, ColdWait> {
        let (mut stored, mut own, mut next) = (stored.fuse(), own.peekable(), None);
        while !self.is_full() {
            if next.is_none() {
                next = stored.next().transpose()?;
            }
            let is_first = |own: &ColdEntry| {
                next.as_ref().is_none_or(|n| own.key == n.key || (own.key < n.key) != is_backward)
            };
            let entry = match own.next_if(is_first) {
                Some(own) => {
                    next.take_if(|next| next.key == own.key);
                    Some(own)
                }
                None => next.take(),
            };
            let Some(ColdEntry { bucket, key, seen }) = entry else { return Ok(true) };
            self.reader.observe(seen.log_index);
            if let Some(row) = &seen.row {
                self.bytes += row.len();
                self.rows.add_shared(row);
            }
            self.cost += 1;
            self.last = Some((bucket, key));
        }
        Ok(false)
    }
}

/// The inputs of one `scan` call. Its functions return whether they reached the end of their range.
struct ColdScan<'c> {
    reader: &'c StoreReader<'c>,
    shard: &'c ShardReplica,
    cold: ColdReader<'c>,
    request: &'c ScanRequest<'c>,
    position: &'c ScanPosition,
}

impl<'c> ColdScan<'c> {
    /// Returns the part of the range that is left in `bucket`, or in the index for `None`.
    fn rest_of(&self, bucket: Option<BucketId>) -> KeyRange<'c> {
        let after = self.position.after.as_ref();
        let after = after.filter(|(at, key)| !key.is_empty() && bucket.is_none_or(|b| b == *at));
        let after = after.map(|(_, key)| key.as_slice());
        remaining_range(&self.request.range, after, self.position.backwards)
    }

    fn plan(&self) -> ScanPlan {
        let (range, is_backward) = (&self.request.range, self.position.backwards);
        let is_whole = range.start.is_empty() && range.end.is_none();
        let spans_buckets = is_whole && self.request.source == ScanSource::AllBuckets;
        let is_resumed = self.position.after.as_ref().is_some_and(|(_, key)| !key.is_empty());
        let read_ahead = if spans_buckets || is_resumed { READ_AHEAD_BLOCKS } else { 1 };
        ScanPlan { is_backward, read_ahead, spans_buckets }
    }

    fn own_writes(&self) -> Option<&'c Store> {
        self.reader.overlay.map(|own| own.writes)
    }

    fn bucket(&self, bucket: BucketId, batch: &mut Batch<'_, '_>) -> Result<bool, ColdWait> {
        let (table, range, plan) = (self.request.table.id, self.rest_of(Some(bucket)), self.plan());
        let own = self.own_writes().map(|own| own.scan(table, bucket, range, Timestamp::MAX));
        let own = own.into_iter().flat_map(|own| in_direction(own, plan.is_backward));
        let own = own.map(|(key, seen)| own_entry(bucket, key.to_key(), seen));
        batch.add_all(self.cold.scan(bucket, range, plan), own, plan.is_backward)
    }

    fn all_buckets(&self, batch: &mut Batch<'_, '_>) -> Result<bool, ColdWait> {
        let first = self.position.after.as_ref().map_or(BucketId(0), |(bucket, _)| *bucket);
        let table = self.request.table.id;
        let own = self.own_writes().into_iter().flat_map(|own| own.buckets_from(table, first));
        let buckets = self.cold.buckets_from(first).merge(own).dedup();
        let mut buckets = buckets.filter(|bucket| self.shard.ledger.owns(*bucket)).enumerate();
        while let Some((passed, bucket)) = buckets.next() {
            if passed > 0 {
                batch.cost += SEEK_COST_ROWS;
                batch.last = Some((bucket, Key::new(&[])));
            }
            match if batch.is_full() { Ok(false) } else { self.bucket(bucket, batch) } {
                Ok(true) => {}
                Err(mut wait) if batch.last.is_none() && !self.plan().spans_buckets => {
                    for (_, bucket) in buckets.take(BUCKET_LOOKAHEAD) {
                        let mut rows =
                            self.cold.scan(bucket, self.rest_of(Some(bucket)), self.plan());
                        rows.next().and_then(Result::err).into_iter().for_each(|w| wait.absorb(w));
                    }
                    return Err(wait);
                }
                stopped => return stopped,
            }
        }
        Ok(true)
    }

    fn index(&self, index: IndexId, batch: &mut Batch<'_, '_>) -> Result<bool, ColdError> {
        let (table, range, plan) = (self.request.table.id, self.rest_of(None), self.plan());
        let (writes, ledger, only) =
            (self.own_writes(), &self.shard.ledger, self.request.source.bucket());
        let is_wanted = move |bucket: BucketId, key: &[u8]| {
            only.is_none_or(|only| only == bucket)
                && ledger.owns(bucket)
                && writes.is_none_or(|own| own.get(table, bucket, key, Timestamp::MAX).is_none())
        };
        let stored = self.cold.index_scan(index, range, plan, is_wanted)?;
        let own = writes.map(|own| own.index_scan(table, index, range, Timestamp::MAX));
        let own = own.into_iter().flat_map(|own| in_direction(own, plan.is_backward));
        let own = own.map(|hit| own_entry(hit.bucket, Key::new(hit.index_key), hit.seen));
        Ok(batch.add_all(stored, own, plan.is_backward)?)
    }
}

fn own_entry(bucket: BucketId, key: Key, seen: VisibleVersion<'_>) -> ColdEntry {
    let row = seen.row.map(Bytes::copy_from_slice);
    ColdEntry { bucket, key, seen: ColdRow { row, ..ColdRow::ABSENT } }
}
