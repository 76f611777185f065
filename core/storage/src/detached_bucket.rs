//! The rows of a bucket that has migrated away, until they are freed.
//!
//! Dropping a bucket only detaches its tree from the table. The rows and their index entries are
//! freed later, in slices. Meanwhile the table's indexes can change and the bucket can return, so a
//! detached bucket records which indexes reference its rows. Unindexing a row from any other index
//! could remove the entry of a returned row with the same key.

use std::rc::Rc;

use basalt_base::{BucketId, IndexId};

use crate::inline_key::Key;
use crate::key_directory::BackfillProgress;
use crate::mvcc_tree::MvccTree;

/// A bucket's tree that is no longer part of its table.
#[derive(Debug)]
pub struct DetachedBucket {
    pub bucket: BucketId,
    /// The rows. They are shared with the snapshot scans that still have to read them.
    pub tree: Rc<MvccTree>,
    pub indexes: ReferencingIndexes,
}

impl DetachedBucket {
    /// Returns whether a snapshot scan still needs the rows.
    pub fn is_needed(&self) -> bool {
        Rc::strong_count(&self.tree) > 1
    }

    /// Frees up to `budget` rows without unindexing them, and returns how many.
    pub fn sweep(&mut self, budget: usize) -> usize {
        let tree = Rc::get_mut(&mut self.tree).expect("no snapshot scan needs the rows");
        (0..budget).take_while(|_| tree.pop_last(|_, _| ()).is_some()).count()
    }
}

/// The indexes that have entries for the rows of a detached bucket.
#[derive(Debug)]
pub struct ReferencingIndexes {
    /// The indexes that reference every row.
    pub complete: Vec<IndexId>,
    /// The index whose backfill was within the bucket, and the last key that it had reached.
    pub partial: Option<(IndexId, Key)>,
    /// The rows that the table's key directory lists.
    pub directory: BackfillProgress,
}

impl ReferencingIndexes {
    /// Returns whether `index` has entries for the row with the primary key `key`.
    pub fn covers(&self, index: IndexId, key: &[u8]) -> bool {
        self.complete.contains(&index)
            || self
                .partial
                .as_ref()
                .is_some_and(|(id, last)| *id == index && key <= last.as_slice())
    }

    /// Forgets an index that was removed, because a later index may have the same id.
    pub fn remove(&mut self, index: IndexId) {
        self.complete.retain(|id| *id != index);
        self.partial.take_if(|(id, _)| *id == index);
    }
}
