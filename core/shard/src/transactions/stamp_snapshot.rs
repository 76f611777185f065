//! A leader's part of a snapshot *by stamp*, which has exactly the transactions whose
//! [stamps](crate::feed) do not exceed a given one.
//!
//! A local commit has its stamp as its timestamp. A participant that has not chosen the stamp of a
//! distributed transaction applies it later, and at a higher timestamp. The snapshot therefore
//! consists of the rows at its stamp and a *patch* of the commits that have crossed it:
//!
//! ```text
//!   log     Write 70   Prepare A   Write 90   End A at 95, stamp 80   Write 99
//!   snapshot at 85:    the rows at 85, which have Write 70, and the writes of A
//! ```
//!
//! No other commit up to the stamp can follow one of the patch on the same row, so a reader
//! overlays the patch like writes of its own.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{GroupId, SqlResult, Timestamp, TransactionId, TransactionProgress};
use basalt_exec::Memory;
use basalt_runtime::Mono;
use basalt_storage::AsOf;

use super::snapshot_patch::{Commit, RecentCommits, SnapshotPatch};
use super::{Transactions, transaction_lost};
use crate::replica::{ShardReplica, TURN_ROWS};
use crate::txn::ledger::PreparedTransaction;

/// The number of written rows that are kept for a snapshot whose stamp is not known yet.
const RECENT_ROWS_MAX: usize = 64 * TURN_ROWS;
/// The maximum number of rows in a patch, which each reader copies in one turn.
const PATCH_ROWS_MAX: usize = 4 * TURN_ROWS;

impl Transactions {
    /// Opens the transaction of `progress` with the reservation that `memory` creates, so that it
    /// can later be [pinned](Transactions::pin_at_stamp) at any stamp from the current one.
    ///
    /// # Errors
    /// SQLSTATE `40001` if this replica is not the leader.
    pub fn open_for_stamp(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        now: Mono,
        memory: impl FnOnce() -> Memory,
    ) -> SqlResult<()> {
        if let Some(open) = self.open.get(&progress.id).filter(|open| open.is_served_by(shard)) {
            // A repeated request must not move the snapshot past the stamp. A later attempt starts
            // over, unless an earlier statement may have read the old snapshot.
            let is_retry = open.attempt < progress.attempt && progress.completed_statements == 0;
            if !is_retry {
                return Ok(());
            }
            basalt_runtime::sometimes!("transaction: a snapshot by stamp is opened again");
        }
        self.begin_statement(shard, &progress, std::iter::empty(), now, memory)?;
        // A snapshot that is already pinned stays, but now belongs to the new attempt.
        if self.open.get(&progress.id).is_some_and(|open| !open.is_pinned) {
            self.opening.insert(progress.id, RecentCommits::default());
        }
        Ok(())
    }

    /// Records for the snapshots that are being taken that `prepared` has committed with `stamp`,
    /// and that its rows have the timestamp `applied_at`.
    pub fn note_commit(
        &mut self,
        prepared: &Rc<PreparedTransaction>,
        stamp: Timestamp,
        applied_at: Timestamp,
    ) {
        self.opening.retain(|_, recent| {
            recent.commits.push(Commit { stamp, applied_at, prepared: prepared.clone() });
            recent.rows += prepared.writes.len().max(1);
            recent.rows <= RECENT_ROWS_MAX && prepared.primary != GroupId::RING
        });
    }

    /// Fixes the snapshot of the transaction `id` at `stamp`. The clock of `shard` must have
    /// reached it, and no transaction that is still prepared may get a stamp up to it, unless its
    /// outcome depends on one of the `omitted` replica sets.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the snapshot must be taken again, because the leader, a table or the
    /// owner of a bucket has changed since it was opened, or because its patch would be too large.
    pub fn pin_at_stamp(
        &mut self,
        shard: &mut ShardReplica,
        id: TransactionId,
        stamp: Timestamp,
        omitted: &[GroupId],
    ) -> SqlResult<()> {
        let open = self.open.get_mut(&id).filter(|open| open.is_served_by(shard));
        let open = open.ok_or_else(transaction_lost)?;
        if open.is_pinned {
            return Ok(());
        }
        let RecentCommits { mut commits, .. } =
            self.opening.remove(&id).ok_or_else(transaction_lost)?;
        assert!(shard.clock.last() >= stamp, "a snapshot is pinned ahead of the clock");
        let later = commits.iter().filter(|of| of.stamp > stamp).map(|of| &*of.prepared);
        let undecided = shard.ledger.prepared().map(|(_, prepared)| prepared);
        let mut unreadable = BTreeMap::new();
        for prepared in later.chain(undecided) {
            let Some(decider) = prepared.decider_in(omitted) else { continue };
            unreadable.extend(prepared.tables().map(|table| (table, decider)));
        }
        commits.retain(|of| of.stamp <= stamp && stamp < of.applied_at);
        let rows: usize = commits.iter().map(|of| of.prepared.writes.len().max(1)).sum();
        if open.snapshot_ts > stamp
            || open.table_changes != shard.store.table_changes()
            || open.bucket_changes != shard.ledger.changes()
            || rows > PATCH_ROWS_MAX
            || commits.iter().any(|of| !of.prepared.intents.is_empty())
        {
            return Err(transaction_lost());
        }
        if !commits.is_empty() || !unreadable.is_empty() {
            basalt_runtime::sometimes!("transaction: a snapshot by stamp has a patch");
            open.patch = Some(Rc::new(SnapshotPatch { commits, unreadable, ..Default::default() }));
        }
        open.gc_pin = Some(shard.store.pin(AsOf::ts(stamp)));
        (open.snapshot_ts, open.is_pinned) = (stamp, true);
        Ok(())
    }
}
