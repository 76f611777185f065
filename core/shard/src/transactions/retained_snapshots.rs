//! The snapshots that a transaction at READ COMMITTED reads in more than one statement.
//!
//! A statement with user code reads its snapshot in several requests, and its volatile functions run
//! statements with other snapshots in between:
//!
//! ```text
//!   SELECT a, write(), stable() FROM t     scan t      write()     stable()
//!   slot 0                                 active      parked      active
//! ```
//!
//! The active snapshot occupies the transaction's own snapshot and read set, so the rules of a
//! serializable reader apply to it: it advances while its reads are valid, and stays fixed afterward.

use std::mem::{replace, take};

use basalt_base::{SnapshotRef, SnapshotSlot, Timestamp};
use basalt_storage::{GcPin, Store};

use super::{OpenTransaction, SNAPSHOT_LAG_LOW_MEMORY_MAX};
use crate::txn::ReadSet;

/// The retained snapshots of one transaction on this leader. No two have the same slot index.
#[derive(Debug, Default)]
pub(super) struct RetainedSnapshots {
    active: Option<SnapshotSlot>,
    parked: Vec<ParkedSnapshot>,
}

/// A snapshot that the current statement does not read. The fields are those of [`OpenTransaction`].
#[derive(Debug)]
struct ParkedSnapshot {
    slot: SnapshotSlot,
    snapshot_ts: Timestamp,
    gc_pin: Option<GcPin>,
    reads: ReadSet,
    is_invalidated: bool,
    is_pinned: bool,
    had_prepared: bool,
    table_changes: u64,
    bucket_changes: u64,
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

    /// Releases the parked snapshots that retain many old row versions. Reading one then fails.
    pub fn revoke_if_lagging(&mut self, store: &Store) {
        for parked in &mut self.parked {
            if store.writes_after(parked.snapshot_ts) > SNAPSHOT_LAG_LOW_MEMORY_MAX {
                parked.gc_pin = None;
            }
        }
    }
}

impl OpenTransaction {
    /// Returns whether the transaction has a share of a global snapshot, even a parked one.
    pub(super) fn has_global_snapshot(&self) -> bool {
        self.is_pinned || self.retained.parked.iter().any(|parked| parked.is_pinned)
    }

    /// Activates the snapshot that `wanted` refers to, and drops the snapshots that have ended.
    pub(super) fn switch_snapshot(&mut self, wanted: SnapshotRef) {
        if self.retained.active != wanted.slot {
            assert!(self.is_read_committed, "a serializable transaction has only one snapshot");
            self.forget_statement();
            self.park(wanted.slot);
            let parked = &mut self.retained.parked;
            let index = wanted.slot.map(|slot| slot.index);
            let position = parked.iter().position(|parked| Some(parked.slot.index) == index);
            // With another generation, the slot holds a snapshot that has ended.
            if let Some(found) = position.map(|position| parked.swap_remove(position))
                && Some(found.slot) == wanted.slot
            {
                basalt_runtime::sometimes!("read committed: a statement returns to its snapshot");
                self.restore(found);
            }
        }
        self.retained.parked.retain(|parked| parked.slot.index < wanted.slots_in_use);
    }

    /// Parks the active snapshot, if any, and activates `next` without a snapshot so far.
    fn park(&mut self, next: Option<SnapshotSlot>) {
        let (gc_pin, is_pinned) = (self.gc_pin.take(), take(&mut self.is_pinned));
        let Some(slot) = replace(&mut self.retained.active, next) else { return };
        self.retained.parked.push(ParkedSnapshot {
            slot,
            snapshot_ts: self.snapshot_ts,
            gc_pin,
            reads: take(&mut self.reads),
            is_invalidated: take(&mut self.is_invalidated),
            is_pinned,
            had_prepared: self.had_prepared,
            table_changes: self.table_changes,
            bucket_changes: self.bucket_changes,
        });
    }

    fn restore(&mut self, parked: ParkedSnapshot) {
        ParkedSnapshot {
            slot: _,
            snapshot_ts: self.snapshot_ts,
            gc_pin: self.gc_pin,
            reads: self.reads,
            is_invalidated: self.is_invalidated,
            is_pinned: self.is_pinned,
            had_prepared: self.had_prepared,
            table_changes: self.table_changes,
            bucket_changes: self.bucket_changes,
        } = parked;
    }
}
