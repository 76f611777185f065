//! Dates, times, timestamps and intervals: the calendar, text in and out, fields and arithmetic.
//!
//! A date counts days and a timestamp microseconds from 2000-01-01, in the Gregorian calendar extended to all
//! years. PostgreSQL's range reaches from 4714-11-24 BC to year 5874897 (dates) or 294276 (timestamps), which is
//! wider than that of any library, so the calendar here is own arithmetic: the year is counted from March, which
//! puts the leap day last, in cycles of 400 years.
//!
//! | file | holds |
//! |---|---|
//! | [`zone`], `abbreviations` | time zones |
//! | `scan`, `words`, `input`, `interval_text` | text input |
//! | `output`, `interval_text` | text output |
//! | [`interval`], [`interval_fields`] | intervals, and what their type limits them to |
//! | [`arithmetic`] | sums and differences of times and intervals |
//! | [`fields`] | `extract` and `date_trunc` |
//!
//! Source: manual, 8.5, 9.9 and appendix B.

mod abbreviations;
pub mod arithmetic;
pub mod fields;
mod input;
pub mod interval;
pub mod interval_fields;
mod interval_text;
mod keywords;
mod lexer;
mod output;
pub mod zone;

use basalt_base::{SqlError, SqlResult, SqlState};

pub use input::{
    parse_date, parse_offset, parse_time, parse_timestamp, parse_timetz, time_micros, unknown_zone,
};
pub use interval::Interval;
pub use interval_text::{interval_text, parse_interval};
pub use keywords::Unit;
pub use output::{write_date, write_time, write_timestamp, write_timestamptz, write_timetz};

/// Microseconds of a day.
pub const DAY_MICROS: i64 = 86_400_000_000;
pub const HOUR_MICROS: i64 = 3_600_000_000;
pub const MINUTE_MICROS: i64 = 60_000_000;
pub const SECOND_MICROS: i64 = 1_000_000;
/// Days from 1970-01-01 to 2000-01-01.
pub const EPOCH_DAYS: i64 = 10_957;
/// Julian day number of 2000-01-01.
pub const JULIAN_DAY: i64 = 2_451_545;
/// 4714-11-24 BC, the first Julian day, and the first timestamp's day.
pub(super) const DATE_MIN: i64 = -JULIAN_DAY;
/// 5874897-12-31.
pub(super) const DATE_MAX: i64 = 2_145_031_948;
/// 294277-01-01: the first day without timestamps.
const TIMESTAMP_DAYS_END: i64 = 106_751_983;
/// Seconds by which a zone may differ from UTC are fewer than these.
const ZONE_SECONDS_END: i32 = 16 * 3600;

pub const DATE_INFINITY: i32 = i32::MAX;
pub const DATE_NEG_INFINITY: i32 = i32::MIN;
pub const TIMESTAMP_INFINITY: i64 = i64::MAX;
pub const TIMESTAMP_NEG_INFINITY: i64 = i64::MIN;

/// A time of day on the clocks of a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TimeTz {
    /// Since midnight, at most a whole day.
    pub micros: i64,
    /// Seconds west of UTC, as PostgreSQL stores them.
    pub west: i32,
}

impl TimeTz {
    /// Microseconds since midnight in UTC, not reduced to a day: what times are compared by, before the zone.
    pub fn utc_micros(self) -> i64 {
        self.micros + i64::from(self.west) * SECOND_MICROS
    }
}

/// A day of the calendar. Year 0 is 1 BC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Civil {
    pub year: i64,
    pub month: i64,
    pub day: i64,
}

/// Days since 2000-01-01 of a day of the calendar; months outside 1..=12 are not checked.
pub fn days_from_civil(civil: Civil) -> i64 {
    let year = if civil.month <= 2 { civil.year - 1 } else { civil.year };
    let cycle = year.div_euclid(400);
    let year_of_cycle = year.rem_euclid(400);
    let month_from_march = (civil.month + 9) % 12;
    let day_of_year = (153 * month_from_march + 2) / 5 + civil.day - 1;
    let day_of_cycle = year_of_cycle * 365 + year_of_cycle / 4 - year_of_cycle / 100 + day_of_year;
    // 730,425 days from 0000-03-01 to 2000-01-01.
    cycle * 146_097 + day_of_cycle - 730_425
}

/// The day of the calendar, of days since 2000-01-01.
pub fn civil_from_days(days: i64) -> Civil {
    let shifted = days + 730_425;
    let cycle = shifted.div_euclid(146_097);
    let day_of_cycle = shifted.rem_euclid(146_097);
    let year_of_cycle = (day_of_cycle - day_of_cycle / 1_460 + day_of_cycle / 36_524
        - day_of_cycle / 146_096)
        / 365;
    let day_of_year =
        day_of_cycle - (365 * year_of_cycle + year_of_cycle / 4 - year_of_cycle / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_cycle + cycle * 400 + i64::from(month <= 2);
    Civil { year, month, day }
}

/// Days of a month.
pub fn month_days(year: i64, month: i64) -> i64 {
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    match month {
        2 if leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// `22008`.
pub fn out_of_range(what: &str) -> SqlError {
    SqlError::new(SqlState::DatetimeFieldOverflow, format!("{what} out of range"))
}

/// Whether a timestamp read from bytes is one: infinite or within PostgreSQL's range.
pub fn timestamp_is_valid(micros: i64) -> bool {
    micros == TIMESTAMP_INFINITY
        || micros == TIMESTAMP_NEG_INFINITY
        || (DATE_MIN * DAY_MICROS..TIMESTAMP_DAYS_END * DAY_MICROS).contains(&micros)
}

/// Whether a date read from bytes is one.
pub fn date_is_valid(days: i32) -> bool {
    days == DATE_INFINITY
        || days == DATE_NEG_INFINITY
        || (DATE_MIN..=DATE_MAX).contains(&i64::from(days))
}

/// Midnight of the day.
pub fn date_to_timestamp(days: i32) -> SqlResult<i64> {
    match days {
        DATE_INFINITY => Ok(TIMESTAMP_INFINITY),
        DATE_NEG_INFINITY => Ok(TIMESTAMP_NEG_INFINITY),
        days if (DATE_MIN..TIMESTAMP_DAYS_END).contains(&i64::from(days)) => {
            Ok(i64::from(days) * DAY_MICROS)
        }
        _ => Err(SqlError::new(SqlState::DatetimeFieldOverflow, "date out of range for timestamp")),
    }
}

/// The day a timestamp is in.
pub fn timestamp_to_date(micros: i64) -> i32 {
    match micros {
        TIMESTAMP_INFINITY => DATE_INFINITY,
        TIMESTAMP_NEG_INFINITY => DATE_NEG_INFINITY,
        micros => {
            i32::try_from(micros.div_euclid(DAY_MICROS)).expect("a timestamp's day is a date")
        }
    }
}

/// A date moved by days; infinite dates stay.
pub fn add_days(date: i32, days: i64) -> SqlResult<i32> {
    if date == DATE_INFINITY || date == DATE_NEG_INFINITY {
        return Ok(date);
    }
    let moved = i64::from(date) + days;
    if !(DATE_MIN..=DATE_MAX).contains(&moved) {
        return Err(out_of_range("date"));
    }
    i32::try_from(moved).map_err(|_| out_of_range("date"))
}

/// Whether a time of day read from bytes is one.
pub fn time_is_valid(micros: i64) -> bool {
    (0..=DAY_MICROS).contains(&micros)
}

/// Whether a time of day with its zone read from bytes is one.
pub fn timetz_is_valid(time: TimeTz) -> bool {
    time_is_valid(time.micros) && time.west.unsigned_abs() < ZONE_SECONDS_END.unsigned_abs()
}

/// Microseconds with so many fraction digits of a second, half away from zero. `i64::MIN` and `MAX` stay.
pub fn round_half_away(micros: i64, digits: i32) -> i64 {
    if !(0..6).contains(&digits) {
        return micros;
    }
    let unit = 10i64.pow(6 - digits.unsigned_abs());
    let rounded = (micros.unsigned_abs() + unit.unsigned_abs() / 2) / unit.unsigned_abs();
    let rounded = i64::try_from(rounded).unwrap_or(i64::MAX).saturating_mul(unit);
    if micros < 0 { -rounded } else { rounded }
}

/// Rounds to `timestamp(p)`: `precision` fraction digits, half away from zero.
///
/// Errors: 22008 for what rounds to the first moment after the last timestamp. PostgreSQL lets that one in.
pub fn round_timestamp(micros: i64, precision: i32) -> SqlResult<i64> {
    if is_infinite(micros) {
        return Ok(micros);
    }
    let rounded = round_half_away(micros, precision);
    if timestamp_is_valid(rounded) { Ok(rounded) } else { Err(out_of_range("timestamp")) }
}

/// Whether a timestamp is one of the two infinities.
pub fn is_infinite(micros: i64) -> bool {
    micros == TIMESTAMP_INFINITY || micros == TIMESTAMP_NEG_INFINITY
}
