//! The snapshots from which an online schema change copies a table, and the checkpoints from which
//! a new leader restores them. [`table_capture`](crate::table_capture) describes the protocol.

use std::collections::BTreeMap;

use basalt_base::{TableId, Timestamp, TransactionId};
use basalt_storage::{AsOf, ChangeTracker, GcPin, Store, TrackedRows};

/// The number of checkpoints that a replica keeps per capture. The newest one is logged during a
/// round, which still needs the snapshot of the round before.
const CHECKPOINTS_KEPT: usize = 2;

/// A snapshot of a table, with the keys that were written after it.
#[derive(Debug)]
pub struct CapturedSnapshot {
    pub timestamp: Timestamp,
    /// The keys written between this snapshot and the next one.
    pub changes: ChangeTracker,
    pub(crate) pin: GcPin,
}

impl CapturedSnapshot {
    /// Takes a snapshot of `table` at `timestamp`, which no write in `store` may follow.
    pub(crate) fn take(
        store: &mut Store,
        table: TableId,
        timestamp: Timestamp,
    ) -> CapturedSnapshot {
        let pin = store.pin(AsOf::ts(timestamp));
        CapturedSnapshot { timestamp, changes: store.track_changes(TrackedRows::Table(table)), pin }
    }
}

/// The recent checkpoints of each capture on one replica, oldest first.
#[derive(Debug, Default)]
pub struct Checkpoints(BTreeMap<(TransactionId, TableId), Vec<CapturedSnapshot>>);

impl Checkpoints {
    /// Takes a checkpoint of a table for a transaction. No write in `store` may follow `timestamp`.
    pub(crate) fn add(
        &mut self,
        store: &mut Store,
        (transaction, table): (TransactionId, TableId),
        timestamp: Timestamp,
    ) {
        let kept = self.0.entry((transaction, table)).or_default();
        if kept.len() == CHECKPOINTS_KEPT {
            kept.remove(0);
        }
        kept.push(CapturedSnapshot::take(store, table, timestamp));
    }

    /// Frees the checkpoints of `transaction`.
    pub(crate) fn remove(&mut self, transaction: TransactionId) {
        self.0.retain(|(owner, _), _| *owner != transaction);
    }

    /// Returns the snapshot of a capture at `timestamp`, or `None` if no checkpoint precedes it.
    pub(crate) fn restore(
        &self,
        store: &mut Store,
        capture: (TransactionId, TableId),
        timestamp: Timestamp,
    ) -> Option<CapturedSnapshot> {
        let is_usable =
            |kept: &&CapturedSnapshot| kept.timestamp <= timestamp && store.owns_pin(&kept.pin);
        let changes = self.0.get(&capture)?.iter().rfind(is_usable)?.changes.clone();
        Some(CapturedSnapshot { timestamp, changes, pin: store.pin(AsOf::ts(timestamp)) })
    }
}
