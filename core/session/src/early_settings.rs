//! The role and the settings with which a cursor or portal has computed rows in advance.
//!
//! PostgreSQL computes a row when a fetch reaches it. Rows that Basalt has computed earlier are
//! therefore outdated if one of their [inputs](SessionInputs) has changed. The query is then opened
//! again if nothing has been fetched, and otherwise the fetch fails.

use std::cell::OnceCell;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, UserId};
use basalt_plan::Prepared;
use basalt_plan::session_inputs::{FetchStage, SessionInputs, has_styled_text};
use basalt_planner::bind::TEMPORARY_PREFIX;
use basalt_types::FormatSettings;

use crate::context::SessionContext;
use crate::settings::SettingOverrides;

/// The state of the session in which a query has started.
#[derive(Debug)]
pub(crate) struct EarlySettings {
    pub query: Arc<Prepared>,
    /// Whether the rows are also encoded for the client in advance.
    is_encoded: bool,
    /// The inputs for [`FetchStage::Later`], which are found only after the session has changed.
    later_inputs: OnceCell<SessionInputs>,
    user: UserId,
    session_user: Arc<str>,
    style: FormatSettings,
    search_path: Arc<[String]>,
    overrides: SettingOverrides,
}

impl EarlySettings {
    /// Records the state of `context` for the `query` of a cursor.
    pub fn for_cursor(query: &Arc<Prepared>, context: &SessionContext) -> Box<EarlySettings> {
        Box::new(EarlySettings {
            query: query.clone(),
            is_encoded: false,
            later_inputs: OnceCell::new(),
            user: context.user,
            session_user: context.values.session_user.clone(),
            style: context.values.current_style().clone(),
            search_path: context.search_path.clone(),
            overrides: context.settings.borrow().overrides(),
        })
    }

    /// Records the state of `context` for the `query` of a portal, which stores encoded rows.
    pub fn for_portal(query: &Arc<Prepared>, context: &SessionContext) -> Box<EarlySettings> {
        let mut settings = EarlySettings::for_cursor(query, context);
        settings.is_encoded = !query.is_lazy();
        settings
    }

    /// Returns whether a fetch at `stage` could get other rows in the session's current state.
    pub fn is_outdated(&self, stage: FetchStage, context: &SessionContext) -> bool {
        let overrides = context.settings.borrow().overrides();
        let has_other_role = context.user != self.user;
        if !has_other_role && overrides.shares(&self.overrides) {
            return false;
        }
        let find_inputs = || self.query.early_inputs(stage);
        let inputs = match stage {
            FetchStage::First => &find_inputs(),
            FetchStage::Later => self.later_inputs.get_or_init(find_inputs),
        };
        let changed = overrides.differences(&self.overrides);
        let is_changed = |name: &str| changed.iter().any(|other| other.eq_ignore_ascii_case(name));
        let mut columns = self.query.columns.iter().flatten().filter(|_| self.is_encoded);
        let reads_style = inputs.style || columns.any(|column| has_styled_text(column.ty));
        // The first temporary table adds its schema, which does not count as a change.
        let is_permanent = |schema: &&String| !schema.starts_with(TEMPORARY_PREFIX);
        let [old_path, new_path] =
            [&self.search_path, &context.search_path].map(|path| path.iter().filter(is_permanent));
        inputs.is_unknown && (has_other_role || !changed.is_empty())
            || inputs.settings.iter().any(|name| is_changed(name))
            || inputs.role && has_other_role
            || inputs.session_user && context.values.session_user != self.session_user
            || inputs.search_path && old_path.ne(new_path)
            || reads_style && *context.values.current_style() != self.style
            || self.is_encoded && is_changed("client_encoding")
    }

    /// Fails with SQLSTATE 0A000 if the rows after those that have been fetched are outdated.
    pub fn check(&self, context: &SessionContext) -> SqlResult<()> {
        if self.is_outdated(FetchStage::Later, context) { Err(outdated_rows()) } else { Ok(()) }
    }
}

/// Returns the error (SQLSTATE 0A000) for outdated rows that cannot be computed again.
pub(crate) fn outdated_rows() -> SqlError {
    SqlError::unsupported("changing a role or setting that an open cursor has used")
        .with_hint("Make the change before opening the cursor, or after closing it.")
}
