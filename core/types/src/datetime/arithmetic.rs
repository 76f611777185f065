//! Date, time and interval arithmetic.
//!
//! An interval is added in three steps: months (clamping the day to the end of the resulting
//! month), then days, then the time. For `timestamptz`, months and days are added in local time and
//! the time is added in UTC, so adding one day can advance by 23 or 25 hours.
//!
//! Timestamps are in microseconds since 2000-01-01. Results that are out of range fail with 22008.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::interval::{Interval, interval_out_of_range};
use super::zone::TimeZone;
use super::{
    CivilDate, DAY_MICROS, HOUR_MICROS, MINUTE_MICROS, SECOND_MICROS, TIMESTAMP_NEG_INFINITY,
    civil_from_days, days_from_civil, is_infinite, month_days, out_of_range, timestamp_is_valid,
};

fn check_range(micros: Option<i64>) -> SqlResult<i64> {
    let valid = micros.filter(|micros| timestamp_is_valid(*micros) && !is_infinite(*micros));
    valid.ok_or_else(|| out_of_range("timestamp"))
}

/// Converts a UTC timestamp to local time in `zone`. Both are in microseconds since 2000-01-01.
/// Infinities are unchanged.
pub fn to_local(micros: i64, zone: &TimeZone) -> SqlResult<i64> {
    shift(micros, i64::from(zone.seconds_at(micros)))
}

/// Converts a local timestamp in `zone` to UTC. Both are in microseconds since 2000-01-01.
/// Infinities are unchanged.
pub fn from_local(micros: i64, zone: &TimeZone) -> SqlResult<i64> {
    shift(micros, -i64::from(zone.seconds_at_local(micros)))
}

/// Adds `seconds` to a timestamp. Infinities are unchanged. Errors: 22008 if the result is out of
/// range.
pub fn shift(micros: i64, seconds: i64) -> SqlResult<i64> {
    if is_infinite(micros) {
        return Ok(micros);
    }
    check_range(micros.checked_add(seconds * SECOND_MICROS))
}

/// Implements `timestamp + interval`. The timestamp `micros` and the result are in microseconds
/// since 2000-01-01. Infinities are unchanged.
pub fn add(micros: i64, interval: Interval) -> SqlResult<i64> {
    if is_infinite(micros) {
        return Ok(micros);
    }
    let shifted = add_months_and_days(micros, interval)?;
    check_range(shifted.checked_add(interval.micros))
}

/// Implements `timestamptz + interval`, adding months and days in the local time of `zone`.
pub fn add_in_zone(micros: i64, interval: Interval, zone: &TimeZone) -> SqlResult<i64> {
    if is_infinite(micros) {
        return Ok(micros);
    }
    let mut shifted = micros;
    // Add months and days separately, because either step may land on a daylight-saving transition.
    for step in [Interval::new(interval.months, 0, 0), Interval::new(0, interval.days, 0)] {
        if step != Interval::default() {
            let local = add_months_and_days(to_local(shifted, zone)?, step)?;
            shifted = from_local(local, zone)?;
        }
    }
    check_range(shifted.checked_add(interval.micros))
}

fn add_months_and_days(micros: i64, interval: Interval) -> SqlResult<i64> {
    let (mut days, time) = (micros.div_euclid(DAY_MICROS), micros.rem_euclid(DAY_MICROS));
    if interval.months != 0 {
        let civil = civil_from_days(days);
        let months = civil.year * 12 + civil.month - 1 + i64::from(interval.months);
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
        let day = civil.day.min(month_days(year, month));
        days = days_from_civil(CivilDate { year, month, day });
    }
    days += i64::from(interval.days);
    check_range(days.checked_mul(DAY_MICROS).and_then(|days| days.checked_add(time)))
}

/// Implements `timestamp - timestamp`. The result has days and a time, but no months.
pub fn difference(left: i64, right: i64) -> SqlResult<Interval> {
    if is_infinite(left) || is_infinite(right) {
        let message = "cannot subtract infinite timestamps";
        return Err(SqlError::new(SqlState::DatetimeFieldOverflow, message));
    }
    let micros = left.checked_sub(right).ok_or_else(interval_out_of_range)?;
    Interval::new(0, 0, micros).justify_hours()
}

/// Implements `age(left, right)`: returns `left - right` in calendar years, months, days and time.
/// Both timestamps are in microseconds since 2000-01-01.
pub fn age(left: i64, right: i64) -> SqlResult<Interval> {
    // PostgreSQL treats `infinity` as the latest representable timestamp, but rejects `-infinity`.
    if left.min(right) == TIMESTAMP_NEG_INFINITY {
        return Err(out_of_range("timestamp"));
    }
    let (later, earlier) = if left < right { (right, left) } else { (left, right) };
    let split = |micros: i64| {
        (civil_from_days(micros.div_euclid(DAY_MICROS)), micros.rem_euclid(DAY_MICROS))
    };
    let ((to, to_time), (from, from_time)) = (split(later), split(earlier));
    let mut months = (to.year - from.year) * 12 + to.month - from.month;
    let mut days = to.day - from.day;
    let mut micros = to_time - from_time;
    if micros < 0 {
        micros += DAY_MICROS;
        days -= 1;
    }
    // Borrow days using the length of the earlier timestamp's month.
    while days < 0 {
        days += month_days(from.year, from.month);
        months -= 1;
    }
    let sign = if left < right { -1 } else { 1 };
    let months = i32::try_from(sign * months).map_err(|_| interval_out_of_range())?;
    Ok(Interval::new(months, (sign * days) as i32, sign * micros))
}

/// Implements `date_bin(stride, micros, origin)`: returns the latest timestamp at or before
/// `micros` that is a whole number of strides from `origin`.
pub fn bin(stride: Interval, micros: i64, origin: i64) -> SqlResult<i64> {
    let error = |state, message: &str| Err(SqlError::new(state, message));
    if is_infinite(micros) {
        return Ok(micros);
    }
    if is_infinite(origin) {
        return error(SqlState::DatetimeFieldOverflow, "origin out of range");
    }
    if stride.months != 0 {
        let message = "timestamps cannot be binned into intervals containing months or years";
        return error(SqlState::FeatureNotSupported, message);
    }
    let length = i64::from(stride.days)
        .checked_mul(DAY_MICROS)
        .and_then(|days| days.checked_add(stride.micros))
        .ok_or_else(interval_out_of_range)?;
    if length <= 0 {
        return error(SqlState::DatetimeFieldOverflow, "stride must be greater than zero");
    }
    let distance = micros.checked_sub(origin).ok_or_else(interval_out_of_range)?;
    check_range(micros.checked_sub(distance.rem_euclid(length)))
}

/// Implements `time + interval`, wrapping at midnight. `micros` and the result are in microseconds
/// since midnight. The interval's months and days are ignored.
pub fn add_to_time(micros: i64, interval: Interval) -> i64 {
    (micros + interval.micros % DAY_MICROS).rem_euclid(DAY_MICROS)
}

/// Builds a timestamp from `[year, month, day]` and a time of day. A negative year is BC.
///
/// Errors: 22008 if a field is out of range.
pub fn from_fields(date: [i64; 3], hour: i64, minute: i64, second: f64) -> SqlResult<i64> {
    let [year, month, day] = date;
    let days = date_from_fields(year, month, day)?;
    let time = time_from_fields(hour, minute, second)?;
    check_range(days.checked_mul(DAY_MICROS).and_then(|days| days.checked_add(time)))
}

/// Returns the days since 2000-01-01 for a year, month and day. A negative year is BC. Errors:
/// 22008.
pub fn date_from_fields(year: i64, month: i64, day: i64) -> SqlResult<i64> {
    let overflow = || {
        let message = format!("date field value out of range: {year}-{month:02}-{day:02}");
        SqlError::new(SqlState::DatetimeFieldOverflow, message)
    };
    let astronomical_year = if year < 0 { year + 1 } else { year };
    let is_valid_date = year != 0
        && (1..=12).contains(&month)
        && (1..=month_days(astronomical_year, month)).contains(&day);
    if !is_valid_date {
        return Err(overflow());
    }
    let days = days_from_civil(CivilDate { year: astronomical_year, month, day });
    if (super::DATE_MIN..=super::DATE_MAX).contains(&days) {
        return Ok(days);
    }
    let message = format!("date out of range: {year}-{month:02}-{day:02}");
    Err(SqlError::new(SqlState::DatetimeFieldOverflow, message))
}

/// Returns the microseconds since midnight for an hour, minute and second. Errors: 22008.
pub fn time_from_fields(hour: i64, minute: i64, second: f64) -> SqlResult<i64> {
    let micros = (second * SECOND_MICROS as f64).round_ties_even();
    let is_valid_time = (0..=24).contains(&hour)
        && (0..60).contains(&minute)
        && (0.0..=60.0 * SECOND_MICROS as f64).contains(&micros);
    let total = || hour * HOUR_MICROS + minute * MINUTE_MICROS + micros as i64;
    is_valid_time.then(total).filter(|total| *total <= DAY_MICROS).ok_or_else(|| {
        let shown = crate::float::format_general(second, 6);
        let message = format!("time field value out of range: {hour}:{minute:02}:{shown:0>2}");
        SqlError::new(SqlState::DatetimeFieldOverflow, message)
    })
}
