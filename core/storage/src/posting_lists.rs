//! The entries of an [inverted index](basalt_types::inverted) in memory.
//!
//! A row has many entries, so they are packed. The entries of one term are split into blocks, each
//! stored under the term and a lower bound of its primary keys:
//!
//! ```text
//!   cat·      → 3 8 9 … 71        each entry: key length, primary key, bucket, row versions
//!   cat·75    → 75 80 …
//!   catch·    → 8
//! ```

use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;
use std::ops::Bound::{Included, Unbounded};

use basalt_base::BucketId;
use basalt_runtime::memory::allocation_bytes;
use basalt_types::inverted::{CODE_TERM, split_key};

use crate::btree::prefetch;
use crate::inline_key::Key;
use crate::ordered_map::map_entry_bytes;

/// The size in bytes above which a block is split.
const BLOCK_BYTES_MAX: usize = 384;
/// The like size for a vector index. A search reads all its entries, and each block begins with a
/// cache miss.
const CODE_BLOCK_BYTES_MAX: usize = 12_288;
/// The least size of an entry that has a code. Other indexes use its term for an empty token.
const CODE_ENTRY_BYTES_MIN: usize = 54;
/// The most blocks that are examined for an estimate.
const ESTIMATED_BLOCKS_MAX: usize = 64;

/// An entry of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Posting<'a> {
    pub primary_key: &'a [u8],
    pub bucket: BucketId,
    /// The number of row versions that have the term.
    pub versions: u32,
}

impl<'a> Posting<'a> {
    /// Returns the first entry of `block` and the rest of the block, or `None` if it is empty.
    #[inline(always)]
    fn read(block: &'a [u8]) -> Option<(Posting<'a>, &'a [u8])> {
        let (len, rest) = block.split_first_chunk()?;
        let (primary_key, rest) = rest.split_at(usize::from(u16::from_le_bytes(*len)));
        let (bucket, rest) = rest.split_first_chunk()?;
        let (versions, rest) = rest.split_first_chunk()?;
        let bucket = BucketId(u16::from_le_bytes(*bucket));
        Some((Posting { primary_key, bucket, versions: u32::from_le_bytes(*versions) }, rest))
    }

    fn size(self) -> usize {
        self.primary_key.len() + 8
    }

    /// Inserts the entry into `block` at the offset `at`.
    fn insert(self, block: &mut Vec<u8>, at: usize) {
        let len = u16::try_from(self.primary_key.len()).expect("the length of keys is limited");
        if block.capacity() < block.len() + self.size() {
            block.reserve_exact(self.size() + block.len() / 4);
        }
        block.extend(len.to_le_bytes());
        block.extend_from_slice(self.primary_key);
        block.extend(self.bucket.0.to_le_bytes());
        block.extend(self.versions.to_le_bytes());
        block[at..].rotate_right(self.size());
    }
}

/// Returns the entries of `block`, each with its offset.
fn postings(block: &[u8]) -> impl Iterator<Item = (usize, Posting<'_>)> {
    let mut rest = block;
    std::iter::from_fn(move || {
        let (at, (posting, after)) = (block.len() - rest.len(), Posting::read(rest)?);
        rest = after;
        Some((at, posting))
    })
}

/// Returns the offset at which the entry for `primary_key` belongs in `block`, and its number of
/// versions, which is 0 if it does not exist.
fn find(block: &[u8], primary_key: &[u8]) -> (usize, u32) {
    match postings(block).find(|(_, posting)| posting.primary_key >= primary_key) {
        Some((at, posting)) if posting.primary_key == primary_key => (at, posting.versions),
        Some((at, _)) => (at, 0),
        None => (block.len(), 0),
    }
}

/// Sets the number of versions of the entry with `primary_key` at the offset `at`.
fn set_versions(block: &mut [u8], at: usize, primary_key: &[u8], versions: u32) {
    block[at + primary_key.len() + 4..][..4].copy_from_slice(&versions.to_le_bytes());
}

fn block_bytes(key: &Key, block: &Vec<u8>) -> u64 {
    map_entry_bytes::<Vec<u8>>() + key.heap_bytes() + allocation_bytes(block.capacity())
}

/// The entries of one inverted index. The key of an entry is a term followed by a primary key.
#[derive(Debug, Default)]
pub struct PostingLists {
    /// No block is empty.
    blocks: BTreeMap<Key, Vec<u8>>,
    bytes: u64,
}

impl PostingLists {
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Recomputes [`Self::bytes`] from scratch, for verification.
    pub fn recount_bytes(&self) -> u64 {
        self.blocks.iter().map(|(key, block)| block_bytes(key, block)).sum()
    }

    /// Adds a reference to the entry `key` for a new version of a row in `bucket`.
    pub fn add(&mut self, key: &[u8], bucket: BucketId) {
        let (term, primary_key) = split_key(key);
        let new = Posting { primary_key, bucket, versions: 1 };
        let mut before = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key)));
        let found = before.next_back().filter(|(start, _)| start.as_slice().starts_with(term));
        let Some((start, block)) = found else {
            let mut block = Vec::new();
            new.insert(&mut block, 0);
            return self.insert_block(term, block);
        };
        let (at, versions) = find(block, primary_key);
        if versions > 0 {
            return set_versions(block, at, primary_key, versions + 1);
        }
        self.bytes -= block_bytes(start, block);
        new.insert(block, at);
        let has_codes = term == CODE_TERM && new.size() >= CODE_ENTRY_BYTES_MIN;
        let upper =
            split(block, at, if has_codes { CODE_BLOCK_BYTES_MAX } else { BLOCK_BYTES_MAX });
        self.bytes += block_bytes(start, block);
        if let Some((first, _)) = Posting::read(&upper) {
            self.insert_block(&[term, first.primary_key].concat(), upper);
        }
    }

    fn insert_block(&mut self, start: &[u8], block: Vec<u8>) {
        let start = Key::new(start);
        self.bytes += block_bytes(&start, &block);
        self.blocks.insert(start, block);
    }

    /// Drops a removed row version's reference to the entry `key`, and the entry with its last
    /// reference.
    pub fn remove(&mut self, key: &[u8]) {
        let (term, primary_key) = split_key(key);
        let mut before = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key)));
        let found = before.next_back().filter(|(start, _)| start.as_slice().starts_with(term));
        let Some((start, block)) = found else { return };
        let at = match find(block, primary_key) {
            (_, 0) => return,
            (at, 1) => at,
            (at, versions) => return set_versions(block, at, primary_key, versions - 1),
        };
        self.bytes -= block_bytes(start, block);
        block.drain(at..at + primary_key.len() + 8);
        if block.is_empty() {
            let start = start.clone();
            self.blocks.remove(&start);
            return;
        }
        if block.capacity() > 2 * block.len() {
            block.shrink_to_fit();
        }
        self.bytes += block_bytes(start, block);
    }

    /// Frees up to `budget` blocks and returns how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        let freed = std::iter::from_fn(|| self.blocks.pop_first()).take(budget);
        freed.inspect(|(start, block)| self.bytes -= block_bytes(start, block)).count()
    }

    /// Returns all entries in key order, each with its term.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Posting<'_>)> {
        self.blocks.iter().flat_map(|(start, block)| {
            postings(block).map(|(_, posting)| (split_key(start.as_slice()).0, posting))
        })
    }

    fn blocks_from(&self, start: &[u8]) -> btree_map::Range<'_, Key, Vec<u8>> {
        self.blocks.range::<[u8], _>((Included(start), Unbounded))
    }

    /// Returns the first term that is not less than `start`.
    pub fn next_term(&self, start: &[u8]) -> Option<&[u8]> {
        self.blocks_from(start).next().map(|(start, _)| split_key(start.as_slice()).0)
    }

    /// Returns a number that grows with the entries whose keys begin with `prefix`, up to a limit.
    pub fn frequency(&self, prefix: &[u8]) -> usize {
        let blocks = self.blocks_from(prefix).take(ESTIMATED_BLOCKS_MAX);
        let blocks = blocks.take_while(|(start, _)| start.as_slice().starts_with(prefix));
        blocks.map(|(_, block)| block.len()).sum()
    }

    /// Returns a cursor over the entries of `term`, which is not yet positioned.
    pub fn cursor(&self, term: &[u8]) -> PostingCursor<'_> {
        PostingCursor { lists: self, term: Key::new(term), rest: &[], following: None }
    }
}

/// Returns the upper part of `block` if that exceeds `bytes_max`, and otherwise nothing. The entry
/// at the offset `inserted` is new. If it is the last, it starts the new block, so that ascending
/// keys fill their blocks.
fn split(block: &mut Vec<u8>, inserted: usize, bytes_max: usize) -> Vec<u8> {
    if block.len() <= bytes_max {
        return Vec::new();
    }
    let last = postings(block).last().map_or(0, |(at, _)| at);
    let middle = postings(block).map(|(at, _)| at).find(|at| *at >= block.len() / 2);
    let at = middle.filter(|_| inserted != last).unwrap_or(last);
    if at == 0 {
        return Vec::new();
    }
    let upper = block.split_off(at);
    block.shrink_to_fit();
    upper
}

/// A position in the entries of one term, which only moves forward.
pub struct PostingCursor<'a> {
    lists: &'a PostingLists,
    term: Key,
    /// The current block, from the current entry on.
    rest: &'a [u8],
    /// The blocks after the current one, or `None` before the first seek.
    following: Option<Peekable<btree_map::Range<'a, Key, Vec<u8>>>>,
}

impl<'a> PostingCursor<'a> {
    /// Returns the entry at which the cursor is positioned, and moves to the next one.
    #[inline(always)]
    pub fn advance(&mut self) -> Option<Posting<'a>> {
        if self.rest.is_empty() {
            self.rest = self.next_block()?;
        }
        let (posting, rest) = Posting::read(self.rest)?;
        self.rest = rest;
        Some(posting)
    }

    #[cold]
    fn next_block(&mut self) -> Option<&'a [u8]> {
        let (term, following) = (self.term.as_slice(), self.following.as_mut()?);
        let (_, block) = following.next_if(|(start, _)| start.as_slice().starts_with(term))?;
        // Each entry's position depends on the previous one, so their cache misses would not
        // overlap.
        prefetch(block);
        Some(block.as_slice())
    }

    /// Moves to the first entry whose primary key is not less than `target`, and returns it.
    pub fn seek(&mut self, target: &[u8]) -> Option<Posting<'a>> {
        let (lists, term) = (self.lists, self.term.as_slice());
        let lower_bound = |start: &'a Key| start.as_slice().strip_prefix(term);
        let is_in_later_block = self.following.as_mut().is_none_or(|following| {
            following
                .peek()
                .and_then(|(start, _)| lower_bound(start))
                .is_some_and(|at| at <= target)
        });
        if is_in_later_block {
            let key = [term, target].concat();
            let mut before = lists.blocks.range::<[u8], _>((Included(term), Included(&key[..])));
            let start = before.next_back().map_or(term, |(start, _)| start.as_slice());
            (self.rest, self.following) = (&[], Some(lists.blocks_from(start).peekable()));
        }
        loop {
            match Posting::read(self.rest) {
                Some((posting, _)) if posting.primary_key >= target => return Some(posting),
                Some((_, rest)) => self.rest = rest,
                None => {
                    let following = self.following.as_mut()?;
                    self.rest = following.next_if(|(start, _)| lower_bound(start).is_some())?.1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_changes_and_seeks_agree_with_a_map() {
        let (mut lists, mut model) = (PostingLists::default(), BTreeMap::<Vec<u8>, u32>::new());
        let mut state = 1_u64;
        let mut random = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        };
        for step in 0..20_000 {
            let (term, row) = ([1, b'a' + random(3) as u8, 0], random(400) as u16);
            let padding = vec![0; if row % 50 == 0 { 500 } else { 0 }];
            let key = [&term[..], &row.to_be_bytes(), &padding].concat();
            if random(100) < if step < 10_000 { 55 } else { 10 } {
                lists.add(&key, BucketId(row));
                *model.entry(key).or_default() += 1;
            } else if let Some(versions) = model.remove(&key) {
                lists.remove(&key);
                model.extend((versions > 1).then_some((key, versions - 1)));
            }
            let (mut cursor, mut target) = (lists.cursor(&term), 0_u16);
            for _ in 0..3 {
                target += random(200) as u16;
                let from = [&term[..], &target.to_be_bytes()].concat();
                let next = model.range(from..).next();
                let expected = next.and_then(|(key, n)| Some((key.strip_prefix(&term)?, *n)));
                let found = cursor.seek(&target.to_be_bytes());
                assert_eq!(found.map(|found| (found.primary_key, found.versions)), expected);
            }
        }
        assert_eq!((lists.iter().count(), lists.bytes()), (model.len(), lists.recount_bytes()));
        lists.sweep(usize::MAX);
        assert_eq!(lists.bytes(), 0);
    }
}
