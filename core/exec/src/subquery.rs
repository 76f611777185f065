//! Execution of scalar, EXISTS and materialized subqueries.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::Physical;
use basalt_types::Datum;

use super::ExecContext;
use super::operator::{Opened, Row, open};

/// An executing subquery whose result is a single value or a materialized set of rows.
pub struct Inquiry<'p> {
    operator: Opened<'p>,
    wants: Wants,
}

enum Wants {
    /// EXISTS: whether there is any row.
    Existence,
    /// A scalar subquery, with its only row once that has been read.
    Value(Option<Row>),
    /// A materialized subquery, with the rows read so far.
    Rows(Vec<Row>),
}

/// The result of a subquery.
pub enum Answer {
    Value(Datum),
    Rows(Vec<Row>),
}

impl<'p> Inquiry<'p> {
    /// Starts an EXISTS subquery.
    pub fn exists(plan: &'p Physical) -> Inquiry<'p> {
        Inquiry { operator: open(plan), wants: Wants::Existence }
    }

    /// Starts a single-column scalar subquery. It yields NULL if there is no row, and fails with
    /// 21000 if there are several.
    pub fn scalar(plan: &'p Physical) -> Inquiry<'p> {
        Inquiry { operator: open(plan), wants: Wants::Value(None) }
    }

    /// Starts a subquery whose rows are all materialized and charged to the statement's memory.
    pub fn rows(plan: &'p Physical) -> Inquiry<'p> {
        Inquiry { operator: open(plan), wants: Wants::Rows(Vec::new()) }
    }

    /// Runs a scalar or EXISTS subquery and returns its value.
    pub fn value(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Datum>> {
        match ready!(self.answer(context))? {
            Answer::Value(value) => Poll::Ready(Ok(value)),
            Answer::Rows(_) => {
                Poll::Ready(Err(SqlError::internal("subquery returned rows instead of a value")))
            }
        }
    }

    /// Runs the subquery and returns its result, or `Pending` if the slice runs out first.
    pub fn answer(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Answer>> {
        loop {
            let rows = ready!(self.operator.next(context))?;
            match (&mut self.wants, rows) {
                (Wants::Existence, rows) => {
                    return Poll::Ready(Ok(Answer::Value(Datum::Bool(rows.is_some()))));
                }
                (Wants::Value(met), None) => {
                    let value = met.take().and_then(|mut row| row.pop());
                    return Poll::Ready(Ok(Answer::Value(value.unwrap_or(Datum::Null))));
                }
                (Wants::Rows(kept), None) => {
                    return Poll::Ready(Ok(Answer::Rows(std::mem::take(kept))));
                }
                (Wants::Rows(kept), Some(rows)) => {
                    rows.iter().try_for_each(|row| context.memory.take_row(row))?;
                    kept.extend(rows);
                }
                (Wants::Value(met), Some(mut rows)) => {
                    if met.is_some() || rows.len() > 1 {
                        return Poll::Ready(Err(several()));
                    }
                    *met = rows.pop();
                }
            }
        }
    }
}

fn several() -> SqlError {
    SqlError::new(
        SqlState::CardinalityViolation,
        "more than one row returned by a subquery used as an expression",
    )
}
