//! Subqueries in the clauses that have no input row, such as `LIMIT` or a frame offset.
//!
//! A correlated subquery or `IN (SELECT …)` needs a `Mark` node, and so a row to which it can
//! append its result. The clause's value is therefore computed first, and passed as a parameter:
//!
//! ```text
//!   SELECT a FROM t LIMIT (SELECT n FROM u WHERE k = $outer)
//!
//!   Join, sets $count = #mark
//!   ├── Mark
//!   └── Limit $count
//!       └── Scan t
//! ```

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::logical::{CorrelatedParam, Join, JoinKind};

use crate::bind::expr::subquery::PendingMark;
use crate::bind::{Binder, ExprBinder, MARK_COLUMN};

/// A query for one value, which another plan reads from a parameter.
pub(in crate::bind) struct Prelude {
    plan: Logical,
    param: Expr,
}

impl Prelude {
    /// Returns a plan that computes `preludes`, and then yields the rows of `plan` in their order.
    pub fn run_before(preludes: Vec<Prelude>, mut plan: Logical) -> Logical {
        for Prelude { plan: first, param } in preludes {
            let exprs = (1..).zip(plan.types()).map(|(at, ty)| Expr::column(at, ty)).collect();
            let arguments = vec![CorrelatedParam { value: Expr::column(0, param.ty()), param }];
            let join = Join { arguments, ..Join::new(JoinKind::Inner, first, plan, Vec::new()) };
            plan = Logical::Project { input: Box::new(Logical::Join(join)), exprs };
        }
        plan
    }
}

impl Binder<'_> {
    /// Returns `value`, which is the whole clause `at`, as an expression that needs no input row.
    /// If it has pending subqueries, that is the parameter of a new entry of `preludes`.
    ///
    /// # Errors
    /// `42P10` if a subquery reads a column of the clause's own query.
    pub(in crate::bind) fn without_input_row(
        &mut self,
        mut value: Expr,
        at: &mut ExprBinder<'_>,
        preludes: &mut Vec<Prelude>,
    ) -> SqlResult<Expr> {
        if at.marks.is_empty() {
            return Ok(value);
        }
        let reads_input = |expr: &mut Expr| expr.columns().any(|column| column < MARK_COLUMN);
        if at.marks.iter_mut().flat_map(PendingMark::exprs_mut).any(reads_input) {
            let message = format!("argument of {} must not contain variables", at.clause);
            return Err(SqlError::new(SqlState::InvalidColumnReference, message));
        }
        let param = self.new_correlated_param(value.ty());
        let input = Box::new(at.attach_subplans(Logical::one_row(), [&mut value]));
        let plan = Logical::Project { input, exprs: vec![value] };
        preludes.push(Prelude { plan, param: param.clone() });
        Ok(param)
    }

    /// Returns an expression with the result of `value` that may be evaluated repeatedly. If
    /// `value` is volatile, that is the parameter of a new entry of `preludes`, which runs after
    /// the others.
    pub(super) fn prelude_if_volatile(&mut self, value: Expr, preludes: &mut Vec<Prelude>) -> Expr {
        if !value.is_volatile() {
            return value;
        }
        let param = self.new_correlated_param(value.ty());
        let plan = Logical::Project { input: Box::new(Logical::one_row()), exprs: vec![value] };
        preludes.insert(0, Prelude { plan, param: param.clone() });
        param
    }
}
