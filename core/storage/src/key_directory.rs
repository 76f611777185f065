//! The key directory of a table, which lists the primary keys of all its buckets in order.
//!
//! Hashing scatters adjacent primary keys over the buckets. With the directory, a short key range
//! costs one lookup per row and not one per bucket:
//!
//! ```text
//!   directory    1 → bucket 7    2 → bucket 3    3 → bucket 7    4 → bucket 5    …
//!   trees        bucket 3: 2 9 …        bucket 5: 4 6 …        bucket 7: 1 3 …
//! ```
//! A key has one reference for each tree that contains it, including those of dropped buckets, so
//! an update of a row does not change the directory.
//!
//! Listing a key costs about as much as storing its row, and many tables are never scanned in key
//! order. A bulk load or a migration into an empty table therefore *defers* the directory until
//! such a scan asks for it. It is then built in the background, and scans merge the buckets that it
//! has yet to reach.
//!
//! The directory of a cold table is a secondary index without columns, [`DIRECTORY_INDEX`], so it
//! is flushed, spilled and compacted like any other. The spilled writes to a table in memory get
//! such an index when a scan asks for it.

use std::cell::Cell;

use basalt_base::{BucketId, IndexId};
use basalt_types::schema::{IndexDef, IndexMethod, TableDef};

use crate::index_tree::IndexTree;
use crate::inline_key::Key;

/// The ID of the index that is the key directory of a cold table.
pub const DIRECTORY_INDEX: IndexId = IndexId(u32::MAX);

/// Returns the definition of the [`DIRECTORY_INDEX`] of `table`, if it has one.
pub fn directory_index(table: &TableDef) -> Option<IndexDef> {
    (table.is_cold() && table.has_key_directory()).then(directory_definition)
}

/// Returns the definition of any [`DIRECTORY_INDEX`].
pub fn directory_definition() -> IndexDef {
    IndexDef {
        id: DIRECTORY_INDEX,
        name: "key directory".to_owned(),
        columns: Vec::new(),
        unique: false,
        nulls_not_distinct: false,
        is_constraint: false,
        is_partial: false,
        include: Vec::new(),
        method: IndexMethod::Tree,
        options: Default::default(),
        exclusion: None,
        is_invalid: false,
    }
}

/// The progress of a backfill, which proceeds in bucket and key order.
#[derive(Clone, Debug)]
pub enum BackfillProgress {
    NotStarted,
    UpTo(BucketId, Key),
    Complete,
}

impl BackfillProgress {
    /// Returns whether the backfill has passed this row.
    #[inline]
    pub fn covers(&self, bucket: BucketId, key: &[u8]) -> bool {
        match self {
            BackfillProgress::NotStarted => false,
            BackfillProgress::UpTo(last, last_key) => (bucket, key) <= (*last, last_key.as_slice()),
            BackfillProgress::Complete => true,
        }
    }

    /// Returns the bucket in which the backfill continues and the last key that it has passed
    /// there, or `None` if it is complete.
    pub fn position(&self) -> Option<(BucketId, Option<&Key>)> {
        match self {
            BackfillProgress::NotStarted => Some((BucketId(0), None)),
            BackfillProgress::UpTo(bucket, key) => Some((*bucket, Some(key))),
            BackfillProgress::Complete => None,
        }
    }
}

/// The keys of the rows that `progress` covers.
#[derive(Debug)]
pub struct KeyDirectory {
    pub entries: IndexTree,
    pub progress: BackfillProgress,
    /// Whether the table has been scanned in key order.
    pub is_used: Cell<bool>,
}

impl KeyDirectory {
    pub fn new(progress: BackfillProgress) -> KeyDirectory {
        KeyDirectory { entries: IndexTree::default(), progress, is_used: Cell::new(false) }
    }

    /// Stops listing new keys if there are none so far, and no scan has used the directory.
    pub fn defer(&mut self) {
        if !self.is_used.get() && self.entries.is_empty() {
            self.progress = BackfillProgress::NotStarted;
        }
    }

    /// Adds a key that is new in the tree of `bucket`.
    #[inline]
    pub fn add(&mut self, bucket: BucketId, key: &[u8]) {
        if self.progress.covers(bucket, key) {
            self.entries.add(key, bucket, key);
        }
    }

    /// Removes a key that has left the tree of `bucket`.
    pub fn remove(&mut self, bucket: BucketId, key: &[u8]) {
        if self.progress.covers(bucket, key) {
            self.entries.remove(key);
        }
    }
}
