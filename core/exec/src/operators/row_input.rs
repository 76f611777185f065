//! The input of an operator that consumes rows one at a time.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_plan::logical::SortKey;

use super::ordered::Runs;
use crate::ExecContext;
use crate::operator::{ExecNode, Row};

/// An adapter that consumes an operator's output row by row and can yield in the middle of a batch.
pub struct RowInput<'p> {
    pub operator: ExecNode<'p>,
    /// The rows of the current batch that have not been consumed yet.
    pending: std::vec::IntoIter<Row>,
    /// The runs of a sorted input. The input then appears to end after each of them.
    pub runs: Option<Box<Runs>>,
}

impl<'p> RowInput<'p> {
    pub fn new(operator: ExecNode<'p>) -> RowInput<'p> {
        RowInput { operator, pending: Vec::new().into_iter(), runs: None }
    }

    /// Requires the input in `order`, and divides it into runs.
    pub fn divide(&mut self, order: &[SortKey]) {
        self.operator.require_order(order);
        self.runs = Some(Box::new(Runs::new(order)));
    }

    /// Starts a run of at least this many `rows`. Returns false if the input has no further run.
    pub fn start_run(&mut self, rows: usize) -> bool {
        self.runs.iter_mut().for_each(|runs| runs.start(rows));
        self.runs.as_ref().is_some_and(|runs| !runs.is_last)
    }

    /// Passes every remaining row to `consume`. Returns `Pending` if the slice runs out first.
    pub fn drain(
        &mut self,
        context: &ExecContext<'_>,
        mut consume: impl FnMut(Row) -> SqlResult<()>,
    ) -> Poll<SqlResult<()>> {
        while ready!(self.consume_batch(context, &mut consume))? {}
        Poll::Ready(Ok(()))
    }

    /// Passes up to one batch of rows to `consume`. Returns false at the end of the input.
    pub fn consume_batch(
        &mut self,
        context: &ExecContext<'_>,
        mut consume: impl FnMut(Row) -> SqlResult<()>,
    ) -> Poll<SqlResult<bool>> {
        if self.pending.len() == 0 {
            match ready!(self.operator.next(context))? {
                Some(batch) => self.pending = batch.into_iter(),
                None => {
                    self.runs.iter_mut().for_each(|runs| runs.is_last = true);
                    return Poll::Ready(Ok(false));
                }
            }
        } else if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        while let Some(row) = self.pending.as_slice().first() {
            if let Some(runs) = &mut self.runs
                && !runs.admit(row)?
            {
                return Poll::Ready(Ok(false));
            }
            self.pending.next().map_or(Ok(()), &mut consume)?;
            if context.slice.check_steps() {
                break;
            }
        }
        Poll::Ready(Ok(true))
    }
}
