//! LATERAL: a right side that is run anew for each left row.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::{EvalContext, Expr};
use basalt_plan::logical::{JoinKind, MarkArgument};
use basalt_plan::physical::DependentJoin;
use basalt_types::{Datum, KeyOrder};

use super::ExecContext;
use super::operator::{BATCH_ROWS, HeldError, Opened, Operator, Row, open};

/// Joins each left row with the rows that the right side has for it.
pub struct Applying<'p> {
    plan: &'p DependentJoin,
    left: Opened<'p>,
    /// Left rows that are still to be joined.
    rest: std::vec::IntoIter<Row>,
    current: Option<Current<'p>>,
    /// Joined rows not yet given.
    ready: Vec<Row>,
    failed: HeldError,
}

/// The left row under way.
struct Current<'p> {
    row: Row,
    /// Parameters with its values.
    params: Vec<Datum>,
    right: Opened<'p>,
    found: bool,
    /// Bytes of memory that the right side keeps.
    kept: usize,
}

/// The leading sort columns that come from the left side of a join.
pub fn leading_left_columns(
    columns: &[(usize, KeyOrder)],
    left_width: usize,
) -> &[(usize, KeyOrder)] {
    let end = columns.iter().position(|(at, _)| *at >= left_width);
    &columns[..end.unwrap_or(columns.len())]
}

/// The parameters with the values that a row gives to some of them.
pub fn with_arguments(
    arguments: &[MarkArgument],
    row: &Row,
    context: &ExecContext<'_>,
) -> SqlResult<Vec<Datum>> {
    let mut params = context.eval.params.to_vec();
    for argument in arguments {
        let Expr::Param { index, .. } = argument.param else {
            return Err(SqlError::internal("an argument that is no parameter"));
        };
        params[index] = argument.value.eval(row, &context.eval)?;
    }
    Ok(params)
}

impl<'p> Applying<'p> {
    pub fn new(plan: &'p DependentJoin) -> Applying<'p> {
        let (left, rest) = (open(&plan.left), Vec::new().into_iter());
        let (ready, failed) = (Vec::new(), HeldError::default());
        Applying { plan, left, rest, current: None, ready, failed }
    }

    /// Begins with the next left row; false when there is none.
    fn begin(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        if self.rest.len() == 0 {
            match ready!(self.left.next(context))? {
                Some(batch) => self.rest = batch.into_iter(),
                None => return Poll::Ready(Ok(false)),
            }
        }
        let Some(row) = self.rest.next() else { return Poll::Ready(Ok(false)) };
        self.current = Some(Current {
            params: with_arguments(&self.plan.arguments, &row, context)?,
            row,
            right: open(&self.plan.right),
            found: false,
            kept: 0,
        });
        Poll::Ready(Ok(true))
    }

    /// Joins until a batch is ready, or there is no left row any more.
    fn join(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.ready.len() < BATCH_ROWS {
            // A LIMIT above may have enough: return these rows before fetching more left ones.
            let left_batch_is_done = self.rest.len() == 0 && !self.ready.is_empty();
            if self.current.is_none() && (left_batch_is_done || !ready!(self.begin(context))?) {
                break;
            }
            let Some(current) = &mut self.current else { break };
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            let eval = EvalContext { params: &current.params, ..context.eval };
            let within = ExecContext { eval, ..*context };
            let Current { right, kept, .. } = current;
            let batch = ready!(context.memory.measured(kept, || right.next(&within)))?;
            context.slice.look_at(1);
            if let Some(batch) = batch {
                for right in batch {
                    let row = [current.row.as_slice(), &right].concat();
                    let holds = match &self.plan.condition {
                        Some(condition) => condition.eval_condition(&row, &context.eval)?,
                        None => true,
                    };
                    if holds {
                        current.found = true;
                        if self.plan.kind.is_left_only() {
                            break;
                        }
                        self.ready.push(row);
                    }
                }
                if !current.found || !self.plan.kind.is_left_only() {
                    continue;
                }
            }
            context.memory.give(current.kept);
            let Some(Current { mut row, found, .. }) = self.current.take() else { break };
            match (self.plan.kind, found) {
                (JoinKind::Semi, true) | (JoinKind::Anti, false) => self.ready.push(row),
                (JoinKind::Left, false) => {
                    row.resize(row.len() + self.plan.right_width, Datum::Null);
                    self.ready.push(row);
                }
                _ => {}
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for Applying<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.failed.raise()?;
        if let Err(error) = ready!(self.join(context)) {
            self.failed.hold(error, self.ready.len())?;
        }
        let batch = std::mem::take(&mut self.ready);
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.left.push_top_n(leading_left_columns(columns, self.plan.left_width), wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.left.narrow_range(values, excludes_equal);
    }
}
