//! The sampling of one table on the local replica, in time slices.
//!
//! A row is in the sample if the hash of its key is below a threshold, so the same rows give the
//! same statistics. The scan reads the newest versions and holds no snapshot.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use basalt_base::codec::Writer;
use basalt_base::{BucketId, SqlResult, TableId, Timestamp, Wire};
use basalt_catalog::statistics::{ColumnSample, TableSample};
use basalt_catalog::term_statistics::TermCounter;
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_plan::layout_of;
use basalt_shard::ShardReplica;
use basalt_storage::cold::{ColdWait, ScanPlan};
use basalt_storage::lsm::{Access, Pins};
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::{Datum, RowLayout, RowRef};
use xxhash_rust::xxh3::xxh3_64;

use crate::context::state::InstanceHandle;
use crate::services::wait;

const SAMPLE_ROWS: u64 = 10_000;
/// The size in bytes above which a sampled value is not decoded.
const DECODED_BYTES_MAX: usize = 32 << 10;
/// The number of values in a sample, which bounds its memory for a wide table.
const SAMPLE_VALUES_MAX: u64 = 200_000;
/// The same for a sample that is sent to another instance, which must fit in one message.
const SENT_VALUES_MAX: u64 = 60_000;
/// The number of rows above which only some buckets are read, but at least [`BUCKETS_MIN`].
const SCANNED_ROWS_MAX: u64 = 500_000;
/// The same for a table that is distributed by its whole primary key. Each of its buckets is a
/// random sample, so more would only make the number of rows exact.
const SCANNED_RANDOM_ROWS_MAX: u64 = 125_000;
const BUCKETS_MIN: u64 = 100;
/// The same for a table whose buckets are random samples. A table in a home has only 64.
const RANDOM_BUCKETS_MIN: u64 = 4;
const READ_AHEAD_BLOCKS: usize = 16;
/// The number of key prefixes of one table that have statistics.
const PREFIXES_MAX: usize = 16;

/// The sample of a table so far.
struct Sampler {
    table: TableRef,
    layout: Arc<RowLayout>,
    /// The stride of the [scan](scan_buckets).
    stride: u64,
    /// The ratio of all local buckets with rows to those that the scan reads.
    scale: f64,
    /// The highest hash of a sampled key.
    threshold: u64,
    /// The intended limit for the number of sampled values.
    values_max: u64,
    scanned_rows: u64,
    sampled_rows: u64,
    columns: Vec<ColumnSample>,
    /// The counter of each column, or none while the cluster's format lacks term statistics.
    terms: Vec<TermCounter>,
    /// The hashes of the sampled values of each key prefix.
    prefixes: BTreeMap<Vec<ColumnIndex>, Vec<u64>>,
}

/// The state of a scan of some buckets.
struct BucketScan<'a> {
    table: &'a TableRef,
    stride: u64,
    /// The bucket and key after which the scan continues. No key is empty.
    position: (BucketId, Vec<u8>),
}

/// A function that examines a key and its newest version, and returns the cost of that in rows.
pub type RowVisitor<'a> = dyn FnMut(&[u8], Option<&[u8]>) -> usize + 'a;

/// The reason that a slice of the scan has ended.
enum Pause {
    SliceSpent,
    Disk(ColdWait),
    Done,
}

/// The part of a table's sample that a replica provides.
#[derive(Clone, Copy)]
pub enum SampleScope {
    Whole,
    /// Its share, if all replica sets together have this many keys.
    Share {
        total_keys: u64,
    },
}

/// Samples the local rows of the table `id`. Returns `None` if this replica does not store any, if
/// the table is altered meanwhile, or if a disk read fails.
pub async fn sample_table(
    instance: &InstanceHandle,
    id: TableId,
    scope: SampleScope,
) -> Option<TableSample> {
    let (mut sampler, buckets) = {
        let state = instance.borrow();
        let ShardReplica { store, ledger, .. } = state.replicas.shard.as_ref()?;
        let table = store.table(id).filter(|table| state.replicas.scale_of(table).is_some())?;
        let used: Vec<BucketId> =
            store.buckets_from(id, BucketId(0)).filter(|bucket| ledger.owns(*bucket)).collect();
        let mut sampler = Sampler::new(table.clone(), store.table_keys(id), &used, scope);
        sampler.terms.extend(table.columns.iter().map(|column| TermCounter::new(column.ty)));
        (sampler, if table.is_global() { 1 } else { ledger.owned_count(table.buckets()) as u64 })
    };
    let (table, stride) = (sampler.table.clone(), sampler.stride);
    scan_buckets(instance, &table, stride, &mut |key, row| sampler.add(key, row)).await?;
    let Sampler { scanned_rows, scale, mut columns, terms, prefixes, .. } = sampler;
    for (column, counter) in columns.iter_mut().zip(terms) {
        column.terms = counter.finish();
    }
    let (rows, prefixes) =
        ((scanned_rows as f64 * scale).round() as u64, prefixes.into_values().collect());
    Some(TableSample { version: table.version, buckets, rows, scanned_rows, columns, prefixes })
}

/// Passes each key of `table` to `visit`, in the local buckets whose ID is a multiple of `stride`.
/// Returns `None` if the replica has another version of the table, or if a disk read fails.
pub async fn scan_buckets(
    instance: &InstanceHandle,
    table: &TableRef,
    stride: u64,
    visit: &mut RowVisitor<'_>,
) -> Option<()> {
    let mut scan = BucketScan { table, stride, position: (BucketId(0), Vec::new()) };
    let mut pins = Pins::default();
    loop {
        wait::next_turn(instance).await;
        let before = scan.position.clone();
        let pause = scan.advance(instance.borrow().replicas.shard.as_ref()?, visit)?;
        // The next row can need a block of every file at once. With a small cache, the loads would
        // evict each other unless all are kept until the scan has moved on.
        if scan.position != before {
            pins = Pins::default();
        }
        match pause {
            Pause::SliceSpent => {}
            Pause::Disk(reads) => {
                pins.absorb(crate::persistence::cold::read::load(instance, reads).await.ok()?)
            }
            Pause::Done => return Some(()),
        }
    }
}

impl BucketScan<'_> {
    /// Scans for one time slice. Returns `None` if the table has been altered or dropped.
    fn advance(&mut self, shard: &ShardReplica, visit: &mut RowVisitor<'_>) -> Option<Pause> {
        let (store, id, stride) = (&shard.store, self.table.id, self.stride);
        store.table(id).filter(|table| table.version == self.table.version)?;
        let cold = store.cold_reader(id, Timestamp::MAX, Access::Background).transpose().ok()?;
        let is_read =
            |bucket: &BucketId| u64::from(bucket.0) % stride == 0 && shard.ledger.owns(*bucket);
        let (first, after) = self.position.clone();
        let mut budget = SLICE_ROWS;
        // Returns whether any budget is left.
        let mut add = |bucket: BucketId, key: &[u8], row: Option<&[u8]>| {
            self.position.0 = bucket;
            key.clone_into(&mut self.position.1);
            budget = budget.saturating_sub(visit(key, row));
            budget > 0
        };
        for bucket in store.buckets_from(id, first).filter(is_read) {
            let after = if bucket == first { &after[..] } else { &[] };
            let range = (Bound::Excluded(after), Bound::Unbounded);
            if let Some(cold) = cold {
                let plan = ScanPlan { read_ahead: READ_AHEAD_BLOCKS, ..ScanPlan::default() };
                for entry in cold.scan(bucket, range, plan) {
                    let entry = match entry {
                        Ok(entry) => entry,
                        Err(reads) => {
                            if self.position.0 != bucket {
                                self.position = (bucket, Vec::new());
                            }
                            return Some(Pause::Disk(reads));
                        }
                    };
                    if !add(bucket, entry.key.as_slice(), entry.seen.row.as_deref()) {
                        return Some(Pause::SliceSpent);
                    }
                }
                continue;
            }
            for (key, seen) in store.scan(id, bucket, range, Timestamp::MAX) {
                if !add(bucket, key.to_key().as_slice(), seen.row) {
                    return Some(Pause::SliceSpent);
                }
            }
        }
        Some(Pause::Done)
    }
}

/// Returns the leading parts with several columns of the keys of `table`.
pub(super) fn key_prefixes(table: &TableRef) -> impl Iterator<Item = Vec<ColumnIndex>> {
    let indexes = table.indexes.iter().filter(|index| index.is_tree());
    let indexes =
        indexes.map(|index| index.declared_columns().iter().map(|key| key.column).collect());
    let keys = std::iter::once(table.primary_key.to_vec()).chain(indexes);
    keys.flat_map(|key| (2..=key.len()).map(move |end| key[..end].to_vec())).take(PREFIXES_MAX)
}

impl Sampler {
    /// Creates a sampler for `table`, which has `keys` rows in these `buckets` of this replica.
    fn new(table: TableRef, keys: u64, buckets: &[BucketId], scope: SampleScope) -> Sampler {
        let (total_keys, values_max) = match scope {
            SampleScope::Whole => (keys, SAMPLE_VALUES_MAX),
            SampleScope::Share { total_keys } => (total_keys.max(keys), SENT_VALUES_MAX),
        };
        let is_random = table.distribution_columns().len() == table.primary_key.len();
        let (scanned_max, buckets_min) = match is_random {
            true => (SCANNED_RANDOM_ROWS_MAX, RANDOM_BUCKETS_MIN),
            false => (SCANNED_ROWS_MAX, BUCKETS_MIN),
        };
        let stride = keys.div_ceil(scanned_max).min(buckets.len() as u64 / buckets_min).max(1);
        let read = buckets.iter().filter(|bucket| u64::from(bucket.0) % stride == 0).count();
        // Migrations can leave a replica set without any bucket that the stride selects.
        let (stride, scale) =
            if read == 0 { (1, 1.0) } else { (stride, buckets.len() as f64 / read as f64) };
        let wanted = SAMPLE_ROWS.min(values_max / table.columns.len().max(1) as u64);
        Sampler {
            layout: layout_of(&table),
            stride,
            scale,
            values_max,
            threshold: (u64::MAX / (total_keys / stride).max(1)).saturating_mul(wanted + 1),
            scanned_rows: 0,
            sampled_rows: 0,
            columns: table.columns.iter().map(|_| ColumnSample::default()).collect(),
            terms: Vec::new(),
            prefixes: key_prefixes(&table).map(|key| (key, Vec::new())).collect(),
            table,
        }
    }

    /// Examines a key whose newest version is `row`, and returns the cost of that in rows.
    fn add(&mut self, key: &[u8], row: Option<&[u8]>) -> usize {
        self.scanned_rows += u64::from(row.is_some());
        let mut cost = 1;
        // The table can grow during the scan.
        let has_room = self.sampled_rows * self.columns.len() as u64 <= 2 * self.values_max;
        if let Some(row) = row.filter(|_| has_room && xxh3_64(key) <= self.threshold)
            && let Ok(row) = RowRef::new(&self.layout, row)
            && let Ok(values) = decode_small_values(row)
        {
            let skipped: usize = (0..row.len()).filter_map(|at| size_if_large(row, at)).sum();
            cost += values.len() + row.size().saturating_sub(skipped) / 1_024;
            self.sampled_rows += 1;
            for (key, hashes) in &mut self.prefixes {
                let mut encoded = Writer::new();
                key.iter().for_each(|at| values[usize::from(*at)].write(&mut encoded));
                hashes.push(xxh3_64(&encoded.into_vec()));
                cost += key.len();
            }
            for (counter, value) in self.terms.iter_mut().zip(&values) {
                cost += counter.add(value);
            }
            for (at, (sample, value)) in self.columns.iter_mut().zip(values).enumerate() {
                match size_if_large(row, at) {
                    Some(bytes) => sample.add_size(bytes),
                    None => sample.add(self.table.columns[at].ty, value),
                }
            }
        }
        cost
    }
}

/// Returns the size of the column `at` of `row`, if it is so large that statistics use nothing else.
fn size_if_large(row: RowRef<'_>, at: usize) -> Option<usize> {
    let value = if row.has_bytes(at) { row.raw(at).ok()? } else { None };
    value.map(<[u8]>::len).filter(|bytes| *bytes > DECODED_BYTES_MAX)
}

/// Decodes `row`, with NULL in place of its [large](size_if_large) values.
fn decode_small_values(row: RowRef<'_>) -> SqlResult<Vec<Datum>> {
    let value = |at| if size_if_large(row, at).is_some() { Ok(Datum::Null) } else { row.datum(at) };
    (0..row.len()).map(value).collect()
}
