//! An ordered map from keys to the newest versions of rows: a B+tree whose [leaves](leaf) hold keys and rows together.
//!
//! ```text
//!   directory   ""          "g"         "mu"              a key at or below all of a leaf's, above all before it
//!                │           │           │
//!   leaves      a b … f     g h … mi    n o … z           full ones have 12 KiB
//! ```
//! A leaf is never half empty: it has the size that its entries need. Where keys ascend, full leaves are left behind;
//! elsewhere a full leaf is cut in two, which grow again. An operation touches one leaf, or two where it cuts or joins.

mod entry;
mod leaf;
mod leaf_index;
mod record;
#[cfg(test)]
mod tests;

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use leaf::{LEAF_BYTES, LEAF_BYTES_MAX, Leaf};
use leaf_index::{Directory, Leaves};
pub use record::{Merge, Record};

use super::key::{Key, KeyRef};
use super::version::{AsOf, VersionRef};
use crate::ordered_map::{ALL_KEYS, KeyRange, is_backwards};

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct PackedTree {
    /// None of them is empty. The first one's key is.
    leaves: Directory,
    len: usize,
    /// Of the leaves and their keys.
    bytes: u64,
}

impl PackedTree {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes allocated.
    pub fn bytes(&self) -> u64 {
        self.leaves.bytes() + self.bytes
    }

    /// The same, counted anew.
    pub fn recount_bytes(&self) -> u64 {
        let leaves = self.leaves.range(ALL_KEYS);
        self.leaves.bytes() + leaves.map(|(first, leaf)| leaf_bytes(first, leaf)).sum::<u64>()
    }

    pub fn get(&self, key: &[u8]) -> Option<Record<'_>> {
        let (_, leaf) = self.leaves.leaf_of(key)?;
        Some(leaf.record(leaf.find(key).ok()?))
    }

    /// Puts a version under a key. If there is one, `merge` says what becomes of it.
    pub fn put(
        &mut self,
        key: &[u8],
        version: VersionRef<'_>,
        merge: impl FnOnce(Record<'_>) -> Merge,
    ) {
        let fresh = Record { version, has_older: false };
        let Some((leaf, found)) = self.find_mut(key) else { return self.insert(key, fresh) };
        match found {
            Err(at) if leaf.size_with(key, fresh) <= LEAF_BYTES => {
                let before = leaf.heap_bytes();
                leaf.insert(at, key, fresh);
                let after = leaf.heap_bytes();
                self.len += 1;
                self.bytes = self.bytes + after - before;
            }
            Err(_) => self.insert(key, fresh),
            Ok(at) => match merge(leaf.record(at)) {
                Merge::Keep { has_older } => self.set_has_older(key, has_older),
                Merge::Replace { has_older } => {
                    let record = Record { version, has_older };
                    if leaf.len() > 1 && leaf.size_replacing(at, key, record) > LEAF_BYTES_MAX {
                        self.remove(key);
                        return self.insert(key, record);
                    }
                    let before = leaf.heap_bytes();
                    leaf.replace(at, key, record);
                    let after = leaf.heap_bytes();
                    self.bytes = self.bytes + after - before;
                }
            },
        }
    }

    /// Adds an entry under a new key, with a leaf more where there is no room for it.
    fn insert(&mut self, key: &[u8], record: Record<'_>) {
        self.len += 1;
        loop {
            let Some((leaf, found)) = self.find_mut(key) else {
                return self.add_leaf(Key::new(&[]), Leaf::new(key, key.len(), record));
            };
            let at = found.unwrap_or_else(|at| at);
            let (before, size) = (leaf.heap_bytes(), leaf.size_with(key, record));
            // With a shorter prefix the leaf is written anew, and may take less than before.
            let is_large = size.saturating_sub(leaf.size()) > LEAF_BYTES / 2;
            if size > LEAF_BYTES && leaf.pack() {
                let after = leaf.heap_bytes();
                self.bytes = self.bytes + after - before;
                continue;
            }
            let prefix = leaf.prefix_len();
            let (done, right) = if size <= LEAF_BYTES {
                leaf.insert(at, key, record);
                (true, None)
            } else if at == leaf.len() {
                let first = separator(leaf.key(at - 1), key.into());
                (true, Some((first, Leaf::new(key, prefix, record))))
            } else if at == 0 {
                let first = separator(key.into(), leaf.key(0));
                (true, Some((first, std::mem::replace(leaf, Leaf::new(key, prefix, record)))))
            } else {
                (false, Some(cut(leaf, if is_large { at } else { leaf.middle() })))
            };
            let after = leaf.heap_bytes();
            self.bytes = self.bytes + after - before;
            if let Some((first, right)) = right {
                self.add_leaf(first, right);
            }
            if done {
                return;
            }
        }
    }

    /// Adds entries in order behind all there are.
    pub fn append(&mut self, entries: &[(KeyRef<'_>, Record<'_>)]) {
        // The last leaf may have room for some.
        let last = self.leaves.last_mut().map(|(first, _)| first.clone());
        let last = last.and_then(|first| self.take_leaf(&first).map(|leaf| (first, leaf)));
        let (mut first, mut all) = (Key::new(&[]), Vec::new());
        if let Some((key, leaf)) = &last {
            first = key.clone();
            all.extend((0..leaf.len()).map(|at| leaf.get(at)).chain(entries.iter().copied()));
        }
        let mut left = if last.is_some() { &all[..] } else { entries };
        while !left.is_empty() {
            let (leaf, taken) = Leaf::of(left);
            self.add_leaf(first, leaf);
            let (before, behind) = left.split_at(taken);
            first = match behind.first() {
                Some((next, _)) => separator(before[taken - 1].0, *next),
                None => break,
            };
            left = behind;
        }
        self.len += entries.len();
    }

    /// Makes the version under a key, an intent, an ordinary one.
    pub fn resolve(&mut self, key: &[u8], commit: AsOf) {
        self.change(key, |leaf, at| leaf.resolve(at, commit));
    }

    /// Notes whether there are older versions elsewhere.
    pub fn set_has_older(&mut self, key: &[u8], has_older: bool) {
        self.change(key, |leaf, at| leaf.set_has_older(at, has_older));
    }

    /// Changes an entry, which may grow by some bytes.
    fn change(&mut self, key: &[u8], change: impl FnOnce(&mut Leaf, usize)) {
        let Some((leaf, Ok(at))) = self.find_mut(key) else { return };
        let before = leaf.heap_bytes();
        change(leaf, at);
        let is_full = leaf.len() > 1 && leaf.size() > LEAF_BYTES_MAX;
        let right = is_full.then(|| cut(leaf, leaf.middle()));
        let after = leaf.heap_bytes();
        self.bytes = self.bytes + after - before;
        if let Some((first, right)) = right {
            self.add_leaf(first, right);
        }
    }

    pub fn remove(&mut self, key: &[u8]) {
        let Some((leaf, Ok(at))) = self.find_mut(key) else { return };
        let before = leaf.heap_bytes();
        leaf.remove(at);
        let (after, is_empty) = (leaf.heap_bytes(), leaf.is_empty());
        let is_small = after < before && leaf.size() < LEAF_BYTES / 4;
        self.len -= 1;
        self.bytes = self.bytes + after - before;
        if is_empty || is_small {
            self.join(key);
        }
    }

    /// Takes the last entry out, in constant time.
    pub fn pop_last<T>(&mut self, take: impl FnOnce(KeyRef<'_>, Record<'_>) -> T) -> Option<T> {
        let (first, leaf) = self.leaves.last_mut()?;
        let (at, before) = (leaf.len() - 1, leaf.heap_bytes());
        let (key, record) = leaf.get(at);
        let taken = take(key, record);
        if at == 0 {
            let first = first.clone();
            self.take_leaf(&first);
        } else {
            leaf.remove(at);
            let after = leaf.heap_bytes();
            self.bytes = self.bytes + after - before;
        }
        self.len -= 1;
        Some(taken)
    }

    /// The entries in `range`, in order; none if it ends before it starts.
    pub fn range(&self, range: KeyRange<'_>) -> Range<'_> {
        if is_backwards(range) {
            return Range::default();
        }
        let (start, end) = range;
        let first = match start {
            Unbounded => Unbounded,
            Included(key) | Excluded(key) => {
                let first = self.leaves.leaf_of(key);
                first.map_or(Unbounded, |(first, _)| Included(first.as_slice()))
            }
        };
        let mut leaves = self.leaves.range((first, end));
        let mut front = leaves.next().map(|(_, leaf)| Run::new(leaf)).unwrap_or_default();
        let mut back = leaves.next_back().map(|(_, leaf)| Run::new(leaf)).unwrap_or_default();
        front.skip_to(start);
        if back.leaf.is_some() { &mut back } else { &mut front }.end_at(end);
        Range { leaves, front, back }
    }

    /// The leaf that a key belongs to, and where it is there, or would be.
    fn find_mut(&mut self, key: &[u8]) -> Option<(&mut Leaf, Result<usize, usize>)> {
        let leaf = self.leaves.leaf_of_mut(key)?;
        let found = leaf.find(key);
        Some((leaf, found))
    }

    fn add_leaf(&mut self, first: Key, leaf: Leaf) {
        self.bytes += leaf_bytes(&first, &leaf);
        self.leaves.insert(first, leaf);
    }

    fn take_leaf(&mut self, first: &Key) -> Option<Leaf> {
        let leaf = self.leaves.remove(first)?;
        self.bytes -= leaf_bytes(first, &leaf);
        Some(leaf)
    }

    /// Removes the leaf that a key belongs to if it is empty; otherwise puts it and the next one together if both are
    /// small.
    fn join(&mut self, key: &[u8]) {
        let Some((first, leaf)) = self.leaves.leaf_of(key) else { return };
        let next = self.leaves.range((Excluded(first.as_slice()), Unbounded)).next();
        let (first, is_empty) = (first.clone(), leaf.is_empty());
        let joined = match next {
            // The first leaf's key has to stay. Any other's may: what is between them is nowhere.
            Some((next, other)) if is_empty && first.as_slice().is_empty() => {
                Some((next.clone(), other.clone()))
            }
            Some((next, other)) if !is_empty && leaf.size() + other.size() <= LEAF_BYTES / 2 => {
                leaf.joined(other, LEAF_BYTES / 2).map(|joined| (next.clone(), joined))
            }
            _ => None,
        };
        if is_empty || joined.is_some() {
            self.take_leaf(&first);
        }
        if let Some((next, joined)) = joined {
            self.take_leaf(&next);
            self.add_leaf(first, joined);
        }
    }
}

fn leaf_bytes(first: &Key, leaf: &Leaf) -> u64 {
    first.heap_bytes() + leaf.heap_bytes()
}

/// Cuts the entries from `at` on off; with the key under which they are found.
fn cut(leaf: &mut Leaf, at: usize) -> (Key, Leaf) {
    let first = separator(leaf.key(at - 1), leaf.key(at));
    (first, leaf.split_off(at))
}

/// The shortest key above `left` that is not above `right`, which is.
fn separator(left: KeyRef<'_>, right: KeyRef<'_>) -> Key {
    right.truncated(left.common_bytes(right) + 1).to_key()
}

/// Entries in order, from either end.
#[derive(Clone, Debug, Default)]
pub struct Range<'a> {
    leaves: Leaves<'a>,
    front: Run<'a>,
    back: Run<'a>,
}

/// Neighbouring rows of one leaf, at least one, that are all there as of some time.
#[derive(Clone, Debug)]
pub struct SettledRows<'a> {
    leaf: &'a Leaf,
    at: std::ops::Range<usize>,
}

impl<'a> SettledRows<'a> {
    pub fn count(&self) -> usize {
        self.at.len()
    }

    pub fn last_key(&self) -> KeyRef<'a> {
        self.leaf.key(self.at.end - 1)
    }

    pub fn append_to(&self, rows: &mut Vec<&'a [u8]>) {
        self.leaf.append_rows(self.at.clone(), rows);
    }
}

impl<'a> Range<'a> {
    /// Goes behind the next rows, at most `most` and at least one, without a look at each; `None` if not all of their
    /// leaf are known to be there as of `at`.
    pub fn next_settled(&mut self, at: AsOf, most: usize) -> Option<SettledRows<'a>> {
        if self.front.at == self.front.end {
            self.front = match self.leaves.next() {
                Some((_, leaf)) => Run::new(leaf),
                None => std::mem::take(&mut self.back),
            };
        }
        let Run { leaf, at: first, end } = self.front;
        let leaf = leaf.filter(|_| first < end)?;
        leaf.settled().filter(|newest| at.includes(*newest))?;
        self.front.at = end.min(first.saturating_add(most.max(1)));
        Some(SettledRows { leaf, at: first..self.front.at })
    }
}

/// Neighbouring entries of one leaf.
#[derive(Clone, Debug, Default)]
struct Run<'a> {
    leaf: Option<&'a Leaf>,
    at: usize,
    end: usize,
}

impl<'a> Run<'a> {
    fn new(leaf: &'a Leaf) -> Run<'a> {
        Run { leaf: Some(leaf), at: 0, end: leaf.len() }
    }

    fn skip_to(&mut self, start: Bound<&[u8]>) {
        if let (Some(leaf), Included(key) | Excluded(key)) = (self.leaf, start) {
            self.at = match leaf.find(key) {
                Ok(at) => at + usize::from(start == Excluded(key)),
                Err(at) => at,
            };
        }
    }

    fn end_at(&mut self, end: Bound<&[u8]>) {
        if let (Some(leaf), Included(key) | Excluded(key)) = (self.leaf, end) {
            self.end = match leaf.find(key) {
                Ok(at) => at + usize::from(end == Included(key)),
                Err(at) => at,
            };
        }
    }

    fn next(&mut self) -> Option<(KeyRef<'a>, Record<'a>)> {
        let leaf = self.leaf.filter(|_| self.at < self.end)?;
        self.at += 1;
        Some(leaf.get(self.at - 1))
    }

    fn next_back(&mut self) -> Option<(KeyRef<'a>, Record<'a>)> {
        let leaf = self.leaf.filter(|_| self.at < self.end)?;
        self.end -= 1;
        Some(leaf.get(self.end))
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = (KeyRef<'a>, Record<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.front.next() {
                return Some(entry);
            }
            match self.leaves.next() {
                Some((_, leaf)) => self.front = Run::new(leaf),
                None => return self.back.next(),
            }
        }
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.back.next_back() {
                return Some(entry);
            }
            match self.leaves.next_back() {
                Some((_, leaf)) => self.back = Run::new(leaf),
                None => return self.front.next_back(),
            }
        }
    }
}
