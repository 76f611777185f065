//! Execution of scalar and EXISTS subqueries.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::Datum;

use crate::ExecContext;
use crate::operator::{ExecNode, Row};

/// An executing subquery whose result is a single value.
pub struct SubqueryExec<'p> {
    operator: ExecNode<'p>,
    mode: SubqueryMode,
}

enum SubqueryMode {
    /// EXISTS: whether there is any row.
    Exists,
    /// A scalar subquery, with its only row once that has been read.
    Scalar(Option<Row>),
}

impl<'p> SubqueryExec<'p> {
    /// Starts an EXISTS subquery.
    pub fn exists(mut operator: ExecNode<'p>) -> SubqueryExec<'p> {
        operator.start_small(1);
        SubqueryExec { operator, mode: SubqueryMode::Exists }
    }

    /// Starts a single-column scalar subquery. It yields NULL if there is no row, and fails with
    /// 21000 if there are several.
    pub fn scalar(operator: ExecNode<'p>) -> SubqueryExec<'p> {
        SubqueryExec { operator, mode: SubqueryMode::Scalar(None) }
    }

    /// Runs the subquery and returns its value, or `Pending` if the slice runs out first.
    pub fn value(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Datum>> {
        loop {
            let rows = ready!(self.operator.next(context))?;
            match (&mut self.mode, rows) {
                (SubqueryMode::Exists, rows) => {
                    return Poll::Ready(Ok(Datum::Bool(rows.is_some())));
                }
                (SubqueryMode::Scalar(first_row), None) => {
                    let value = first_row.take().and_then(|mut row| row.pop());
                    return Poll::Ready(Ok(value.unwrap_or(Datum::Null)));
                }
                (SubqueryMode::Scalar(first_row), Some(mut rows)) => {
                    if first_row.is_some() || rows.len() > 1 {
                        return Poll::Ready(Err(too_many_rows()));
                    }
                    *first_row = rows.pop();
                }
            }
        }
    }
}

fn too_many_rows() -> SqlError {
    SqlError::new(
        SqlState::CardinalityViolation,
        "more than one row returned by a subquery used as an expression",
    )
}
