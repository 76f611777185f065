//! `AT TIME ZONE`, and what types with a time zone convert to.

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
        // PostgreSQL does not look at the zone then.
        if datetime::is_infinite(micros) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(micros, i64::from(offset_of(text(a, 0)?)?.seconds_at(micros))).map(Datum::Timestamp)
    }),
    row(2069, "timezone", &[TEXT, TIMESTAMP], TIMESTAMPTZ, |a, _| {
        let local = timestamp(a, 1)?;
        if datetime::is_infinite(local) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(local, -i64::from(offset_of(text(a, 0)?)?.seconds_of_local(local))).map(Datum::Timestamp)
    }),
    row(2037, "timezone", &[TEXT, TIMETZ], TIMETZ, |a, c| {
        let east = offset_of(text(a, 0)?)?.seconds_at(c.transaction_time);
        Ok(Datum::TimeTz(moved(timetz(a, 1)?, east)))
    }).stable(),
    row(1026, "timezone", &[INTERVAL, TIMESTAMPTZ], TIMESTAMP, |a, _| {
        if datetime::is_infinite(timestamp(a, 1)?) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(timestamp(a, 1)?, seconds(interval(a, 0)?)?).map(Datum::Timestamp)
    }),
    row(2070, "timezone", &[INTERVAL, TIMESTAMP], TIMESTAMPTZ, |a, _| {
        if datetime::is_infinite(timestamp(a, 1)?) {
            return Ok(a[1].clone());
        }
        arithmetic::shift(timestamp(a, 1)?, -seconds(interval(a, 0)?)?).map(Datum::Timestamp)
    }),
    row(2038, "timezone", &[INTERVAL, TIMETZ], TIMETZ, |a, _| {
        Ok(Datum::TimeTz(moved(timetz(a, 1)?, seconds(interval(a, 0)?)? as i32)))
    }),
];

/// What a zone's name or abbreviation stands for. 22023 for one that is neither.
pub fn offset_of(name: &str) -> SqlResult<NamedOffset> {
    NamedOffset::named(name).ok_or_else(|| unknown_zone(name))
}

/// As [`offset_of`], where an offset from UTC may stand as well: `+02` is east.
pub fn offset_given(name: &str) -> SqlResult<NamedOffset> {
    match datetime::parse_offset(name)? {
        Some(seconds) => Ok(NamedOffset::Fixed { seconds, is_daylight: false }),
        None => offset_of(name),
    }
}

/// The zone of a name; of an abbreviation, one that always has its offset.
pub fn named(name: &str) -> SqlResult<TimeZone> {
    let zone = match offset_of(name)? {
        NamedOffset::Zone(zone) | NamedOffset::Called(_, zone) => Some(zone),
        NamedOffset::Fixed { seconds, .. } => TimeZone::fixed(seconds),
    };
    zone.ok_or_else(|| unknown_zone(name))
}

/// Seconds east of UTC.
fn seconds(interval: Interval) -> SqlResult<i64> {
    if interval.months != 0 || interval.days != 0 {
        let shown = basalt_types::datetime::interval_text(interval, Default::default());
        let message = format!("interval time zone \"{shown}\" must not include months or days");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    Ok(interval.micros / SECOND_MICROS)
}

/// The same moment of the day on other clocks.
fn moved(time: TimeTz, east: i32) -> TimeTz {
    let micros = (time.utc_micros() + i64::from(east) * SECOND_MICROS).rem_euclid(DAY_MICROS);
    TimeTz { micros, west: -east }
}

/// The time of day of a moment on a zone's clocks.
pub fn to_timetz(micros: i64, zone: &TimeZone) -> SqlResult<Datum> {
    let east = zone.seconds_at(micros);
    let local = arithmetic::shift(micros, i64::from(east))?;
    Ok(Datum::TimeTz(TimeTz { micros: local.rem_euclid(DAY_MICROS), west: -east }))
}
