//! A k-way merge of a table's buckets, which yields the rows in key order.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use basalt_base::BucketId;

use crate::inline_key::KeyRef;
use crate::mvcc_tree::{ChainIter, VersionChain};

/// An iterator that merges the rows of several buckets in ascending key order.
pub struct MergeIter<'a> {
    heads: BinaryHeap<Head<'a>>,
}

/// The next row of one bucket, and the iterator over its remaining rows.
struct Head<'a> {
    key: KeyRef<'a>,
    bucket: BucketId,
    chain: VersionChain<'a>,
    rest: ChainIter<'a>,
}

impl<'a> MergeIter<'a> {
    pub fn new(buckets: impl Iterator<Item = (BucketId, ChainIter<'a>)>) -> MergeIter<'a> {
        MergeIter { heads: buckets.filter_map(|(bucket, rows)| head(bucket, rows)).collect() }
    }
}

impl<'a> Iterator for MergeIter<'a> {
    type Item = (BucketId, KeyRef<'a>, VersionChain<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let Head { key, bucket, chain, rest } = self.heads.pop()?;
        self.heads.extend(head(bucket, rest));
        Some((bucket, key, chain))
    }
}

fn head<'a>(bucket: BucketId, mut rest: ChainIter<'a>) -> Option<Head<'a>> {
    let (key, chain) = rest.next()?;
    Some(Head { key, bucket, chain, rest })
}

impl Ord for Head<'_> {
    /// Reverses the key order, because `BinaryHeap` is a max-heap.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.key, other.bucket).cmp(&(self.key, self.bucket))
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}
