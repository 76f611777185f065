//! Notifies a transaction's participants of the transaction's own DDL, so that the schema change
//! does not abort it.

use basalt_base::{CatalogVersion, SqlError, SqlResult, TableId, TransactionProgress};
use basalt_session::Transaction;

use crate::rpc::client::{call_shard, outcome_to_error};
use crate::rpc::message::{ResponseKind, ShardRequest};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::InstanceHandle;
use crate::wait;

/// Tells every participant that `transaction` is about to run DDL on some of `tables`, which are
/// given with their current versions. Fails if the transaction has pending deferred foreign key
/// checks.
pub async fn expect_change(
    instance: &InstanceHandle,
    transaction: &Transaction,
    tables: &[(TableId, CatalogVersion)],
) -> SqlResult<()> {
    if transaction.has_deferred_checks() {
        return Err(SqlError::change_with_deferred_checks());
    }
    let request = |transaction| ShardRequest::ExpectChange { transaction, tables: tables.to_vec() };
    call_participants(instance, transaction, request).await
}

/// Switches `transaction`, on every participant, to the new versions of `tables` that its own DDL
/// has created, so that it can continue to use those tables.
pub async fn adopt(
    instance: &InstanceHandle,
    transaction: &Transaction,
    tables: &[(TableId, CatalogVersion)],
) -> SqlResult<()> {
    let request = |transaction| ShardRequest::Adopt { transaction, tables: tables.to_vec() };
    call_participants(instance, transaction, request).await
}

/// Sends each participant of `transaction` in turn the message that `request` builds from the
/// transaction's progress on that participant. Repeats the message for as long as the participant
/// reports that it has not finished, and stops at the first error.
async fn call_participants(
    instance: &InstanceHandle,
    transaction: &Transaction,
    request: impl Fn(TransactionProgress) -> ShardRequest,
) -> SqlResult<()> {
    for (group, _) in transaction.participants() {
        loop {
            let deadline = instance.borrow().leader_wait_deadline();
            match call_shard(instance, group, request(transaction.progress(group)), deadline).await
            {
                RpcOutcome::Response(ResponseKind::Done) => break,
                RpcOutcome::Response(ResponseKind::Failed(error))
                    if error.is_statement_outdated() =>
                {
                    wait::next_turn(instance).await;
                }
                other => return Err(outcome_to_error(other)),
            }
        }
    }
    Ok(())
}
