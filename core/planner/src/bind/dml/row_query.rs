//! Binding of the subqueries in `RETURNING` and `ON CONFLICT DO UPDATE`.
//!
//! These clauses are evaluated while rows are written, so their subqueries cannot be part of the
//! statement's source. Such a clause becomes a [`RowQuery`], which reads the row from parameters:
//!
//! ```text
//!   DELETE FROM t RETURNING a, (SELECT max(x) FROM u WHERE u.k = t.a)
//!
//!   Project  #0, #mark
//!   └── Mark  sets $outer = #0
//!       ├── Values ($a)
//!       └── Aggregate max(x)
//! ```

use basalt_expr::Expr;
use basalt_plan::logical::CorrelatedParam;
use basalt_plan::{Logical, RowQuery};
use basalt_types::schema::ColumnIndex;

use crate::bind::scope::Scope;
use crate::bind::statement::BoundConflictUpdate;
use crate::bind::{Binder, ExprBinder, OUTER_PARAM};

impl Binder<'_> {
    /// Completes a `DO UPDATE` action. The subqueries of its `assignments` are in `set`, and those
    /// of its `condition` are in `filter`.
    pub(super) fn conflict_update(
        &mut self,
        mut assignments: Vec<(ColumnIndex, Expr)>,
        set: &mut ExprBinder<'_>,
        mut condition: Option<Expr>,
        filter: &mut ExprBinder<'_>,
    ) -> BoundConflictUpdate {
        if set.marks.is_empty() && filter.marks.is_empty() {
            return BoundConflictUpdate { assignments, condition, query: None };
        }
        let RowQuery { arguments, plan } = self.row_query(set.scope);
        let mut input = filter.attach_subplans(*plan, &mut condition);
        if let Some(condition) = condition {
            input = Logical::Filter { input: Box::new(input), conditions: condition.conjuncts() };
        }
        let input = set.attach_subplans(input, assignments.iter_mut().map(|(_, value)| value));
        let take_value = |(at, (_, value)): (usize, &mut (ColumnIndex, Expr))| {
            let column = Expr::column(arguments.len() + at, value.ty());
            std::mem::replace(value, column)
        };
        let exprs = assignments.iter_mut().enumerate().map(take_value).collect();
        let plan = Box::new(Logical::Project { input: Box::new(input), exprs });
        let query = Some(RowQuery { arguments, plan });
        BoundConflictUpdate { assignments, condition: None, query }
    }

    /// Returns a query whose only row is the current row of `scope`.
    pub(in crate::bind) fn row_query(&mut self, scope: &Scope) -> RowQuery<Logical> {
        let mut arguments = Vec::with_capacity(scope.columns.len());
        for (index, column) in scope.columns.iter().enumerate() {
            let param = Expr::Param { index: OUTER_PARAM + self.outer_params, ty: column.ty };
            self.outer_params += 1;
            let value = Expr::Column { index, ty: column.ty, typmod: column.typmod };
            arguments.push(CorrelatedParam { param, value });
        }
        let row = arguments.iter().map(|argument| argument.param.clone()).collect();
        let plan = Box::new(Logical::Values { width: arguments.len(), rows: vec![row] });
        RowQuery { arguments, plan }
    }
}
