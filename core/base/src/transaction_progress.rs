//! The progress marker that every request of an interactive transaction carries.

use crate::codec::{CodecResult, FormatVersion, Reader, Writer};
use crate::encode::{Wire, wire_struct};
use crate::error::{SqlError, SqlState};
use crate::ids::TransactionId;
use crate::reservation::Reservation;

/// A transaction's progress on one replica set. Every request carries it, so that the leader
/// continues only from a state that matches the results that the client has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionProgress {
    pub id: TransactionId,
    /// The start time of the transaction, in microseconds since 2000-01-01.
    pub began: i64,
    /// The number of the transaction's statements that have completed. The leader rolls back any
    /// writes of higher-numbered statements before it runs the next statement.
    pub completed_statements: u64,
    /// The number of the last completed statement that this replica set executed, or 0 if none.
    pub last_statement: u64,
    /// The number of the latest attempt to run a statement. It is unique per request, and a later
    /// attempt supersedes an earlier one.
    pub attempt: u64,
    /// The number of the transaction's first request (attempt) that this replica set responded to.
    /// A leader may continue the transaction only if it executed that request itself. Any other
    /// leader has at most a partial copy of the transaction, started by a delayed request.
    ///
    /// `None` means that there has been no response, so any leader may start the transaction.
    /// `Some(0)` means that no leader may, because the transaction reads a global snapshot that
    /// does not include this replica set.
    pub first_answered: Option<u64>,
    /// The half-open range of attempts whose reads must be ignored, because their statement was
    /// restarted and the client never saw their results.
    pub void_attempts: (u64, u64),
    pub has_written: bool,
    /// Whether other replica sets also participate in the transaction.
    pub has_other_participants: bool,
    /// Whether the transaction runs at READ COMMITTED instead of SERIALIZABLE.
    pub is_read_committed: bool,
    /// Whether the transaction reads a global snapshot. At READ COMMITTED, the leader releases its
    /// part of that snapshot when it receives a request without this flag.
    pub has_global_snapshot: bool,
    /// The transaction that holds the global snapshot, if it is shared. A leader copies that
    /// snapshot when it first serves this transaction, and leaves it once this is `None`.
    pub snapshot_holder: Option<TransactionId>,
    pub snapshot: SnapshotRef,
    /// Whether the transaction only reads and was promised the snapshot of its first query, which
    /// the leader must therefore not refresh. Since format 4.
    pub keeps_snapshot: bool,
    /// The terms on which the statement reserves its reads, if it does. Since format 5.
    pub reservation: Option<Reservation>,
    /// Whether the transaction is committing, and will be replayed after a conflict. Since format 5.
    pub may_be_replayed: bool,
}

impl TransactionProgress {
    /// Returns whether the transaction keeps its row locks after its commit has failed with `error`.
    /// Its session must then restart it or roll it back.
    pub fn outlasts(&self, error: &SqlError) -> bool {
        self.may_be_replayed && error.state == SqlState::SerializationFailure
    }
}

/// The snapshot that a statement reads. It is an earlier one if the statement is a part of another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotRef {
    /// The number of the transaction's last statement whose writes are visible.
    pub command_id: u64,
    /// The slot in which leaders retain the snapshot of committed rows at READ COMMITTED, or `None`
    /// if the isolation level alone determines that snapshot.
    pub slot: Option<SnapshotSlot>,
    /// The index from which all slots are free, so that leaders can drop their snapshots.
    pub slots_in_use: u16,
}

/// The place of a retained snapshot in its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotSlot {
    pub index: u16,
    /// Distinguishes the successive snapshots that have the same index.
    pub generation: u32,
}

impl SnapshotRef {
    /// The reference of an ordinary statement, which sees all writes of its transaction.
    pub const NEWEST: SnapshotRef =
        SnapshotRef { command_id: u64::MAX, slot: None, slots_in_use: 0 };
}

wire_struct!(SnapshotRef { command_id, slot, slots_in_use });
wire_struct!(SnapshotSlot { index, generation });

impl Wire for TransactionProgress {
    fn write(&self, w: &mut Writer) {
        self.id.write(w);
        w.u64(self.began.cast_unsigned());
        w.varint(self.completed_statements);
        w.varint(self.last_statement);
        w.varint(self.attempt);
        w.option(self.first_answered, Writer::varint);
        self.void_attempts.write(w);
        w.bool(self.has_written);
        w.bool(self.has_other_participants);
        w.bool(self.is_read_committed);
        w.bool(self.has_global_snapshot);
        self.snapshot_holder.write(w);
        Some(self.snapshot).filter(|snapshot| *snapshot != SnapshotRef::NEWEST).write(w);
        w.field_since(FormatVersion(4), &self.keeps_snapshot);
        w.field_since(FormatVersion(5), &self.reservation);
        w.field_since(FormatVersion(5), &self.may_be_replayed);
    }

    fn read(r: &mut Reader) -> CodecResult<TransactionProgress> {
        Ok(TransactionProgress {
            id: Wire::read(r)?,
            began: r.u64()?.cast_signed(),
            completed_statements: r.varint()?,
            last_statement: r.varint()?,
            attempt: r.varint()?,
            first_answered: r.option(Reader::varint)?,
            void_attempts: Wire::read(r)?,
            has_written: r.bool()?,
            has_other_participants: r.bool()?,
            is_read_committed: r.bool()?,
            has_global_snapshot: r.bool()?,
            snapshot_holder: Wire::read(r)?,
            snapshot: Option::read(r)?.unwrap_or(SnapshotRef::NEWEST),
            keeps_snapshot: r.field_since(FormatVersion(4))?,
            reservation: r.field_since(FormatVersion(5))?,
            may_be_replayed: r.field_since(FormatVersion(5))?,
        })
    }
}
