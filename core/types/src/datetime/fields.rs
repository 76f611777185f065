//! `extract` and `date_trunc` for dates, times, timestamps and intervals.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::interval::{Interval, MONTH_DAYS};
use super::keywords::Unit;
use super::zone::TimeZone;
use super::{
    Civil, DATE_INFINITY, DATE_NEG_INFINITY, DAY_MICROS, EPOCH_DAYS, HOUR_MICROS, JULIAN_DAY,
    MINUTE_MICROS, SECOND_MICROS, TIMESTAMP_INFINITY, TIMESTAMP_NEG_INFINITY, TimeTz, arithmetic,
    civil_from_days, days_from_civil, is_infinite, out_of_range, timestamp_is_valid,
};
use crate::Numeric;

const SPECIAL_VALUES: [&str; 7] =
    ["infinity", "-infinity", "now", "today", "tomorrow", "yesterday", "allballs"];

/// The source value of `extract`.
#[derive(Clone, Copy, Debug)]
pub enum Moment<'z> {
    Date(i32),
    Timestamp(i64),
    /// A UTC timestamp and the zone in which its fields are evaluated.
    TimestampTz(i64, &'z TimeZone),
    Time(i64),
    TimeTz(TimeTz),
    Interval(Interval),
}

/// A field name accepted by `extract`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Unit(Unit),
    Epoch,
    Julian,
    Weekday,
    IsoWeekday,
    DayOfYear,
    IsoYear,
    Zone,
    ZoneHour,
    ZoneMinute,
}

impl Field {
    fn named(name: &str) -> Option<Field> {
        let lower = name.to_ascii_lowercase();
        Some(match lower.as_str() {
            "epoch" => Field::Epoch,
            "julian" | "jd" | "j" => Field::Julian,
            "dow" => Field::Weekday,
            "isodow" => Field::IsoWeekday,
            "doy" => Field::DayOfYear,
            "isoyear" => Field::IsoYear,
            "timezone" => Field::Zone,
            "timezone_hour" => Field::ZoneHour,
            "timezone_minute" => Field::ZoneMinute,
            unit => Field::Unit(Unit::named(unit)?),
        })
    }

    fn is_of_clock(self) -> bool {
        use Unit::{Hour, Microsecond, Millisecond, Minute, Second};
        matches!(self, Field::Unit(Microsecond | Millisecond | Second | Minute | Hour))
    }

    fn is_of_zone(self) -> bool {
        matches!(self, Field::Zone | Field::ZoneHour | Field::ZoneMinute)
    }

    /// Returns whether the field increases monotonically with time. Such fields are infinite for an
    /// infinite input.
    fn grows(self) -> bool {
        use Unit::{Century, Decade, Millennium, Year};
        let is_unit = matches!(self, Field::Unit(Year | Decade | Century | Millennium));
        is_unit || matches!(self, Field::Epoch | Field::Julian | Field::IsoYear)
    }
}

impl Moment<'_> {
    fn type_name(self) -> &'static str {
        match self {
            Moment::Date(_) => "date",
            Moment::Timestamp(_) => "timestamp without time zone",
            Moment::TimestampTz(..) => "timestamp with time zone",
            Moment::Time(_) => "time without time zone",
            Moment::TimeTz(_) => "time with time zone",
            Moment::Interval(_) => "interval",
        }
    }

    fn has(self, field: Field) -> bool {
        match self {
            Moment::Date(_) => !field.is_of_clock() && !field.is_of_zone(),
            Moment::Timestamp(micros) => !field.is_of_zone() || is_infinite(micros),
            Moment::TimestampTz(..) => true,
            Moment::Time(_) => field.is_of_clock() || field == Field::Epoch,
            Moment::TimeTz(_) => field.is_of_clock() || field.is_of_zone() || field == Field::Epoch,
            Moment::Interval(_) => {
                field == Field::Epoch || matches!(field, Field::Unit(unit) if unit != Unit::Week)
            }
        }
    }

    /// Returns 1 for `infinity`, -1 for `-infinity`, and `None` for a finite value.
    fn infinite_sign(self) -> Option<i64> {
        match self {
            Moment::Date(DATE_INFINITY) => Some(1),
            Moment::Date(DATE_NEG_INFINITY) => Some(-1),
            Moment::Timestamp(TIMESTAMP_INFINITY) | Moment::TimestampTz(TIMESTAMP_INFINITY, _) => {
                Some(1)
            }
            Moment::Timestamp(TIMESTAMP_NEG_INFINITY)
            | Moment::TimestampTz(TIMESTAMP_NEG_INFINITY, _) => Some(-1),
            _ => None,
        }
    }
}

fn unit_error(name: &str, known: bool, type_name: &str) -> SqlError {
    if known {
        let message = format!("unit \"{name}\" not supported for type {type_name}");
        SqlError::new(SqlState::FeatureNotSupported, message)
    } else {
        let message = format!("unit \"{name}\" not recognized for type {type_name}");
        SqlError::new(SqlState::InvalidParameterValue, message)
    }
}

/// Implements `extract(name FROM source)`. Returns `None` (SQL NULL) for a non-monotonic field of
/// an infinite value.
///
/// Errors: 22023 for an unknown field, 0A000 for a field that the type does not support.
pub fn extract(name: &str, moment: Moment<'_>) -> SqlResult<Option<Numeric>> {
    let field = Field::named(name);
    let Some(field) = field.filter(|field| moment.has(*field)) else {
        let name = name.to_ascii_lowercase();
        // For types with a date, PostgreSQL also recognizes special values such as `now` as unit
        // names.
        let has_date =
            matches!(moment, Moment::Date(_) | Moment::Timestamp(_) | Moment::TimestampTz(..));
        let is_known = field.is_some() || has_date && SPECIAL_VALUES.contains(&name.as_str());
        return Err(unit_error(&name, is_known, moment.type_name()));
    };
    if let Some(sign) = moment.infinite_sign() {
        let infinity = if sign > 0 { Numeric::Infinity } else { Numeric::NegInfinity };
        return Ok(field.grows().then_some(infinity));
    }
    Ok(Some(match moment {
        Moment::Date(days) => match field {
            Field::Epoch => Numeric::from((i64::from(days) + EPOCH_DAYS) * 86_400),
            Field::Julian => Numeric::from(i64::from(days) + JULIAN_DAY),
            _ => Numeric::from(of_day(field, i64::from(days))),
        },
        Moment::Timestamp(micros) => of_timestamp(field, micros, micros),
        Moment::TimestampTz(micros, zone) => {
            let east = zone.seconds_at(micros);
            let local = micros + i64::from(east) * SECOND_MICROS;
            if field.is_of_zone() {
                of_zone(field, east)
            } else {
                of_timestamp(field, local, micros)
            }
        }
        Moment::Time(micros) => of_clock(field, micros),
        Moment::TimeTz(time) if field.is_of_zone() => of_zone(field, -time.west),
        Moment::TimeTz(time) if field == Field::Epoch => Numeric::from_parts(time.utc_micros(), 6),
        Moment::TimeTz(time) => of_clock(field, time.micros),
        Moment::Interval(interval) => of_interval(field, interval),
    }))
}

/// Extracts a field from the `local` timestamp, except for `epoch`, which uses `utc`.
fn of_timestamp(field: Field, local: i64, utc: i64) -> Numeric {
    let (days, time) = (local.div_euclid(DAY_MICROS), local.rem_euclid(DAY_MICROS));
    match field {
        Field::Epoch => {
            let micros = i128::from(utc) + i128::from(EPOCH_DAYS) * i128::from(DAY_MICROS);
            Numeric::from_digits(micros, 6)
        }
        Field::Julian => {
            let fraction = Numeric::from_parts(time, 6).divide(&Numeric::from(86_400));
            let day = Numeric::from(days + JULIAN_DAY);
            fraction.and_then(|fraction| day.add(&fraction)).unwrap_or(Numeric::NaN)
        }
        field if field.is_of_clock() => of_clock(field, time),
        field => Numeric::from(of_day(field, days)),
    }
}

/// Extracts a field from a time of day or from the time part of an interval.
fn of_clock(field: Field, micros: i64) -> Numeric {
    match field {
        Field::Unit(Unit::Microsecond) => Numeric::from(micros % MINUTE_MICROS),
        Field::Unit(Unit::Millisecond) => Numeric::from_parts(micros % MINUTE_MICROS, 3),
        Field::Unit(Unit::Second) => Numeric::from_parts(micros % MINUTE_MICROS, 6),
        Field::Unit(Unit::Minute) => Numeric::from(micros / MINUTE_MICROS % 60),
        Field::Unit(Unit::Hour) => Numeric::from(micros / HOUR_MICROS),
        _ => Numeric::from_parts(micros, 6),
    }
}

fn of_zone(field: Field, east: i32) -> Numeric {
    Numeric::from(i64::from(match field {
        Field::ZoneHour => east / 3600,
        Field::ZoneMinute => east / 60 % 60,
        _ => east,
    }))
}

fn of_day(field: Field, days: i64) -> i64 {
    let civil = civil_from_days(days);
    match field {
        Field::Unit(Unit::Day) => civil.day,
        Field::Unit(Unit::Week) => iso_week(days).0,
        Field::Unit(Unit::Month) => civil.month,
        Field::Unit(Unit::Quarter) => (civil.month - 1) / 3 + 1,
        Field::Unit(Unit::Year) => shown_year(civil.year),
        Field::Unit(Unit::Decade) => civil.year.div_euclid(10),
        Field::Unit(Unit::Century) => century(civil.year),
        Field::Unit(Unit::Millennium) => millennium(civil.year),
        Field::Weekday => (days + 6).rem_euclid(7),
        Field::IsoWeekday => iso_weekday(days),
        Field::DayOfYear => day_of_year(days),
        Field::IsoYear => shown_year(iso_week(days).1),
        _ => 0,
    }
}

fn of_interval(field: Field, interval: Interval) -> Numeric {
    let (months, years) = (i64::from(interval.months % 12), i64::from(interval.months / 12));
    let number = match field {
        Field::Epoch => {
            // As in PostgreSQL, a year counts as 365.25 days.
            let quarter_days = years * 1_461 + 4 * (months * MONTH_DAYS + i64::from(interval.days));
            let micros =
                i128::from(quarter_days) * i128::from(DAY_MICROS / 4) + i128::from(interval.micros);
            return Numeric::from_digits(micros, 6);
        }
        Field::Unit(Unit::Day) => i64::from(interval.days),
        Field::Unit(Unit::Month) => months,
        Field::Unit(Unit::Quarter) => months / 3 + 1,
        Field::Unit(Unit::Year) => years,
        Field::Unit(Unit::Decade) => years / 10,
        Field::Unit(Unit::Century) => years / 100,
        Field::Unit(Unit::Millennium) => years / 1_000,
        field => return of_clock(field, interval.micros),
    };
    Numeric::from(number)
}

/// Returns the one-based day of the year for `days` since 2000-01-01.
pub fn day_of_year(days: i64) -> i64 {
    let year = civil_from_days(days).year;
    days - days_from_civil(Civil { year, month: 1, day: 1 }) + 1
}

/// Returns the ISO day of the week (Monday is 1, Sunday is 7) for `days` since 2000-01-01.
pub fn iso_weekday(days: i64) -> i64 {
    (days + 5).rem_euclid(7) + 1
}

/// Returns the ISO week number and ISO year for `days` since 2000-01-01.
pub fn iso_week(days: i64) -> (i64, i64) {
    // An ISO week belongs to the year that contains its Thursday.
    let thursday = days - iso_weekday(days) + 4;
    let year = civil_from_days(thursday).year;
    let first = days_from_civil(Civil { year, month: 1, day: 1 });
    ((thursday - first) / 7 + 1, year)
}

/// Returns the Monday of an ISO week, in days since 2000-01-01.
pub fn iso_week_start(year: i64, week: i64) -> i64 {
    let fourth = days_from_civil(Civil { year, month: 1, day: 4 });
    fourth - iso_weekday(fourth) + 1 + (week - 1) * 7
}

/// Converts an astronomical year to SQL's numbering, which has no year 0: 1 BC is -1.
pub fn shown_year(year: i64) -> i64 {
    if year > 0 { year } else { year - 1 }
}

/// Returns the century of an astronomical year (year 0 is 1 BC). Centuries BC are negative.
pub fn century(year: i64) -> i64 {
    if year > 0 { (year + 99) / 100 } else { -((99 - (year - 1)) / 100) }
}

fn millennium(year: i64) -> i64 {
    if year > 0 { (year + 999) / 1000 } else { -((999 - (year - 1)) / 1000) }
}

/// Implements `date_trunc(field, timestamp)`.
pub fn truncate(name: &str, micros: i64) -> SqlResult<i64> {
    // PostgreSQL does not validate the unit for infinite timestamps.
    if is_infinite(micros) {
        return Ok(micros);
    }
    truncate_local(unit_of(name, Moment::Timestamp(micros))?, micros)
}

/// Implements `date_trunc(field, timestamptz)`, truncating in the local time of `zone`.
pub fn truncate_in_zone(name: &str, micros: i64, zone: &TimeZone) -> SqlResult<i64> {
    if is_infinite(micros) {
        return Ok(micros);
    }
    let unit = unit_of(name, Moment::TimestampTz(micros, zone))?;
    let east = i64::from(zone.seconds_at(micros));
    let local = truncate_local(unit, arithmetic::shift(micros, east)?)?;
    // Units smaller than a day keep the original UTC offset, because the local time is ambiguous in
    // the hour that repeats when daylight-saving time ends.
    if Field::Unit(unit).is_of_clock() {
        return arithmetic::shift(local, -east);
    }
    arithmetic::from_local(local, zone)
}

fn unit_of(name: &str, moment: Moment<'_>) -> SqlResult<Unit> {
    match Field::named(name) {
        Some(Field::Unit(unit)) => Ok(unit),
        other => {
            let name = name.to_ascii_lowercase();
            let is_known = other.is_some_and(Field::is_of_zone);
            Err(unit_error(&name, is_known, moment.type_name()))
        }
    }
}

fn truncate_local(unit: Unit, micros: i64) -> SqlResult<i64> {
    let floor = |unit: i64| Ok(micros.div_euclid(unit) * unit);
    let days = micros.div_euclid(DAY_MICROS);
    let civil = civil_from_days(days);
    let first_of = |year: i64, month: i64| days_from_civil(Civil { year, month, day: 1 });
    let day = match unit {
        Unit::Microsecond => return Ok(micros),
        Unit::Millisecond => return floor(1_000),
        Unit::Second => return floor(SECOND_MICROS),
        Unit::Minute => return floor(MINUTE_MICROS),
        Unit::Hour => return floor(HOUR_MICROS),
        Unit::Day => days,
        Unit::Week => days - iso_weekday(days) + 1,
        Unit::Month => first_of(civil.year, civil.month),
        Unit::Quarter => first_of(civil.year, (civil.month - 1) / 3 * 3 + 1),
        Unit::Year => first_of(civil.year, 1),
        Unit::Decade => first_of(civil.year.div_euclid(10) * 10, 1),
        Unit::Century => first_of((civil.year - 1).div_euclid(100) * 100 + 1, 1),
        Unit::Millennium => first_of((civil.year - 1).div_euclid(1000) * 1000 + 1, 1),
    };
    match day.checked_mul(DAY_MICROS) {
        Some(micros) if timestamp_is_valid(micros) => Ok(micros),
        _ => Err(out_of_range("timestamp")),
    }
}

/// Implements `date_trunc(field, interval)`.
pub fn truncate_interval(name: &str, interval: Interval) -> SqlResult<Interval> {
    let unit = unit_of(name, Moment::Interval(interval))?;
    let months = |unit: i32| Interval::new(interval.months / unit * unit, 0, 0);
    let time = |unit: i64| Interval { micros: interval.micros / unit * unit, ..interval };
    Ok(match unit {
        Unit::Microsecond => interval,
        Unit::Millisecond => time(1_000),
        Unit::Second => time(SECOND_MICROS),
        Unit::Minute => time(MINUTE_MICROS),
        Unit::Hour => time(HOUR_MICROS),
        Unit::Day => Interval { micros: 0, ..interval },
        Unit::Week => {
            return Err(unit_error(&name.to_ascii_lowercase(), true, "interval")
                .with_detail("Months usually have fractional weeks."));
        }
        Unit::Month => months(1),
        Unit::Quarter => months(3),
        Unit::Year => months(12),
        Unit::Decade => months(120),
        Unit::Century => months(1_200),
        Unit::Millennium => months(12_000),
    })
}
