//! A subquery with one value, or whose rows are kept.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::Physical;
use basalt_types::Datum;

use super::ExecContext;
use super::operator::{Opened, Row, open};

/// A subquery under way.
pub struct Inquiry<'p> {
    operator: Opened<'p>,
    wants: Wants,
}

enum Wants {
    /// Whether there is a row.
    Existence,
    /// The value of the only column of the only row; the row, once it was met.
    Value(Option<Row>),
    /// All rows; those so far.
    Rows(Vec<Row>),
}

/// What a subquery says.
pub enum Answer {
    Value(Datum),
    Rows(Vec<Row>),
}

impl<'p> Inquiry<'p> {
    /// Whether a subquery has a row.
    pub fn exists(plan: &'p Physical) -> Inquiry<'p> {
        Inquiry { operator: open(plan), wants: Wants::Existence }
    }

    /// The value of a subquery of one column: NULL without a row, 21000 with several.
    pub fn scalar(plan: &'p Physical) -> Inquiry<'p> {
        Inquiry { operator: open(plan), wants: Wants::Value(None) }
    }

    /// All rows of a subquery, which count as kept.
    pub fn rows(plan: &'p Physical) -> Inquiry<'p> {
        Inquiry { operator: open(plan), wants: Wants::Rows(Vec::new()) }
    }

    /// The answer of a subquery that has one value.
    pub fn value(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Datum>> {
        match ready!(self.answer(context))? {
            Answer::Value(value) => Poll::Ready(Ok(value)),
            Answer::Rows(_) => Poll::Ready(Err(SqlError::internal("rows in place of a value"))),
        }
    }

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
