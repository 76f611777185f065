//! The decoders of the log entries and snapshot states of release 0.1.
//!
//! Its WAL, snapshot files and cold files have today's containers, and the catalog's decoders know
//! format 1 because backups contain it. Only the structures in this module differ. Most of them
//! merely lack fields, so they are [transcoded](Transcoder) and then read by the current decoder.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::format::{self, FormatVersion};
use basalt_base::{
    CatalogVersion, DatabaseId, GroupId, IndexId, InstanceId, LogIndex, TableId, Timestamp,
    TransactionId, Wire, wire_enum, wire_struct,
};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::Verifier;
use basalt_catalog::tier::Tier;
use basalt_cluster::bucket_owners::BucketOwners;
use basalt_cluster::draft_registry::{DraftRegistry, ResolvedChange};
use basalt_cluster::slots::Slot;
use basalt_cluster::tiers::TierDefinitions;
use basalt_cluster::topology::{Cluster, Instance, InstanceSeed, Replicaset, ReplicasetSeed};
use basalt_cluster::{RingEntry, RingState};
use basalt_runtime::Wall;
use basalt_shard::feed::Previous;
use basalt_shard::txn::Ledger;
use basalt_shard::txn::ledger::BucketChange;
use basalt_shard::txn::receipts::Receipt;
use basalt_types::RowWrite;
use basalt_types::schema::TableRef;
use bytes::Bytes;
use uuid::Uuid;

/// The encoding of `None`, of zero and of an empty collection.
const EMPTY: u8 = 0;

/// A copy of a frame into which missing fields are inserted. It keeps the format byte.
struct Transcoder {
    source: Bytes,
    r: Reader,
    /// The result for the first `copied` bytes of `source`.
    output: Vec<u8>,
    copied: usize,
}

impl Transcoder {
    fn new(source: Bytes, subject: &'static str) -> CodecResult<Transcoder> {
        Ok(Transcoder { r: open(source.clone(), subject)?, source, output: Vec::new(), copied: 0 })
    }

    /// Passes over a value, which stays as it is.
    fn pass<T: Wire>(&mut self) -> CodecResult<T> {
        T::read(&mut self.r)
    }

    /// Inserts an [empty](EMPTY) field after the values that have been passed.
    fn insert_empty(&mut self) {
        let position = self.source.len() - self.r.remaining();
        self.output.extend_from_slice(&self.source[self.copied..position]);
        self.output.push(EMPTY);
        self.copied = position;
    }

    fn finish(mut self) -> Bytes {
        self.output.extend_from_slice(&self.source[self.copied..]);
        self.output.into()
    }
}

fn open(frame: Bytes, subject: &'static str) -> CodecResult<Reader> {
    let r = format::open(frame, subject)?;
    if r.format() == FormatVersion::RELEASE_0_1 { Ok(r) } else { r.invalid("not in format 1") }
}

/// Decodes the state in a snapshot of the ring.
pub fn ring_state(bytes: Bytes) -> CodecResult<RingState> {
    let mut frame = Transcoder::new(bytes, "ring snapshot")?;
    frame.pass::<LogIndex>()?;
    // The version of the topology.
    frame.insert_empty();
    frame.pass::<(Option<Cluster>, BTreeMap<String, Tier>)>()?;
    frame.pass::<(BTreeMap<GroupId, Replicaset>, BTreeMap<InstanceId, Instance>)>()?;
    frame.pass::<(BTreeMap<InstanceId, LogIndex>, BucketOwners)>()?;
    frame.pass::<(Vec<GroupId>, Catalog)>()?;
    frame.pass::<(DraftRegistry, BTreeMap<String, Slot>)>()?;
    frame.pass::<(Timestamp, Option<Catalog>)>()?;
    for _ in 0..frame.r.varint()? {
        // A change in the catalog's history lacks its transaction and its statements.
        frame.pass::<(Timestamp, CatalogVersion)>()?;
        frame.insert_empty();
        frame.pass::<((u32, Option<DatabaseId>), Vec<ResolvedChange>)>()?;
        frame.insert_empty();
    }
    // The last field, the replica sets that have received buckets, was omitted if it was empty.
    let state = frame.finish();
    RingState::decode_snapshot(state.clone())
        .or_else(|_| RingState::decode_snapshot([&state[..], &[EMPTY]].concat().into()))
}

/// Decodes a nonempty entry of the ring's log.
pub fn ring_entry(bytes: Bytes) -> CodecResult<RingEntry> {
    const BOOTSTRAP: u8 = 1;
    const BOOTSTRAP_WITH_SECRET: u8 = 19;
    const DRAFT: u8 = 9;
    const DRAFT_COMMIT: u8 = 1;
    let mut frame = Transcoder::new(bytes, "ring entry")?;
    match frame.r.u8()? {
        BOOTSTRAP | BOOTSTRAP_WITH_SECRET => {
            frame.pass::<((Uuid, String), (FormatVersion, TierDefinitions))>()?;
            frame.pass::<((ReplicasetSeed, InstanceSeed), (Option<Verifier>, Wall))>()?;
            // The initial parameters.
            frame.insert_empty();
        }
        DRAFT if frame.r.u8()? == DRAFT_COMMIT => {
            frame.r.raw(frame.r.remaining())?;
            // The statements, which only logical decoding needs.
            frame.insert_empty();
        }
        _ => {}
    }
    RingEntry::decode(frame.finish())
}

/// The state in a snapshot of a replica set, other than its rows and its change feed.
pub struct ShardState {
    pub applied_at: Timestamp,
    pub ledger: Ledger,
    pub drafts: BTreeMap<TransactionId, Draft>,
    pub tables: Vec<TableRef>,
    /// The manifests of the cold tables among `tables`.
    pub manifests: Reader,
}

/// Decodes the state in a snapshot of a replica set.
pub fn shard_state(bytes: Bytes) -> CodecResult<ShardState> {
    const PREPARED: u8 = 1;
    let mut frame = Transcoder::new(bytes, "shard snapshot")?;
    frame.pass::<(Timestamp, CatalogVersion)>()?;
    for _ in 0..frame.r.varint()? {
        frame.pass::<TransactionId>()?;
        if frame.r.u8()? == PREPARED {
            frame.pass::<(GroupId, (Vec<RowWrite>, BTreeSet<TableId>))>()?;
            // The final vote.
            frame.insert_empty();
        } else {
            frame.pass::<(Vec<GroupId>, Timestamp)>()?;
        }
    }
    let mut r = open(frame.finish(), "shard snapshot")?;
    let (applied_at, _): (Timestamp, CatalogVersion) = Wire::read(&mut r)?;
    let (ledger, drafts) = Wire::read(&mut r)?;
    FeedLog::read(&mut r)?;
    let tables = Wire::read(&mut r)?;
    Ok(ShardState { applied_at, ledger, drafts, tables, manifests: r })
}

/// The effect of an entry of a replica set's log on its rows, its transactions and its buckets.
pub enum ShardEffect {
    Write(Timestamp, Vec<RowWrite>),
    Schema(Vec<StorageOp>),
    Intents {
        writes: Vec<RowWrite>,
        are_staged: bool,
    },
    /// Commits the intents at the timestamp, or aborts them.
    Decision(Option<Timestamp>),
    /// Prepares `writes`, or the intents if that is `None`.
    Prepare {
        transaction: TransactionId,
        primary: GroupId,
        writes: Option<Vec<RowWrite>>,
    },
    /// Commits a prepared transaction at the timestamp, or aborts it.
    End(TransactionId, Option<Timestamp>),
    Forget(Vec<TransactionId>),
    Buckets(BucketChange),
    /// The entry concerns only the change feed.
    None,
}

/// Decodes a nonempty entry of a replica set's log.
pub fn shard_entry(bytes: Bytes) -> CodecResult<ShardEffect> {
    let mut r = open(bytes, "shard entry")?;
    let timestamp = |r: &mut Reader| r.u64().map(Timestamp);
    let effect = match r.u8()? {
        1 => ShardEffect::Write(timestamp(&mut r)?, Wire::read(&mut r)?),
        2 => {
            r.varint()?;
            ShardEffect::Schema(format::decode(r.bytes()?, "schema change")?)
        }
        tag @ (3 | 60) => {
            ShardEffect::Intents { writes: Wire::read(&mut r)?, are_staged: tag == 60 }
        }
        4 => ShardEffect::Decision(r.option(timestamp)?),
        tag @ (5 | 9) => {
            let (transaction, primary) = Wire::read(&mut r)?;
            let writes = if tag == 5 { Some(Wire::read(&mut r)?) } else { None };
            ShardEffect::Prepare { transaction, primary, writes }
        }
        6 => {
            let (commit, transaction) = (r.option(timestamp)?, Wire::read(&mut r)?);
            <(Vec<GroupId>, Timestamp)>::read(&mut r)?;
            ShardEffect::End(transaction, commit)
        }
        7 => ShardEffect::Forget(Wire::read(&mut r)?),
        8 => ShardEffect::Buckets(Wire::read(&mut r)?),
        // A forwarded write.
        20 => match (timestamp(&mut r)?, <(Receipt, Option<_>)>::read(&mut r)?) {
            (at, (_, Some(writes))) => ShardEffect::Write(at, writes),
            (at, (_, None)) => ShardEffect::Decision(Some(at)),
        },
        // A write to the private storage of a schema change.
        210 => {
            let (at, _): (Timestamp, TransactionId) = Wire::read(&mut r)?;
            ShardEffect::Write(at, Wire::read(&mut r)?)
        }
        211 => return Ok(ShardEffect::None),
        tag => return r.unknown_tag(tag),
    };
    r.finish().map(|()| effect)
}

/// Returns a frame in format 1 that contains `value`, whose encoding must not have changed since.
pub fn encode(value: &impl Wire) -> Bytes {
    let mut w = Writer::new();
    w.u8(FormatVersion::RELEASE_0_1.0);
    value.write(&mut w);
    w.into_bytes()
}

/// A change to the stored tables of a replica set.
pub enum StorageOp {
    PutTable(TableRef),
    DropTable(TableId),
    SwapIn { table: TableRef, storage: TableId },
    BuildIndex { table: TableRef, index: IndexId },
    PutDraft { transaction: TransactionId, draft: Option<Draft> },
}

/// The state of an unfinished schema change on a replica set.
pub struct Draft {
    opened_at: LogIndex,
    tables: BTreeSet<TableId>,
    /// The storage that has the rows of each changed table if the change commits.
    pub fenced: BTreeMap<TableId, TableId>,
    has_discarded_writes: bool,
}

/// The state of a change feed, which is only passed over.
struct FeedLog {
    clock: Timestamp,
    ring_index: LogIndex,
    trimmed: Timestamp,
    newest: Timestamp,
    segments: Vec<FeedSegment>,
    next_segment: u64,
    undecided: BTreeMap<TransactionId, (Option<Timestamp>, FeedRecord)>,
    intents: Option<(u64, StagedChanges)>,
}

struct FeedSegment {
    number: u64,
    after: Timestamp,
    referenced_until: Timestamp,
    bytes: u64,
}

struct FeedRecord {
    staged: Vec<StagedChanges>,
    changes: Vec<(RowWrite, (Previous, bool))>,
    has_discarded_writes: bool,
}

struct StagedChanges {
    segment: u64,
    first: LogIndex,
    is_fill: bool,
    inserts: u64,
    updates: u64,
    deletes: u64,
    key_changes: u64,
}

wire_enum!(StorageOp {
    0 = PutTable(table),
    1 = DropTable(id),
    2 = SwapIn { table, storage },
    3 = BuildIndex { table, index },
    4 = PutDraft { transaction, draft },
});
wire_struct!(Draft { opened_at, tables, fenced, has_discarded_writes });
wire_struct!(FeedLog {
    clock,
    ring_index,
    trimmed,
    newest,
    segments,
    next_segment,
    undecided,
    intents,
});
wire_struct!(FeedSegment { number, after, referenced_until, bytes });
wire_struct!(FeedRecord { staged, changes, has_discarded_writes });
wire_struct!(StagedChanges { segment, first, is_fill, inserts, updates, deletes, key_changes });
