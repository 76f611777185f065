//! Requests to a replica set's leader for table locks and uncommitted schema changes.

use std::collections::BTreeMap;

use basalt_base::{
    BucketId, CatalogVersion, IndexId, LogIndex, TableId, TierBuckets, Timestamp, TransactionId,
    TransactionProgress, wire_enum, wire_struct,
};
use basalt_shard::table_capture::CapturePosition;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::write_block::WriteBlock;
use bytes::Bytes;

/// A request of a transaction that locks or changes tables. `opened_at` is the index of the ring
/// entry that opened its draft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DraftRequest {
    /// Responds once the stored tables reflect the catalog's schema `version`.
    WaitForSchema { version: CatalogVersion },
    /// Runs one round of acquiring a table lock. `exempt` lists the transactions that the previous
    /// round found to be using the table on any replica set.
    Lock {
        transaction: TransactionProgress,
        pid: i32,
        table: TableId,
        mode: TableLockMode,
        exempt: Vec<TransactionId>,
    },
    /// Waits for the transactions that a lock in `mode` would wait for, without blocking any. Only
    /// the transactions `among` count, or all for `None`.
    AwaitUsers {
        transaction: TransactionProgress,
        pid: i32,
        table: TableId,
        mode: TableLockMode,
        among: Option<Vec<TransactionId>>,
    },
    /// Creates the storage and indexes that the transaction's own definitions of `tables` need.
    /// The coordinator repeats it until the response has [`DraftStatus::is_ready`].
    Install { transaction: TransactionProgress, opened_at: LogIndex, tables: Vec<Installation> },
    /// Stores rewritten rows in private storage, which their `table` field names.
    Fill { transaction: TransactionProgress, writes: WriteBlock },
    /// Like `Fill`, for the copy of an [online change](super::online). The writes are either all
    /// deletes, or rows. If the keys of any rows are taken, none is stored, and the response lists
    /// those.
    Patch { transaction: TransactionProgress, writes: WriteBlock },
    /// Reads a committed table for an online change.
    Source { transaction: TransactionProgress, request: Box<SourceRequest> },
    /// Advances or sets a sequence that the draft has created or altered.
    Sequence { transaction: TransactionId, sequence: TableId, operation: SequenceOperation },
    /// Keeps other statements away from the changed `tables` until the draft is decided. Each maps
    /// to its final storage, or to `None` if it is dropped.
    Fence {
        transaction: TransactionProgress,
        opened_at: LogIndex,
        tables: BTreeMap<TableId, Option<TableId>>,
    },
    /// Keeps writes to the tables that the prepared transaction has read from committing until the
    /// draft is decided.
    HoldReads { transaction: TransactionId, opened_at: LogIndex },
    /// Advances the snapshot of the transaction, if its reads allow that.
    Refresh { transaction: TransactionProgress },
}

/// The bucket and the key of a row.
pub type RowPosition = (BucketId, Vec<u8>);

/// A read of the [captured](basalt_shard::table_capture) tables of an online change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceRequest {
    /// Reports the sizes of `tables`, and the memory that is free for their copies.
    Measure { tables: Vec<TableId> },
    /// Reports as changed keys the number of `tables` to which the transaction itself has written.
    OwnWrites { tables: Vec<TableId> },
    /// Takes the snapshot for `round`, which counts from 1, and reports it with the number of
    /// changed keys.
    Advance { table: TableId, round: u64, opened_at: LogIndex },
    /// Restores the snapshots that an earlier leader has taken.
    Resume { table: TableId, position: CapturePosition },
    /// Reports the last log entry that has filled any of the private `tables`.
    LastPatch { tables: Vec<TableId> },
    /// Reads the page of a local `index` of the stored `table` that follows `after`. Returns the
    /// rows whose keys may be duplicated: those that equal their predecessors, and the last. Reports
    /// the size of the page as changed keys.
    ScanIndex { table: TableId, index: IndexId, after: Option<RowPosition> },
    /// Returns one row for each of the encoded `keys` that occurs more than once in that index.
    ProbeIndex { table: TableId, index: IndexId, keys: Vec<Vec<u8>> },
    /// Reads the page of the current snapshot that follows `after`.
    Rows { table: TableId, after: Option<RowPosition> },
    /// Reads both versions of the next rows after `after` that were written between the last two
    /// snapshots. Omits the rows after `until`, unless that is `None`. Also reads the row of the
    /// private table `memo` that has the key of each old version, and the versions in between that
    /// have other values in the `referenced` columns. Those must be none for a cold table.
    Changes {
        table: TableId,
        after: Option<RowPosition>,
        until: Option<RowPosition>,
        memo: Option<TableId>,
        referenced: Vec<ColumnIndex>,
    },
}

/// The result of a [`SourceRequest`] or of a patch. Each fills only the fields that concern it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OnlineReport {
    /// The approximate number of rows and bytes of each measured table.
    pub sizes: Vec<(u64, u64)>,
    pub free_bytes: u64,
    pub changed_keys: u64,
    pub snapshot: Timestamp,
    /// The encoded rows in the current snapshot, and the changed ones in the previous snapshot.
    pub rows: Vec<Bytes>,
    pub old_rows: Vec<Bytes>,
    /// The row of the memo for each of `old_rows`.
    pub memo_rows: Vec<Bytes>,
    /// The versions whose referenced values have existed only between the two snapshots.
    pub transient_rows: Vec<Bytes>,
    /// The position that the next page follows, or `None` if this page is the last.
    pub next: Option<RowPosition>,
    /// The ascending positions in a patch of the rows whose keys are taken.
    pub duplicates: Vec<u32>,
    /// The log entry of the last patch, and the last committed entry.
    pub patched: LogIndex,
    pub committed: LogIndex,
}

/// The definition under which a transaction uses one relation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installation {
    pub table: TableId,
    /// The draft's definition, with the ID of its storage. `None` returns to the committed one.
    pub draft: Option<TableRef>,
    /// The committed definition, if the draft shares its storage.
    pub committed: Option<TableRef>,
}

/// An operation on a sequence's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceOperation {
    /// Takes up to `count` values, and at least one.
    Next { count: u64 },
    /// Sets the value, as `setval` does.
    Set { last: i64, is_called: bool },
    /// Returns the last value that was taken, if there is one.
    Read,
}

/// An operation on a committed sequence. The sender has checked the session's privileges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceRequest {
    pub sequence: TableId,
    /// The version of the sender's definition of the sequence.
    pub version: CatalogVersion,
    pub operation: SequenceOperation,
    /// Whether the operation is allowed in a read-only cluster.
    pub ignores_read_only: bool,
}

wire_struct!(SequenceRequest { sequence, version, operation, ignores_read_only });

/// A leader's response to a [`DraftRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DraftStatus {
    /// Whether the request is complete on this replica set.
    pub is_ready: bool,
    /// Whether a requested lock still waits for another table lock, and so is not in force yet. For
    /// other requests, whether the replica set is applying deferred writes, which delays them.
    pub is_queued: bool,
    /// The transactions that were using the table before the lock was requested.
    pub users: Vec<TransactionId>,
    /// The number of buckets that the replica set owns, without the bucket of global tables.
    pub buckets: u16,
    /// The ring index from which the ring lists all copies that were made from this replica set's
    /// global tables, or `None` if it does not serve them.
    pub global_copy: Option<LogIndex>,
    /// The schema version of the replica set.
    pub schema: CatalogVersion,
    /// The values taken from a sequence.
    pub values: Vec<i64>,
    /// The number of buckets that the replica set owns in each home in which it owns any. Only the
    /// responses to locks and installations have it.
    pub homes: Vec<(TierBuckets, u16)>,
    /// The result of a completed request of an online change.
    pub online: Option<Box<OnlineReport>>,
}

impl DraftStatus {
    /// Returns the number of buckets of `home` that the replica set owns.
    pub fn buckets_in(&self, home: TierBuckets) -> u16 {
        self.homes.iter().find(|(buckets, _)| *buckets == home).map_or(0, |(_, count)| *count)
    }
}

wire_enum!(DraftRequest {
    0 = WaitForSchema { version },
    1 = Lock { transaction, pid, table, mode, exempt },
    2 = Install { transaction, opened_at, tables },
    3 = Fill { transaction, writes },
    4 = Sequence { transaction, sequence, operation },
    5 = Fence { transaction, opened_at, tables },
    7 = Refresh { transaction },
    8 = HoldReads { transaction, opened_at },
    9 = AwaitUsers { transaction, pid, table, mode, among },
    #[since(5)]
    10 = Patch { transaction, writes },
    #[since(5)]
    11 = Source { transaction, request },
});
wire_enum!(SourceRequest {
    0 = Measure { tables },
    1 = Advance { table, round, opened_at },
    2 = Rows { table, after },
    3 = Changes { table, after, until, memo, referenced },
    4 = OwnWrites { tables },
    5 = Resume { table, position },
    6 = LastPatch { tables },
    7 = ScanIndex { table, index, after },
    8 = ProbeIndex { table, index, keys },
});
wire_struct!(OnlineReport {
    sizes,
    free_bytes,
    changed_keys,
    snapshot,
    rows,
    old_rows,
    memo_rows,
    transient_rows,
    next,
    duplicates,
    patched,
    committed
});
wire_enum!(SequenceOperation {
    0 = Next { count },
    1 = Set { last, is_called },
    2 = Read,
});
wire_struct!(Installation { table, draft, committed });
wire_struct!(DraftStatus {
    is_ready,
    is_queued,
    users,
    buckets,
    global_copy,
    schema,
    values,
    #[since(4)]
    homes,
    #[since(5)]
    online,
});
