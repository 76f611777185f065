//! Incremental evaluation of an aggregate over a moving window frame.
//!
//! From one row to the next, a frame usually grows or slides forward. Rows that enter the frame are
//! added to the accumulator, and rows that leave it are removed if the aggregate supports that.
//! Otherwise the frame is aggregated from scratch.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Entry;
use basalt_expr::Expr;
use basalt_expr::{Accumulator, Aggregate};
use basalt_plan::window::WindowCall;
use basalt_types::{Datum, SqlType};

use super::frame::FrameRows;
use crate::ExecContext;
use crate::operator::{Row, eval_exprs};

/// The accumulator of a window aggregate, with the frame that it currently covers.
pub struct MovingAggregate {
    aggregate: Entry<Aggregate>,
    accumulator: Accumulator,
    /// The bytes reserved for the accumulator.
    bytes: usize,
    frame: FrameRows,
    /// The number of leading rows of the frame that have been processed.
    processed: usize,
    /// The cached result for the current frame.
    value: Option<Datum>,
}

impl MovingAggregate {
    pub fn new(aggregate: &Entry<Aggregate>, frame: &FrameRows) -> MovingAggregate {
        MovingAggregate {
            aggregate: aggregate.clone(),
            accumulator: Accumulator::new(aggregate),
            bytes: 0,
            frame: frame.clone(),
            processed: 0,
            value: None,
        }
    }

    /// Returns the value of the window aggregate `call` over `frame`, which selects from the
    /// partition's `rows`. The previous frame's state is reused where possible. Returns `Pending`
    /// if the time slice runs out.
    pub fn value(
        &mut self,
        call: &WindowCall,
        frame: FrameRows,
        rows: &[Row],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Datum>> {
        if frame != self.frame {
            self.value = None;
            if !ready!(self.slide_to(call, &frame, rows, context))? {
                context.memory.release(self.bytes);
                *self = MovingAggregate::new(&self.aggregate, &frame);
            }
        }
        while let Some(row) = self.frame.nth(self.processed) {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if let Some(args) = arguments(call, &rows[row], context)? {
                self.accumulator.add(&args)?;
                let bytes = self.accumulator.memory_bytes();
                if bytes > self.bytes {
                    context.memory.reserve(bytes - self.bytes)?;
                    self.bytes = bytes;
                }
            }
            self.processed += 1;
            context.slice.charge_rows(1);
        }
        let value = match self.value.take() {
            Some(value) => value,
            None => self.accumulator.clone().finish()?,
        };
        self.value = Some(value.clone());
        Poll::Ready(Ok(value))
    }

    /// Advances the aggregate to the start of the new `frame` by removing the partition `rows` that
    /// have left the frame from its accumulator. Returns false if the caller must recompute the
    /// aggregate instead, because the state cannot be reused or recomputing is cheaper.
    fn slide_to(
        &mut self,
        call: &WindowCall,
        frame: &FrameRows,
        rows: &[Row],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        let (Some(mut old), Some(new)) = (self.frame.contiguous(), frame.contiguous()) else {
            return Poll::Ready(Ok(false));
        };
        let end = old.start + self.processed;
        let is_reusable = new.start >= old.start && new.end >= end;
        let removed = new.start.saturating_sub(old.start);
        if !is_reusable || removed > self.processed / 2 || (removed > 0 && !can_remove(call)) {
            return Poll::Ready(Ok(false));
        }
        while old.start < new.start {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            if let Some(args) = arguments(call, &rows[old.start], context)?
                && !self.accumulator.remove(&args)?
            {
                return Poll::Ready(Ok(false));
            }
            old.start += 1;
            self.processed -= 1;
            self.frame = FrameRows::from_range(old.clone());
            context.slice.charge_rows(1);
        }
        self.frame = frame.clone();
        Poll::Ready(Ok(true))
    }
}

/// Returns whether rows can be removed from the accumulator exactly. The arguments must evaluate to
/// the same values again, and numerics must have a fixed scale so that the scale of a sum is
/// unaffected.
fn can_remove(call: &WindowCall) -> bool {
    call.args.iter().chain(&call.filter).all(|expr| match expr {
        Expr::Column { ty: SqlType::Numeric, typmod, .. } => *typmod >= 0,
        Expr::Column { .. } | Expr::Constant { .. } => true,
        _ => false,
    })
}

/// Evaluates the call's arguments for a row. Returns `None` if its FILTER clause rejects the row.
fn arguments(call: &WindowCall, row: &Row, context: &ExecContext<'_>) -> SqlResult<Option<Row>> {
    if let Some(filter) = &call.filter
        && !filter.eval_condition(row, &context.eval)?
    {
        return Ok(None);
    }
    eval_exprs(call.args.iter(), row, context).map(Some)
}
