//! An ordered map with byte-string keys and a per-entry memory estimate.

use std::collections::BTreeMap;
use std::collections::btree_map::{Entry, Range};
use std::ops::Bound;

use basalt_runtime::memory::allocation_bytes;

use crate::inline_key::Key;

/// A key range, given as its start and end bounds.
pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The unbounded key range.
pub const ALL_KEYS: KeyRange<'static> = (Bound::Unbounded, Bound::Unbounded);

/// A map ordered bytewise by key.
#[derive(Clone, Debug)]
pub struct OrderedMap<V> {
    tree: BTreeMap<Key, V>,
}

impl<V> Default for OrderedMap<V> {
    fn default() -> OrderedMap<V> {
        OrderedMap { tree: BTreeMap::new() }
    }
}

impl<V> OrderedMap<V> {
    /// The estimated bytes per entry, including a share of unused node capacity. A `BTreeMap` node
    /// holds 11 entries, and ascending inserts leave 6 in each node and move one to its parent.
    pub const ENTRY_BYTES: u64 = {
        let leaf = 11 * (size_of::<Key>() + size_of::<V>()) + 16;
        let branch = leaf + 12 * size_of::<usize>();
        (allocation_bytes(leaf) + allocation_bytes(branch) / 7) / 7
    };

    pub fn len(&self) -> usize {
        self.tree.len()
    }

    pub fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }

    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.tree.get(key)
    }

    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        self.tree.get_mut(key)
    }

    pub fn entry(&mut self, key: Key) -> Entry<'_, Key, V> {
        self.tree.entry(key)
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        self.tree.remove(key)
    }

    pub fn pop_first(&mut self) -> Option<(Key, V)> {
        self.tree.pop_first()
    }

    /// Returns the entries in `range` in order. An inverted range is empty.
    pub fn range(&self, range: KeyRange<'_>) -> Range<'_, Key, V> {
        if is_inverted(range) { Range::default() } else { self.tree.range::<[u8], _>(range) }
    }
}

/// Returns whether the range is inverted, or empty because its equal bounds exclude the key.
pub fn is_inverted((start, end): KeyRange<'_>) -> bool {
    use Bound::{Excluded, Included, Unbounded};
    match (start, end) {
        (Unbounded, _) | (_, Unbounded) => false,
        (Included(start), Included(end)) => start > end,
        (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start >= end,
    }
}
