//! Direct loads: a `COPY` or a large `INSERT` into a table that is new or truncated in its
//! transaction.
//!
//! The `INSERT`, or each batch of the `COPY`, is an ordinary statement until it has succeeded. Its
//! writes then [fill](crate::transactions::txn::remote::fill) the table's private storage instead
//! of the transaction's buffer. They cannot be undone or hidden there, so the conditions resemble
//! those of PostgreSQL's `COPY FREEZE`:
//!
//! - Every rollback of the statement also discards the storage: there is no later savepoint.
//! - No cursor is open, because it must not see the rows.
//! - The transaction has no fixed snapshot, which would lack them.
//! - No statement has buffered writes to the table, which would hide the rows.
//! - There is no slot, because the change feed takes filled rows for those of a rewrite.

use basalt_base::{SqlResult, TableId};
use basalt_cluster::draft::Draft;
use basalt_plan::Prepared;
use basalt_shard::transactions::transaction_lost;
use basalt_types::RowWrite;
use basalt_types::write_block::WriteBlock;

use crate::services::readiness;
use crate::services::wait::{self, unless_interrupted};
use crate::transactions::txn::commit::large_commit::{entry_batch_len, is_large};
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::remote::fill::fill;

/// Divides the `writes` of a statement by table.
fn by_table(writes: &[RowWrite]) -> impl Iterator<Item = &[RowWrite]> {
    writes.chunk_by(|a, b| a.table == b.table)
}

/// Returns whether the `writes` of `prepared` can be loaded directly. Otherwise records that their
/// tables have buffered writes. The transaction must have a draft, and the tables must be
/// installed.
pub async fn is_possible(
    owners: Owners<'_>,
    prepared: &Prepared,
    writes: &[RowWrite],
) -> SqlResult<bool> {
    let Owners { instance, transaction, interrupt } = owners;
    let tables: Vec<TableId> = by_table(writes).map(|of_table| of_table[0].table).collect();
    let entry_rows = instance.borrow().env.config.limits.entry_rows;
    // A few rows would not repay a log entry of their own. The first batches of a `COPY` are small,
    // but must not keep the later ones from being loaded.
    let is_large = prepared.access.has_packed_rows || is_large(writes, entry_rows);
    let retained = transaction.direct_load_after(prepared).filter(|_| is_large);
    let is_private = |draft: &Draft, table: &TableId| {
        draft.private_since(*table).zip(retained).is_some_and(|(since, retained)| since > retained)
    };
    let mut is_possible = !transaction.has_global_snapshot()
        && owners.with_draft(|draft, _| tables.iter().all(|table| is_private(draft, table)))?;
    if is_possible {
        // A slot that the ring gets later waits for the installed draft, and starts after its
        // commit.
        let deadline = instance.borrow().env.leader_wait_deadline();
        let synced =
            unless_interrupted(interrupt, readiness::sync_with_ring(instance, deadline)).await;
        interrupt.check()?;
        let state = instance.borrow();
        is_possible = synced.flatten().is_some()
            && state.replicas.ring.as_ref().is_some_and(|ring| ring.state.slots.by_name.is_empty());
    }
    if !is_possible {
        owners.with_draft(|draft, _| draft.note_buffered_writes(tables))?;
    }
    Ok(is_possible)
}

/// Stores the `writes` of a statement that has succeeded. [`is_possible`] must have accepted them.
///
/// # Errors
/// As [`fill`]. The transaction can then commit only if it rolls back the storage.
pub async fn store(owners: Owners<'_>, writes: Vec<RowWrite>) -> SqlResult<()> {
    basalt_runtime::sometimes!("copy: rows are loaded directly");
    let entry_rows = owners.instance.borrow().env.config.limits.entry_rows;
    let tables: Vec<_> = by_table(&writes).map(|writes| (writes[0].table, writes.len())).collect();
    let (mut writes, mut batch) = (writes.into_iter(), Vec::new());
    for (table, mut left) in tables {
        let storage = owners.with_draft(|draft, _| draft.begin_load(table))?;
        while left > 0 {
            wait::next_turn(owners.instance).await;
            let count = entry_batch_len(&writes.as_slice()[..left], entry_rows);
            batch.extend(
                writes.by_ref().take(count).map(|write| RowWrite { table: storage, ..write }),
            );
            left -= count;
            owners.transaction.next_attempt();
            let filled = fill(owners, WriteBlock::of(&batch)).await;
            // The statement must not run again, because a part of its rows is stored.
            filled.map_err(|error| {
                if error.retry_reason.is_some() { transaction_lost() } else { error }
            })?;
            batch.clear();
        }
    }
    owners.with_draft(|draft, _| draft.end_load())
}
