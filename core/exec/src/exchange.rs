//! The Gather exchange operator, and the preparation of expressions for evaluation on other
//! instances.

use std::task::Poll;

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::physical::Gather;
use bytes::Bytes;

use super::ExecContext;
use super::operator::{Operator, Row};
use crate::storage_reader::GatheredRows;

/// The operator that returns the rows of a query fragment executed on all replica sets.
pub struct GatherExec<'p> {
    plan: &'p Gather,
    /// The serialized fragment with its parameters resolved, or `None` before the first call.
    fragment: Option<Bytes>,
    rows: Option<GatheredRows>,
}

impl<'p> GatherExec<'p> {
    pub fn new(plan: &'p Gather) -> GatherExec<'p> {
        GatherExec { plan, fragment: None, rows: None }
    }
}

impl Operator for GatherExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let rows = match &mut self.rows {
            Some(rows) => rows,
            None => {
                let part = match &self.fragment {
                    Some(part) => part,
                    None => {
                        let mut part = self.plan.fragment.clone();
                        part.try_rewrite_exprs(|expr| inline_session_values(expr, context))?;
                        self.fragment.insert(part.to_bytes())
                    }
                };
                let Some(rows) = context.reader.gather(part, &self.plan.types)? else {
                    return Poll::Pending;
                };
                self.rows.insert(rows)
            }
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
