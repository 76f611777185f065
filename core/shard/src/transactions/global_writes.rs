//! The check that a transaction's writes to global tables reach every copy.
//!
//! A writer takes the list of copies from its instance's replica of the ring, which may be stale.
//! Only the source of a new copy can tell, so it rejects lists that predate the copy, and
//! transactions that had buffered global writes before it.

use basalt_base::{BucketId, LogIndex, SqlError, SqlResult, TransactionId};

use super::{OpenTransaction, Transactions, conflict, transaction_lost};
use crate::replica::ShardReplica;

impl ShardReplica {
    /// Checks that this replica set serves the global tables, and that the ring at `ring_index`
    /// lists all copies that were made from it.
    ///
    /// # Errors
    /// [`SqlError::bucket_not_owned`], after which the statement is routed again.
    pub fn check_copy_list(&self, ring_index: LogIndex) -> SqlResult<()> {
        let is_current = ring_index >= self.ledger.copied_at();
        if is_current && self.ledger.owns(BucketId::GLOBAL) {
            return Ok(());
        }
        basalt_runtime::sometimes!("global tables: a writer waits for a new copy");
        Err(SqlError::bucket_not_owned())
    }
}

impl Transactions {
    /// Allows the open transaction `id` to write to global tables, after its list of copies has
    /// passed [`ShardReplica::check_copy_list`].
    ///
    /// # Errors
    /// SQLSTATE `40001` if a copy has missed the transaction's earlier writes.
    pub fn allow_global_writes(
        &mut self,
        shard: &ShardReplica,
        id: TransactionId,
    ) -> SqlResult<()> {
        let open = self.open.get_mut(&id).ok_or_else(transaction_lost)?;
        open.check_copies(shard)?;
        open.copies_checked_at = shard.ledger.copied_at();
        Ok(())
    }
}

impl OpenTransaction {
    /// Fails with SQLSTATE `40001` if the global tables were copied without the writes that this
    /// transaction has buffered.
    pub(super) fn check_copies(&self, shard: &ShardReplica) -> SqlResult<()> {
        let has_global_writes = || {
            let mut tables = self.writes.tables();
            tables.any(|table| table.is_global() && self.writes.table_keys(table.id) > 0)
        };
        if self.copies_checked_at == shard.ledger.copied_at() || !has_global_writes() {
            return Ok(());
        }
        Err(conflict("a global table that it wrote was copied to a new replica set"))
    }
}
