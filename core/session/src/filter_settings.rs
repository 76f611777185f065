//! The settings that the conditions of a cursor or portal have read in advance.
//!
//! PostgreSQL evaluates a filter when a fetch reaches its row, whereas Basalt filters a table as it
//! reads it. A fetch therefore fails if such a filter calls `current_setting` or depends on the
//! current role, and the value has changed since the first fetch.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, UserId};
use basalt_expr::Expr;
use basalt_expr::function::Body;
use basalt_plan::{Physical, Prepared};
use basalt_types::Datum;

use crate::context::SessionContext;

/// The state of the session with which the filters of a query were evaluated.
#[derive(Debug, Default)]
pub(crate) struct FilterSettings {
    /// The names of the settings, each with its value, or with `None` if it was undefined.
    values: Vec<(Arc<str>, Option<String>)>,
    /// The current role, and the query, which is examined only if the role changes.
    role: Option<(UserId, Arc<Prepared>)>,
}

impl FilterSettings {
    /// Returns the current values of the settings that the filters of `query` read.
    pub fn of(query: &Arc<Prepared>, context: &SessionContext) -> FilterSettings {
        let (access, mut values) = (&query.access, Vec::new());
        // The effects of a statement do not include those of its policies.
        if access.effects.session_use.is_some() || access.relations.secured_table.is_some() {
            walk_filters(query, &mut |node| {
                if let Expr::Call { function, args } = node
                    && function.name == "current_setting"
                    && let Some(Datum::Text(name)) = args.first().and_then(Expr::as_constant)
                {
                    values.push((name.clone(), value(name, context)));
                }
            });
        }
        FilterSettings { values, role: Some((context.user, query.clone())) }
    }

    /// Fails with SQLSTATE 0A000 if a value has changed.
    pub fn check(&self, context: &SessionContext) -> SqlResult<()> {
        let mut has_changed = self.values.iter().any(|(name, old)| value(name, context) != *old);
        if let Some((_, query)) = self.role.as_ref().filter(|(role, _)| *role != context.user) {
            // The function of a policy usually examines the role.
            let is_secured = query.access.relations.secured_table.is_some();
            walk_filters(query, &mut |node| {
                if let Expr::Call { function, .. } = node {
                    has_changed |= reads_role(&function.name)
                        || is_secured && matches!(function.body, Body::User(_));
                }
            });
        }
        if !has_changed {
            return Ok(());
        }
        Err(SqlError::unsupported("changing a setting that the condition of an open cursor reads")
            .with_hint("Make the change before the first fetch, or after closing the cursor."))
    }
}

fn value(name: &str, context: &SessionContext) -> Option<String> {
    Some(context.settings.borrow().show(name).ok()?.1.into_owned())
}

/// Returns whether the result of the built-in function `name` can depend on the session's roles.
pub(crate) fn reads_role(name: &str) -> bool {
    matches!(name, "current_user" | "current_role" | "session_user")
        || matches!(name, "pg_has_role" | "row_security_active")
        || name.starts_with("has_") && name.ends_with("_privilege")
}

/// Calls `visit` for each expression node of the filters that `query` evaluates in advance.
fn walk_filters(query: &Prepared, visit: &mut dyn FnMut(&Expr)) {
    if !query.access.relations.direct_writes.is_empty() {
        return;
    }
    let parts = query.procedural.iter().flat_map(|plan| &plan.parts);
    // The remainder of a lazy query is evaluated by each fetch.
    let own = Some(query).filter(|query| !query.is_lazy());
    for statement in parts.map(|part| &*part.statement).chain(own) {
        if let Some(plan) = statement.plan.source() {
            walk_plan_filters(plan, visit);
        }
    }
}

fn walk_plan_filters(plan: &Physical, visit: &mut dyn FnMut(&Expr)) {
    let filter = match plan {
        // PostgreSQL too reads the whole input of these operators for their first row.
        Physical::Aggregate(_) => return,
        Physical::Sort { .. } if plan.presorted_keys().is_empty() => return,
        Physical::Scan(scan) => scan.filter.as_ref(),
        Physical::Filter { condition, .. } => Some(condition),
        _ => None,
    };
    if let Some(filter) = filter {
        filter.walk(visit);
    }
    for input in plan.inputs() {
        walk_plan_filters(input, visit);
    }
}
