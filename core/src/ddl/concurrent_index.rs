//! `CREATE INDEX CONCURRENTLY` for an index that existing rows can violate, because it is unique or
//! its expression can fail, or whose expression they must store.
//!
//! The rule is first enforced on new writes, and then checked for the old rows, as with a `NOT
//! VALID` constraint. Each [stage](IndexStage) is a transaction:
//!
//! ```text
//!   Add        build the local indexes                 writers continue, and enforce nothing
//!              lock, commit the index as invalid       writers wait for the commit
//!   Validate   complete and check the rows and index   writers continue, and enforce the index
//!              commit the index as valid               writers wait if rows were updated
//!   Abandon    drop the index, if Validate has failed
//! ```
//!
//! As in PostgreSQL, an invalid index remains if the session's instance fails between the commits.

use std::cell::Cell;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::ddl::{CreateIndexRequest, DdlRequest, DropRequest, IndexStage, ObjectName};
use basalt_expr::index_expression::unfilled_column;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_session::{Call, Interrupt};
use basalt_sysviews::pg_catalog::CatalogChange;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::object_kind::ObjectKind;

use super::statement::{added_index, apply_and_commit};
use super::yielding_lock::lock;
use crate::state::InstanceHandle;
use crate::txn::locks::table_owners::Owners;

/// Returns the request of `plan` if it is `CREATE INDEX CONCURRENTLY`.
pub fn request_of(plan: &Plan) -> Option<&CreateIndexRequest> {
    let Plan::Ddl(Ddl { request: Some(DdlRequest::CreateIndex(request)), .. }, options) = plan
    else {
        return None;
    };
    options.is_concurrent.then_some(request)
}

/// Creates the index of `request`, outside a transaction block, and returns the notices.
///
/// # Errors
/// Those of `CREATE INDEX`. The error has a hint if the invalid index could not be dropped.
pub async fn create(
    instance: &InstanceHandle,
    call: &Call<'_>,
    request: &CreateIndexRequest,
) -> SqlResult<Vec<SqlError>> {
    let invalid = Cell::new(None);
    // No transaction that has written without enforcing the index may commit after it is added.
    let exclude_writers = async |owners: Owners<'_>| {
        let added = owners.with_draft(|draft, ring| {
            let table = ring.catalog.lookup(Some(&request.schema), &request.table)?;
            Some((table.clone(), added_index(&draft.base().catalog, table)?))
        })?;
        invalid.set(added.as_ref().map(|(_, index)| *index));
        let Some((table, _)) = added else { return Ok(()) };
        lock(owners, call, &table, TableLockMode::ShareRowExclusive).await
    };
    let add = IndexStage::Add { request: Box::new(request.clone()), may_update_rows: true };
    let prepared = &plan_stage(call.prepared, add);
    let notices = apply_and_commit(instance, &Call { prepared, ..*call }, exclude_writers).await?;
    let Some(index) = invalid.get() else { return Ok(notices) };
    basalt_runtime::sometimes!("schema: an index is validated while writers continue");
    let Err(mut error) = run_stage(instance, call, IndexStage::Validate(index)).await else {
        return Ok(notices);
    };
    // The cleanup must also follow a cancel request or a statement timeout.
    let cleanup = Call { interrupt: &Interrupt::default(), ..*call };
    if run_stage(instance, &cleanup, IndexStage::Abandon(index)).await.is_err() {
        // A retry would find the invalid index, which `IF NOT EXISTS` would accept.
        error.retry_reason = None;
        error = error.with_hint("An invalid index may remain. Drop it before you try again.");
    }
    Err(error)
}

/// Drops the index that the statement `call` has created for `request`, beginning with `change`.
/// Does nothing if it has created none.
pub async fn undo(
    instance: &InstanceHandle,
    call: &Call<'_>,
    request: &CreateIndexRequest,
    change: &CatalogChange,
) -> SqlResult<()> {
    let table = change.after.catalog.lookup(Some(&request.schema), &request.table);
    let Some((_, name)) = table.and_then(|table| change.new_indexes(table).pop()) else {
        return Ok(());
    };
    let names = vec![ObjectName { schema: request.schema.clone(), name: name.to_owned() }];
    let drop_index =
        DropRequest { kind: ObjectKind::Index, names, if_exists: true, cascade: false };
    let mut statement = Prepared::clone(call.prepared);
    let Plan::Ddl(ddl, _) = &mut statement.plan else { panic!("CREATE INDEX has a DDL plan") };
    *ddl = Ddl::new("DROP INDEX", DdlRequest::Drop(drop_index));
    let (prepared, interrupt) = (&Arc::new(statement), &Interrupt::default());
    let cleanup = Call { prepared, interrupt, ..*call };
    apply_and_commit(instance, &cleanup, async |_| Ok(())).await.map(drop)
}

async fn run_stage(instance: &InstanceHandle, call: &Call<'_>, stage: IndexStage) -> SqlResult<()> {
    let validated = if let IndexStage::Validate(index) = stage { Some(index) } else { None };
    // Earlier snapshots cannot use a table whose rows have been completed. As with a rewrite, the
    // commit therefore waits for the writers, and for readers that have locked the table.
    let exclude_users = async |owners: Owners<'_>| {
        let Some(index) = validated else { return Ok(()) };
        let completed = owners.with_draft(|draft, ring| {
            let id = ring.catalog.tables.by_index(index)?.id;
            let table = draft.base().catalog.databases.table(id)?;
            unfilled_column(table, table.invalid_index(index)?).map(|_| table.clone())
        })?;
        let Some(table) = completed else { return Ok(()) };
        lock(owners, call, &table, TableLockMode::Redefine).await
    };
    let prepared = &plan_stage(call.prepared, stage);
    apply_and_commit(instance, &Call { prepared, ..*call }, exclude_users).await.map(drop)
}

/// Returns a copy of `statement` that executes only `stage`.
fn plan_stage(statement: &Prepared, stage: IndexStage) -> Arc<Prepared> {
    let mut statement = statement.clone();
    // An event trigger that is created during the build does not apply to it.
    statement.access.expects_no_event_triggers &= matches!(stage, IndexStage::Add { .. });
    let Plan::Ddl(ddl, _) = &mut statement.plan else { panic!("CREATE INDEX has a DDL plan") };
    ddl.request = Some(DdlRequest::ConcurrentIndex(stage));
    Arc::new(statement)
}
