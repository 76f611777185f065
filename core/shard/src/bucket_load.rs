//! An estimate of the recent accesses to each bucket, for finding hot spots, and the counts of the
//! scans of each table and index.
//!
//! Only about one access in [`SAMPLE_INTERVAL`] is recorded, so the others cost a decrement. The
//! gaps between samples vary, because a fixed one would always hit the same step of a repeated
//! transaction. A rate covers the current and the previous [`WINDOW`].

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{BucketId, TableId};
use basalt_cluster::activity::{ScanCounters, ScansByPath};
use basalt_cluster::load::{AccessCounts, LoadWindow};
use basalt_cluster::statistics::BucketRates;
use basalt_exec::{ScanRequest, ScanSource};
use basalt_runtime::Mono;
use basalt_storage::Store;
use basalt_types::RowWrite;
use basalt_types::schema::TableDef;

/// The mean number of reads, or of written rows, per sample.
const SAMPLE_INTERVAL: u64 = 32;
const WINDOW: Duration = Duration::from_secs(30);
/// The number of buckets in a window at which the less busy half is forgotten.
const TRACKED_MAX: usize = 1_024;

/// The estimated number of accesses in one window, in the fields of the rates.
type Counts = BTreeMap<(TableId, BucketId), BucketRates>;

/// The sampled accesses to the buckets of one replica.
#[derive(Debug, Default)]
pub struct BucketLoad {
    /// The number of reads to skip before the next sample.
    skipped_reads: Cell<usize>,
    skipped_writes: usize,
    /// The number of samples so far, from which the next gap is derived.
    samples: Cell<u64>,
    current: RefCell<Counts>,
    previous: Counts,
    /// The starts of the previous and the current window, or `None` before the first.
    starts: Option<(Mono, Mono)>,
    /// The accesses since [`BucketLoad::take_accesses`], whatever their table.
    accesses: RefCell<AccessCounts>,
    /// The measurement for load balancing.
    pub window: LoadWindow,
    examined: Cell<u64>,
    scanned_buckets: Cell<u64>,
    scans: RefCell<ScansByPath>,
}

impl BucketLoad {
    /// Returns the exact number of keys that scans and lookups have examined.
    pub fn examined(&self) -> u64 {
        self.examined.get()
    }

    /// Returns the number of times that a scan of all buckets in memory has searched one of them.
    pub fn scanned_buckets(&self) -> u64 {
        self.scanned_buckets.get()
    }

    #[inline]
    pub fn count_scanned_bucket(&self) {
        self.scanned_buckets.set(self.scanned_buckets.get().wrapping_add(1));
    }

    #[inline]
    fn count_examined(&self, keys: usize) {
        self.examined.set(self.examined.get().wrapping_add(keys as u64));
    }

    /// Returns the counts of the scans so far. Those of lookups by primary key are sampled.
    /// A read of the hidden table of a global index in `store` counts as a scan of that index.
    pub fn scans(&self, store: &Store) -> ScansByPath {
        let global_index = |hidden: TableId| {
            let table = store.table(store.table(hidden)?.indexed_table()?)?;
            let global = table.global_indexes.iter().find(|global| global.table().id == hidden)?;
            Some((table.id, Some(global.index())))
        };
        let mut scans = ScansByPath::default();
        for (path, counters) in self.scans.borrow().iter() {
            scans.entry(global_index(path.0).unwrap_or(*path)).or_default().add(*counters);
        }
        scans
    }

    /// Counts a batch of the scan `request` that has examined `keys`. `is_first` tells whether the
    /// scan began with it.
    pub fn count_scan(&self, request: &ScanRequest<'_>, is_first: bool, keys: usize) {
        self.count_examined(keys);
        self.add_to_path(
            request,
            ScanCounters { scans: is_first.into(), rows: keys as u64, unfetched: 0 },
        );
    }

    /// Counts `keys` among the examined ones for which the scan `request` has fetched no row.
    pub fn count_unfetched(&self, request: &ScanRequest<'_>, keys: usize) {
        self.add_to_path(
            request,
            ScanCounters { unfetched: keys as u64, ..ScanCounters::default() },
        );
    }

    fn add_to_path(&self, request: &ScanRequest<'_>, counters: ScanCounters) {
        let is_whole = request.range.start.is_empty() && request.range.end.is_none();
        let index = match request.source {
            ScanSource::Index(id) | ScanSource::IndexInBucket(id, _) => Some(id),
            ScanSource::AllBuckets | ScanSource::Bucket(_) if is_whole => None,
            _ => Some(request.table.primary_key_id),
        };
        self.scans.borrow_mut().entry((request.table.id, index)).or_default().add(counters);
    }

    /// Discards the counts of the tables and indexes that `store` no longer has.
    pub fn forget_dropped(&mut self, store: &Store) {
        self.scans.get_mut().retain(|(table, index), _| {
            store.table(*table).is_some_and(|table| {
                let is_known = |id| table.indexes.iter().any(|index| index.id == id);
                index.is_none_or(|id| id == table.primary_key_id || is_known(id))
            })
        });
    }

    /// Records the lookup of one row by its primary key.
    #[inline]
    pub fn record_lookup(&self, table: &TableDef, bucket: BucketId) {
        self.count_examined(1);
        if !self.skips_read() {
            self.sample_lookup(table, bucket);
        }
    }

    #[cold]
    fn sample_lookup(&self, table: &TableDef, bucket: BucketId) {
        self.sample_read(table.id, bucket);
        let counters = ScanCounters { scans: SAMPLE_INTERVAL, rows: SAMPLE_INTERVAL, unfetched: 0 };
        let path = (table.id, Some(table.primary_key_id));
        self.scans.borrow_mut().entry(path).or_default().add(counters);
    }

    /// Records a read of `bucket` other than a [lookup](BucketLoad::record_lookup).
    pub fn record_read(&self, table: TableId, bucket: BucketId) {
        if !self.skips_read() {
            self.sample_read(table, bucket);
        }
    }

    /// Counts a read toward the gap between two samples, or returns false if the gap is over.
    #[inline]
    fn skips_read(&self) -> bool {
        self.skipped_reads.get().checked_sub(1).map(|left| self.skipped_reads.set(left)).is_some()
    }

    fn sample_read(&self, table: TableId, bucket: BucketId) {
        self.count(table, bucket, |counts| counts.reads += SAMPLE_INTERVAL);
        self.count_access(bucket);
        self.skipped_reads.set(self.next_gap());
    }

    pub fn record_writes(&mut self, mut writes: &[RowWrite]) {
        while let Some(write) = writes.get(self.skipped_writes) {
            self.count(write.table, write.bucket, |counts| counts.writes += SAMPLE_INTERVAL);
            self.count_access(write.bucket);
            writes = &writes[self.skipped_writes + 1..];
            self.skipped_writes = self.next_gap();
        }
        self.skipped_writes -= writes.len();
    }

    fn count_access(&self, bucket: BucketId) {
        *self.accesses.borrow_mut().entry(bucket).or_default() += SAMPLE_INTERVAL;
    }

    /// Returns the estimated reads and writes of each bucket since the previous call.
    pub fn take_accesses(&mut self) -> AccessCounts {
        self.accesses.take()
    }

    /// Records a wait for a row lock. Waits are not sampled.
    pub fn record_lock_wait(&self, table: TableId, bucket: BucketId) {
        self.count(table, bucket, |counts| counts.lock_waits += 1);
    }

    /// Returns the number of accesses to skip, whose mean is one less than the sample interval.
    fn next_gap(&self) -> usize {
        self.samples.set(self.samples.get() + 1);
        let hash = xxhash_rust::xxh3::xxh3_64(&self.samples.get().to_le_bytes());
        (hash % (2 * SAMPLE_INTERVAL - 1)) as usize
    }

    fn count(&self, table: TableId, bucket: BucketId, add: fn(&mut BucketRates)) {
        let current = &mut *self.current.borrow_mut();
        if current.len() >= TRACKED_MAX {
            *current = busiest(std::mem::take(current), TRACKED_MAX / 2).collect();
        }
        add(current.entry((table, bucket)).or_default());
    }

    /// Starts a new window if the current one is over at `now`, and returns whether it was.
    pub fn advance(&mut self, now: Mono) -> bool {
        let (_, start) = *self.starts.get_or_insert((now, now));
        let is_over = now.since(start) >= WINDOW;
        if is_over {
            self.previous = self.current.take();
            self.starts = Some((start, now));
        }
        is_over
    }

    /// Returns the rates of the `count` busiest buckets at `now`.
    pub fn rates(&self, now: Mono, count: usize) -> Counts {
        let mut all = self.previous.clone();
        self.current.borrow().iter().for_each(|(key, more)| all.entry(*key).or_default().add(more));
        let elapsed = now.since(self.starts.map_or(now, |(start, _)| start));
        let elapsed_ms = (elapsed.as_millis() as u64).max(1_000);
        let rate = |accesses: u64| accesses * 60_000 / elapsed_ms;
        let rates = busiest(all, count).map(|(key, BucketRates { reads, writes, lock_waits })| {
            let (reads, writes, lock_waits) = (rate(reads), rate(writes), rate(lock_waits));
            (key, BucketRates { reads, writes, lock_waits })
        });
        rates.collect()
    }
}

fn busiest(all: Counts, count: usize) -> impl Iterator<Item = ((TableId, BucketId), BucketRates)> {
    let mut all: Vec<_> = all.into_iter().collect();
    if all.len() > count {
        all.select_nth_unstable_by_key(count, |(key, counts)| (Reverse(counts.total()), *key));
    }
    all.into_iter().take(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_bucket_is_found_among_many_and_forgotten_when_it_cools() {
        let (table, hot) = (TableId(16_384), BucketId(2_999));
        let write = |bucket| RowWrite { table, bucket, key: Default::default(), row: None };
        let mut load = BucketLoad::default();
        load.advance(Mono(0));
        for k in 0..60_000 {
            load.record_read(table, hot);
            load.record_read(table, BucketId(k % 2_900));
            load.record_writes(&[write(BucketId(k % 2_900)), write(hot), write(hot)]);
        }
        assert!(load.current.borrow().len() <= TRACKED_MAX);
        load.advance(Mono(0) + WINDOW);
        let rates = load.rates(Mono(0) + WINDOW, 1)[&(table, hot)];
        assert!((110_000..130_000).contains(&rates.reads), "{rates:?}");
        assert!((220_000..260_000).contains(&rates.writes), "{rates:?}");
        load.advance(Mono(0) + 2 * WINDOW);
        assert!(load.rates(Mono(0) + 2 * WINDOW, 1).is_empty());
    }
}
