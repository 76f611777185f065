//! Arithmetic operators on dates, times and intervals, and `age`, `justify_…` and `OVERLAPS`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::zone::TimeZone;
use basalt_types::datetime::{self, Interval, TimeTz, arithmetic as sums};
use basalt_types::{Datum, SqlType, compare};

use super::super::{date, float, integer, interval, time, timestamp, timetz};
use super::{BOOL, DATE, FLOAT8, INT4, INTERVAL, TIME, TIMESTAMP, TIMESTAMPTZ, TIMETZ};
use crate::context::EvalContext;
use crate::function::{Function, row};

#[rustfmt::skip]
pub(in super::super) static ROWS: &[Function] = &[
    row(1141, "date_pli", &[DATE, INT4], DATE, |a, _| add_days(date(a, 0)?, integer(a, 1)?)),
    row(2550, "integer_pl_date", &[INT4, DATE], DATE, |a, _| add_days(date(a, 1)?, integer(a, 0)?)),
    row(1142, "date_mii", &[DATE, INT4], DATE, |a, _| add_days(date(a, 0)?, -integer(a, 1)?)),
    row(1140, "date_mi", &[DATE, DATE], INT4, |a, _| days_between(date(a, 0)?, date(a, 1)?)),
    row(2071, "date_pl_interval", &[DATE, INTERVAL], TIMESTAMP, |a, _| date_plus(a, 0, interval(a, 1)?)),
    row(2072, "date_mi_interval", &[DATE, INTERVAL], TIMESTAMP, |a, _| date_plus(a, 0, interval(a, 1)?.negate()?)),
    row(2546, "interval_pl_date", &[INTERVAL, DATE], TIMESTAMP, |a, _| date_plus(a, 1, interval(a, 0)?)),
    row(1272, "datetime_pl", &[DATE, TIME], TIMESTAMP, |a, _| at_time(date(a, 0)?, time(a, 1)?)),
    row(1296, "timedate_pl", &[TIME, DATE], TIMESTAMP, |a, _| at_time(date(a, 1)?, time(a, 0)?)),
    row(2025, "timestamp", &[DATE, TIME], TIMESTAMP, |a, _| at_time(date(a, 0)?, time(a, 1)?)),
    row(1297, "datetimetz_pl", &[DATE, TIMETZ], TIMESTAMPTZ, |a, _| at_timetz(date(a, 0)?, timetz(a, 1)?)),
    row(1298, "timetzdate_pl", &[TIMETZ, DATE], TIMESTAMPTZ, |a, _| at_timetz(date(a, 1)?, timetz(a, 0)?)),
    row(1359, "timestamptz", &[DATE, TIMETZ], TIMESTAMPTZ, |a, _| at_timetz(date(a, 0)?, timetz(a, 1)?)),
    row(1176, "timestamptz", &[DATE, TIME], TIMESTAMPTZ, |a, c| match at_time(date(a, 0)?, time(a, 1)?)? {
        Datum::Timestamp(local) => sums::from_local(local, c.zone()).map(Datum::Timestamp),
        other => Ok(other),
    }).stable(),
    row(2032, "timestamp_pl_interval", &[TIMESTAMP, INTERVAL], TIMESTAMP, |a, _| plus(timestamp(a, 0)?, interval(a, 1)?)),
    row(2033, "timestamp_mi_interval", &[TIMESTAMP, INTERVAL], TIMESTAMP, |a, _| plus(timestamp(a, 0)?, interval(a, 1)?.negate()?)),
    row(2548, "interval_pl_timestamp", &[INTERVAL, TIMESTAMP], TIMESTAMP, |a, _| plus(timestamp(a, 1)?, interval(a, 0)?)),
    row(1189, "timestamptz_pl_interval", &[TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, |a, c| plus_in_zone(timestamp(a, 0)?, interval(a, 1)?, c)).stable(),
    row(1190, "timestamptz_mi_interval", &[TIMESTAMPTZ, INTERVAL], TIMESTAMPTZ, |a, c| plus_in_zone(timestamp(a, 0)?, interval(a, 1)?.negate()?, c)).stable(),
    row(2549, "interval_pl_timestamptz", &[INTERVAL, TIMESTAMPTZ], TIMESTAMPTZ, |a, c| plus_in_zone(timestamp(a, 1)?, interval(a, 0)?, c)).stable(),
    row(2031, "timestamp_mi", &[TIMESTAMP, TIMESTAMP], INTERVAL, |a, _| sums::difference(timestamp(a, 0)?, timestamp(a, 1)?).map(Datum::Interval)),
    row(1188, "timestamptz_mi", &[TIMESTAMPTZ, TIMESTAMPTZ], INTERVAL, |a, _| sums::difference(timestamp(a, 0)?, timestamp(a, 1)?).map(Datum::Interval)),
    row(1747, "time_pl_interval", &[TIME, INTERVAL], TIME, |a, _| Ok(Datum::Time(sums::add_to_time(time(a, 0)?, interval(a, 1)?)))),
    row(1748, "time_mi_interval", &[TIME, INTERVAL], TIME, |a, _| Ok(Datum::Time(sums::add_to_time(time(a, 0)?, interval(a, 1)?.negate()?)))),
    row(1848, "interval_pl_time", &[INTERVAL, TIME], TIME, |a, _| Ok(Datum::Time(sums::add_to_time(time(a, 1)?, interval(a, 0)?)))),
    row(1749, "timetz_pl_interval", &[TIMETZ, INTERVAL], TIMETZ, |a, _| timetz_plus(timetz(a, 0)?, interval(a, 1)?)),
    row(1750, "timetz_mi_interval", &[TIMETZ, INTERVAL], TIMETZ, |a, _| timetz_plus(timetz(a, 0)?, interval(a, 1)?.negate()?)),
    row(2547, "interval_pl_timetz", &[INTERVAL, TIMETZ], TIMETZ, |a, _| timetz_plus(timetz(a, 1)?, interval(a, 0)?)),
    row(1690, "time_mi_time", &[TIME, TIME], INTERVAL, |a, _| Ok(Datum::Interval(Interval::new(0, 0, time(a, 0)? - time(a, 1)?)))),
    row(1169, "interval_pl", &[INTERVAL, INTERVAL], INTERVAL, |a, _| interval(a, 0)?.plus(interval(a, 1)?).map(Datum::Interval)),
    row(1170, "interval_mi", &[INTERVAL, INTERVAL], INTERVAL, |a, _| interval(a, 0)?.minus(interval(a, 1)?).map(Datum::Interval)),
    row(1168, "interval_um", &[INTERVAL], INTERVAL, |a, _| interval(a, 0)?.negate().map(Datum::Interval)),
    row(1618, "interval_mul", &[INTERVAL, FLOAT8], INTERVAL, |a, _| interval(a, 0)?.multiply(float(a, 1)?).map(Datum::Interval)),
    row(1624, "mul_d_interval", &[FLOAT8, INTERVAL], INTERVAL, |a, _| interval(a, 1)?.multiply(float(a, 0)?).map(Datum::Interval)),
    row(1326, "interval_div", &[INTERVAL, FLOAT8], INTERVAL, |a, _| interval(a, 0)?.divide(float(a, 1)?).map(Datum::Interval)),
    row(1175, "justify_hours", &[INTERVAL], INTERVAL, |a, _| interval(a, 0)?.justify_hours().map(Datum::Interval)),
    row(1295, "justify_days", &[INTERVAL], INTERVAL, |a, _| interval(a, 0)?.justify_days().map(Datum::Interval)),
    row(2711, "justify_interval", &[INTERVAL], INTERVAL, |a, _| interval(a, 0)?.justify().map(Datum::Interval)),
    row(2058, "age", &[TIMESTAMP, TIMESTAMP], INTERVAL, |a, _| sums::age(timestamp(a, 0)?, timestamp(a, 1)?).map(Datum::Interval)),
    row(1199, "age", &[TIMESTAMPTZ, TIMESTAMPTZ], INTERVAL, |a, c| {
        let local = |at| sums::to_local(timestamp(a, at)?, c.zone());
        sums::age(local(0)?, local(1)?).map(Datum::Interval)
    }).stable(),
    row(2059, "age", &[TIMESTAMP], INTERVAL, |a, c| age_today(timestamp(a, 0)?, c)).stable(),
    row(1386, "age", &[TIMESTAMPTZ], INTERVAL, |a, c| age_today(sums::to_local(timestamp(a, 0)?, c.zone())?, c)).stable(),
    overlaps_in_zone(1304, &[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ]),
    overlaps_in_zone(1305, &[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, INTERVAL]),
    overlaps_in_zone(1306, &[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL]),
    overlaps_in_zone(1307, &[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ]),
    overlaps(2041, &[TIMESTAMP, TIMESTAMP, TIMESTAMP, TIMESTAMP]),
    overlaps(2042, &[TIMESTAMP, INTERVAL, TIMESTAMP, INTERVAL]),
    overlaps(2043, &[TIMESTAMP, TIMESTAMP, TIMESTAMP, INTERVAL]),
    overlaps(2044, &[TIMESTAMP, INTERVAL, TIMESTAMP, TIMESTAMP]),
    overlaps(1308, &[TIME, TIME, TIME, TIME]),
    overlaps(1309, &[TIME, INTERVAL, TIME, INTERVAL]),
    overlaps(1310, &[TIME, TIME, TIME, INTERVAL]),
    overlaps(1311, &[TIME, INTERVAL, TIME, TIME]),
    overlaps(1271, &[TIMETZ, TIMETZ, TIMETZ, TIMETZ]),
];

/// Declares an overload of `(start, end) OVERLAPS (start, end)` with the given OID and argument
/// types. Either end may be given as an interval from its start.
const fn overlaps(oid: u32, args: &'static [SqlType]) -> Function {
    row(oid, "overlaps", args, BOOL, |a, _| overlap(a, None)).non_strict()
}

/// Declares an overload of `OVERLAPS` with the given OID and argument types. The overload adds
/// intervals in the session's time zone, where a day can have 23 or 25 hours.
const fn overlaps_in_zone(oid: u32, args: &'static [SqlType]) -> Function {
    row(oid, "overlaps", args, BOOL, |a, c| overlap(a, Some(c.zone()))).non_strict().stable()
}

fn add_days(date: i32, days: i64) -> SqlResult<Datum> {
    datetime::add_days(date, days).map(Datum::Date)
}

fn days_between(a: i32, b: i32) -> SqlResult<Datum> {
    let infinite = [datetime::DATE_INFINITY, datetime::DATE_NEG_INFINITY];
    if infinite.contains(&a) || infinite.contains(&b) {
        return Err(SqlError::new(
            SqlState::DatetimeFieldOverflow,
            "cannot subtract infinite dates",
        ));
    }
    // The difference of two dates is below 2^32 days, but can exceed 2^31.
    Ok(Datum::Int4(a.wrapping_sub(b)))
}

fn date_plus(args: &[Datum], at: usize, interval: Interval) -> SqlResult<Datum> {
    plus(datetime::date_to_timestamp(date(args, at)?)?, interval)
}

fn plus(micros: i64, interval: Interval) -> SqlResult<Datum> {
    sums::add(micros, interval).map(Datum::Timestamp)
}

fn plus_in_zone(micros: i64, interval: Interval, context: &EvalContext) -> SqlResult<Datum> {
    sums::add_in_zone(micros, interval, context.zone()).map(Datum::Timestamp)
}

fn at_time(date: i32, time: i64) -> SqlResult<Datum> {
    plus(datetime::date_to_timestamp(date)?, Interval::new(0, 0, time))
}

fn at_timetz(date: i32, time: TimeTz) -> SqlResult<Datum> {
    plus(datetime::date_to_timestamp(date)?, Interval::new(0, 0, time.utc_micros()))
}

fn timetz_plus(time: TimeTz, interval: Interval) -> SqlResult<Datum> {
    let micros = sums::add_to_time(time.micros, interval);
    Ok(Datum::TimeTz(TimeTz { micros, ..time }))
}

/// Implements the one-argument `age`: returns the interval from `local`, a local timestamp in
/// microseconds, to the start of the current day in the session's time zone.
fn age_today(local: i64, context: &EvalContext) -> SqlResult<Datum> {
    let now = sums::to_local(context.transaction_time, context.zone())?;
    let today = now.div_euclid(datetime::DAY_MICROS) * datetime::DAY_MICROS;
    sums::age(today, local).map(Datum::Interval)
}

/// Implements `OVERLAPS`, where `args` holds the start and end of two periods. An end given as an
/// interval is added to its start, in the time zone `zone` if there is one.
///
/// Periods are half-open, except that a period of zero length contains its start. A NULL endpoint
/// is unknown, so the result is NULL if it depends on that endpoint.
fn overlap(args: &[Datum], zone: Option<&TimeZone>) -> SqlResult<Datum> {
    let end = |start: &Datum, end: &Datum| -> SqlResult<Datum> {
        match (start, end) {
            (_, Datum::Interval(_)) if start.is_null() => Ok(Datum::Null),
            (Datum::Time(time), Datum::Interval(length)) => {
                Ok(Datum::Time(sums::add_to_time(*time, *length)))
            }
            (Datum::Timestamp(micros), Datum::Interval(length)) => {
                let end = zone.map_or_else(
                    || sums::add(*micros, *length),
                    |zone| sums::add_in_zone(*micros, *length, zone),
                );
                end.map(Datum::Timestamp)
            }
            (_, end) => Ok(end.clone()),
        }
    };
    let first = period(args[0].clone(), end(&args[0], &args[1])?);
    let second = period(args[2].clone(), end(&args[2], &args[3])?);
    let (Some(first), Some(second)) = (first, second) else { return Ok(Datum::Null) };
    let order = |a: &Datum, b: &Datum| compare::compare(TIMESTAMP, a, b);
    // The period that starts later must start before the other one ends.
    let (earlier, later) = match order(&first.0, &second.0) {
        std::cmp::Ordering::Equal if first.1.is_null() || second.1.is_null() => {
            return Ok(Datum::Null);
        }
        std::cmp::Ordering::Equal => return Ok(Datum::Bool(true)),
        std::cmp::Ordering::Greater => (second, first),
        std::cmp::Ordering::Less => (first, second),
    };
    if earlier.1.is_null() {
        return Ok(Datum::Null);
    }
    let overlaps = order(&later.0, &earlier.1).is_lt();
    Ok(if !overlaps && later.1.is_null() { Datum::Null } else { Datum::Bool(overlaps) })
}

/// Orders the endpoints of a period. If one is NULL, the other comes first. Returns `None` if both
/// are NULL.
fn period(start: Datum, end: Datum) -> Option<(Datum, Datum)> {
    match (start.is_null(), end.is_null()) {
        (true, true) => None,
        (true, false) => Some((end, start)),
        (false, false) if compare::compare(TIMESTAMP, &start, &end).is_gt() => Some((end, start)),
        _ => Some((start, end)),
    }
}
