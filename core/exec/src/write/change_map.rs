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
//! Each bucket has a list of small sorted leaves. Scans and most loads produce ascending keys
//! within a bucket, and such a key costs one comparison. The leaves refer to the
//! [bytes](super::bucket_bytes) of the keys and values.

use std::collections::VecDeque;

use basalt_base::BucketId;
use basalt_storage::SparseBuckets;
use basalt_storage::inline_key::compare;
use bytes::Bytes;

use super::bucket_bytes::{BucketBytes, ExtentSource, Span};

/// The maximum number of changes in a leaf.
pub const LEAF_CHANGES: usize = 64;

/// The net change of one key. `B` holds or refers to a string of bytes.
#[derive(Clone, Copy, Default)]
pub struct KeyChange<B> {
    pub key: B,
    /// The key's value after the statement, or `None` if the key is then absent.
    pub value: Option<B>,
    /// Whether the snapshot has the key, and the statement has deleted or replaced that version.
    pub removes_stored: bool,
    /// The number of the row that added the key, until the snapshot has been searched for the key.
    pub unchecked_row: Option<u32>,
    /// The number of the row that has left the key as it is, or 0.
    pub last_change: u32,
}

impl KeyChange<Span> {
    /// Removes the version of the key that a reader sees. No reader sees an unchecked value.
    pub fn remove(&mut self) {
        if self.unchecked_row.take().is_some() || self.value.take().is_none() {
            self.removes_stored = true;
        }
    }

    #[inline]
    fn resolve<B>(&self, bytes: impl Fn(Span) -> B) -> KeyChange<B> {
        let KeyChange { key, value, removes_stored, unchecked_row, last_change } = *self;
        let (key, value) = (bytes(key), value.map(&bytes));
        KeyChange { key, value, removes_stored, unchecked_row, last_change }
    }
}

/// The change of one key in its map.
pub struct ChangeEntry<'m> {
    pub change: &'m mut KeyChange<Span>,
    bytes: &'m mut BucketBytes,
    source: &'m mut ExtentSource,
}

impl ChangeEntry<'_> {
    /// Returns the change with its key and value.
    pub fn get(&self) -> KeyChange<&[u8]> {
        self.change.resolve(|span| self.bytes.get(span))
    }

    #[inline]
    pub fn set_value(&mut self, value: &[u8]) {
        self.change.value = Some(self.bytes.push(value, self.source));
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
    buckets: SparseBuckets<(BucketLeaves, BucketBytes)>,
    /// A bucket below which there are no changes.
    drained_below: u16,
    source: ExtentSource,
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
    pub fn changes(&self) -> impl Iterator<Item = (BucketId, KeyChange<&[u8]>)> {
        self.buckets.iter_from(BucketId(0)).flat_map(|(bucket, (leaves, bytes))| {
            let changes = leaves.earlier.iter().flatten().chain(&leaves.last);
            changes.map(move |change| (bucket, change.resolve(|span| bytes.get(span))))
        })
    }

    /// Returns the change of a key, or `None` if the key is unchanged.
    pub fn get(&self, bucket: BucketId, key: &[u8]) -> Option<KeyChange<&[u8]>> {
        let (leaves, bytes) = self.buckets.get(bucket)?;
        let (leaf, position) = leaves.search(key, bytes);
        Some(leaves.leaf(leaf)[position.ok()?].resolve(|span| bytes.get(span)))
    }

    /// Returns the change of a key, which has no effect yet if the key was unchanged. A new key
    /// gets room for a value of `value_bytes` next to it.
    #[inline]
    pub fn entry(&mut self, bucket: BucketId, key: &[u8], value_bytes: usize) -> ChangeEntry<'_> {
        let ((leaves, bytes), source) = (self.buckets.get_or_insert(bucket), &mut self.source);
        let change = match leaves.search(key, bytes) {
            (leaf, Ok(position)) => &mut leaves.leaf_mut(leaf)[position],
            (leaf, Err(position)) => {
                self.count += 1;
                self.drained_below = 0;
                bytes.reserve(key.len() + value_bytes, source);
                leaves.insert(leaf, position, bytes.push(key, source))
            }
        };
        ChangeEntry { change, bytes, source }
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
            let (leaves, bytes) = self.buckets.get_mut(bucket).expect("the bucket is in use");
            bytes.close();
            for at in std::mem::take(&mut first_leaf)..=leaves.earlier.len() {
                if examined >= limit {
                    self.unchecked_from = Some((bucket, at));
                    return keys;
                }
                let leaf = leaves.leaf_mut(at);
                examined += leaf.len();
                for change in leaf {
                    if let Some(row) = change.unchecked_row.take() {
                        keys.push(UncheckedKey { row, bucket, key: bytes.share(change.key) });
                    }
                }
            }
            from = bucket.0.checked_add(1).map(BucketId);
        }
        keys
    }

    /// Removes the first few changes and passes each to `visit`. Returns their number, or `None` if
    /// none were left.
    pub fn pop_leaf(&mut self, mut visit: impl FnMut(BucketId, KeyChange<Bytes>)) -> Option<usize> {
        let bucket = self.buckets.first_from(BucketId(self.drained_below))?;
        self.drained_below = bucket.0;
        let (leaves, bytes) = self.buckets.get_mut(bucket)?;
        let leaf = leaves.earlier.pop_front().unwrap_or_else(|| std::mem::take(&mut leaves.last));
        bytes.close();
        for change in &leaf {
            visit(bucket, change.resolve(|span| bytes.share(span)));
        }
        if leaves.last.is_empty() {
            self.buckets.take(bucket);
        }
        self.count -= leaf.len();
        Some(leaf.len())
    }
}

type Leaf = Vec<KeyChange<Span>>;

/// The leaves of one bucket in key order. Most buckets have only one, which needs no list.
#[derive(Default)]
struct BucketLeaves {
    earlier: VecDeque<Leaf>,
    last: Leaf,
}

impl BucketLeaves {
    #[inline]
    fn leaf(&self, at: usize) -> &Leaf {
        self.earlier.get(at).unwrap_or(&self.last)
    }

    #[inline]
    fn leaf_mut(&mut self, at: usize) -> &mut Leaf {
        self.earlier.get_mut(at).unwrap_or(&mut self.last)
    }

    /// Inserts a change without effect for `key` at `position` in the leaf `at`, and returns it.
    #[inline]
    fn insert(&mut self, mut at: usize, mut position: usize, key: Span) -> &mut KeyChange<Span> {
        if self.leaf(at).len() == LEAF_CHANGES {
            // Ascending keys would leave every leaf half empty if it were split in the middle.
            let split = if position == LEAF_CHANGES { position } else { LEAF_CHANGES / 2 };
            self.split(at, split);
            if position >= split {
                (at, position) = (at + 1, position - split);
            }
        }
        let leaf = self.leaf_mut(at);
        leaf.insert(position, KeyChange { key, ..KeyChange::default() });
        &mut leaf[position]
    }

    /// Moves the changes of the leaf `at` from `position` on to a new leaf after it.
    fn split(&mut self, at: usize, position: usize) {
        // As with an extent, writing the whole leaf first spares each insert a cache miss.
        let mut upper = std::hint::black_box(vec![KeyChange::default(); LEAF_CHANGES]);
        upper.clear();
        upper.extend(self.leaf_mut(at).drain(position..));
        let lower = std::mem::replace(self.leaf_mut(at), upper);
        self.earlier.insert(at, lower);
    }

    /// Returns the leaf for `key`, and the position at which the key is or would be inserted.
    #[inline]
    fn search(&self, key: &[u8], bytes: &BucketBytes) -> (usize, Result<usize, usize>) {
        let order = |change: &KeyChange<Span>| compare(bytes.get(change.key), key);
        let precedes_key = |leaf: &Leaf| leaf.last().is_none_or(|last| order(last).is_lt());
        if precedes_key(&self.last) {
            return (self.earlier.len(), Err(self.last.len()));
        }
        let leaf = self.earlier.partition_point(precedes_key);
        (leaf, self.leaf(leaf).binary_search_by(order))
    }
}
