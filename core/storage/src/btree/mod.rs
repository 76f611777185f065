//! A B+tree from keys to the newest row versions, whose [leaves](leaf) store keys and rows inline.
//!
//! ```text
//!   leaf index  ""          "g"         "mu"              separator keys
//!                │           │           │
//!   leaves      a b … f     g h … mi    n o … z           12 KiB when full
//! ```
//! Each leaf is allocated at the size that its entries need, so a split leaves no half-empty pages.
//! Ascending inserts start a new leaf and leave the previous one full, whereas other inserts split
//! a full leaf in two. An operation on one key touches one leaf, or two if it splits or merges. A
//! [sorted run](run) of changes rebuilds each leaf once.

mod entry;
pub mod entry_leaf;
pub mod entry_map;
pub mod key_pattern;
mod leaf;
mod leaf_index;
mod record;
pub mod run;
#[cfg(test)]
mod tests;

use basalt_base::Timestamp;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

pub use leaf::prefetch;
use leaf::{Candidates, LEAF_BYTES, LEAF_BYTES_MAX, Leaf};
use leaf_index::{LeafIndex, LeafPosition, Leaves};
pub use record::{PutAction, Record};

use super::version::{AsOf, VersionRef};
use crate::inline_key::{Key, KeyRef};
use crate::ordered_map::{ALL_KEYS, KeyRange, is_inverted};

/// The size of a group of lookups, all of whose cache lines fit in the first-level cache.
pub const LOOKUPS_MAX: usize = 32;

/// An ordered map from keys to the newest version of each row.
#[derive(Clone, Debug, Default)]
pub struct PackedTree {
    /// The leaves, none of which is empty. The first leaf's separator is the empty key.
    leaves: LeafIndex<Leaf>,
    len: usize,
    /// The bytes allocated for the leaves and their separator keys.
    bytes: u64,
}

/// The result of a search for a key, which is valid until the tree changes.
#[derive(Clone, Copy)]
struct Location {
    leaf: LeafPosition,
    /// `Ok` with the key's position in the leaf, or `Err` with its insertion point.
    entry: Result<usize, usize>,
}

impl PackedTree {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the allocated bytes.
    pub fn bytes(&self) -> u64 {
        self.leaves.bytes() + self.bytes
    }

    /// Recomputes [`Self::bytes`] from scratch, for verification.
    pub fn recount_bytes(&self) -> u64 {
        let leaves = self.leaves.range(ALL_KEYS);
        self.leaves.bytes() + leaves.map(|(first, leaf)| leaf_bytes(first, leaf)).sum::<u64>()
    }

    /// Asserts the invariants of every leaf, the order of the separators and the key count.
    pub fn check(&self) {
        let (mut previous, mut len) = (None::<&Leaf>, 0);
        for (first, leaf) in self.leaves.range(ALL_KEYS) {
            leaf.check();
            assert!(!leaf.is_empty(), "the tree has an empty leaf");
            let separator = KeyRef::from(first.as_slice());
            assert!(separator <= leaf.key(0), "leaf starts before its separator");
            let is_ordered = match previous {
                Some(previous) => previous.key(previous.len() - 1) < separator,
                None => first.as_slice().is_empty(),
            };
            assert!(is_ordered, "separator {first:?} is out of order");
            (previous, len) = (Some(leaf), len + leaf.len());
        }
        assert_eq!(len, self.len, "the key count is wrong");
    }

    #[inline(always)]
    pub fn get(&self, key: &[u8]) -> Option<Record<'_>> {
        self.record_at(self.locate(key)?)
    }

    /// Looks up each key in its tree, if it has one, and calls `found` with the position and
    /// the record of each key that exists, in order. Callers pass up to [`LOOKUPS_MAX`] keys.
    ///
    /// A lookup is a chain of dependent cache misses. Each step is therefore taken for all keys
    /// before the next, so that the misses of different keys overlap. This is the group prefetching
    /// of Chen et al., "Improving Hash Join Performance through Prefetching" (2004).
    #[inline]
    pub fn get_many<'a, 'k>(
        lookups: impl Iterator<Item = (Option<&'a PackedTree>, &'k [u8])> + Clone,
        mut found: impl FnMut(usize, Record<'a>),
    ) {
        for tree in lookups.clone().filter_map(|(tree, _)| tree) {
            tree.leaves.prefetch();
        }
        let mut searches = Vec::with_capacity(LOOKUPS_MAX);
        for (at, (tree, key)) in lookups.enumerate() {
            if let Some((_, leaf)) = tree.and_then(|tree| tree.leaves.leaf_of(key)) {
                searches.push((at, key, leaf, Candidates::default()));
            }
        }
        for (_, _, leaf, _) in &searches {
            leaf.prefetch_slots();
        }
        for (_, key, leaf, candidates) in &mut searches {
            *candidates = leaf.candidates(key);
        }
        for (_, _, leaf, candidates) in &searches {
            leaf.prefetch_entry(*candidates);
        }
        for (at, _, leaf, candidates) in searches {
            if let Ok(entry) = leaf.find_among(candidates) {
                found(at, leaf.record(entry));
            }
        }
    }

    /// Inserts `version` at `key`. If the key exists, calls `merge` with the existing record to
    /// decide whether to keep or replace it.
    pub fn put(
        &mut self,
        key: &[u8],
        version: VersionRef<'_>,
        merge: impl FnOnce(Record<'_>) -> PutAction,
    ) {
        self.put_at(self.locate(key), key, version, merge);
    }

    /// Like [`PackedTree::put`], given the `location` of `key`.
    fn put_at(
        &mut self,
        location: Option<Location>,
        key: &[u8],
        version: VersionRef<'_>,
        merge: impl FnOnce(Record<'_>) -> PutAction,
    ) {
        let fresh = Record { version, has_older: false };
        let Some((leaf, found)) = self.leaf_mut(location) else { return self.insert(key, fresh) };
        match found {
            Err(at) if leaf.has_room_to_insert(key, fresh) => {
                let before = leaf.heap_bytes();
                leaf.insert(at, key, fresh);
                let after = leaf.heap_bytes();
                self.len += 1;
                self.bytes = self.bytes + after - before;
            }
            Err(_) => self.insert(key, fresh),
            Ok(at) => match merge(leaf.record(at)) {
                PutAction::Keep { has_older } => self.set_has_older(key, has_older),
                PutAction::Replace { has_older } => {
                    let record = Record { version, has_older };
                    if !leaf.has_room_to_replace(at, key, record) {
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

    /// Inserts an entry for a new key, splitting or adding a leaf if necessary.
    fn insert(&mut self, key: &[u8], record: Record<'_>) {
        self.len += 1;
        loop {
            let Some((leaf, found)) = self.leaf_mut(self.locate(key)) else {
                return self.add_leaf(Key::new(&[]), Leaf::new(key, key.len(), record));
            };
            let at = found.expect_err("an inserted key is not in the tree yet");
            let (before, size) = (leaf.heap_bytes(), leaf.size_with(key, record));
            // Saturate, because a shorter prefix re-encodes the leaf, which may make it smaller.
            let is_large = size.saturating_sub(leaf.size()) > LEAF_BYTES / 2;
            if size > LEAF_BYTES && leaf.repack() {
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
                (false, Some(split_leaf(leaf, if is_large { at } else { leaf.middle() })))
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

    /// Bulk-loads sorted entries, which must sort after all existing keys.
    pub fn append(&mut self, entries: &[(KeyRef<'_>, Record<'_>)]) {
        // Rebuild the last leaf together with the new entries, because it may have free space.
        let last = self.leaves.last_mut().map(|(first, _)| first.clone());
        let last = last.and_then(|first| self.take_leaf(&first).map(|leaf| (first, leaf)));
        let (mut first, mut all) = (Key::new(&[]), Vec::new());
        if let Some((key, leaf)) = &last {
            assert!(
                entries.first().is_none_or(|(next, _)| leaf.key(leaf.len() - 1) < *next),
                "appended keys must sort after all existing keys"
            );
            first = key.clone();
            all.extend((0..leaf.len()).map(|at| leaf.get(at)).chain(entries.iter().copied()));
        }
        self.add_leaves(first, if last.is_some() { &all } else { entries }, LEAF_BYTES);
        self.len += entries.len();
    }

    /// Packs sorted `entries` into new leaves of up to `size_max` bytes. `first` is the separator
    /// key of the first leaf.
    fn add_leaves(
        &mut self,
        mut first: Key,
        entries: &[(KeyRef<'_>, Record<'_>)],
        size_max: usize,
    ) {
        let mut left = entries;
        while !left.is_empty() {
            let (leaf, taken) = Leaf::from_entries(left, size_max);
            self.add_leaf(first, leaf);
            let (before, remaining) = left.split_at(taken);
            first = match remaining.first() {
                Some((next, _)) => separator(before[taken - 1].0, *next),
                None => break,
            };
            left = remaining;
        }
    }

    /// Converts the intent (provisional row) at `key` to a committed version with the timestamp and
    /// log index `commit`.
    pub fn resolve(&mut self, key: &[u8], commit: AsOf) {
        self.change(self.locate(key), |leaf, at| leaf.resolve(at, commit));
    }

    /// Records whether `key` has older versions outside the tree.
    pub fn set_has_older(&mut self, key: &[u8], has_older: bool) {
        self.change(self.locate(key), |leaf, at| leaf.set_has_older(at, has_older));
    }

    /// Clears `has_older` for `key` if its newest version is a row that is visible at `horizon`.
    /// Returns the timestamp of that row if it did so.
    pub fn forget_hidden_older(&mut self, key: &[u8], horizon: AsOf) -> Option<Timestamp> {
        let mut hidden_since = None;
        self.change(self.locate(key), |leaf, at| {
            hidden_since = leaf.hides_older_since(at, horizon);
            if hidden_since.is_some() {
                leaf.set_has_older(at, false);
            }
        });
        hidden_since
    }

    /// Modifies the entry at `location` in place, if there is one, and splits its leaf if the
    /// entry's growth overfills it.
    fn change(&mut self, location: Option<Location>, change: impl FnOnce(&mut Leaf, usize)) {
        let Some((leaf, Ok(at))) = self.leaf_mut(location) else { return };
        let before = leaf.heap_bytes();
        change(leaf, at);
        let is_full = leaf.len() > 1 && leaf.size() > LEAF_BYTES_MAX;
        let right = is_full.then(|| split_leaf(leaf, leaf.middle()));
        let after = leaf.heap_bytes();
        self.bytes = self.bytes + after - before;
        if let Some((first, right)) = right {
            self.add_leaf(first, right);
        }
    }

    pub fn remove(&mut self, key: &[u8]) {
        self.remove_at(self.locate(key), key);
    }

    /// Like [`PackedTree::remove`], given the `location` of `key`.
    fn remove_at(&mut self, location: Option<Location>, key: &[u8]) {
        let Some((leaf, Ok(at))) = self.leaf_mut(location) else { return };
        let before = leaf.heap_bytes();
        leaf.remove(at);
        let (after, is_empty) = (leaf.heap_bytes(), leaf.is_empty());
        let is_small = after < before && leaf.size() < LEAF_BYTES / 4;
        self.len -= 1;
        self.bytes = self.bytes + after - before;
        if is_empty || is_small {
            self.merge_or_remove_leaf(key);
        }
    }

    /// Removes the last entry in constant time and returns the result of calling `take` on it.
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

    /// Removes the last leaf if it has at most `max_entries` entries, and returns their number.
    pub fn pop_last_leaf(&mut self, max_entries: usize) -> Option<usize> {
        let (first, _) = self.leaves.last_mut().filter(|(_, leaf)| leaf.len() <= max_entries)?;
        let first = first.clone();
        let removed = self.take_leaf(&first)?.len();
        self.len -= removed;
        Some(removed)
    }

    /// Returns the entries in `range` in order. An inverted range is empty.
    pub fn range(&self, range: KeyRange<'_>) -> Range<'_> {
        if is_inverted(range) {
            return Range::default();
        }
        let (start, end) = range;
        let mut leaves = self.leaves.covering(range);
        let mut front = leaves.next().map(|(_, leaf)| LeafCursor::new(leaf)).unwrap_or_default();
        let mut back =
            leaves.next_back().map(|(_, leaf)| LeafCursor::new(leaf)).unwrap_or_default();
        front.skip_to(start);
        if back.leaf.is_some() { &mut back } else { &mut front }.end_at(end);
        Range { leaves, front, back }
    }

    /// Searches for `key`. Returns `None` if the tree is empty.
    fn locate(&self, key: &[u8]) -> Option<Location> {
        let leaf = self.leaves.position_of(key)?;
        Some(Location { leaf, entry: self.leaves.leaf_at(leaf).find(key) })
    }

    #[inline]
    fn record_at(&self, location: Location) -> Option<Record<'_>> {
        Some(self.leaves.leaf_at(location.leaf).record(location.entry.ok()?))
    }

    /// Returns the leaf of `location`, with the [position](Location::entry) in it.
    #[inline]
    fn leaf_mut(
        &mut self,
        location: Option<Location>,
    ) -> Option<(&mut Leaf, Result<usize, usize>)> {
        location.map(|Location { leaf, entry }| (self.leaves.leaf_at_mut(leaf), entry))
    }

    fn add_leaf(&mut self, first: Key, leaf: Leaf) {
        assert!(!leaf.is_empty(), "empty leaf added to the tree");
        assert!(KeyRef::from(first.as_slice()) <= leaf.key(0), "leaf starts before its separator");
        self.bytes += leaf_bytes(&first, &leaf);
        self.leaves.insert(first, leaf);
    }

    fn take_leaf(&mut self, first: &Key) -> Option<Leaf> {
        let leaf = self.leaves.remove(first)?;
        self.bytes -= leaf_bytes(first, &leaf);
        Some(leaf)
    }

    /// Removes the leaf for `key` if it is empty, or merges it with its right sibling if both are
    /// small.
    fn merge_or_remove_leaf(&mut self, key: &[u8]) {
        let Some((first, leaf)) = self.leaves.leaf_of(key) else { return };
        let next = self.leaves.range((Excluded(first.as_slice()), Unbounded)).next();
        let (first, is_empty) = (first.clone(), leaf.is_empty());
        let joined = match next {
            // The first leaf's empty separator must remain, so it passes to the next leaf. Any
            // other separator can be dropped, because its range has no keys.
            Some((next, other)) if is_empty && first.as_slice().is_empty() => {
                Some((next.clone(), other.clone()))
            }
            Some((next, other)) if !is_empty && leaf.size() + other.size() <= LEAF_BYTES / 2 => {
                assert!(
                    leaf.key(leaf.len() - 1) < KeyRef::from(next.as_slice()),
                    "leaf extends past the separator of its right sibling"
                );
                leaf.merged_with(other, LEAF_BYTES / 2).map(|joined| {
                    assert_eq!(joined.len(), leaf.len() + other.len(), "merge lost entries");
                    (next.clone(), joined)
                })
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

/// Splits `leaf` at position `at`, and returns the new right leaf with its separator key.
fn split_leaf(leaf: &mut Leaf, at: usize) -> (Key, Leaf) {
    let len = leaf.len();
    assert!(0 < at && at < len, "split at {at} of {len} entries leaves an empty leaf");
    let first = separator(leaf.key(at - 1), leaf.key(at));
    let right = leaf.split_off(at);
    assert_eq!((leaf.len(), right.len()), (at, len - at), "split lost entries");
    (first, right)
}

/// Returns the shortest key `k` with `left < k <= right`. Requires `left < right`.
fn separator(left: KeyRef<'_>, right: KeyRef<'_>) -> Key {
    assert!(left < right, "keys are out of order at a leaf boundary");
    right.truncated(left.common_prefix_len(right) + 1).to_key()
}

/// A double-ended iterator over a key range.
#[derive(Clone, Debug, Default)]
pub struct Range<'a> {
    leaves: Leaves<'a, Leaf>,
    front: LeafCursor<'a>,
    back: LeafCursor<'a>,
}

/// A nonempty run of adjacent rows in one leaf, all of which are visible to the scan's snapshot.
#[derive(Clone, Debug)]
pub struct AllVisibleRows<'a> {
    leaf: &'a Leaf,
    at: std::ops::Range<usize>,
}

impl<'a> AllVisibleRows<'a> {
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
    /// Consumes the next run of rows in the current leaf, at most `max_rows` but at least one,
    /// without checking each row's visibility. Returns `None` unless the whole leaf is known to be
    /// visible at `at`.
    pub fn next_all_visible(&mut self, at: AsOf, max_rows: usize) -> Option<AllVisibleRows<'a>> {
        if self.front.at == self.front.end {
            self.front = match self.leaves.next() {
                Some((_, leaf)) => LeafCursor::new(leaf),
                None => std::mem::take(&mut self.back),
            };
        }
        let LeafCursor { leaf, at: first, end } = self.front;
        let leaf = leaf.filter(|_| first < end)?;
        leaf.all_visible_since().filter(|newest| at.includes(*newest))?;
        self.front.at = end.min(first.saturating_add(max_rows.max(1)));
        Some(AllVisibleRows { leaf, at: first..self.front.at })
    }
}

/// A cursor over a range of entries in one leaf.
#[derive(Clone, Debug, Default)]
struct LeafCursor<'a> {
    leaf: Option<&'a Leaf>,
    at: usize,
    end: usize,
}

impl<'a> LeafCursor<'a> {
    fn new(leaf: &'a Leaf) -> LeafCursor<'a> {
        LeafCursor { leaf: Some(leaf), at: 0, end: leaf.len() }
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
                Some((_, leaf)) => self.front = LeafCursor::new(leaf),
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
                Some((_, leaf)) => self.back = LeafCursor::new(leaf),
                None => return self.front.next_back(),
            }
        }
    }
}
