//! The exchange of a transaction's snapshot with a [retained one](super::retained_snapshots).

use std::mem::{replace, take};

use basalt_base::{SnapshotRef, SnapshotSlot};

use super::OpenTransaction;
use super::retained_snapshots::ParkedSnapshot;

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
            missing_writes: self.missing_writes.clone(),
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
            missing_writes: self.missing_writes,
            table_changes: self.table_changes,
            bucket_changes: self.bucket_changes,
        } = parked;
    }
}
