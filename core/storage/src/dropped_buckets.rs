//! Retention of buckets that were migrated away while a snapshot was being written.
//!
//! A snapshot captures the store at one log index but takes many turns to write. MVCC isolates it
//! from later writes, but a migrated bucket is dropped with all its versions. The store therefore
//! shares the bucket with each scan that has not finished its table. Otherwise the snapshot
//! would own a bucket but lack its rows, and the following log would replay differently: a unique
//! index that these rows had caused to fail would be built.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use basalt_base::BucketId;

use crate::detached_bucket::DetachedBucket;
use crate::inline_key::KeyRef;
use crate::mvcc_tree::{MvccTree, VersionChain};
use crate::ordered_map::ALL_KEYS;

/// The dropped buckets that one snapshot scan still needs, keyed by `Table::storage_id`.
#[derive(Debug, Default)]
pub struct DroppedBuckets {
    /// The retained buckets of each table that the scan has not finished.
    for_tables: BTreeMap<u64, BTreeMap<BucketId, Rc<MvccTree>>>,
}

impl DroppedBuckets {
    pub fn for_tables(storage_ids: impl Iterator<Item = u64>) -> DroppedBuckets {
        let for_tables = storage_ids.map(|storage_id| (storage_id, BTreeMap::new())).collect();
        DroppedBuckets { for_tables }
    }

    /// Keeps the `rows` of a bucket that is being dropped from being freed, if the snapshot scan
    /// still needs the table whose storage id is `table`. If the bucket migrates back and is
    /// dropped again, the first tree is kept, because it has the rows as of the snapshot.
    pub fn retain_bucket(&mut self, table: u64, rows: &DetachedBucket) {
        if let Some(buckets) = self.for_tables.get_mut(&table) {
            basalt_runtime::sometimes!("snapshots: a bucket is dropped during the scan");
            buckets.entry(rows.bucket).or_insert_with(|| rows.tree.clone());
        }
    }

    /// Releases the buckets below `bucket` of the table whose storage id is `table`, once the
    /// snapshot scan has passed them.
    pub fn release_below(&mut self, table: u64, bucket: BucketId) {
        if let Some(buckets) = self.for_tables.get_mut(&table) {
            *buckets = buckets.split_off(&bucket);
        }
    }

    /// Releases all buckets of the table whose storage id is `table`, once the snapshot scan has
    /// finished that table, and stops retaining its buckets.
    pub fn release(&mut self, table: u64) {
        self.for_tables.remove(&table);
    }

    /// Returns the keys and version chains in the retained buckets of the table whose storage id is
    /// `table`, in bucket and key order, starting after the position `from`.
    pub fn keys_of(
        &self,
        table: u64,
        from: KeyPosition<'_>,
    ) -> impl Iterator<Item = (BucketId, KeyRef<'_>, VersionChain<'_>)> {
        let buckets =
            self.for_tables.get(&table).into_iter().flat_map(move |all| all.range(from.bucket..));
        keys_after(buckets.map(|(bucket, tree)| (*bucket, &**tree)), from)
    }
}

/// The position at which a scan of a table in bucket and key order resumes.
#[derive(Clone, Copy)]
pub struct KeyPosition<'a> {
    pub bucket: BucketId,
    /// The last key already visited in `bucket`, or `None` to start at its first key.
    pub after: Option<&'a [u8]>,
}

impl KeyPosition<'_> {
    /// The position before the first key of a table.
    pub const START: Self = KeyPosition { bucket: BucketId(0), after: None };
}

/// Returns each key of `buckets` with its bucket and version chain, in order. To resume a scan, the
/// keys of `from.bucket` up to and including `from.after` are skipped.
pub fn keys_after<'a>(
    buckets: impl Iterator<Item = (BucketId, &'a MvccTree)>,
    from: KeyPosition<'_>,
) -> impl Iterator<Item = (BucketId, KeyRef<'a>, VersionChain<'a>)> {
    let KeyPosition { bucket: first, after } = from;
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    buckets.flat_map(move |(bucket, tree)| {
        let range = if bucket == first { (start, Bound::Unbounded) } else { ALL_KEYS };
        tree.range(range).map(move |(key, chain)| (bucket, key, chain))
    })
}
