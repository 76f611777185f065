//! The inner level of a B+tree, which maps a key to its leaf.
//!
//! A typical bucket has only a few leaves, which are kept in an exactly sized vector. A `BTreeMap`
//! would allocate eleven slots for the first leaf, as much memory as a dozen rows.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use basalt_runtime::memory::allocation_bytes;

use crate::inline_key::{Key, compare};
use crate::ordered_map::map_entry_bytes;

/// The maximum number of leaves in the vector representation, where insertion is O(n). Tests use a
/// small limit to exercise both representations.
const LIST_LEAVES: usize = if cfg!(test) { 6 } else { 64 };

/// The leaves in key order. Each has a separator key that is at most its smallest key and greater
/// than all keys of earlier leaves.
#[derive(Clone, Debug)]
pub enum LeafIndex<L> {
    List(Vec<(Key, L)>),
    /// The representation used once the number of leaves has exceeded [`LIST_LEAVES`].
    Map(BTreeMap<Key, L>),
}

impl<L> Default for LeafIndex<L> {
    fn default() -> LeafIndex<L> {
        LeafIndex::List(Vec::new())
    }
}

impl<L> LeafIndex<L> {
    /// Returns the bytes allocated for the index itself, excluding separator keys and leaves.
    pub fn bytes(&self) -> u64 {
        match self {
            LeafIndex::List(list) => allocation_bytes(list.capacity() * size_of::<(Key, L)>()),
            LeafIndex::Map(map) => map.len() as u64 * map_entry_bytes::<L>(),
        }
    }

    /// Returns the leaf whose range contains `key`, with its separator key.
    pub fn leaf_of(&self, key: &[u8]) -> Option<(&Key, &L)> {
        match self {
            LeafIndex::List(list) => {
                let (first, leaf) = list.get(upper_bound(list, key).checked_sub(1)?)?;
                Some((first, leaf))
            }
            LeafIndex::Map(map) => map.range::<[u8], _>((Unbounded, Included(key))).next_back(),
        }
    }

    pub fn leaf_of_mut(&mut self, key: &[u8]) -> Option<&mut L> {
        match self {
            LeafIndex::List(list) => {
                let at = upper_bound(list, key).checked_sub(1)?;
                Some(&mut list.get_mut(at)?.1)
            }
            LeafIndex::Map(map) => {
                // Ascending inserts go to the last leaf.
                if compare(map.last_key_value()?.0.as_slice(), key).is_le() {
                    return map.last_entry().map(btree_map::OccupiedEntry::into_mut);
                }
                let (_, leaf) = map.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()?;
                Some(leaf)
            }
        }
    }

    pub fn last_mut(&mut self) -> Option<(&Key, &mut L)> {
        match self {
            LeafIndex::List(list) => list.last_mut().map(|(first, leaf)| (&*first, leaf)),
            LeafIndex::Map(map) => map.iter_mut().next_back(),
        }
    }

    /// Inserts a leaf. Panics if its separator key is already in use.
    pub fn insert(&mut self, first: Key, leaf: L) {
        if let LeafIndex::List(list) = self
            && list.len() == LIST_LEAVES
        {
            *self = LeafIndex::Map(std::mem::take(list).into_iter().collect());
        }
        match self {
            LeafIndex::List(list) => {
                let at = upper_bound(list, first.as_slice());
                assert!(at == 0 || list[at - 1].0 != first, "duplicate separator key");
                list.reserve_exact(1);
                list.insert(at, (first, leaf));
            }
            LeafIndex::Map(map) => {
                let other = map.insert(first, leaf);
                assert!(other.is_none(), "duplicate separator key");
            }
        }
    }

    pub fn remove(&mut self, first: &Key) -> Option<L> {
        match self {
            LeafIndex::List(list) => {
                let at = list.binary_search_by(|(known, _)| known.cmp(first)).ok()?;
                let (_, leaf) = list.remove(at);
                list.shrink_to_fit();
                Some(leaf)
            }
            LeafIndex::Map(map) => map.remove(first),
        }
    }

    /// Returns the leaves whose separator keys are in the range, which must not be inverted.
    pub fn range(&self, (start, end): (Bound<&[u8]>, Bound<&[u8]>)) -> Leaves<'_, L> {
        match self {
            LeafIndex::List(list) => {
                let from = match start {
                    Unbounded => 0,
                    Included(start) => list.partition_point(|(first, _)| first.as_slice() < start),
                    Excluded(start) => upper_bound(list, start),
                };
                let to = match end {
                    Unbounded => list.len(),
                    Included(end) => upper_bound(list, end),
                    Excluded(end) => list.partition_point(|(first, _)| first.as_slice() < end),
                };
                Leaves::List(list.get(from..to).unwrap_or_default().iter())
            }
            LeafIndex::Map(map) => Leaves::Map(map.range::<[u8], _>((start, end))),
        }
    }
}

/// Returns the number of leaves whose separator key is at most `key`.
fn upper_bound<L>(list: &[(Key, L)], key: &[u8]) -> usize {
    list.partition_point(|(first, _)| compare(first.as_slice(), key).is_le())
}

/// A double-ended iterator over separator keys and their leaves.
#[derive(Clone, Debug)]
pub enum Leaves<'a, L> {
    List(std::slice::Iter<'a, (Key, L)>),
    Map(btree_map::Range<'a, Key, L>),
}

impl<L> Default for Leaves<'_, L> {
    fn default() -> Self {
        Leaves::List([].iter())
    }
}

impl<'a, L> Iterator for Leaves<'a, L> {
    type Item = (&'a Key, &'a L);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Leaves::List(list) => list.next().map(|(first, leaf)| (first, leaf)),
            Leaves::Map(map) => map.next(),
        }
    }
}

impl<L> DoubleEndedIterator for Leaves<'_, L> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Leaves::List(list) => list.next_back().map(|(first, leaf)| (first, leaf)),
            Leaves::Map(map) => map.next_back(),
        }
    }
}
