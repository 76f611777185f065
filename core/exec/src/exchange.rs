//! The Gather exchange operator, and the preparation of expressions for evaluation on other
//! instances.

use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::physical::Gather;

use super::ExecContext;
use super::operator::{ExecNode, Operator, Row, open};
use crate::storage_reader::GatheredRows;

/// The operator that returns the rows of a query fragment executed on all replica sets.
pub struct GatherExec<'p> {
    plan: &'p Gather,
    /// The source of the rows, or `None` before the first call.
    source: Option<GatherSource<'p>>,
}

enum GatherSource<'p> {
    Results(GatheredRows),
    /// The fragment, running over the tables' rows because its results were too large.
    Fallback(ExecNode<'p>),
}

impl<'p> GatherExec<'p> {
    pub fn new(plan: &'p Gather) -> GatherExec<'p> {
        GatherExec { plan, source: None }
    }

    fn start(&self, context: &ExecContext<'_>) -> SqlResult<GatherSource<'p>> {
        let mut fragment = self.plan.fragment.clone();
        fragment.try_rewrite_exprs(|expr| inline_session_values(expr, context))?;
        Ok(match context.reader.gather(&fragment.to_bytes(), &self.plan.types)? {
            Some(rows) => GatherSource::Results(rows),
            None => GatherSource::Fallback(open(&self.plan.fallback)),
        })
    }
}

impl Operator for GatherExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let source = match self.source.take() {
            Some(source) => source,
            None => self.start(context)?,
        };
        let rows = match self.source.insert(source) {
            GatherSource::Results(rows) => rows,
            GatherSource::Fallback(operator) => return operator.next(context),
        };
        let rows = rows.by_ref().take(context.slice.batch_rows());
        let batch = rows.collect::<SqlResult<Vec<Row>>>()?;
        context.slice.charge_rows(batch.len());
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}

/// Returns a copy of `filter` that another instance can evaluate without parameters or session
/// state, or `None` if that is impossible.
pub fn portable_filter(filter: &Expr, context: &ExecContext<'_>) -> Option<Expr> {
    let mut filter = filter.clone();
    inline_session_values(&mut filter, context).ok()?;
    let mut is_portable = true;
    filter.walk(&mut |part| is_portable &= !part.depends_on_session());
    is_portable.then_some(filter)
}

/// Replaces row-independent subexpressions that depend on parameters, the session or the time with
/// their values.
///
/// # Errors
/// The first error from evaluating such a subexpression.
pub(super) fn inline_session_values(expr: &mut Expr, context: &ExecContext<'_>) -> SqlResult<()> {
    let mut failed = None;
    expr.rewrite(&mut |part| {
        let has_constant_args = part.children().iter().all(|child| child.as_constant().is_some());
        if has_constant_args && part.depends_on_session() && !part.is_volatile_call() {
            match part.eval(&NoRow, &context.eval) {
                Ok(value) => *part = Expr::constant(value, part.ty()),
                Err(error) => drop(failed.get_or_insert(error)),
            }
        }
    });
    failed.map_or(Ok(()), Err)
}
