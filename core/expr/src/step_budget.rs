//! The step budget, which bounds the uninterruptible work of expression evaluation.
//!
//! While an instance evaluates an expression, it cannot serve clients, peers or cancel requests. A
//! value can be 16 MiB and a pattern can have thousands of states, so a single call that costs text
//! × pattern could run for hours. Expensive operations therefore charge steps of a few nanoseconds
//! each, and fail once the budget is exhausted.
//!
//! | operation | steps |
//! |---|---|
//! | function call or cast | the bytes of its values; for `numeric`, the square of the length in words |
//! | `~` | the NFA states visited, plus the size of the compiled pattern |
//! | `LIKE` | the characters compared in segments with `_` (literal segments take linear time) |
//! | `ANY`, `ALL`, a long `IN` list or `OR` | [`COMPARISON_STEPS`] per element |
//!
//! The budget bounds one row, the unit that cannot be interrupted. The executor ends its time slice
//! after an expensive row, so a thousand rows of a million steps each succeed.

use std::cell::Cell;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_types::{Datum, Numeric};

/// The default step budget, which corresponds to well under a second. Exceeding it fails with
/// 54000.
pub const STEPS_MAX: u64 = 200_000_000;

/// The length up to which a sequential search of a list or array is cheap.
pub const SHORT_LIST_MAX: usize = 16;
/// The steps to charge for comparing a value with one element of a list.
pub const COMPARISON_STEPS: u64 = 8;

/// A counter of evaluation steps with a limit.
#[derive(Debug)]
pub struct StepBudget {
    spent: Cell<u64>,
    limit: u64,
}

impl Default for StepBudget {
    fn default() -> StepBudget {
        StepBudget::new(STEPS_MAX)
    }
}

impl StepBudget {
    #[inline]
    pub fn new(limit: u64) -> StepBudget {
        StepBudget { spent: Cell::new(0), limit }
    }

    /// Charges `steps`, before or after the work is done. Fails with 54000 if the total exceeds the
    /// limit.
    #[inline]
    pub fn charge(&self, steps: u64) -> SqlResult<()> {
        let spent = self.spent.get().saturating_add(steps);
        self.spent.set(spent);
        if spent > self.limit {
            let message = "expression evaluation exceeded the step limit";
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Use shorter values or a simpler pattern."));
        }
        Ok(())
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

    #[inline]
    pub fn spent(&self) -> u64 {
        self.spent.get()
    }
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
