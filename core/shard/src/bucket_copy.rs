//! The rows that the source of a migration sends while it keeps serving the buckets.
//!
//! ```text
//!   scan       the newest rows of each table, in batches
//!   catch up   the newest version of each key that was written since the copy began
//! ```
//!
//! A destination that applies all batches in order has the same rows as the source at any moment at
//! which the copy [is complete](BucketCopy::is_complete). The batches may contain uncommitted
//! writes of the leader, because the entry that gives up the buckets follows them in the same term.
//!
//! A table with an uncommitted schema change is left for later. Once its definition has changed, it
//! is copied again, because a rewrite or `TRUNCATE` replaces its rows without writing to its keys.
//! The same applies after a commit of staged intents, whose keys are too many to track.
//! Other tables are not affected, so frequent DDL does not keep a long copy from finishing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use basalt_base::{BucketId, CatalogVersion, TableId, Timestamp};
use basalt_runtime::WorkKind;
use basalt_storage::cold::{ColdReader, ColdWait, ScanPlan};
use basalt_storage::inline_key::Key;
use basalt_storage::lsm::Access;
use basalt_storage::{ChangeTracker, Store, TrackedRows};
use basalt_types::RowWrite;
use basalt_types::byte_arena::ByteArena;

use crate::replica::{ShardReplica, TURN_BYTES, TURN_ROWS};
use crate::schema_change::FENCED;

/// The maximum number of keys that one batch examines, including those without a row to send.
const KEYS_EXAMINED_MAX: usize = 2 * TURN_ROWS;
/// The number of blocks of a cold table that are read at once.
const READ_AHEAD_BLOCKS: usize = 32;

/// The progress of copying some buckets.
#[derive(Debug)]
pub struct BucketCopy {
    buckets: BTreeSet<BucketId>,
    tables: BTreeMap<TableId, TableCopy>,
    changes: ChangeTracker,
}

#[derive(Debug)]
struct TableCopy {
    /// The definition under which the table is being copied.
    version: CatalogVersion,
    scan: ScanProgress,
    /// Whether the table must wait for the outcome of a schema change.
    is_deferred: bool,
    /// Whether the destination may have rows from a scan under an earlier definition.
    must_clear: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum ScanProgress {
    NotStarted,
    After(BucketId, Vec<u8>),
    Done,
}

/// One turn's share of a copy.
#[derive(Debug, Default)]
pub struct RowBatch {
    /// The tables whose rows from earlier batches the destination must drop first.
    pub cleared: Vec<TableId>,
    pub rows: Vec<RowWrite>,
    /// The disk reads without which the batch cannot grow.
    pub wait: Option<ColdWait>,
    bytes: usize,
    examined: usize,
    arena: ByteArena,
}

impl RowBatch {
    pub fn is_empty(&self) -> bool {
        self.cleared.is_empty() && self.rows.is_empty()
    }

    fn is_full(&self, rows_max: usize) -> bool {
        self.rows.len() >= rows_max
            || self.bytes >= TURN_BYTES
            || self.examined >= KEYS_EXAMINED_MAX
            || self.wait.is_some()
    }

    fn push(&mut self, table: TableId, bucket: BucketId, key: &[u8], row: Option<&[u8]>) {
        self.bytes += key.len() + row.map_or(0, <[u8]>::len);
        let (key, row) = (self.arena.copy(key), row.map(|row| self.arena.copy(row).into()));
        self.rows.push(RowWrite { table, bucket, key, row });
    }
}

impl BucketCopy {
    /// Starts copying `buckets`. The copy is valid only in the current leader term of `shard`.
    pub fn begin(shard: &mut ShardReplica, buckets: BTreeSet<BucketId>) -> BucketCopy {
        let changes = shard.store.track_changes(TrackedRows::Buckets(buckets.clone()));
        let mut copy = BucketCopy { buckets, tables: BTreeMap::new(), changes };
        copy.refresh(shard);
        copy
    }

    /// Takes note of the tables that were created, changed or dropped since the last call.
    pub fn refresh(&mut self, shard: &ShardReplica) {
        self.tables.retain(|id, _| shard.store.table(*id).is_some());
        for id in self.changes.take_replaced_tables() {
            if let Some(copy) = self.tables.get_mut(&id) {
                basalt_runtime::sometimes!("buckets: a table is copied again after staged intents");
                (copy.scan, copy.must_clear) = (ScanProgress::NotStarted, true);
            }
        }
        for table in shard.store.tables() {
            let (version, scan) = (table.version, ScanProgress::NotStarted);
            let new = TableCopy { version, scan, is_deferred: false, must_clear: false };
            let copy = self.tables.entry(table.id).or_insert(new);
            copy.is_deferred = version == FENCED || shard.is_claimed(table.id);
            if copy.is_deferred || copy.version == version {
                continue;
            }
            copy.version = version;
            if copy.scan != ScanProgress::NotStarted {
                basalt_runtime::sometimes!("buckets: a changed table is copied again");
                (copy.scan, copy.must_clear) = (ScanProgress::NotStarted, true);
            }
        }
    }

    /// Returns whether every table has been scanned under its current definition.
    pub fn is_scanned(&self) -> bool {
        self.tables.values().all(|copy| copy.scan == ScanProgress::Done && !copy.is_deferred)
            && !self.changes.has_replaced_tables()
    }

    /// Returns whether a scan can make progress now.
    pub fn can_scan(&self) -> bool {
        self.tables.values().any(|copy| copy.scan != ScanProgress::Done && !copy.is_deferred)
    }

    /// Returns whether the batches so far contain all current rows.
    pub fn is_complete(&self) -> bool {
        self.is_scanned() && self.changes.rows() == 0
    }

    /// Returns the written keys that have yet to be sent.
    pub fn backlog(&self) -> &ChangeTracker {
        &self.changes
    }

    /// Returns the definition version under which `table` is being copied.
    pub fn version_of(&self, table: TableId) -> Option<CatalogVersion> {
        self.tables.get(&table).map(|copy| copy.version)
    }

    /// Adds the next rows to `batch` until it has `rows_max` of them or must wait for the disk,
    /// after which the same batch can be filled further. It can stay empty before the copy is
    /// complete.
    pub fn fill_batch(&mut self, shard: &ShardReplica, batch: &mut RowBatch, rows_max: usize) {
        self.refresh(shard);
        let (store, examined) = (&shard.store, batch.examined);
        // The destination applies `cleared` first, so rows from an earlier call must not survive
        // it.
        batch.rows.retain(|row| self.tables.get(&row.table).is_some_and(|copy| !copy.must_clear));
        let source = ScanSource { store, buckets: &self.buckets, changes: &self.changes, rows_max };
        for (id, copy) in &mut self.tables {
            if copy.is_deferred || copy.scan == ScanProgress::Done || batch.is_full(rows_max) {
                continue;
            }
            batch.cleared.extend(std::mem::take(&mut copy.must_clear).then_some(*id));
            copy.scan = source.scan(*id, &copy.scan, batch);
        }
        self.add_changes(store, batch, rows_max);
        store.work().add(WorkKind::Scan, batch.examined - examined);
    }

    /// Fills the rest of `batch` with the newest versions of written keys.
    fn add_changes(&self, store: &Store, batch: &mut RowBatch, rows_max: usize) {
        let is_ready = |table| self.tables.get(&table).is_none_or(|copy| !copy.is_deferred);
        while !batch.is_full(rows_max)
            && let Some((table, bucket, key)) = self.changes.first(is_ready)
        {
            let cold = cold_reader(store, table).map(|cold| cold.get(bucket, key.as_slice()));
            let cold = match cold.transpose() {
                Ok(cold) => cold,
                Err(wait) => {
                    batch.wait = Some(wait);
                    return;
                }
            };
            let row = match &cold {
                Some(seen) => seen.row.as_deref(),
                None => store
                    .get(table, bucket, key.as_slice(), Timestamp::MAX)
                    .and_then(|seen| seen.row),
            };
            self.changes.pop(is_ready);
            batch.examined += 1;
            if self.tables.contains_key(&table) {
                basalt_runtime::sometimes!("buckets: a row is sent after a concurrent write");
                batch.push(table, bucket, key.as_slice(), row);
            }
        }
    }
}

/// Returns a reader of the newest rows of `table`, if it is cold.
fn cold_reader(store: &Store, table: TableId) -> Option<ColdReader<'_>> {
    let reader = store.cold_reader(table, Timestamp::MAX, Access::Background)?;
    Some(reader.expect("the newest rows are never too old"))
}

/// The rows that a scan reads.
struct ScanSource<'a> {
    store: &'a Store,
    buckets: &'a BTreeSet<BucketId>,
    changes: &'a ChangeTracker,
    rows_max: usize,
}

impl ScanSource<'_> {
    /// Adds the rows of `table` that follow `from` to `batch` until that is full, and returns the
    /// new position. Skips the rows in the backlog, so that it overtakes writers that append rows.
    fn scan(&self, table: TableId, from: &ScanProgress, batch: &mut RowBatch) -> ScanProgress {
        let ScanSource { store, buckets, rows_max, .. } = *self;
        let (Some(first), Some(last)) = (buckets.first(), buckets.last()) else {
            return ScanProgress::Done;
        };
        let (first, after) = match from {
            ScanProgress::After(bucket, key) => (*bucket, key.as_slice()),
            _ => (*first, &[][..]),
        };
        let stored = store.buckets_from(table, first).take_while(|bucket| bucket <= last);
        for bucket in stored.filter(|bucket| buckets.contains(bucket)) {
            // No key is empty, so the empty key stands for the start of a bucket.
            let after = if bucket == first { after } else { &[] };
            let range = (Bound::Excluded(after), Bound::Unbounded);
            let mut examined = Key::new(after);
            if let Some(cold) = cold_reader(store, table) {
                let plan = ScanPlan { read_ahead: READ_AHEAD_BLOCKS, ..ScanPlan::default() };
                for entry in cold.scan(bucket, range, plan) {
                    match entry {
                        Ok(entry) => {
                            self.add(
                                (table, bucket, entry.key.clone()),
                                entry.seen.row.as_deref(),
                                batch,
                            );
                            examined = entry.key;
                        }
                        Err(wait) => batch.wait = Some(wait),
                    }
                    if batch.is_full(rows_max) {
                        break;
                    }
                }
            } else {
                for (key, seen) in store.scan(table, bucket, range, Timestamp::MAX) {
                    examined = key.to_key();
                    self.add((table, bucket, examined.clone()), seen.row, batch);
                    if batch.is_full(rows_max) {
                        break;
                    }
                }
            }
            if batch.is_full(rows_max) {
                return ScanProgress::After(bucket, examined.as_slice().to_vec());
            }
        }
        ScanProgress::Done
    }

    /// Examines the scanned key at `location`, whose newest version is `row`.
    fn add(&self, location: (TableId, BucketId, Key), row: Option<&[u8]>, batch: &mut RowBatch) {
        batch.examined += 1;
        if row.is_some() && !self.changes.contains(&location) {
            batch.push(location.0, location.1, location.2.as_slice(), row);
        }
    }
}
