//! The snapshots that a transaction at READ COMMITTED reads in more than one statement.
//!
//! A statement with user code reads its snapshot in several requests, and its volatile functions
//! run statements with other snapshots in between:
//!
//! ```text
//!   SELECT a, write(), stable() FROM t     scan t      write()     stable()
//!   slot 0                                 active      parked      active
//! ```
//!
//! The active snapshot occupies the transaction's own snapshot and read set, so the rules of a
//! serializable reader apply to it: it advances while its reads are valid, and stays fixed
//! afterward.

use basalt_base::{SnapshotSlot, Timestamp};
use basalt_storage::{GcPin, Store};

use super::missing_writes::MissingWrites;
use crate::txn::ReadSet;

/// The retained snapshots of one transaction on this leader. No two have the same slot index.
#[derive(Debug, Default)]
pub(super) struct RetainedSnapshots {
    pub active: Option<SnapshotSlot>,
    pub parked: Vec<ParkedSnapshot>,
}

/// A snapshot that the current statement does not read. The fields are those of its transaction.
#[derive(Debug)]
pub(super) struct ParkedSnapshot {
    pub slot: SnapshotSlot,
    pub snapshot_ts: Timestamp,
    pub gc_pin: Option<GcPin>,
    pub reads: ReadSet,
    pub is_invalidated: bool,
    pub is_pinned: bool,
    pub missing_writes: MissingWrites,
    pub table_changes: u64,
    pub bucket_changes: u64,
}

impl RetainedSnapshots {
    /// Returns whether the current statement reads a retained snapshot.
    pub fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the size of the parked read sets in bytes.
    pub fn bytes(&self) -> usize {
        self.parked.iter().map(|parked| parked.reads.bytes()).sum()
    }

    /// Releases the parked snapshots that over `lag_max` writes follow. Reading one then fails.
    pub fn revoke_if_lagging(&mut self, store: &Store, lag_max: usize) {
        for parked in &mut self.parked {
            if store.writes_after(parked.snapshot_ts) > lag_max {
                parked.gc_pin = None;
            }
        }
    }
}
