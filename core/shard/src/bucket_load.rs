//! An estimate of the recent accesses to each bucket, for finding hot spots.
//!
//! Only about one access in [`SAMPLE_INTERVAL`] is recorded, so the others cost a decrement. The
//! gaps between samples vary, because a fixed one would always hit the same step of a repeated
//! transaction. A rate covers the current and the previous [`WINDOW`].

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{BucketId, TableId};
use basalt_cluster::statistics::BucketRates;
use basalt_runtime::Mono;
use basalt_types::RowWrite;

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
    examined: Cell<u64>,
}

impl BucketLoad {
    /// Returns the exact number of keys that scans and lookups other than point queries have
    /// examined.
    pub fn examined(&self) -> u64 {
        self.examined.get()
    }

    #[inline]
    pub fn count_examined(&self, keys: usize) {
        self.examined.set(self.examined.get().wrapping_add(keys as u64));
    }

    #[inline]
    pub fn record_read(&self, table: TableId, bucket: BucketId) {
        match self.skipped_reads.get().checked_sub(1) {
            Some(left) => self.skipped_reads.set(left),
            None => {
                self.count(table, bucket, |counts| counts.reads += SAMPLE_INTERVAL);
                self.skipped_reads.set(self.next_gap());
            }
        }
    }

    pub fn record_writes(&mut self, mut writes: &[RowWrite]) {
        while let Some(write) = writes.get(self.skipped_writes) {
            self.count(write.table, write.bucket, |counts| counts.writes += SAMPLE_INTERVAL);
            writes = &writes[self.skipped_writes + 1..];
            self.skipped_writes = self.next_gap();
        }
        self.skipped_writes -= writes.len();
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

    /// Starts a new window if the current one is over at `now`.
    pub fn advance(&mut self, now: Mono) {
        let (_, start) = *self.starts.get_or_insert((now, now));
        if now.since(start) >= WINDOW {
            self.previous = self.current.take();
            self.starts = Some((start, now));
        }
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
