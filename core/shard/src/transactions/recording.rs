//! Adds the reads and writes of a statement to its transaction.

use basalt_base::{SqlError, SqlResult, TransactionProgress};
use basalt_exec::RowOrder;
use basalt_storage::Store;
use basalt_types::RowWrite;

use super::{LOCK_BYTES, Transactions, transaction_lost, write_position};
use crate::replica::{ShardReplica, TURN_BYTES};
use crate::txn::ReadSet;

/// The existence checks of a transaction are widened to whole tables once they take its memory
/// limit divided by this number, or `PRESENCE_BYTES_MAX`, which can still be freed in one turn.
const PRESENCE_DIVISOR: usize = 8;
const PRESENCE_BYTES_MAX: usize = 32 << 20;
/// The reads of one table or index are widened to all its keys once they take the memory limit
/// divided by this number.
const RANGES_DIVISOR: usize = 8;

impl Transactions {
    /// Records the reads of a statement that another instance coordinates. They are kept apart from
    /// the read set, so that they can be discarded if the attempt is retried.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, or `40001` if the transaction is no longer open.
    pub fn record_reads(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        reads: ReadSet,
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        // At READ COMMITTED, reads from a global snapshot are never validated.
        if !(open.is_read_committed && open.is_pinned) {
            open.latest.reads.absorb(reads);
        }
        self.record_batch(shard, &progress, 0, &[])
    }

    /// Like [`Transactions::record_reads`], for a statement that runs concurrently with others of
    /// its transaction. It has produced `writes`, or has failed for `None`.
    ///
    /// # Errors
    /// At READ COMMITTED, [`SqlError::statement_outdated`] unless it has written every row that it
    /// has read. It could otherwise miss a commit that one of the earlier statements has seen.
    pub fn record_speculative(
        &mut self,
        shard: &ShardReplica,
        progress: TransactionProgress,
        reads: ReadSet,
        writes: Option<&[RowWrite]>,
    ) -> SqlResult<()> {
        if !progress.is_read_committed {
            return self.record_reads(shard, progress, reads);
        }
        let is_written = |table, key: &[u8]| {
            writes.into_iter().flatten().any(|write| write.table == table && write.key == key)
        };
        reads.reads_only_keys(is_written).then_some(()).ok_or_else(SqlError::statement_outdated)
    }

    /// Records a statement's reads and writes in the transaction that `progress` identifies.
    /// `writes` is `None` if the statement failed.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, or `40001` if the transaction is no longer open.
    #[inline(always)]
    pub fn record(
        &mut self,
        shard: &ShardReplica,
        progress: &TransactionProgress,
        reads: ReadSet,
        writes: Option<&[RowWrite]>,
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        if !open.is_read_committed || open.retained.is_active() && !open.is_pinned {
            open.reads.absorb(reads);
        }
        self.record_batch(shard, progress, 0, writes.unwrap_or_default())?;
        if writes.is_some() {
            self.end_statement(*progress);
        }
        if progress.is_read_committed
            && let Some(open) = self.open.get_mut(&progress.id)
        {
            open.forget_statement();
        }
        Ok(())
    }

    /// Records the `orders` of the first of `writes`, which the statement of `progress` is about to
    /// buffer. Their memory is reserved together with that of the writes.
    #[inline(always)]
    pub fn record_orders(
        &mut self,
        progress: &TransactionProgress,
        writes: &[RowWrite],
        orders: &[RowOrder],
    ) {
        if !orders.is_empty()
            && let Some(open) = self.open.get_mut(&progress.id).filter(|open| !open.is_rolling_back)
        {
            // The orders must be rolled back even if none of the writes gets buffered.
            open.has_partial_statement = true;
            open.writes.orders.add(progress.completed_statements + 1, writes, orders);
        }
    }

    /// Buffers batch number `part` of a statement's writes and locks their rows. With an empty
    /// batch, only updates the memory reservation. [`Transactions::end_statement`] must follow the
    /// last batch, or the next statement rolls the batches back.
    ///
    /// # Errors
    /// SQLSTATE `53200` if memory is exhausted, or `40001` if the transaction is no longer open.
    pub fn record_batch(
        &mut self,
        shard: &ShardReplica,
        progress: &TransactionProgress,
        part: u64,
        writes: &[RowWrite],
    ) -> SqlResult<()> {
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        if open.is_rolling_back {
            // The batch is a delayed one from the attempt that is being rolled back.
            return Err(transaction_lost());
        }
        let presence_bytes = (open.memory.limit() / PRESENCE_DIVISOR).min(PRESENCE_BYTES_MAX);
        for reads in [&mut open.reads, &mut open.latest.reads] {
            reads.widen_presences(presence_bytes);
            reads.widen_ranges(open.memory.limit() / RANGES_DIVISOR);
        }
        let locks = self.locks.held_by(progress.id) + open.latest.removed_keys.len() + writes.len();
        let reads = open.reads.bytes() + open.latest.reads.bytes() + open.retained.bytes();
        let bytes = reads + open.writes.bytes() as usize + locks * LOCK_BYTES;
        let more = writes.iter().map(Store::write_bytes).sum::<u64>() as usize;
        open.memory.reserve((bytes + more).saturating_sub(open.memory.used()))?;
        if writes.is_empty() {
            return Ok(());
        }
        if open.snapshot_holder.is_some() {
            return Err(SqlError::internal("a transaction on a shared snapshot writes"));
        }
        let number = progress.completed_statements + 1;
        if open.write_bytes_before.last().is_none_or(|(statement, _)| *statement < number) {
            open.write_bytes_before.push((number, open.write_bytes));
        }
        open.write_bytes = open.write_bytes_with(writes);
        open.has_partial_statement = true;
        for of_table in writes.chunk_by(|a, b| a.table == b.table) {
            let Some(table) = shard.store.table(of_table[0].table) else { continue };
            open.writes.add_table(table);
            // A distributed statement announces only the tables of its first batch, but the commit
            // must lock and validate all of them.
            if !open.draft.is_private(table.id) {
                let version = || shard.store.incompatible_since(table.id);
                open.table_versions.get_or_insert_with(table.id, version);
            }
        }
        open.writes.apply(write_position(number, part), writes);
        open.lock_writes(&mut self.locks, &self.table_locks, &shard.store, progress, writes);
        let is_cold = |write: &RowWrite| shard.store.is_cold(write.table);
        if open.writes.built_store().is_some()
            || open.write_bytes > TURN_BYTES
            || shard.store.has_cold_tables() && writes.iter().any(is_cold)
        {
            open.spill.note_writes(writes);
            self.may_spill = true;
        }
        Ok(())
    }
}
