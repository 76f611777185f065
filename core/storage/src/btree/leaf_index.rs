//! Which leaf a key is in.
//!
//! A bucket of a usual table has a few leaves: they are in a list, which takes what it needs. A map has room for eleven
//! from the first on, which would be as much as a dozen rows take.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use basalt_runtime::memory::allocation_bytes;

use super::leaf::Leaf;
use crate::key::Key;

/// So many leaves fit into a list: to add one moves some of them. Tests have few, and take both ways.
const LIST_LEAVES: usize = if cfg!(test) { 6 } else { 64 };

/// Bytes a leaf takes in a map, a share of the nodes' free room included: the standard library's nodes have
/// room for 11 entries; keys that arrive in ascending order leave 6 in each and put one above.
const MAP_ENTRY_BYTES: u64 = {
    let node = 11 * size_of::<(Key, Leaf)>() + 16;
    let branch = node + 12 * size_of::<usize>();
    (allocation_bytes(node) + allocation_bytes(branch) / 7) / 7
};

/// Leaves in order, each with a key at or below all of its own and above all before it.
#[derive(Clone, Debug)]
pub enum Directory {
    List(Vec<(Key, Leaf)>),
    /// Once there were many.
    Map(BTreeMap<Key, Leaf>),
}

impl Default for Directory {
    fn default() -> Directory {
        Directory::List(Vec::new())
    }
}

impl Directory {
    /// Bytes allocated besides keys and leaves.
    pub fn bytes(&self) -> u64 {
        match self {
            Directory::List(list) => allocation_bytes(list.capacity() * size_of::<(Key, Leaf)>()),
            Directory::Map(map) => map.len() as u64 * MAP_ENTRY_BYTES,
        }
    }

    /// The leaf that a key belongs to.
    pub fn leaf_of(&self, key: &[u8]) -> Option<(&Key, &Leaf)> {
        match self {
            Directory::List(list) => {
                let (first, leaf) = list.get(behind(list, key).checked_sub(1)?)?;
                Some((first, leaf))
            }
            Directory::Map(map) => map.range::<[u8], _>((Unbounded, Included(key))).next_back(),
        }
    }

    pub fn leaf_of_mut(&mut self, key: &[u8]) -> Option<&mut Leaf> {
        match self {
            Directory::List(list) => {
                let at = behind(list, key).checked_sub(1)?;
                Some(&mut list.get_mut(at)?.1)
            }
            Directory::Map(map) => {
                let (_, leaf) = map.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()?;
                Some(leaf)
            }
        }
    }

    pub fn last_mut(&mut self) -> Option<(&Key, &mut Leaf)> {
        match self {
            Directory::List(list) => list.last_mut().map(|(first, leaf)| (&*first, leaf)),
            Directory::Map(map) => map.iter_mut().next_back(),
        }
    }

    /// Adds a leaf under a key that no other has.
    pub fn insert(&mut self, first: Key, leaf: Leaf) {
        if let Directory::List(list) = self
            && list.len() == LIST_LEAVES
        {
            *self = Directory::Map(std::mem::take(list).into_iter().collect());
        }
        match self {
            Directory::List(list) => {
                let at = behind(list, first.as_slice());
                assert!(at == 0 || list[at - 1].0 != first, "a leaf takes another one's place");
                list.reserve_exact(1);
                list.insert(at, (first, leaf));
            }
            Directory::Map(map) => {
                let other = map.insert(first, leaf);
                assert!(other.is_none(), "a leaf takes another one's place");
            }
        }
    }

    pub fn remove(&mut self, first: &Key) -> Option<Leaf> {
        match self {
            Directory::List(list) => {
                let at = list.binary_search_by(|(known, _)| known.cmp(first)).ok()?;
                let (_, leaf) = list.remove(at);
                list.shrink_to_fit();
                Some(leaf)
            }
            Directory::Map(map) => map.remove(first),
        }
    }

    /// The leaves whose keys are in a range that does not end before it starts, in order.
    pub fn range(&self, (start, end): (Bound<&[u8]>, Bound<&[u8]>)) -> Leaves<'_> {
        match self {
            Directory::List(list) => {
                let from = match start {
                    Unbounded => 0,
                    Included(start) => list.partition_point(|(first, _)| first.as_slice() < start),
                    Excluded(start) => behind(list, start),
                };
                let to = match end {
                    Unbounded => list.len(),
                    Included(end) => behind(list, end),
                    Excluded(end) => list.partition_point(|(first, _)| first.as_slice() < end),
                };
                Leaves::List(list.get(from..to).unwrap_or_default().iter())
            }
            Directory::Map(map) => Leaves::Map(map.range::<[u8], _>((start, end))),
        }
    }
}

/// How many leaves have a key up to this one.
fn behind(list: &[(Key, Leaf)], key: &[u8]) -> usize {
    list.partition_point(|(first, _)| first.as_slice() <= key)
}

/// Leaves in order, with their keys, from either end.
#[derive(Clone, Debug)]
pub enum Leaves<'a> {
    List(std::slice::Iter<'a, (Key, Leaf)>),
    Map(btree_map::Range<'a, Key, Leaf>),
}

impl Default for Leaves<'_> {
    fn default() -> Self {
        Leaves::List([].iter())
    }
}

impl<'a> Iterator for Leaves<'a> {
    type Item = (&'a Key, &'a Leaf);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Leaves::List(list) => list.next().map(|(first, leaf)| (first, leaf)),
            Leaves::Map(map) => map.next(),
        }
    }
}

impl DoubleEndedIterator for Leaves<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        match self {
            Leaves::List(list) => list.next_back().map(|(first, leaf)| (first, leaf)),
            Leaves::Map(map) => map.next_back(),
        }
    }
}
