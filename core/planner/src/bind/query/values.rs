//! Planning of `VALUES` lists.
//!
//! A row that contains a correlated subquery or `IN (SELECT …)` needs a `Mark` node, so it is
//! planned as a `SELECT` without `FROM` and combined with the other rows:
//!
//! ```text
//!   VALUES (1), (2), ((SELECT max(x) FROM u WHERE u.k = t.k))
//!
//!   Union all
//!   ├── Values (1), (2)
//!   └── Project #mark
//!       └── Mark
//! ```

use basalt_expr::Expr;
use basalt_fiber::preemption::charge;
use basalt_plan::Logical;
use basalt_plan::logical::SetKind;

use crate::bind::ExprBinder;

/// One bound row of a `VALUES` list.
pub(in crate::bind) struct ValuesRow {
    pub exprs: Vec<Expr>,
    /// A plan that computes the results of the subqueries and set-returning functions in this row's
    /// expressions, or `None` if none needs a plan node of its own.
    marks: Option<Box<Logical>>,
}

impl ValuesRow {
    /// Creates a row from `exprs`, taking the pending subqueries that were collected in `at` while
    /// they were bound.
    pub fn new(mut exprs: Vec<Expr>, at: &mut ExprBinder<'_>) -> ValuesRow {
        charge(100 * exprs.len());
        let marks = (!at.marks.is_empty() || !at.set_calls.is_empty())
            .then(|| Box::new(at.attach_subplans(Logical::one_row(), &mut exprs)));
        ValuesRow { exprs, marks }
    }

    pub fn has_marks(&self) -> bool {
        self.marks.is_some()
    }
}

/// Returns a plan that produces the `rows` of a `VALUES` list in order. Each row has `width`
/// columns.
pub(in crate::bind) fn values_plan(width: usize, rows: Vec<ValuesRow>) -> Logical {
    let mut parts = Vec::new();
    for ValuesRow { exprs, marks } in rows {
        match (marks, parts.last_mut()) {
            (Some(input), _) => parts.push(Logical::Project { input, exprs }),
            (None, Some(Logical::Values { rows, .. })) => rows.push(exprs),
            (None, _) => parts.push(Logical::Values { width, rows: vec![exprs] }),
        }
    }
    union_all(width, parts)
}

/// Combines `parts`, which each have `width` columns, with `UNION ALL`. The tree is balanced, so
/// that a long list does not produce a deep plan.
fn union_all(width: usize, mut parts: Vec<Logical>) -> Logical {
    if parts.len() < 2 {
        return parts.pop().unwrap_or(Logical::Values { width, rows: Vec::new() });
    }
    let right = Box::new(union_all(width, parts.split_off(parts.len() / 2)));
    let left = Box::new(union_all(width, parts));
    Logical::SetOperation { kind: SetKind::Union, all: true, left, right }
}
