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
//!
//! Only the leader has these snapshots. Every few seconds, it logs a *checkpoint*, at which each
//! replica takes a snapshot of its own. A new leader restores the capture from a checkpoint that
//! precedes it. The checkpoint has recorded more keys than necessary, which is harmless, because a
//! row that has not changed replaces itself.

use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionId};
use basalt_runtime::Mono;
use basalt_storage::Store;

use crate::ShardReplica;
use crate::captured_snapshot::CapturedSnapshot;

/// The least time between two checkpoints of a capture.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

/// The last snapshots that a leader has taken of a table, as their coordinator knows them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CapturePosition {
    /// The number of snapshots that have been taken.
    pub round: u64,
    pub current: Timestamp,
    /// The snapshot of the round before. It is meaningless in the first round.
    pub previous: Timestamp,
}

basalt_base::wire_struct!(CapturePosition { round, current, previous });

/// The snapshots of one table. They are valid only in the leader term in which they were taken.
#[derive(Debug, Default)]
pub struct TableCapture {
    /// The number of snapshots that have been taken.
    round: u64,
    current: Option<CapturedSnapshot>,
    previous: Option<CapturedSnapshot>,
    next_checkpoint: Mono,
}

/// Returns the error (`40001`) that makes the change start over.
pub fn changes_lost() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "could not follow the writes to the table")
        .with_detail("Too many rows have changed, or the leader has changed too soon.")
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
            let snapshot = CapturedSnapshot::take(&mut shard.store, table, timestamp);
            self.previous = self.current.replace(snapshot);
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

    /// Returns whether a checkpoint must precede the snapshot for `round`. If so, the next one is
    /// due after an interval.
    pub fn begin_checkpoint(&mut self, round: u64, now: Mono) -> bool {
        let is_due = round == self.round + 1 && now >= self.next_checkpoint;
        if is_due {
            self.next_checkpoint = now + CHECKPOINT_INTERVAL;
        }
        is_due
    }

    /// Restores the snapshots that an earlier leader has taken for a transaction and a table,
    /// unless this leader still has them.
    ///
    /// # Errors
    /// `40001` if `shard` has no checkpoint that precedes the current snapshot.
    pub fn resume(
        &mut self,
        shard: &mut ShardReplica,
        capture: (TransactionId, TableId),
        position: CapturePosition,
    ) -> SqlResult<()> {
        if self.round >= position.round {
            return Ok(());
        }
        let mut restore = |at| shard.checkpoints.restore(&mut shard.store, capture, at);
        self.current = Some(restore(position.current).ok_or_else(changes_lost)?);
        self.previous = restore(position.previous);
        self.round = position.round;
        basalt_runtime::sometimes!("schema: a new leader restores the capture of a table");
        Ok(())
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
