//! The records of the change feed, and their keys in a segment.
//!
//! ```text
//!   0, stamp, log index               a FeedRecord
//!   1, first log index, log index     one batch of staged changes
//! ```
//! The numbers are big-endian, so that keys sort by them.

use basalt_base::{LogIndex, Timestamp, wire_enum, wire_struct};
use basalt_types::RowWrite;
use bytes::Bytes;

/// The state of a row before a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Previous {
    Absent,
    /// The row existed, and its values were not recorded.
    Present,
    /// The encoded row. It is recorded for deletions, for changes of a unique key, and for tables
    /// whose replica identity may need it.
    Row(Bytes),
}

/// The change of one row by one statement or, without a [history](super::WriteHistory), by one
/// transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    pub write: RowWrite,
    pub previous: Previous,
    /// Whether this is an update that changes the row's key in a unique secondary index.
    pub changes_unique_key: bool,
    /// The number of the statement, or 0 without a history.
    pub statement: u64,
    /// Whether the transaction changes the row again, or this undoes its own insert.
    pub is_superseded: bool,
}

/// A reference to changes that were recorded before their transaction committed, because they are
/// too many for one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StagedChanges {
    /// The number of the segment that has all the batches.
    pub segment: u64,
    /// The log index of the first batch, which identifies the changes within the segment.
    pub first: LogIndex,
    /// Whether the rows are the initial contents of storage that a schema change has created.
    pub is_fill: bool,
    pub inserts: u64,
    pub updates: u64,
    pub deletes: u64,
    /// The number of `updates` that change a unique key.
    pub unique_key_changes: u64,
}

/// One replica set's share of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedRecord {
    pub staged: Vec<StagedChanges>,
    pub changes: Vec<RowChange>,
}

/// The position of a record within a replica set's feed. Different transactions can have the same
/// stamp if they do not conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKey {
    pub stamp: Timestamp,
    /// The index of the entry that committed the transaction, or that staged the batch.
    pub index: LogIndex,
}

/// The first byte of the key of a [`FeedRecord`].
const RECORD_TAG: u8 = 0;
/// The first byte of the key of a batch of staged changes.
const STAGED_TAG: u8 = 1;

fn encode_key(tag: u8, major: u64, index: LogIndex) -> Vec<u8> {
    [&[tag][..], &major.to_be_bytes(), &index.0.to_be_bytes()].concat()
}

impl RecordKey {
    /// Returns the key that follows all records with stamps up to `stamp`.
    pub fn end_of(stamp: Timestamp) -> RecordKey {
        RecordKey { stamp, index: LogIndex(u64::MAX) }
    }

    /// Returns the record's key in its segment.
    pub fn encode(self) -> Vec<u8> {
        encode_key(RECORD_TAG, self.stamp.0, self.index)
    }

    /// Decodes a key of a segment. For a staged batch, only the `index` is meaningful.
    pub fn decode(key: &[u8]) -> Option<RecordKey> {
        let (major, index) = key.get(1..)?.split_first_chunk()?;
        let index = LogIndex(u64::from_be_bytes(index.try_into().ok()?));
        Some(RecordKey { stamp: Timestamp(u64::from_be_bytes(*major)), index })
    }
}

impl StagedChanges {
    /// Returns the key of the batch that the entry at `index` has staged.
    pub fn batch_key(&self, index: LogIndex) -> Vec<u8> {
        encode_key(STAGED_TAG, self.first.0, index)
    }

    /// Adds a batch to the counts.
    pub(super) fn count(&mut self, batch: &[RowChange]) {
        for change in batch {
            match (&change.previous, &change.write.row) {
                (_, None) => self.deletes += 1,
                (Previous::Absent, Some(_)) => self.inserts += 1,
                (_, Some(_)) => self.updates += 1,
            }
            self.unique_key_changes += u64::from(change.changes_unique_key);
        }
    }
}

wire_enum!(Previous {
    0 = Absent,
    1 = Present,
    2 = Row(row),
});
wire_struct!(RowChange { write, previous, changes_unique_key, statement, is_superseded });
wire_struct!(StagedChanges {
    segment,
    first,
    is_fill,
    inserts,
    updates,
    deletes,
    unique_key_changes,
});
wire_struct!(FeedRecord { staged, changes });
wire_struct!(RecordKey { stamp, index });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_stamp_and_then_by_index() {
        let key = |stamp, index| RecordKey { stamp: Timestamp(stamp), index: LogIndex(index) };
        let keys =
            [key(1, 300), key(2, 1), key(2, 256), RecordKey::end_of(Timestamp(2)), key(256, 0)];
        assert!(keys.is_sorted_by(|a, b| a.encode() < b.encode()));
        assert_eq!(keys.map(|key| RecordKey::decode(&key.encode())), keys.map(Some));
    }
}
