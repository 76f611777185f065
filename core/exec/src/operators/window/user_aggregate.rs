//! Evaluation of a user-defined aggregate over a window frame.
//!
//! While the frame only grows, each [step](basalt_plan::window::WindowKind::UserAggregate) passes
//! the added rows and the result of the previous step, so a running total takes linear time. Any
//! other frame is aggregated from scratch, as in PostgreSQL without an inverse transition function.

use std::task::Poll;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::window::WindowCall;
use basalt_types::Datum;

use super::frame::FrameRows;
use crate::ExecContext;
use crate::operator::Row;

/// The state of a user-defined window aggregate, with the frame that it currently covers.
#[derive(Default)]
pub struct UserAggregate {
    frame: Option<FrameRows>,
    /// The number of leading rows of the frame that are in `inputs` or in `last_step`.
    processed: usize,
    /// The inputs for the next step.
    inputs: Vec<Datum>,
    /// The result of the last step, or `None` if the next one starts from the initial state.
    last_step: Option<Datum>,
    /// The bytes reserved for `inputs` and `last_step`.
    bytes: usize,
}

impl UserAggregate {
    /// Returns the value of `call` over `frame`, which selects from the partition's `rows`. Returns
    /// `Pending` if the time slice runs out.
    pub fn value(
        &mut self,
        call: &WindowCall,
        frame: FrameRows,
        rows: &[Row],
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Datum>> {
        if !self.is_extended_by(&frame) {
            self.reset(context);
        }
        let frame = self.frame.insert(frame);
        while let Some(at) = frame.nth(self.processed) {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            let passes = |filter: &Expr| filter.eval_condition(&rows[at], &context.eval);
            if call.filter.as_ref().map_or(Ok(true), passes)? {
                let input = call.args[0].eval(&rows[at], &context.eval)?;
                context.memory.reserve(input.memory_bytes())?;
                self.bytes += input.memory_bytes();
                self.inputs.push(input);
            }
            self.processed += 1;
            context.slice.charge_rows(1);
        }
        if self.last_step.is_none() || !self.inputs.is_empty() {
            self.step(&call.args[1], context)?;
        }
        Poll::Ready(match &self.last_step {
            Some(Datum::Array(parts)) if !parts.is_empty() => Ok(parts[0].clone()),
            _ => Err(SqlError::internal("an aggregate step has no result")),
        })
    }

    /// Forgets the frame, and releases its memory.
    pub fn reset(&mut self, context: &ExecContext<'_>) {
        context.memory.release(std::mem::take(self).bytes);
    }

    /// Returns whether `frame` starts with all rows that have been processed.
    fn is_extended_by(&self, frame: &FrameRows) -> bool {
        let Some(own) = &self.frame else { return false };
        match (own.contiguous(), frame.contiguous()) {
            (Some(old), Some(new)) => new.start == old.start && new.len() >= self.processed,
            _ => own == frame,
        }
    }

    /// Passes the collected inputs to the aggregate, through a copy of the call `step`.
    fn step(&mut self, step: &Expr, context: &ExecContext<'_>) -> SqlResult<()> {
        let mut step = step.clone();
        let Expr::Call { args, .. } = &mut step else {
            return Err(SqlError::internal("an aggregate step is not a call"));
        };
        let inputs = Datum::Array(std::mem::take(&mut self.inputs).into());
        let values = [inputs, self.last_step.take().unwrap_or(Datum::Null)];
        for (arg, value) in args.iter_mut().zip(values) {
            *arg = Expr::constant(value, arg.ty());
        }
        let result = step.eval(&Row::new(), &context.eval)?;
        context.memory.release(std::mem::take(&mut self.bytes));
        context.memory.reserve(result.memory_bytes())?;
        self.bytes = result.memory_bytes();
        self.last_step = Some(result);
        Ok(())
    }
}
