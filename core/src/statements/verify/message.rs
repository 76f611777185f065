//! The requests of a verification, and their responses.

use std::collections::BTreeMap;

use basalt_base::{
    BucketId, CatalogVersion, LogIndex, TableId, Timestamp, TransactionId, wire_enum, wire_struct,
};

/// A request to any replica. `id` identifies one comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerifyRequest {
    /// Keeps the current row versions until the `Digest` request or a timeout, and returns the
    /// replica's position.
    Pin { id: TransactionId },
    /// Returns the digest of `buckets` of `table` as of the position `at`.
    Digest { id: TransactionId, at: Position, table: TableId, buckets: Vec<BucketId> },
    /// Reads the files that the replica needs, and returns the damaged ones.
    ReadFiles,
}

/// The response to a [`VerifyRequest`]. The variants are in the order of their requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerifyResponse {
    Pinned(Position),
    Digest(RangeDigest),
    DamagedFiles(Vec<DamagedFile>),
}

/// A file that could not be read, or whose checksums are wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFile {
    pub kind: FileKind,
    /// The path relative to the data directory.
    pub path: String,
}

/// The contents of a file, which determine its repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Cold,
    Snapshot,
    Wal,
}

/// A committed log entry, and the timestamp of the newest write up to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub index: LogIndex,
    pub timestamp: Timestamp,
}

/// One replica's rows in some buckets of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeDigest {
    /// The version of the table, or `None` if the replica does not have it.
    pub version: Option<CatalogVersion>,
    /// The requested buckets that the replica set owns.
    pub buckets: BTreeMap<BucketId, BucketDigest>,
    /// The names of the indexes that lack an entry for one of the rows.
    pub incomplete_indexes: Vec<String>,
}

/// The number of rows in a bucket, and the wrapping sum of the hashes of their keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketDigest {
    pub rows: u64,
    pub hash: u64,
}

wire_enum!(VerifyRequest {
    0 = Pin { id },
    1 = Digest { id, at, table, buckets },
    2 = ReadFiles,
});
wire_enum!(VerifyResponse {
    0 = Pinned(position),
    1 = Digest(digest),
    2 = DamagedFiles(files),
});
wire_enum!(FileKind {
    0 = Cold,
    1 = Snapshot,
    2 = Wal,
});
wire_struct!(DamagedFile { kind, path });
wire_struct!(Position { index, timestamp });
wire_struct!(RangeDigest { version, buckets, incomplete_indexes });
wire_struct!(BucketDigest { rows, hash });
