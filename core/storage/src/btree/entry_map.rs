//! A B+tree from index keys to the locations of their rows, with prefix-compressed leaves.
//!
//! A leaf stores the prefix that its keys share once, followed by its entries in key order:
//!
//! | bytes | field |
//! |---|---|
//! | 2 | the bucket |
//! | 1 | the length of the primary key (6 bits), and the number of versions minus 1 (2 bits) |
//! | 0 or 6 | the same two numbers in 2 and 4 bytes, if the previous byte is [`WIDE`] |
//! | the rest | the key after the prefix |
//!
//! Leaves are smaller than those of rows, because most inserts into an index are not ascending and
//! must move the later entries.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::Range;

use basalt_base::BucketId;
use basalt_runtime::memory::allocation_bytes;

use super::leaf_index::{LeafIndex, Leaves};
use super::separator;
use crate::inline_key::{Key, KeyRef, compare};
use crate::ordered_map::{ALL_KEYS, KeyRange, is_inverted};

/// The maximum size in bytes of the entries of a leaf, excluding its prefix.
const LEAF_BYTES: usize = if cfg!(test) { 64 } else { 1_536 };
/// The smallest allocation of a leaf in bytes, which spares a growing one the tiny size classes.
const ALLOCATION_MIN: usize = 32;
const HEADER: usize = 3;
const WIDE_HEADER: usize = HEADER + 6;
/// The third byte of an entry whose numbers do not fit in that byte.
const WIDE: u8 = u8::MAX;

/// The value of an index entry: the location of its row and a reference count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexEntry {
    pub bucket: BucketId,
    /// The length in bytes of the primary key at the end of the index key.
    pub primary_key_bytes: u16,
    /// The number of row versions that have this index key, which is at least 1.
    pub versions: u32,
}

impl IndexEntry {
    /// Extracts the primary key from this entry's index key.
    pub fn primary_key(self, index_key: KeyRef<'_>) -> Key {
        index_key.skip(index_key.len() - usize::from(self.primary_key_bytes)).to_key()
    }

    /// Returns a buffer that starts with the encoded entry, and the length of that encoding.
    fn encode(self) -> ([u8; WIDE_HEADER], usize) {
        let [low, high] = self.bucket.0.to_le_bytes();
        let ([a, b], [c, d, e, f]) =
            (self.primary_key_bytes.to_le_bytes(), self.versions.to_le_bytes());
        if self.primary_key_bytes < u16::from(WIDE >> 2) && (1..=4).contains(&self.versions) {
            return ([low, high, a << 2 | (c - 1), 0, 0, 0, 0, 0, 0], HEADER);
        }
        ([low, high, WIDE, a, b, c, d, e, f], WIDE_HEADER)
    }

    fn decode(bytes: &[u8]) -> IndexEntry {
        let bucket = BucketId(u16::from_le_bytes([bytes[0], bytes[1]]));
        let (primary_key_bytes, versions) = match bytes[2..] {
            [WIDE, a, b, c, d, e, f, ..] => {
                (u16::from_le_bytes([a, b]), u32::from_le_bytes([c, d, e, f]))
            }
            _ => (u16::from(bytes[2] >> 2), u32::from(bytes[2] & 3) + 1),
        };
        IndexEntry { bucket, primary_key_bytes, versions }
    }
}

/// An ordered map from index keys to entries.
#[derive(Debug, Default)]
pub struct EntryMap {
    /// The leaves, none of which is empty. The first leaf's separator is the empty key.
    leaves: LeafIndex<Leaf>,
    /// The bytes allocated for the leaves and their separator keys.
    bytes: u64,
}

impl EntryMap {
    /// Returns the allocated bytes.
    pub fn bytes(&self) -> u64 {
        self.leaves.bytes() + self.bytes
    }

    /// Recomputes [`Self::bytes`] from scratch, for verification.
    pub fn recount_bytes(&self) -> u64 {
        let bytes = |(first, leaf): (&Key, &Leaf)| first.heap_bytes() + leaf.heap_bytes();
        self.leaves.bytes() + self.leaves.range(ALL_KEYS).map(bytes).sum::<u64>()
    }

    /// Replaces the entry at `key` with the result of `change`. `None` stands for no entry.
    pub fn update(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Option<IndexEntry>) -> Option<IndexEntry>,
    ) {
        let Some(leaf) = self.leaves.leaf_of_mut(key) else {
            return change(None).into_iter().for_each(|entry| self.insert(key, entry));
        };
        let (found, before) = (leaf.find(key), leaf.heap_bytes());
        match (found, change(found.ok().map(|at| leaf.get(at).1))) {
            (Err(_), None) => {}
            (Err(at), Some(entry)) if leaf.has_room(key, entry) => {
                leaf.insert(at, key, entry);
                self.bytes = self.bytes + leaf.heap_bytes() - before;
            }
            (Err(_), Some(entry)) => self.insert(key, entry),
            (Ok(at), Some(entry)) if leaf.overwrite(at, entry) => {}
            (Ok(at), replacement) => {
                leaf.remove(at);
                let after = leaf.heap_bytes();
                self.bytes = self.bytes + after - before;
                if leaf.len() == 0 || after < before && leaf.size() < LEAF_BYTES / 4 {
                    self.merge_leaf(key);
                }
                replacement.into_iter().for_each(|entry| self.insert(key, entry));
            }
        }
    }

    /// Returns the greatest key, if there is one.
    pub fn last_key(&self) -> Option<KeyRef<'_>> {
        let (_, leaf) = self.leaves.range(ALL_KEYS).next_back()?;
        Some(leaf.get(leaf.len() - 1).0)
    }

    /// Adds `entries` a whole leaf at a time. Their keys must ascend and follow all others.
    pub fn append(&mut self, mut entries: &[(Key, IndexEntry)]) {
        if let Some((_, leaf)) = self.leaves.last_mut() {
            let before = leaf.heap_bytes();
            while let [(key, entry), rest @ ..] = entries
                && leaf.has_room(key.as_slice(), *entry)
            {
                leaf.insert(leaf.len(), key.as_slice(), *entry);
                entries = rest;
            }
            self.bytes = self.bytes + leaf.heap_bytes() - before;
        }
        while let Some((first, _)) = entries.first() {
            let (own, rest) = entries.split_at(Leaf::count_that_fits(entries));
            let first = KeyRef::from(first.as_slice());
            let first = self.last_key().map_or(Key::new(&[]), |last| separator(last, first));
            let own = own.iter().map(|(key, entry)| (key.as_slice().into(), *entry));
            self.add_leaf(first, Leaf::from_entries(own));
            entries = rest;
        }
    }

    /// Inserts a new key, and splits or adds leaves if necessary.
    fn insert(&mut self, key: &[u8], entry: IndexEntry) {
        let single = || Leaf::from_entries([(key.into(), entry)].into_iter());
        while let Some((first, mut leaf)) = self.take_leaf_of(key) {
            let at = leaf.find(key).expect_err("an inserted key is not in the map yet");
            let len = leaf.len();
            // A key at the edge of a full leaf starts another one, which gets the whole gap between
            // the two. Ascending and descending inserts thus both leave full leaves behind.
            if leaf.has_room(key, entry) {
                leaf.insert(at, key, entry);
                return self.add_leaf(first, leaf);
            } else if at == len {
                let successor = [leaf.get(len - 1).0.to_vec(), vec![0]].concat();
                self.add_leaf(Key::new(&successor), single());
                return self.add_leaf(first, leaf);
            } else if at == 0 {
                self.add_leaf(first, single());
                return self.add_leaf(leaf.get(0).0.to_key(), leaf);
            }
            let middle = separator(leaf.get(len / 2 - 1).0, leaf.get(len / 2).0);
            self.add_leaf(first, Leaf::from_entries(leaf.entries(0..len / 2)));
            self.add_leaf(middle, Leaf::from_entries(leaf.entries(len / 2..len)));
        }
        self.add_leaf(Key::new(&[]), single());
    }

    /// Merges the leaf for `key` with its right sibling if it is empty or the result is small.
    fn merge_leaf(&mut self, key: &[u8]) {
        let (first, leaf) = self.take_leaf_of(key).expect("the key was in a leaf");
        let next = self.leaves.range((Excluded(first.as_slice()), Unbounded)).next();
        let next = next.filter(|(_, right)| leaf.len() == 0 || leaf.fits_with(right));
        let next = next.map(|(next, _)| next.clone());
        match next.and_then(|next| self.take_leaf_of(next.as_slice())) {
            Some((_, right)) => {
                let entries = leaf.entries(0..leaf.len()).chain(right.entries(0..right.len()));
                self.add_leaf(first, Leaf::from_entries(entries));
            }
            None if leaf.len() == 0 => {}
            None => self.add_leaf(first, leaf),
        }
    }

    /// Returns the entries in `range` in order. An inverted range is empty.
    pub fn range<'a>(
        &'a self,
        range: KeyRange<'_>,
    ) -> impl DoubleEndedIterator<Item = (KeyRef<'a>, IndexEntry)> + use<'a> {
        let (start, end) = range;
        let first = match start {
            Unbounded => None,
            Included(key) | Excluded(key) => self.leaves.leaf_of(key),
        };
        let from = first.map_or(Unbounded, |(first, _)| Included(first.as_slice()));
        let leaves =
            if is_inverted(range) { Leaves::default() } else { self.leaves.range((from, end)) };
        let front = first.map(|(_, leaf)| (leaf, leaf.start_of(start)));
        let back = leaves.clone().next_back().map(|(_, leaf)| (leaf, leaf.end_of(end)));
        leaves.flat_map(move |(_, leaf)| {
            let position = |edge: Option<(&Leaf, usize)>| {
                edge.filter(|(outermost, _)| std::ptr::eq(*outermost, leaf)).map(|(_, at)| at)
            };
            leaf.entries(position(front).unwrap_or(0)..position(back).unwrap_or(leaf.len()))
        })
    }

    /// Frees up to `budget` entries and returns how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        let mut swept = 0;
        while swept < budget
            && let Some(last) = self.leaves.last_mut().map(|(first, _)| first.clone())
            && let Some((first, leaf)) = self.take_leaf_of(last.as_slice())
        {
            let kept = leaf.len().saturating_sub(budget - swept);
            swept += leaf.len() - kept;
            if kept > 0 {
                self.add_leaf(first, Leaf::from_entries(leaf.entries(0..kept)));
            }
        }
        swept
    }

    fn add_leaf(&mut self, first: Key, leaf: Leaf) {
        assert!(KeyRef::from(first.as_slice()) <= leaf.get(0).0, "leaf precedes its separator");
        self.bytes += first.heap_bytes() + leaf.heap_bytes();
        self.leaves.insert(first, leaf);
    }

    /// Removes the leaf whose range contains `key`, and returns it with its separator key.
    fn take_leaf_of(&mut self, key: &[u8]) -> Option<(Key, Leaf)> {
        let first = self.leaves.leaf_of(key)?.0.clone();
        let leaf = self.leaves.remove(&first)?;
        self.bytes -= first.heap_bytes() + leaf.heap_bytes();
        Some((first, leaf))
    }
}

/// The entries of adjacent keys.
#[derive(Clone, Debug)]
struct Leaf {
    /// The prefix of all keys, followed by the entries.
    bytes: Vec<u8>,
    /// The offset at which each entry ends, counted from the end of the prefix.
    ends: Vec<u16>,
}

impl Leaf {
    /// Builds a leaf with the longest possible prefix from a nonempty list of ascending `entries`.
    fn from_entries<'a>(
        entries: impl DoubleEndedIterator<Item = (KeyRef<'a>, IndexEntry)> + Clone,
    ) -> Leaf {
        let ends = entries.clone().next().zip(entries.clone().next_back());
        let ((first, _), (last, _)) = ends.expect("a leaf has an entry");
        let prefix = first.common_prefix_len(last);
        let mut leaf = Leaf { bytes: Vec::new(), ends: Vec::new() };
        let (count, size) = entries.clone().fold((0, prefix), |(count, size), (key, entry)| {
            (count + 1, size + entry.encode().1 + key.len() - prefix)
        });
        reserve(&mut leaf.bytes, size);
        reserve(&mut leaf.ends, count);
        first.truncated(prefix).append_to(&mut leaf.bytes);
        for (key, entry) in entries {
            let (header, len) = entry.encode();
            leaf.bytes.extend_from_slice(&header[..len]);
            key.skip(prefix).append_to(&mut leaf.bytes);
            leaf.ends.push((leaf.bytes.len() - prefix) as u16);
        }
        assert!(size - prefix <= LEAF_BYTES, "{count} entries overfill a leaf");
        leaf
    }

    /// Returns how many of the first ascending `entries` fit in one leaf, which is at least one.
    fn count_that_fits(entries: &[(Key, IndexEntry)]) -> usize {
        let (mut prefix, mut size) = (entries[0].0.as_slice(), 0);
        for (at, (key, entry)) in entries.iter().enumerate() {
            let key = key.as_slice();
            if !key.starts_with(prefix) {
                prefix = &prefix[..KeyRef::from(key).common_prefix_len(prefix.into())];
            }
            size += entry.encode().1 + key.len();
            if size - (at + 1) * prefix.len() > LEAF_BYTES {
                return at;
            }
        }
        entries.len()
    }

    fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the size of the entries in bytes.
    fn size(&self) -> usize {
        self.ends.last().map_or(0, |end| usize::from(*end))
    }

    fn heap_bytes(&self) -> u64 {
        allocation_bytes(self.bytes.capacity())
            + allocation_bytes(self.ends.capacity() * size_of::<u16>())
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.bytes.len() - self.size()]
    }

    /// Returns the size that the entries would have with a prefix of only `prefix` bytes.
    fn size_with_prefix(&self, prefix: usize) -> usize {
        self.size() + self.len() * (self.prefix().len() - prefix)
    }

    /// Returns the number of leading bytes that `key` has in common with the prefix.
    fn shared_with(&self, key: &[u8]) -> usize {
        let prefix = self.prefix();
        if key.starts_with(prefix) {
            return prefix.len();
        }
        prefix.iter().zip(key).take_while(|(a, b)| a == b).count()
    }

    fn has_room(&self, key: &[u8], entry: IndexEntry) -> bool {
        let shared = self.shared_with(key);
        self.size_with_prefix(shared) + entry.encode().1 + key.len() - shared <= LEAF_BYTES
    }

    /// Returns whether this leaf and `other` together would fill at most half a leaf.
    fn fits_with(&self, other: &Leaf) -> bool {
        let shared = self.shared_with(other.prefix());
        self.size_with_prefix(shared) + other.size_with_prefix(shared) <= LEAF_BYTES / 2
    }

    /// Returns the offset of the entry at position `at`, counted from the end of the prefix.
    #[inline]
    fn offset(&self, at: usize) -> usize {
        if at == 0 { 0 } else { usize::from(self.ends[at - 1]) }
    }

    /// Splits the entry at position `at` into its header and its key suffix. `entries` are the
    /// bytes after the prefix.
    #[inline]
    fn split_entry<'a>(&self, entries: &'a [u8], at: usize) -> (&'a [u8], &'a [u8]) {
        let entry = &entries[self.offset(at)..usize::from(self.ends[at])];
        entry.split_at(if entry[2] == WIDE { WIDE_HEADER } else { HEADER })
    }

    fn get(&self, at: usize) -> (KeyRef<'_>, IndexEntry) {
        let (prefix, entries) = self.bytes.split_at(self.prefix().len());
        let (header, rest) = self.split_entry(entries, at);
        (KeyRef::new(prefix, rest), IndexEntry::decode(header))
    }

    fn entries(
        &self,
        at: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (KeyRef<'_>, IndexEntry)> + Clone {
        at.map(|at| self.get(at))
    }

    /// Searches for `key`. Returns `Ok` with its position, or `Err` with the insertion point.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (prefix, entries) = self.bytes.split_at(self.prefix().len());
        let (start, rest) = key.split_at(prefix.len().min(key.len()));
        let order = compare(start, prefix);
        if order.is_ne() {
            return Err(if order.is_lt() { 0 } else { self.len() });
        }
        // Keys often ascend, so the last entry comes first.
        let (mut low, mut high, mut middle) = (0, self.len(), self.len().saturating_sub(1));
        while low < high {
            match compare(self.split_entry(entries, middle).1, rest) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Greater => high = middle,
                std::cmp::Ordering::Equal => return Ok(middle),
            }
            middle = (low + high) / 2;
        }
        Err(low)
    }

    /// Returns the position of the first entry that the lower bound `start` admits.
    fn start_of(&self, start: Bound<&[u8]>) -> usize {
        match start {
            Unbounded => 0,
            Included(key) => self.find(key).unwrap_or_else(|at| at),
            Excluded(key) => self.find(key).map_or_else(|at| at, |at| at + 1),
        }
    }

    /// Returns the position after the last entry that the upper bound `end` admits.
    fn end_of(&self, end: Bound<&[u8]>) -> usize {
        match end {
            Unbounded => self.len(),
            Included(key) => self.start_of(Excluded(key)),
            Excluded(key) => self.start_of(Included(key)),
        }
    }

    /// Inserts an entry at position `at`, which must preserve the key order. The leaf must
    /// [have room](Leaf::has_room).
    fn insert(&mut self, at: usize, key: &[u8], entry: IndexEntry) {
        let Some(rest) = key.strip_prefix(self.prefix()) else {
            let entries = self.entries(0..at).chain([(key.into(), entry)]);
            *self = Leaf::from_entries(entries.chain(self.entries(at..self.len())));
            return;
        };
        let (header, len) = entry.encode();
        let (offset, added, used) = (self.offset(at), len + rest.len(), self.bytes.len());
        let start = self.prefix().len() + offset;
        reserve(&mut self.bytes, added);
        self.bytes.extend_from_slice(&header[..len]);
        self.bytes.extend_from_slice(rest);
        if start < used {
            self.bytes.copy_within(start..used, start + added);
            self.bytes[start..start + len].copy_from_slice(&header[..len]);
            self.bytes[start + len..start + added].copy_from_slice(rest);
        }
        reserve(&mut self.ends, 1);
        self.ends.insert(at, offset as u16);
        for end in &mut self.ends[at..] {
            *end = end.wrapping_add(added as u16);
        }
    }

    /// Replaces the entry at position `at` if its size stays the same, and returns whether it does.
    fn overwrite(&mut self, at: usize, entry: IndexEntry) -> bool {
        let (start, (header, len)) = (self.prefix().len() + self.offset(at), entry.encode());
        let has_same_size = (self.bytes[start + 2] == WIDE) == (len == WIDE_HEADER);
        if has_same_size {
            self.bytes[start..start + len].copy_from_slice(&header[..len]);
        }
        has_same_size
    }

    /// Removes the entry at position `at`, and shrinks the allocation once it is half unused.
    fn remove(&mut self, at: usize) {
        let (prefix, start, end) = (self.prefix().len(), self.offset(at), self.offset(at + 1));
        self.bytes.drain(prefix + start..prefix + end);
        self.ends.remove(at);
        for later in &mut self.ends[at..] {
            *later = later.wrapping_sub((end - start) as u16);
        }
        if self.len() > 0 && self.bytes.capacity() > ALLOCATION_MIN.max(2 * self.bytes.len()) {
            *self = Leaf::from_entries(self.entries(0..self.len()));
        }
    }
}

/// Makes room for `additional` items in `items`, by growing it only to the next size class.
fn reserve<T>(items: &mut Vec<T>, additional: usize) {
    let needed = items.len() + additional;
    if needed > items.capacity() {
        let bytes = allocation_bytes((needed * size_of::<T>()).max(ALLOCATION_MIN));
        items.reserve_exact(bytes as usize / size_of::<T>() - items.len());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use basalt_runtime::Rng;
    use proptest::prelude::*;

    use super::*;

    /// Returns a key over a tiny alphabet, which sometimes has a run that exceeds a leaf.
    fn random_key(rng: &mut Rng) -> Vec<u8> {
        let mut key: Vec<u8> = (0..rng.range(1, 4)).map(|_| rng.below(4) as u8).collect();
        if rng.below(8) == 0 {
            key.resize(key.len() + 2 * LEAF_BYTES, 7);
            key.push(rng.below(20) as u8);
        }
        key
    }

    fn random_bound<'k>(rng: &mut Rng, key: &'k [u8]) -> Bound<&'k [u8]> {
        [Unbounded, Included(key), Excluded(key)][rng.below(3) as usize]
    }

    fn random_entry(rng: &mut Rng) -> IndexEntry {
        IndexEntry {
            bucket: BucketId(rng.below(1 << 16) as u16),
            primary_key_bytes: [1, 62, 63, 300][rng.below(4) as usize],
            versions: [1, 1, 4, 5, u32::MAX][rng.below(5) as usize],
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(60))]

        #[test]
        fn appended_entries_are_found(seed in any::<u64>()) {
            let rng = &mut Rng::from_u64(seed);
            let model: BTreeMap<Key, IndexEntry> =
                (0..300).map(|_| (Key::new(&random_key(rng)), random_entry(rng))).collect();
            let (mut map, entries) = (EntryMap::default(), Vec::from_iter(model));
            entries.chunks(rng.range(1, 40) as usize).for_each(|chunk| map.append(chunk));
            assert_eq!(map.bytes(), map.recount_bytes());
            let found = map.range(ALL_KEYS).map(|(key, entry)| (key.to_key(), entry));
            assert_eq!(found.collect::<Vec<_>>(), entries);
            for (key, entry) in entries {
                map.update(key.as_slice(), |found| {
                    assert_eq!(found, Some(entry));
                    None
                });
            }
            assert!(map.last_key().is_none());
        }

        #[test]
        fn behaves_as_an_ordered_map(seed in any::<u64>()) {
            let rng = &mut Rng::from_u64(seed);
            let (mut map, mut model) = (EntryMap::default(), BTreeMap::new());
            for step in 0..1_200 {
                // The map alternately grows and shrinks.
                let keeps = rng.below(10) < if step / 300 % 2 == 0 { 8 } else { 1 };
                let (key, entry) = (random_key(rng), keeps.then(|| random_entry(rng)));
                map.update(&key, |found| {
                    assert_eq!(found, model.remove(&key));
                    entry
                });
                model.extend(entry.map(|entry| (key, entry)));
                assert_eq!(map.bytes(), map.recount_bytes());

                let (low, high) = (random_key(rng), random_key(rng));
                let range = (random_bound(rng, &low), random_bound(rng, &high));
                let owned = |(key, entry): (KeyRef<'_>, IndexEntry)| (key.to_vec(), entry);
                let mut expected: Vec<_> = model.clone().into_iter().collect();
                expected.retain(|(key, _)| std::ops::RangeBounds::<[u8]>::contains(&range, &key[..]));
                assert_eq!(map.range(range).map(owned).collect::<Vec<_>>(), expected);
                assert!(map.range(range).rev().map(owned).eq(expected.into_iter().rev()));
            }
            let swept = std::iter::repeat_with(|| map.sweep(5)).take_while(|count| *count > 0);
            assert_eq!(swept.sum::<usize>(), model.len());
            assert_eq!(map.bytes(), 0);
        }
    }
}
