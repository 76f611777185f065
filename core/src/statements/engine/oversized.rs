//! Statements whose changes do not fit in the memory of a statement.
//!
//! Such a statement runs in its [procedural form](Prepared::is_oversized). That keeps the rows of
//! its source in a temporary file, and the transaction [spills](crate::persistence::cold::spill)
//! the writes of its batches. The form is slower and conflicts more, so a statement takes it only
//! if the size of its table or a [sample](write_size) of its rows shows the need. A statement whose
//! size they do not reveal fails with 53200 once it reaches the limit, and then runs again.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::physical::Access;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_session::{Call, LockWait, StatementEngine};
use basalt_types::lock_tag::TableLockMode;

use crate::context::state::{InstanceHandle, State};
use crate::services::memory::has_size_hint;
use crate::statements::query::planning::plan_oversized;
use crate::statements::query::write_size;
use crate::transactions::txn::commit;

/// The memory that a change takes in an ordinary statement besides its new row, in bytes.
const CHANGE_BYTES: u64 = 96;

/// Returns whether the statement of `call` should run again in its procedural form after `error`.
pub fn is_due_after(call: &Call<'_>, error: &SqlError) -> bool {
    error.state == SqlState::OutOfMemory
        && !has_size_hint(error)
        && call.prepared.may_be_oversized()
}

/// Returns whether the statement of `call` should take its
/// [oversized form](Prepared::has_oversized_form) from the start.
pub async fn is_expected(instance: &InstanceHandle, call: &Call<'_>) -> bool {
    let limit = instance.borrow().env.config.limits.statement_memory as u64;
    let known = known_bytes(&instance.borrow(), call.prepared);
    known.is_some_and(|bytes| bytes > limit)
        || !is_read_committed(call) && basalt_runtime::buggify!("statement: written in batches")
        || write_size::exceeds_memory(instance, call.prepared, call.params, call.context).await
}

/// Returns the memory that the changes of `prepared` take, if it makes one for each row of a table.
/// Only the rows of this replica set count.
fn known_bytes(state: &State, prepared: &Prepared) -> Option<u64> {
    let mut source = prepared.plan.source().filter(|_| prepared.is_unbounded(&prepared.plan))?;
    while let Physical::Project { input, .. } = source {
        source = input;
    }
    let Physical::Scan(scan) = source else { return None };
    if scan.access != Access::Full || scan.filter.is_some() {
        return None;
    }
    let (store, table) = (&state.replicas.shard.as_ref()?.store, scan.table.id);
    let rows = if matches!(prepared.plan, Plan::Delete(_)) { 0 } else { store.table_size(table) };
    Some(rows + store.table_keys(table) * CHANGE_BYTES)
}

fn is_read_committed(call: &Call<'_>) -> bool {
    call.context.transaction.as_ref().is_some_and(|own| own.is_read_committed())
}

/// Returns the procedural form of the statement of `call`, or `None` if it cannot be planned.
pub async fn plan(instance: &InstanceHandle, call: &Call<'_>) -> Option<Arc<Prepared>> {
    plan_oversized(instance, call.context, call.prepared, call.interrupt).await.map(Arc::new)
}

/// Keeps other writers away from the tables of `plan` until the transaction of `call` ends, if
/// neither row locks nor validation would protect the rows that it finds.
///
/// # Errors
/// Those of `LOCK TABLE`.
pub async fn lock_tables(
    engine: impl StatementEngine,
    call: &Call<'_>,
    plan: &Prepared,
) -> SqlResult<()> {
    if !is_read_committed(call) || !plan.needs_serializable() {
        return Ok(());
    }
    let context = call.context;
    let timeout = context.settings.borrow().timeouts().lock;
    for table in &plan.access.relations.writes {
        let (mode, wait) = (TableLockMode::ShareRowExclusive, LockWait::AtMost(timeout));
        engine.lock_table(context, *table, mode, wait, call.interrupt).await?;
    }
    Ok(())
}

/// Discards the writes that the failed statement of `call` has buffered on some replica sets.
pub async fn undo_attempt(instance: &InstanceHandle, call: &Call<'_>) {
    if let Some(transaction) = &call.context.transaction {
        transaction.roll_back_to(transaction.completed_statements());
        commit::rollback_to_savepoint(instance, transaction);
        commit::wait_for_rollback(instance, transaction.id()).await;
    }
}
