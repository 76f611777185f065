//! The choice between the two ways to run a [batch](super::batch): in the transaction of its
//! session, or [with its own commit](super::batch_commit).

use basalt_base::SqlResult;
use basalt_session::{BatchResult, BoundStatement, Interrupt, SessionContext};

use super::batch::Batch;
use super::batch_commit;
use crate::state::InstanceHandle;
use crate::wait;

/// Implements [`RoutineEngine::run_batch`](basalt_routine::RoutineEngine::run_batch).
pub async fn execute(
    instance: &InstanceHandle,
    context: &SessionContext,
    statements: &[BoundStatement],
    is_last: bool,
    interrupt: &Interrupt,
) -> SqlResult<Option<Vec<SqlResult<BatchResult>>>> {
    let Some(transaction) = context.transaction.as_deref() else { return Ok(Some(Vec::new())) };
    let mut batch = Batch::new(instance, context, transaction, interrupt);
    let shares = batch.divide(statements).await;
    if batch.calls.len() < 2 || shares.keys().all(|group| instance.borrow().serves_group(*group)) {
        return Ok(Some(Vec::new()));
    }
    if is_last
        && batch.calls.len() == statements.len()
        && let Some(offer) = batch_commit::offer(&batch)
    {
        return wait::boxed(|| batch_commit::commit(&batch, shares, offer)).await;
    }
    batch.run_in_transaction(shares).await
}
