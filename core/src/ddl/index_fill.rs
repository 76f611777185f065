//! Completes a new index in up to two passes over its table.
//!
//! 1. If storage [cannot compute](basalt_expr::index_expression) an expression of the index, the
//!    rows that lack it are updated to store it. Every other write stores it too, so a row that
//!    still lacks it has not changed since the pass read it. These updates fire no triggers, and
//!    are [hidden](basalt_shard::feed::HIDDEN_RANK) from logical decoding.
//! 2. The index table of a [global index](basalt_types::global_index) gets its missing entries.
//!    Every write that gives a row a key also adds its entry, and removes no other row's entry. The
//!    pass therefore leaves each row with an entry of its own, which proves a unique key.
//!
//! An invalid index is completed while writers continue, in small serializable transactions. A
//! transaction for several rows never waits for a lock, so it cannot deadlock with a writer or keep
//! one waiting for long. After a conflict, the batch is halved, and a single row does wait.
//!
//! Any other index is built while writers wait. The updates of the first pass are then ordinary
//! writes of the statement's transaction, which spill if they are many and end with it. Its global
//! index is new, and is [filled](super::backfill::fill_global_index) directly.

use basalt_base::{SqlResult, SqlState};
use basalt_catalog::ddl::lacking_column;
use basalt_exec::ExecContext;
use basalt_exec::global_index::IndexTable;
use basalt_exec::write::table_rewrite::{TableRewrite, writes_to_unfilled_rows};
use basalt_expr::Expr;
use basalt_expr::index_expression::unfilled_column;
use basalt_plan::{RowLock, TableAccess};
use basalt_session::retry::{RetryPolicy, RetryScope, is_conflict};
use basalt_session::{Call, Transaction};
use basalt_shard::feed::hidden_order;
use basalt_types::schema::{ColumnDef, ColumnIndex, IndexDef, TableDef, TableRef};
use basalt_types::{RowRef, RowWrite};
use bytes::Bytes;

use super::backfill::{RowAccess, convert_page, for_each_page};
use crate::message::WaitingSession;
use crate::query::commit::commit_durably;
use crate::query::distributed::fetch::RemoteExecutor;
use crate::query::distributed::row_cache::RemoteRowCache;
use crate::query::distributed::shares::Shares;
use crate::txn::commit::{self, coordinator};
use crate::txn::locks::deadlocks;
use crate::txn::locks::table_owners::Owners;
use crate::wait;

/// The maximum number of rows that one transaction locks.
const BATCH_ROWS_MAX: usize = 512;

/// Completes the committed `index` of `table` for the statement of `call`. The transaction of
/// `owners` must have locked the table, so that no row escapes by migrating.
///
/// # Errors
/// `23505` if two rows have the same global key, or any error of an expression or a write.
pub async fn run(
    owners: Owners<'_>,
    call: &Call<'_>,
    table: &TableRef,
    index: &IndexDef,
) -> SqlResult<()> {
    let mut fill = IndexFill::new(owners, call);
    if let Some(column) = unfilled_column(table, index) {
        fill.store_expressions(call, table, column).await?;
    }
    let Some(hidden) = IndexTable::of(table, index) else { return Ok(()) };
    // An entry depends only on its columns, whereas an update depends on the whole row.
    fill.access.relations.columns_read.add(table, index.entry_columns());
    let entries = async |executor: &RemoteExecutor<'_>, cache: &RemoteRowCache, rows: &[Bytes]| {
        missing_entries(executor, cache, table, &hidden, rows).await
    };
    let fill_page = async |rows: &[Bytes]| fill.write_in_batches(rows, &entries).await;
    for_each_page(owners, table, RowAccess::Shared, fill_page).await
}

/// Updates the rows of `table` to store the expressions of the valid indexes that it has gained
/// since it was `old`, in the transaction of `owners`. That must have locked and installed the
/// table.
///
/// # Errors
/// Any error of an expression or a write.
pub async fn store_in_transaction(
    owners: Owners<'_>,
    call: &Call<'_>,
    old: &TableDef,
    table: &TableRef,
) -> SqlResult<()> {
    let added = table.valid_indexes().filter(|index| !old.has_index(index.id));
    let Some(column) = added.filter_map(|index| lacking_column(old, table, index)).max() else {
        return Ok(());
    };
    let fill = IndexFill::new(owners, call);
    let update = async |writes: Vec<RowWrite>| {
        if writes.is_empty() {
            return Ok(());
        }
        basalt_runtime::sometimes!("schema: a transaction stores an index expression in place");
        owners.with_draft(|draft, _| draft.note_buffered_writes([table.id]))?;
        let (executor, cache) = fill.begin_statement(owners.transaction, writes.len());
        executor.send_in_order(divide_hidden(&executor, &cache, writes).await?).await?;
        owners.transaction.next_statement();
        Ok(())
    };
    for_each_unfilled_page(owners, call, table, column, RowAccess::Exclusive, update).await
}

/// Calls `store` for each page of `table`, with the new versions of the rows that lack `column`.
/// These store all index expressions.
async fn for_each_unfilled_page(
    owners: Owners<'_>,
    call: &Call<'_>,
    table: &TableRef,
    column: ColumnIndex,
    access: RowAccess,
    mut store: impl AsyncFnMut(Vec<RowWrite>) -> SqlResult<()>,
) -> SqlResult<()> {
    let copy =
        |(index, of): (usize, &ColumnDef)| Expr::Column { index, ty: of.ty, typmod: of.typmod };
    let columns = table.columns.iter().enumerate().map(copy).collect();
    let mut rewrite = TableRewrite::new(table, table.clone(), columns, &[])?;
    let (instance, layout) = (owners.instance, basalt_plan::layout_of(table));
    let time = instance.borrow().env.now.wall.since_2000();
    let convert = async |rows: &[Bytes]| {
        let mut unfilled = Vec::new();
        for row in rows {
            if !RowRef::new(&layout, row)?.has_bytes(column.into()) {
                unfilled.push(row.clone());
            }
        }
        let writes = convert_page(instance, call, time, &mut rewrite, &unfilled).await?;
        store(writes.to_row_writes()).await
    };
    for_each_page(owners, table, access, convert).await
}

/// Divides `writes` by replica set, as a statement that logical decoding omits.
async fn divide_hidden(
    executor: &RemoteExecutor<'_>,
    cache: &RemoteRowCache,
    writes: Vec<RowWrite>,
) -> SqlResult<Shares> {
    let orders = vec![hidden_order(); writes.len()];
    executor.divide(cache, Default::default(), writes, orders).await
}

struct IndexFill<'a> {
    owners: Owners<'a>,
    access: TableAccess,
    waiter: WaitingSession,
}

impl<'a> IndexFill<'a> {
    fn new(owners: Owners<'a>, call: &Call<'_>) -> IndexFill<'a> {
        let timeout = call.context.settings.borrow().timeouts().lock;
        let waiter = WaitingSession::new(call.context.values.backend_pid, timeout);
        IndexFill { owners, access: TableAccess::default(), waiter }
    }

    /// Begins a statement of `transaction` that processes `rows` rows.
    fn begin_statement<'s>(
        &'s self,
        transaction: &'s Transaction,
        rows: usize,
    ) -> (RemoteExecutor<'s>, RemoteRowCache) {
        let (Owners { instance, interrupt, .. }, waiter) = (self.owners, self.waiter);
        transaction.begin_statement();
        transaction.next_attempt();
        instance.borrow().env.charge_rows(rows);
        let cache = RemoteRowCache::new(&instance.borrow(), transaction);
        (RemoteExecutor { instance, transaction, access: &self.access, waiter, interrupt }, cache)
    }

    /// Updates the rows of `table` that lack `column`, so that they store all index expressions.
    async fn store_expressions(
        &self,
        call: &Call<'_>,
        table: &TableRef,
        column: ColumnIndex,
    ) -> SqlResult<()> {
        basalt_runtime::sometimes!("schema: rows are updated to store an index expression");
        let updates = async |executor: &RemoteExecutor<'_>,
                             cache: &RemoteRowCache,
                             writes: &[RowWrite]| {
            let find =
                |context: &ExecContext<'_>| writes_to_unfilled_rows(table, column, writes, context);
            let writes = executor.run_internal(cache, find).await??;
            SqlResult::Ok(vec![divide_hidden(executor, cache, writes).await?])
        };
        let update = async |writes: Vec<RowWrite>| {
            self.write_in_batches(&writes, &updates).await?;
            // The snapshot of the statement would retain the old version of every row. All rows of
            // a page have the same owners.
            match writes.first() {
                Some(write) => self.owners.refresh_snapshot(write.bucket).await,
                None => Ok(()),
            }
        };
        for_each_unfilled_page(self.owners, call, table, column, RowAccess::Shared, update).await
    }

    /// Commits the locks and writes that `plan` returns for `rows`, in one transaction per batch.
    async fn write_in_batches<T>(
        &self,
        mut rows: &[T],
        plan: &impl AsyncFn(&RemoteExecutor<'_>, &RemoteRowCache, &[T]) -> SqlResult<Vec<Shares>>,
    ) -> SqlResult<()> {
        let Owners { instance, interrupt, .. } = self.owners;
        let (mut limit, mut retry) = (BATCH_ROWS_MAX, RetryPolicy::new(RetryScope::Transaction));
        while !rows.is_empty() {
            let (batch, rest) = rows.split_at(limit.min(rows.len()));
            let transaction = &instance.borrow_mut().begin_transaction();
            // A writer that this batch waits for may itself be waiting for the build's table lock.
            let (outer, write) = (
                self.owners.transaction.id(),
                Box::pin(self.write_batch(transaction, batch, plan)),
            );
            let written = deadlocks::run_nested(instance, outer, transaction.id(), write).await;
            let filled = match written.inspect_err(|_| commit::roll_back(instance, transaction))? {
                Ok(()) => commit_durably(instance, transaction, interrupt).await,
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

    /// Sends the locks and writes that `plan` returns for `rows`, in `transaction`.
    async fn write_batch<T>(
        &self,
        transaction: &Transaction,
        rows: &[T],
        plan: &impl AsyncFn(&RemoteExecutor<'_>, &RemoteRowCache, &[T]) -> SqlResult<Vec<Shares>>,
    ) -> SqlResult<()> {
        let (executor, cache) = &self.begin_statement(transaction, rows.len());
        for shares in plan(executor, cache, rows).await? {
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

/// Returns the locks and writes that add the entries of the index table `hidden` which the current
/// versions of `rows` of `table` lack.
async fn missing_entries(
    executor: &RemoteExecutor<'_>,
    cache: &RemoteRowCache,
    table: &TableDef,
    hidden: &IndexTable<'_>,
    rows: &[Bytes],
) -> SqlResult<Vec<Shares>> {
    let find = |context: &ExecContext<'_>| hidden.missing_entries(rows, context);
    let missing = executor.run_internal(cache, find).await?;
    if missing.as_ref().is_err_and(|error| error.state == SqlState::UniqueViolation) {
        // The two rows may have had the key at different times.
        let RemoteExecutor { instance, transaction, interrupt, .. } = *executor;
        coordinator::validate_participants(instance, transaction, interrupt).await?;
    }
    // Validating the reads would miss an uncommitted delete, which has found no entry to remove.
    // The rows are locked before their entries, in the same order as by writers.
    let (locks, writes) =
        missing?.into_iter().map(|((bucket, key), write)| ((table.id, bucket, key), write)).unzip();
    let locks =
        executor.divide(cache, locks, Vec::new(), Vec::new()).await?.locking(RowLock::Share);
    Ok(vec![locks, executor.divide(cache, Default::default(), writes, Vec::new()).await?])
}
