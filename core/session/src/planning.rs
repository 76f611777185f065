//! Plans of the client's statements, and when they have to be made anew.

use std::sync::Arc;
use std::time::Duration;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_parser::SessionStmt;
use basalt_plan::{Plan, Prepared};
use basalt_runtime::Mono;
use basalt_types::{Datum, SqlType};

use super::engine::{Engine, SessionContext, depends_on_schema};
use super::temporary;
use crate::message_loop::Conversation;

impl<E: Engine> Conversation<E> {
    /// The plan that a statement shares with others that differ in their constants only, and its own
    /// constants. `None`: it has to be planned as it is, if only to tell what is wrong with it and where.
    pub(super) fn plan_of_its_shape(&mut self, sql: &str) -> Option<(Arc<Prepared>, Vec<Datum>)> {
        let lifted = basalt_parser::lift(sql)?;
        let prepared = self.plan_now(&lifted.text, &lifted.types).ok()?;
        if prepared.converts_params {
            return None;
        }
        let constants = lifted.constants(&prepared.params, &self.text_context()).ok()?;
        Some((prepared, constants))
    }

    /// As [`Conversation::plan`]. For a temporary table there is a schema then.
    pub(super) async fn plan_of_client(
        &mut self,
        sql: &str,
        types: &[SqlType],
    ) -> SqlResult<Arc<Prepared>> {
        let prepared = self.plan(sql, types).await?;
        if temporary::made_by(&prepared).is_none() || self.temporary.schema().is_some() {
            return Ok(prepared);
        }
        self.open_temporary().await?;
        self.plan(sql, types).await
    }

    /// The plan of one statement. What is wrong with it is told by the newest schema.
    pub(super) async fn plan(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        match self.plan_now(sql, types) {
            Err(error) if depends_on_schema(&error) => {
                self.renew_catalog(&error).await?;
                self.plan_now(sql, types)
            }
            Ok(prepared) => {
                let Err(doubt) = check_populated(&prepared) else { return Ok(prepared) };
                // Another instance may have refreshed the view just now.
                self.renew_catalog(&doubt).await?;
                self.plan_now(sql, types)
            }
            failed => failed,
        }
    }

    pub(super) async fn renew_catalog(&mut self, doubt: &SqlError) -> SqlResult<()> {
        let (engine, shared) = (self.engine.clone(), self.client.shared.clone());
        self.wait_for(engine.renew_catalog(doubt, &shared.interrupt)).await
    }

    /// The plan by the schema as it is known here, with the columns of session statements filled in.
    fn plan_now(&mut self, sql: &str, types: &[SqlType]) -> SqlResult<Arc<Prepared>> {
        if self.changes_in_force != self.settings.borrow().changes() {
            self.put_settings_in_force();
        }
        let prepared = self.engine.prepare(&self.context, sql, types)?;
        let Plan::Session(stmt) = &prepared.plan else { return Ok(prepared) };
        let mut own = Prepared::clone(&prepared);
        (own.columns, own.params) = self.shape_of(stmt, &prepared)?;
        Ok(Arc::new(own))
    }

    /// The plan of a prepared statement, made anew if the schema changed since. Error: `0A000` when
    /// its columns or parameters are not what the client was told.
    pub(super) async fn current_plan(&mut self, name: &str) -> SqlResult<Option<Arc<Prepared>>> {
        let Some(prepared) = self.statements.get_mut(name)?.clone() else { return Ok(None) };
        let new = self.current(&prepared).await?;
        if !Arc::ptr_eq(&prepared, &new) {
            *self.statements.get_mut(name)? = Some(new.clone());
        }
        Ok(Some(new))
    }

    /// This plan, or a new one of the same statement if the schema changed since. Error: `0A000` when its columns
    /// or parameters are not what the client was told.
    pub(super) async fn current(&mut self, prepared: &Arc<Prepared>) -> SqlResult<Arc<Prepared>> {
        if self.changes_in_force != self.settings.borrow().changes() {
            self.put_settings_in_force();
        }
        if !self.has_changed_role
            && is_current(prepared, self.engine.catalog_version(), &self.context)
        {
            return Ok(prepared.clone());
        }
        let new = self.plan_of_client(&prepared.text, &prepared.params).await?;
        same_shape(prepared, &new)?;
        Ok(new)
    }
}

/// `55000` for a statement that reads the rows of a materialized view that is `WITH NO DATA`.
pub(super) fn check_populated(prepared: &Prepared) -> SqlResult<()> {
    let Some(view) = &prepared.touches.unpopulated_view else { return Ok(()) };
    if matches!(prepared.plan, Plan::Ddl(..) | Plan::Explain(_)) {
        return Ok(());
    }
    let message = format!("materialized view \"{view}\" has not been populated");
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("Use the REFRESH MATERIALIZED VIEW command."))
}

/// For how long a statement is planned anew when its tables are redefined: as long as a change may be on its way
/// from the catalog to the rows.
const REDEFINED_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Patience {
    until: Option<Mono>,
}

impl Patience {
    /// Whether a statement that failed so is tried once more; `timeout` is that of statements.
    pub(super) fn lasts(&mut self, doubt: &SqlError, now: Mono, timeout: Option<Duration>) -> bool {
        let patience =
            timeout.map_or(REDEFINED_PATIENCE, |timeout| timeout.min(REDEFINED_PATIENCE));
        doubt.is_table_changed() && now < *self.until.get_or_insert(now + patience)
    }
}

/// Whether a plan is as it would be made now: what a name stands for depends on the search path, and the value of a
/// literal on the style.
fn is_current(prepared: &Prepared, version: CatalogVersion, context: &SessionContext) -> bool {
    match &prepared.plan {
        // They give the rows of something that may have been made anew.
        Plan::Session(SessionStmt::Execute { .. } | SessionStmt::Fetch { .. }) => false,
        Plan::Session(_) => true,
        _ => {
            prepared.catalog_version == version
                && prepared.style == context.values.style
                && prepared.search_path == context.search_path
        }
    }
}

/// The client has been told parameters and columns: a new plan must have the same. The columns may be
/// those of another table of the same name, as in PostgreSQL.
fn same_shape(old: &Prepared, new: &Prepared) -> SqlResult<()> {
    let told = |prepared: &Prepared| -> Option<Vec<(String, SqlType, i32)>> {
        let columns = prepared.columns.as_ref()?;
        Some(columns.iter().map(|c| (c.name.clone(), c.ty, c.typmod)).collect())
    };
    if old.params == new.params && told(old) == told(new) {
        return Ok(());
    }
    Err(SqlError::plan_changed())
}
