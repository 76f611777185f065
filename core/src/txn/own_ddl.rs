//! Notifies a transaction's participants of the transaction's own DDL, so that the schema change
//! does not abort it.

use basalt_base::{CatalogVersion, SqlError, SqlResult, TableId, TransactionProgress};
use basalt_session::Transaction;

use crate::rpc::client::{ask_part, refused};
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::wait;

/// Tells every participant that `transaction` is about to run DDL on `tables`. Implements
/// `Engine::expect_change`.
pub async fn expect_change(
    me: &Shared,
    transaction: &Transaction,
    tables: &[(TableId, CatalogVersion)],
) -> SqlResult<()> {
    if transaction.has_orphans() {
        return Err(SqlError::change_with_deferred_checks());
    }
    let request = |transaction| PartRequest::ExpectChange { transaction, tables: tables.to_vec() };
    ask_all(me, transaction, request).await
}

/// Switches `transaction` on every participant to the table versions that its own DDL created.
/// Implements `Engine::adopt`.
pub async fn adopt(
    me: &Shared,
    transaction: &Transaction,
    tables: &[(TableId, CatalogVersion)],
) -> SqlResult<()> {
    let request = |transaction| PartRequest::Adopt { transaction, tables: tables.to_vec() };
    ask_all(me, transaction, request).await
}

/// Sends a request to each participant of `transaction` in turn, repeating it for as long as the
/// participant reports partial progress.
async fn ask_all(
    me: &Shared,
    transaction: &Transaction,
    request: impl Fn(TransactionProgress) -> PartRequest,
) -> SqlResult<()> {
    for (group, _) in transaction.parts() {
        loop {
            let deadline = me.borrow().patience_ends();
            match ask_part(me, group, request(transaction.progress(group)), deadline).await {
                Answer::Response(ResponseKind::Done) => break,
                Answer::Response(ResponseKind::Failed(error)) if error.is_statement_outdated() => {
                    wait::next_turn(me).await;
                }
                other => return Err(refused(other)),
            }
        }
    }
    Ok(())
}
