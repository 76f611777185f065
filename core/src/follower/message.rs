//! The messages of follower reads, and their wire format.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{
    CatalogVersion, LogIndex, Term, Timestamp, TransactionId, TransactionProgress, Wire, wire_enum,
};

use crate::txn::message::ShardRequest;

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
