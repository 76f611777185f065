//! Execution of the subqueries in `RETURNING` and `ON CONFLICT DO UPDATE`, which run between the
//! writes of two rows.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::EvalContext;
use basalt_plan::RowQuery;
use basalt_types::Datum;

use crate::ExecContext;
use crate::open::open;
use crate::operator::{ExecNode, Row};
use crate::operators::subplan::bind_arguments;

/// One execution of a [`RowQuery`].
pub struct RowQueryExec<'p> {
    operator: ExecNode<'p>,
    /// The statement's parameters, with the correlated ones set from the row.
    params: Vec<Datum>,
    reserved_bytes: usize,
}

impl<'p> RowQueryExec<'p> {
    pub fn new(query: &'p RowQuery, row: &Row, context: &ExecContext<'_>) -> SqlResult<Self> {
        let params = bind_arguments(&query.arguments, row, context)?;
        Ok(RowQueryExec { operator: open(&query.plan), params, reserved_bytes: 0 })
    }

    /// Returns the query's row, `None` if it has none, or `Pending` if the slice runs out first.
    pub fn poll_row(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Row>>> {
        let RowQueryExec { operator, params, reserved_bytes } = self;
        let eval = EvalContext { params, ..context.eval };
        let inner = ExecContext { eval, ..*context };
        let batch = ready!(context.memory.track(reserved_bytes, || operator.next(&inner)))?;
        context.memory.release(std::mem::take(reserved_bytes));
        Poll::Ready(Ok(batch.and_then(|mut rows| rows.pop())))
    }
}
