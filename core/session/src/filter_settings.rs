//! The settings that the conditions of a cursor or portal have read in advance.
//!
//! PostgreSQL evaluates a filter when a fetch reaches its row, whereas Basalt filters a table as it
//! reads it. A fetch therefore fails if such a filter calls `current_setting`, and the value has
//! changed since the first fetch.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::{Physical, Prepared};
use basalt_types::Datum;

use crate::context::SessionContext;

/// The names of the settings, each with its value, or with `None` if it was undefined.
#[derive(Debug, Default)]
pub(crate) struct FilterSettings(Vec<(Arc<str>, Option<String>)>);

impl FilterSettings {
    /// Returns the current values of the settings that the filters of `query` read.
    pub fn of(query: &Prepared, context: &SessionContext) -> FilterSettings {
        let mut names = Vec::new();
        if query.access.effects.session_use.is_some()
            && query.access.relations.direct_writes.is_empty()
        {
            let parts = query.procedural.iter().flat_map(|plan| &plan.parts);
            // The remainder of a lazy query is evaluated by each fetch.
            let own = Some(query).filter(|query| !query.is_lazy());
            for statement in parts.map(|part| &*part.statement).chain(own) {
                if let Some(plan) = statement.plan.source() {
                    collect_names(plan, &mut names);
                }
            }
        }
        FilterSettings(
            names.into_iter().map(|name| (name.clone(), value(&name, context))).collect(),
        )
    }

    /// Fails with SQLSTATE 0A000 if a value has changed.
    pub fn check(&self, context: &SessionContext) -> SqlResult<()> {
        if self.0.iter().all(|(name, old)| value(name, context) == *old) {
            return Ok(());
        }
        Err(SqlError::unsupported("changing a setting that the condition of an open cursor reads")
            .with_hint("Make the change before the first fetch, or after closing the cursor."))
    }
}

fn value(name: &str, context: &SessionContext) -> Option<String> {
    Some(context.settings.borrow().show(name).ok()?.1.into_owned())
}

fn collect_names(plan: &Physical, names: &mut Vec<Arc<str>>) {
    let filter = match plan {
        // PostgreSQL too reads the whole input of these operators for their first row.
        Physical::Aggregate(_) => return,
        Physical::Sort { .. } if plan.presorted_keys().is_empty() => return,
        Physical::Scan(scan) => scan.filter.as_ref(),
        Physical::Filter { condition, .. } => Some(condition),
        _ => None,
    };
    if let Some(filter) = filter {
        filter.walk(&mut |node| {
            if let Expr::Call { function, args } = node
                && function.name == "current_setting"
                && let Some(Datum::Text(name)) = args.first().and_then(Expr::as_constant)
            {
                names.push(name.clone());
            }
        });
    }
    for input in plan.inputs() {
        collect_names(input, names);
    }
}
