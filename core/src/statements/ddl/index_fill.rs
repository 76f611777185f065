//! Stores the expressions of a new index in the existing rows, while writers wait.
//!
//! If storage [cannot compute](basalt_expr::index_expression) an expression, the rows that lack it
//! are updated in place. The updates are ordinary writes of the statement's transaction, which spill
//! if they are many. They fire no triggers, and are [hidden](basalt_shard::feed::HIDDEN_RANK) from
//! logical decoding. An [online](super::online) build rewrites the table instead.

use basalt_base::SqlResult;
use basalt_catalog::ddl::lacking_column;
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_expr::Expr;
use basalt_plan::TableAccess;
use basalt_session::Call;
use basalt_shard::feed::hidden_order;
use basalt_types::schema::{ColumnDef, TableDef, TableRef};
use basalt_types::{RowRef, RowWrite};
use bytes::Bytes;

use super::backfill::{RowAccess, convert_page, for_each_page};
use crate::foundations::message::WaitingSession;
use crate::statements::query::distributed::fetch::RemoteExecutor;
use crate::statements::query::distributed::row_cache::RemoteRowCache;
use crate::transactions::txn::locks::table_owners::Owners;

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
        if writes.is_empty() {
            return Ok(());
        }
        basalt_runtime::sometimes!("schema: a transaction stores an index expression in place");
        owners.with_draft(|draft, _| draft.note_buffered_writes([table.id]))?;
        write_hidden(owners, call, writes.to_row_writes()).await
    };
    for_each_page(owners, table, RowAccess::Exclusive, convert).await
}

/// Sends `writes` as a statement that logical decoding omits.
async fn write_hidden(owners: Owners<'_>, call: &Call<'_>, writes: Vec<RowWrite>) -> SqlResult<()> {
    let Owners { instance, transaction, interrupt } = owners;
    let timeout = call.context.settings.borrow().timeouts().lock;
    let waiter = WaitingSession::new(call.context.values.backend_pid, timeout);
    transaction.begin_statement();
    transaction.next_attempt();
    instance.borrow().env.charge_rows(writes.len());
    let cache = RemoteRowCache::new(&instance.borrow(), transaction);
    let access = &TableAccess::default();
    let executor = RemoteExecutor { instance, transaction, access, waiter, interrupt };
    let orders = vec![hidden_order(); writes.len()];
    let shares = executor.divide(&cache, Default::default(), writes, orders).await?;
    executor.send_in_order(shares).await?;
    transaction.next_statement();
    Ok(())
}
