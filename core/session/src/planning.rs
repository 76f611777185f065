//! Planning of client statements, and replanning when a plan becomes stale.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Mono;
use basalt_types::{Datum, SqlType};

use super::engine::{Engine, depends_on_schema};
use super::settings::Settings;
use crate::context::SessionContext;
use crate::message_loop::Session;
use crate::{statement_metadata, temporary_tables};

impl<E: Engine> Session<E> {
    /// Auto-parameterizes `sql`. Returns the plan shared by all statements that differ only in
    /// their constants, and this statement's constants. Returns `None` if the statement must be
    /// planned as written, for example to report an error at the right position.
    pub(super) fn plan_parameterized(&mut self, sql: &str) -> Option<(Arc<Prepared>, Vec<Datum>)> {
        let lifted = basalt_parser::parameterize(sql)?;
        let prepared = self.plan_now(&lifted.text, &lifted.types).ok()?;
        if prepared.converts_params {
            return None;
        }
        let constants = lifted.constants(&prepared.params, &self.text_context()).ok()?;
        Some((prepared, constants))
    }

    /// Plans a statement from the client, with the declared parameter `types`. If it creates the
    /// session's first temporary table, sets up the temporary schema and plans the statement again.
    pub(super) async fn plan_client_statement(
        &mut self,
        sql: &str,
        types: &[SqlType],
    ) -> SqlResult<Arc<Prepared>> {
        let planned = self.plan(sql, types).await;
        let prepared =
            planned.inspect_err(|error| self.engine.planning_failed(&self.context, sql, error))?;
        if temporary_tables::on_commit_action(&prepared).is_none()
            || self.temporary().schema().is_some()
        {
            return Ok(prepared);
        }
        self.ensure_temp_schema().await?;
        self.plan(sql, types).await
    }

    /// Plans one statement, given the declared `types` of its leading parameters. If planning fails
    /// with an error that a stale catalog could explain, refreshes the catalog and tries again.
    pub(super) async fn plan(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        match self.plan_now(sql, types) {
            Err(error) if depends_on_schema(&error) => {
                self.refresh_catalog(&error).await?;
                self.plan_now(sql, types)
            }
            Ok(prepared) => {
                let Err(doubt) = check_populated(&prepared) else { return Ok(prepared) };
                // Another instance may have just refreshed the view.
                self.refresh_catalog(&doubt).await?;
                self.plan_now(sql, types)
            }
            failed => failed,
        }
    }

    pub(super) async fn refresh_catalog(&mut self, error: &SqlError) -> SqlResult<()> {
        let (engine, shared) = (self.engine.clone(), self.client.shared.clone());
        self.wait_for(engine.refresh_catalog(error, &shared.interrupt)).await
    }

    /// Plans a statement against the local catalog, filling in the columns and parameters of
    /// utility statements.
    fn plan_now(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        if self.applied_settings_version != self.settings.borrow().version() {
            self.apply_settings();
        }
        let prepared = self.engine.prepare(&self.context, sql, types)?;
        let Plan::Session(stmt) = &prepared.plan else { return Ok(prepared) };
        let mut own = Prepared::clone(&prepared);
        (own.columns, own.params) = self.describe_utility(stmt, &prepared)?;
        Ok(Arc::new(own))
    }

    /// Returns the plan of the prepared statement `name`, replanning it if it is stale, or `None`
    /// for an empty statement. Fails with SQLSTATE 0A000 if replanning changes its columns or
    /// parameters, and under `pico_stmt_invalidation` with 42999 if it changes its routing key.
    pub(super) async fn current_plan(&mut self, name: &str) -> SqlResult<Option<Arc<Prepared>>> {
        let Some(prepared) = self.statements.get_mut(name)?.clone() else { return Ok(None) };
        let new = self.revalidate(&prepared).await?;
        if !Arc::ptr_eq(&prepared, &new) {
            if self.settings.borrow().routing().invalidates_statements {
                statement_metadata::check_unchanged(&prepared, &new)?;
            }
            *self.statements.get_mut(name)? = Some(new.clone());
        }
        Ok(Some(new))
    }

    /// Returns `prepared` if it is still valid, and a new plan for the same statement otherwise.
    /// Fails with SQLSTATE 0A000 if replanning changes its columns or parameters.
    pub(super) async fn revalidate(
        &mut self,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<Arc<Prepared>> {
        if self.applied_settings_version != self.settings.borrow().version() {
            self.apply_settings();
        }
        if !self.has_changed_role
            && is_current(prepared, self.engine.catalog_version(&self.context), &self.context)
        {
            return Ok(prepared.clone());
        }
        let new = self.plan_client_statement(&prepared.text, &prepared.params).await?;
        check_same_shape(prepared, &new)?;
        Ok(new)
    }
}

/// Fails with SQLSTATE 55000 if the statement reads a materialized view that has not been
/// populated.
pub fn check_populated(prepared: &Prepared) -> SqlResult<()> {
    let Some(view) = &prepared.access.unpopulated_view else { return Ok(()) };
    if matches!(prepared.plan, Plan::Ddl(..) | Plan::Explain(_)) {
        return Ok(());
    }
    let message = format!("materialized view \"{view}\" has not been populated");
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("Use the REFRESH MATERIALIZED VIEW command."))
}

/// Fails with SQLSTATE 42501 if policies apply to the statement although `row_security` is off.
pub fn check_row_security(prepared: &Prepared, settings: &RefCell<Settings>) -> SqlResult<()> {
    let Some(table) = &prepared.access.secured_table else { return Ok(()) };
    if settings.borrow().allows_row_security() {
        return Ok(());
    }
    let message = format!(
        "query would be affected by row-level security policy for table \"{}\"",
        table.name
    );
    let error = SqlError::new(SqlState::InsufficientPrivilege, message);
    let hint =
        "To disable the policy for the table's owner, use ALTER TABLE NO FORCE ROW LEVEL SECURITY.";
    Err(if table.is_owned { error.with_hint(hint) } else { error })
}

/// The time limit for replanning a statement whose tables are being altered. It covers the delay
/// between a catalog change and its application to the stored rows.
const REPLAN_TIMEOUT: Duration = Duration::from_secs(5);

/// The retry deadline for a statement that fails because its tables changed.
#[derive(Default)]
pub(super) struct ReplanDeadline {
    until: Option<Mono>,
}

impl ReplanDeadline {
    /// Returns whether a statement that failed with `error` should be replanned and retried: one of
    /// its tables has changed, and the retry deadline has not passed at `now`. The first such
    /// failure sets the deadline, which the statement timeout `timeout` may shorten.
    pub(super) fn should_retry(
        &mut self,
        error: &SqlError,
        now: Mono,
        timeout: Option<Duration>,
    ) -> bool {
        let limit = timeout.map_or(REPLAN_TIMEOUT, |timeout| timeout.min(REPLAN_TIMEOUT));
        error.is_table_changed() && now < *self.until.get_or_insert(now + limit)
    }
}

/// Returns whether a plan is still valid. Besides the catalog version, name resolution depends on
/// the search path, and literal values depend on the format settings.
fn is_current(prepared: &Prepared, version: CatalogVersion, context: &SessionContext) -> bool {
    match &prepared.plan {
        // These return the rows of a statement or cursor that may have been recreated.
        Plan::Session(SessionStmt::Execute { .. } | SessionStmt::Fetch { .. }) => false,
        Plan::Session(stmt)
            if !matches!(
                stmt,
                SessionStmt::Lock { .. }
                    | SessionStmt::Prepare { .. }
                    | SessionStmt::SetConstraints { .. }
            ) =>
        {
            true
        }
        _ => {
            prepared.catalog_version == version
                && prepared.style == context.values.style
                && prepared.search_path == context.search_path
                && prepared.access.is_replica_session
                    == context.settings.borrow().is_replica_session()
        }
    }
}

/// Checks that a new plan has the same parameters and columns that the client was given for the old
/// one. As in PostgreSQL, the columns may come from a different table with the same name.
fn check_same_shape(old: &Prepared, new: &Prepared) -> SqlResult<()> {
    let description = |prepared: &Prepared| -> Option<Vec<(String, SqlType, i32)>> {
        let columns = prepared.columns.as_ref()?;
        Some(columns.iter().map(|c| (c.name.clone(), c.ty, c.typmod)).collect())
    };
    if old.params == new.params && description(old) == description(new) {
        return Ok(());
    }
    Err(SqlError::plan_changed())
}
