//! What instances ask of a replica set that is one of several.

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

/// A request to the leader of a replica set. [`two_phase`](crate::instance::transaction::two_phase) and
/// [`buckets`](crate::instance::transfer::buckets) tell how they follow one another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartRequest {
    /// Read rows for a transaction, of one moment.
    Read { transaction: TransactionProgress, lookups: Vec<Lookup> },
    /// As `Read`, of rows that may change later: others that are locked for somebody else are left out.
    ReadUnchecked { transaction: TransactionProgress, lookups: Vec<Lookup> },
    /// Carry out a [part](crate::sql::plan::part) of a query, as of the transaction's moment.
    Run { transaction: TransactionProgress, part: Bytes },
    /// Keep what a statement has written here: a part of it, counted from 0.
    Keep {
        transaction: TransactionProgress,
        waiter: Waiter,
        part: u64,
        is_last: bool,
        writes: Vec<RowWrite>,
    },
    /// Lock the rows that a statement has found here, by their tables, buckets and keys; it may share them with others.
    Lock {
        transaction: TransactionProgress,
        waiter: Waiter,
        shares: bool,
        rows: Vec<(TableId, (BucketId, Bytes))>,
    },
    /// Lock those of these rows that can be had at once, and tell which.
    TryLock {
        transaction: TransactionProgress,
        shares: bool,
        rows: Vec<(TableId, (BucketId, Bytes))>,
    },
    /// Say who waits for rows here.
    Waits,
    /// End a wait, if it still is the one with this number: the transaction waits for itself.
    Refuse { transaction: TransactionId, wait: u64 },
    /// Be ready to commit a transaction, whatever happens; `anchor` will tell.
    Prepare { transaction: TransactionProgress, anchor: GroupId },
    /// Say whether everything that a transaction has read here is as it was.
    Validate { transaction: TransactionProgress },
    /// A transaction is about to change some of these tables, which have these versions.
    ExpectChange { transaction: TransactionProgress, tables: Vec<(TableId, CatalogVersion)> },
    /// It has changed them, and goes on with these versions.
    Adopt { transaction: TransactionProgress, tables: Vec<(TableId, CatalogVersion)> },
    /// As the anchor: commit. `others` have prepared.
    Decide { transaction: TransactionId, others: Vec<GroupId> },
    /// Carry out what was decided; or give up what is kept.
    End { transaction: TransactionId, commit: bool },
    /// As the anchor: say whether a transaction is committed. If nothing is decided, it never will be.
    Outcome { transaction: TransactionId },
    /// Let no bucket leave until a transaction has ended; answer when none is on its way.
    PinBuckets { transaction: TransactionId },
    /// Let nobody commit to these tables for a moment, nor any anchor decide.
    Freeze { transaction: TransactionId, tables: Vec<TableId> },
    /// As the anchor: say which of these transactions are committed.
    Decided { transactions: Vec<TransactionId> },
    /// Read for a transaction as of now from here on, once those have ended that are committed elsewhere.
    Fix { transaction: TransactionProgress },
    /// Go on, and say whether nobody has since the `Freeze`.
    Thaw { transaction: TransactionId },
    /// Give buckets to another replica set.
    Move { buckets: Vec<BucketId>, to: GroupId },
    /// Take rows of buckets that come, of tables as they are defined by this version.
    Arrive { schema: CatalogVersion, arrival: Arrival },
    /// Serve buckets that have come.
    Own { buckets: Vec<BucketId>, from: GroupId, attempt: u64 },
}

/// Rows to be read of a table that has this version.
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
    /// What is here of a range, some rows at a time.
    Range {
        source: ScanSource,
        range: KeyRange,
        /// As in [`ScanRequest`](crate::exec::ScanRequest).
        filter: Option<Bytes>,
        after: Option<(BucketId, Vec<u8>)>,
    },
}

/// What was found: rows as they are stored, and behind which key to go on unless it is `done`. Who looks everywhere adds
/// up the `buckets` that each replica set serves, as one that is on its way is served by nobody, and compares the `schema`,
/// as a table may be truncated here and not there yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub rows: Vec<Bytes>,
    pub after: Option<(BucketId, Vec<u8>)>,
    pub done: bool,
    pub buckets: u16,
    pub schema: CatalogVersion,
}

/// The session that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    pub pid: i32,
    /// `lock_timeout` in milliseconds.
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
    /// Moves a range behind what was found, if that is nothing and there is more to look at.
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

/// Writes a tag and then fields.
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

/// One of each.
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
