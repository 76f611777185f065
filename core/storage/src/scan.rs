//! MVCC range scans of one bucket, with a bulk fast path for all-visible leaves.

use basalt_base::{LogIndex, Timestamp};

use super::table::{VisibleVersion, visible_version};
use super::version::AsOf;
use crate::btree::AllVisibleRows;
use crate::inline_key::KeyRef;
use crate::mvcc_tree::ChainIter;

/// An iterator over the keys of a range in order, each with the version visible at the snapshot.
#[derive(Clone, Debug)]
pub struct BucketScan<'a> {
    pub(super) rows: ChainIter<'a>,
    pub(super) at: Timestamp,
    /// The commit position of the store's unresolved intents, if their transaction has committed.
    pub(super) commit: Option<AsOf>,
    /// The commit index, or `u64::MAX` if every applied entry is committed.
    pub(super) committed: LogIndex,
}

impl<'a> BucketScan<'a> {
    /// Consumes a run of up to `max_rows` rows of one leaf that are all visible and committed.
    /// Returns `None` if the next rows need individual visibility checks.
    pub fn next_all_visible(&mut self, max_rows: usize) -> Option<AllVisibleRows<'a>> {
        self.rows.next_all_visible(AsOf { ts: self.at, log_index: self.committed }, max_rows)
    }
}

impl<'a> Iterator for BucketScan<'a> {
    type Item = (KeyRef<'a>, VisibleVersion<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, chain) = self.rows.next()?;
        Some((key, visible_version(chain, AsOf::ts(self.at), self.commit)))
    }
}

impl DoubleEndedIterator for BucketScan<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (key, chain) = self.rows.next_back()?;
        Some((key, visible_version(chain, AsOf::ts(self.at), self.commit)))
    }
}
