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
use super::reader::GatheredRows;

/// The operator that returns the rows of a query fragment executed on all replica sets.
pub struct Gathering<'p> {
    plan: &'p Gather,
    /// The serialized fragment with its parameters resolved, or `None` before the first call.
    part: Option<Bytes>,
    rows: Option<GatheredRows>,
}

impl<'p> Gathering<'p> {
    pub fn new(plan: &'p Gather) -> Gathering<'p> {
        Gathering { plan, part: None, rows: None }
    }
}

impl Operator for Gathering<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        let rows = match &mut self.rows {
            Some(rows) => rows,
            None => {
                let part = match &self.part {
                    Some(part) => part,
                    None => {
                        let mut part = self.plan.part.clone();
                        part.close(|expr| close(expr, context))?;
                        self.part.insert(part.to_bytes())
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
        context.slice.look_at(batch.len());
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}

/// Returns a copy of `filter` that another instance can evaluate without parameters or session
/// state, or `None` if that is impossible.
pub fn closed(filter: &Expr, context: &ExecContext<'_>) -> Option<Expr> {
    let mut filter = filter.clone();
    close(&mut filter, context).ok()?;
    let mut is_closed = true;
    filter.walk(&mut |part| is_closed &= !part.depends_on_session());
    is_closed.then_some(filter)
}

/// Replaces row-independent subexpressions that depend on parameters, the session or the time with
/// their values.
///
/// # Errors
/// The first error from evaluating such a subexpression.
pub(super) fn close(expr: &mut Expr, context: &ExecContext<'_>) -> SqlResult<()> {
    let mut failed = None;
    expr.rewrite(&mut |part| {
        let is_known = part.children().iter().all(|child| child.as_constant().is_some());
        if is_known && part.depends_on_session() && !part.is_volatile_call() {
            match part.eval(&NoRow, &context.eval) {
                Ok(value) => *part = Expr::constant(value, part.ty()),
                Err(error) => drop(failed.get_or_insert(error)),
            }
        }
    });
    failed.map_or(Ok(()), Err)
}
