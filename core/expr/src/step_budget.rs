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
//! | a comparison of large values, or the copy of one from a stored row | half of the bytes |
//!
//! At a yield, the memory of the evaluation is reserved in its session's budget. It consists of the
//! [large values](crate::held_values) in use and of the working memory of the running call.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::fmt;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_fiber::preemption::{self, Reservation, Usage};
use basalt_types::{Datum, Numeric};

use crate::held_values::{HeldValues, is_large};

/// The most steps that may be taken without yielding, which corresponds to well under a second.
/// Exceeding it fails with 54000.
pub const STEPS_MAX: u64 = 200_000_000;

/// The length up to which a sequential search of a list or array is cheap.
pub const SHORT_LIST_MAX: usize = 16;
/// The steps to charge for comparing a value with one element of a list.
pub const COMPARISON_STEPS: u64 = 8;
/// The size of a call's arguments, in bytes, from which the loops inside it are tracked.
pub const TRACKED_BYTES_MIN: u64 = 128;
/// The working memory of a call, in bytes, above which it is released as soon as the call ends.
const RELEASED_BYTES_MIN: u64 = 64 << 10;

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
    /// The working memory of the running call, in bytes.
    retained: Cell<u64>,
    /// The state of an evaluation that has yielded or has computed a large value.
    memory: OnceCell<Box<RefCell<HeldMemory>>>,
    limit: Cell<u64>,
    overrun: Overrun,
}

#[derive(Default)]
struct HeldMemory {
    values: HeldValues,
    /// The reservation of the last yield, which also covers later waits of other kinds.
    reservation: Option<Reservation>,
}

impl fmt::Debug for HeldMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldMemory").finish_non_exhaustive()
    }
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
        let (spent, retained, memory) = Default::default();
        StepBudget { spent, retained, memory, limit: Cell::new(limit), overrun: Overrun::Fail }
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
    /// [`STEPS_MAX`]. The scheduler's error, as after a cancel request or for lack of memory.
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

    /// Charges for `value`, which an operation has returned, and accounts for its memory while
    /// it is in use. Fails as [`StepBudget::charge`] does.
    #[inline(always)]
    pub fn charge_result(&self, value: &Datum) -> SqlResult<()> {
        let steps = value_steps(value);
        // An element of an array counts as one step, but takes many bytes.
        if steps >= TRACKED_BYTES_MIN && is_large(value) {
            self.hold(value, steps)
        } else {
            self.charge(steps)
        }
    }

    /// Like [`StepBudget::charge_result`], but free for a `value` that is small or is not new.
    #[inline]
    pub fn charge_copy(&self, value: &Datum) -> SqlResult<()> {
        if is_large(value) { self.hold(value, 0) } else { Ok(()) }
    }

    /// Charges at least `steps` for a large `value`.
    #[cold]
    fn hold(&self, value: &Datum, steps: u64) -> SqlResult<()> {
        if self.overrun == Overrun::Fail || value.is_shared() {
            return self.charge(steps);
        }
        let bytes = value.memory_bytes();
        if self.overrun == Overrun::Yield {
            self.memory().values.add(value, bytes);
        }
        self.charge(steps.max(bytes as u64 / 2))
    }

    fn memory(&self) -> RefMut<'_, HeldMemory> {
        self.memory.get_or_init(Box::default).borrow_mut()
    }

    /// Counts `steps` without yielding or failing.
    #[inline]
    pub fn record(&self, steps: u64) {
        self.spent.set(self.spent.get().saturating_add(steps));
    }

    #[cold]
    fn end_turn(&self, steps: u64) -> SqlResult<()> {
        if self.overrun == Overrun::Yield && steps <= STEPS_MAX {
            self.suspend(false)?;
            if self.spent() <= STEPS_MAX {
                return Ok(());
            }
        }
        Err(limit_exceeded())
    }

    /// Lets other tasks run, and returns whether the fiber's scheduler could do so. With
    /// `is_blocked`, also waits until the task is woken.
    ///
    /// # Errors
    /// The scheduler's error. A budget that does not yield fails with `54000`, and is then
    /// exceeded.
    #[cold]
    pub fn suspend(&self, is_blocked: bool) -> SqlResult<bool> {
        if self.overrun != Overrun::Yield {
            self.limit.set(0);
            self.record(1);
            return Err(limit_exceeded());
        }
        let stopped = |reason: preemption::StopReason| {
            *reason.downcast::<SqlError>().expect("a scheduler fails with an SQL error")
        };
        self.memory().reservation = None;
        let bytes = self.memory().values.used_bytes() + self.retained.get() as usize;
        let usage = Usage { steps: self.spent(), bytes, is_blocked };
        let Some(reservation) = preemption::yield_turn(usage).map_err(stopped)? else {
            return Ok(false);
        };
        self.memory().reservation = Some(reservation);
        self.spent.set(0);
        Ok(true)
    }

    /// Runs the pure computation `work`, and charges the steps of its
    /// [preemption points](preemption::charge) to this budget.
    ///
    /// # Errors
    /// As [`StepBudget::charge`], in preference to an error of `work`.
    pub fn track<T>(&self, work: impl FnOnce() -> SqlResult<T>) -> SqlResult<T> {
        self.track_call(0, work)
    }

    /// Like [`StepBudget::track`], for a call whose arguments have `input_bytes`. It is assumed to
    /// build a result of that size, and must [report](preemption::retain) any further memory.
    #[inline(never)]
    pub fn track_call<T>(
        &self,
        input_bytes: u64,
        work: impl FnOnce() -> SqlResult<T>,
    ) -> SqlResult<T> {
        self.retained.set(input_bytes.min(limits::VALUE_BYTES_MAX as u64));
        let meter = |Usage { steps, bytes, .. }| {
            self.retained.set(self.retained.get() + bytes as u64);
            self.charge(steps)
        };
        let output = match self.overrun {
            Overrun::Fail => work(),
            Overrun::Yield if !preemption::has_scheduler() => work(),
            _ => preemption::metered(meter, work).flatten(),
        };
        if self.retained.take() > RELEASED_BYTES_MIN && self.memory.get().is_some() {
            self.release_working_memory();
        }
        output
    }

    #[cold]
    fn release_working_memory(&self) {
        let HeldMemory { values, reservation } = &mut *self.memory();
        if let Some(shrink_to) = reservation {
            shrink_to(values.used_bytes());
        }
    }

    /// Returns whether more steps than the limit have been charged since the last yield.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.spent.get() > self.limit.get()
    }

    /// Charges a sequential search of `length` elements. A short list is part of the cost of its
    /// row.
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
        preemption::with_scheduler(&|_| Ok(Some(Box::new(drop))), || {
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
