//! Requests to a replica set's leader for distributed statements, two-phase commit and bucket
//! migration.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    BucketId, CatalogVersion, GroupId, IndexId, TableId, TransactionId, TransactionProgress, Wire,
    wire_struct,
};
use basalt_exec::{KeyRange, ScanSource};
use basalt_session::SessionContext;
use basalt_shard::txn::ledger::Arrival;
use basalt_types::RowWrite;
use bytes::Bytes;

/// A request to the leader of a replica set. The two-phase commit coordinator and the bucket
/// migration modules describe the order in which these are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartRequest {
    /// Reads rows at the transaction's snapshot and adds them to its read set.
    Read { transaction: TransactionProgress, lookups: Vec<Lookup> },
    /// Like `Read`, but for rows that will be locked afterward: they are not added to the read set,
    /// and range lookups skip rows locked by other transactions.
    ReadUnchecked { transaction: TransactionProgress, lookups: Vec<Lookup> },
    /// Executes an encoded plan fragment at the transaction's snapshot.
    Run { transaction: TransactionProgress, part: Bytes },
    /// Buffers one batch of a statement's writes in the transaction. Batches are numbered from 0.
    Keep {
        transaction: TransactionProgress,
        waiter: Waiter,
        part: u64,
        is_last: bool,
        writes: Vec<RowWrite>,
    },
    /// Locks the given rows, identified by table, bucket and key, waiting if necessary. `shares`
    /// selects shared mode. With no rows, only releases the locks of rolled-back statements.
    Lock {
        transaction: TransactionProgress,
        waiter: Waiter,
        shares: bool,
        rows: Vec<(TableId, (BucketId, Bytes))>,
    },
    /// Locks each of the given rows that is available immediately, and reports which were locked.
    TryLock {
        transaction: TransactionProgress,
        shares: bool,
        rows: Vec<(TableId, (BucketId, Bytes))>,
    },
    /// Returns the row lock waits at this leader, for deadlock detection.
    Waits,
    /// Aborts a transaction's lock wait as a deadlock victim, if its current wait is still number
    /// `wait`.
    Refuse { transaction: TransactionId, wait: u64 },
    /// Prepares a transaction (phase one of two-phase commit). The primary participant `primary`
    /// decides the outcome.
    Prepare { transaction: TransactionProgress, anchor: GroupId },
    /// Checks that the transaction's read set on this replica set is unchanged.
    Validate { transaction: TransactionProgress },
    /// Announces that the transaction is about to run DDL on some of these tables, given with their
    /// current versions.
    ExpectChange { transaction: TransactionProgress, tables: Vec<(TableId, CatalogVersion)> },
    /// Switches the transaction to the table versions that its own DDL has created.
    Adopt { transaction: TransactionProgress, tables: Vec<(TableId, CatalogVersion)> },
    /// To the primary participant: logs the commit decision. `others` are the other prepared
    /// participants.
    Decide { transaction: TransactionId, others: Vec<GroupId> },
    /// Applies the commit or abort decision (phase two), or discards the state of an unprepared
    /// transaction.
    End { transaction: TransactionId, commit: bool },
    /// To the primary participant: returns whether the transaction committed, aborting it if it is
    /// undecided (presumed abort).
    Outcome { transaction: TransactionId },
    /// Blocks outbound bucket migrations until the transaction ends. Responds once no migration is
    /// in progress.
    PinBuckets { transaction: TransactionId },
    /// Briefly blocks commits to these tables, or to all if none is given, and all commit
    /// decisions, for a global snapshot.
    Freeze { transaction: TransactionId, tables: Vec<TableId> },
    /// To the primary participant: returns the subset of these transactions that have committed.
    Decided { transactions: Vec<TransactionId> },
    /// Pins the transaction's snapshot at the current time, after applying the prepared
    /// transactions that have already committed on their primary.
    Fix { transaction: TransactionProgress },
    /// Ends a `Freeze`. Fails if the freeze expired or leadership changed in between.
    Thaw { transaction: TransactionId },
    /// Migrates buckets to another replica set.
    Move { buckets: Vec<BucketId>, to: GroupId },
    /// Stores a batch of rows of incoming buckets. The rows are encoded for the schema version
    /// `schema`.
    Arrive { schema: CatalogVersion, arrival: Arrival },
    /// Takes ownership of buckets whose rows have all been ingested.
    Own { buckets: Vec<BucketId>, from: GroupId, attempt: u64 },
}

/// A key or range lookup in a table, which must be at the definition `version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    pub table: TableId,
    pub version: CatalogVersion,
    pub what: LookupKind,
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
    },
}

/// The result of a [`Lookup`]: rows in storage format and, unless `done`, the position after which
/// the scan continues.
///
/// A cluster-wide scan sums `buckets`, the number of buckets that each replica set serves, to
/// detect a migrating bucket that no replica set serves. It also compares `schema`, because a table
/// may have been truncated on only some replica sets so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub rows: Vec<Bytes>,
    pub after: Option<(BucketId, Vec<u8>)>,
    pub done: bool,
    pub buckets: u16,
    pub schema: CatalogVersion,
}

/// The session on whose behalf a request may wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    pub pid: i32,
    /// The session's `lock_timeout` in milliseconds, or `None` to wait indefinitely.
    pub timeout_ms: Option<u64>,
}

impl Waiter {
    pub fn of(context: &SessionContext) -> Waiter {
        let timeout = context.settings.borrow().timeouts().lock;
        let timeout_ms =
            timeout.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        Waiter { pid: context.values.backend_pid, timeout_ms }
    }
}

impl Lookup {
    /// Advances a range lookup past `found` if that page was empty but the scan is not done.
    /// Returns whether it advanced.
    pub fn goes_on(&mut self, found: &Found) -> bool {
        let is_sparse = found.rows.is_empty() && !found.done;
        match &mut self.what {
            LookupKind::Range { after, .. } if is_sparse && found.after.is_some() => {
                after.clone_from(&found.after);
                true
            }
            _ => false,
        }
    }
}

wire_struct!(Lookup { table, version, what });

impl Wire for LookupKind {
    fn write(&self, w: &mut Writer) {
        match self {
            LookupKind::Key { bucket, key } => {
                w.u8(1);
                bucket.write(w);
                w.bytes(key);
            }
            LookupKind::Range { source, range, filter, after } => {
                w.u8(2);
                let (tag, of) = match source {
                    ScanSource::AllBuckets => (1, 0),
                    ScanSource::Bucket(bucket) => (2, u32::from(bucket.0)),
                    ScanSource::Index(index) => (3, index.0),
                };
                w.u8(tag);
                of.write(w);
                w.bytes(&range.start);
                w.option(range.end.as_deref(), Writer::bytes);
                filter.write(w);
                write_position(after.as_ref(), w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<LookupKind> {
        Ok(match r.u8()? {
            1 => LookupKind::Key { bucket: Wire::read(r)?, key: r.bytes()?.to_vec() },
            2 => {
                let source = match r.u8()? {
                    1 => u32::read(r).map(|_| ScanSource::AllBuckets)?,
                    2 => ScanSource::Bucket(BucketId(r.varint_as()?)),
                    3 => ScanSource::Index(IndexId(Wire::read(r)?)),
                    tag => return r.unknown_tag(tag),
                };
                let start = r.bytes()?.to_vec();
                let end = r.option(|r| Ok(r.bytes()?.to_vec()))?;
                let (range, filter) = (KeyRange { start, end }, Wire::read(r)?);
                LookupKind::Range { source, range, filter, after: read_position(r)? }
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

impl Wire for Found {
    fn write(&self, w: &mut Writer) {
        w.list(&self.rows, |w, row| w.bytes(row));
        write_position(self.after.as_ref(), w);
        w.bool(self.done);
        self.buckets.write(w);
        self.schema.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<Found> {
        Ok(Found {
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

impl Wire for PartRequest {
    fn write(&self, w: &mut Writer) {
        match self {
            PartRequest::Read { transaction, lookups } => put!(w, 1, transaction, lookups),
            PartRequest::Keep { transaction, waiter, part, is_last, writes } => {
                put!(w, 2, transaction, waiter, part, is_last, writes);
            }
            PartRequest::ReadUnchecked { transaction, lookups } => {
                put!(w, 20, transaction, lookups)
            }
            PartRequest::Lock { transaction, waiter, shares, rows } => {
                put!(w, 11, transaction, waiter, shares, rows);
            }
            PartRequest::TryLock { transaction, shares, rows } => {
                put!(w, 21, transaction, shares, rows);
            }
            PartRequest::Run { transaction, part } => put!(w, 16, transaction, part),
            PartRequest::Waits => put!(w, 18),
            PartRequest::Refuse { transaction, wait } => put!(w, 19, transaction, wait),
            PartRequest::Freeze { transaction, tables } => put!(w, 12, transaction, tables),
            PartRequest::PinBuckets { transaction } => put!(w, 17, transaction),
            PartRequest::Decided { transactions } => put!(w, 13, transactions),
            PartRequest::Fix { transaction } => put!(w, 14, transaction),
            PartRequest::Thaw { transaction } => put!(w, 15, transaction),
            PartRequest::Prepare { transaction, anchor } => put!(w, 3, transaction, anchor),
            PartRequest::Validate { transaction } => put!(w, 4, transaction),
            PartRequest::ExpectChange { transaction, tables } => put!(w, 22, transaction, tables),
            PartRequest::Adopt { transaction, tables } => put!(w, 23, transaction, tables),
            PartRequest::Decide { transaction, others } => put!(w, 5, transaction, others),
            PartRequest::End { transaction, commit } => put!(w, 6, transaction, commit),
            PartRequest::Outcome { transaction } => put!(w, 7, transaction),
            PartRequest::Move { buckets, to } => put!(w, 8, buckets, to),
            PartRequest::Arrive { schema, arrival } => put!(w, 9, schema, arrival),
            PartRequest::Own { buckets, from, attempt } => put!(w, 10, buckets, from, attempt),
        }
    }

    fn read(r: &mut Reader) -> CodecResult<PartRequest> {
        Ok(match r.u8()? {
            1 => PartRequest::Read { transaction: Wire::read(r)?, lookups: Wire::read(r)? },
            2 => PartRequest::Keep {
                transaction: Wire::read(r)?,
                waiter: Wire::read(r)?,
                part: Wire::read(r)?,
                is_last: Wire::read(r)?,
                writes: Wire::read(r)?,
            },
            11 => PartRequest::Lock {
                transaction: Wire::read(r)?,
                waiter: Wire::read(r)?,
                shares: Wire::read(r)?,
                rows: Wire::read(r)?,
            },
            20 => {
                PartRequest::ReadUnchecked { transaction: Wire::read(r)?, lookups: Wire::read(r)? }
            }
            21 => PartRequest::TryLock {
                transaction: Wire::read(r)?,
                shares: Wire::read(r)?,
                rows: Wire::read(r)?,
            },
            3 => PartRequest::Prepare { transaction: Wire::read(r)?, anchor: Wire::read(r)? },
            4 => PartRequest::Validate { transaction: Wire::read(r)? },
            22 => PartRequest::ExpectChange { transaction: Wire::read(r)?, tables: Wire::read(r)? },
            23 => PartRequest::Adopt { transaction: Wire::read(r)?, tables: Wire::read(r)? },
            5 => PartRequest::Decide { transaction: Wire::read(r)?, others: Wire::read(r)? },
            6 => PartRequest::End { transaction: Wire::read(r)?, commit: Wire::read(r)? },
            7 => PartRequest::Outcome { transaction: Wire::read(r)? },
            8 => PartRequest::Move { buckets: Wire::read(r)?, to: Wire::read(r)? },
            9 => PartRequest::Arrive { schema: Wire::read(r)?, arrival: Wire::read(r)? },
            10 => PartRequest::Own {
                buckets: Wire::read(r)?,
                from: Wire::read(r)?,
                attempt: Wire::read(r)?,
            },
            12 => PartRequest::Freeze { transaction: Wire::read(r)?, tables: Wire::read(r)? },
            13 => PartRequest::Decided { transactions: Wire::read(r)? },
            14 => PartRequest::Fix { transaction: Wire::read(r)? },
            15 => PartRequest::Thaw { transaction: Wire::read(r)? },
            17 => PartRequest::PinBuckets { transaction: Wire::read(r)? },
            16 => PartRequest::Run { transaction: Wire::read(r)?, part: Wire::read(r)? },
            18 => PartRequest::Waits,
            19 => PartRequest::Refuse { transaction: Wire::read(r)?, wait: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

/// Returns an example of every request variant.
#[cfg(test)]
pub fn examples(transaction: TransactionProgress) -> Vec<PartRequest> {
    let (id, buckets, other) = (transaction.id, vec![BucketId(7)], GroupId(2));
    let lookup = |what| Lookup { table: TableId(9), version: CatalogVersion(3), what };
    let range = KeyRange { start: b"a".to_vec(), end: Some(b"b".to_vec()) };
    let ranges =
        [ScanSource::AllBuckets, ScanSource::Bucket(BucketId(5)), ScanSource::Index(IndexId(6))];
    let filter = Some(Bytes::from_static(b"f"));
    let range = |source| {
        let (range, filter) = (range.clone(), filter.clone());
        lookup(LookupKind::Range { source, range, filter, after: None })
    };
    let key = lookup(LookupKind::Key { bucket: BucketId(1), key: b"k".to_vec() });
    let lookups: Vec<Lookup> = ranges.map(range).into_iter().chain([key]).collect();
    let (bucket, key) = (BucketId(1), Bytes::from_static(b"k"));
    let rows = vec![(TableId(9), (bucket, key.clone()))];
    let writes = vec![RowWrite { table: TableId(9), bucket, key, row: None }];
    let waiter = Waiter { pid: 7, timeout_ms: Some(100) };
    let arrival = Arrival {
        from: GroupId(1),
        attempt: 3,
        buckets: vec![(BucketId(7), 2)],
        part: 1,
        is_last: true,
        rows: writes.clone(),
    };
    vec![
        PartRequest::Read { transaction, lookups: lookups.clone() },
        PartRequest::ReadUnchecked { transaction, lookups },
        PartRequest::Keep { transaction, waiter, part: 2, is_last: true, writes },
        PartRequest::Lock { transaction, waiter, shares: true, rows: rows.clone() },
        PartRequest::TryLock { transaction, shares: false, rows },
        PartRequest::Waits,
        PartRequest::Refuse { transaction: id, wait: 3 },
        PartRequest::Prepare { transaction, anchor: other },
        PartRequest::Validate { transaction },
        PartRequest::ExpectChange { transaction, tables: vec![(TableId(9), CatalogVersion(3))] },
        PartRequest::Adopt { transaction, tables: vec![(TableId(9), CatalogVersion(4))] },
        PartRequest::Decide { transaction: id, others: vec![other] },
        PartRequest::End { transaction: id, commit: true },
        PartRequest::Outcome { transaction: id },
        PartRequest::Run { transaction, part: Bytes::from_static(b"part") },
        PartRequest::Freeze { transaction: id, tables: vec![TableId(9)] },
        PartRequest::PinBuckets { transaction: id },
        PartRequest::Decided { transactions: vec![id] },
        PartRequest::Fix { transaction },
        PartRequest::Thaw { transaction: id },
        PartRequest::Move { buckets: buckets.clone(), to: other },
        PartRequest::Arrive { schema: CatalogVersion(4), arrival },
        PartRequest::Own { buckets, from: GroupId(1), attempt: 3 },
    ]
}

wire_struct!(Waiter { pid, timeout_ms });
