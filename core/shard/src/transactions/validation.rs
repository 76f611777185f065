//! Checks whether a transaction's reads, locks and writes still allow it to commit.

use basalt_base::{SqlError, SqlResult, Timestamp, TransactionId, TransactionProgress};
use basalt_types::RowWrite;

use super::{ReadValidity, Transactions, check_not_moved};
use crate::replica::ShardReplica;
use crate::write_buffer::WriteBuffer;

impl Transactions {
    /// Returns whether this replica set owns all buckets that the transaction has written to.
    pub fn owns_written_buckets(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        let is_owned = |bucket| shard.ledger.owns(bucket);
        self.writes_of(id).is_none_or(|writes| writes.buckets().all(is_owned))
    }

    /// Returns whether the transaction may still write, that is, whether its read set is valid.
    #[inline(always)]
    pub fn may_write(&mut self, shard: &ShardReplica, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| open.is_up_to_date(shard))
            || self.validity(shard, id) == ReadValidity::Valid
    }

    /// Validates the transaction's read set. An unknown transaction counts as invalidated.
    pub fn validity(&mut self, shard: &ShardReplica, id: TransactionId) -> ReadValidity {
        self.open.get_mut(&id).map_or(ReadValidity::Invalidated, |open| open.validity(shard))
    }

    /// Moves the snapshot of a transaction that was just validated to the newest commit, so that
    /// the next validation examines only later writes. A global snapshot does not move.
    pub fn advance_snapshot(&mut self, shard: &mut ShardReplica, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id).filter(|open| !open.is_pinned) {
            open.advance_snapshot(shard);
        }
    }

    /// Returns whether prepared writes overlap the reads of the current statement but not those of
    /// earlier ones. A retry of the statement then waits for their outcome and may succeed.
    pub fn is_only_statement_in_doubt(&self, shard: &ShardReplica, id: TransactionId) -> bool {
        self.open.get(&id).is_some_and(|open| {
            let is_in_doubt = |reads| {
                shard
                    .conflicting_prepared(Some(id), std::iter::once((reads, open.snapshot_ts)))
                    .is_some()
            };
            is_in_doubt(&open.latest.reads) && !is_in_doubt(&open.reads)
        })
    }

    /// Checks that this leader has the complete transaction and that its row locks are still
    /// effective.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction was lost or a locked row has moved to another replica
    /// set.
    pub fn check_intact(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<()> {
        let moves = self.resume(shard, progress)?.bucket_changes;
        check_not_moved(shard, &self.locks, progress, moves)
    }

    /// Performs commit-time validation and returns the buffered writes.
    ///
    /// # Errors
    /// SQLSTATE `40001` if the transaction was lost, a table it used has changed, or its read set
    /// conflicts with a committed or prepared write.
    pub fn validate(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
    ) -> SqlResult<&WriteBuffer> {
        let open = self.resume(shard, progress)?;
        if open.snapshot_holder.is_some() {
            return Err(SqlError::internal("a transaction on a shared snapshot is validated"));
        }
        open.check_table_versions(&shard.store)?;
        open.check_copies(shard)?;
        open.check_unlocked_tables(shard)?;
        let reads =
            [&open.reads, &open.latest.reads].into_iter().map(|reads| (reads, open.snapshot_ts));
        if shard.conflicting_prepared(Some(progress.id), reads).is_some() {
            return Err(open.explain_conflict(shard, progress.id));
        }
        if !basalt_runtime::canary!(CommitUnvalidated)
            && open.validity(shard) != ReadValidity::Valid
        {
            basalt_runtime::sometimes!("transaction: commit validation fails");
            return Err(open.explain_conflict(shard, progress.id));
        }
        Ok(&open.writes)
    }
}

impl ShardReplica {
    /// Checks that this replica set owns the buckets of `writes` and that no prepared transaction
    /// other than `id` writes the same keys. Fails with SQLSTATE `40001` otherwise.
    pub fn check_writes(&self, writes: &[RowWrite], id: TransactionId) -> SqlResult<()> {
        let is_owned = writes.iter().all(|write| self.ledger.owns(write.bucket));
        match self.ledger.conflicting_writer(writes, Some(id)) {
            None if is_owned => Ok(()),
            _ => Err(self.write_conflict(writes, id)),
        }
    }

    /// Returns whether `write` deletes a row that is known not to be in the store, as when a
    /// transaction inserts a row and deletes it again. A delete in a bucket that is not owned is
    /// left for [`ShardReplica::check_writes`] to reject, because its row may be at the new owner.
    #[inline]
    pub fn is_noop_delete(&self, RowWrite { table, bucket, key, row }: &RowWrite) -> bool {
        row.is_none()
            && self.ledger.owns(*bucket)
            && matches!(self.store.cached_row(*table, *bucket, key, Timestamp::MAX), Ok(None))
    }
}
