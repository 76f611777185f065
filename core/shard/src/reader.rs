//! The data that a statement reads: an MVCC snapshot of the store, overlaid with its transaction's
//! own writes, and the virtual tables computed from the ring.
//!
//! The reader tracks the highest log index of any uncommitted version it saw, including deletes,
//! because the reply must wait for that index to commit. In a multi-statement transaction, it also
//! records the read set.
//!
//! Deferred writes that have committed but are not applied yet are overlaid in the same way, from
//! the files to which their transaction has spilled them.
//!
//! A read fails if it needs cold rows or spilled writes that are not in memory, or deferred writes
//! of which this replica has no such files. The caller must then [take the
//! wait](StoreReader::take_wait), and can repeat the read after it.

mod cold;
mod index_only;
mod inverted;
mod nearest;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::iter::{Peekable, Rev};
use std::ops::Bound;

use basalt_base::{
    BucketId, CatalogVersion, IndexId, LogIndex, SqlError, SqlResult, TableId, Timestamp,
    TransactionId, UserId,
};
use basalt_catalog::statistics::StatisticsByTable;
use basalt_cluster::RingState;
use basalt_cluster::activity::Activity;
use basalt_exec::remote::motion::BlockSource;
use basalt_exec::storage_reader::BATCH_BYTES;
use basalt_exec::{
    KeyProbe, KeyRange, Reader, RowSink, ScanPosition, ScanRequest, ScanSink, ScanSource,
    key_encoding, send_point_row,
};
use basalt_plan::catalog::VirtualTable;
use basalt_plan::{
    ColumnSet, ColumnsRead, PointPlan, RowLock, RowLocking, TableAccess, WaitPolicy,
};
use basalt_storage::cold::{ColdWait, SpilledWrites};
use basalt_storage::inline_key::Key;
use basalt_storage::{
    AllVisibleRows, BucketScan, Fetch, IndexHit, KeyRange as StoredRange, Store, VisibleVersion,
};
use basalt_sysviews::lookup::LookupKeys;
use basalt_sysviews::virtual_table::{self, SessionObjects, SettingRow, VirtualTableContext};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, RowBytes, memcomparable};
use bytes::Bytes;
use itertools::Either;

use self::index_only::IndexOnlyRows;
use super::row_locks::{LockRequest, RowLocks};
use crate::replica::ShardReplica;
use crate::txn::{ReadSet, ReadSource};
use crate::write_buffer::{WriteBuffer, writes_ts_after};

/// The number of keys from which it is faster to look them up together.
const GROUPED_KEYS_MIN: usize = 4;

/// The arguments of [`StoreReader::view_context`].
type ViewContext<'a> =
    (&'a Activity, &'a SessionObjects, &'a StatisticsByTable, &'a std::sync::Arc<[String]>, i32);

/// One statement's view of the local store and the virtual tables.
pub struct StoreReader<'a> {
    /// The local replica, or `None` for a statement that only reads virtual tables.
    pub shard: Option<&'a ShardReplica>,
    pub ring: &'a RingState,
    pub user: UserId,
    pub settings: &'a [SettingRow],
    /// The timestamp of the MVCC snapshot.
    snapshot_ts: Timestamp,
    /// The number of bucket ownership changes at the snapshot, or `u64::MAX` if the caller checks
    /// for later ones itself.
    bucket_changes: u64,
    /// The wall-clock time in microseconds since 2000-01-01 UTC.
    now: i64,
    observed: Cell<LogIndex>,
    overlay: Option<TxnOverlay<'a>>,
    coverage: BucketCoverage,
    /// The columns to record with each read. `None` stands for all columns of every table.
    columns: Option<&'a ColumnsRead>,
    /// The locks to wait for before the statement's error is final, the most recent last.
    error_locks: RefCell<Vec<LockRequest>>,
    /// The cluster activity, session objects and statistics that virtual tables expose.
    view_context: Option<ViewContext<'a>>,
    inputs: Option<FragmentInputs<'a>>,
    /// The set to which each table that is read is added, if the caller needs one.
    tables_read: Option<&'a RefCell<BTreeSet<TableId>>>,
    /// The table versions that are accepted in addition to the stored ones.
    earlier_versions: &'a [(TableId, CatalogVersion)],
    /// The disk reads that the last failed read of a cold table needs.
    wait: RefCell<Option<Box<ColdWait>>>,
}

/// The function that takes a fragment's input by its number. See [`Reader::take_input`].
pub type FragmentInputs<'a> = &'a dyn Fn(usize) -> SqlResult<Box<dyn BlockSource>>;

/// The set of buckets that a full table scan covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BucketCoverage {
    /// All buckets. The scan fails if another replica set owns any of them.
    All,
    /// The buckets that this replica set owns. The caller scans the other replica sets itself.
    Owned,
}

/// The state that a statement's transaction overlays on the store.
#[derive(Clone, Copy)]
pub struct TxnOverlay<'a> {
    /// The transaction's uncommitted writes, which are invisible to other transactions.
    pub writes: &'a WriteBuffer,
    /// The [timestamp](crate::transactions::own_writes_ts) at which `writes` are read.
    pub writes_ts: Timestamp,
    /// The entries that `writes` depend on, and that may not be committed.
    pub dependencies: &'a [Dependency],
    /// The read set to which this statement's reads are added.
    pub reads: &'a RefCell<ReadSet>,
    /// The row locking context, or `None` if the statement locks no rows.
    pub locking: Option<LockContext<'a>>,
}

/// A log entry on which a transaction's buffered writes to `table` depend. A read of the table can
/// reveal that entry through them, so its reply must wait until the entry is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dependency {
    pub table: TableId,
    pub index: LogIndex,
}

impl<'a> TxnOverlay<'a> {
    /// Returns an overlay of all `writes` for a statement that locks no rows.
    pub fn new(writes: &'a WriteBuffer, reads: &'a RefCell<ReadSet>) -> TxnOverlay<'a> {
        TxnOverlay { writes, writes_ts: Timestamp::MAX, dependencies: &[], reads, locking: None }
    }

    /// Returns the buffered write to a row that the statement sees, which is `Some(None)` for a
    /// delete.
    #[inline(always)]
    fn row(&self, table: TableId, bucket: BucketId, key: &[u8]) -> Option<Option<&'a [u8]>> {
        Some(self.writes.get(table, bucket, key, self.writes_ts).filter(is_written)?.row)
    }
}

/// Returns whether `own`, which was read from a transaction's buffered writes, is a write. A key
/// that only later commands have written has no row either, but must not hide the committed one.
fn is_written(own: &VisibleVersion<'_>) -> bool {
    own.ts != Timestamp(0)
}

/// The context in which a statement requests row locks.
#[derive(Clone, Copy)]
pub struct LockContext<'a> {
    /// The rows to lock when the statement ends.
    pub rows: &'a RefCell<Vec<LockRequest>>,
    pub locks: &'a RowLocks,
    pub transaction: Option<TransactionId>,
}

/// An entry produced by a scan: its bucket, its key in scan order, and the visible version.
type ScanEntry<'s, K> = (BucketId, K, VisibleVersion<'s>);

impl<'a> StoreReader<'a> {
    #[inline(always)]
    pub fn new(
        shard: Option<&'a ShardReplica>,
        ring: &'a RingState,
        user: UserId,
        settings: &'a [SettingRow],
        snapshot_ts: Timestamp,
    ) -> StoreReader<'a> {
        let observed = Cell::new(LogIndex(0));
        let (overlay, view_context, coverage) = (None, None, BucketCoverage::All);
        let error_locks = RefCell::default();
        StoreReader {
            shard,
            ring,
            user,
            settings,
            snapshot_ts,
            bucket_changes: u64::MAX,
            now: 0,
            observed,
            overlay,
            coverage,
            columns: None,
            error_locks,
            view_context,
            inputs: None,
            tables_read: None,
            earlier_versions: &[],
            wait: RefCell::default(),
        }
    }

    /// Takes the requests of [`Reader::lock_before_error`].
    pub fn take_error_locks(&self) -> Vec<LockRequest> {
        self.error_locks.take()
    }

    /// Sets the current time for virtual tables, in microseconds since 2000-01-01 UTC.
    #[inline]
    pub fn with_time(self, now: i64) -> StoreReader<'a> {
        StoreReader { now, ..self }
    }

    /// Rejects reads of the buckets that have arrived since the ledger counted `bucket_changes`
    /// ownership changes. Their rows have no older versions, so they may postdate the snapshot.
    #[inline]
    pub fn with_bucket_changes(self, bucket_changes: u64) -> StoreReader<'a> {
        StoreReader { bucket_changes, ..self }
    }

    /// Overlays the writes of a multi-statement transaction and records reads in its read set.
    #[inline]
    pub fn with_overlay(self, overlay: Option<TxnOverlay<'a>>) -> StoreReader<'a> {
        StoreReader { overlay, ..self }
    }

    /// Restricts the recorded reads to `columns`, so that updates of other columns do not
    /// invalidate them.
    #[inline]
    pub fn with_columns(self, columns: &'a ColumnsRead) -> StoreReader<'a> {
        StoreReader { columns: Some(columns), ..self }
    }

    /// Sets the recorded columns from a statement's `access`.
    #[inline]
    pub fn with_access(self, access: &'a TableAccess) -> StoreReader<'a> {
        self.with_columns(&access.relations.columns_read)
    }

    /// Adds each table that is read to `tables_read`, unless that is `None`.
    #[inline]
    pub fn with_tables_read(
        self,
        tables_read: Option<&'a RefCell<BTreeSet<TableId>>>,
    ) -> StoreReader<'a> {
        StoreReader { tables_read, ..self }
    }

    /// Accepts plans for these versions of their tables. The caller must have checked that the
    /// tables still have the rows and indexes of those versions.
    #[inline]
    pub fn with_earlier_versions(
        self,
        earlier_versions: &'a [(TableId, CatalogVersion)],
    ) -> StoreReader<'a> {
        StoreReader { earlier_versions, ..self }
    }

    fn columns_of(&self, table: TableId) -> ColumnSet {
        self.columns.map_or(ColumnSet::ALL, |columns| columns.of(table))
    }

    /// Sets the buckets that scans cover. By default, a full scan fails unless all buckets are
    /// local.
    pub fn with_coverage(self, coverage: BucketCoverage) -> StoreReader<'a> {
        StoreReader { coverage, ..self }
    }

    /// Sets the source of the rows that motions have sent to the running fragment.
    pub fn with_inputs(self, inputs: FragmentInputs<'a>) -> StoreReader<'a> {
        StoreReader { inputs: Some(inputs), ..self }
    }

    /// Sets the cluster activity, session objects and statistics that virtual tables expose, the
    /// search path for the names in them, and the session's process ID.
    #[inline]
    pub fn view_context(
        self,
        activity: &'a Activity,
        session: &'a SessionObjects,
        statistics: &'a StatisticsByTable,
        search_path: &'a std::sync::Arc<[String]>,
        pid: i32,
    ) -> StoreReader<'a> {
        StoreReader {
            view_context: Some((activity, session, statistics, search_path, pid)),
            ..self
        }
    }

    /// Returns the log index that must commit before the results read so far may be sent.
    pub fn observed(&self) -> LogIndex {
        self.observed.get()
    }

    /// Executes a primary key lookup with the statement's `params`, passing the stored row directly
    /// to `sink`. `buffer` is scratch space for the encoded key. Returns the number of rows sent (0
    /// or 1).
    pub fn point(
        &self,
        plan: &PointPlan,
        params: &[Datum],
        buffer: &mut Vec<u8>,
        sink: &mut dyn RowSink,
    ) -> SqlResult<u64> {
        let Some(bucket) = key_encoding::locate(&plan.table, &plan.key, params, buffer)? else {
            return Ok(0);
        };
        let ShardReplica { store, load, .. } = self.owner_of(&plan.table, bucket)?;
        let (table, key) = (plan.table.id, &buffer[..]);
        if store.is_cold(table) || self.spilled_writes(table).is_some() {
            // Record the read only if it succeeds, because another path repeats it otherwise.
            let row = self.get_unvalidated(&plan.table, bucket, key)?;
            if let Some(own) = self.overlay {
                own.reads.borrow_mut().add_key(table, bucket, key, self.columns_of(table));
            }
            return send_point_row(plan, row.as_deref(), sink);
        }
        load.record_lookup(&plan.table, bucket);
        if let Some(own) = self.overlay {
            own.reads.borrow_mut().add_key(table, bucket, key, self.columns_of(table));
            if let Some(row) = own.row(table, bucket, key) {
                return send_point_row(plan, row, sink);
            }
        }
        let seen = store.get(table, bucket, key, self.snapshot_ts);
        send_point_row(plan, seen.and_then(|seen| self.observe_row(&seen)), sink)
    }

    /// Returns the row that the statement sees at `key`, in a replica that owns `bucket`.
    #[inline(always)]
    fn look_up(
        &self,
        shard: &'a ShardReplica,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        let stored = || shard.store.get(table.id, bucket, key, self.snapshot_ts);
        self.look_up_with(shard, table, (bucket, key), stored, Bytes::copy_from_slice)
    }

    /// Like [`StoreReader::look_up`], but returns the result of `copy` for a row that is in memory.
    /// `stored` returns the version in the store, and is not called if files may have the row.
    #[inline(always)]
    fn look_up_with(
        &self,
        ShardReplica { store, load, .. }: &'a ShardReplica,
        table: &TableDef,
        (bucket, key): (BucketId, &[u8]),
        stored: impl FnOnce() -> Option<VisibleVersion<'a>>,
        copy: impl Fn(&[u8]) -> Bytes,
    ) -> SqlResult<Option<Bytes>> {
        load.record_lookup(table, bucket);
        if let Some(own) = &self.overlay
            && let Some(row) = own.row(table.id, bucket, key)
        {
            return Ok(row.map(copy));
        }
        if store.is_cold(table.id) || self.spilled_writes(table.id).is_some() {
            return self.get_cold(store, table.id, bucket, key);
        }
        let Some(seen) = stored() else { return Ok(None) };
        Ok(self.observe_row(&seen).map(copy))
    }

    /// Returns the positions of the keys for which [`Reader::get`] finds a row, and records the
    /// same reads.
    #[inline]
    fn get_existing(&self, table: &TableDef, probe: KeyProbe<'_>) -> SqlResult<Vec<usize>> {
        let is_grouped = probe.keys.len() >= GROUPED_KEYS_MIN && !self.reads_files(table.id);
        let Some(shard) = self.shard.filter(|_| is_grouped) else {
            return probe.filter(|bucket, key| Ok(self.get(table, bucket, key)?.is_some()));
        };
        let mut found = shard.store.get_many(table.id, probe.keys, self.snapshot_ts).into_iter();
        probe.filter(|bucket, key| {
            self.owner_of(table, bucket)?;
            if let Some(own) = &self.overlay {
                own.reads.borrow_mut().add_key(table.id, bucket, key, self.columns_of(table.id));
            }
            let stored = found.next().expect("every key has a result");
            let row = self.look_up_with(shard, table, (bucket, key), || stored, |_| Bytes::new());
            Ok(row?.is_some())
        })
    }

    /// Returns the timestamp at which the [overlaid writes](StoreReader::own_store) to `table` are
    /// read.
    fn writes_ts(&self, table: TableId) -> Timestamp {
        let own = self.overlay.filter(|_| self.unapplied_writes(table).is_none());
        own.map_or(Timestamp::MAX, |own| own.writes_ts)
    }

    fn observe_row<'s>(&self, seen: &VisibleVersion<'s>) -> Option<&'s [u8]> {
        self.observe(seen.log_index);
        seen.row
    }

    fn observe(&self, log_index: LogIndex) {
        self.observed.set(self.observed.get().max(log_index));
    }

    /// Returns the local replica for reading `bucket` of `table`. Fails if the replica has a
    /// different version of the table, or if it does not serve the bucket.
    #[inline(always)]
    fn owner_of(&self, table: &TableDef, bucket: BucketId) -> SqlResult<&'a ShardReplica> {
        let shard = self.shard(table)?;
        let is_local = shard.ledger.has_owned_since(bucket, self.bucket_changes);
        if is_local { Ok(shard) } else { Err(SqlError::bucket_not_owned()) }
    }

    /// Returns the transaction's buffered writes for a scan of `table`, unless it is known to have
    /// none there. [Unapplied writes](StoreReader::unapplied_writes) take their place.
    fn own_store(&self, table: TableId) -> Option<&'a Store> {
        self.unapplied_writes(table).or_else(|| self.overlay?.writes.store_with(table))
    }

    /// Returns the spilled writes that overlay `table`, if there are any.
    #[inline(always)]
    fn spilled_writes(&self, table: TableId) -> Option<&'a SpilledWrites> {
        match self.unapplied_writes(table) {
            Some(committed) => committed.spilled_writes(table),
            None => self.overlay.as_ref()?.writes.built_store()?.spilled_writes(table),
        }
    }

    /// Returns the write buffer of another transaction, whose deferred writes to `table` the
    /// snapshot includes but the store still lacks. Returns `None` if the reading transaction has
    /// writes to the table itself, because there can be only one overlay.
    #[inline(always)]
    fn unapplied_writes(&self, table: TableId) -> Option<&'a Store> {
        let shard = self.shard?;
        let committed = shard.spilled_writes()?;
        self.sees_unapplied_writes(shard, committed, table).then_some(committed)
    }

    #[cold]
    fn sees_unapplied_writes(
        &self,
        shard: &ShardReplica,
        committed: &Store,
        table: TableId,
    ) -> bool {
        shard.store.has_unapplied_writes_in(table, self.snapshot_ts)
            && committed.spilled_writes(table).is_some()
            && self.overlay.is_none_or(|own| own.writes.table(table).is_none())
    }

    /// Fails with a wait unless the rows of `table` can be read although `shard` has unapplied
    /// writes.
    #[cold]
    fn check_unapplied_writes(&self, shard: &ShardReplica, table: TableId) -> SqlResult<()> {
        let has_none = |committed: &Store| committed.spilled_writes(table).is_none();
        if !shard.spilled_writes().is_some_and(has_none) && self.unapplied_writes(table).is_none() {
            return Err(self.fail(ColdWait::for_unapplied_writes().into()));
        }
        basalt_runtime::sometimes!("cold: a read sees deferred writes before they are applied");
        self.observe(shard.store.intents_decided_at().expect("the writes have committed"));
        Ok(())
    }

    /// Returns whether `table` is cold or has spilled writes, so that a read of it may need the
    /// disk.
    pub fn reads_files(&self, table: TableId) -> bool {
        self.shard.is_some_and(|shard| shard.store.is_cold(table))
            || self.spilled_writes(table).is_some()
    }

    /// Returns whether a read may have to wait even if its table is in memory.
    pub fn may_wait(&self) -> bool {
        self.shard.is_some_and(|shard| shard.store.has_unapplied_writes())
            || self.overlay.is_some_and(|own| own.writes.has_spilled_writes())
    }

    /// Returns whether `table` is an uncommitted definition of the reading transaction.
    fn is_own_definition(&self, table: &TableDef) -> bool {
        let own = self.overlay.and_then(|own| own.writes.table(table.id));
        own.is_some_and(|own| own.version == table.version)
    }

    /// Returns the local replica, or a retryable error if its version of `table` differs, because
    /// the plan may be older or newer than the applied schema.
    #[inline(always)]
    fn shard(&self, table: &TableDef) -> SqlResult<&'a ShardReplica> {
        let shard = self
            .shard
            .ok_or_else(|| SqlError::internal("no local store is available to this statement"))?;
        self.observe(shard.last_presumed_abort);
        if let Some(tables) = self.tables_read {
            tables.borrow_mut().insert(table.id);
        }
        for dependency in self.overlay.as_ref().map_or(&[][..], |own| own.dependencies) {
            if dependency.table == table.id {
                self.observe(dependency.index);
            }
        }
        if shard.store.has_unapplied_writes_in(table.id, self.snapshot_ts) {
            self.check_unapplied_writes(shard, table.id)?;
        }
        match shard.store.table(table.id) {
            Some(known) if known.version == table.version => Ok(shard),
            Some(_) if self.is_own_definition(table) => Ok(shard),
            Some(_) if self.earlier_versions.contains(&(table.id, table.version)) => Ok(shard),
            // A table in the catalog may also not have been created on this replica yet.
            _ => Err(SqlError::table_changed().with_table(&table.schema, &table.name)),
        }
    }
}

impl Reader for StoreReader<'_> {
    fn is_decoded(&self, table: &TableDef) -> bool {
        self.ring.is_decoded(table)
    }

    fn get(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<Option<Bytes>> {
        self.get_with(table, bucket, key, &Bytes::copy_from_slice)
    }

    #[inline]
    fn get_with(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        copy: &dyn Fn(&[u8]) -> Bytes,
    ) -> SqlResult<Option<Bytes>> {
        let shard = self.owner_of(table, bucket)?;
        if let Some(own) = &self.overlay {
            own.reads.borrow_mut().add_key(table.id, bucket, key, self.columns_of(table.id));
        }
        let stored = || shard.store.get(table.id, bucket, key, self.snapshot_ts);
        self.look_up_with(shard, table, (bucket, key), stored, copy)
    }

    fn get_again(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<RowBytes>> {
        let shard = self.owner_of(table, bucket)?;
        let is_own =
            self.overlay.as_ref().is_some_and(|of| of.row(table.id, bucket, key).is_some());
        if !is_own
            && self.spilled_writes(table.id).is_none()
            && let Some(row) = shard.store.get_shared(table.id, bucket, key, self.snapshot_ts)
        {
            return Ok(Some(row.clone().into()));
        }
        Ok(self.look_up(shard, table, bucket, key)?.map(RowBytes::from))
    }

    fn has_row(&self, table: &TableDef, bucket: BucketId, key: &[u8]) -> SqlResult<bool> {
        let shard = self.owner_of(table, bucket)?;
        if let Some(own) = &self.overlay {
            own.reads.borrow_mut().add_presence(table.id, bucket, key);
        }
        let stored = || shard.store.get(table.id, bucket, key, self.snapshot_ts);
        Ok(self.look_up_with(shard, table, (bucket, key), stored, |_| Bytes::new())?.is_some())
    }

    fn is_written_after(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        command_id: u64,
    ) -> SqlResult<bool> {
        self.owner_of(table, bucket)?;
        let newest =
            self.overlay.and_then(|own| own.writes.get(table.id, bucket, key, Timestamp::MAX));
        let spilled =
            self.overlay.and_then(|own| own.writes.built_store()?.spilled_writes(table.id));
        let written = match (newest, spilled) {
            (None, Some(spilled)) => {
                let newest = spilled.newest_version(bucket, key, Timestamp::MAX);
                let newest = newest.map_err(|wait| self.fail(wait.into()))?;
                newest.map(|(position, _)| Timestamp(position.0))
            }
            _ => newest.map(|newest| newest.ts),
        };
        Ok(written.is_some_and(|written| written > writes_ts_after(command_id)))
    }

    fn existing_keys(&self, table: &TableDef, probe: KeyProbe<'_>) -> SqlResult<Vec<usize>> {
        let Some(own) = self.overlay.filter(|_| probe.reads_table) else {
            return self.get_existing(table, probe);
        };
        let (shard, reads) = (self.shard(table)?, &mut *own.reads.borrow_mut());
        let columns = self.columns_of(table.id);
        reads.add_range(ReadSource { table: table.id, index: None, columns }, &[], None);
        let (mut found, mut start) = (Vec::new(), 0);
        for keys in probe.keys.chunk_by(|a, b| a.0 == b.0) {
            let (bucket, first) = keys[0];
            reads.add_bucket(bucket);
            // A load in key order needs one lookup per bucket.
            let mut stores = self.own_store(table.id).into_iter().chain([&shard.store]);
            let is_appended = !self.reads_files(table.id)
                && stores.all(|store| store.is_past_last_key(table.id, bucket, first));
            for (at, (_, key)) in
                keys.iter().enumerate().take(if is_appended { 1 } else { keys.len() })
            {
                found.extend(self.get_unvalidated(table, bucket, key)?.map(|_| start + at));
            }
            start += keys.len();
        }
        Ok(found)
    }

    fn lock_before_error(&self, table: &TableDef, bucket: BucketId, key: &[u8], mode: RowLock) {
        self.error_locks
            .borrow_mut()
            .push(LockRequest::new((table.id, bucket, Key::new(key)), mode));
    }

    fn get_unvalidated(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
    ) -> SqlResult<Option<Bytes>> {
        self.look_up(self.owner_of(table, bucket)?, table, bucket, key)
    }

    fn scan<'s>(
        &'s self,
        request: &ScanRequest<'_>,
        position: &mut ScanPosition,
        limit: usize,
        rows: &mut dyn ScanSink<'s>,
    ) -> SqlResult<usize> {
        let shard = self.shard(request.table)?;
        let (store, ledger) = (&shard.store, &shard.ledger);
        if request.source == ScanSource::KeyOrder {
            self.check_key_order(store, request.table)?;
        }
        let bucket = if request.table.is_global() {
            Some(BucketId::GLOBAL)
        } else {
            request.source.bucket()
        };
        let has_all = match bucket {
            Some(bucket) => ledger.has_owned_since(bucket, self.bucket_changes),
            None => ledger.has_owned_tier_since(request.table.buckets(), self.bucket_changes),
        };
        let is_covered = has_all || self.coverage != BucketCoverage::All && bucket.is_none();
        if !is_covered {
            return Err(SqlError::bucket_not_owned());
        }
        if let Some(own) = self.overlay.filter(|_| !request.skips_validation) {
            match bucket {
                Some(bucket) => own.reads.borrow_mut().add_bucket(bucket),
                None => own.reads.borrow_mut().add_buckets(request.table.buckets()),
            }
        }
        let table = request.table.id;
        bucket.into_iter().for_each(|bucket| shard.load.record_read(table, bucket));
        let is_first = position.after.is_none();
        let count = |examined: &usize| shard.load.count_scan(request, is_first, *examined);
        if request.inverted_index().is_some() {
            return self.scan_inverted(shard, request, position, limit, rows).inspect(count);
        }
        if self.reads_files(table) {
            return self.scan_cold(shard, request, position, limit, rows).inspect(count);
        }
        let after = position.after.take();
        let resume = after.as_ref().map(|(_, key)| key.as_slice());
        let backwards = position.backwards;
        let rest = |resume| remaining_range(&request.range, resume, backwards);
        // Sequences are not transactional: every reader sees the latest value, and none conflicts.
        let is_sequence = request.table.sequence().is_some();
        let snapshot = if is_sequence { Timestamp::MAX } else { self.snapshot_ts };
        let from_keys = IndexOnlyRows::new(request, position);
        let fetch = if from_keys.is_some() { Fetch::ForVisibility } else { Fetch::Always };
        let has_floats = from_keys.as_ref().is_some_and(IndexOnlyRows::has_floats);
        let counted = rows.counter().map_or(0, |count| *count);
        let (reader, scanned, bytes) = (self, 0, 0);
        let mut batch =
            ScanBatch { reader, snapshot, limit, scanned, bytes, rows, position, from_keys };
        let is_full = match request.source {
            ScanSource::Bucket(bucket) => batch.add_bucket(store, table, bucket, rest(resume)),
            ScanSource::AllBuckets => {
                let first = after.as_ref().map_or(BucketId(0), |(bucket, _)| *bucket);
                let mut buckets = self.buckets_from(store, table, first);
                buckets.any(|bucket| {
                    if !has_all && !ledger.owns(bucket) {
                        return false;
                    }
                    shard.load.count_scanned_bucket();
                    let is_resumed = after.as_ref().is_some_and(|(b, _)| *b == bucket);
                    batch.position.buckets += usize::from(!is_resumed);
                    // A scan of files can stop at the start of a bucket.
                    let range = rest(resume.filter(|key| is_resumed && !key.is_empty()));
                    batch.add_bucket(store, table, bucket, range)
                })
            }
            ScanSource::KeyOrder => batch.add_in_key_order(shard, table, rest(resume), fetch),
            ScanSource::Index(index) | ScanSource::IndexInBucket(index, _) => {
                let range = rest(resume);
                let hits = in_direction(
                    store.index_scan(table, index, range, self.snapshot_ts, fetch),
                    backwards,
                );
                let owns_all = ledger.owns_all();
                // The entries of buckets that are still arriving count against the batch limit,
                // because there can be many of them in a row.
                let hits = hits.map(|hit| match owns_all || ledger.owns(hit.entry.bucket) {
                    true if has_floats => self.with_signed_zeros(store, table, hit),
                    true => hit,
                    false => IndexHit { seen: VisibleVersion::NONE, ..hit },
                });
                match self.overlay.zip(self.own_store(table)) {
                    None => {
                        batch.add_all(hits.map(|hit| (hit.entry.bucket, hit.index_key, hit.seen)))
                    }
                    Some((own, writes)) => {
                        let is_replaced = |hit: &IndexHit<'_>| {
                            own.row(table, hit.entry.bucket, hit.primary_key().as_slice()).is_some()
                        };
                        let hits = hits.map(|hit| {
                            let seen =
                                if is_replaced(&hit) { VisibleVersion::NONE } else { hit.seen };
                            (hit.entry.bucket, hit.index_key.to_key(), seen)
                        });
                        let own =
                            writes.index_scan(table, index, range, own.writes_ts, Fetch::Always);
                        let own = in_direction(own, backwards).map(|hit| {
                            (hit.entry.bucket, hit.index_key.to_key(), hit.seen.into_overlay())
                        });
                        batch.add_all(OverlayMerge::new(hits, own, backwards))
                    }
                }
            }
        };
        let ScanBatch { scanned, from_keys, .. } = batch;
        // Counting the rows of a whole leaf costs only one step of the batch.
        count(&scanned.max(rows.counter().map_or(0, |count| *count - counted)));
        from_keys.map_or(Ok(()), |rows| rows.finish(shard, request))?;
        if !is_full {
            position.done = true;
        }
        if !request.skips_validation && !is_sequence {
            self.record_range(request, resume, position);
        }
        Ok(scanned)
    }

    fn take_input(&self, input: usize) -> SqlResult<Box<dyn BlockSource>> {
        self.inputs.ok_or_else(|| SqlError::internal("motion input outside a fragment"))?(input)
    }

    fn counts_exactly(&self, table: &TableDef) -> bool {
        !table.is_cold()
    }

    fn expect_new_key(&self, table: &TableDef, bucket: BucketId, _: &[u8]) -> SqlResult<()> {
        self.owner_of(table, bucket).map(|shard| shard.load.record_lookup(table, bucket))
    }

    fn prefers_all_buckets(&self) -> bool {
        self.shard.is_none_or(|shard| shard.ledger.owns_all())
    }

    fn prefers_bucket(&self, bucket: BucketId) -> bool {
        self.shard.is_none_or(|shard| shard.ledger.owns(bucket))
    }

    fn spans_replica_sets(&self) -> bool {
        self.coverage == BucketCoverage::All && self.shard.is_some_and(|own| !own.ledger.owns_all())
    }

    fn lock_row(
        &self,
        table: &TableDef,
        bucket: BucketId,
        key: &[u8],
        locking: RowLocking,
    ) -> SqlResult<bool> {
        let Some(TxnOverlay { reads, locking: Some(context), .. }) = self.overlay else {
            return Err(SqlError::internal("row lock requested by a non-locking statement"));
        };
        let RowLocking { mode, wait, .. } = locking;
        let row = (table.id, bucket, Key::new(key));
        if wait == WaitPolicy::Skip {
            let request = LockRequest::new(row.clone(), mode);
            if context.locks.first_conflict([request], context.transaction).is_some() {
                basalt_runtime::sometimes!("statement: skips a locked row");
                return Ok(false);
            }
            // During a long scan, another transaction may have locked, changed and released the
            // row. That need not conflict with `FOR KEY SHARE`, which leaves the change to
            // validation.
            let store = &self.shard(table)?.store;
            if mode != RowLock::KeyShare
                && store.is_written_after(table.id, bucket, key, self.snapshot_ts)
            {
                return Ok(false);
            }
            reads.borrow_mut().add_key(table.id, bucket, key, ColumnSet::ALL);
        }
        context.locks.select(&mut context.rows.borrow_mut(), row, locking);
        Ok(true)
    }

    fn virtual_rows(
        &self,
        table: &VirtualTable,
        keys: Option<&[Datum]>,
    ) -> SqlResult<Vec<Vec<Datum>>> {
        let Some(found) = virtual_table::by_oid(table.id.0) else {
            return Err(SqlError::internal(format!("virtual table {} does not exist", table.name)));
        };
        let Some((activity, session, statistics, search_path, pid)) = self.view_context else {
            return Err(SqlError::internal("virtual table read without a session context"));
        };
        let (ring, user, settings, now) = (self.ring, self.user, self.settings, self.now);
        Ok((found.rows)(&VirtualTableContext {
            ring,
            user,
            pid,
            search_path,
            settings,
            session,
            activity,
            statistics,
            now,
            keys: keys.and_then(LookupKeys::new).as_ref(),
        }))
    }
}

impl StoreReader<'_> {
    /// Returns the buckets from `first` on, in ascending order, in which `table` has rows in
    /// `store` or in the transaction's uncommitted writes.
    fn buckets_from<'s>(
        &'s self,
        store: &'s Store,
        table: TableId,
        first: BucketId,
    ) -> impl Iterator<Item = BucketId> + 's {
        let own = self.own_store(table).into_iter();
        let own = own.flat_map(move |own| own.buckets_from(table, first));
        let (mut own, mut others) = (own.peekable(), store.buckets_from(table, first).peekable());
        std::iter::from_fn(move || {
            let next = own.peek().into_iter().chain(others.peek()).min().copied()?;
            own.next_if_eq(&next);
            others.next_if_eq(&next);
            Some(next)
        })
    }

    /// Fetches the row of `hit`, an entry of an index-only scan, if its key may have lost the sign
    /// of a zero.
    fn with_signed_zeros<'s>(
        &self,
        store: &'s Store,
        table: TableId,
        hit: IndexHit<'s>,
    ) -> IndexHit<'s> {
        if !matches!(hit.seen.row, Some([]))
            || !memcomparable::may_have_float_zero(hit.index_key.to_key().as_slice())
        {
            return hit;
        }
        let seen =
            store.get(table, hit.entry.bucket, hit.primary_key().as_slice(), self.snapshot_ts);
        IndexHit { seen: seen.unwrap_or(VisibleVersion::NONE), ..hit }
    }

    /// Fails unless `table` has a key directory in `store` and among the transaction's own writes.
    fn check_key_order(&self, store: &Store, table: &TableDef) -> SqlResult<()> {
        let own = self.own_store(table.id).filter(|own| own.bucket_count(table.id) > 0);
        let mut stored = own.into_iter().chain([store]).filter_map(|store| store.table(table.id));
        // The engine decides whether the directory is an index.
        let is_cold = store.is_cold(table.id);
        if stored.all(|stored| stored.has_key_directory() && stored.is_cold() == is_cold) {
            return Ok(());
        }
        Err(SqlError::internal(format!("table {} has no key directory", table.name)))
    }

    /// Returns the columns of `table` that a scan of the index `id` depends on.
    fn columns_with_index(&self, table: &TableDef, id: IndexId) -> ColumnSet {
        let index = table.indexes.iter().find(|index| index.id == id);
        let indexed = index.map_or(ColumnSet::ALL, |index| {
            ColumnSet::new(index.stored_columns(table).iter().map(|indexed| indexed.column))
        });
        self.columns_of(table.id) | indexed
    }

    /// Adds the key range that one scan batch covered, from `after` to `position`, to the read set.
    fn record_range(
        &self,
        request: &ScanRequest<'_>,
        after: Option<&[u8]>,
        position: &ScanPosition,
    ) {
        let Some(own) = self.overlay.filter(|_| !basalt_runtime::canary!(ForgetReadRanges)) else {
            return;
        };
        let table = request.table.id;
        if let Some(search) = self.columns.and_then(|columns| columns.child_search.as_deref())
            && search.table == table
            && !matches!(request.source, ScanSource::Index(_) | ScanSource::IndexInBucket(..))
        {
            return own.reads.borrow_mut().add_child_search(search);
        }
        let by_key = ReadSource { table, index: None, columns: self.columns_of(table) };
        let source = match request.source {
            ScanSource::Index(id) | ScanSource::IndexInBucket(id, _) => {
                let columns = self.columns_with_index(request.table, id);
                ReadSource { table, index: Some(id), columns }
            }
            ScanSource::Bucket(_) | ScanSource::KeyOrder => by_key,
            ScanSource::AllBuckets => {
                // Record the whole range, because the scan restarts at the first key in each
                // bucket.
                let (start, end) = (&request.range.start, request.range.end.as_deref());
                return own.reads.borrow_mut().add_range(by_key, start, end);
            }
        };
        let successor = |key: &[u8]| [key, &[0]].concat();
        let KeyRange { start, end } = &request.range;
        let last = position.after.as_ref().map(|(_, key)| key.as_slice());
        let (start, end) = if position.backwards {
            (last.unwrap_or(start).to_vec(), after.map(<[u8]>::to_vec).or_else(|| end.clone()))
        } else {
            (
                after.map_or_else(|| start.clone(), successor),
                last.map(successor).or_else(|| end.clone()),
            )
        };
        own.reads.borrow_mut().add_range(source, &start, end.as_deref());
    }
}

/// Returns the part of `range` that a scan has yet to visit, given the last key that it visited,
/// `after` (`None` at the start). If `backwards` is set, this is the part below that key.
fn remaining_range<'k>(
    range: &'k KeyRange,
    after: Option<&'k [u8]>,
    backwards: bool,
) -> StoredRange<'k> {
    let (start, end) = (range.start.as_slice(), range.end.as_deref());
    // A position from another instance can be outside the range.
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
fn in_direction<I: DoubleEndedIterator>(all: I, backwards: bool) -> Either<I, Rev<I>> {
    if backwards { Either::Right(all.rev()) } else { Either::Left(all) }
}

/// The state of one `scan` call, which examines at most `limit` entries.
struct ScanBatch<'s, 'r> {
    reader: &'s StoreReader<'s>,
    snapshot: Timestamp,
    limit: usize,
    scanned: usize,
    /// The approximate size of the rows that have been added.
    bytes: usize,
    rows: &'r mut dyn ScanSink<'s>,
    position: &'r mut ScanPosition,
    from_keys: Option<IndexOnlyRows>,
}

impl<'s> ScanBatch<'s, '_> {
    /// Adds the rows of `table` in one bucket and key range to the batch, merged with the
    /// transaction's uncommitted writes. Returns `true` if the batch is full, with the scan
    /// position set to resume after the last key.
    fn add_bucket(
        &mut self,
        store: &'s Store,
        table: TableId,
        bucket: BucketId,
        range: StoredRange<'_>,
    ) -> bool {
        let backwards = self.position.backwards;
        let rows = store.scan(table, bucket, range, self.snapshot);
        let own = self.reader.own_store(table);
        let own = own.map(|own| own.scan(table, bucket, range, self.reader.writes_ts(table)));
        let own = own.filter(|own| own.clone().next().is_some());
        if own.is_none() && !backwards {
            return self.add_stored(bucket, rows);
        }
        let rows = in_direction(rows, backwards).map(|(key, seen)| (bucket, key, seen));
        let own = own.into_iter().flat_map(|own| in_direction(own, backwards));
        let own = own.map(|(key, seen)| (bucket, key, seen.into_overlay()));
        self.add_all(OverlayMerge::new(rows, own, backwards))
    }

    /// Adds the rows of `table` in a key range of all buckets that `shard` owns, like
    /// [`ScanBatch::add_bucket`].
    fn add_in_key_order(
        &mut self,
        shard: &'s ShardReplica,
        table: TableId,
        range: StoredRange<'_>,
        fetch: Fetch,
    ) -> bool {
        basalt_runtime::sometimes!("statement: scans all buckets in key order");
        let backwards = self.position.backwards;
        let rows = shard.store.scan_ordered(table, range, self.snapshot, backwards, fetch);
        let rows = rows.map(|(bucket, key, seen)| {
            (bucket, key, if shard.ledger.owns(bucket) { seen } else { VisibleVersion::NONE })
        });
        let own = self.reader.own_store(table).filter(|own| own.bucket_count(table) > 0);
        let at = self.reader.writes_ts(table);
        let Some(own) = own else { return self.add_all(rows) };
        let own = own.scan_ordered(table, range, at, backwards, Fetch::Always);
        let own = own.map(|(bucket, key, seen)| (bucket, key, seen.into_overlay()));
        self.add_all(OverlayMerge::new(rows, own, backwards))
    }

    /// Adds the `rows` of a forward scan of `bucket` to the batch, a B+tree leaf at a time where
    /// possible. The transaction must have no uncommitted writes in the scanned range. Returns
    /// `true` if the batch is full.
    fn add_stored(&mut self, bucket: BucketId, mut rows: BucketScan<'s>) -> bool {
        loop {
            let is_full = if let Some(run) = self.next_run(&mut rows) {
                let cost = self.add_run(&run);
                self.advance_past(bucket, || run.last_key().to_key(), cost)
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

    /// Returns the next consecutive rows of a B+tree leaf that are all visible and can be added to
    /// the batch in bulk. Returns `None` if there are none, or if the batch must receive rows one
    /// at a time.
    fn next_run(&mut self, rows: &mut BucketScan<'s>) -> Option<AllVisibleRows<'s>> {
        let max_rows = match self.rows.counter() {
            // A scan that skips rows by their keys needs an exact number of them.
            Some(_) if self.position.index_only.is_some() => self.limit - self.scanned,
            Some(_) => usize::MAX,
            None => self.rows.stored().map(|_| self.limit.saturating_sub(self.scanned))?,
        };
        rows.next_all_visible(max_rows)
    }

    /// Adds consecutive visible rows in bulk and returns their cost against the batch limit: one
    /// per row, or one in total if the rows are only counted.
    fn add_run(&mut self, run: &AllVisibleRows<'s>) -> usize {
        if let Some(count) = self.rows.counter() {
            *count += run.count();
            return if self.position.index_only.is_some() { run.count() } else { 1 };
        }
        if let Some(rows) = self.rows.stored() {
            run.append_to(rows);
            // The rows are in one leaf, so the estimate is off by at most the size of a leaf.
            self.bytes += run.count() * rows.last().map_or(0, |row| row.len());
        }
        run.count()
    }

    /// Adds entries until the batch is full, and returns whether it is.
    fn add_all<K: Into<Key> + Clone>(
        &mut self,
        mut entries: impl Iterator<Item = ScanEntry<'s, K>>,
    ) -> bool {
        entries.any(|(bucket, key, seen)| self.add(bucket, key, &seen))
    }

    /// Adds `seen`, the visible version of the row at `key`, to the batch unless it is a deletion.
    /// Returns `true` if the batch is full, with the scan position set to resume after `key`.
    fn add(
        &mut self,
        bucket: BucketId,
        key: impl Into<Key> + Clone,
        seen: &VisibleVersion<'s>,
    ) -> bool {
        match (self.reader.observe_row(seen), &mut self.from_keys) {
            (Some([]), Some(from_keys)) => self.bytes += from_keys.add(key.clone(), self.rows),
            (Some(row), _) => {
                self.rows.add(row);
                self.bytes += row.len();
            }
            (None, _) => {}
        }
        self.advance_past(bucket, || key.into(), 1)
    }

    /// Counts `cost` more entries against the batch limit. If the batch is then full, saves
    /// `bucket` and `key` as the position after which the scan resumes, and returns `true`.
    fn advance_past(&mut self, bucket: BucketId, key: impl FnOnce() -> Key, cost: usize) -> bool {
        self.scanned += cost;
        let full = self.scanned == self.limit || self.bytes >= BATCH_BYTES;
        if full {
            self.position.after = Some((bucket, key().as_slice().to_vec()));
        }
        full
    }
}

/// An iterator that merges a transaction's own writes with stored rows in key order. An own write
/// hides the stored row with the same key.
struct OverlayMerge<F: Iterator, O: Iterator> {
    stored: Peekable<F>,
    own: Peekable<O>,
    /// Whether keys are in descending order.
    backwards: bool,
}

impl<F: Iterator, O: Iterator> OverlayMerge<F, O> {
    fn new(found: F, own: O, backwards: bool) -> OverlayMerge<F, O> {
        OverlayMerge { stored: found.peekable(), own: own.peekable(), backwards }
    }
}

impl<'s, K: Ord, F: Iterator<Item = ScanEntry<'s, K>>, O: Iterator<Item = ScanEntry<'s, K>>>
    Iterator for OverlayMerge<F, O>
{
    type Item = ScanEntry<'s, K>;

    fn next(&mut self) -> Option<ScanEntry<'s, K>> {
        let Some((_, own, _)) = self.own.peek() else { return self.stored.next() };
        match self.stored.peek() {
            Some((_, found, _)) if found != own && (found < own) != self.backwards => {
                self.stored.next()
            }
            Some((_, found, _)) if found == own => {
                let stored = self.stored.next();
                self.own.next().filter(|(_, _, own)| is_written(own)).or(stored)
            }
            _ => self.own.next(),
        }
    }
}
