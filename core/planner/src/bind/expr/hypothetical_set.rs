//! The hypothetical-set aggregates, which give the rank that a row would have in a group. Each is
//! computed from counts of the rows that sort before that row:
//!
//! ```text
//!   rank(2) WITHIN GROUP (ORDER BY x)         count(*) FILTER (WHERE x < 2) + 1
//! ```

use basalt_ast::{self as ast, Arguments};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::aggregate::resolve_aggregate;
use basalt_expr::{CastContext, Expr};
use basalt_plan::logical::{AggregateCall, SortKey};
use basalt_types::{Datum, SqlType};

use crate::bind::query::sort_key;
use crate::bind::{Binder, ExprBinder};

/// Returns whether `name` is a hypothetical-set aggregate if it is called with `WITHIN GROUP`.
pub(super) fn is_hypothetical_set(name: &str) -> bool {
    matches!(name, "rank" | "dense_rank" | "percent_rank" | "cume_dist")
}

impl Binder<'_> {
    /// Binds a `call` of the hypothetical-set aggregate `name`.
    pub(super) fn hypothetical_set(
        &mut self,
        call: &ast::Function,
        name: &str,
        arguments: &Arguments,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        at.check_not_in_aggregate()?;
        let marks = at.marks.len();
        at.in_aggregate = true;
        let bound = self.hypothetical_row(call, name, arguments, at);
        let bound = bound.and_then(|keys| Ok((keys, self.aggregate_filter(call, at)?)));
        at.in_aggregate = false;
        at.flag_call_arguments(marks);
        let (keys, filter) = bound?;
        // The peers of the hypothetical row count only for `cume_dist`.
        let mut precedes = Expr::bool(name == "cume_dist");
        for (key, value) in keys.iter().rev() {
            precedes = self.sorts_before(key, value, precedes)?;
        }
        let mut count = |condition: Option<Expr>, distinct: bool| {
            let mut args = vec![Expr::bool(true)];
            args.extend(keys.iter().filter(|_| distinct).map(|(key, _)| key.expr.clone()));
            let aggregate = resolve_aggregate("count", &[SqlType::Bool])?;
            let filter = Some(Expr::and(filter.clone().into_iter().chain(condition)));
            at.add_aggregate(AggregateCall { aggregate, args, distinct, filter, order: Vec::new() })
        };
        let one = Expr::constant(Datum::Int8(1), SqlType::Int8);
        let before = count(Some(precedes), name == "dense_rank")?;
        let (part, whole) = match name {
            "percent_rank" => (before, self.exprs.greatest(vec![count(None, false)?, one])?),
            "cume_dist" => {
                let all = count(None, false)?;
                (self.exprs.binary("+", before, one.clone())?, self.exprs.binary("+", all, one)?)
            }
            _ => return self.exprs.binary("+", before, one),
        };
        let part = self.exprs.coerce(part, SqlType::Float8, -1, CastContext::Explicit)?;
        self.exprs.binary("/", part, whole)
    }

    /// Returns the sort keys of `call`, each with the value that the hypothetical row has in it.
    fn hypothetical_row(
        &mut self,
        call: &ast::Function,
        name: &str,
        arguments: &Arguments,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<(SortKey, Expr)>> {
        let values = arguments.exprs.iter().map(|arg| self.expr(arg, at));
        let values = values.collect::<SqlResult<Vec<Expr>>>()?;
        let keys = call.within_group.iter().map(|key| self.expr(&key.expr, at));
        let keys = keys.collect::<SqlResult<Vec<Expr>>>()?;
        if values.len() != keys.len() || arguments.distinct {
            let types: Vec<SqlType> = values.iter().chain(&keys).map(Expr::ty).collect();
            let types: Vec<_> = types.iter().map(|ty| ty.sql_name()).collect();
            let message = format!("function {name}({}) does not exist", types.join(", "));
            return Err(SqlError::new(SqlState::UndefinedFunction, message));
        }
        // The values are evaluated for each row, and in this query.
        let is_outer = !self.outer.is_empty() && !keys.iter().any(Expr::reads_columns);
        if is_outer || values.iter().any(Expr::is_volatile) {
            let feature = format!("{name} WITHIN GROUP of volatile arguments or outer columns");
            return Err(SqlError::unsupported(feature));
        }
        let mut row = Vec::with_capacity(keys.len());
        for ((mut key, mut value), written) in keys.into_iter().zip(values).zip(&call.within_group)
        {
            self.exprs.unify("WITHIN GROUP", &mut [&mut key, &mut value])?;
            at.add_direct_argument(&mut value);
            row.push((sort_key(&self.exprs, key, written)?, value));
        }
        Ok(row)
    }

    /// Returns a condition that holds for the rows whose `key` sorts before `value`, and for those
    /// in which it is equal to `value` and `otherwise` holds.
    fn sorts_before(&mut self, key: &SortKey, value: &Expr, otherwise: Expr) -> SqlResult<Expr> {
        let (own, other) = (key.expr.clone(), value.clone());
        let is_null =
            |input: &Expr, negated| Expr::IsNull { input: Box::new(input.clone()), negated };
        let by_null =
            Expr::and([is_null(&own, !key.nulls_first), is_null(&other, key.nulls_first)]);
        let by_value = self.exprs.binary(
            if key.descending { ">" } else { "<" },
            own.clone(),
            other.clone(),
        )?;
        let is_tie = self.exprs.is_distinct(own, other, true)?;
        Ok(Expr::or([by_null, by_value, Expr::and([is_tie, otherwise])]))
    }
}
