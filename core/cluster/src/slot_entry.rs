//! The ring entries that change [replication slots](crate::slots).

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, Timestamp, TransactionId, wire_enum, wire_struct};

/// The use of a slot by one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotLease {
    /// A unique ID, which also names the session's instance.
    pub id: TransactionId,
    pub pid: i32,
}

/// A ring entry that changes replication slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotEntry {
    /// Adds a temporary slot that needs all changes from now on.
    Create {
        name: String,
        plugin: String,
        database: u32,
        creator: SlotLease,
    },
    /// Sets the first position of the slot that `creator` has added.
    Start {
        name: String,
        creator: TransactionId,
        stamp: Timestamp,
        is_temporary: bool,
    },
    /// Makes `reader` the slot's reader. Rejected unless that is still `previous`.
    Acquire {
        name: String,
        previous: Option<TransactionId>,
        reader: SlotLease,
    },
    /// Advances the slot that is being read under `lease`.
    Confirm {
        lease: TransactionId,
        stamp: Timestamp,
    },
    /// Ends `lease`: its slot loses its reader, or is dropped if it is temporary.
    Release {
        lease: TransactionId,
    },
    /// Drops a slot. Rejected unless its reader is still `reader`.
    Drop {
        name: String,
        creator: TransactionId,
        reader: Option<TransactionId>,
    },
    /// Invalidates the slots that have confirmed less than `before`.
    Invalidate {
        before: Timestamp,
    },
    /// Records that no slot needs the changes of the drained replica set `set` anymore.
    ForgetDrained {
        set: GroupId,
    },
    /// Records that a backup can restore the cluster as of `stamp`.
    RecordBackup {
        stamp: Timestamp,
    },
    /// Records that the cluster's stamps had reached `until` when its time was only `since`.
    RecordClockError {
        since: Timestamp,
        until: Timestamp,
    },
    /// Begins a restore, unless one is in progress. Rejected if the cluster is not empty.
    BeginRestore {
        source: String,
        until: Timestamp,
    },
    FinishRestore,
    /// Closes a live copy to clients until `FinishRestore`, unless it is closed already. Only
    /// release 0.2 proposes this.
    CloseCopy {
        source: String,
    },
    /// Records whether a verification has found the backups damaged or incomplete.
    RecordVerification {
        has_failed: bool,
    },
    /// Records that the reader of the slot `name` may send the transactions up to `stamp`.
    RaiseSentLimit {
        name: String,
        stamp: Timestamp,
    },
}

impl SlotEntry {
    /// The first format with [`SlotEntry::RaiseSentLimit`].
    pub const SENT_LIMIT_SINCE: FormatVersion = FormatVersion(5);
}

wire_struct!(SlotLease { id, pid });
wire_enum!(SlotEntry {
    0 = Create { name, plugin, database, creator },
    1 = Start { name, creator, stamp, is_temporary },
    2 = Acquire { name, previous, reader },
    3 = Confirm { lease, stamp },
    4 = Release { lease },
    5 = Drop { name, creator, reader },
    6 = Invalidate { before },
    7 = ForgetDrained { set },
    8 = RecordBackup { stamp },
    9 = BeginRestore { source, until },
    10 = FinishRestore,
    11 = CloseCopy { source },
    #[since(4)]
    12 = RecordClockError { since, until },
    #[since(4)]
    13 = RecordVerification { has_failed },
    #[since(5)]
    22 = RaiseSentLimit { name, stamp },
});
