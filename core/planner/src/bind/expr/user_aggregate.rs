//! Calls of user-defined aggregates.
//!
//! The executor runs no user code. A call therefore collects its inputs with `array_agg`, which
//! also implements `DISTINCT`, `ORDER BY` and `FILTER`, and passes them to the runner:
//!
//! ```text
//!   cat(a, b ORDER BY c)      cat(array_agg(ROW(a, b) ORDER BY c), NULL::state, NULL::a, NULL::b)
//! ```
//!
//! The NULLs tell the routine context the actual types of a polymorphic aggregate. With `OVER`, the
//! window operator makes such calls itself, for the rows that each frame adds.

use basalt_ast::{self as ast, Arguments, QualifiedName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::aggregate::{is_aggregate, resolve_aggregate};
use basalt_expr::function::UserBody;
use basalt_expr::window::is_window_function;
use basalt_expr::{CastContext, Expr, user_function};
use basalt_plan::logical::{AggregateCall, SortKey};
use basalt_types::{SqlType, quote_identifier};

use super::arguments::Notation;
use super::function::is_built_in;
use super::sql_function::SqlCall;
use crate::bind::{Binder, CATALOG_SCHEMA, ExprBinder};

impl Binder<'_> {
    /// Binds `call` if it calls a user-defined aggregate, and otherwise returns `None`.
    pub(super) fn user_aggregate_value(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let overloads = self.sql_functions(name);
        if overloads.iter().all(|def| def.aggregate.is_none()) {
            return Ok(None);
        }
        let arguments = &call.args;
        let args = self.trial_arguments(arguments, at)?;
        let has_built_in = name.schema.as_deref().is_none_or(|schema| schema == CATALOG_SCHEMA)
            && (is_aggregate(&name.name)
                || is_window_function(&name.name)
                || is_built_in(&name.name));
        if has_built_in && !self.prefers_user_function(name, &args, Notation::of(arguments))? {
            return Ok(None);
        }
        let resolved = self.routine_call(name, &overloads, args, Notation::of(arguments))?;
        let def = resolved.def.clone();
        let (Some(aggregate), Some(result)) = (&def.aggregate, def.returns.ty) else {
            return Ok(None);
        };
        if !call.within_group.is_empty() {
            let message = format!(
                "{} is not an ordered-set aggregate, so it cannot have WITHIN GROUP",
                name.name
            );
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        if !arguments.names.is_empty() {
            return Err(SqlError::unsupported("a named argument of an aggregate"));
        }
        at.user_aggregate_inputs = Some(def.types());
        let collector = QualifiedName::built_in("array_agg");
        let args_with = |rows: Expr| -> Vec<Expr> {
            let types = [aggregate.state].into_iter().chain(def.types());
            [rows].into_iter().chain(types.map(Expr::null)).collect()
        };
        let Some(over) = &call.over else {
            let args = args_with(self.aggregate(call, &collector, arguments, at)?);
            return Ok(Some(self.user_call(SqlCall { args, ..resolved }, result)));
        };
        self.calls_user_code = true;
        let name = format!("{}.{}", quote_identifier(&def.schema), quote_identifier(&def.name));
        let body = UserBody { row: result, is_set: true, domain: None };
        let args = args_with(Expr::null(SqlType::TextArray));
        let step = user_function::call(def.oid, name, args, body);
        self.window_call(call, &collector, over, Some((step, result)), at).map(Some)
    }

    /// Binds the `array_agg` that collects the inputs of `call`, which are converted to `types`.
    pub(super) fn collect_inputs(
        &mut self,
        call: &ast::Function,
        arguments: &Arguments,
        types: &[SqlType],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<AggregateCall> {
        let (mut written, mut inputs) = (Vec::new(), Vec::new());
        for (arg, ty) in arguments.exprs.iter().zip(types) {
            let value = self.expr(arg, at)?;
            inputs.push(self.coerce_checking_fields(
                value.clone(),
                *ty,
                -1,
                CastContext::Implicit,
            )?);
            written.push(value);
        }
        let mut order = self.aggregate_order(arguments, &written, &inputs, at)?;
        // PostgreSQL removes duplicates by sorting, which the transition function can observe.
        if arguments.distinct {
            let key = |input: &Expr| SortKey {
                expr: self.exprs.with_default_collation(input.clone()),
                descending: false,
                nulls_first: false,
            };
            order.extend(inputs.iter().map(key));
        }
        let row = self.exprs.record(inputs)?;
        let aggregate = resolve_aggregate("array_agg", &[row.ty()])?;
        let args = vec![self.exprs.coerce(row, aggregate.args[0], -1, CastContext::Implicit)?];
        let filter = self.aggregate_filter(call, at)?;
        Ok(AggregateCall { aggregate, args, distinct: arguments.distinct, filter, order })
    }
}
