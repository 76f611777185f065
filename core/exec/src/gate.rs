//! A filter whose condition reads no column, so that it is evaluated once, before its input runs.
//! Partitions are pruned this way when the key is known only at run time.

use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::Physical;

use crate::ExecContext;
use crate::operator::{ExecNode, Operator, Row, open_with_limit};

pub struct GateExec<'p> {
    plan: &'p Physical,
    /// The condition, until it has been evaluated.
    condition: Option<&'p Expr>,
    is_limited: bool,
    expected: Option<usize>,
    /// The input, once the condition has held.
    input: Option<ExecNode<'p>>,
}

impl<'p> GateExec<'p> {
    /// Creates the filter. `is_limited` tells whether the consumer may stop early.
    pub fn new(plan: &'p Physical, condition: &'p Expr, is_limited: bool) -> GateExec<'p> {
        GateExec { plan, condition: Some(condition), is_limited, expected: None, input: None }
    }
}

impl Operator for GateExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = Some(count);
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if let Some(condition) = self.condition.take() {
            if condition.eval_condition(&NoRow, &context.eval)? {
                let input = self.input.insert(open_with_limit(self.plan, self.is_limited));
                self.expected.into_iter().for_each(|count| input.expect_rows(count));
            }
            if context.slice.check_steps() {
                return Poll::Pending;
            }
        }
        self.input.as_mut().map_or(Poll::Ready(Ok(None)), |input| input.next(context))
    }
}
