//! The steps before and after the engine runs a statement or ends a transaction.

use std::sync::Arc;

use basalt_base::{CatalogVersion, SqlError, SqlResult};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};

use super::checks::check_populated;
use crate::context::SessionContext;
use crate::engine::{StatementEngine, depends_on_schema};
use crate::settings::SettingOverrides;

/// Returns the error that `planned` is or will cause, if a stale catalog could explain it. The
/// caller then refreshes the catalog and plans the statement once more.
pub fn catalog_doubt(planned: &SqlResult<Arc<Prepared>>) -> Option<SqlError> {
    match planned {
        // Another instance may have just refreshed the view.
        Ok(prepared) => check_populated(prepared).err(),
        Err(error) => depends_on_schema(error).then(|| error.clone()),
    }
}

/// Returns whether a plan is still valid. Besides the catalog version, name resolution depends on
/// the search path, and literal values depend on the format settings.
#[inline(always)]
pub fn is_current(prepared: &Prepared, version: CatalogVersion, context: &SessionContext) -> bool {
    match &prepared.plan {
        // These return the rows of a statement or cursor that may have been recreated.
        Plan::Session(SessionStmt::Execute { .. } | SessionStmt::Fetch { .. }) => false,
        Plan::Session(stmt)
            if !matches!(
                stmt,
                SessionStmt::Lock { .. }
                    | SessionStmt::Maintenance(..)
                    | SessionStmt::Prepare { .. }
                    | SessionStmt::SetConstraints { .. }
            ) =>
        {
            true
        }
        _ => {
            prepared.catalog_version == version
                && prepared.style == context.values.style
                && (Arc::ptr_eq(&prepared.search_path, &context.search_path)
                    || prepared.search_path == context.search_path)
                && prepared.access.is_replica_session
                    == context.settings.borrow().is_replica_session()
        }
    }
}

/// Records the row locks of `prepared` in its transaction if it has succeeded. Otherwise removes
/// the values that the current user may not read from the error in `result`.
#[inline(always)]
pub fn record_result<T>(
    engine: &(impl StatementEngine + ?Sized),
    context: &SessionContext,
    prepared: &Prepared,
    result: &mut SqlResult<T>,
) {
    match (result, context.transaction.as_deref()) {
        (Ok(_), Some(transaction)) if prepared.access.locks_any_rows() => {
            transaction.record_row_locks()
        }
        (Ok(_), _) => {}
        (Err(error), transaction) => {
            let required = &prepared.access.relations.required;
            *error =
                engine.redact(context.user, context.database, transaction, required, error.clone());
        }
    }
}

/// Updates the settings, cursors and temporary tables of a session whose transaction has ended.
/// `settings_before` has the `SET` values from its start.
pub fn end_transaction(
    context: &SessionContext,
    settings_before: SettingOverrides,
    is_committed: bool,
) {
    let SessionContext { settings, routines, .. } = context;
    routines.temporary.borrow_mut().end_transaction(is_committed);
    if is_committed {
        settings.borrow_mut().end_transaction();
        routines.cursors.borrow_mut().commit();
    } else {
        settings.borrow_mut().roll_back(settings_before);
        routines.cursors.borrow_mut().roll_back(0);
    }
}
