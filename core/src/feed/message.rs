//! Requests to a replica set's leader for its part of the change feed, and for copies of its rows.

use basalt_base::{BucketId, CatalogVersion, LogIndex, TableId, Timestamp, wire_enum, wire_struct};
use basalt_shard::feed::{RecordKey, StagedChanges};
use basalt_types::RowWrite;
use bytes::Bytes;

/// A request about the change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedRequest {
    /// Starts recording changes for a slot that the ring has at `ring_index`. Responds once every
    /// transaction that may be recorded only in part has ended.
    Start { ring_index: LogIndex },
    /// Returns a stamp that is at least that of every transaction in the log.
    Clock,
    /// Ensures that all later transactions are recorded, with stamps above `to`.
    Advance { to: Timestamp },
    /// Responds once there is a record with a stamp above `after`, or after a timeout.
    Wait { after: Timestamp },
    /// Returns the records that follow `after`, once those up to `through` are final.
    Read { after: RecordKey, through: Timestamp },
    /// Returns the batches of `staged` that follow the log index `after`.
    ReadStaged { staged: StagedChanges, after: LogIndex },
    /// Returns the newest rows of `table`, which must have the definition `version`, up to the
    /// bucket `last`.
    Copy { table: TableId, version: CatalogVersion, from: CopyPosition, last: BucketId },
}

/// Consecutive values of a replica set's feed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedPage {
    /// The encoded records or staged batches.
    pub values: Vec<(RecordKey, Bytes)>,
    /// Whether the requested range has no further values.
    pub is_last: bool,
}

/// A position in the copy of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyPosition {
    pub bucket: BucketId,
    /// The last key of `bucket` that has been examined. It is empty at the start of a bucket.
    pub after: Bytes,
}

/// Consecutive rows of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiedRows {
    pub rows: Vec<RowWrite>,
    /// The position at which to continue, or `None` at the end of the range.
    pub next: Option<CopyPosition>,
    /// A stamp that is at least that of every transaction that `rows` reflect.
    pub clock: Timestamp,
}

wire_enum!(FeedRequest {
    0 = Start { ring_index },
    1 = Clock,
    2 = Advance { to },
    3 = Wait { after },
    4 = Read { after, through },
    5 = ReadStaged { staged, after },
    6 = Copy { table, version, from, last },
});
wire_struct!(FeedPage { values, is_last });
wire_struct!(CopyPosition { bucket, after });
wire_struct!(CopiedRows { rows, next, clock });
