//! The leader's record of a table that an online schema change copies while writers continue.
//!
//! The copy is derived from a snapshot, which moves forward in *rounds*. The store records the keys
//! that are written after the snapshot. A round takes a new snapshot, and keeps the previous one so
//! that both versions of those rows can be read:
//!
//! ```text
//!   snapshot 70 ── writes to a, b ──► snapshot 90 ── writes to b, c ──► ...
//!   round 1                           round 2: a and b, as of 70 and as of 90
//! ```
//!
//! The copy has another key, so it needs the old version of a row to find what to delete. Each
//! snapshot lasts for two rounds, which bounds the row versions that it retains.

use basalt_base::{SqlError, SqlResult, SqlState, TableId, Timestamp};
use basalt_storage::{AsOf, ChangeTracker, GcPin, Store, TrackedRows};

use crate::ShardReplica;

/// A snapshot of a table, with the keys that were written after it.
#[derive(Debug)]
pub struct CapturedSnapshot {
    pub timestamp: Timestamp,
    /// The keys written between this snapshot and the next one.
    pub changes: ChangeTracker,
    pin: GcPin,
}

/// The snapshots of one table. They are valid only in the leader term in which they were taken.
#[derive(Debug, Default)]
pub struct TableCapture {
    /// The number of snapshots that have been taken.
    round: u64,
    current: Option<CapturedSnapshot>,
    previous: Option<CapturedSnapshot>,
}

/// Returns the error (`40001`) that makes the change start over.
fn changes_lost() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "could not follow the writes to the table")
        .with_detail("A concurrent transaction has changed too many rows.")
        .with_hint("Retry the statement, or run it in a transaction block, where writers wait.")
}

/// Returns `snapshot` if it exists and `store` still has its row versions.
fn readable<'s>(
    snapshot: Option<&'s CapturedSnapshot>,
    store: &Store,
) -> SqlResult<&'s CapturedSnapshot> {
    snapshot.filter(|snapshot| store.owns_pin(&snapshot.pin)).ok_or_else(changes_lost)
}

impl TableCapture {
    /// Takes the snapshot of `table` for `round`, unless a repeated request has taken it. Returns
    /// the number of keys that were written since the previous one, or `None` if it must wait.
    ///
    /// # Errors
    /// `40001` if a round was skipped, or if a transaction's keys were too many to record.
    pub fn advance(
        &mut self,
        shard: &mut ShardReplica,
        table: TableId,
        round: u64,
    ) -> SqlResult<Option<usize>> {
        if round == self.round + 1 {
            // The keys of a large transaction are recorded only when its intents are resolved,
            // which is later than its rows become visible.
            if shard.store.has_intents_in(table) {
                return Ok(None);
            }
            let timestamp = shard.newest_timestamp();
            let pin = shard.store.pin(AsOf::ts(timestamp));
            let changes = shard.store.track_changes(TrackedRows::Table(table));
            self.previous = self.current.replace(CapturedSnapshot { timestamp, changes, pin });
            self.round = round;
        }
        if round != self.round {
            return Err(changes_lost());
        }
        let Some(CapturedSnapshot { changes, .. }) = &self.previous else { return Ok(Some(0)) };
        changes.stop();
        if changes.has_replaced_tables() {
            return Err(changes_lost());
        }
        Ok(Some(changes.rows()))
    }

    /// Returns the snapshot of the current round, or fails with `40001` if it was revoked.
    pub fn current(&self, store: &Store) -> SqlResult<&CapturedSnapshot> {
        readable(self.current.as_ref(), store)
    }

    /// Returns the snapshot of the previous round, or fails with `40001` if it was revoked.
    pub fn previous(&self, store: &Store) -> SqlResult<&CapturedSnapshot> {
        readable(self.previous.as_ref(), store)
    }
}
