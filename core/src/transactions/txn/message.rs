//! Requests to a replica set's leader for distributed statements, two-phase commit and bucket
//! migration.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_base::{
    BucketId, CatalogVersion, GroupId, IndexId, LogIndex, TableId, Timestamp, TransactionId,
    TransactionProgress, Wire, wire_struct,
};
use basalt_exec::{FirstRows, KeyRange, RowOrder, ScanSource};
use basalt_plan::{ColumnsRead, RowLock};
use basalt_session::SessionContext;
use basalt_shard::feed::FeedRetention;
use basalt_shard::txn::ledger::{MigrationPart, SHARED_LOCKS_SINCE};
use basalt_shard::txn::receipts::WriteId;
use basalt_types::RowWrite;
use bytes::Bytes;

use crate::statements::ddl::message::{DraftRequest, SequenceRequest};
use crate::statements::query::message::FragmentRequest;
use crate::topology::feed::message::FeedRequest;

/// The first format in which large commits have [gates](crate::transactions::txn::commit::gates).
pub const GATES_SINCE: FormatVersion = FormatVersion(5);

/// A request to the leader of a replica set. The two-phase commit coordinator and the bucket
/// migration modules describe the order in which these are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardRequest {
    /// Reads rows at the transaction's snapshot and adds their `columns` to its read set.
    Read {
        transaction: TransactionProgress,
        waiter: WaitingSession,
        columns: ColumnsRead,
        lookups: Vec<Lookup>,
    },
    /// Like `Read`, but for `SKIP LOCKED`: the rows are not added to the read set, and range
    /// lookups skip rows that could not be locked in `mode`. That can be `None` since format 4.
    ReadUnchecked {
        transaction: TransactionProgress,
        waiter: WaitingSession,
        mode: Option<RowLock>,
        lookups: Vec<Lookup>,
    },
    /// Executes an encoded plan fragment at the transaction's snapshot.
    RunFragment {
        transaction: TransactionProgress,
        waiter: WaitingSession,
        request: Box<FragmentRequest>,
    },
    /// Takes the locks and buffers the writes of one batch of a statement. Continues with `then`,
    /// which is a `Prepare` or a `Validate`, if that succeeds.
    Apply {
        transaction: TransactionProgress,
        batch: Box<ApplyBatch>,
        on_conflict: OnLockConflict,
        then: Option<Box<ShardRequest>>,
    },
    /// Applies the locks and writes that the attempt's DML fragment has computed on this leader.
    ApplyHeld { transaction: TransactionProgress, waiter: WaitingSession },
    /// Rolls back the statements that `transaction` no longer includes, and releases their locks.
    RollBackTo { transaction: TransactionProgress },
    /// Passes the row locks of the transaction `failed` to the `successor` that replays it.
    Restart { failed: TransactionId, successor: TransactionProgress },
    /// Releases the locks that the current statement has taken on the given rows. `number`
    /// increases with each such request of an attempt.
    Unlock { transaction: TransactionProgress, number: u64, mode: RowLock, rows: Vec<RowLocator> },
    /// Precedes a statement's writes to global tables and its exclusive locks on their rows. Fails
    /// if the ring at `ring_index` does not list all copies.
    BeginGlobalWrites { transaction: TransactionProgress, ring_index: LogIndex },
    /// Drops this replica set's copy of the global tables.
    DropGlobalTables,
    /// Returns the row lock waits at this leader, for deadlock detection.
    ListWaits,
    /// Lists the same waits, and those for reservations.
    ListTurns,
    /// Aborts a transaction's lock wait as a deadlock victim, if its current wait is still number
    /// `wait`.
    AbortWaiter { transaction: TransactionId, wait: u64 },
    /// Prepares a transaction (phase one of two-phase commit). The primary participant `primary`
    /// decides the outcome. With an `offer`, the vote may be
    /// [final](crate::transactions::txn::commit::one_round).
    Prepare { transaction: TransactionProgress, primary: GroupId, offer: Option<OneRoundOffer> },
    /// Checks, buffers and prepares one replica set's share of an
    /// [autocommit insert](crate::transactions::txn::remote::point_insert), and responds with a
    /// final vote.
    Insert(Box<InsertShare>),
    /// Closes the transaction's [gate](crate::transactions::txn::commit::gates) to all but the
    /// `admitted` transactions, or opens it for `None`. Returns the transactions that its owner
    /// must wait for.
    SetGate { transaction: TransactionId, admitted: Option<BTreeSet<TransactionId>> },
    /// Checks that the transaction's read set on this replica set is unchanged. At READ COMMITTED,
    /// this covers only the current statement, whose snapshot is then released.
    Validate { transaction: TransactionProgress },
    /// Locks a table, or prepares storage for an uncommitted schema change.
    Draft(DraftRequest),
    /// Reads or controls the change feed.
    Feed(FeedRequest),
    /// Takes values from a sequence, or sets it.
    Sequence(SequenceRequest),
    /// To the primary participant: logs the commit decision, and returns a stamp above `clock`.
    /// `others` are the other prepared participants.
    Decide { transaction: TransactionId, others: Vec<GroupId>, clock: Timestamp },
    /// Ends transactions, in this order, and responds once their outcomes are durable. The list is
    /// not empty, and has one item before format 4.
    Outcomes(Vec<OutcomeNotice>),
    /// From the primary participant: returns the final vote, or the stamp if the transaction has
    /// committed. Fails if there is no such vote, and then there never will be.
    QueryVote { transaction: TransactionId },
    /// To the primary participant: returns the transaction's stamp if it committed. An undecided
    /// transaction is aborted (presumed abort), unless all votes are final.
    ResolveOutcome { transaction: TransactionId },
    /// Makes bucket handovers wait until the transaction ends. Responds with `BucketsPinned` once
    /// none is in progress and writers have had their share of time since the last `Freeze`.
    PinBuckets { transaction: TransactionId },
    /// Like `PinBuckets`, but does not wait for writers, and opens a snapshot by stamp.
    OpenSnapshot { transaction: TransactionProgress },
    /// Briefly blocks the commits that could otherwise be only partly in a global snapshot.
    Freeze { transaction: TransactionId, coverage: SnapshotCoverage },
    /// To the primary participant: returns the subset of these transactions that have committed. If
    /// `stamp` is given, the others can only get higher stamps.
    ListCommitted { transactions: Vec<TransactionId>, stamp: Option<Timestamp> },
    /// Lists `transaction` if the recipient has committed it as told by `primary`, which is gone.
    RecallCommit { transaction: TransactionId, primary: GroupId },
    /// Pins the transaction's snapshot at `stamp`, or else at the current time, after applying the
    /// prepared transactions that have already committed on their primary.
    PinSnapshot {
        transaction: TransactionProgress,
        coverage: SnapshotCoverage,
        stamp: Option<Timestamp>,
    },
    /// Copies the snapshot of the transaction's holder. Fails with `42704` if there is none.
    ImportSnapshot { transaction: TransactionProgress },
    /// Moves the transaction's snapshot by stamp back to `stamp`, and makes `tables` readable.
    ReadPast { transaction: TransactionId, stamp: Timestamp, tables: Vec<TableId> },
    /// Ends a `Freeze`. Fails if the freeze expired or leadership changed in between.
    Thaw { transaction: TransactionId },
    /// Migrates buckets to another replica set.
    MigrateBuckets { buckets: Vec<BucketId>, to: GroupId },
    /// Stages one part of the rows of incoming buckets. The source is at the schema version
    /// `schema`, and has read each table under its definition in `versions`.
    IngestRows {
        schema: CatalogVersion,
        versions: BTreeMap<TableId, CatalogVersion>,
        arrival: MigrationPart,
    },
    /// To the source of a migration: responds with `MigrationAbandoned` if the rows sent in this
    /// attempt will never be handed over.
    InquireMigration { attempt: u64 },
    /// Takes ownership of buckets whose rows have all been ingested. Their later changes must get
    /// stamps above `clock`, and must be recorded if the source has a `retention`.
    TakeOwnership {
        buckets: Vec<BucketId>,
        from: GroupId,
        attempt: u64,
        clock: Timestamp,
        retention: Option<FeedRetention>,
    },
}

/// The news that a participant gets about a transaction that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutcomeNotice {
    /// Commits the transaction with the stamp `commit` (phase two). `None` aborts it, or discards
    /// its state if it is not prepared. `is_early` means that the primary may not have logged the
    /// commit.
    End { transaction: TransactionId, commit: Option<Timestamp>, is_early: bool },
    /// Discards the state of a transaction that has neither written nor locked anything.
    Release { transaction: TransactionId },
    /// Reports that all participants have durably committed.
    Delivered { transaction: TransactionId },
}

impl OutcomeNotice {
    /// The first format in which one request can carry several notices.
    pub const LISTS_SINCE: FormatVersion = FormatVersion(4);
    /// The maximum number of notices in a request, all of which are applied in one turn.
    pub const LIST_MAX: usize = 256;

    /// Reads the fields of the notice that has the given `tag`.
    fn read_fields(tag: u8, r: &mut Reader) -> CodecResult<OutcomeNotice> {
        match tag {
            6 => {
                let (transaction, commit) = Wire::read(r)?;
                Ok(OutcomeNotice::End { transaction, commit, is_early: r.bool()? })
            }
            25 => Ok(OutcomeNotice::Release { transaction: Wire::read(r)? }),
            26 => Ok(OutcomeNotice::Delivered { transaction: Wire::read(r)? }),
            tag => r.unknown_tag(tag),
        }
    }
}

impl ShardRequest {
    /// Returns whether the request has an [`OutcomeNotice::End`].
    pub fn has_end(&self) -> bool {
        let is_end = |notice: &OutcomeNotice| matches!(notice, OutcomeNotice::End { .. });
        matches!(self, ShardRequest::Outcomes(notices) if notices.iter().any(is_end))
    }
}

/// The table, bucket and encoded primary key of a row.
pub type RowLocator = (TableId, (BucketId, Bytes));

/// As many locks and writes of one statement as a leader handles in one turn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyBatch {
    /// The rows to lock in `mode` before writing. Only batches up to the first with writes have
    /// any.
    pub locks: Vec<RowLocator>,
    pub mode: RowLock,
    /// The writes, which also lock their rows.
    pub writes: Vec<RowWrite>,
    /// The orders of the first `writes`.
    pub orders: Vec<RowOrder>,
    /// The number of the statement's earlier batches with writes on this replica set.
    pub part: u64,
    /// Whether the writes complete the statement on this replica set.
    pub is_last: bool,
}

wire_struct!(ApplyBatch { locks, mode, writes, orders, part, is_last });

/// One replica set's share of an insert whose coordinator has read nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InsertShare {
    pub transaction: TransactionProgress,
    /// The ID of the transaction, with the only term in which the share may be prepared.
    pub id: WriteId,
    /// The version of each table that the coordinator has planned with.
    pub versions: Vec<(TableId, CatalogVersion)>,
    /// The parent rows to lock, which must exist, and the rows to write, which must not.
    pub batch: ApplyBatch,
    pub primary: GroupId,
    pub offer: OneRoundOffer,
}

wire_struct!(InsertShare { transaction, id, versions, batch, primary, offer });

/// The action of a leader that cannot take a lock of an [`ApplyBatch`] at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnLockConflict {
    Wait(WaitingSession),
    /// Fail with `40001`. Some locks may have been taken, so the sender must roll back.
    Refuse,
    /// Lock the other rows, and respond with `RowsLocked`. The batch must have no writes.
    Skip,
}

impl Wire for OnLockConflict {
    fn write(&self, w: &mut Writer) {
        match self {
            OnLockConflict::Wait(waiter) => {
                w.u8(1);
                waiter.write(w);
            }
            OnLockConflict::Refuse => w.u8(2),
            OnLockConflict::Skip => w.u8(3),
        }
    }

    fn read(r: &mut Reader) -> CodecResult<OnLockConflict> {
        match r.u8()? {
            1 => Ok(OnLockConflict::Wait(Wire::read(r)?)),
            2 => Ok(OnLockConflict::Refuse),
            3 => Ok(OnLockConflict::Skip),
            tag => r.unknown_tag(tag),
        }
    }
}

/// A coordinator's request for [final votes](crate::transactions::txn::commit::one_round).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneRoundOffer {
    /// All participants, each of which logs a vote.
    pub writers: Vec<GroupId>,
    /// The catalog version in which the transaction's definitions hold, if it depends on any.
    pub catalog: Option<CatalogVersion>,
}

wire_struct!(OneRoundOffer { writers, catalog });

/// The part of the cluster that a global snapshot includes. The default is all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCoverage {
    /// The tables that can be read, or none for all.
    pub tables: Vec<TableId>,
    /// The replica sets that are left out because they are down.
    pub omitted: Vec<GroupId>,
}

wire_struct!(SnapshotCoverage { tables, omitted });

impl SnapshotCoverage {
    /// Returns whether the snapshot can read `table`.
    pub fn has_table(&self, table: TableId) -> bool {
        self.tables.is_empty() || self.tables.contains(&table)
    }
}

/// A key or range lookup in a table, which must be at the definition `version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    pub table: TableId,
    pub version: CatalogVersion,
    pub kind: LookupKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupKind {
    Key {
        bucket: BucketId,
        key: Vec<u8>,
    },
    /// The next page of this replica set's rows in a key range, starting after the position
    /// `after`.
    Range {
        source: ScanSource,
        range: KeyRange,
        /// An encoded filter expression to push down, as in `ScanRequest`.
        filter: Option<Bytes>,
        after: Option<(BucketId, Vec<u8>)>,
        /// The rows after which the page ends, or `None` for a full page in ascending order.
        first_rows: Option<FirstRows>,
    },
    /// The primary keys of a [`KeyProbe`](basalt_exec::KeyProbe). The result has those that exist
    /// in place of rows.
    Existing {
        keys: Vec<(BucketId, Bytes)>,
        reads_table: bool,
    },
    /// A call of [`Reader::is_written_after`](basalt_exec::Reader::is_written_after). The result
    /// has one empty row for `true`.
    OwnWrite {
        bucket: BucketId,
        key: Vec<u8>,
        command_id: u64,
    },
}

/// The result of a [`Lookup`]: rows in storage format and, unless `done`, the position after which
/// the scan continues.
///
/// A cluster-wide scan sums `buckets`, the number of buckets that each replica set serves, to
/// detect a migrating bucket that no replica set serves. It also compares `schema`, because a table
/// may have been truncated on only some replica sets so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LookupResult {
    pub rows: Vec<Bytes>,
    pub after: Option<(BucketId, Vec<u8>)>,
    pub done: bool,
    pub buckets: u16,
    pub schema: CatalogVersion,
}

/// The session on whose behalf a request may wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitingSession {
    pub pid: i32,
    /// The session's `lock_timeout` in milliseconds, or `None` to wait indefinitely.
    pub timeout_ms: Option<u64>,
}

impl WaitingSession {
    pub fn from_context(context: &SessionContext) -> WaitingSession {
        WaitingSession::new(context.values.backend_pid, context.settings.borrow().timeouts().lock)
    }

    /// Describes the session `pid`, whose `lock_timeout` is `timeout`.
    pub fn new(pid: i32, timeout: Option<std::time::Duration>) -> WaitingSession {
        let timeout_ms =
            timeout.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        WaitingSession { pid, timeout_ms }
    }
}

impl Lookup {
    /// Advances a range lookup past `found` if that page was empty but the scan is not done.
    /// Returns whether it advanced.
    pub fn skip_empty_page(&mut self, found: &LookupResult) -> bool {
        let is_sparse = found.rows.is_empty() && !found.done;
        match &mut self.kind {
            LookupKind::Range { after, .. } if is_sparse && found.after.is_some() => {
                after.clone_from(&found.after);
                true
            }
            _ => false,
        }
    }
}

wire_struct!(Lookup { table, version, kind });

impl Wire for LookupKind {
    fn write(&self, w: &mut Writer) {
        match self {
            LookupKind::Key { bucket, key } => {
                w.u8(1);
                bucket.write(w);
                w.bytes(key);
            }
            LookupKind::Range { source, range, filter, after, first_rows } => {
                w.u8(2);
                let (tag, source_id) = match source {
                    ScanSource::AllBuckets => (1, 0),
                    ScanSource::KeyOrder => (5, 0),
                    ScanSource::Bucket(bucket) => (2, u32::from(bucket.0)),
                    ScanSource::Index(index) => (3, index.0),
                    ScanSource::IndexInBucket(index, _) => (4, index.0),
                };
                w.u8(tag);
                source_id.write(w);
                if let ScanSource::IndexInBucket(_, bucket) = source {
                    bucket.write(w);
                }
                w.bytes(&range.start);
                w.option(range.end.as_deref(), Writer::bytes);
                filter.write(w);
                write_position(after.as_ref(), w);
                first_rows.write(w);
            }
            LookupKind::Existing { keys, reads_table } => {
                w.u8(180);
                keys.write(w);
                reads_table.write(w);
            }
            LookupKind::OwnWrite { bucket, key, command_id } => {
                w.u8(3);
                bucket.write(w);
                w.bytes(key);
                command_id.write(w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<LookupKind> {
        Ok(match r.u8()? {
            1 => LookupKind::Key { bucket: Wire::read(r)?, key: r.bytes()?.to_vec() },
            3 => {
                let (bucket, key) = (Wire::read(r)?, r.bytes()?.to_vec());
                LookupKind::OwnWrite { bucket, key, command_id: Wire::read(r)? }
            }
            180 => LookupKind::Existing { keys: Wire::read(r)?, reads_table: Wire::read(r)? },
            2 => {
                let source = match r.u8()? {
                    1 => u32::read(r).map(|_| ScanSource::AllBuckets)?,
                    2 => ScanSource::Bucket(BucketId(r.varint_as()?)),
                    3 => ScanSource::Index(IndexId(Wire::read(r)?)),
                    4 => ScanSource::IndexInBucket(IndexId(Wire::read(r)?), Wire::read(r)?),
                    5 => u32::read(r).map(|_| ScanSource::KeyOrder)?,
                    tag => return r.unknown_tag(tag),
                };
                let start = r.bytes()?.to_vec();
                let end = r.option(|r| Ok(r.bytes()?.to_vec()))?;
                let (range, filter) = (KeyRange { start, end }, Wire::read(r)?);
                let (after, first_rows) = (read_position(r)?, Wire::read(r)?);
                LookupKind::Range { source, range, filter, after, first_rows }
            }
            tag => return r.unknown_tag(tag),
        })
    }
}

fn write_position(position: Option<&(BucketId, Vec<u8>)>, w: &mut Writer) {
    w.option(position, |w, (bucket, key)| {
        bucket.write(w);
        w.bytes(key);
    });
}

fn read_position(r: &mut Reader) -> CodecResult<Option<(BucketId, Vec<u8>)>> {
    r.option(|r| Ok((Wire::read(r)?, r.bytes()?.to_vec())))
}

impl Wire for LookupResult {
    fn write(&self, w: &mut Writer) {
        w.list(&self.rows, |w, row| w.bytes(row));
        write_position(self.after.as_ref(), w);
        w.bool(self.done);
        self.buckets.write(w);
        self.schema.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<LookupResult> {
        Ok(LookupResult {
            rows: r.list(Reader::bytes)?,
            after: read_position(r)?,
            done: r.bool()?,
            buckets: Wire::read(r)?,
            schema: Wire::read(r)?,
        })
    }
}

/// Writes a variant's tag followed by its fields.
macro_rules! put {
    ($w:ident, $tag:literal $(, $field:expr)*) => {{
        $w.u8($tag);
        $($field.write($w);)*
    }};
}

impl Wire for OutcomeNotice {
    fn write(&self, w: &mut Writer) {
        match self {
            OutcomeNotice::End { transaction, commit, is_early } => {
                put!(w, 6, transaction, commit, is_early)
            }
            OutcomeNotice::Release { transaction } => put!(w, 25, transaction),
            OutcomeNotice::Delivered { transaction } => put!(w, 26, transaction),
        }
    }

    fn read(r: &mut Reader) -> CodecResult<OutcomeNotice> {
        OutcomeNotice::read_fields(r.u8()?, r)
    }
}

impl Wire for ShardRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            ShardRequest::Read { transaction, waiter, columns, lookups } => {
                put!(w, 1, transaction, waiter, columns, lookups)
            }
            ShardRequest::ReadUnchecked { transaction, waiter, mode, lookups } => {
                let (is_plain, mode) = (mode.is_none(), &mode.unwrap_or(RowLock::KeyShare));
                put!(w, 20, transaction, waiter, mode, lookups);
                w.field_since(FormatVersion(4), &is_plain);
            }
            ShardRequest::Unlock { transaction, number, mode, rows } => {
                put!(w, 23, transaction, number, mode, rows);
            }
            ShardRequest::RunFragment { transaction, waiter, request } => {
                put!(w, 16, transaction, waiter, request)
            }
            ShardRequest::ApplyHeld { transaction, waiter } => put!(w, 60, transaction, waiter),
            ShardRequest::BeginGlobalWrites { transaction, ring_index } => {
                put!(w, 50, transaction, ring_index)
            }
            ShardRequest::Apply { transaction, batch, on_conflict, then } => {
                put!(w, 24, transaction, batch, on_conflict, then)
            }
            ShardRequest::RollBackTo { transaction } => put!(w, 11, transaction),
            ShardRequest::Restart { failed, successor } => {
                w.require(FormatVersion(5));
                put!(w, 114, failed, successor)
            }
            ShardRequest::ListTurns => {
                w.require(FormatVersion(5));
                put!(w, 141)
            }
            ShardRequest::DropGlobalTables => put!(w, 51),
            ShardRequest::ListWaits => put!(w, 18),
            ShardRequest::AbortWaiter { transaction, wait } => put!(w, 19, transaction, wait),
            ShardRequest::Freeze { transaction, coverage } => put!(w, 12, transaction, coverage),
            ShardRequest::PinBuckets { transaction } => put!(w, 17, transaction),
            ShardRequest::RecallCommit { transaction, primary } => {
                put!(w, 80, transaction, primary)
            }
            ShardRequest::ListCommitted { transactions, stamp } => put!(w, 13, transactions, stamp),
            ShardRequest::OpenSnapshot { transaction } => put!(w, 27, transaction),
            ShardRequest::PinSnapshot { transaction, coverage, stamp } => {
                put!(w, 14, transaction, coverage, stamp)
            }
            ShardRequest::ImportSnapshot { transaction } => put!(w, 40, transaction),
            ShardRequest::ReadPast { transaction, stamp, tables } => {
                w.require(basalt_cluster::history::FORMAT);
                put!(w, 117, transaction, stamp, tables)
            }
            ShardRequest::Thaw { transaction } => put!(w, 15, transaction),
            ShardRequest::Prepare { transaction, primary, offer } => {
                put!(w, 3, transaction, primary, offer)
            }
            ShardRequest::Insert(share) => {
                w.require(SHARED_LOCKS_SINCE);
                put!(w, 112, share)
            }
            ShardRequest::QueryVote { transaction } => put!(w, 28, transaction),
            ShardRequest::SetGate { transaction, admitted } => {
                w.require(GATES_SINCE);
                put!(w, 47, transaction, admitted)
            }
            ShardRequest::Validate { transaction } => put!(w, 4, transaction),
            ShardRequest::Draft(request) => put!(w, 22, request),
            ShardRequest::Decide { transaction, others, clock } => {
                put!(w, 5, transaction, others, clock)
            }
            ShardRequest::Feed(request) => put!(w, 210, request),
            ShardRequest::Sequence(request) => put!(w, 29, request),
            ShardRequest::Outcomes(notices) if notices.len() == 1 => notices[0].write(w),
            ShardRequest::Outcomes(notices) => {
                w.require(OutcomeNotice::LISTS_SINCE);
                put!(w, 30, notices)
            }
            ShardRequest::ResolveOutcome { transaction } => put!(w, 7, transaction),
            ShardRequest::MigrateBuckets { buckets, to } => put!(w, 8, buckets, to),
            ShardRequest::IngestRows { schema, versions, arrival } => {
                put!(w, 9, schema, versions, arrival)
            }
            ShardRequest::InquireMigration { attempt } => put!(w, 77, attempt),
            ShardRequest::TakeOwnership { buckets, from, attempt, clock, retention } => {
                put!(w, 10, buckets, from, attempt, clock, retention)
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<ShardRequest> {
        Ok(match r.u8()? {
            1 => ShardRequest::Read {
                transaction: Wire::read(r)?,
                waiter: Wire::read(r)?,
                columns: Wire::read(r)?,
                lookups: Wire::read(r)?,
            },
            20 => {
                let (transaction, waiter) = (Wire::read(r)?, Wire::read(r)?);
                let (mode, lookups) = (RowLock::read(r)?, Wire::read(r)?);
                let is_plain: bool = r.field_since(FormatVersion(4))?;
                let mode = (!is_plain).then_some(mode);
                ShardRequest::ReadUnchecked { transaction, waiter, mode, lookups }
            }
            23 => ShardRequest::Unlock {
                transaction: Wire::read(r)?,
                number: Wire::read(r)?,
                mode: Wire::read(r)?,
                rows: Wire::read(r)?,
            },
            3 => ShardRequest::Prepare {
                transaction: Wire::read(r)?,
                primary: Wire::read(r)?,
                offer: Wire::read(r)?,
            },
            112 if r.format() >= SHARED_LOCKS_SINCE => ShardRequest::Insert(Wire::read(r)?),
            28 => ShardRequest::QueryVote { transaction: Wire::read(r)? },
            47 if r.format() >= GATES_SINCE => {
                ShardRequest::SetGate { transaction: Wire::read(r)?, admitted: Wire::read(r)? }
            }
            4 => ShardRequest::Validate { transaction: Wire::read(r)? },
            22 => ShardRequest::Draft(Wire::read(r)?),
            5 => ShardRequest::Decide {
                transaction: Wire::read(r)?,
                others: Wire::read(r)?,
                clock: Wire::read(r)?,
            },
            210 => ShardRequest::Feed(Wire::read(r)?),
            29 => ShardRequest::Sequence(Wire::read(r)?),
            tag @ (6 | 25 | 26) => {
                ShardRequest::Outcomes(vec![OutcomeNotice::read_fields(tag, r)?])
            }
            30 if r.format() >= OutcomeNotice::LISTS_SINCE => {
                let notices: Vec<OutcomeNotice> = Wire::read(r)?;
                if !(2..=OutcomeNotice::LIST_MAX).contains(&notices.len()) {
                    return r.invalid("invalid number of outcomes");
                }
                ShardRequest::Outcomes(notices)
            }
            7 => ShardRequest::ResolveOutcome { transaction: Wire::read(r)? },
            8 => ShardRequest::MigrateBuckets { buckets: Wire::read(r)?, to: Wire::read(r)? },
            9 => ShardRequest::IngestRows {
                schema: Wire::read(r)?,
                versions: Wire::read(r)?,
                arrival: Wire::read(r)?,
            },
            77 => ShardRequest::InquireMigration { attempt: Wire::read(r)? },
            10 => ShardRequest::TakeOwnership {
                buckets: Wire::read(r)?,
                from: Wire::read(r)?,
                attempt: Wire::read(r)?,
                clock: Wire::read(r)?,
                retention: Wire::read(r)?,
            },
            12 => ShardRequest::Freeze { transaction: Wire::read(r)?, coverage: Wire::read(r)? },
            80 => {
                ShardRequest::RecallCommit { transaction: Wire::read(r)?, primary: Wire::read(r)? }
            }
            13 => {
                ShardRequest::ListCommitted { transactions: Wire::read(r)?, stamp: Wire::read(r)? }
            }
            27 => ShardRequest::OpenSnapshot { transaction: Wire::read(r)? },
            14 => ShardRequest::PinSnapshot {
                transaction: Wire::read(r)?,
                coverage: Wire::read(r)?,
                stamp: Wire::read(r)?,
            },
            40 => ShardRequest::ImportSnapshot { transaction: Wire::read(r)? },
            117 if r.format() >= basalt_cluster::history::FORMAT => {
                let (transaction, stamp) = Wire::read(r)?;
                ShardRequest::ReadPast { transaction, stamp, tables: Wire::read(r)? }
            }
            15 => ShardRequest::Thaw { transaction: Wire::read(r)? },
            17 => ShardRequest::PinBuckets { transaction: Wire::read(r)? },
            16 => ShardRequest::RunFragment {
                transaction: Wire::read(r)?,
                waiter: Wire::read(r)?,
                request: Wire::read(r)?,
            },
            60 => ShardRequest::ApplyHeld { transaction: Wire::read(r)?, waiter: Wire::read(r)? },
            50 => ShardRequest::BeginGlobalWrites {
                transaction: Wire::read(r)?,
                ring_index: Wire::read(r)?,
            },
            24 => {
                let (transaction, batch) = Wire::read(r)?;
                let on_conflict = Wire::read(r)?;
                // Check the inner tag first, so that a malformed message cannot nest without bound.
                let then = r.option(|r| match r.clone().u8()? {
                    3 | 4 => Wire::read(r),
                    tag => r.unknown_tag(tag),
                })?;
                ShardRequest::Apply { transaction, batch, on_conflict, then }
            }
            11 => ShardRequest::RollBackTo { transaction: Wire::read(r)? },
            114 if r.format() >= FormatVersion(5) => {
                ShardRequest::Restart { failed: Wire::read(r)?, successor: Wire::read(r)? }
            }
            141 if r.format() >= FormatVersion(5) => ShardRequest::ListTurns,
            51 => ShardRequest::DropGlobalTables,
            18 => ShardRequest::ListWaits,
            19 => ShardRequest::AbortWaiter { transaction: Wire::read(r)?, wait: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_struct!(WaitingSession { pid, timeout_ms });
