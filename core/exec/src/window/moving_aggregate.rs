//! An aggregate over frames that move.
//!
//! From one row to the next a frame often only grows, or moves on: then the rows that come are added, and those that
//! go are taken out where the aggregate allows it. Else the frame is aggregated anew.

use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::aggregate::{Accumulator, Aggregate};
use basalt_plan::window::WindowCall;
use basalt_types::{Datum, SqlType};

use super::frame::FrameRows;
use crate::ExecContext;
use crate::operator::{Row, evaluated};

pub struct Running {
    aggregate: &'static Aggregate,
    accumulator: Accumulator,
    /// Of the accumulator, as counted.
    bytes: usize,
    frame: FrameRows,
    /// How many rows of the frame were looked at.
    taken: usize,
    /// The value of the frame, once it was asked for.
    value: Option<Datum>,
}

impl Running {
    pub fn new(aggregate: &'static Aggregate, frame: &FrameRows) -> Running {
        Running {
            aggregate,
            accumulator: Accumulator::new(aggregate),
            bytes: 0,
            frame: frame.clone(),
            taken: 0,
            value: None,
        }
    }

    /// The value over the rows of a frame.
    pub fn value(
        &mut self,
        call: &WindowCall,
        frame: FrameRows,
        rows: &[Row],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Datum>> {
        if frame != self.frame {
            self.value = None;
            if !ready!(self.follow(call, &frame, rows, context))? {
                context.memory.give(self.bytes);
                *self = Running::new(self.aggregate, &frame);
            }
        }
        while let Some(row) = self.frame.nth(self.taken) {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            if let Some(args) = arguments(call, &rows[row], context)? {
                self.accumulator.add(&args)?;
                let bytes = self.accumulator.memory_bytes();
                if bytes > self.bytes {
                    context.memory.take(bytes - self.bytes)?;
                    self.bytes = bytes;
                }
            }
            self.taken += 1;
            context.slice.look_at(1);
        }
        let value = match self.value.take() {
            Some(value) => value,
            None => self.accumulator.clone().finish()?,
        };
        self.value = Some(value.clone());
        Poll::Ready(Ok(value))
    }

    /// Goes on to another frame, if what was taken so far is of use there.
    fn follow(
        &mut self,
        call: &WindowCall,
        frame: &FrameRows,
        rows: &[Row],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<bool>> {
        let (Some(mut old), Some(new)) = (self.frame.whole(), frame.whole()) else {
            return Poll::Ready(Ok(false));
        };
        let end = old.start + self.taken;
        let is_useful = new.start >= old.start && new.end >= end;
        let gone = new.start.saturating_sub(old.start);
        if !is_useful || gone > self.taken / 2 || (gone > 0 && !can_remove(call)) {
            return Poll::Ready(Ok(false));
        }
        while old.start < new.start {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            if let Some(args) = arguments(call, &rows[old.start], context)?
                && !self.accumulator.remove(&args)?
            {
                return Poll::Ready(Ok(false));
            }
            old.start += 1;
            self.taken -= 1;
            self.frame = FrameRows::of(old.clone());
            context.slice.look_at(1);
        }
        self.frame = frame.clone();
        Poll::Ready(Ok(true))
    }
}

/// Whether the arguments of a row are the same when it goes as when it came, and a sum without it has the scale that
/// it would have had.
fn can_remove(call: &WindowCall) -> bool {
    call.args.iter().chain(&call.filter).all(|expr| match expr {
        Expr::Column { ty: SqlType::Numeric, typmod, .. } => *typmod >= 0,
        Expr::Column { .. } | Expr::Constant { .. } => true,
        _ => false,
    })
}

/// The arguments of a call at a row; `None` where its filter leaves the row out.
fn arguments(call: &WindowCall, row: &Row, context: &ExecContext<'_>) -> SqlResult<Option<Row>> {
    if let Some(filter) = &call.filter
        && !filter.eval_condition(row, &context.eval)?
    {
        return Ok(None);
    }
    evaluated(call.args.iter(), row, context).map(Some)
}
