//! The choice between the two ways to run a [batch](super::batch): in the transaction of its
//! session, or [with its own commit](super::batch_commit).

use basalt_base::SqlResult;
use basalt_session::{BatchResult, BoundStatement, Interrupt, SessionContext};

use super::batch::Batch;
use super::batch_commit;
use crate::context::state::InstanceHandle;
use crate::services::wait;
use crate::statements::follower::mirror;
use crate::statements::query::statement::Statement;
use crate::statements::query::statement::side_effects::SideEffects;

/// Implements [`RoutineEngine::run_batch`](basalt_routine::RoutineEngine::run_batch).
pub async fn execute(
    instance: &InstanceHandle,
    context: &SessionContext,
    statements: &[BoundStatement],
    is_last: bool,
    interrupt: &Interrupt,
) -> SqlResult<Option<Vec<SqlResult<BatchResult>>>> {
    let Some(transaction) = context.transaction.as_deref() else { return Ok(Some(Vec::new())) };
    // A statement may first have to load the past of its tables.
    if transaction.past().is_some() {
        return Ok(Some(Vec::new()));
    }
    let is_for_mirror = |BoundStatement { prepared, params }: &BoundStatement| {
        let side_effects = &SideEffects::default();
        let statement = Statement { prepared, params, context, side_effects, receipt: None };
        instance.borrow().is_for_mirror(statement)
    };
    // The statements that run one by one on the mirror share a request to the leader as well.
    if instance.borrow().has_mirror_for(context) && statements.iter().all(is_for_mirror) {
        return Ok(Some(Vec::new()));
    }
    let mut batch = Batch::new(instance, context, transaction, interrupt);
    let shares = batch.divide(statements).await;
    if batch.calls.len() < 2 || shares.keys().all(|group| instance.borrow().serves_group(*group)) {
        return Ok(Some(Vec::new()));
    }
    context.reads.ticket.set(None);
    if transaction.mirror().is_some() {
        wait::boxed(|| mirror::reads::hand_over(instance, transaction, interrupt)).await?;
    }
    if is_last
        && batch.calls.len() == statements.len()
        && let Some(offer) = batch_commit::offer(&batch)
    {
        return wait::boxed(|| batch_commit::commit(&batch, shares, offer)).await;
    }
    batch.run_in_transaction(shares).await
}
