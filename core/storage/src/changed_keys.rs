//! Tracks the keys that are written in some buckets, or in one table, while those are being copied.
//!
//! A copy scans the newest rows in many turns and therefore misses later writes to the keys that it
//! has passed. The store records each written key once, and the copy sends that key's newest
//! version again. The memory needed depends on the number of distinct keys, not on the number of
//! writes, and no old row versions are retained.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::{Rc, Weak};

use basalt_base::{BucketId, TableId};

use crate::inline_key::Key;

/// The table, bucket and primary key of a written row.
pub type ChangedKey = (TableId, BucketId, Key);

/// The rows whose writes a [`ChangeTracker`] records.
#[derive(Debug, Default)]
pub enum TrackedRows {
    #[default]
    None,
    /// The rows of all tables in these buckets.
    Buckets(BTreeSet<BucketId>),
    Table(TableId),
}

#[derive(Debug, Default)]
struct ChangedKeys {
    rows: TrackedRows,
    /// Each key with the size in bytes of its latest write.
    keys: BTreeMap<ChangedKey, usize>,
    /// The sum of the sizes in `keys`.
    row_bytes: usize,
    /// The memory that `keys` uses, in bytes.
    memory: u64,
    /// The tables whose written keys were too many to record.
    replaced: BTreeSet<TableId>,
}

/// Returns the approximate memory that a recorded key uses. B-tree nodes are about half full.
fn memory_of(key: &Key) -> u64 {
    2 * size_of::<(ChangedKey, usize)>() as u64 + key.heap_bytes()
}

impl ChangedKeys {
    fn tracks(&self, table: TableId, bucket: BucketId) -> bool {
        match &self.rows {
            TrackedRows::None => false,
            TrackedRows::Buckets(buckets) => {
                buckets.contains(&bucket) && !basalt_runtime::canary!(SkipCatchUp)
            }
            TrackedRows::Table(tracked) => {
                *tracked == table && !basalt_runtime::canary!(SkipRewriteCatchUp)
            }
        }
    }

    /// Records that the latest write to `key` has `bytes`.
    fn insert(&mut self, key: ChangedKey, bytes: usize) {
        let memory = memory_of(&key.2);
        self.row_bytes += bytes;
        match self.keys.insert(key, bytes) {
            Some(replaced) => self.row_bytes -= replaced,
            None => self.memory += memory,
        }
    }
}

/// The written keys that a copy has yet to send. Clones share their keys, and the store stops
/// recording when the last one is dropped.
#[derive(Clone, Debug)]
pub struct ChangeTracker(Rc<RefCell<ChangedKeys>>);

impl ChangeTracker {
    /// Returns the number of recorded keys.
    pub fn rows(&self) -> usize {
        self.0.borrow().keys.len()
    }

    /// Returns the approximate total size of the recorded rows in bytes.
    pub fn bytes(&self) -> usize {
        self.0.borrow().row_bytes
    }

    /// Returns whether `key` is recorded.
    pub fn contains(&self, key: &ChangedKey) -> bool {
        self.0.borrow().keys.contains_key(key)
    }

    /// Returns the first recorded key of a table that `is_wanted` accepts.
    pub fn first(&self, is_wanted: impl Fn(TableId) -> bool) -> Option<ChangedKey> {
        let changed = &*self.0.borrow();
        let mut key = changed.keys.first_key_value()?.0;
        while !is_wanted(key.0) {
            let next_table = (TableId(key.0.0.checked_add(1)?), BucketId(0), Key::new(&[]));
            key = changed.keys.range(next_table..).next()?.0;
        }
        Some(key.clone())
    }

    /// Returns up to `count` recorded keys that follow `after`, or the first ones for `None`.
    pub fn keys_after(&self, after: Option<ChangedKey>, count: usize) -> Vec<ChangedKey> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let changed = self.0.borrow();
        let later = changed.keys.range((start, Bound::Unbounded));
        later.take(count).map(|(key, _)| key.clone()).collect()
    }

    /// Removes and returns the first recorded key of a table that `is_wanted` accepts.
    pub fn pop(&self, is_wanted: impl Fn(TableId) -> bool) -> Option<ChangedKey> {
        let key = self.first(is_wanted)?;
        let changed = &mut *self.0.borrow_mut();
        changed.row_bytes -= changed.keys.remove(&key)?;
        changed.memory -= memory_of(&key.2);
        Some(key)
    }

    /// Returns whether any table has been written without its keys being recorded.
    pub fn has_replaced_tables(&self) -> bool {
        !self.0.borrow().replaced.is_empty()
    }

    /// Takes those tables, which must be copied again.
    pub fn take_replaced_tables(&self) -> BTreeSet<TableId> {
        std::mem::take(&mut self.0.borrow_mut().replaced)
    }

    /// Stops recording unless the tracker has a clone, and keeps the recorded keys.
    pub fn stop(&self) {
        if Rc::strong_count(&self.0) == 1 {
            self.0.borrow_mut().rows = TrackedRows::None;
        }
    }

    /// Stops recording, and frees up to `budget` keys. Returns whether any remain.
    pub fn free(&self, budget: usize) -> bool {
        self.stop();
        (0..budget).all(|_| self.pop(|_| true).is_some())
    }
}

/// The store's end of the [`ChangeTracker`]s. It records nothing while there is none.
#[derive(Debug, Default)]
pub(crate) struct ChangeRecorder(Vec<Weak<RefCell<ChangedKeys>>>);

impl ChangeRecorder {
    /// Starts recording the writes to `rows`.
    pub fn start(&mut self, rows: TrackedRows) -> ChangeTracker {
        let changed = Rc::new(RefCell::new(ChangedKeys { rows, ..ChangedKeys::default() }));
        self.forget_dropped_trackers();
        self.0.push(Rc::downgrade(&changed));
        ChangeTracker(changed)
    }

    /// Removes the trackers that were dropped, so that writes no longer examine them.
    #[inline]
    pub fn forget_dropped_trackers(&mut self) {
        self.0.retain(|changed| changed.strong_count() > 0);
    }

    /// Records a write to `key` if its row is tracked. `row_bytes` returns the size of the row.
    #[inline(always)]
    pub fn record(
        &self,
        table: TableId,
        bucket: BucketId,
        key: &[u8],
        row_bytes: impl Fn() -> usize,
    ) {
        for changed in self.0.iter().filter_map(Weak::upgrade) {
            let changed = &mut *changed.borrow_mut();
            if changed.tracks(table, bucket) {
                changed.insert((table, bucket, Key::new(key)), key.len() + row_bytes());
            }
        }
    }

    /// Records that any row of `table` may have been written.
    pub fn record_all(&self, table: TableId) {
        for changed in self.0.iter().filter_map(Weak::upgrade) {
            let changed = &mut *changed.borrow_mut();
            let is_tracked = match changed.rows {
                TrackedRows::None => false,
                TrackedRows::Buckets(_) => true,
                TrackedRows::Table(tracked) => tracked == table,
            };
            changed.replaced.extend(is_tracked.then_some(table));
        }
    }

    /// Returns the memory that the recorded keys use, in bytes.
    pub fn memory(&self) -> u64 {
        self.0.iter().filter_map(Weak::upgrade).map(|changed| changed.borrow().memory).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_of_a_tracked_bucket_is_returned_once() {
        let mut recorder = ChangeRecorder::default();
        let tracker = recorder.start(TrackedRows::Buckets([BucketId(1)].into()));
        for (table, bucket, bytes) in [(1, 1, 10), (1, 1, 20), (1, 2, 30), (2, 1, 40)] {
            recorder.record(TableId(table), BucketId(bucket), b"k", || bytes);
        }
        assert_eq!((tracker.rows(), tracker.bytes()), (2, 62));
        let pop = |skipped: u32| tracker.pop(|table| table.0 != skipped).map(|key| key.0.0);
        assert_eq!([pop(1), pop(1), pop(0), pop(0)], [Some(2), None, Some(1), None]);
        assert_eq!((tracker.bytes(), recorder.memory()), (0, 0));
    }
}
