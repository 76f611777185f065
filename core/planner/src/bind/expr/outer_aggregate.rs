//! Assignment of aggregate calls to queries.
//!
//! An aggregate belongs to the innermost query whose columns its arguments reference. If that is an
//! enclosing query, it computes the aggregate and passes the result to the subquery:
//!
//! ```text
//!   SELECT (SELECT name FROM u WHERE u.id = max(t.id)) FROM t
//!
//!   Mark, sets $outer = max
//!   ├── Aggregate max(id)
//!   └── Scan u  id = $outer
//! ```

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_fiber::preemption::charge;
use basalt_plan::logical::AggregateCall;
use basalt_types::SqlType;

use super::subquery::OuterScope;
use crate::bind::{AGGREGATE_COLUMN, Binder, DIRECT_COLUMN, ExprBinder, GROUPING_COLUMN};

const OWN_FROM_CLAUSE: &str = "FROM clause of their own query level";

impl ExprBinder<'_> {
    /// Adds `call` to the aggregates of this clause's query, and returns its placeholder column.
    ///
    /// # Errors
    /// `42803` if the clause cannot contain an aggregate here.
    pub(super) fn add_aggregate(&mut self, call: AggregateCall) -> SqlResult<Expr> {
        self.check_not_in_aggregate()?;
        let Some(calls) = &mut self.aggregates else {
            let message = format!("aggregate functions are not allowed in {}", self.clause);
            return Err(SqlError::new(SqlState::GroupingError, message));
        };
        let (ty, known) =
            (call.aggregate.result, calls.iter().position(|known| is_same_call(known, &call)));
        let index = known.unwrap_or(calls.len());
        calls.extend(known.is_none().then_some(call));
        Ok(Expr::column(AGGREGATE_COLUMN + index, ty))
    }

    /// Adds a call of `GROUPING` with `args` to this clause's query, and returns its placeholder
    /// column.
    ///
    /// # Errors
    /// `42803` if the clause cannot contain one.
    pub(super) fn add_grouping(&mut self, args: Vec<Expr>) -> SqlResult<Expr> {
        self.check_not_in_aggregate()?;
        if self.aggregates.is_none() {
            return Err(grouping_not_allowed(self.clause));
        }
        self.groupings.push(args);
        Ok(Expr::column(GROUPING_COLUMN + self.groupings.len() - 1, SqlType::Int4))
    }

    /// Replaces `value`, a direct argument of an ordered-set aggregate, with a placeholder if it
    /// reads columns. Such an argument has one value for each group.
    pub(super) fn add_direct_argument(&mut self, value: &mut Expr) {
        if !value.reads_columns() {
            return;
        }
        let known = self.direct_arguments.iter().position(|known| known.is_identical(value));
        let index = known.unwrap_or(self.direct_arguments.len());
        let value = std::mem::replace(value, Expr::column(DIRECT_COLUMN + index, value.ty()));
        self.direct_arguments.extend(known.is_none().then_some(value));
    }

    pub(super) fn check_not_in_aggregate(&self) -> SqlResult<()> {
        match self.in_aggregate {
            true => Err(SqlError::new(
                SqlState::GroupingError,
                "aggregate function calls cannot be nested",
            )),
            false => Ok(()),
        }
    }
}

impl Binder<'_> {
    /// Returns the number of values that each enclosing query passes so far.
    pub(super) fn outer_argument_counts(&self) -> Vec<usize> {
        self.outer.iter().map(|outer| outer.arguments.len()).collect()
    }

    /// Adds `call`, which references only columns of enclosing queries, to the innermost of those.
    /// Returns the parameter that carries its result. `counts` are the
    /// [counts](Self::outer_argument_counts) from before the call was bound.
    pub(super) fn add_outer_aggregate(
        &mut self,
        mut call: AggregateCall,
        counts: &[usize],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Some(level) = self.move_to_outer_query(call.exprs_mut(), counts) else {
            return at.add_aggregate(call);
        };
        let param = self.new_correlated_param(call.aggregate.result);
        let Some(aggregates) = &mut self.outer[level].aggregates else {
            let message = format!("aggregate functions are not allowed in {OWN_FROM_CLAUSE}");
            return Err(SqlError::new(SqlState::GroupingError, message));
        };
        aggregates.push((param.clone(), call));
        Ok(param)
    }

    /// Like [`Binder::add_outer_aggregate`], for a call of `GROUPING` with `args`.
    pub(super) fn add_outer_grouping(
        &mut self,
        mut args: Vec<Expr>,
        counts: &[usize],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Some(level) = self.move_to_outer_query(args.iter_mut().collect(), counts) else {
            return at.add_grouping(args);
        };
        if self.outer[level].aggregates.is_none() {
            return Err(grouping_not_allowed(OWN_FROM_CLAUSE));
        }
        let param = self.new_correlated_param(SqlType::Int4);
        self.outer[level].groupings.push((param.clone(), args));
        Ok(param)
    }

    /// Rewrites `exprs` to read the rows of the innermost enclosing query that they reference, and
    /// returns its level. Returns `None` if they reference none.
    fn move_to_outer_query(&mut self, exprs: Vec<&mut Expr>, counts: &[usize]) -> Option<usize> {
        let mut params = Vec::new();
        for expr in &exprs {
            expr.walk(&mut |part| {
                params.extend(matches!(part, Expr::Param { .. }).then(|| part.clone()))
            });
        }
        let is_read = |outer: &OuterScope| {
            outer.arguments.iter().any(|argument| params.contains(&argument.param))
        };
        // The outermost scope of an SQL function holds its parameters, and is not a query.
        let is_query = |level: &usize| *level > 0 || self.function_stack.is_empty();
        let level = self.outer.iter().rposition(is_read).filter(is_query)?;
        let arguments = &mut self.outer[level].arguments;
        for expr in exprs {
            expr.rewrite(&mut |part| {
                if let Some(argument) = arguments.iter().find(|argument| argument.param == *part) {
                    *part = argument.value.clone();
                }
            });
        }
        // The columns that only these expressions read need not be grouping keys.
        arguments.truncate(counts[level]);
        Some(level)
    }
}

fn grouping_not_allowed(clause: &str) -> SqlError {
    let message = format!("grouping operations are not allowed in {clause}");
    SqlError::new(SqlState::GroupingError, message)
}

/// Returns whether two aggregate calls can share one result. They must be nonvolatile and encode to
/// the same bytes, because constants such as 1.0 and 1.00 compare equal but print differently.
fn is_same_call(a: &AggregateCall, b: &AggregateCall) -> bool {
    charge(10);
    let exprs = |call: &AggregateCall| {
        let order = call.order.iter().map(|key| key.expr.clone());
        call.args.iter().chain(&call.filter).cloned().chain(order).collect::<Vec<Expr>>()
    };
    let bytes = |call: &AggregateCall| exprs(call).iter().map(Expr::to_bytes).collect::<Vec<_>>();
    a == b && !exprs(a).iter().any(Expr::is_volatile) && bytes(a) == bytes(b)
}
