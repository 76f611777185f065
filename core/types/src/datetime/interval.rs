//! The `interval` type: months, days and microseconds, each with its own sign.
//!
//! The three fields are stored separately because the length of a month or a day varies. When a
//! conversion is unavoidable (comparison and fractional results), a month counts as 30 days and a
//! day as 24 hours. Fractions cascade from larger units to smaller ones. Only the `justify`
//! functions convert smaller units to larger ones.
//!
//! Arithmetic fails with 22008 if a field overflows.

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};

use super::{DAY_MICROS, SECOND_MICROS};

pub const MONTH_DAYS: i64 = 30;

/// An SQL `interval` value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Interval {
    pub months: i32,
    pub days: i32,
    pub micros: i64,
}

/// Returns the error (22008) for interval overflow.
pub fn interval_out_of_range() -> SqlError {
    SqlError::new(SqlState::DatetimeFieldOverflow, "interval out of range")
}

/// Rounds to six decimal places to remove floating-point error, like PostgreSQL's `TSROUND`.
fn round_to_micro(value: f64) -> f64 {
    (value * 1e6).round_ties_even() / 1e6
}

fn to_i32(value: f64) -> SqlResult<i32> {
    let in_range = (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&value);
    if in_range { Ok(value as i32) } else { Err(interval_out_of_range()) }
}

fn to_i64(value: f64) -> SqlResult<i64> {
    // 2^63 is the smallest double that does not fit in an `i64`.
    let limit = 9_223_372_036_854_775_808.0;
    if (-limit..limit).contains(&value) { Ok(value as i64) } else { Err(interval_out_of_range()) }
}

impl Interval {
    pub const fn new(months: i32, days: i32, micros: i64) -> Interval {
        Interval { months, days, micros }
    }

    /// Returns the total length in microseconds, assuming 30-day months and 24-hour days. SQL
    /// compares intervals by this value.
    pub fn span(self) -> i128 {
        let days = i128::from(self.months) * i128::from(MONTH_DAYS) + i128::from(self.days);
        days * i128::from(DAY_MICROS) + i128::from(self.micros)
    }

    /// Returns the interval whose total length is `span` microseconds, using as many 30-day months
    /// and then 24-hour days as possible.
    pub fn from_span(span: i128) -> Interval {
        let part = |span: i128, unit: i128, min: i64, max: i64| {
            (span / unit).clamp(i128::from(min), i128::from(max))
        };
        let (min, max) = (i64::from(i32::MIN), i64::from(i32::MAX));
        let day = i128::from(DAY_MICROS);
        let month = day * i128::from(MONTH_DAYS);
        let months = part(span, month, min, max);
        let days = part(span - months * month, day, min, max);
        let micros = part(span - months * month - days * day, 1, i64::MIN, i64::MAX);
        Interval::new(months as i32, days as i32, micros as i64)
    }

    /// Adds two intervals field by field. Errors: 22008 on overflow.
    pub fn plus(self, other: Interval) -> SqlResult<Interval> {
        let sum = || {
            Some(Interval {
                months: self.months.checked_add(other.months)?,
                days: self.days.checked_add(other.days)?,
                micros: self.micros.checked_add(other.micros)?,
            })
        };
        sum().ok_or_else(interval_out_of_range)
    }

    pub fn minus(self, other: Interval) -> SqlResult<Interval> {
        let difference = || {
            Some(Interval {
                months: self.months.checked_sub(other.months)?,
                days: self.days.checked_sub(other.days)?,
                micros: self.micros.checked_sub(other.micros)?,
            })
        };
        difference().ok_or_else(interval_out_of_range)
    }

    pub fn negate(self) -> SqlResult<Interval> {
        Interval::default().minus(self)
    }

    pub fn multiply(self, factor: f64) -> SqlResult<Interval> {
        let months = to_i32(f64::from(self.months) * factor)?;
        let days = to_i32(f64::from(self.days) * factor)?;
        let (month_fraction, day_fraction) = (
            f64::from(self.months) * factor - f64::from(months),
            f64::from(self.days) * factor - f64::from(days),
        );
        Interval::cascade_fractions(
            months,
            days,
            self.micros as f64 * factor,
            month_fraction,
            day_fraction,
        )
    }

    /// Implements `interval / float8`. Errors: 22012 for a zero divisor, 22008 on overflow.
    pub fn divide(self, divisor: f64) -> SqlResult<Interval> {
        if divisor == 0.0 {
            return Err(SqlError::new(SqlState::DivisionByZero, "division by zero"));
        }
        let (months, days) = (f64::from(self.months) / divisor, f64::from(self.days) / divisor);
        let whole = (to_i32(months)?, to_i32(days)?);
        let (month_fraction, day_fraction) =
            (months - f64::from(whole.0), days - f64::from(whole.1));
        Interval::cascade_fractions(
            whole.0,
            whole.1,
            self.micros as f64 / divisor,
            month_fraction,
            day_fraction,
        )
    }

    /// Builds an interval from `months`, `days` and `micros`, plus a fraction of a month and a
    /// fraction of a day. The fractions are converted to smaller units, assuming 30-day months and
    /// 24-hour days. Errors: 22008 on overflow.
    fn cascade_fractions(
        months: i32,
        days: i32,
        micros: f64,
        month_fraction: f64,
        day_fraction: f64,
    ) -> SqlResult<Interval> {
        let day_seconds = 86_400.0;
        let more_days = round_to_micro(month_fraction * MONTH_DAYS as f64);
        let mut seconds =
            round_to_micro((day_fraction + more_days - more_days.trunc()) * day_seconds);
        let mut days = i64::from(days) + more_days as i64;
        if seconds.abs() >= day_seconds {
            let whole = (seconds / day_seconds).trunc();
            days += whole as i64;
            seconds -= whole * day_seconds;
        }
        let micros = (micros + seconds * SECOND_MICROS as f64).round_ties_even();
        let days = i32::try_from(days).map_err(|_| interval_out_of_range())?;
        Ok(Interval::new(months, days, to_i64(micros)?))
    }

    /// Implements `justify_hours`: converts 24-hour periods to days, and gives the days and the
    /// time the same sign.
    pub fn justify_hours(self) -> SqlResult<Interval> {
        let total = i64::from(self.days) + self.micros / DAY_MICROS;
        let (days, micros) = align_signs(total, self.micros % DAY_MICROS, DAY_MICROS);
        let days = i32::try_from(days).map_err(|_| interval_out_of_range())?;
        Ok(Interval { days, micros, ..self })
    }

    /// Implements `justify_days`: converts 30-day periods to months, and gives the months and the
    /// days the same sign.
    pub fn justify_days(self) -> SqlResult<Interval> {
        let days = i64::from(self.days);
        let total = i64::from(self.months) + days / MONTH_DAYS;
        let (months, days) = align_signs(total, days % MONTH_DAYS, MONTH_DAYS);
        let months = i32::try_from(months).map_err(|_| interval_out_of_range())?;
        Ok(Interval { months, days: days as i32, ..self })
    }

    /// Implements `justify_interval`: combines `justify_hours` and `justify_days`, and gives all
    /// fields the same sign.
    pub fn justify(self) -> SqlResult<Interval> {
        let (mut months, mut days, mut micros) =
            (i64::from(self.months), i64::from(self.days), self.micros);
        days += micros / DAY_MICROS;
        micros %= DAY_MICROS;
        months += days / MONTH_DAYS;
        days %= MONTH_DAYS;
        match (months.signum(), (days, micros).cmp(&(0, 0))) {
            (1, Ordering::Less) => (months, days) = (months - 1, days + MONTH_DAYS),
            (-1, Ordering::Greater) => (months, days) = (months + 1, days - MONTH_DAYS),
            _ => {}
        }
        (days, micros) = align_signs(days, micros, DAY_MICROS);
        let months = i32::try_from(months).map_err(|_| interval_out_of_range())?;
        Ok(Interval::new(months, days as i32, micros))
    }
}

/// Adjusts two interval fields, such as months and days, to have the same sign without changing
/// their total. `unit` is the number of `small` units in one `large` unit.
fn align_signs(large: i64, small: i64, unit: i64) -> (i64, i64) {
    if large > 0 && small < 0 {
        (large - 1, small + unit)
    } else if large < 0 && small > 0 {
        (large + 1, small - unit)
    } else {
        (large, small)
    }
}

impl PartialOrd for Interval {
    fn partial_cmp(&self, other: &Interval) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Interval {
    /// Compares by span, then by fields, to be consistent with `Eq`. SQL comparisons use only
    /// [`Interval::span`].
    fn cmp(&self, other: &Interval) -> Ordering {
        let parts = |i: &Interval| (i.span(), i.months, i.days);
        parts(self).cmp(&parts(other))
    }
}
