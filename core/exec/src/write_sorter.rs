//! Sorts the writes to one table by bucket and key, in small steps.
//!
//! ```text
//!   push ──► bucket 1: [write write] [write …      blocks of encoded writes, in arrival order
//!            bucket 2: [write …
//!   drain ◄── the current bucket's sorted runs, merged
//! ```
//! Distributing the writes by bucket does most of the sorting, and leaves each bucket's keys and rows
//! adjacent in memory for all later steps. The [`RowWrite`]s refer to the blocks, so a write needs no
//! allocation of its own.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use basalt_base::{BucketId, TableId};
use basalt_storage::inline_key::compare;
use basalt_types::RowWrite;
use bytes::Bytes;

/// The sizes in bytes of the first and of the largest block of a bucket.
const BLOCK_BYTES_MIN: usize = 512;
const BLOCK_BYTES_MAX: usize = 8 << 10;
/// The number of writes at which a sorted run ends, which bounds the time of one step.
const RUN_WRITES: usize = if cfg!(test) { 8 } else { 2_048 };
/// The number of fields before the key of an encoded write: its number, the length of its key, and 0
/// for a deletion or else one more than the length of its row. Each is a `u32`.
const HEADER_FIELDS: usize = 3;
const HEADER_BYTES: usize = HEADER_FIELDS * size_of::<u32>();

/// A sorter of writes. All are pushed before the first is drained.
#[derive(Debug, Default)]
pub struct WriteSorter {
    /// The blocks of each bucket, indexed by its ID.
    buckets: Vec<BucketBlocks>,
    pushed: usize,
    drained: usize,
    /// The index in `buckets` of the bucket that is being drained.
    current: usize,
    runs: BinaryHeap<SortedRun>,
}

#[derive(Debug, Default)]
struct BucketBlocks {
    blocks: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Debug)]
struct NumberedWrite {
    number: u32,
    key: Bytes,
    row: Option<Bytes>,
}

impl NumberedWrite {
    fn order(&self, other: &NumberedWrite) -> Ordering {
        compare(&self.key, &other.key).then(self.number.cmp(&other.number))
    }
}

/// A nonempty list of writes in descending order. The run with the smallest write is the greatest.
#[derive(Debug)]
struct SortedRun(Vec<NumberedWrite>);

impl Ord for SortedRun {
    fn cmp(&self, other: &SortedRun) -> Ordering {
        other.0[other.0.len() - 1].order(&self.0[self.0.len() - 1])
    }
}

impl PartialOrd for SortedRun {
    fn partial_cmp(&self, other: &SortedRun) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SortedRun {
    fn eq(&self, other: &SortedRun) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for SortedRun {}

impl WriteSorter {
    /// Returns the number of writes that were pushed, including those that are drained.
    pub fn pushed(&self) -> usize {
        self.pushed
    }

    /// Returns whether all writes are drained.
    pub fn is_drained(&self) -> bool {
        self.drained == self.pushed
    }

    /// Adds the write of `row` at `key`, or a deletion for `None`. Writes are numbered from 0.
    pub fn push(&mut self, bucket: BucketId, key: &[u8], row: Option<&[u8]>) {
        assert_eq!(self.current, 0, "a write is pushed after the first was drained");
        let at = usize::from(bucket.0);
        if at >= self.buckets.len() {
            self.buckets.resize_with(at + 1, BucketBlocks::default);
        }
        let BucketBlocks { blocks, bytes } = &mut self.buckets[at];
        let size = HEADER_BYTES + key.len() + row.map_or(0, <[u8]>::len);
        if blocks.last().is_none_or(|last| last.capacity() - last.len() < size) {
            blocks.push(Vec::with_capacity(
                size.max((*bytes).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX)),
            ));
        }
        let block = blocks.last_mut().expect("the bucket has a block");
        for field in [self.pushed, key.len(), row.map_or(0, |row| row.len() + 1)] {
            let field = u32::try_from(field).expect("memory limits bound the writes");
            block.extend_from_slice(&field.to_le_bytes());
        }
        block.extend_from_slice(key);
        block.extend_from_slice(row.unwrap_or_default());
        *bytes += size;
        self.pushed += 1;
    }

    /// Passes up to `limit` more writes to `take`, each with its number, as writes to `table`. Writes
    /// with the same key come in the order in which they were pushed. Sorting also counts toward
    /// `limit`, so a call may pass fewer writes or none.
    pub fn drain(&mut self, table: TableId, limit: usize, take: &mut dyn FnMut(u32, RowWrite)) {
        let mut work = 0;
        while work < limit && !self.is_drained() {
            if !self.buckets[self.current].blocks.is_empty() {
                work += self.sort_run().div_ceil(2);
                continue;
            }
            let Some(mut run) = self.runs.peek_mut() else {
                self.current += 1;
                continue;
            };
            let next = if run.0.len() == 1 { PeekMut::pop(run).0.pop() } else { run.0.pop() };
            let NumberedWrite { number, key, row } = next.expect("a run is not empty");
            take(number, RowWrite { table, bucket: BucketId(self.current as u16), key, row });
            self.drained += 1;
            work += 1;
        }
    }

    /// Turns the last blocks of the current bucket into a run, and returns its length.
    fn sort_run(&mut self) -> usize {
        let (blocks, mut run) = (&mut self.buckets[self.current].blocks, Vec::new());
        while run.len() < RUN_WRITES
            && let Some(block) = blocks.pop()
        {
            let start = run.len();
            decode(&Bytes::from(block), &mut run);
            // Writes that arrived in ascending order then need no sorting.
            run[start..].reverse();
        }
        run.sort_unstable_by(|a, b| b.order(a));
        let len = run.len();
        self.runs.push(SortedRun(run));
        len
    }
}

/// Appends the writes in `block` to `writes`.
fn decode(block: &Bytes, writes: &mut Vec<NumberedWrite>) {
    let mut at = 0;
    while at < block.len() {
        let fields = block[at..at + HEADER_BYTES].as_chunks().0;
        let [number, key_bytes, row_bytes]: [u32; HEADER_FIELDS] =
            std::array::from_fn(|field| u32::from_le_bytes(fields[field]));
        let key = at + HEADER_BYTES..at + HEADER_BYTES + key_bytes as usize;
        at = key.end + row_bytes.saturating_sub(1) as usize;
        let row = (row_bytes > 0).then(|| block.slice(key.end..at));
        writes.push(NumberedWrite { number, key: block.slice(key), row });
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn write() -> impl Strategy<Value = (u16, Vec<u8>, Option<Vec<u8>>)> {
        let row = prop_oneof![8 => 0..150_usize, 1 => 5_000..10_000_usize];
        let row = prop::option::of(row.prop_map(|length| vec![length as u8; length]));
        (prop_oneof![0..3_u16, Just(2_999)], prop::collection::vec(0..3_u8, 0..12), row)
    }

    proptest! {
        #[test]
        fn matches_a_stable_sort(writes in prop::collection::vec(write(), 0..200), limit in 1..30_usize) {
            let (mut sorter, mut found) = (WriteSorter::default(), Vec::new());
            for (bucket, key, row) in &writes {
                sorter.push(BucketId(*bucket), key, row.as_deref());
            }
            while !sorter.is_drained() {
                let before = found.len();
                sorter.drain(TableId(1), limit, &mut |number, write| {
                    let row = write.row.map(|row| row.to_vec());
                    found.push((number, (write.bucket.0, write.key.to_vec(), row)));
                });
                assert!(found.len() <= before + limit);
            }
            let mut expected: Vec<_> = (0..).zip(writes).collect();
            expected.sort_by(|(_, a), (_, b)| (a.0, &a.1).cmp(&(b.0, &b.1)));
            assert_eq!(found, expected);
        }
    }
}
