//! Parsing of dates and times for `to_timestamp(text, template)` and `to_date`.
//!
//! Each template element consumes input from left to right. Unless the template has `FX`, blanks
//! around fields are ignored, and a separator in the template matches any one separator or none.
//! The parsed fields are then combined into a date and a time.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::extract_trunc::iso_week_start;
use basalt_types::datetime::{
    CivilDate, DAY_MICROS, HOUR_MICROS, JULIAN_DAY, MINUTE_MICROS, SECOND_MICROS, civil_from_days,
    days_from_civil, month_days,
};

use super::date_pattern::{Calendar, DateToken, Field, FieldToken};
use super::date_write::{DAYS, MONTHS, ROMAN_MONTHS};

/// A parsed local date and time, with its UTC offset if the input had one.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedDateTime {
    /// Days since 2000-01-01.
    pub days: i64,
    /// Microseconds since midnight.
    pub time: i64,
    /// The offset in seconds east of UTC, or `None` if the input has no time zone.
    pub offset: Option<i64>,
    /// The number of fractional digits to which the template rounds the seconds, if it does.
    pub precision: Option<i32>,
}

/// The numeric values of the parsed fields. As in PostgreSQL, 0 means that a field was not given.
#[derive(Default)]
struct ParsedFields {
    calendar: Option<Calendar>,
    is_12_hour_clock: bool,
    /// 1 for PM, and 0 for AM.
    pm: i64,
    hour: i64,
    minute: i64,
    second: i64,
    second_of_day: i64,
    millis: i64,
    micros: i64,
    precision: Option<i32>,
    /// The day of the week, from 1 for Sunday.
    weekday: i64,
    day: i64,
    day_of_year: i64,
    month: i64,
    year: i64,
    /// The number of year digits in the template.
    year_digits: u8,
    /// 1 for BC, and 0 for AD.
    bc: i64,
    week: i64,
    week_of_month: i64,
    century: i64,
    julian: i64,
    zone_sign: i64,
    zone_hour: i64,
    zone_minute: i64,
}

fn bad_value(message: String) -> SqlError {
    SqlError::new(SqlState::InvalidDatetimeFormat, message)
}

fn is_blank(c: char) -> bool {
    c.is_ascii_whitespace() || c == '\u{b}'
}

fn skip_character(text: &str) -> &str {
    let mut characters = text.chars();
    characters.next();
    characters.as_str()
}

/// Parses `text` according to the template `parts`. Fails with 22007 for malformed input and 22008
/// for a field that is out of range.
pub fn read(text: &str, parts: &[DateToken]) -> SqlResult<ParsedDateTime> {
    let mut fields = ParsedFields::default();
    let mut rest = text;
    let mut is_exact = false;
    // The number of input characters skipped beyond the template's own separators.
    let mut extra = 0i64;
    for (at, part) in parts.iter().enumerate() {
        if rest.is_empty() {
            break;
        }
        let begins_exact =
            matches!(part, DateToken::Field(part) if part.keyword.field == Field::Exact);
        if !is_exact && !begins_exact && (at == 0 || matches!(part, DateToken::Field(_))) {
            extra += skip_blanks(&mut rest);
        }
        match part {
            DateToken::Separator(_) | DateToken::Space(_) if is_exact => {
                rest = skip_character(rest)
            }
            DateToken::Separator(_) | DateToken::Space(_) => {
                extra -= 1;
                if rest.starts_with(|c: char| is_blank(c) || c.is_ascii_punctuation()) {
                    rest = &rest[1..];
                    extra += 1;
                }
            }
            // The matching input character may already have been skipped as a blank.
            DateToken::Text(_) if !is_exact && extra > 0 => extra -= 1,
            DateToken::Text(_) => rest = skip_character(rest),
            DateToken::Field(part) if part.keyword.field == Field::Exact => is_exact = true,
            DateToken::Field(part) => {
                let skipped_minus = extra > 0 && text[..text.len() - rest.len()].ends_with('-');
                let is_variable_width = ends_number(part, parts.get(at + 1));
                let mut reader = FieldParser { rest, part, is_variable_width, skipped_minus };
                reader.field(&mut fields)?;
                rest = reader.rest;
                if !is_exact {
                    extra = skip_blanks(&mut rest);
                }
            }
        }
    }
    fields.resolve(text)
}

/// Like [`read`], with the rules of the SQL standard: `text` must have every separator and field of
/// the template, and nothing else.
pub fn read_exactly(text: &str, parts: &[DateToken]) -> SqlResult<ParsedDateTime> {
    let (mut fields, mut rest) = (ParsedFields::default(), text);
    for (at, part) in parts.iter().enumerate() {
        if rest.is_empty() {
            return Err(bad_value("input string is too short for datetime format".into()));
        }
        let skip = |kind: &str, expected: char| {
            let unmatched = || bad_value(format!("unmatched format {kind} \"{expected}\""));
            rest.strip_prefix(expected).ok_or_else(unmatched)
        };
        rest = match part {
            DateToken::Separator(c) | DateToken::Space(c) => skip("separator", *c)?,
            DateToken::Text(c) => skip("character", *c)?,
            DateToken::Field(part) => {
                let is_variable_width = ends_number(part, parts.get(at + 1));
                let mut reader =
                    FieldParser { rest, part, is_variable_width, skipped_minus: false };
                reader.field(&mut fields)?;
                reader.rest
            }
        };
    }
    if !rest.chars().all(is_blank) {
        let message = "trailing characters remain in input string after datetime format";
        return Err(bad_value(message.into()));
    }
    fields.resolve(text)
}

fn skip_blanks(rest: &mut &str) -> i64 {
    let trimmed = rest.trim_start_matches(is_blank);
    let skipped = rest.len() - trimmed.len();
    *rest = trimmed;
    skipped as i64
}

/// Returns whether the numeric field `part` can be read up to the first non-digit instead of at a
/// fixed width. That is the case if it has an ordinal suffix or the `next` template token cannot
/// start with a digit.
fn ends_number(part: &FieldToken, next: Option<&DateToken>) -> bool {
    part.ordinal.is_some()
        || match next {
            None => true,
            Some(DateToken::Field(next)) => !next.keyword.is_digits,
            Some(DateToken::Separator(c) | DateToken::Space(c) | DateToken::Text(c)) => {
                !c.is_ascii_digit()
            }
        }
}

/// A parser for one field of the input.
struct FieldParser<'t, 'p> {
    rest: &'t str,
    part: &'p FieldToken,
    is_variable_width: bool,
    /// Whether the preceding character was a minus sign that was consumed as a separator.
    skipped_minus: bool,
}

impl FieldParser<'_, '_> {
    fn field(&mut self, fields: &mut ParsedFields) -> SqlResult<()> {
        self.check_calendar(fields)?;
        match self.part.keyword.field {
            Field::Meridiem => {
                let names = if self.has_periods() { ["A.M.", "P.M."] } else { ["AM", "PM"] };
                let value = self.one_of(&names)?;
                self.set(&mut fields.pm, value)?;
                fields.is_12_hour_clock = true;
            }
            Field::Era => {
                let names = if self.has_periods() { ["A.D.", "B.C."] } else { ["AD", "BC"] };
                let value = self.one_of(&names)?;
                self.set(&mut fields.bc, value)?;
            }
            Field::Hour12 => {
                self.number(&mut fields.hour, 2)?;
                fields.is_12_hour_clock = true;
            }
            Field::Hour24 => self.number(&mut fields.hour, 2).map(drop)?,
            Field::Minute => self.number(&mut fields.minute, 2).map(drop)?,
            Field::Second => self.number(&mut fields.second, 2).map(drop)?,
            Field::SecondOfDay => {
                let width = self.part.keyword.name.len();
                self.number(&mut fields.second_of_day, width)?;
            }
            Field::Fraction(3) if self.part.keyword.name == "MS" => {
                // `25` means 250 milliseconds, and `025` means 25.
                let width = self.number(&mut fields.millis, 3)?;
                fields.millis *= 10i64.pow(3u32.saturating_sub(width as u32));
            }
            Field::Fraction(digits) => {
                fields.precision = Some(digits.into());
                let width = self.number(&mut fields.micros, digits.into())?;
                fields.micros *= 10i64.pow(6u32.saturating_sub(width as u32));
            }
            Field::MonthName => {
                let month = self.one_of(&MONTHS)? + 1;
                self.set(&mut fields.month, month)?;
            }
            Field::MonthShort => {
                let month = self.one_of(&MONTHS.map(|name| &name[..3]))? + 1;
                self.set(&mut fields.month, month)?;
            }
            Field::Roman => {
                // Longer numerals are tried first, because `VIII` starts with `VI`.
                let mut names = ROMAN_MONTHS;
                names.reverse();
                let month = 12 - self.one_of(&names)?;
                self.set(&mut fields.month, month)?;
            }
            Field::Month => self.number(&mut fields.month, 2).map(drop)?,
            Field::DayName => {
                let day = self.one_of(&DAYS)?;
                self.set(&mut fields.weekday, day)?;
                fields.weekday += 1;
            }
            Field::DayShort => {
                let day = self.one_of(&DAYS.map(|name| &name[..3]))?;
                self.set(&mut fields.weekday, day)?;
                fields.weekday += 1;
            }
            Field::DayOfYear => self.number(&mut fields.day_of_year, 3).map(drop)?,
            Field::IsoDayOfYear => self.number(&mut fields.day_of_year, 3).map(drop)?,
            Field::Day => self.number(&mut fields.day, 2).map(drop)?,
            Field::Weekday => self.number(&mut fields.weekday, 1).map(drop)?,
            Field::IsoWeekday => {
                self.number(&mut fields.weekday, 1)?;
                fields.weekday = if fields.weekday >= 7 { 1 } else { fields.weekday + 1 };
            }
            Field::Week | Field::IsoWeek => self.number(&mut fields.week, 2).map(drop)?,
            Field::WeekOfMonth => self.number(&mut fields.week_of_month, 1).map(drop)?,
            // The quarter is parsed but ignored, because it does not determine a date.
            Field::Quarter => self.number(&mut 0, 1).map(drop)?,
            Field::Century => self.number(&mut fields.century, 2).map(drop)?,
            Field::YearWithComma => self.year_with_comma(fields)?,
            Field::Year(digits) | Field::IsoYear(digits) => {
                let width = self.number(&mut fields.year, digits.into())?;
                if digits < 4 && width < 4 {
                    fields.year = near_2020(fields.year);
                }
                fields.year_digits = digits;
            }
            Field::Julian => self.number(&mut fields.julian, 1).map(drop)?,
            Field::ZoneHour => {
                fields.zone_sign = if self.skipped_minus { -1 } else { 1 };
                if let Some(sign) = self.rest.chars().next().filter(|c| "+- ".contains(*c)) {
                    fields.zone_sign = if sign == '-' { -1 } else { 1 };
                    self.rest = &self.rest[1..];
                }
                self.number(&mut fields.zone_hour, 2)?;
            }
            Field::ZoneMinute => {
                if fields.zone_sign == 0 {
                    fields.zone_sign = 1;
                }
                self.number(&mut fields.zone_minute, 2)?;
            }
            Field::ZoneName | Field::Offset => {
                let name = self.part.name();
                let message = format!("formatting field \"{name}\" is only supported in to_char");
                return Err(SqlError::new(SqlState::FeatureNotSupported, message));
            }
            Field::Exact => {}
        }
        if self.part.ordinal.is_some() && self.part.keyword.is_digits {
            self.rest = skip_character(skip_character(self.rest));
        }
        Ok(())
    }

    fn check_calendar(&self, fields: &mut ParsedFields) -> SqlResult<()> {
        let Some(calendar) = self.part.keyword.calendar else { return Ok(()) };
        if *fields.calendar.get_or_insert(calendar) == calendar {
            return Ok(());
        }
        Err(bad_value("invalid combination of date conventions".to_owned()).with_hint(
            "Do not mix Gregorian and ISO week date conventions in a formatting template.",
        ))
    }

    fn has_periods(&self) -> bool {
        self.part.keyword.name.contains('.')
    }

    /// Stores the parsed `value` in the date or time `field`, where 0 means unset. Fails if an
    /// earlier template keyword gave the field a different value.
    fn set(&self, field: &mut i64, value: i64) -> SqlResult<()> {
        if *field != 0 && *field != value {
            let name = self.part.name();
            let message = format!("conflicting values for \"{name}\" field in formatting string");
            return Err(bad_value(message).with_detail(
                "This value contradicts a previous setting for the same field type.",
            ));
        }
        *field = value;
        Ok(())
    }

    /// Consumes one of `names`, ignoring case, and returns its index.
    fn one_of(&mut self, names: &[&str]) -> SqlResult<i64> {
        let begins = |name: &&str| {
            self.rest.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
        };
        if let Some(at) = names.iter().position(begins) {
            self.rest = &self.rest[names[at].len()..];
            return Ok(at as i64);
        }
        let word = self.rest.split(is_blank).next().unwrap_or_default();
        let message = format!("invalid value \"{word}\" for \"{}\"", self.part.name());
        Err(bad_value(message)
            .with_detail("The given value did not match any of the allowed values for this field."))
    }

    /// Consumes an integer of `width` characters, or of any width if that is unambiguous, into
    /// `field`. Returns the number of bytes consumed.
    fn number(&mut self, field: &mut i64, width: usize) -> SqlResult<usize> {
        let name = self.part.name();
        let start = self.rest;
        let body = start.trim_start_matches(is_blank);
        let is_any_width = self.part.fill_mode || self.is_variable_width;
        let end = body.char_indices().nth(width).map_or(body.len(), |(at, _)| at);
        let piece = if is_any_width { body } else { &body[..end] };
        let hint = "If your source string is not fixed-width, try using the \"FM\" modifier.";
        if !is_any_width && piece.len() < width {
            let message = format!("source string too short for \"{name}\" formatting field");
            let detail =
                format!("Field requires {width} characters, but only {} remain.", piece.len());
            return Err(bad_value(message).with_detail(detail).with_hint(hint));
        }
        let unsigned = piece.strip_prefix(['+', '-']).unwrap_or(piece);
        let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
        let used = if digits == 0 { 0 } else { piece.len() - unsigned.len() + digits };
        if !is_any_width && used > 0 && used < width {
            let message = format!("invalid value \"{piece}\" for \"{name}\"");
            let detail =
                format!("Field requires {width} characters, but only {used} could be parsed.");
            return Err(bad_value(message).with_detail(detail).with_hint(hint));
        }
        if used == 0 {
            let found = &body[..end];
            let message = format!("invalid value \"{found}\" for \"{name}\"");
            return Err(bad_value(message).with_detail("Value must be an integer."));
        }
        let value: i32 = piece[..used].parse().map_err(|_| {
            let message = format!("value for \"{name}\" in source string is out of range");
            let detail = format!("Value must be in the range {} to {}.", i32::MIN, i32::MAX);
            SqlError::new(SqlState::DatetimeFieldOverflow, message).with_detail(detail)
        })?;
        self.set(field, i64::from(value))?;
        self.rest = &body[used..];
        Ok(start.len() - self.rest.len())
    }

    fn year_with_comma(&mut self, fields: &mut ParsedFields) -> SqlResult<()> {
        let body = self.rest.trim_start_matches(is_blank);
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let thousands = digits(body);
        let after_comma = body[thousands..].strip_prefix(',').unwrap_or_default();
        let years = digits(after_comma).min(3);
        let parsed =
            body[..thousands].parse::<i32>().ok().zip(after_comma[..years].parse::<i32>().ok());
        let Some((millennia, year)) = parsed else {
            return Err(bad_value("invalid input string for \"Y,YYY\"".to_owned()));
        };
        self.set(&mut fields.year, i64::from(millennia) * 1_000 + i64::from(year))?;
        fields.year_digits = 4;
        self.rest = &after_comma[years..];
        Ok(())
    }
}

/// Expands a year of fewer than four digits to the year nearest to 2020 that ends in those digits.
fn near_2020(year: i64) -> i64 {
    year + match year {
        ..70 => 2_000,
        70..100 => 1_900,
        100..520 => 2_000,
        520..1_000 => 1_000,
        _ => 0,
    }
}

impl ParsedFields {
    /// Combines the fields into a date and time. `text` is the input, for error messages.
    fn resolve(mut self, text: &str) -> SqlResult<ParsedDateTime> {
        let overflow = || {
            let message = format!("date/time field value out of range: \"{text}\"");
            SqlError::new(SqlState::DatetimeFieldOverflow, message)
        };
        let time = self.time()?.ok_or_else(overflow)?;
        let days = self.date()?.ok_or_else(overflow)?;
        let offset = match (self.zone_sign, self.zone_hour, self.zone_minute) {
            (0, _, _) => None,
            (sign, hour @ 0..=15, minute @ 0..60) => Some(sign * (hour * 3600 + minute * 60)),
            _ => return Err(overflow()),
        };
        Ok(ParsedDateTime { days, time, offset, precision: self.precision })
    }

    /// Returns the time of day in microseconds, or `None` if a field is out of range.
    fn time(&self) -> SqlResult<Option<i64>> {
        let second_of_day = self.second_of_day;
        let pick = |field: i64, other: i64| if field != 0 { field } else { other };
        let mut hour = pick(self.hour, second_of_day / 3600);
        let minute = pick(self.minute, second_of_day / 60 % 60);
        let second = pick(self.second, second_of_day % 60);
        if self.is_12_hour_clock {
            if !(1..=12).contains(&hour) {
                let message = format!("hour \"{hour}\" is invalid for the 12-hour clock");
                return Err(bad_value(message)
                    .with_hint("Use the 24-hour clock, or give an hour between 1 and 12."));
            }
            hour = hour % 12 + self.pm * 12;
        }
        let micros = self.millis * 1_000 + self.micros;
        let is_time = (0..24).contains(&hour)
            && (0..60).contains(&minute)
            && (0..60).contains(&second)
            && (0..SECOND_MICROS).contains(&micros);
        let total = hour * HOUR_MICROS + minute * MINUTE_MICROS + second * SECOND_MICROS + micros;
        Ok(is_time.then_some(total).filter(|total| *total < DAY_MICROS))
    }

    /// Returns the astronomical year, in which 0 is 1 BC.
    fn year(&self) -> i64 {
        let century = if self.bc != 0 { -self.century } else { self.century };
        if self.year != 0 && self.century != 0 && self.year_digits <= 2 {
            return match (self.year % 100, century) {
                (0, ..0) => century * 100 + 1,
                (0, _) => century * 100,
                (year, ..0) => (century + 1) * 100 - year + 1,
                (year, _) => (century - 1) * 100 + year,
            };
        }
        if self.year != 0 {
            let year = if self.bc != 0 { -self.year } else { self.year };
            return if year < 0 { year + 1 } else { year };
        }
        match century {
            0 => 0,
            ..0 => century * 100 + 1,
            _ => (century - 1) * 100 + 1,
        }
    }

    /// Returns the date in days since 2000-01-01, or `None` if it does not exist.
    fn date(&mut self) -> SqlResult<Option<i64>> {
        let mut civil = CivilDate { year: self.year(), month: 1, day: 1 };
        if self.julian != 0 {
            civil = civil_from_days(self.julian - JULIAN_DAY);
        }
        let by_iso_weeks = self.calendar == Some(Calendar::IsoWeeks);
        if self.week != 0 && by_iso_weeks {
            let monday = iso_week_start(civil.year, self.week);
            // The default is Monday, and Sunday is the last day of an ISO week.
            let days = match self.weekday {
                0 => 0,
                1 => 6,
                day => day - 2,
            };
            civil = civil_from_days(monday + days);
        } else if self.week != 0 {
            self.day_of_year = (self.week - 1) * 7 + 1;
        }
        if self.week_of_month != 0 {
            self.day = (self.week_of_month - 1) * 7 + 1;
        }
        if self.day != 0 {
            civil.day = self.day;
        }
        if self.month != 0 {
            civil.month = self.month;
        }
        if self.day_of_year != 0 && (civil.month <= 1 || civil.day <= 1) {
            if civil.year == 0 && self.bc == 0 {
                let message = "cannot calculate day of year without year information";
                return Err(bad_value(message.to_owned()));
            }
            if by_iso_weeks {
                civil = civil_from_days(iso_week_start(civil.year, 1) + self.day_of_year - 1);
            } else {
                let Some((month, day)) = month_and_day(civil.year, self.day_of_year) else {
                    return Ok(None);
                };
                civil.month = if civil.month <= 1 { month } else { civil.month };
                civil.day = if civil.day <= 1 { day } else { civil.day };
            }
        }
        let is_day = (1..=12).contains(&civil.month)
            && (1..=month_days(civil.year, civil.month)).contains(&civil.day);
        Ok(is_day.then(|| days_from_civil(civil)))
    }
}

fn month_and_day(year: i64, day_of_year: i64) -> Option<(i64, i64)> {
    let mut day = day_of_year;
    for month in 1..=12 {
        if day <= month_days(year, month) {
            return Some((month, day));
        }
        day -= month_days(year, month);
    }
    None
}
