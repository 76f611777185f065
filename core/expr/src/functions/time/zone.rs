//! `AT TIME ZONE` and the resolution of time zone names.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::Datum;
use basalt_types::datetime::zone::{NamedOffset, TimeZone};
use basalt_types::datetime::{
    self, DAY_MICROS, Interval, SECOND_MICROS, TimeTz, arithmetic, unknown_zone,
};

use super::super::{interval, text, timestamp, timetz};
use super::{INTERVAL, TEXT, TIMESTAMP, TIMESTAMPTZ, TIMETZ};
use crate::function::{Function, row};

// `x AT TIME ZONE zone` is `timezone(zone, x)`.
#[rustfmt::skip]
pub(in super::super) static ROWS: &[Function] = &[
    row(1159, "timezone", &[TEXT, TIMESTAMPTZ], TIMESTAMP, |a, _| {
        let micros = timestamp(a, 1)?;
        // PostgreSQL does not validate the zone for an infinite timestamp.
        if datetime::is_infinite(micros) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(micros, i64::from(resolve_zone(text(a, 0)?)?.seconds_at(micros))).map(Datum::Timestamp)
    }),
    row(2069, "timezone", &[TEXT, TIMESTAMP], TIMESTAMPTZ, |a, _| {
        let local = timestamp(a, 1)?;
        if datetime::is_infinite(local) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(local, -i64::from(resolve_zone(text(a, 0)?)?.seconds_at_local(local))).map(Datum::Timestamp)
    }),
    row(2037, "timezone", &[TEXT, TIMETZ], TIMETZ, |a, c| {
        let east = resolve_zone(text(a, 0)?)?.seconds_at(c.transaction_time);
        Ok(Datum::TimeTz(at_offset(timetz(a, 1)?, east)))
    }).stable(),
    row(1026, "timezone", &[INTERVAL, TIMESTAMPTZ], TIMESTAMP, |a, _| {
        if datetime::is_infinite(timestamp(a, 1)?) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(timestamp(a, 1)?, offset_seconds(interval(a, 0)?)?).map(Datum::Timestamp)
    }),
    row(2070, "timezone", &[INTERVAL, TIMESTAMP], TIMESTAMPTZ, |a, _| {
        if datetime::is_infinite(timestamp(a, 1)?) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(timestamp(a, 1)?, -offset_seconds(interval(a, 0)?)?).map(Datum::Timestamp)
    }),
    row(2038, "timezone", &[INTERVAL, TIMETZ], TIMETZ, |a, _| {
        Ok(Datum::TimeTz(at_offset(timetz(a, 1)?, offset_seconds(interval(a, 0)?)? as i32)))
    }),
];

/// Resolves a time zone name or abbreviation. Fails with 22023 if it is unknown.
pub fn resolve_zone(name: &str) -> SqlResult<NamedOffset> {
    NamedOffset::from_name(name).ok_or_else(|| unknown_zone(name))
}

/// Resolves `name` as a numeric UTC offset, where `+02` is east of UTC, or otherwise as a time zone
/// name or abbreviation. Fails with 22023 if the zone is unknown.
pub fn resolve_zone_or_offset(name: &str) -> SqlResult<NamedOffset> {
    match datetime::parse_offset(name)? {
        Some(seconds) => Ok(NamedOffset::Fixed { seconds, is_daylight: false }),
        None => resolve_zone(name),
    }
}

/// Returns the time zone called `name`. An abbreviation of a fixed offset yields a zone that always
/// has that offset.
pub fn named(name: &str) -> SqlResult<TimeZone> {
    let zone = match resolve_zone(name)? {
        NamedOffset::Zone(zone) | NamedOffset::DynamicAbbreviation(_, zone) => Some(zone),
        NamedOffset::Fixed { seconds, .. } => TimeZone::fixed(seconds),
    };
    zone.ok_or_else(|| unknown_zone(name))
}

/// Converts an interval to a UTC offset in seconds east. Fails with 22023 if it has months or days.
fn offset_seconds(interval: Interval) -> SqlResult<i64> {
    if interval.months != 0 || interval.days != 0 {
        let shown = basalt_types::datetime::interval_text(interval, Default::default());
        let message = format!("interval time zone \"{shown}\" must not include months or days");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    Ok(interval.micros / SECOND_MICROS)
}

/// Converts `time` to the same instant at an offset of `east` seconds east of UTC.
fn at_offset(time: TimeTz, east: i32) -> TimeTz {
    let micros = (time.utc_micros() + i64::from(east) * SECOND_MICROS).rem_euclid(DAY_MICROS);
    TimeTz { micros, west: -east }
}

/// Returns the local time of day and UTC offset of the timestamp `micros` in `zone`.
pub fn to_timetz(micros: i64, zone: &TimeZone) -> SqlResult<Datum> {
    let east = zone.seconds_at(micros);
    let local = arithmetic::shift(micros, i64::from(east))?;
    Ok(Datum::TimeTz(TimeTz { micros: local.rem_euclid(DAY_MICROS), west: -east }))
}
