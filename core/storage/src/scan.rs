//! The rows of one bucket as a reader sees them, with a shorter way to those that everybody sees.

use basalt_base::{LogIndex, Timestamp};

use super::key::KeyRef;
use super::table::{Seen, see};
use super::version::AsOf;
use crate::btree::SettledRows;
use crate::mvcc_tree::Rows;

/// The keys of a range in order, with what is seen of each.
#[derive(Clone, Debug)]
pub struct BucketScan<'a> {
    pub(super) rows: Rows<'a>,
    pub(super) at: Timestamp,
    /// When intents were written, if they were.
    pub(super) commit: Option<AsOf>,
    /// Entries up to here are committed; the highest number there is if all are.
    pub(super) committed: LogIndex,
}

impl<'a> BucketScan<'a> {
    /// The next rows, some dozens that are all seen and committed, but at most `most`; `None` where each has to be
    /// looked at.
    pub fn next_settled(&mut self, most: usize) -> Option<SettledRows<'a>> {
        self.rows.next_settled(AsOf { ts: self.at, log_index: self.committed }, most)
    }
}

impl<'a> Iterator for BucketScan<'a> {
    type Item = (KeyRef<'a>, Seen<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, chain) = self.rows.next()?;
        Some((key, see(chain, AsOf::ts(self.at), self.commit)))
    }
}

impl DoubleEndedIterator for BucketScan<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (key, chain) = self.rows.next_back()?;
        Some((key, see(chain, AsOf::ts(self.at), self.commit)))
    }
}
