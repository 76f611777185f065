//! A filter whose condition reads no column, so that it is evaluated once, before its input runs.
//! Partitions are pruned this way when the key is known only at run time.

use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::Physical;
use basalt_plan::logical::SortKey;

use crate::ExecContext;
use crate::open::open_with_limit;
use crate::operator::{ExecNode, Operator, Row};

pub struct GateExec<'p> {
    plan: &'p Physical,
    /// The condition, until it has been evaluated.
    condition: Option<&'p Expr>,
    is_limited: bool,
    expected: Option<usize>,
    /// The number of rows after which the consumer will probably stop, if it has said so.
    probable: Option<usize>,
    order: Vec<SortKey>,
    /// The input, once the condition has held.
    input: Option<ExecNode<'p>>,
}

impl<'p> GateExec<'p> {
    /// Creates the filter. `is_limited` tells whether the consumer may stop early.
    pub fn new(plan: &'p Physical, condition: &'p Expr, is_limited: bool) -> GateExec<'p> {
        GateExec {
            plan,
            condition: Some(condition),
            is_limited,
            expected: None,
            probable: None,
            order: Vec::new(),
            input: None,
        }
    }

    fn open_input(&mut self) {
        let input = self.input.insert(open_with_limit(self.plan, self.is_limited));
        if !self.order.is_empty() {
            input.require_order(&self.order);
        }
        self.expected.into_iter().for_each(|count| input.expect_rows(count));
        self.probable.into_iter().for_each(|count| input.start_small(count));
    }
}

impl Operator for GateExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = Some(count);
        if let Some(input) = &mut self.input {
            input.expect_rows(count);
        }
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.order = order.to_vec();
    }

    fn start_small(&mut self, count: usize) {
        self.probable = Some(count);
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if let Some(condition) = self.condition.take() {
            if condition.eval_condition(&NoRow, &context.eval)? {
                self.open_input();
            }
            if context.slice.check_steps() {
                return Poll::Pending;
            }
        }
        self.input.as_mut().map_or(Poll::Ready(Ok(None)), |input| input.next(context))
    }
}
