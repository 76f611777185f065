//! The settings that a cursor's rows depend on.
//!
//! PostgreSQL starts to run the query of a cursor at its first fetch, whereas Basalt reads the
//! tables when the cursor is opened. That fetch therefore fails if the query has used a setting
//! that has changed in between. Later changes need no check, because PostgreSQL too may evaluate a
//! stable function only once.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_expr::function::Body;
use basalt_plan::{Physical, Prepared};
use basalt_types::Datum;

use crate::settings::{SettingOverrides, Settings};

/// The built-in functions whose results do not depend on the format settings, although they are
/// not immutable.
const FORMAT_INDEPENDENT: [&str; 5] =
    ["current_timestamp", "now", "random", "statement_timestamp", "transaction_timestamp"];

/// The statement that ran when a cursor was opened, and the settings at that time.
#[derive(Debug)]
pub(crate) struct OpeningSettings {
    pub statement: Arc<Prepared>,
    pub overrides: SettingOverrides,
}

impl OpeningSettings {
    /// Fails with SQLSTATE 0A000 if the statement could have other rows under the `current`
    /// settings.
    pub fn check(self, current: &Settings) -> SqlResult<()> {
        if current.overrides().shares(&self.overrides) {
            return Ok(());
        }
        let mut old = current.clone();
        old.restore(self.overrides);
        let is_changed = |name: &str| old.show(name).ok() != current.show(name).ok();
        let custom = |of: &Settings| {
            let mut all = of.changed();
            all.retain(|(name, value)| name.contains('.') && !value.is_empty());
            all
        };
        let has_other_custom = custom(&old) != custom(current);
        let has_other_format = old.text_style() != current.text_style();
        let is_affected = |expr: &Expr| match expr {
            Expr::Call { function, args } => match (function.name, args.first()) {
                ("current_setting", Some(name)) => match name.as_constant() {
                    Some(Datum::Text(name)) => is_changed(name),
                    _ => has_other_custom || has_other_format,
                },
                ("current_user" | "current_role", _) => is_changed("role"),
                _ if matches!(function.body, Body::User(_)) => has_other_custom || has_other_format,
                (name, _) if FORMAT_INDEPENDENT.contains(&name) => false,
                _ => has_other_format && expr.depends_on_session(),
            },
            Expr::Param { .. } => false,
            _ => has_other_format && expr.depends_on_session(),
        };
        if !statement_has(&self.statement, &is_affected) {
            return Ok(());
        }
        let feature = "changing a setting that a cursor uses before its first fetch";
        Err(SqlError::unsupported(feature)
            .with_hint("Change the setting before opening the cursor."))
    }
}

/// Returns whether any expression node in the query `statement` satisfies `is_wanted`.
fn statement_has(statement: &Prepared, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
    let plans = statement.subqueries.iter().map(|subquery| &subquery.plan).chain([&statement.plan]);
    let mut parts = statement.procedural.iter().flat_map(|procedural| &procedural.parts);
    plans.filter_map(|plan| plan.source()).any(|plan| plan_has(&mut plan.clone(), is_wanted))
        || parts.any(|part| statement_has(&part.statement, is_wanted))
}

fn plan_has(plan: &mut Physical, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
    let mut is_found = false;
    for expr in plan.exprs_mut() {
        expr.walk(&mut |node| is_found |= is_wanted(node));
    }
    is_found || plan.inputs_mut().into_iter().any(|input| plan_has(input, is_wanted))
}
