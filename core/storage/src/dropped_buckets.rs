//! Copies of buckets that left while a snapshot was being written.
//!
//! A snapshot shows the store as of one log position, and takes many turns. Versions keep it apart from later writes, but a
//! bucket that is given away goes with all its versions. So the store copies the bucket for each scan that has yet to read
//! its table. Without the copy the snapshot would own a bucket and lack its rows, and the log behind it would replay
//! differently: a unique index that these rows once refused would be built.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use basalt_base::BucketId;

use super::key::KeyRef;
use crate::mvcc_tree::{BucketTree, Chain};
use crate::ordered_map::ALL_KEYS;

/// The buckets that one scan still needs, by the [number](super::table::Table::number) of their table's rows.
#[derive(Debug, Default)]
pub struct DroppedBuckets {
    /// Has an entry for each table that the scan has not finished.
    of_tables: BTreeMap<u64, BTreeMap<BucketId, BucketTree>>,
    /// Memory held by all the copies, in bytes.
    bytes: u64,
}

impl DroppedBuckets {
    pub fn of_tables(numbers: impl Iterator<Item = u64>) -> DroppedBuckets {
        let of_tables = numbers.map(|number| (number, BTreeMap::new())).collect();
        DroppedBuckets { of_tables, bytes: 0 }
    }

    /// Memory held by the copies, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Copies a bucket that is dropped. If it comes back and goes again, the first copy stays: it has the scan's rows.
    pub fn keep(&mut self, table: u64, bucket: BucketId, tree: &BucketTree) {
        if let Some(buckets) = self.of_tables.get_mut(&table) {
            basalt_runtime::sometimes!("snapshots: a bucket leaves while it is being scanned");
            if let Entry::Vacant(place) = buckets.entry(bucket) {
                self.bytes += place.insert(tree.clone()).bytes();
            }
        }
    }

    /// Frees the copies of a table's buckets below `bucket`, which the scan has passed.
    pub fn release_below(&mut self, table: u64, bucket: BucketId) {
        if let Some(buckets) = self.of_tables.get_mut(&table) {
            let needed = buckets.split_off(&bucket);
            let passed = std::mem::replace(buckets, needed);
            self.bytes -= passed.values().map(BucketTree::bytes).sum::<u64>();
        }
    }

    /// Frees the copies of a table that the scan has finished, and makes no more.
    pub fn release(&mut self, table: u64) {
        let passed = self.of_tables.remove(&table).unwrap_or_default();
        self.bytes -= passed.values().map(BucketTree::bytes).sum::<u64>();
    }

    /// The keys in a table's copies behind a position, in bucket and key order.
    pub fn keys_of(
        &self,
        table: u64,
        from: (BucketId, Option<&[u8]>),
    ) -> impl Iterator<Item = (BucketId, KeyRef<'_>, Chain<'_>)> {
        let buckets =
            self.of_tables.get(&table).into_iter().flat_map(move |all| all.range(from.0..));
        keys_behind(buckets.map(|(bucket, tree)| (*bucket, tree)), from)
    }
}

/// The keys of `buckets`; of the bucket `first`, only those behind `after`.
pub fn keys_behind<'a>(
    buckets: impl Iterator<Item = (BucketId, &'a BucketTree)>,
    (first, after): (BucketId, Option<&[u8]>),
) -> impl Iterator<Item = (BucketId, KeyRef<'a>, Chain<'a>)> {
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    buckets.flat_map(move |(bucket, tree)| {
        let range = if bucket == first { (start, Bound::Unbounded) } else { ALL_KEYS };
        tree.range(range).map(move |(key, chain)| (bucket, key, chain))
    })
}
