//! The changes that a statement makes to the keys of one table or unique index, in key order.
//!
//! Removing a stored key and adding a new one are recorded independently, so their order does not
//! matter. `UPDATE t SET id = id + 1` on the rows 1 and 2 gives:
//!
//! | key | removes the stored key | new value | must be absent from storage |
//! |---|---|---|---|
//! | 1 | yes | | |
//! | 2 | yes | the former row 1 | |
//! | 3 | | the former row 2 | yes |
//!
//! Each bucket has a list of small sorted leaves. Scans and most loads produce ascending keys within
//! a bucket, and such a key costs one comparison. Keys and values share the blocks of an arena.

use std::collections::VecDeque;

use basalt_base::BucketId;
use basalt_storage::SparseBuckets;
use basalt_storage::inline_key::compare;
use basalt_types::byte_arena::ByteArena;
use bytes::Bytes;

/// The maximum number of changes in a leaf.
pub const LEAF_CHANGES: usize = 64;

/// The net change of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    pub key: Bytes,
    /// The key's value after the statement, or `None` if the key is then absent.
    pub value: Option<Bytes>,
    /// Whether the snapshot has the key, and the statement has deleted or replaced that version.
    pub removes_stored: bool,
    /// The number of the row that added the key, until the snapshot has been searched for the key.
    pub unchecked_row: Option<u32>,
    /// The number of the row that has left the key as it is, or 0.
    pub last_change: u32,
}

impl KeyChange {
    /// Removes the version of the key that a reader sees. No reader sees an unchecked value.
    pub fn remove(&mut self) {
        if self.unchecked_row.take().is_some() || self.value.take().is_none() {
            self.removes_stored = true;
        }
    }
}

/// An added key that may duplicate a stored one.
pub struct UncheckedKey {
    /// The number of the row that added the key.
    pub row: u32,
    pub bucket: BucketId,
    pub key: Bytes,
}

/// An ordered map from a bucket and key to its [`KeyChange`].
#[derive(Default)]
pub struct ChangeMap {
    /// No leaf is empty.
    buckets: SparseBuckets<BucketLeaves>,
    /// A bucket below which there are no changes.
    drained_below: u16,
    arena: ByteArena,
    count: usize,
    /// The first bucket and leaf that may have unchecked keys, or `None` if there are none.
    unchecked_from: Option<(BucketId, usize)>,
}

impl ChangeMap {
    /// Returns the number of changed keys.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Iterates over the changes in the order of bucket and key.
    pub fn changes(&self) -> impl Iterator<Item = (BucketId, &KeyChange)> {
        self.buckets.iter_from(BucketId(0)).flat_map(|(bucket, leaves)| {
            let changes = leaves.earlier.iter().flatten().chain(&leaves.last);
            changes.map(move |change| (bucket, change))
        })
    }

    /// Returns a copy of `value` that shares an allocation with its neighbors.
    pub fn copy(&mut self, value: &[u8]) -> Bytes {
        self.arena.copy(value)
    }

    /// Returns the change of a key, or `None` if the key is unchanged.
    pub fn get(&self, bucket: BucketId, key: &[u8]) -> Option<&KeyChange> {
        let leaves = self.buckets.get(bucket)?;
        let (leaf, position) = leaves.search(key);
        position.ok().map(|position| &leaves.leaf(leaf)[position])
    }

    /// Returns the change of a key, which has no effect yet if the key was unchanged.
    pub fn entry(&mut self, bucket: BucketId, key: &[u8]) -> &mut KeyChange {
        let leaves = self.buckets.get_or_insert(bucket);
        let (mut leaf, mut position) = match leaves.search(key) {
            (leaf, Ok(position)) => return &mut leaves.leaf_mut(leaf)[position],
            (leaf, Err(position)) => (leaf, position),
        };
        if leaves.leaf(leaf).len() == LEAF_CHANGES {
            // Ascending keys would leave every leaf half empty if it were split in the middle.
            let split = if position == LEAF_CHANGES { position } else { LEAF_CHANGES / 2 };
            leaves.split(leaf, split);
            if position >= split {
                (leaf, position) = (leaf + 1, position - split);
            }
        }
        self.count += 1;
        self.drained_below = 0;
        let leaf = leaves.leaf_mut(leaf);
        leaf.insert(position, KeyChange { key: self.arena.copy(key), ..KeyChange::default() });
        &mut leaf[position]
    }

    /// Records that [`KeyChange::unchecked_row`] has been set for some key.
    pub fn note_unchecked(&mut self) {
        self.unchecked_from = Some((BucketId(0), 0));
    }

    pub fn has_unchecked(&self) -> bool {
        self.unchecked_from.is_some()
    }

    /// Examines about `limit` more changes, and returns their unchecked keys in ascending order.
    /// These keys count as checked afterward.
    pub fn take_unchecked(&mut self, limit: usize) -> Vec<UncheckedKey> {
        let (mut keys, mut examined) = (Vec::new(), 0);
        let Some((first_bucket, mut first_leaf)) = self.unchecked_from.take() else { return keys };
        let mut from = Some(first_bucket);
        while let Some(bucket) = from.and_then(|from| self.buckets.first_from(from)) {
            let leaves = self.buckets.get_mut(bucket).expect("the bucket is in use");
            for at in std::mem::take(&mut first_leaf)..=leaves.earlier.len() {
                if examined >= limit {
                    self.unchecked_from = Some((bucket, at));
                    return keys;
                }
                let leaf = leaves.leaf_mut(at);
                examined += leaf.len();
                for change in leaf {
                    if let Some(row) = change.unchecked_row.take() {
                        keys.push(UncheckedKey { row, bucket, key: change.key.clone() });
                    }
                }
            }
            from = bucket.0.checked_add(1).map(BucketId);
        }
        keys
    }

    /// Removes and returns the first few changes and their bucket, or `None` if none are left.
    pub fn pop_leaf(&mut self) -> Option<(BucketId, Vec<KeyChange>)> {
        let bucket = self.buckets.first_from(BucketId(self.drained_below))?;
        self.drained_below = bucket.0;
        let leaf = match self.buckets.get_mut(bucket)?.earlier.pop_front() {
            Some(leaf) => leaf,
            None => self.buckets.take(bucket)?.last,
        };
        self.count -= leaf.len();
        Some((bucket, leaf))
    }
}

/// The leaves of one bucket in key order. Most buckets have only one, which needs no list.
#[derive(Default)]
struct BucketLeaves {
    earlier: VecDeque<Vec<KeyChange>>,
    last: Vec<KeyChange>,
}

impl BucketLeaves {
    #[inline]
    fn leaf(&self, at: usize) -> &[KeyChange] {
        self.earlier.get(at).unwrap_or(&self.last)
    }

    #[inline]
    fn leaf_mut(&mut self, at: usize) -> &mut Vec<KeyChange> {
        self.earlier.get_mut(at).unwrap_or(&mut self.last)
    }

    /// Moves the changes of the leaf `at` from `position` on to a new leaf after it.
    fn split(&mut self, at: usize, position: usize) {
        let mut upper = Vec::with_capacity(LEAF_CHANGES);
        upper.extend(self.leaf_mut(at).drain(position..));
        let lower = std::mem::replace(self.leaf_mut(at), upper);
        self.earlier.insert(at, lower);
    }

    /// Returns the leaf for `key`, and the position at which the key is or would be inserted.
    fn search(&self, key: &[u8]) -> (usize, Result<usize, usize>) {
        let precedes_key =
            |leaf: &Vec<KeyChange>| leaf.last().is_none_or(|last| compare(&last.key, key).is_lt());
        if precedes_key(&self.last) {
            return (self.earlier.len(), Err(self.last.len()));
        }
        let leaf = self.earlier.partition_point(precedes_key);
        (leaf, self.leaf(leaf).binary_search_by(|change| compare(&change.key, key)))
    }
}
