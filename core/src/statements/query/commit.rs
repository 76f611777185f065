//! `COMMIT` of a transaction that has not changed the catalog: the [deferred
//! checks](super::distributed::deferred_fk), which are queries, and then the [commit
//! protocol](crate::transactions::txn::commit).

use basalt_base::SqlResult;
use basalt_session::{BarrierState, Interrupt, Outcome, Transaction};
use basalt_shard::transactions::transaction_lost;

use super::distributed::deferred_fk;
use crate::context::state::InstanceHandle;
use crate::foundations::errors::{failed, outcome_unknown};
use crate::services::wait;
use crate::transactions::txn::commit::{forget, roll_back, route_commit};

/// Commits a transaction that has no client, and waits until that is durable.
///
/// # Errors
/// `08007` if the outcome is unknown. After any other error, the transaction is rolled back.
pub async fn commit_durably(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let outcome = Box::pin(commit(instance, transaction, interrupt)).await;
    let spawner = instance.borrow().env.spawner.clone();
    let barrier = match &outcome.barrier {
        Some(barrier) => barrier.resolved(&spawner).await,
        None => BarrierState::Open,
    };
    match barrier {
        BarrierState::Open => outcome.result.map(drop),
        BarrierState::Aborted => Err(transaction_lost()),
        _ => Err(outcome_unknown()),
    }
}

/// Runs the deferred checks of a transaction, and commits it if they pass. The transaction has
/// then ended, unless it [outlasts](Transaction::outlasts) the error.
pub async fn commit(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> Outcome {
    let outcome = if transaction.has_deferred_checks()
        && let Err(error) =
            wait::boxed(|| deferred_fk::check(instance, transaction, interrupt)).await
    {
        if !transaction.outlasts(&error) {
            roll_back(instance, transaction);
        }
        failed(error)
    } else {
        route_commit(instance, transaction, interrupt).await
    };
    if !outcome.result.as_ref().is_err_and(|error| transaction.outlasts(error)) {
        forget(instance, transaction);
    }
    outcome
}
