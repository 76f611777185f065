//! Reads of cold tables and of tables with spilled writes, overlaid with the transaction's own
//! writes.
//!
//! A scan returns the rows that it finds in memory and ends its batch at the first missing block.
//! It asks for a wait only if it has made no progress.
//!
//! Each row that an index finds costs a disk read, so a scan of the table replaces the scan of a
//! large index range. The reader makes this choice instead of the planner, because the files tell
//! the size of the actual range, whereas a plan is shared by all values and has no statistics.

use std::ops::RangeBounds;

use basalt_base::{BucketId, IndexId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_exec::storage_reader::BATCH_BYTES;
use basalt_exec::{IndexUse, ScanPosition, ScanRequest, ScanSink, ScanSource};
use basalt_plan::ColumnSet;
use basalt_storage::cold::{
    ColdEntry, ColdError, ColdReader, ColdRow, ColdWait, OwnVersion, ScanPlan,
};
use basalt_storage::inline_key::Key;
use basalt_storage::lsm::Access;
use basalt_storage::{DIRECTORY_INDEX, Fetch, KeyRange, Store, VisibleVersion};
use bytes::Bytes;
use itertools::{Either, Itertools};

use super::index_only::IndexOnlyRows;
use super::{StoreReader, in_direction, is_written, remaining_range};
use crate::replica::ShardReplica;

/// The number of blocks that a long scan reads at once.
const READ_AHEAD_BLOCKS: usize = 16;
/// The cost of searching the files for the start of a range, in rows.
const SEEK_COST_ROWS: usize = 8;
/// The number of further buckets whose ranges are requested together with a missing one.
const BUCKET_LOOKAHEAD: usize = 24;

impl StoreReader<'_> {
    /// Takes the disk reads that a failed read needs, if that is why it failed.
    pub fn take_wait(&self) -> Option<ColdWait> {
        self.wait.take().map(|wait| *wait)
    }

    /// Separates a wait from the other failures of a read through this reader.
    pub fn or_wait<T>(&self, result: SqlResult<T>) -> SqlResult<Result<T, ColdWait>> {
        self.take_wait().map_or_else(|| result.map(Ok), |wait| Ok(Err(wait)))
    }

    #[cold]
    pub(super) fn fail(&self, error: ColdError) -> SqlError {
        match error {
            ColdError::Wait(wait) => {
                self.wait.replace(Some(Box::new(wait)));
                SqlError::internal("a table was read where the statement cannot wait")
            }
            ColdError::SnapshotTooOld => {
                SqlError::new(SqlState::SerializationFailure, "snapshot too old")
                    .with_detail("Rows that the transaction needs have been replaced on disk.")
                    .with_hint("Retry the transaction.")
            }
        }
    }

    pub(super) fn cold_reader<'s>(
        &self,
        store: &'s Store,
        table: TableId,
    ) -> SqlResult<ColdReader<'s>> {
        let reader = store.cold_reader(table, self.snapshot_ts, Access::Lookup);
        let reader = reader.expect("the table is cold").map_err(|error| self.fail(error))?;
        self.observe(reader.log_index);
        Ok(reader)
    }

    /// Returns the row of `table` that the statement sees, unless its transaction has a buffered
    /// write to it.
    pub(super) fn get_cold(
        &self,
        store: &Store,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        if let Some(spilled) = self.spilled_writes(table)
            && let Some(row) = spilled
                .get(bucket, key, self.writes_ts(table))
                .map_err(|wait| self.fail(wait.into()))?
        {
            return Ok(row);
        }
        if !store.is_cold(table) {
            let seen = store.get(table, bucket, key, self.snapshot_ts);
            return Ok(seen.and_then(|seen| self.observe_row(&seen)).map(Bytes::copy_from_slice));
        }
        let seen = self.cold_reader(store, table)?.get(bucket, key);
        let seen = seen.map_err(|wait| self.fail(wait.into()))?;
        self.observe(seen.log_index);
        Ok(seen.row)
    }

    /// Implements [`Reader::scan`](basalt_exec::Reader::scan) for a table that is read from
    /// [files](StoreReader::reads_files). `position` is unchanged after an error.
    pub(super) fn scan_cold(
        &self,
        shard: &ShardReplica,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'_>,
    ) -> SqlResult<usize> {
        let (table, range) = (request.table.id, remaining_range(&request.range, None, false));
        let cold = shard.store.is_cold(table).then(|| self.cold_reader(&shard.store, table));
        let cold = cold.transpose()?;
        let from_keys = IndexOnlyRows::new(request, position);
        let is_index_only = from_keys.is_some();
        let replaced = match (request.source, position.index_use) {
            _ if is_index_only => None,
            (ScanSource::Index(index), IndexUse::Replaced) => Some(index),
            (ScanSource::Index(index), IndexUse::Optional) => {
                let is_unselective =
                    cold.map_or(Ok(false), |cold| cold.is_unselective(index, range));
                is_unselective.map_err(|wait| self.fail(wait.into()))?.then_some(index)
            }
            _ => None,
        };
        let is_wanted = |key: &[u8], row: &[u8]| {
            let listed = |index| shard.store.index_keys(table, index, row, key);
            replaced.is_none_or(|index| {
                listed(index).any(|key| RangeBounds::<[u8]>::contains(&range, &key[..]))
            })
        };
        let whole_table = replaced.map(|_| {
            basalt_runtime::sometimes!("cold: the table is scanned instead of an index");
            ScanRequest {
                source: ScanSource::AllBuckets,
                range: Default::default(),
                ..request.clone()
            }
        });
        let scanned = whole_table.as_ref().unwrap_or(request);
        let scan =
            ColdScan { reader: self, shard, cold, request: scanned, position, is_index_only };
        let recorded = cold.and_then(|_| self.recorded_rows(request));
        let is_wanted = &is_wanted;
        let (reader, cost, bytes, last) = (self, 0, 0, None);
        let mut batch =
            Batch { reader, rows, is_wanted, recorded, limit, cost, bytes, last, from_keys };
        let ended = match scanned.source {
            ScanSource::Bucket(bucket) => scan.bucket(bucket, &mut batch).map_err(ColdError::Wait),
            ScanSource::AllBuckets => scan.all_buckets(&mut batch).map_err(ColdError::Wait),
            ScanSource::KeyOrder => scan.index(DIRECTORY_INDEX, &mut batch),
            ScanSource::Index(index) | ScanSource::IndexInBucket(index, _) => {
                scan.index(index, &mut batch)
            }
        };
        let is_done = match ended {
            Ok(is_done) => is_done,
            Err(ColdError::Wait(_)) if batch.last.is_some() => false,
            Err(error) => return Err(self.fail(error)),
        };
        batch.from_keys.map_or(Ok(()), |rows| rows.finish(shard, request))?;
        let last =
            batch.last.filter(|_| !is_done).map(|(bucket, key)| (bucket, key.as_slice().to_vec()));
        let resumed = std::mem::replace(&mut position.after, last);
        position.done = is_done;
        position.index_use = if replaced.is_some() { IndexUse::Replaced } else { IndexUse::Scan };
        match resumed.as_ref().map(|(_, key)| key.as_slice()) {
            _ if request.skips_validation => {}
            _ if replaced.is_some() => self.record_range(request, None, &ScanPosition::default()),
            resumed => self.record_range(request, resumed, position),
        }
        Ok(batch.cost.min(limit))
    }

    /// Returns the table and columns under which the keys of the rows that `request` finds must
    /// join the read set, or `None` if its range suffices.
    fn recorded_rows(&self, request: &ScanRequest<'_>) -> Option<(TableId, ColumnSet)> {
        let (ScanSource::Index(index) | ScanSource::IndexInBucket(index, _)) = request.source
        else {
            return None;
        };
        (!request.skips_validation)
            .then(|| (request.table.id, self.columns_with_index(request.table, index)))
    }
}

/// A function that accepts or rejects a row, given its primary key and the row.
type RowFilter<'a> = dyn Fn(&[u8], &[u8]) -> bool + 'a;

/// One step of a scan.
type Scanned = Result<ColdEntry, ColdWait>;

/// The output of one `scan` call.
struct Batch<'b, 's> {
    reader: &'b StoreReader<'b>,
    rows: &'b mut dyn ScanSink<'s>,
    is_wanted: &'b RowFilter<'b>,
    limit: usize,
    cost: usize,
    bytes: usize,
    /// The position after which the scan resumes. An empty key is the start of its bucket.
    last: Option<(BucketId, Key)>,
    /// The table and columns under which the key of each found row joins the read set, if it must.
    recorded: Option<(TableId, ColumnSet)>,
    from_keys: Option<IndexOnlyRows>,
}

impl Batch<'_, '_> {
    fn is_full(&self) -> bool {
        self.last.is_some() && (self.cost >= self.limit || self.bytes >= BATCH_BYTES)
    }

    /// Merges the `stored` entries with the transaction's `own`, which hide those with the same
    /// key, until the batch is full. Returns whether both are exhausted.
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
            let Some(entry) = entry else { return Ok(true) };
            self.reader.observe(entry.seen.log_index);
            if let Some(row) = &entry.seen.row
                && (self.is_wanted)(entry.primary_key(), row)
            {
                self.bytes += match self.from_keys.as_mut().filter(|_| row.is_empty()) {
                    Some(from_keys) => from_keys.add(entry.key.clone(), self.rows),
                    None => {
                        self.rows.add_shared(row);
                        row.len()
                    }
                };
                if let Some(((table, columns), own)) = self.recorded.zip(self.reader.overlay) {
                    own.reads.borrow_mut().add_key(
                        table,
                        entry.bucket,
                        entry.primary_key(),
                        columns,
                    );
                }
            }
            self.cost += 1;
            self.last = Some((entry.bucket, entry.key));
        }
        Ok(false)
    }
}

/// The inputs of one `scan` call. Its functions return whether they reached the end of their range.
struct ColdScan<'c> {
    reader: &'c StoreReader<'c>,
    shard: &'c ShardReplica,
    /// The reader of the table, or `None` if that is in memory.
    cold: Option<ColdReader<'c>>,
    request: &'c ScanRequest<'c>,
    position: &'c ScanPosition,
    is_index_only: bool,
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
        ScanPlan { is_backward, read_ahead, spans_buckets, is_index_only: self.is_index_only }
    }

    fn own_version(&self, table: TableId) -> OwnVersion {
        OwnVersion { table, ts: self.reader.writes_ts(table) }
    }

    fn own_writes(&self) -> Option<&'c Store> {
        self.reader.own_store(self.request.table.id)
    }

    /// Scans the table's own rows in the part of the range that is left in `bucket`.
    fn stored_rows(&self, bucket: BucketId) -> impl Iterator<Item = Scanned> + use<'c> {
        let (table, range, plan) = (self.request.table.id, self.rest_of(Some(bucket)), self.plan());
        let Some(cold) = self.cold else {
            let rows = self.shard.store.scan(table, bucket, range, self.reader.snapshot_ts);
            let rows = in_direction(rows, plan.is_backward);
            return Either::Right(rows.map(move |(key, seen)| -> Scanned {
                Ok(ColdEntry::of_row(bucket, key.to_key(), stored_row(seen)))
            }));
        };
        Either::Left(cold.scan(bucket, range, plan))
    }

    /// Scans the rest of the range of `index` in `store`, in which the table is not cold, as of
    /// `at`. Each entry comes with whether a version of its row is visible.
    fn entries_in(
        &self,
        store: &'c Store,
        index: IndexId,
        at: Timestamp,
    ) -> impl Iterator<Item = (ColdEntry, bool)> + use<'c> {
        let (table, range) = (self.request.table.id, self.rest_of(None));
        let backwards = self.position.backwards;
        if index == DIRECTORY_INDEX && self.cold.is_none() {
            let rows = store.scan_ordered(table, range, at, backwards, Fetch::Always);
            return Either::Left(rows.map(|(bucket, key, seen)| {
                (ColdEntry::of_row(bucket, key, stored_row(seen)), is_written(&seen))
            }));
        }
        let hits =
            in_direction(store.index_scan(table, index, range, at, Fetch::Always), backwards);
        Either::Right(hits.map(|hit| {
            let (bucket, key) = (hit.entry.bucket, hit.index_key.to_key());
            let (primary_key_len, seen) =
                (hit.entry.primary_key_bytes.into(), stored_row(hit.seen));
            (ColdEntry { bucket, key, primary_key_len, seen }, is_written(&hit.seen))
        }))
    }

    fn bucket(&self, bucket: BucketId, batch: &mut Batch<'_, '_>) -> Result<bool, ColdWait> {
        let (table, range, plan) = (self.request.table.id, self.rest_of(Some(bucket)), self.plan());
        let own = self
            .own_writes()
            .map(|own| own.scan(table, bucket, range, self.reader.writes_ts(table)));
        let own = own.into_iter().flat_map(|own| in_direction(own, plan.is_backward));
        let own = own.filter(|(_, seen)| is_written(seen));
        let own = own.map(|(key, seen)| ColdEntry::of_row(bucket, key.to_key(), own_row(seen)));
        let stored = self.stored_rows(bucket);
        let stored = match self.own_writes() {
            Some(own) => Either::Left(own.with_spilled_rows(
                self.own_version(table),
                bucket,
                range,
                plan,
                stored,
            )),
            None => Either::Right(stored),
        };
        batch.add_all(stored, own, plan.is_backward)
    }

    fn all_buckets(&self, batch: &mut Batch<'_, '_>) -> Result<bool, ColdWait> {
        let first = self.position.after.as_ref().map_or(BucketId(0), |(bucket, _)| *bucket);
        let table = self.request.table.id;
        let own = self.own_writes().into_iter().flat_map(|own| own.buckets_from(table, first));
        let stored = match self.cold {
            Some(cold) => Either::Left(cold.buckets_from(first)),
            None => Either::Right(self.shard.store.buckets_from(table, first)),
        };
        let buckets = stored.merge(own).dedup();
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
                        let mut rows = self.stored_rows(bucket);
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
                && self.reader.overlay.is_none_or(|own| own.row(table, bucket, key).is_none())
        };
        let stored = match self.cold {
            Some(cold) => Either::Left(cold.index_scan(index, range, plan, is_wanted)?),
            None => {
                let entries = self.entries_in(&self.shard.store, index, self.reader.snapshot_ts);
                Either::Right(entries.map(move |(entry, _)| -> Scanned {
                    match is_wanted(entry.bucket, entry.primary_key()) {
                        true => Ok(entry),
                        false => Ok(ColdEntry { seen: ColdRow::ABSENT, ..entry }),
                    }
                }))
            }
        };
        let stored = match writes {
            Some(own) => Either::Left(own.with_spilled_index(
                self.own_version(table),
                index,
                range,
                plan,
                is_wanted,
                stored,
            )?),
            None => Either::Right(stored),
        };
        let own = writes.filter(|own| own.bucket_count(table) > 0);
        let own = own.map(|own| self.entries_in(own, index, self.reader.writes_ts(table)));
        let own = own.into_iter().flatten().filter(|(_, is_visible)| *is_visible);
        let own = own.map(|(mut entry, _)| {
            // A position in the buffer is not an index of the log.
            entry.seen.log_index = LogIndex(0);
            entry
        });
        Ok(batch.add_all(stored, own, plan.is_backward)?)
    }
}

fn stored_row(seen: VisibleVersion<'_>) -> ColdRow {
    ColdRow { row: seen.row.map(Bytes::copy_from_slice), log_index: seen.log_index }
}

fn own_row(seen: VisibleVersion<'_>) -> ColdRow {
    ColdRow { row: seen.row.map(Bytes::copy_from_slice), ..ColdRow::ABSENT }
}
