//! The checks that row-level security makes while a statement changes rows.
//!
//! The policies that hide rows need no plan of their own. They become conditions under a
//! [`Logical::Barrier`](crate::Logical::Barrier).

use basalt_expr::Expr;

use crate::{Physical, RowQuery};

/// A policy condition that a row must satisfy, or else the statement fails with 42501. `P` is as
/// for [`RowQuery`].
#[derive(Clone, Debug)]
pub struct PolicyCheck<P = Physical> {
    pub row: CheckedRow,
    /// The error message for a violation.
    pub violation: String,
    pub test: PolicyTest<P>,
}

/// The row version to which a [`PolicyCheck`] applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckedRow {
    Inserted,
    /// The new version of an updated row.
    Updated,
    /// An existing row that `ON CONFLICT` or `MERGE` is about to update.
    ToUpdate,
    /// An existing row that `MERGE` is about to delete.
    ToDelete,
    /// A row that has been written through a view `WITH CHECK OPTION`. A violation is error 44000.
    Written,
}

/// The condition of a [`PolicyCheck`], over all columns of the table.
#[derive(Clone, Debug)]
pub enum PolicyTest<P> {
    /// An expression that is never NULL.
    Condition(Expr),
    /// A query that returns a row if the condition holds.
    Query(RowQuery<P>),
}

impl PolicyCheck {
    /// Returns the condition, or `None` if the check needs a query.
    pub fn condition(&self) -> Option<&Expr> {
        if let PolicyTest::Condition(condition) = &self.test { Some(condition) } else { None }
    }
}

/// A table whose policies apply to a statement, which is an error if `row_security` is off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecuredTable {
    pub name: String,
    /// Whether they apply only because of `FORCE ROW LEVEL SECURITY`.
    pub is_owned: bool,
}
