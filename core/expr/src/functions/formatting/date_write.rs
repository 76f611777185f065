//! Formatting of timestamps and intervals for `to_char`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::extract_trunc::{
    day_of_year, display_year, iso_week, iso_week_start, iso_weekday,
};
use basalt_types::datetime::zone::Offset;
use basalt_types::datetime::{
    CivilDate, DAY_MICROS, HOUR_MICROS, Interval, JULIAN_DAY, MINUTE_MICROS, SECOND_MICROS,
    civil_from_days, days_from_civil,
};

use super::date_pattern::{DateToken, Field, FieldToken, LetterCase};
use super::ordinal_suffix;

pub const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
pub const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
/// The months in Roman numerals, starting with January.
pub const ROMAN_MONTHS: [&str; 12] =
    ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

/// The broken-down fields of the local timestamp or interval to format.
pub struct DateTimeFields<'z> {
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    /// Microseconds since midnight, or the time part of an interval.
    time: i64,
    /// Days since 2000-01-01; `None` for an interval.
    date: Option<i64>,
    offset: Option<Offset<'z>>,
}

impl<'z> DateTimeFields<'z> {
    /// Breaks down a local timestamp, given in microseconds since 2000-01-01. `offset` is its time
    /// zone offset, if it has one.
    pub fn timestamp(local: i64, offset: Option<Offset<'z>>) -> DateTimeFields<'z> {
        let days = local.div_euclid(DAY_MICROS);
        let CivilDate { year, month, day } = civil_from_days(days);
        let (time, date) = (local.rem_euclid(DAY_MICROS), Some(days));
        DateTimeFields { year, month, day, day_of_year: day_of_year(days), time, date, offset }
    }

    pub fn interval(interval: Interval) -> DateTimeFields<'static> {
        let (months, day) = (i64::from(interval.months), i64::from(interval.days));
        DateTimeFields {
            year: months / 12,
            month: months % 12,
            day,
            day_of_year: months * 30 + day,
            time: interval.micros,
            date: None,
            offset: None,
        }
    }

    fn weekday(&self) -> i64 {
        self.date.map_or(0, |days| (days + 6).rem_euclid(7))
    }

    /// Returns the year to display: the positive year within its era for a date, and the signed
    /// value for an interval.
    fn display_year(&self, year: i64) -> i64 {
        if self.date.is_some() { display_year(year).abs() } else { year }
    }

    /// Returns the date in days since 2000-01-01. An interval has no date, so its year, month and
    /// day fields are interpreted as one, with months below 1 counting back into the previous year
    /// as in PostgreSQL.
    fn days(&self) -> i64 {
        let DateTimeFields { year, month, day, .. } = *self;
        let from = |year, month| days_from_civil(CivilDate { year, month, day });
        self.date.unwrap_or_else(|| match month {
            1.. => from(year, month),
            -9..=0 => from(year - 1, month + 12),
            -10 => from(year - 1, 3) - 31,
            _ => from(year - 1, 3) - 61,
        })
    }

    /// Returns the ISO year, clamped to within one of the year, because an interval can have any
    /// number of days.
    fn iso_year(&self) -> i64 {
        iso_week(self.days()).1.clamp(self.year - 1, self.year + 1)
    }

    /// Returns the days since the start of the ISO year.
    fn days_in_iso_year(&self) -> i64 {
        self.days() - iso_week_start(self.iso_year(), 1)
    }
}

/// Formats `fields` according to the template `parts`. Fails with 22007 if an interval is formatted
/// with a field that needs a calendar date.
pub fn write(parts: &[DateToken], fields: &DateTimeFields<'_>) -> SqlResult<String> {
    let mut out = String::new();
    for part in parts {
        match part {
            DateToken::Field(part) => write_field(part, fields, &mut out)?,
            DateToken::Separator(c) | DateToken::Space(c) | DateToken::Text(c) => out.push(*c),
        }
    }
    Ok(out)
}

fn cased(text: &str, case: LetterCase) -> String {
    match case {
        LetterCase::Upper => text.to_uppercase(),
        LetterCase::Capitalized => text.to_owned(),
        LetterCase::Lower => text.to_lowercase(),
    }
}

/// Formats `value` zero-padded to `width` characters, unless the template keyword `part` has the
/// `FM` prefix, which suppresses padding.
fn padded(value: i64, width: usize, part: &FieldToken) -> String {
    let width = if part.fill_mode { 0 } else { width };
    format!("{value:0width$}")
}

/// Formats `value` zero-padded to `width` digits, not counting a minus sign, unless the template
/// keyword `part` has the `FM` prefix, which suppresses padding.
fn signed(value: i64, width: usize, part: &FieldToken) -> String {
    padded(value, width + usize::from(value < 0), part)
}

/// Returns whether `field` needs a calendar date and is therefore invalid for an interval.
fn requires_date(field: Field) -> bool {
    matches!(
        field,
        Field::ZoneName
            | Field::ZoneHour
            | Field::ZoneMinute
            | Field::Offset
            | Field::Era
            | Field::MonthName
            | Field::MonthShort
            | Field::DayName
            | Field::DayShort
            | Field::Weekday
            | Field::IsoWeekday
    )
}

fn write_field(part: &FieldToken, fields: &DateTimeFields<'_>, out: &mut String) -> SqlResult<()> {
    let field = part.keyword.field;
    if fields.date.is_none() && requires_date(field) {
        let message = "invalid format specification for an interval value";
        return Err(SqlError::new(SqlState::InvalidDatetimeFormat, message)
            .with_hint("Intervals are not tied to specific calendar dates."));
    }
    let text = match number(part, fields) {
        Some(number) => {
            let suffix = part.ordinal.map(|case| ordinal_suffix(&number, case));
            format!("{number}{}", suffix.transpose()?.unwrap_or_default())
        }
        None => text_field(part, fields),
    };
    out.push_str(&text);
    Ok(())
}

/// Formats the numeric date or time field that the template keyword `part` selects from `fields`.
/// The caller may append an ordinal suffix. Returns `None` if the keyword is not numeric.
fn number(part: &FieldToken, fields: &DateTimeFields<'_>) -> Option<String> {
    let (hour, minute) = (fields.time / HOUR_MICROS, fields.time / MINUTE_MICROS % 60);
    let (second, micros) = (fields.time / SECOND_MICROS % 60, fields.time % SECOND_MICROS);
    let last_digits = |year: i64, count: u8| fields.display_year(year) % 10i64.pow(count.into());
    let year = |year: i64, count: u8| {
        let value = if count == 4 { fields.display_year(year) } else { last_digits(year, count) };
        // A negative interval reserves a position for the sign in the ISO year too.
        let has_sign = fields.display_year(fields.year) < 0;
        padded(value, usize::from(count) + usize::from(has_sign), part)
    };
    Some(match part.keyword.field {
        Field::Hour24 => signed(hour, 2, part),
        Field::Hour12 => {
            // The width depends on the sign of the hour, even if it is displayed as 12.
            let value = if hour % 12 == 0 { 12 } else { hour % 12 };
            let width = if part.fill_mode { 0 } else { 2 + usize::from(hour < 0) };
            format!("{value:0width$}")
        }
        Field::Minute => signed(minute, 2, part),
        Field::Second => signed(second, 2, part),
        Field::SecondOfDay => (fields.time / SECOND_MICROS).to_string(),
        Field::Fraction(digits) => {
            let value = micros / 10i64.pow(6 - u32::from(digits));
            format!("{value:0width$}", width = digits.into())
        }
        Field::Month => signed(fields.month, 2, part),
        Field::Day => padded(fields.day, 2, part),
        Field::DayOfYear => padded(fields.day_of_year, 3, part),
        Field::IsoDayOfYear => padded(fields.days_in_iso_year() + 1, 3, part),
        Field::Weekday => (fields.weekday() + 1).to_string(),
        Field::IsoWeekday => iso_weekday(fields.days()).to_string(),
        Field::Week => padded((fields.day_of_year - 1) / 7 + 1, 2, part),
        Field::IsoWeek => padded(fields.days_in_iso_year() / 7 + 1, 2, part),
        Field::WeekOfMonth => ((fields.day - 1) / 7 + 1).to_string(),
        Field::Quarter if fields.month == 0 => return None,
        Field::Quarter => ((fields.month - 1) / 3 + 1).to_string(),
        Field::Century => {
            let century = match (fields.date, fields.year) {
                (None, year) => year / 100,
                (_, year) if year > 0 => (year - 1) / 100 + 1,
                (_, year) => year / 100 - 1,
            };
            signed(century, 2, part)
        }
        Field::Year(digits) => year(fields.year, digits),
        Field::IsoYear(digits) => year(fields.iso_year(), digits),
        Field::YearWithComma => {
            let year = fields.display_year(fields.year);
            format!("{},{:03}", year / 1000, year % 1000)
        }
        Field::Julian => (fields.days() + JULIAN_DAY).to_string(),
        _ => return None,
    })
}

fn text_field(part: &FieldToken, fields: &DateTimeFields<'_>) -> String {
    let case = part.case;
    let with_periods = part.keyword.name.contains('.');
    let either = |is_second: bool, names: [&str; 2], with_periods_names: [&str; 2]| {
        let names = if with_periods { with_periods_names } else { names };
        cased(names[usize::from(is_second)], case)
    };
    let name = |name: &str, width: usize| {
        let width = if part.fill_mode { 0 } else { width };
        format!("{:width$}", cased(name, case))
    };
    let month = (fields.month - 1).clamp(0, 11) as usize;
    let offset = fields.offset.as_ref();
    let east = offset.map_or(0, |offset| offset.seconds);
    let sign = if east < 0 { '-' } else { '+' };
    match part.keyword.field {
        Field::Meridiem => {
            let hour = fields.time / HOUR_MICROS;
            either(hour % 24 >= 12, ["AM", "PM"], ["A.M.", "P.M."])
        }
        Field::Era => either(fields.year <= 0, ["AD", "BC"], ["A.D.", "B.C."]),
        Field::MonthName => name(MONTHS[month], 9),
        Field::MonthShort => name(&MONTHS[month][..3], 0),
        Field::DayName => name(DAYS[fields.weekday() as usize], 9),
        Field::DayShort => name(&DAYS[fields.weekday() as usize][..3], 0),
        Field::Roman if fields.month == 0 && fields.year == 0 => String::new(),
        Field::Roman => {
            // The months of a negative interval count backward from December.
            let at = match fields.month {
                0 if fields.year >= 0 => 11,
                0 => 0,
                month if month < 0 => 12 + month,
                month => month - 1,
            };
            name(ROMAN_MONTHS[at as usize], 4)
        }
        Field::ZoneName => offset.map_or(String::new(), |o| cased(&o.abbreviation, case)),
        Field::ZoneHour => format!("{sign}{:02}", east.abs() / 3600),
        Field::ZoneMinute => format!("{:02}", east.abs() / 60 % 60),
        Field::Offset => {
            let width = if part.fill_mode { 0 } else { 2 };
            let hours = format!("{sign}{:0width$}", east.abs() / 3600);
            match east.abs() % 3600 {
                0 => hours,
                rest => format!("{hours}:{:02}", rest / 60),
            }
        }
        _ => String::new(),
    }
}
