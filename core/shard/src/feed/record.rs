//! The records of the change feed, and their keys in a segment.
//!
//! ```text
//!   0, stamp, log index                        a FeedRecord
//!   1, first log index, position, log index    the staged changes of one entry at one position
//! ```
//! The numbers are big-endian, so that keys sort by them. A large transaction logs its rows in key
//! order, and the segment thus sorts them into the order in which they were changed.

use basalt_base::{LogIndex, TableId, Timestamp, TransactionId, wire_enum, wire_struct};
use basalt_exec::Rank;
use basalt_types::RowWrite;
use bytes::Bytes;

/// The state of a row before a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Previous {
    Absent,
    /// The row existed, and its values were not recorded.
    Present,
    /// The encoded row. It is recorded for deletions, and for tables whose replica identity may
    /// need it.
    Row(Bytes),
}

/// One change of one key or, without a [history](super::WriteHistory), the net effect of a
/// transaction on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    pub write: RowWrite,
    pub previous: Previous,
    /// The number of the statement, or 0 without a history.
    pub statement: u64,
    pub rank: Option<Rank>,
    /// Whether the transaction changes the row again, or this undoes its own insert.
    pub is_superseded: bool,
}

/// The place of a change in its transaction. A subscriber can apply changes with the same position
/// in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangePosition {
    pub statement: u64,
    /// 0 for deletes, 1 for updates, 2 for ranked changes and 3 for inserts.
    phase: u8,
    rank: u32,
    table: u32,
}

/// The rank of a delete from private storage. Such a delete has the position of the inserts that
/// fill the storage, so that they all stay in log order. No statement has enough changes to reach
/// this number.
pub(crate) const FILL_RANK: Rank = Rank { number: u32::MAX - 1, is_move: false };

impl RowChange {
    pub fn position(&self) -> ChangePosition {
        let rank = self.rank.filter(|rank| *rank != FILL_RANK);
        let phase = match (self.rank, &self.previous, &self.write.row) {
            (Some(FILL_RANK), ..) => 3,
            (Some(_), ..) => 2,
            (None, _, None) => 0,
            (None, Previous::Absent, Some(_)) => 3,
            (None, _, Some(_)) => 1,
        };
        let (rank, TableId(table)) = (rank.map_or(0, |rank| rank.number), self.write.table);
        ChangePosition { statement: self.statement, phase, rank, table }
    }

    /// Returns whether this is the delete or the insert of an update that changes the primary key.
    pub fn is_half_of_move(&self) -> bool {
        self.rank.is_some_and(|rank| rank.is_move)
    }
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
}

/// One replica set's share of a committed transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedRecord {
    /// The transaction, if it was prepared. Only then can it have other shares, or change the
    /// catalog.
    pub transaction: Option<TransactionId>,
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

impl RecordKey {
    /// Returns the key that follows all records with stamps up to `stamp`.
    pub fn end_of(stamp: Timestamp) -> RecordKey {
        RecordKey { stamp, index: LogIndex(u64::MAX) }
    }

    /// Returns the record's key in its segment.
    pub fn encode(self) -> Vec<u8> {
        [&[RECORD_TAG][..], &self.stamp.0.to_be_bytes(), &self.index.0.to_be_bytes()].concat()
    }

    /// Decodes a key of a segment. For a staged batch, only the `index` is meaningful.
    pub fn decode(key: &[u8]) -> Option<RecordKey> {
        let (major, rest) = key.get(1..)?.split_first_chunk()?;
        let index = LogIndex(u64::from_be_bytes(*rest.last_chunk()?));
        Some(RecordKey { stamp: Timestamp(u64::from_be_bytes(*major)), index })
    }
}

impl StagedChanges {
    /// Returns the key of the changes at `position` that the entry at `index` has staged.
    pub fn batch_key(&self, position: ChangePosition, index: LogIndex) -> Vec<u8> {
        let ChangePosition { statement, phase, rank, table } = position;
        let mut key = vec![STAGED_TAG];
        key.extend(self.first.0.to_be_bytes().into_iter().chain(statement.to_be_bytes()));
        key.extend([phase].into_iter().chain(rank.to_be_bytes()).chain(table.to_be_bytes()));
        key.extend(index.0.to_be_bytes());
        key
    }

    /// Returns a key that follows those of all batches.
    pub fn end_key(&self) -> Vec<u8> {
        self.batch_key(ChangePosition { statement: u64::MAX, ..Default::default() }, LogIndex(0))
    }
}

wire_enum!(Previous {
    0 = Absent,
    1 = Present,
    2 = Row(row),
});
wire_struct!(RowChange { write, previous, statement, rank, is_superseded });
wire_struct!(ChangePosition { statement, phase, rank, table });
wire_struct!(StagedChanges { segment, first, is_fill });
wire_struct!(FeedRecord { transaction, staged, changes });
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
