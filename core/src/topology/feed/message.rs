//! Requests to a replica set's leader for its part of the change feed, and for copies of its rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{
    BucketId, CatalogVersion, GroupId, LogIndex, SqlError, SqlResult, SqlState, TableId,
    TierBuckets, Timestamp, TransactionProgress, Wire, format, wire_enum, wire_struct,
};
use basalt_shard::feed::{ChangePosition, RecordKey, StagedChanges};
use basalt_types::RowWrite;
use bytes::Bytes;
use uuid::Uuid;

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
    /// Returns the batches of `staged` that follow the one with the position and log index `after`.
    ReadStaged { staged: StagedChanges, after: (ChangePosition, LogIndex) },
    /// Returns the newest rows of `table`, which must have the definition `version`, in `buckets`.
    Copy { table: TableId, version: CatalogVersion, from: CopyPosition, buckets: BucketRanges },
    /// Returns a payload with an estimate of the number of rows in all sharded tables.
    CountRows,
    /// Writes rows that a backup has copied.
    Load(Arc<LoadRequest>),
    /// Returns a payload with a survey of the changes that follow the stamp `after`, up to
    /// `through` or to about `bytes_max`.
    Survey { after: Timestamp, through: Timestamp, bytes_max: u64 },
    /// Runs a job for the worker of a live copy, and returns a payload with its result.
    Help(Arc<HelperJob>),
    /// Buffers a batch of a statement whose writes come from several instances.
    Write { transaction: TransactionProgress, writes: Arc<Vec<RowWrite>> },
    /// Completes such a statement.
    EndWrites { transaction: TransactionProgress },
}

/// The transfer of rows from one replica set of a live copy's source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HelperJob {
    /// The OID of the subscription, whose connection string the helper finds in its catalog.
    pub subscription: u32,
    /// The UUID of the source.
    pub cluster: Uuid,
    /// The index up to which the helper must have applied the ring.
    pub ring_index: LogIndex,
    /// The `host:port` of the source's instance, and the task to send to it.
    pub address: String,
    pub task: Bytes,
    pub kind: JobKind,
}

/// The use of the rows of a [`HelperJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// They are existing rows, which are loaded while the progress row is `expected`. The result is
    /// the task for the remaining ones.
    Load { expected: Bytes },
    /// They are changes, which are written in the statement that has begun on `participants`. The
    /// result has the amount for each of them.
    Write { participants: BTreeMap<GroupId, TransactionProgress> },
}

/// The rows of a restore that belong to one replica set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadRequest {
    /// The owner and the position that the progress row must have.
    pub owner: String,
    pub expected: Bytes,
    /// The definitions with which `writes` are encoded.
    pub versions: Vec<(TableId, CatalogVersion)>,
    pub writes: Vec<RowWrite>,
}

/// A set of buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketRanges {
    /// The first and the last bucket of each range, in ascending order.
    ranges: Vec<(BucketId, BucketId)>,
}

impl BucketRanges {
    /// Adds `bucket`, which must follow all others.
    pub fn push(&mut self, bucket: BucketId) {
        assert!(self.ranges.last().is_none_or(|(_, last)| *last < bucket), "buckets are unordered");
        match self.ranges.last_mut() {
            Some((_, last)) if last.0 + 1 == bucket.0 => *last = bucket,
            _ => self.ranges.push((bucket, bucket)),
        }
    }

    /// Returns the members from `start` on that belong to a table with the buckets `tier`, which
    /// are none for a global table.
    pub fn of_table(&self, tier: TierBuckets, start: BucketId) -> impl Iterator<Item = BucketId> {
        let (lowest, highest) = if tier.is_empty() {
            (start, BucketId::GLOBAL)
        } else {
            (start.max(tier.first()), tier.last())
        };
        let later = &self.ranges[self.ranges.partition_point(|(_, last)| *last < lowest)..];
        let overlapping = later.iter().take_while(move |(first, _)| *first <= highest);
        overlapping
            .flat_map(move |(first, last)| lowest.max(*first).0..=highest.min(*last).0)
            .map(BucketId)
    }
}

/// Consecutive values of a replica set's feed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedPage {
    /// The encoded records or staged batches.
    pub values: Vec<(RecordKey, Bytes)>,
    /// Whether the requested range has no further values.
    pub is_last: bool,
}

/// Decodes a value of a [`FeedPage`], or fails with `XX001`.
pub fn decode_value<T: Wire>(value: Bytes) -> SqlResult<T> {
    let decoded = format::decode(value, "change feed record");
    decoded.map_err(|error| SqlError::new(SqlState::DataCorrupted, error.to_string()))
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
    /// A stamp that is at least that of every transaction that `rows` reflect. The replica
    /// set's log has reached it.
    pub clock: Timestamp,
}

wire_enum!(FeedRequest {
    0 = Start { ring_index },
    1 = Clock,
    2 = Advance { to },
    3 = Wait { after },
    4 = Read { after, through },
    5 = ReadStaged { staged, after },
    6 = Copy { table, version, from, buckets },
    7 = CountRows,
    8 = Load(request),
    #[since(4)]
    20 = Survey { after, through, bytes_max },
    #[since(4)]
    21 = Help(job),
    #[since(4)]
    22 = Write { transaction, writes },
    #[since(4)]
    23 = EndWrites { transaction },
});
wire_struct!(HelperJob { subscription, cluster, ring_index, address, task, kind });
wire_enum!(JobKind {
    0 = Load { expected },
    1 = Write { participants },
});
wire_struct!(LoadRequest { owner, expected, versions, writes });
wire_struct!(BucketRanges { ranges });
wire_struct!(FeedPage { values, is_last });
wire_struct!(CopyPosition { bucket, after });
wire_struct!(CopiedRows { rows, next, clock });
