//! Statements that write more rows to a cold table than fit in memory.
//!
//! Such a statement first fails with 53200, and then runs again in its [procedural
//! form](Prepared::as_oversized). That keeps the rows of its source in a temporary file, and the
//! transaction [spills](crate::cold::spill) the writes of its batches.

use basalt_base::{SqlError, SqlState};
use basalt_plan::Prepared;
use basalt_session::Call;

use crate::state::InstanceHandle;
use crate::txn::commit;

/// Returns the plan with which the statement of `call` should run again after `error`, if any.
pub fn plan_after(call: &Call<'_>, error: &SqlError) -> Option<Prepared> {
    (error.state == SqlState::OutOfMemory).then(|| plan(call))?
}

/// Returns the oversized plan of `call` if the simulator has chosen to use it needlessly.
pub fn plan_at_random(call: &Call<'_>) -> Option<Prepared> {
    let is_chosen = call.prepared.oversized.is_some()
        && basalt_runtime::buggify!("statement: written in batches");
    is_chosen.then(|| plan(call))?
}

fn plan(call: &Call<'_>) -> Option<Prepared> {
    let is_read_committed =
        call.context.transaction.as_ref().is_some_and(|own| own.is_read_committed());
    call.prepared.as_oversized().filter(|plan| !(is_read_committed && plan.needs_serializable()))
}

/// Discards the writes that the failed statement of `call` has buffered on some replica sets.
pub async fn undo_attempt(instance: &InstanceHandle, call: &Call<'_>) {
    if let Some(transaction) = &call.context.transaction {
        transaction.roll_back_to(transaction.completed_statements());
        commit::rollback_to_savepoint(instance, transaction);
        commit::wait_for_rollback(instance, transaction.id()).await;
    }
}
