//! A filter whose condition reads no column, so that it is evaluated once, before its input runs.
//! Partitions are pruned this way when the key is known only at run time.

use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::Physical;
use basalt_types::{Datum, KeyOrder};

use crate::ExecContext;
use crate::operator::{ExecNode, Operator, Row, open_with_limit};

pub struct GateExec<'p> {
    plan: &'p Physical,
    /// The condition, until it has been evaluated.
    condition: Option<&'p Expr>,
    is_limited: bool,
    expected: Option<usize>,
    /// The input, once the condition has held or a top-N sort has needed its order.
    input: Option<ExecNode<'p>>,
}

impl<'p> GateExec<'p> {
    /// Creates the filter. `is_limited` tells whether the consumer may stop early.
    pub fn new(plan: &'p Physical, condition: &'p Expr, is_limited: bool) -> GateExec<'p> {
        GateExec { plan, condition: Some(condition), is_limited, expected: None, input: None }
    }

    fn open_input(&mut self) -> &mut ExecNode<'p> {
        self.input.get_or_insert_with(|| open_with_limit(self.plan, self.is_limited))
    }
}

impl Operator for GateExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = Some(count);
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.open_input().push_top_n(columns, wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.input.iter_mut().for_each(|input| input.narrow_range(values, excludes_equal));
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if let Some(condition) = self.condition.take() {
            if condition.eval_condition(&NoRow, &context.eval)? {
                let (expected, input) = (self.expected, self.open_input());
                expected.into_iter().for_each(|count| input.expect_rows(count));
            } else {
                self.input = None;
            }
            if context.slice.check_steps() {
                return Poll::Pending;
            }
        }
        self.input.as_mut().map_or(Poll::Ready(Ok(None)), |input| input.next(context))
    }
}
