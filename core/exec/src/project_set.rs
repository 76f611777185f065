//! ProjectSet: expands the results of set-returning functions, represented as arrays, into rows.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::physical::ExpandRows;
use basalt_types::Datum;

use super::ExecContext;
use super::operator::{Opened, Operator, Row, evaluated, open};

/// The operator for set-returning functions. It emits one row per element of each input row's
/// longest array.
pub struct Expanding<'p> {
    plan: &'p ExpandRows,
    input: Opened<'p>,
    /// The input rows of the current batch that have not been expanded yet.
    rest: std::vec::IntoIter<Row>,
    current: Option<Current>,
}

/// The input row being expanded, with its evaluated arrays.
struct Current {
    row: Row,
    arrays: Row,
    /// The number of output rows emitted for this input row so far.
    given: usize,
    count: usize,
}

impl<'p> Expanding<'p> {
    pub fn new(plan: &'p ExpandRows) -> Expanding<'p> {
        let input = open(&plan.input);
        Expanding { plan, input, rest: Vec::new().into_iter(), current: None }
    }

    fn begin(&self, row: Row, context: &ExecContext<'_>) -> SqlResult<Current> {
        let arrays = evaluated(self.plan.arrays.iter(), &row, context)?;
        let length = |array: &Datum| match array {
            Datum::Array(elements) => elements.len(),
            _ => 0,
        };
        let longest = arrays.iter().map(length).max().unwrap_or(0);
        let count = longest.max(usize::from(self.plan.keeps_empty));
        Ok(Current { row, arrays, given: 0, count })
    }
}

impl Current {
    fn next(&mut self, with_ordinality: bool) -> Row {
        let at = self.given;
        self.given += 1;
        let mut row = self.row.clone();
        let mut is_empty = true;
        row.extend(self.arrays.iter().map(|array| match array {
            Datum::Array(elements) if at < elements.len() => {
                is_empty = false;
                elements[at].clone()
            }
            _ => Datum::Null,
        }));
        if with_ordinality {
            row.push(if is_empty { Datum::Null } else { Datum::Int8(self.given as i64) });
        }
        row
    }
}

impl Operator for Expanding<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        let mut batch = Vec::new();
        while batch.len() < context.slice.batch_rows() {
            if let Some(current) = self.current.as_mut().filter(|c| c.given < c.count) {
                batch.push(current.next(self.plan.with_ordinality));
                continue;
            }
            if let Some(row) = self.rest.next() {
                self.current = Some(self.begin(row, context)?);
                if context.slice.charge() {
                    break;
                }
                continue;
            }
            // Return the rows produced so far first, because they would be lost if the input
            // returned `Pending`.
            if !batch.is_empty() {
                break;
            }
            match ready!(self.input.next(context))? {
                Some(rows) => self.rest = rows.into_iter(),
                None => return Poll::Ready(Ok(None)),
            }
        }
        context.slice.look_at(batch.len());
        if batch.is_empty() { Poll::Pending } else { Poll::Ready(Ok(Some(batch))) }
    }
}
