//! The messages of follower reads, and their wire format.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    CatalogVersion, InstanceId, LogIndex, TableId, Term, Timestamp, TransactionId,
    TransactionProgress, Wire, wire_enum, wire_struct,
};
use basalt_shard::ShardSnapshotState;
use basalt_types::schema::TableRef;
use bytes::Bytes;

use crate::transactions::txn::message::ShardRequest;

/// The state that a follower must reach to reflect everything that its leader had committed or
/// prepared when it received a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// A committed index, no lower than the leader's commit index when the request arrived.
    pub index: LogIndex,
    /// The leader's term, which is also that of the entry at `index`.
    pub term: Term,
    /// The version of the leader's catalog.
    pub catalog: CatalogVersion,
}

impl Wire for ReadIndex {
    fn write(&self, w: &mut Writer) {
        self.index.write(w);
        w.varint(self.term.0);
        self.catalog.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<ReadIndex> {
        Ok(ReadIndex { index: Wire::read(r)?, term: Term(r.varint()?), catalog: Wire::read(r)? })
    }
}

/// The point in a replica set's history at which its leader has pinned a global snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPosition {
    pub at: Timestamp,
    /// The leader's term.
    pub term: Term,
}

impl Wire for SnapshotPosition {
    fn write(&self, w: &mut Writer) {
        w.u64(self.at.0);
        w.varint(self.term.0);
    }

    fn read(r: &mut Reader) -> CodecResult<SnapshotPosition> {
        Ok(SnapshotPosition { at: Timestamp(r.u64()?), term: Term(r.varint()?) })
    }
}

/// The snapshot that a forwarded query reads on a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuerySnapshot {
    /// A new snapshot that ends with the statement.
    Statement,
    /// A new snapshot, which the follower keeps for the statement's transaction.
    NewTransaction,
    /// The transaction's snapshot, which the attempt with this number has opened.
    Transaction { opened_by: u64 },
}

wire_enum!(QuerySnapshot { 1 = Statement, 2 = NewTransaction, 3 = Transaction { opened_by }, });

/// A request about a transaction that a follower holds for a distributed query.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "most requests are `Execute`")]
pub enum FollowerRequest {
    /// Executes `request`, which must only read, in the transaction that the attempt `opened_by`
    /// has opened. With `None`, opens the transaction first.
    Execute { transaction: TransactionProgress, opened_by: Option<u64>, request: ShardRequest },
    /// Opens the transaction before its global snapshot is taken, so that the follower keeps the
    /// row versions of that snapshot.
    BeginCopy { transaction: TransactionProgress },
    /// Pins the transaction at the global snapshot that it has on the leader.
    FinishCopy { transaction: TransactionProgress },
    /// Discards the state of a transaction that has ended.
    Close { transaction: TransactionId },
}

wire_enum!(FollowerRequest {
    1 = Execute { transaction, opened_by, request },
    2 = BeginCopy { transaction },
    3 = FinishCopy { transaction },
    4 = Close { transaction },
});

/// The identity of one mirror: its instance, and a random number that no other mirror there has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorId {
    pub instance: InstanceId,
    pub number: u64,
}

wire_struct!(MirrorId { instance, number });

/// A request of a [mirror](crate::statements::follower::mirror) to its source or to the leader.
/// Each result is encoded as a payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorRequest {
    /// Starts a snapshot of the source, unless its rows take more than `bytes_max`. The result is
    /// a [`MirrorSnapshot`].
    Open { bytes_max: u64 },
    /// Returns the snapshot's next chunk, which may be empty, or `None` after the last.
    Chunk,
    /// Asks the leader for a [`MirrorIndex`], with the entries that follow `after` if that is set.
    Index { after: Option<LogIndex>, holds: Option<HoldRenewal>, watched: Vec<TableId> },
    /// Returns the source's entries that follow `after`, once it has applied `wanted` or has waited
    /// briefly for that.
    Entries { after: LogIndex, wanted: ReadIndex },
    /// Has the leader continue a transaction that has made the encoded `reads` on the mirror.
    Adopt { transaction: TransactionProgress, reads: Bytes },
    /// Tells the source that the mirror needs no further rows or entries.
    Close,
}

wire_enum!(MirrorRequest {
    1 = Open { bytes_max },
    2 = Chunk,
    3 = Index { after, holds, watched },
    4 = Entries { after, wanted },
    5 = Adopt { transaction, reads },
    6 = Close,
});

/// The [holds](basalt_shard::transactions::MirrorHold) that a mirror needs from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldRenewal {
    /// The indexes of the holds to keep. The leader releases the others.
    pub kept: Vec<LogIndex>,
    pub wants_new: bool,
}

wire_struct!(HoldRenewal { kept, wants_new });

/// The start of a mirror: everything of its source's snapshot but the rows.
#[derive(Debug)]
pub struct MirrorSnapshot {
    /// The snapshot's first chunk, which has its position in the log.
    pub first_chunk: Bytes,
    pub state: ShardSnapshotState,
    pub tables: Vec<TableRef>,
}

wire_struct!(MirrorSnapshot { first_chunk, state, tables });

/// Consecutive committed entries, each as its term and its data.
pub type MirrorEntries = Vec<(u64, Bytes)>;

/// The leader's response to [`MirrorRequest::Index`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorIndex {
    pub read_index: ReadIndex,
    /// Whether reads must go to the leader, because they may have to wait there for a table lock,
    /// a prepared transaction or a bucket migration.
    pub is_blocked: bool,
    /// The indexes of the mirror's holds in ascending order, if the request has renewed them.
    pub holds: Option<Vec<LogIndex>>,
    /// The watched tables of the request that have no uncommitted write.
    pub settled: Vec<TableId>,
    pub entries: MirrorEntries,
}

wire_struct!(MirrorIndex { read_index, is_blocked, holds, settled, entries });
