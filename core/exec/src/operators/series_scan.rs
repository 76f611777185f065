//! The scan of `generate_series` in a `FROM` clause.

use std::task::Poll;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::logical::Series;
use basalt_types::datetime::{Interval, arithmetic};
use basalt_types::{Datum, SqlType};

use crate::ExecContext;
use crate::operator::{Operator, Row};

/// The operator for `generate_series`.
pub struct SeriesScanExec<'p> {
    plan: &'p Series,
    /// The next value, the stop value and the step. `None` before the first call, and `Some(None)`
    /// at the end.
    remaining: Option<Option<(i64, i64, SeriesStep)>>,
}

/// The increment of a series.
#[derive(Clone, Copy)]
enum SeriesStep {
    Number(i64),
    Interval(Interval),
}

impl SeriesStep {
    fn sign(self) -> i128 {
        match self {
            SeriesStep::Number(step) => i128::from(step.signum()),
            SeriesStep::Interval(step) => step.span().signum(),
        }
    }
}

impl<'p> SeriesScanExec<'p> {
    pub fn new(plan: &'p Series) -> SeriesScanExec<'p> {
        SeriesScanExec { plan, remaining: None }
    }

    fn start(&self, context: &ExecContext<'_>) -> SqlResult<Option<(i64, i64, SeriesStep)>> {
        let bound = |expr: &Expr| -> SqlResult<Option<SeriesStep>> {
            Ok(match expr.eval(&NoRow, &context.eval)? {
                Datum::Int2(v) => Some(SeriesStep::Number(i64::from(v))),
                Datum::Int4(v) => Some(SeriesStep::Number(i64::from(v))),
                Datum::Int8(v) | Datum::Timestamp(v) => Some(SeriesStep::Number(v)),
                Datum::Interval(v) => Some(SeriesStep::Interval(v)),
                _ => None,
            })
        };
        let bounds = (bound(&self.plan.start)?, bound(&self.plan.stop)?, bound(&self.plan.step)?);
        let (Some(SeriesStep::Number(start)), Some(SeriesStep::Number(stop)), Some(step)) = bounds
        else {
            return Ok(None);
        };
        if step.sign() == 0 {
            return Err(SqlError::new(
                SqlState::InvalidParameterValue,
                "step size cannot equal zero",
            ));
        }
        Ok(Some((start, stop, step)))
    }

    /// Returns the series value that follows `last` by one `step`, or `None` on integer overflow.
    fn after(
        &self,
        last: i64,
        step: SeriesStep,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<i64>> {
        match step {
            SeriesStep::Number(step) => Ok(last.checked_add(step)),
            SeriesStep::Interval(step) if self.plan.ty == SqlType::TimestampTz => {
                arithmetic::add_in_zone(last, step, context.eval.zone()).map(Some)
            }
            SeriesStep::Interval(step) => arithmetic::add(last, step).map(Some),
        }
    }
}

impl Operator for SeriesScanExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let mut left = match self.remaining {
            Some(left) => left,
            None => self.start(context)?,
        };
        let mut batch = Vec::new();
        while let Some((next, stop, step)) = left {
            let within = if step.sign() > 0 { next <= stop } else { next >= stop };
            if !within || batch.len() == context.slice.batch_rows() {
                left = left.filter(|_| within);
                break;
            }
            batch.push(vec![match self.plan.ty {
                SqlType::Int8 => Datum::Int8(next),
                SqlType::Int4 => Datum::Int4(next as i32),
                _ => Datum::Timestamp(next),
            }]);
            left = self.after(next, step, context)?.map(|next| (next, stop, step));
        }
        self.remaining = Some(left);
        context.slice.charge_rows(batch.len());
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}
