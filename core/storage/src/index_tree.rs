//! The reference-counted entries of an ordered index, which can also be loaded in bulk.

use std::collections::BTreeMap;

use basalt_base::BucketId;

use crate::btree::entry_leaf::{EntryKey, IndexEntry};
use crate::btree::entry_map::EntryMap;
use crate::inline_key::Key;
use crate::ordered_map::{ALL_KEYS, KeyRange};
use crate::sorted_runs::SortedRuns;

/// An ordered map from index keys, each of which ends with a primary key, to their buckets.
#[derive(Debug, Default)]
pub struct IndexTree {
    entries: EntryMap,
    /// The entries from a snapshot or a backfill that are not inserted yet.
    queue: SortedRuns<IndexEntry>,
    queued_bytes: u64,
    /// For keys in `queue`, the number of their references that have been removed since.
    canceled: BTreeMap<Key, u32>,
}

impl IndexTree {
    /// The size of a queued entry in bytes, apart from a key that is too long to be inline.
    const QUEUED_ENTRY_BYTES: u64 = size_of::<(Key, IndexEntry)>() as u64;
    /// The number of queued entries that are inserted together.
    const BATCH_ENTRIES: usize = 4_096;

    pub fn bytes(&self) -> u64 {
        self.entries.bytes() + self.queued_bytes
    }

    pub fn is_empty(&self) -> bool {
        !self.has_queued() && self.entries.range(ALL_KEYS).next().is_none()
    }

    /// Recomputes [`Self::bytes`] from scratch, for verification.
    pub fn recount_bytes(&self) -> u64 {
        let queued = self.queue.iter().map(|(key, _)| queued_bytes(key));
        self.entries.recount_bytes() + queued.sum::<u64>()
    }

    /// Returns the entries in `range` in order, without the queued ones.
    pub fn range<'a>(
        &'a self,
        range: KeyRange<'_>,
    ) -> impl DoubleEndedIterator<Item = (EntryKey<'a>, IndexEntry)> + use<'a> {
        self.entries.range(range)
    }

    /// Adds a reference to the entry `key`, and creates the entry if necessary. `bucket` and
    /// `primary_key` locate the row.
    pub fn add(&mut self, key: &[u8], bucket: BucketId, primary_key: &[u8]) {
        self.insert(key, first_reference(bucket, primary_key));
    }

    fn insert(&mut self, key: &[u8], entry: IndexEntry) {
        self.entries.update(key, |known| {
            let versions = entry.versions + known.map_or(0, |known| known.versions);
            Some(IndexEntry { versions, ..entry })
        });
    }

    /// Drops a reference to the entry `key`, and the entry with its last reference.
    pub fn remove(&mut self, key: &[u8]) {
        let mut is_absent = false;
        self.entries.update(key, |known| {
            is_absent = known.is_none();
            let shared = known.filter(|known| known.versions > 1)?;
            Some(IndexEntry { versions: shared.versions - 1, ..shared })
        });
        if is_absent && self.has_queued() {
            *self.canceled.entry(Key::new(key)).or_default() += 1;
        }
    }

    /// Adds a reference as [`IndexTree::add`] does, but defers that to [`IndexTree::fill`], which
    /// must not have started on the queued entries.
    pub fn queue(&mut self, key: &[u8], bucket: BucketId, primary_key: &[u8]) {
        let key = Key::new(key);
        self.queued_bytes += queued_bytes(&key);
        self.queue.add(key, first_reference(bucket, primary_key));
    }

    /// Returns whether any queued entries are not inserted yet.
    pub fn has_queued(&self) -> bool {
        self.queued_bytes > 0
    }

    fn pop_queued(&mut self) -> Option<(Key, IndexEntry)> {
        let (key, entry) = self.queue.pop()?;
        self.queued_bytes -= queued_bytes(&key);
        Some((key, entry))
    }

    /// Inserts up to `budget` queued entries in key order and returns how many.
    pub fn fill(&mut self, budget: usize) -> usize {
        let (mut filled, mut batch) = (0, Vec::<(Key, IndexEntry)>::new());
        while filled < budget
            && let Some((key, entry)) = self.pop_queued()
        {
            match (self.canceled.get_mut(&key), batch.last_mut()) {
                (Some(1), _) => drop(self.canceled.remove(&key)),
                (Some(count), _) => *count -= 1,
                (None, Some((last, known))) if *last == key => known.versions += entry.versions,
                (None, _) => batch.push((key, entry)),
            }
            filled += 1;
            if batch.len() == Self::BATCH_ENTRIES {
                self.insert_sorted(&batch);
                batch.clear();
            }
        }
        self.insert_sorted(&batch);
        filled
    }

    /// Inserts `entries`, whose keys must ascend.
    fn insert_sorted(&mut self, entries: &[(Key, IndexEntry)]) {
        let last = self.entries.last_key();
        let (earlier, later) =
            entries.split_at(entries.partition_point(|(key, _)| Some(key) <= last.as_ref()));
        earlier.iter().for_each(|(key, entry)| self.insert(key.as_slice(), *entry));
        self.entries.append(later);
    }

    /// Returns the entries as they will be once the queued ones are inserted, for verification.
    pub fn all_entries(&self) -> BTreeMap<Key, IndexEntry> {
        let stored = self.entries.range(ALL_KEYS).map(|(key, entry)| (key.to_key(), entry));
        let mut all: BTreeMap<Key, IndexEntry> = stored.collect();
        for (key, entry) in self.queue.iter() {
            all.entry(key.clone())
                .and_modify(|known| known.versions += entry.versions)
                .or_insert(*entry);
        }
        for (key, count) in &self.canceled {
            all.get_mut(key).expect("a canceled entry is queued").versions -= count;
        }
        all.retain(|_, entry| entry.versions > 0);
        all
    }

    /// Frees up to `budget` entries of a dropped index and returns how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        let mut swept = self.entries.sweep(budget);
        while swept < budget
            && let Some((key, _)) = self.pop_queued()
        {
            self.canceled.remove(&key);
            swept += 1;
        }
        swept
    }
}

fn first_reference(bucket: BucketId, primary_key: &[u8]) -> IndexEntry {
    let primary_key_bytes = u16::try_from(primary_key.len()).unwrap_or(u16::MAX);
    IndexEntry { bucket, primary_key_bytes, versions: 1 }
}

/// Returns the memory of a queued entry with `key`, in bytes.
pub(crate) fn queued_bytes(key: &Key) -> u64 {
    IndexTree::QUEUED_ENTRY_BYTES + key.heap_bytes()
}
