//! Date and time functions: the current time, field extraction, truncation and constructors.

pub(super) mod arithmetic;
pub(super) mod zone;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::extract_trunc::{self, ExtractSource};
use basalt_types::datetime::{self, DAY_MICROS, Interval, SECOND_MICROS, arithmetic as sums};
use basalt_types::{Datum, Numeric, SqlType};

use super::{date, float, integer, interval, text, time, timestamp, timetz};
use crate::context::EvalContext;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
const DATE: SqlType = SqlType::Date;
const TIME: SqlType = SqlType::Time;
const TIMETZ: SqlType = SqlType::TimeTz;
const TIMESTAMP: SqlType = SqlType::Timestamp;
const TIMESTAMPTZ: SqlType = SqlType::TimestampTz;
const INTERVAL: SqlType = SqlType::Interval;
const INT4: SqlType = SqlType::Int4;
const FLOAT8: SqlType = SqlType::Float8;
const NUMERIC: SqlType = SqlType::Numeric;
const BOOL: SqlType = SqlType::Bool;

// `CURRENT_TIMESTAMP` and similar SQL keywords have no OID in PostgreSQL, so they use OIDs from the
// range that it reserves for objects created by initdb.
#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(1299, "now", &[], TIMESTAMPTZ, |_, c| Ok(Datum::Timestamp(c.transaction_time))).stable(),
    row(2647, "transaction_timestamp", &[], TIMESTAMPTZ, |_, c| Ok(Datum::Timestamp(c.transaction_time))).stable(),
    row(2648, "statement_timestamp", &[], TIMESTAMPTZ, |_, c| Ok(Datum::Timestamp(c.statement_time))).stable(),
    row(2649, "clock_timestamp", &[], TIMESTAMPTZ, |_, c| Ok(Datum::Timestamp(c.clock_time()))).volatile(),
    row(274, "timeofday", &[], TEXT, |_, c| super::formatting::time_of_day(c)).volatile(),
    row(16_300, "current_timestamp", &[], TIMESTAMPTZ, |_, c| Ok(Datum::Timestamp(c.transaction_time))).stable(),
    row(16_301, "localtimestamp", &[], TIMESTAMP, |_, c| Ok(Datum::Timestamp(local_now(c)?))).stable(),
    row(16_302, "current_date", &[], DATE, |_, c| Ok(Datum::Date(datetime::timestamp_to_date(local_now(c)?)))).stable(),
    row(16_306, "localtime", &[], TIME, |_, c| Ok(Datum::Time(local_now(c)?.rem_euclid(DAY_MICROS)))).stable(),
    row(16_307, "current_time", &[], TIMETZ, |_, c| zone::to_timetz(c.transaction_time, c.zone())).stable(),
    row(1217, "date_trunc", &[TEXT, TIMESTAMPTZ], TIMESTAMPTZ, |a, c| {
        extract_trunc::truncate_in_zone(text(a, 0)?, timestamp(a, 1)?, c.zone()).map(Datum::Timestamp)
    }).stable(),
    row(1284, "date_trunc", &[TEXT, TIMESTAMPTZ, TEXT], TIMESTAMPTZ, |a, _| {
        extract_trunc::truncate_in_zone(text(a, 0)?, timestamp(a, 1)?, &zone::named(text(a, 2)?)?).map(Datum::Timestamp)
    }).stable(),
    row(2020, "date_trunc", &[TEXT, TIMESTAMP], TIMESTAMP, |a, _| {
        extract_trunc::truncate(text(a, 0)?, timestamp(a, 1)?).map(Datum::Timestamp)
    }),
    row(1218, "date_trunc", &[TEXT, INTERVAL], INTERVAL, |a, _| {
        extract_trunc::truncate_interval(text(a, 0)?, interval(a, 1)?).map(Datum::Interval)
    }),
    row(6177, "date_bin", &[INTERVAL, TIMESTAMP, TIMESTAMP], TIMESTAMP, |a, _| bin(a)),
    row(6178, "date_bin", &[INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ], TIMESTAMPTZ, |a, _| bin(a)),
    row(6199, "extract", &[TEXT, DATE], NUMERIC, |a, _| extract(a, ExtractSource::Date(date(a, 1)?))),
    row(6200, "extract", &[TEXT, TIME], NUMERIC, |a, _| extract(a, ExtractSource::Time(time(a, 1)?))),
    row(6201, "extract", &[TEXT, TIMETZ], NUMERIC, |a, _| extract(a, ExtractSource::TimeTz(timetz(a, 1)?))),
    row(6202, "extract", &[TEXT, TIMESTAMP], NUMERIC, |a, _| extract(a, ExtractSource::Timestamp(timestamp(a, 1)?))),
    row(6203, "extract", &[TEXT, TIMESTAMPTZ], NUMERIC, |a, c| extract(a, ExtractSource::TimestampTz(timestamp(a, 1)?, c.zone()))).stable(),
    row(6204, "extract", &[TEXT, INTERVAL], NUMERIC, |a, _| extract(a, ExtractSource::Interval(interval(a, 1)?))),
    // PostgreSQL casts the date to a timestamp first, so time fields such as `hour` are valid.
    row(1384, "date_part", &[TEXT, DATE], FLOAT8, |a, _| date_part(a, ExtractSource::Timestamp(datetime::date_to_timestamp(date(a, 1)?)?))),
    row(1385, "date_part", &[TEXT, TIME], FLOAT8, |a, _| date_part(a, ExtractSource::Time(time(a, 1)?))),
    row(1273, "date_part", &[TEXT, TIMETZ], FLOAT8, |a, _| date_part(a, ExtractSource::TimeTz(timetz(a, 1)?))),
    row(2021, "date_part", &[TEXT, TIMESTAMP], FLOAT8, |a, _| date_part(a, ExtractSource::Timestamp(timestamp(a, 1)?))),
    row(1171, "date_part", &[TEXT, TIMESTAMPTZ], FLOAT8, |a, c| date_part(a, ExtractSource::TimestampTz(timestamp(a, 1)?, c.zone()))).stable(),
    row(1172, "date_part", &[TEXT, INTERVAL], FLOAT8, |a, _| date_part(a, ExtractSource::Interval(interval(a, 1)?))),
    row(3846, "make_date", &[INT4, INT4, INT4], DATE, |a, _| {
        let days = sums::date_from_fields(integer(a, 0)?, integer(a, 1)?, integer(a, 2)?)?;
        Ok(Datum::Date(days as i32))
    }),
    row(3847, "make_time", &[INT4, INT4, FLOAT8], TIME, |a, _| {
        sums::time_from_fields(integer(a, 0)?, integer(a, 1)?, float(a, 2)?).map(Datum::Time)
    }),
    row(3461, "make_timestamp", &[INT4, INT4, INT4, INT4, INT4, FLOAT8], TIMESTAMP, |a, _| make_timestamp(a).map(Datum::Timestamp)),
    row(3462, "make_timestamptz", &[INT4, INT4, INT4, INT4, INT4, FLOAT8], TIMESTAMPTZ, |a, c| {
        sums::from_local(make_timestamp(a)?, c.zone()).map(Datum::Timestamp)
    }).stable(),
    row(3463, "make_timestamptz", &[INT4, INT4, INT4, INT4, INT4, FLOAT8, TEXT], TIMESTAMPTZ, |a, _| {
        let local = make_timestamp(a)?;
        sums::shift(local, -i64::from(zone::resolve_zone_or_offset(text(a, 6)?)?.seconds_at_local(local))).map(Datum::Timestamp)
    }).stable(),
    row(3464, "make_interval", &[INT4, INT4, INT4, INT4, INT4, INT4, FLOAT8], INTERVAL, |a, _| make_interval(a)),
    row(1158, "to_timestamp", &[FLOAT8], TIMESTAMPTZ, |a, _| to_timestamp(float(a, 0)?)),
    row(1373, "isfinite", &[DATE], BOOL, |a, _| {
        Ok(Datum::Bool(![i32::MIN, i32::MAX].contains(&date(a, 0)?)))
    }),
    row(2048, "isfinite", &[TIMESTAMP], BOOL, |a, _| Ok(Datum::Bool(!datetime::is_infinite(timestamp(a, 0)?)))),
    row(1389, "isfinite", &[TIMESTAMPTZ], BOOL, |a, _| Ok(Datum::Bool(!datetime::is_infinite(timestamp(a, 0)?)))),
    row(1390, "isfinite", &[INTERVAL], BOOL, |a, _| interval(a, 0).map(|_| Datum::Bool(true))),
];

/// Returns the transaction's start time as a local timestamp in the session's time zone, in
/// microseconds since 2000-01-01.
fn local_now(context: &EvalContext) -> SqlResult<i64> {
    sums::to_local(context.transaction_time, context.zone())
}

fn extract(args: &[Datum], source: ExtractSource) -> SqlResult<Datum> {
    Ok(extract_trunc::extract(text(args, 0)?, source)?.map_or(Datum::Null, Datum::Numeric))
}

fn date_part(args: &[Datum], source: ExtractSource) -> SqlResult<Datum> {
    match extract_trunc::extract(text(args, 0)?, source)? {
        Some(value) => Numeric::to_f64(&value).map(Datum::Float8),
        None => Ok(Datum::Null),
    }
}

fn bin(args: &[Datum]) -> SqlResult<Datum> {
    sums::bin(interval(args, 0)?, timestamp(args, 1)?, timestamp(args, 2)?).map(Datum::Timestamp)
}

fn make_timestamp(args: &[Datum]) -> SqlResult<i64> {
    let date = [integer(args, 0)?, integer(args, 1)?, integer(args, 2)?];
    sums::from_fields(date, integer(args, 3)?, integer(args, 4)?, float(args, 5)?)
}

/// Implements `make_interval(years, months, weeks, days, hours, mins, secs)`.
fn make_interval(args: &[Datum]) -> SqlResult<Datum> {
    let field = |at| integer(args, at);
    let seconds = (float(args, 6)? * SECOND_MICROS as f64).round_ties_even();
    if !seconds.is_finite() || seconds.abs() >= 9.2e18 {
        return Err(datetime::interval::interval_out_of_range());
    }
    // These wrap around on overflow, as in PostgreSQL 15.
    let months = (field(0)? * 12 + field(1)?) as i32;
    let days = (field(2)? * 7 + field(3)?) as i32;
    let time = field(4)? * datetime::HOUR_MICROS + field(5)? * datetime::MINUTE_MICROS;
    let micros = time.checked_add(seconds as i64);
    let micros = micros.ok_or_else(datetime::interval::interval_out_of_range)?;
    Ok(Datum::Interval(Interval::new(months, days, micros)))
}

/// Implements `to_timestamp(float8)`, whose argument is in seconds since the Unix epoch.
fn to_timestamp(seconds: f64) -> SqlResult<Datum> {
    if seconds.is_nan() {
        return Err(SqlError::new(SqlState::DatetimeFieldOverflow, "timestamp cannot be NaN"));
    }
    if seconds.is_infinite() {
        return Ok(Datum::Timestamp(if seconds > 0.0 { i64::MAX } else { i64::MIN }));
    }
    let micros = ((seconds - 946_684_800.0) * 1_000_000.0).round_ties_even();
    let in_range = micros.abs() < 9.2e18;
    match micros as i64 {
        micros if in_range && datetime::timestamp_is_valid(micros) => Ok(Datum::Timestamp(micros)),
        _ => Err(SqlError::new(
            SqlState::DatetimeFieldOverflow,
            format!(
                "timestamp out of range: \"{}\"",
                basalt_types::float::format_general(seconds, 6)
            ),
        )),
    }
}
