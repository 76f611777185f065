//! Fills the index table of an invalid [global index](basalt_types::global_index) while writers
//! continue.
//!
//! Every write that gives a row a key also adds its entry, and removes no other row's entry. One
//! pass over the table therefore leaves each row with an entry of its own, which proves that the
//! key is unique. The pass adds the missing entries in small serializable transactions.
//!
//! A transaction for several rows never waits for a lock, so it cannot deadlock with a writer or
//! keep one waiting for long. After a conflict, the batch is halved, and a single row does wait.

use basalt_base::{SqlResult, SqlState};
use basalt_exec::ExecContext;
use basalt_exec::global_index::IndexTable;
use basalt_plan::{RowLock, TableAccess};
use basalt_session::retry::{RetryPolicy, RetryScope, is_conflict};
use basalt_session::{SessionContext, Transaction};
use basalt_types::schema::{IndexDef, TableDef};
use bytes::Bytes;

use super::backfill::{RowAccess, for_each_page};
use super::owners::Owners;
use crate::query::distributed::fetch::RemoteExecutor;
use crate::query::distributed::row_cache::RemoteRowCache;
use crate::rpc::message::WaitingSession;
use crate::txn::{commit, coordinator};
use crate::wait;

/// The maximum number of rows that one transaction locks.
const BATCH_ROWS_MAX: usize = 512;

/// Adds the missing entries of the committed `index` of `table`. Does nothing for a local index.
/// The transaction of `owners` must have locked the table, so that no row escapes by migrating.
///
/// # Errors
/// `23505` if two rows have the same key, or any error of a write.
pub async fn run(
    owners: Owners<'_>,
    context: &SessionContext,
    table: &TableDef,
    index: &IndexDef,
) -> SqlResult<()> {
    let Some(hidden) = IndexTable::of(table, index) else { return Ok(()) };
    let mut access = TableAccess::default();
    access.relations.columns_read.add(table, index.columns.iter().map(|key| key.column));
    let timeout = context.settings.borrow().timeouts().lock;
    let waiter = WaitingSession::new(context.values.backend_pid, timeout);
    let fill = IndexFill { owners, table, hidden, access, waiter };
    for_each_page(owners, table, RowAccess::Shared, async |rows| fill.fill_page(rows).await).await
}

struct IndexFill<'a> {
    owners: Owners<'a>,
    table: &'a TableDef,
    hidden: IndexTable<'a>,
    access: TableAccess,
    waiter: WaitingSession,
}

impl IndexFill<'_> {
    async fn fill_page(&self, mut rows: &[Bytes]) -> SqlResult<()> {
        let Owners { instance, interrupt, .. } = self.owners;
        let (mut limit, mut retry) = (BATCH_ROWS_MAX, RetryPolicy::new(RetryScope::Transaction));
        while !rows.is_empty() {
            let (batch, rest) = rows.split_at(limit.min(rows.len()));
            let transaction = &instance.borrow_mut().begin_transaction();
            let filled = match self.write_entries(transaction, batch).await {
                Ok(()) => commit::commit_durably(instance, transaction, interrupt).await,
                Err(error) => {
                    commit::roll_back(instance, transaction);
                    Err(error)
                }
            };
            match filled {
                Ok(()) => {
                    (rows, limit) = (rest, BATCH_ROWS_MAX.min(2 * limit));
                    retry = RetryPolicy::new(RetryScope::Transaction);
                }
                // Repeating a batch that has committed adds nothing.
                Err(error) if error.state == SqlState::TransactionResolutionUnknown => {
                    return Err(basalt_shard::transactions::transaction_lost());
                }
                Err(error) if is_conflict(&error) && batch.len() > 1 => limit = batch.len() / 2,
                Err(error) if retry.allows(&error, true) => wait::pause(instance).await,
                Err(error) => return Err(error),
            }
            wait::next_turn(instance).await;
        }
        Ok(())
    }

    /// Writes the entries that the current versions of `rows` lack, in `transaction`.
    async fn write_entries(&self, transaction: &Transaction, rows: &[Bytes]) -> SqlResult<()> {
        let (Owners { instance, interrupt, .. }, waiter) = (self.owners, self.waiter);
        let executor =
            RemoteExecutor { instance, transaction, access: &self.access, waiter, interrupt };
        transaction.begin_statement();
        transaction.next_attempt();
        instance.borrow().env.charge_rows(rows.len());
        let cache = &RemoteRowCache::new(&instance.borrow(), transaction);
        let find = |context: &ExecContext<'_>| self.hidden.missing_entries(rows, context);
        let missing = executor.run_internal(cache, find).await?;
        if missing.as_ref().is_err_and(|error| error.state == SqlState::UniqueViolation) {
            // The two rows may have had the key at different times.
            coordinator::validate_participants(instance, transaction, interrupt).await?;
        }
        // Validating the reads would miss an uncommitted delete, which has found no entry to
        // remove. The rows are locked before their entries, in the same order as by writers.
        let (locks, writes) = missing?
            .into_iter()
            .map(|((bucket, key), write)| ((self.table.id, bucket, key), write))
            .unzip();
        let locks = executor.divide(cache, locks, Vec::new(), Vec::new()).await?;
        let writes = executor.divide(cache, Default::default(), writes, Vec::new()).await?;
        for shares in [locks.locking(RowLock::Share), writes] {
            if rows.len() == 1 {
                executor.send_in_order(shares).await?;
            } else {
                executor.send_at_once(shares).await?;
            }
        }
        transaction.next_statement();
        transaction.record_row_locks();
        Ok(())
    }
}
