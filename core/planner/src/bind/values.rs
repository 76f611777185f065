//! The rows of a VALUES list as a plan.
//!
//! A row with a correlated subquery or `IN (SELECT …)` needs a mark below it, so it is planned as a SELECT without FROM:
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
use basalt_plan::Logical;
use basalt_plan::logical::SetKind;

use super::At;

/// One row of a VALUES list.
pub(super) struct ValuesRow {
    pub exprs: Vec<Expr>,
    /// The row of marks that `exprs` are over, if they need any.
    marks: Option<Box<Logical>>,
}

impl ValuesRow {
    /// `at` is where `exprs` were bound.
    pub fn new(mut exprs: Vec<Expr>, at: &mut At<'_>) -> ValuesRow {
        let marks =
            (!at.marks.is_empty()).then(|| Box::new(at.settle(Logical::one_row(), &mut exprs)));
        ValuesRow { exprs, marks }
    }

    pub fn has_marks(&self) -> bool {
        self.marks.is_some()
    }
}

/// The plan of these rows, in their order.
pub(super) fn values_plan(width: usize, rows: Vec<ValuesRow>) -> Logical {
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

/// A balanced tree, so that a long list does not make a deep one.
fn union_all(width: usize, mut parts: Vec<Logical>) -> Logical {
    if parts.len() < 2 {
        return parts.pop().unwrap_or(Logical::Values { width, rows: Vec::new() });
    }
    let right = Box::new(union_all(width, parts.split_off(parts.len() / 2)));
    let left = Box::new(union_all(width, parts));
    Logical::SetOperation { kind: SetKind::Union, all: true, left, right }
}
