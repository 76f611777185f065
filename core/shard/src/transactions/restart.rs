//! The row locks and the reservation that a transaction passes to its replay.

use basalt_base::{SqlError, TransactionId, TransactionProgress};
use basalt_runtime::Mono;

use super::{LOCK_BYTES, OpenTransaction, Transactions};
use crate::replica::ShardReplica;

impl Transactions {
    /// Closes the transaction of `progress`, whose commit has succeeded or has failed with `error`,
    /// unless it [outlasts](TransactionProgress::outlasts) that error.
    #[inline]
    pub fn end_commit(&mut self, progress: &TransactionProgress, error: Option<&SqlError>) {
        if !error.is_some_and(|error| progress.outlasts(error)) {
            return self.close(progress.id);
        }
        // Every further request counts as late, so a repeated one cannot commit beside the replay.
        if let Some(open) = self.open.get_mut(&progress.id) {
            open.attempt = u64::MAX;
        }
    }

    /// Discards the reads and writes of the transaction `failed`, and opens its `successor` with its
    /// row locks and its reservation. Ignores a request that the successor has overtaken.
    pub fn restart(
        &mut self,
        shard: &mut ShardReplica,
        failed: TransactionId,
        successor: TransactionProgress,
        now: Mono,
    ) {
        let (id, term) = (successor.id, shard.leader_term());
        let is_open = self.open.get(&failed).is_some_and(|open| open.term == term);
        if term.is_none() || !is_open || self.contains(id) || self.locks.held_by(id) > 0 {
            return;
        }
        if let Some(reserved) = self.reservations.held.remove(&failed) {
            self.reservations.held.insert(id, reserved);
        }
        let memory = self.discard(failed).expect("the transaction is open").memory;
        self.locks.hand_over(failed, id);
        memory.shrink_to(self.locks.held_by(id) * LOCK_BYTES);
        let restarted = Box::new(OpenTransaction::new(shard, successor, now, memory));
        self.open.get_or_insert_with(id, || restarted);
    }
}
