//! Lets a transaction read the global snapshot of another transaction.

use basalt_base::{SqlError, SqlResult, SqlState, TransactionId, TransactionProgress};
use basalt_exec::Memory;
use basalt_runtime::Mono;
use basalt_storage::AsOf;

use super::{Transactions, transaction_lost};
use crate::ShardReplica;

impl Transactions {
    /// Opens the transaction that `progress` identifies, with the reservation that `memory`
    /// creates, and pins it at the snapshot of `exporter`. It keeps the snapshot after `exporter`
    /// ends.
    ///
    /// # Errors
    /// SQLSTATE `42704` if `exporter` has no global snapshot on this leader, or `40001` if the
    /// transaction cannot be opened.
    pub fn import_snapshot(
        &mut self,
        shard: &mut ShardReplica,
        progress: TransactionProgress,
        exporter: TransactionId,
        now: Mono,
        memory: impl FnOnce() -> Memory,
    ) -> SqlResult<()> {
        let source = self.open.get(&exporter);
        let source = source.filter(|open| open.is_pinned_on_leader(shard));
        let Some(source) = source else {
            return Err(SqlError::new(SqlState::UndefinedObject, "the snapshot does not exist"));
        };
        let (snapshot_ts, had_prepared) = (source.snapshot_ts, source.had_prepared);
        let (table_changes, bucket_changes) = (source.table_changes, source.bucket_changes);
        let gc_pin = shard.store.pin(AsOf::ts(snapshot_ts));
        self.begin_statement(shard, progress, std::iter::empty(), now, memory)?;
        let Some(open) = self.open.get_mut(&progress.id) else { return Err(transaction_lost()) };
        (open.snapshot_ts, open.had_prepared) = (snapshot_ts, had_prepared);
        (open.table_changes, open.bucket_changes) = (table_changes, bucket_changes);
        (open.gc_pin, open.is_pinned) = (Some(gc_pin), true);
        Ok(())
    }
}
