//! Read-only transactions that a follower holds.
//!
//! A follower tracks snapshots and read sets as a leader does, but only for committed entries. A
//! leader opens a transaction on its first statement. A follower does so only on an explicit
//! request, so that a statement that began on a leader cannot continue after a step-down.

use basalt_base::{SqlResult, Term, Timestamp, TransactionId, TransactionProgress};
use basalt_exec::Memory;
use basalt_runtime::Mono;
use basalt_storage::AsOf;

use super::{OpenTransaction, Transactions, transaction_lost};
use crate::replica::ShardReplica;

impl OpenTransaction {
    /// Returns whether `shard` still has the role in which it opened the transaction.
    pub(super) fn is_served_by(&self, shard: &ShardReplica) -> bool {
        match self.term {
            None => shard.is_following(),
            term => term == shard.leader_term(),
        }
    }

    /// Returns whether the transaction has a global snapshot from the current term of the leader
    /// `shard`.
    pub(super) fn is_pinned_on_leader(&self, shard: &ShardReplica) -> bool {
        self.is_pinned && self.term.is_some() && self.is_served_by(shard)
    }
}

impl Transactions {
    /// Opens the transaction that `progress` identifies with a snapshot of the applied entries,
    /// replacing the state of any earlier attempt. `memory` is charged for its read set.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the replica is not following, or a later attempt has arrived.
    pub fn open_on_follower(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        now: Mono,
        memory: Memory,
    ) -> SqlResult<()> {
        let is_late = |open: &OpenTransaction| progress.attempt < open.attempt;
        if !shard.is_following() || self.open.get(&progress.id).is_some_and(|open| is_late(open)) {
            return Err(transaction_lost());
        }
        self.close(progress.id);
        self.open.insert(progress.id, Box::new(OpenTransaction::new(shard, progress, now, memory)));
        Ok(())
    }

    /// Returns the number of the attempt that opened the transaction `id` on this follower, or
    /// `None` if it is not open or was opened on a leader.
    pub fn opened_on_follower_by(&self, id: TransactionId) -> Option<u64> {
        self.open.get(&id).filter(|open| open.term.is_none()).map(|open| open.started_by)
    }

    /// Returns whether the transaction `id` was opened on a follower and may continue on `shard`.
    pub fn is_served_by_follower(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        self.opened_on_follower_by(id).is_some() && shard.is_following()
    }

    /// Fixes the snapshot of the transaction `id`, which was just opened on a follower that has no
    /// prepared transactions.
    pub fn pin_on_follower(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.is_pinned = true;
        }
    }

    /// Returns the timestamp of the global snapshot that the attempt in `progress` has pinned on
    /// the leader `shard`, or `None` if there is no such snapshot or a timestamp does not describe
    /// it.
    pub fn pinned_timestamp(
        &self,
        shard: &ShardReplica,
        progress: TransactionProgress,
    ) -> Option<Timestamp> {
        let open = self.open.get(&progress.id).filter(|open| open.attempt == progress.attempt)?;
        (open.is_pinned_on_leader(shard) && open.patch.is_none()).then_some(open.snapshot_ts)
    }

    /// Moves the snapshot of the transaction `id` forward to `at`, where the leader of `term` has
    /// pinned it, and fixes it there. The follower `shard` must have applied all entries that the
    /// leader had then.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the result might differ from the leader's snapshot.
    pub fn copy_snapshot(
        &mut self,
        shard: &mut ShardReplica,
        id: TransactionId,
        at: Timestamp,
        term: Term,
    ) -> SqlResult<()> {
        let open = self.open.get_mut(&id).filter(|open| open.term.is_none());
        let open = open.ok_or_else(transaction_lost)?;
        // Tables and buckets have no versions, and a later leader may assign timestamps up to `at`.
        let is_same_history = shard.is_following()
            && shard.applied_term == term
            && open.snapshot_ts <= at
            && open.table_changes == shard.store.table_changes()
            && open.bucket_changes == shard.ledger.changes();
        if !is_same_history {
            return Err(transaction_lost());
        }
        open.snapshot_ts = at.min(shard.applied_at);
        open.gc_pin = Some(shard.store.pin(AsOf::ts(open.snapshot_ts)));
        open.is_pinned = true;
        Ok(())
    }

    /// Closes all transactions, because the store that their snapshots refer to was replaced.
    pub fn close_all(&mut self) {
        self.close_if(|_| true);
    }
}
