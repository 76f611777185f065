//! The session state on which the rows that a cursor computes in advance depend.
//!
//! PostgreSQL evaluates an expression when a fetch reaches its row, with the role and the settings
//! of that moment. Basalt does so only in the remainder of a [lazy](crate::procedural::LazyPlan)
//! query. Every other expression is *early*, and its results are outdated once an input changes.

use std::sync::Arc;

use basalt_expr::function::{Body, Function, Volatility};
use basalt_expr::{Expr, cast};
use basalt_types::{Datum, SqlType};

use crate::access_path::is_indexed;
use crate::{Physical, Prepared};

/// The parts of a session's state that some expressions read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionInputs {
    pub role: bool,
    pub session_user: bool,
    /// The settings for text input and output, such as `TimeZone`.
    pub style: bool,
    pub search_path: bool,
    /// The names that `current_setting` is given as constants.
    pub settings: Vec<Arc<str>>,
    /// Whether any part may be read, because a name is computed or a stable function is called.
    pub is_unknown: bool,
}

/// The time at which the session of a cursor is compared with an earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchStage {
    /// The query has been opened, but PostgreSQL would not have evaluated anything.
    First,
    /// PostgreSQL too would have read the whole input of a sort or an aggregate.
    Later,
}

impl Prepared {
    /// Returns the inputs of the expressions that a cursor evaluates before a fetch at `stage`,
    /// although PostgreSQL may not. A statement that writes runs to its end in both, and has none.
    pub fn early_inputs(&self, stage: FetchStage) -> SessionInputs {
        let access = &self.access;
        // The effects of a statement do not include those of its policies.
        let has_stable_calls =
            access.effects.calls_stable_routine || access.relations.secured_table.is_some();
        let mut search = InputSearch { stage, has_stable_calls, found: SessionInputs::default() };
        if access.relations.direct_writes.is_empty() && self.analyze.is_none() {
            search.add_statement(self);
        }
        search.found
    }
}

/// Returns whether the result of the built-in `function` can depend on the session's roles.
pub(crate) fn reads_roles(function: &Function) -> bool {
    function.name == "session_user" || reads_current_role(&function.name)
}

fn reads_current_role(name: &str) -> bool {
    matches!(name, "current_user" | "current_role" | "user" | "getpgusername")
        || matches!(name, "pg_has_role" | "row_security_active")
        || name.starts_with("has_") && name.ends_with("_privilege")
}

/// Returns whether the built-in `function` resolves or prints the names of objects.
fn reads_search_path(function: &Function) -> bool {
    let name = function.name.trim_start_matches('_');
    let prefixes = ["reg", "to_reg", "current_schema", "pg_get_", "pg_describe_"];
    name == "format_type"
        || matches!(function.body, Body::Catalog)
            && (name.ends_with("_is_visible")
                || prefixes.iter().any(|start| name.starts_with(start)))
}

/// Returns whether the text of a value of type `ty` depends on the format settings.
pub fn has_styled_text(ty: SqlType) -> bool {
    cast::depends_on_session(ty, SqlType::Text)
}

struct InputSearch {
    stage: FetchStage,
    /// Whether a call of user code may be that of a stable function. A volatile one is never early.
    has_stable_calls: bool,
    found: SessionInputs,
}

impl InputSearch {
    fn add_statement(&mut self, statement: &Prepared) {
        for part in statement.procedural.iter().flat_map(|plan| &plan.parts) {
            self.add_statement(&part.statement);
        }
        // A subquery can stand for a call that PostgreSQL repeats for each row.
        for plan in statement.subqueries.iter().filter_map(|subquery| subquery.plan.source()) {
            self.add_plan(&mut plan.clone(), true);
        }
        if let Some(plan) = statement.plan.source() {
            self.add_plan(&mut plan.clone(), !statement.is_lazy());
        }
    }

    fn add_plan(&mut self, plan: &mut Physical, mut is_early: bool) {
        let order = match &*plan {
            Physical::Sort { input, keys, .. } => {
                Some((&**input, keys.first().map(|key| &key.expr)))
            }
            Physical::Aggregate(node) => Some((&*node.input, node.keys.first())),
            _ => None,
        };
        if let Some((input, key)) = order.filter(|_| self.stage == FetchStage::Later) {
            // With an index, PostgreSQL can return the first row before it has read the others.
            if !key.is_some_and(|key| may_be_indexed(input, key)) {
                return;
            }
            is_early = true;
        }
        if is_early {
            if let Physical::VirtualScan(scan) = &*plan {
                self.found.role |= scan.table.schema == "information_schema";
            }
            for expr in plan.exprs_mut() {
                expr.walk(&mut |node| self.add_node(node));
            }
        }
        for input in plan.inputs_mut() {
            self.add_plan(input, is_early);
        }
    }

    fn add_node(&mut self, node: &Expr) {
        let found = &mut self.found;
        let Expr::Call { function, args } = node else {
            found.style |= !matches!(node, Expr::Param { .. }) && node.depends_on_session();
            return;
        };
        if matches!(function.body, Body::User(_)) {
            found.is_unknown |= self.has_stable_calls;
        } else if function.name == "current_setting" {
            match args.first().and_then(Expr::as_constant) {
                Some(Datum::Text(name)) => found.settings.push(name.clone()),
                _ => found.is_unknown = true,
            }
        } else if function.volatility != Volatility::Immutable {
            found.role |= reads_current_role(&function.name);
            found.session_user |= function.name == "session_user";
            found.search_path |= reads_search_path(function);
            // The instant of `now()` and the number of `random()` are the same in any style.
            let is_absolute =
                args.is_empty() && matches!(node.ty(), SqlType::TimestampTz | SqlType::Float8);
            let mut types = args.iter().map(Expr::ty).chain([node.ty()]);
            found.style |= !is_absolute && types.any(has_styled_text);
        }
    }
}

/// Returns whether an index may have the order of `key`, which is an expression over `rows`.
fn may_be_indexed(rows: &Physical, key: &Expr) -> bool {
    let Some(at) = key.column_position() else { return false };
    match rows {
        Physical::Scan(scan) => {
            scan.columns.get(at).is_none_or(|column| is_indexed(&scan.table, usize::from(*column)))
        }
        Physical::Project { input, exprs } => may_be_indexed(input, &exprs[at]),
        Physical::Filter { input, .. } | Physical::Limit { input, .. } => {
            may_be_indexed(input, key)
        }
        Physical::Aggregate(node) => {
            node.keys.get(at).is_some_and(|key| may_be_indexed(&node.input, key))
        }
        Physical::Values { .. } | Physical::Series(_) => false,
        _ => true,
    }
}
