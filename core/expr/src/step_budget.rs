//! The step budget, which bounds the work that expression evaluation does in one turn.
//!
//! While an instance evaluates an expression, it cannot serve clients, peers or cancel requests. A
//! value can be 16 MiB and a pattern can have thousands of states, so a single call that costs text
//! × pattern could run for hours. Expensive operations therefore charge steps of about two
//! nanoseconds each. When a statement has used a turn's steps, it yields on its fiber, where it can
//! be canceled. Evaluation that has no fiber fails instead.
//!
//! | operation | steps |
//! |---|---|
//! | function call or cast | the bytes of its values; for `numeric`, the square of the length in words |
//! | a loop inside a call | its cost, which it [charges](basalt_fiber::preemption) as it goes |
//! | `~` | the NFA states visited, plus the size of the compiled pattern |
//! | `LIKE` | the characters compared in segments with `_` (literal segments take linear time) |
//! | `ANY`, `ALL`, a long `IN` list or `OR` | [`COMPARISON_STEPS`] per element |

use std::cell::Cell;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_fiber::preemption;
use basalt_types::{Datum, Numeric};

/// The most steps that may be taken without yielding, which corresponds to well under a second.
/// Exceeding it fails with 54000.
pub const STEPS_MAX: u64 = 200_000_000;

/// The length up to which a sequential search of a list or array is cheap.
pub const SHORT_LIST_MAX: usize = 16;
/// The steps to charge for comparing a value with one element of a list.
pub const COMPARISON_STEPS: u64 = 8;
/// The size of a call's arguments, in bytes, from which the loops inside it are tracked.
pub const TRACKED_BYTES_MIN: u64 = 128;

/// The consequence of exceeding the limit of a [`StepBudget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overrun {
    Fail,
    /// Evaluation fails, and the caller repeats it in a way that can yield.
    Abandon,
    Yield,
}

/// A counter of the evaluation steps in the current turn, with a limit.
#[derive(Debug)]
pub struct StepBudget {
    spent: Cell<u64>,
    /// The steps of the running call whose work stays in memory.
    retained: Cell<u64>,
    limit: u64,
    overrun: Overrun,
}

impl Default for StepBudget {
    fn default() -> StepBudget {
        StepBudget::new(STEPS_MAX)
    }
}

impl StepBudget {
    /// Creates a budget for evaluation that cannot yield, and fails after `limit` steps. The loops
    /// inside calls do not count, so that a linear amount of work on a large value succeeds.
    #[inline]
    pub fn new(limit: u64) -> StepBudget {
        StepBudget { spent: Cell::new(0), retained: Cell::new(0), limit, overrun: Overrun::Fail }
    }

    /// Creates a budget for an attempt that fails after `limit` steps of any kind, and that the
    /// caller then repeats with a [yielding](StepBudget::yielding) budget.
    #[inline]
    pub fn for_one_turn(limit: u64) -> StepBudget {
        StepBudget { overrun: Overrun::Abandon, ..StepBudget::new(limit) }
    }

    /// Creates a budget that yields after every `limit` steps. Where the fiber's
    /// [scheduler](preemption::Scheduler) cannot suspend it, [`STEPS_MAX`] applies. A scheduler
    /// must stop the computation with a [`SqlError`].
    #[inline]
    pub fn yielding(limit: u64) -> StepBudget {
        StepBudget { overrun: Overrun::Yield, ..StepBudget::new(limit) }
    }

    /// Charges `steps`, before or after the work is done, and yields if the turn is used up.
    ///
    /// # Errors
    /// `54000` if the budget is exhausted and cannot yield, or if `steps` alone exceed
    /// [`STEPS_MAX`]. The scheduler's error, as after a cancel request. Later charges fail too.
    #[inline]
    pub fn charge(&self, steps: u64) -> SqlResult<()> {
        self.record(steps);
        if self.is_exceeded() { self.end_turn(steps) } else { Ok(()) }
    }

    /// Charges `steps` that each allocate about a byte until the end of the call. A yield does not
    /// free that memory, so these steps fail beyond [`STEPS_MAX`] per call.
    pub fn charge_retained(&self, steps: u64) -> SqlResult<()> {
        self.retained.set(self.retained.get().saturating_add(steps));
        if self.retained.get() > STEPS_MAX { Err(limit_exceeded()) } else { self.charge(steps) }
    }

    /// Counts `steps` without yielding or failing.
    #[inline]
    pub fn record(&self, steps: u64) {
        self.spent.set(self.spent.get().saturating_add(steps));
    }

    #[cold]
    fn end_turn(&self, steps: u64) -> SqlResult<()> {
        if self.overrun == Overrun::Yield && steps <= STEPS_MAX {
            let stopped = |reason: preemption::StopReason| {
                *reason.downcast::<SqlError>().expect("a scheduler fails with an SQL error")
            };
            if preemption::yield_turn(self.spent()).map_err(stopped)? {
                self.spent.set(0);
            }
            if self.spent() <= STEPS_MAX {
                return Ok(());
            }
        }
        Err(limit_exceeded())
    }

    /// Runs the pure computation `work`, and charges the steps of its
    /// [preemption points](preemption::charge) to this budget.
    ///
    /// # Errors
    /// As [`StepBudget::charge`], in preference to an error of `work`.
    #[inline(never)]
    pub fn track<T>(&self, work: impl FnOnce() -> SqlResult<T>) -> SqlResult<T> {
        self.retained.set(0);
        match self.overrun {
            Overrun::Fail => work(),
            Overrun::Yield if !preemption::has_scheduler() => work(),
            _ => preemption::metered(|steps| self.charge(steps), work)?,
        }
    }

    /// Returns whether more steps than the limit have been charged since the last yield.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.spent.get() > self.limit
    }

    /// Charges a sequential search of `length` elements. A short list is part of the cost of its row.
    #[inline]
    pub fn charge_list(&self, length: usize) -> SqlResult<()> {
        if length <= SHORT_LIST_MAX {
            Ok(())
        } else {
            self.charge(length as u64 * COMPARISON_STEPS)
        }
    }

    /// Returns the steps that have been charged since the last yield.
    #[inline]
    pub fn spent(&self) -> u64 {
        self.spent.get()
    }
}

fn limit_exceeded() -> SqlError {
    SqlError::new(SqlState::ProgramLimitExceeded, "expression evaluation exceeded the step limit")
        .with_hint("Use shorter values or a simpler pattern.")
}

/// Returns the steps to charge for reading or producing `value`.
#[inline]
pub fn value_steps(value: &Datum) -> u64 {
    match value {
        Datum::Numeric(Numeric::Large(number)) => {
            let words = number.as_bigint_and_scale().0.bits() / 64;
            // Multiplication and division are quadratic in the length, but each step is cheap.
            words * words / 4
        }
        other => other.data_bytes() as u64,
    }
}

/// Fails with 54000 if `value` exceeds the maximum value size, so that further operations cannot
/// keep growing it, and with 54001 if it is a row that is nested too deeply.
#[inline]
pub fn check_size(value: &Datum) -> SqlResult<()> {
    if let Datum::Record(record) = value {
        record.check_depth()?;
    }
    if value.data_bytes() > limits::VALUE_BYTES_MAX {
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, "requested length too large"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_itself_is_allowed() {
        let budget = StepBudget::new(10);
        budget.charge(10).unwrap();
        let error = budget.charge(1).unwrap_err();
        assert_eq!(error.state.code(), "54000");
        assert_eq!(error.message, "expression evaluation exceeded the step limit");
    }

    #[test]
    fn yielding_lifts_the_limit_on_time_but_not_on_memory() {
        let budget = StepBudget::yielding(100);
        preemption::with_scheduler(&|_| Ok(true), || {
            (0..3).for_each(|_| budget.charge(STEPS_MAX).unwrap());
            assert!(budget.charge(STEPS_MAX + 1).is_err(), "one step cannot be interrupted");
            budget.charge_retained(STEPS_MAX).unwrap();
            assert!(budget.charge_retained(1).is_err());
            budget.track(|| budget.charge_retained(1)).unwrap();
        });
    }

    #[test]
    fn values_are_charged_by_size() {
        let array = Datum::Array([Datum::text("ab"), Datum::Null].into());
        for (value, steps) in [
            (Datum::Null, 0),
            (Datum::Int8(7), 0),
            (Datum::text("äb"), 3),
            (array, 4),
            (Datum::Numeric(Numeric::parse("12.5").unwrap()), 0),
            (Datum::Numeric(Numeric::parse(&"9".repeat(10_000)).unwrap()), 67_340),
        ] {
            assert_eq!(value_steps(&value), steps, "{value:?}");
        }
        check_size(&Datum::text("x".repeat(limits::VALUE_BYTES_MAX))).unwrap();
        let error = check_size(&Datum::text("x".repeat(limits::VALUE_BYTES_MAX + 1))).unwrap_err();
        assert_eq!(error.state.code(), "54000");
    }
}
