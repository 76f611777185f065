//! Garbage collection: the pins that protect row versions, and the incremental freeing of obsolete
//! versions and dropped objects.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use basalt_base::{TableId, Timestamp};
use basalt_runtime::WorkKind;

use super::{GcPin, PendingFree, Store, WrittenKey};
use crate::dropped_buckets::DroppedBuckets;
use crate::table::Table;
use crate::version::AsOf;

/// The number of writes from which the size of old versions is estimated.
const SAMPLED_WRITES: usize = 32;

impl Store {
    /// Protects the versions visible at `at` from garbage collection while the returned pin lives.
    pub fn pin(&mut self, at: AsOf) -> GcPin {
        let at = Rc::new(at);
        self.pins.push(Rc::downgrade(&at));
        GcPin(at)
    }

    /// Protects the versions visible at `at` from garbage collection while the returned pin lives,
    /// and also keeps all current tables from being freed if they are dropped in that time.
    pub fn pin_tables(&mut self, at: AsOf) -> GcPin {
        let pin = self.pin(at);
        self.scans.retain(|(_, scan)| scan.strong_count() > 0);
        self.scans.push((self.table_changes, Rc::downgrade(&pin.0)));
        pin
    }

    /// Registers and returns a container that retains each bucket dropped from the current tables,
    /// so that a snapshot scan can still read those rows.
    pub(crate) fn retain_dropped_buckets(&mut self) -> Rc<RefCell<DroppedBuckets>> {
        let numbers = self.tables.values().map(Table::storage_id);
        let retained = Rc::new(RefCell::new(DroppedBuckets::for_tables(numbers)));
        self.dropped_buckets.retain(|retained| retained.strong_count() > 0);
        self.dropped_buckets.push(Rc::downgrade(&retained));
        retained
    }

    /// Revokes the pins of the readers whose snapshots precede `at`, so that their row versions can
    /// be freed. Each reader must check [`Store::owns_pin`] before it reads on.
    pub fn revoke_readers_before(&mut self, at: Timestamp) {
        let scans = &self.scans;
        self.pins.retain(|pin| {
            pin.upgrade().is_none_or(|held| held.ts >= at)
                || scans.iter().any(|(_, scan)| scan.ptr_eq(pin))
        });
    }

    /// Returns whether `pin` was created by this store, and has not been revoked.
    pub fn owns_pin(&self, pin: &GcPin) -> bool {
        self.pins.iter().any(|known| pin.is(known))
    }

    /// Returns the snapshot timestamps of the readers that hold a pin, other than snapshot scans.
    pub(crate) fn reader_timestamps(&self) -> impl Iterator<Item = Timestamp> {
        let is_reader = |pin: &&Weak<AsOf>| !self.scans.iter().any(|(_, scan)| scan.ptr_eq(pin));
        self.pins.iter().filter(is_reader).filter_map(Weak::upgrade).map(|at| at.ts)
    }

    /// Returns the number of live pins.
    pub fn pins(&self) -> usize {
        self.pins.iter().filter(|pin| pin.strong_count() > 0).count()
    }

    /// Returns whether a snapshot scan holds a pin.
    pub fn has_snapshot_scans(&self) -> bool {
        self.scans.iter().any(|(_, scan)| scan.strong_count() > 0)
    }

    /// Returns whether a dropped object, or a row that a large transaction has replaced, is not
    /// freed.
    pub fn retains_replaced_rows(&self) -> bool {
        !self.pending_free.is_empty() || self.large_writes.iter().any(|of| !of.keys.is_empty())
    }

    /// Returns whether the history of written keys must be kept for read validation
    /// ([`Store::written_after`]). This is the case while any pin other than a snapshot scan's
    /// exists.
    pub(crate) fn tracks_write_history(&self) -> bool {
        self.pins.len() > self.scans.len()
    }

    /// Estimates the bytes of old versions that one write leaves behind, from the latest writes.
    pub fn garbage_bytes_per_write(&self) -> u64 {
        let small = self.superseded.iter().rev();
        let large = self.large_writes.iter().rev().flat_map(|write| write.keys.iter());
        let large_count: usize = self.large_writes.iter().map(|write| write.keys.len()).sum();
        let bytes = self.estimate_garbage(small, self.superseded.len())
            + self.estimate_garbage(large, large_count);
        bytes / (self.superseded.len() + large_count).max(1) as u64
    }

    /// Estimates the bytes of the old versions of `count` written `keys` from the first of them.
    fn estimate_garbage<'a>(
        &self,
        keys: impl Iterator<Item = &'a WrittenKey>,
        count: usize,
    ) -> u64 {
        let row_bytes = |written: &WrittenKey| {
            let chain = self.chain(written.table, written.bucket, written.key.as_slice())?;
            chain.newest.row.filter(|_| written.needs_gc).map(|row| row.len() as u64)
        };
        let sampled: u64 = keys.take(SAMPLED_WRITES).filter_map(row_bytes).sum();
        sampled * count as u64 / count.clamp(1, SAMPLED_WRITES) as u64
    }

    /// Returns the number of keys queued for garbage collection.
    pub fn superseded(&self) -> usize {
        let large = self.large_writes.iter().map(|write| write.keys.len());
        self.superseded.len()
            + self.superseded_cold.len()
            + self.reingested.len()
            + large.sum::<usize>()
    }

    /// Frees up to `budget` rows' versions that neither a pin nor a reader at or after `watermark`
    /// needs, then dropped objects. Returns `true` if the budget ran out, so more garbage may
    /// remain.
    pub fn gc(&mut self, watermark: Timestamp, budget: usize) -> bool {
        let is_clean = self.superseded() == 0 && self.large_writes.is_empty();
        if self.pins.is_empty() && is_clean && self.pending_free.is_empty() {
            return false;
        }
        self.changes.forget_dropped_trackers();
        let limit = AsOf { ts: watermark, log_index: self.committed };
        self.pins.retain(|pin| pin.strong_count() > 0);
        self.scans.retain(|(_, scan)| scan.strong_count() > 0);
        let held = self.pins.iter().filter_map(Weak::upgrade);
        let horizon = held.fold(limit, |at, pin| at.min(*pin));
        let (mut left, mut run) = (budget, Vec::<WrittenKey>::new());
        while left > 0
            && let Some(written_key) = self.next_collectable(horizon)
        {
            if run.last().is_some_and(|last| !last.precedes(&written_key)) {
                self.collect(&run, horizon);
                run.clear();
            }
            run.push(written_key);
            left -= 1;
        }
        self.collect(&run, horizon);
        if self.superseded() == 0 {
            self.replaced.clear();
        }
        while left > 0
            && let Some(at) =
                self.pending_free.iter().position(|pending_object| !pending_object.is_needed())
        {
            left -= self.sweep_pending(at, left).max(1);
        }
        self.work.add(WorkKind::Free, budget - left);
        left == 0
    }

    /// Takes a key that was written at or before `horizon` from the garbage collection queues.
    fn next_collectable(&mut self, horizon: AsOf) -> Option<WrittenKey> {
        let is_collectable =
            |t: &WrittenKey| t.ts <= horizon.ts && t.log_index <= horizon.log_index;
        let is_released = |t: &WrittenKey| is_collectable(t) || self.is_flushed(t);
        if self.superseded.front().is_some_and(is_collectable) {
            self.superseded.pop_front()
        } else if self.reingested.front().is_some_and(is_collectable) {
            self.reingested.pop_front()
        } else if self.superseded_cold.front().is_some_and(is_released) {
            self.superseded_cold.pop_front()
        } else {
            self.next_of_large_write(horizon)
        }
    }

    /// Frees the versions of the keys in a sorted `run` that no reader at or after `horizon` can
    /// see.
    #[inline(always)]
    fn collect(&mut self, run: &[WrittenKey], horizon: AsOf) {
        let Some(&WrittenKey { table, bucket, .. }) = run.first() else { return };
        self.queued_bytes -= run.iter().map(WrittenKey::bytes).sum::<u64>();
        self.readable_from = self.readable_from.max(horizon.ts);
        let table = self.replaced.get(&table).copied().unwrap_or(table);
        if !run.iter().any(|written| written.needs_gc) && !self.is_cold(table) {
            return;
        }
        let keys = run.iter().map(|written| written.key.as_slice());
        self.change_with_log(table, |table, log| match run {
            [only] => table.prune(bucket, only.key.as_slice(), horizon, log),
            _ => table.prune_run(bucket, &keys.collect::<Vec<_>>(), horizon, log),
        });
    }

    /// Returns whether the write of a cold row has left the write buffer, or is about to.
    fn is_flushed(&self, written: &WrittenKey) -> bool {
        self.has_flushed(written.table, written.ts)
            || self.chain(written.table, written.bucket, written.key.as_slice()).is_none()
    }

    /// Returns whether `table` is cold and its files have the writes up to the timestamp `at`.
    fn has_flushed(&self, table: TableId, at: Timestamp) -> bool {
        let cold = self.tables.get(&table).and_then(|table| table.cold.as_ref());
        cold.is_some_and(|cold| cold.flushed().ts >= at)
    }

    /// Pops the next key of a large transaction that committed at or before `horizon`, or whose
    /// rows have all been flushed.
    fn next_of_large_write(&mut self, horizon: AsOf) -> Option<WrittenKey> {
        loop {
            let candidates = if self.has_cold_tables() { usize::MAX } else { 1 };
            let at = self.large_writes.iter().take(candidates).position(|write| {
                horizon.includes(write.commit)
                    || write.tables.iter().all(|table| self.has_flushed(*table, write.commit.ts))
            })?;
            if let Some(written_key) = self.large_writes[at].keys.pop_front() {
                return Some(written_key);
            }
            self.large_writes.remove(at);
        }
    }

    /// Frees up to `budget` rows of the dropped object at queue position `at`, and returns how
    /// many.
    fn sweep_pending(&mut self, at: usize, budget: usize) -> usize {
        let Some(mut pending_object) = self.pending_free.remove(at) else { return 0 };
        let before = pending_object.bytes();
        let swept = match &mut pending_object {
            PendingFree::Table(dropped) => dropped.table.sweep(budget),
            PendingFree::Replaced(table) => table.sweep(budget),
            PendingFree::Index(index) => index.sweep(budget),
            PendingFree::Bucket { table, rows } => {
                let sweep = |table: &mut Table| table.sweep_detached(rows, budget);
                let swept = table.and_then(|id| self.change(id, sweep));
                swept.unwrap_or_else(|| rows.sweep(budget))
            }
        };
        self.held_bytes -= before;
        if swept == budget {
            self.held_bytes += pending_object.bytes();
            self.pending_free.insert(at, pending_object);
        }
        swept
    }

    /// Returns whether indexes may still have entries for dropped buckets.
    pub(crate) fn has_dropped_buckets(&self) -> bool {
        self.pending_free.iter().any(|pending_object| {
            matches!(pending_object, PendingFree::Bucket { table: Some(_), .. })
        })
    }

    /// Returns the number of dropped objects that are not completely freed.
    pub fn pending_free(&self) -> usize {
        self.pending_free.len()
    }
}
