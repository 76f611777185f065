//! The validation of constraints while writers continue.
//!
//! A constraint that is `NOT VALID` is already enforced on every write, so a row that satisfies it
//! once will always do so. The existing rows can therefore be checked at any time. The check runs
//! in transactions of its own, whose reads no later write invalidates.

use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;
use basalt_session::Transaction;
use basalt_types::schema::TableDef;

use crate::context::state::InstanceHandle;
use crate::transactions::txn::commit::{self, outcomes};

/// Returns whether `ops` do nothing but validate constraints of the tables in `catalog`,
/// as the first change of `transaction`. Other transactions then see the same definitions and rows
/// as it does.
pub fn is_online(transaction: &Transaction, catalog: &Catalog, ops: &[SchemaOp]) -> bool {
    let only_validates = |op: &SchemaOp| {
        let old = op.relation().and_then(|id| catalog.databases.table(id));
        matches!(op, SchemaOp::AlterTable(_) | SchemaOp::Backfill(_))
            && op.new_storage().is_none()
            && old.zip(op.new_definition()).is_some_and(|(old, new)| is_validation(old, new))
    };
    let is_first = transaction.draft.borrow().as_ref().is_none_or(|draft| draft.step_count() == 0);
    // An index table only follows the version of its table.
    let is_implied = |op: &&SchemaOp| match op {
        SchemaOp::AlterTable(table) => table.indexed_table().is_some(),
        _ => false,
    };
    let mut requested = ops.iter().filter(|op| !is_implied(op));
    is_first && !transaction.has_written() && !ops.is_empty() && requested.all(only_validates)
}

/// Returns whether `new` differs from `old` only in that more constraints are valid.
fn is_validation(old: &TableDef, new: &TableDef) -> bool {
    let global_indexes = old.global_indexes.clone();
    let mut rest = TableDef { version: old.version, global_indexes, ..new.clone() };
    for (check, before) in rest.constraints.checks.iter_mut().zip(&old.constraints.checks) {
        check.is_validated &= before.is_validated;
    }
    for (key, before) in rest.constraints.foreign_keys.iter_mut().zip(&old.constraints.foreign_keys)
    {
        key.is_validated &= before.is_validated;
    }
    rest == *old && new.constraints != old.constraints
}

/// Runs `read` in a new transaction, which is then rolled back.
pub async fn read_separately<T>(
    instance: &InstanceHandle,
    read: impl AsyncFnOnce(&Rc<Transaction>) -> SqlResult<T>,
) -> SqlResult<T> {
    let began = instance.borrow().env.now.wall.since_2000();
    read_separately_as_of(instance, began, read).await
}

/// Like [`read_separately`], in a transaction for which `now()` returns `began`.
pub async fn read_separately_as_of<T>(
    instance: &InstanceHandle,
    began: i64,
    read: impl AsyncFnOnce(&Rc<Transaction>) -> SqlResult<T>,
) -> SqlResult<T> {
    let transaction = {
        let state = &mut *instance.borrow_mut();
        let id = state.transactions.begin(state.env.instance_id());
        let transaction = Rc::new(Transaction::begin(id, began));
        state.prepare_transaction(&transaction);
        transaction
    };
    let result = read(&transaction).await;
    outcomes::abort(instance, &transaction);
    commit::forget(instance, &transaction);
    result
}
