//! Tells the leaders that keep a transaction of its own schema changes; see
//! [`shard::transactions`](crate::shard::transactions) for what they do.

use basalt_base::{CatalogVersion, SqlError, SqlResult, TableId, TransactionProgress};
use basalt_session::Transaction;

use crate::rpc::client::{ask_part, refused};
use crate::rpc::message::{PartRequest, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::Shared;
use crate::wait;

/// See [`Engine::expect_change`](crate::session::Engine::expect_change).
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

/// See [`Engine::adopt`](crate::session::Engine::adopt).
pub async fn adopt(
    me: &Shared,
    transaction: &Transaction,
    tables: &[(TableId, CatalogVersion)],
) -> SqlResult<()> {
    let request = |transaction| PartRequest::Adopt { transaction, tables: tables.to_vec() };
    ask_all(me, transaction, request).await
}

/// Asks each replica set that has a part of a transaction, again and again while it makes progress.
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
