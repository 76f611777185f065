//! Text input and output for intervals.
//!
//! ```text
//!   1 year 2 months -3 days 04:05:06.7     PostgreSQL: units in any order, and a time
//!   1-2 3 4:05:06                          SQL standard: years-months days time
//!   P1Y2M3DT4H5M6.7S                       ISO 8601
//!   @ 1 week ago                           PostgreSQL verbose
//! ```
//!
//! Source: PostgreSQL manual, section 8.5.4.

use basalt_base::SqlResult;

use super::input::{DateTimeParseError, fraction, parse_time_fields};
use super::interval::{Interval, interval_out_of_range};
use super::interval_fields::IntervalFields;
use super::keywords::{Unit, lookup_keyword};
use super::lexer::{Token, TokenKind, scan};
use super::{DAY_MICROS, HOUR_MICROS, MINUTE_MICROS, SECOND_MICROS};
use crate::format_settings::IntervalStyle;

/// The fields of an interval being parsed. Years and months are separate because overflow of a
/// single field and overflow of their sum are different errors.
#[derive(Default)]
struct IntervalBuilder {
    years: i32,
    months: i32,
    days: i32,
    micros: i64,
}

type DecodeResult<T> = Result<T, DateTimeParseError>;

const OVERFLOW: DateTimeParseError = DateTimeParseError::IntervalOverflow;

impl IntervalBuilder {
    fn add_micros(&mut self, whole: i64, fraction: f64, scale: i64) -> DecodeResult<()> {
        let whole = whole.checked_mul(scale).and_then(|micros| self.micros.checked_add(micros));
        self.micros = whole.ok_or(OVERFLOW)?;
        self.add_fraction(fraction, scale)
    }

    /// Adds `fraction × scale` microseconds to the interval, rounded to a whole microsecond.
    /// `scale` is the length of the input's unit in microseconds. Fails on overflow.
    fn add_fraction(&mut self, fraction: f64, scale: i64) -> DecodeResult<()> {
        let exact = fraction * scale as f64;
        let mut micros = exact as i64;
        let rest = exact - micros as f64;
        if rest.abs() > 0.5 {
            micros += rest.signum() as i64;
        }
        self.micros = self.micros.checked_add(micros).ok_or(OVERFLOW)?;
        Ok(())
    }

    fn add_days(&mut self, whole: i64, scale: i32) -> DecodeResult<()> {
        add(&mut self.days, whole, scale)
    }

    /// Adds `fraction × scale` days to the interval, carrying any partial day into its time.
    /// `scale` is the length of the input's unit in days. Fails on overflow.
    fn add_fraction_of_days(&mut self, fraction: f64, scale: i32) -> DecodeResult<()> {
        let exact = fraction * f64::from(scale);
        self.add_days(exact as i64, 1)?;
        self.add_fraction(exact - exact.trunc(), DAY_MICROS)
    }

    fn add_months(&mut self, whole: i64, fraction: f64) -> DecodeResult<()> {
        add(&mut self.months, whole, 1)?;
        self.add_fraction_of_days(fraction, 30)
    }

    fn add_years(&mut self, whole: i64, fraction: f64, scale: i32) -> DecodeResult<()> {
        add(&mut self.years, whole, scale)?;
        let months = (fraction * f64::from(scale) * 12.0).round_ties_even();
        add(&mut self.months, months as i64, 1)
    }

    fn add_unit(&mut self, unit: Unit, whole: i64, fraction: f64) -> DecodeResult<()> {
        match unit {
            Unit::Microsecond => self.add_micros(whole, fraction, 1),
            Unit::Millisecond => self.add_micros(whole, fraction, 1_000),
            Unit::Second => self.add_micros(whole, fraction, SECOND_MICROS),
            Unit::Minute => self.add_micros(whole, fraction, MINUTE_MICROS),
            Unit::Hour => self.add_micros(whole, fraction, HOUR_MICROS),
            Unit::Day => {
                self.add_days(whole, 1)?;
                self.add_fraction(fraction, DAY_MICROS)
            }
            Unit::Week => {
                self.add_days(whole, 7)?;
                self.add_fraction_of_days(fraction, 7)
            }
            Unit::Month => self.add_months(whole, fraction),
            Unit::Year => self.add_years(whole, fraction, 1),
            Unit::Decade => self.add_years(whole, fraction, 10),
            Unit::Century => self.add_years(whole, fraction, 100),
            Unit::Millennium => self.add_years(whole, fraction, 1_000),
            Unit::Quarter => Err(DateTimeParseError::BadFormat),
        }
    }

    fn negate(&mut self) -> DecodeResult<()> {
        self.years = self.years.checked_neg().ok_or(OVERFLOW)?;
        self.months = self.months.checked_neg().ok_or(OVERFLOW)?;
        self.days = self.days.checked_neg().ok_or(OVERFLOW)?;
        self.micros = self.micros.checked_neg().ok_or(OVERFLOW)?;
        Ok(())
    }

    fn build(self) -> SqlResult<Interval> {
        let months = i64::from(self.years) * 12 + i64::from(self.months);
        let months = i32::try_from(months).map_err(|_| interval_out_of_range())?;
        Ok(Interval::new(months, self.days, self.micros))
    }
}

fn add(sum: &mut i32, value: i64, scale: i32) -> DecodeResult<()> {
    let scaled = i32::try_from(value).ok().and_then(|value| value.checked_mul(scale));
    *sum = scaled.and_then(|value| sum.checked_add(value)).ok_or(OVERFLOW)?;
    Ok(())
}

/// Parses the text of an `interval`. The type modifier `modifier` determines the unit of a number
/// that has none, and `style` determines whether a leading minus applies to all fields.
pub fn parse_interval(text: &str, modifier: i32, style: IntervalStyle) -> SqlResult<Interval> {
    let fields = IntervalFields::from_typmod(modifier);
    let read = match parse_with_units(text, fields, style) {
        Err(DateTimeParseError::BadFormat) => parse_iso8601(text),
        read => read,
    };
    let sum = read.map_err(|error| {
        if text.trim().trim_start_matches(['+', '-']).eq_ignore_ascii_case("infinity") {
            return basalt_base::SqlError::unsupported("an infinite interval");
        }
        let error = if error == DateTimeParseError::FieldOverflow { OVERFLOW } else { error };
        error.into_sql_error(text, "interval")
    })?;
    sum.build()
}

/// Parses an interval in the PostgreSQL or SQL-standard format, such as `1 day 2 hours` or `1-2`.
/// `fields` is the type's field restriction, and `style` determines whether a leading minus applies
/// to all fields. Tokens are processed from right to left so that each unit is seen before its
/// number.
fn parse_with_units(
    text: &str,
    fields: IntervalFields,
    style: IntervalStyle,
) -> DecodeResult<IntervalBuilder> {
    let tokens = scan(text, |letters| lookup_keyword(letters).is_some())?;
    // In the `format_sql_standard` style, a leading minus applies to all fields unless another
    // field has a sign.
    let is_signed = |token: &Token| token.text.starts_with(['-', '+']);
    let all_negative = style == IntervalStyle::SqlStandard
        && tokens.first().is_some_and(|first| first.text.starts_with('-'))
        && !tokens.iter().skip(1).any(is_signed);
    let mut sum = IntervalBuilder::default();
    let mut seen: Vec<Unit> = Vec::new();
    let mut unit = None;
    let mut is_ago = false;
    for token in tokens.iter().rev() {
        let has_time = matches!(token.kind, TokenKind::Time)
            || (token.kind == TokenKind::Signed && token.text.contains(':'));
        match token.kind {
            _ if has_time => {
                let mut micros = time(&token.text, fields)?;
                if all_negative && micros > 0 {
                    micros = -micros;
                }
                sum.micros = micros;
                mark_seen(&mut seen, &[Unit::Hour, Unit::Minute, Unit::Second])?;
                mark_seen(&mut seen, &[Unit::Millisecond, Unit::Microsecond])?;
                unit = Some(Unit::Day);
            }
            TokenKind::Word | TokenKind::SignedWord => match token.text.as_str() {
                "ago" => is_ago = true,
                "at" | "on" => {}
                name => unit = Some(Unit::from_name(name).ok_or(DateTimeParseError::BadFormat)?),
            },
            _ => {
                let number_unit = unit.unwrap_or(fields.last_unit());
                let (number_unit, whole, part) = number(&token.text, number_unit)?;
                let negate = all_negative && (whole > 0 || part > 0.0);
                let (whole, part) = if negate { (-whole, -part) } else { (whole, part) };
                sum.add_unit(number_unit, whole, part)?;
                mark_seen(&mut seen, &[number_unit])?;
                if number_unit == Unit::Second && part != 0.0 {
                    mark_seen(&mut seen, &[Unit::Millisecond, Unit::Microsecond])?;
                }
                // In `3 4 hours`, the number before the hours is days.
                unit = Some(if number_unit == Unit::Hour { Unit::Day } else { number_unit });
            }
        }
    }
    if seen.is_empty() {
        return Err(DateTimeParseError::BadFormat);
    }
    if is_ago {
        sum.negate()?;
    }
    Ok(sum)
}

/// Records `units` as seen. Fails if one of them has already occurred.
fn mark_seen(seen: &mut Vec<Unit>, units: &[Unit]) -> DecodeResult<()> {
    if units.iter().any(|unit| seen.contains(unit)) {
        return Err(DateTimeParseError::BadFormat);
    }
    seen.extend_from_slice(units);
    Ok(())
}

/// Parses the time part of an interval, `[-]hh:mm[:ss[.ffffff]]`, into microseconds. If `fields` is
/// `MINUTE TO SECOND`, two numbers are read as `mm:ss`.
fn time(text: &str, fields: IntervalFields) -> DecodeResult<i64> {
    let unsigned = text.trim_start_matches(['-', '+']);
    let [hour, minute, second, micros] =
        parse_time_fields(unsigned, fields == IntervalFields::MINUTE_TO_SECOND)?;
    // The sign is applied first, because the lowest value has no positive counterpart.
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let hours = hour.checked_mul(sign * HOUR_MICROS);
    let rest = minute * MINUTE_MICROS + second * SECOND_MICROS + micros;
    hours.and_then(|hours| hours.checked_add(sign * rest)).ok_or(DateTimeParseError::FieldOverflow)
}

/// Parses a quantity of `unit`, such as `1.5`, and returns the unit, integer part and fraction. The
/// SQL-standard form `years-months` is returned in months.
fn number(text: &str, unit: Unit) -> DecodeResult<(Unit, i64, f64)> {
    let is_negative = text.starts_with('-');
    let sign = if is_negative { "-" } else { "" };
    let unsigned = text.trim_start_matches(['-', '+']);
    let end = unsigned.find(|c: char| !c.is_ascii_digit()).unwrap_or(unsigned.len());
    let (digits, rest) = unsigned.split_at(end);
    let digits = if digits.is_empty() { "0" } else { digits };
    let whole: i64 =
        format!("{sign}{digits}").parse().map_err(|_| DateTimeParseError::FieldOverflow)?;
    if let Some(months) = rest.strip_prefix('-') {
        if !months.bytes().all(|b| b.is_ascii_digit()) {
            return Err(DateTimeParseError::BadFormat);
        }
        let months = if months.is_empty() { 0 } else { months.parse().unwrap_or(12) };
        if months > 11 {
            return Err(DateTimeParseError::FieldOverflow);
        }
        let months = if is_negative { -months } else { months };
        let total = whole.checked_mul(12).and_then(|total| total.checked_add(months));
        return Ok((Unit::Month, total.ok_or(DateTimeParseError::FieldOverflow)?, 0.0));
    }
    let part = if rest.is_empty() { 0.0 } else { fraction(rest)? };
    Ok((unit, whole, if is_negative { -part } else { part }))
}

/// Parses the ISO 8601 formats `PnYnMnDTnHnMnS`, `PnW`, `Pyyyy-mm-ddThh:mm:ss` and
/// `PyyyymmddThhmmss`.
fn parse_iso8601(text: &str) -> DecodeResult<IntervalBuilder> {
    let mut rest =
        text.strip_prefix('P').filter(|r| !r.is_empty()).ok_or(DateTimeParseError::BadFormat)?;
    let mut sum = IntervalBuilder::default();
    let (mut in_time, mut has_field) = (false, false);
    while !rest.is_empty() {
        if let Some(time) = rest.strip_prefix('T') {
            (rest, in_time, has_field) = (time, true, false);
            continue;
        }
        let start = rest;
        let (whole, part) = iso_number(&mut rest)?;
        let designator = rest.chars().next();
        let unit = match (designator, in_time) {
            (Some('Y'), false) => Some(Unit::Year),
            (Some('M'), false) => Some(Unit::Month),
            (Some('W'), false) => Some(Unit::Week),
            (Some('D'), false) => Some(Unit::Day),
            (Some('H'), true) => Some(Unit::Hour),
            (Some('M'), true) => Some(Unit::Minute),
            (Some('S'), true) => Some(Unit::Second),
            (None | Some('T' | '-'), false) | (None | Some(':'), true) => None,
            _ => return Err(DateTimeParseError::BadFormat),
        };
        if let Some(unit) = unit {
            rest = &rest[1..];
            sum.add_unit(unit, whole, part)?;
            has_field = true;
            continue;
        }
        if has_field {
            return Err(DateTimeParseError::BadFormat);
        }
        let units = if in_time {
            [Unit::Hour, Unit::Minute, Unit::Second]
        } else {
            [Unit::Year, Unit::Month, Unit::Day]
        };
        let width = start.trim_start_matches('-').bytes().take_while(u8::is_ascii_digit).count();
        let is_basic = width == if in_time { 6 } else { 8 };
        if is_basic && !matches!(designator, Some('-' | ':')) {
            for (unit, value) in
                units.into_iter().zip([whole / 10_000, whole / 100 % 100, whole % 100])
            {
                sum.add_unit(unit, value, 0.0)?;
            }
            sum.add_fraction(part, if in_time { 1 } else { DAY_MICROS })?;
        } else {
            sum.add_unit(units[0], whole, part)?;
            let delimiter = if in_time { ':' } else { '-' };
            for unit in &units[1..] {
                let Some(next) = rest.strip_prefix(delimiter) else { break };
                rest = next;
                let (whole, part) = iso_number(&mut rest)?;
                sum.add_unit(*unit, whole, part)?;
            }
        }
        if !rest.is_empty() && (in_time || !rest.starts_with('T')) {
            return Err(DateTimeParseError::BadFormat);
        }
    }
    Ok(sum)
}

/// Consumes a number from `rest` and returns its integer part and fraction, which have the same
/// sign.
fn iso_number(rest: &mut &str) -> DecodeResult<(i64, f64)> {
    let unsigned = rest.strip_prefix('-').unwrap_or(rest);
    let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len());
    let length = rest.len() - unsigned.len() + end;
    let value: f64 = rest[..length].parse().map_err(|_| DateTimeParseError::BadFormat)?;
    if !(-1e15..=1e15).contains(&value) {
        return Err(DateTimeParseError::FieldOverflow);
    }
    *rest = &rest[length..];
    Ok((value.trunc() as i64, value - value.trunc()))
}

/// Splits an interval into signed years, months, days, hours, minutes, seconds and microseconds.
fn parts(interval: Interval) -> [i64; 7] {
    let (months, micros) = (i64::from(interval.months), interval.micros);
    [
        months / 12,
        months % 12,
        i64::from(interval.days),
        micros / HOUR_MICROS,
        micros / MINUTE_MICROS % 60,
        micros / SECOND_MICROS % 60,
        micros % SECOND_MICROS,
    ]
}

/// Formats unsigned seconds as `ss[.ffffff]`, with the integer part zero-padded to `width`.
fn seconds(second: i64, micros: i64, width: usize) -> String {
    let whole = format!("{:0width$}", second.abs());
    if micros == 0 {
        return whole;
    }
    let digits = format!("{:06}", micros.abs());
    format!("{whole}.{}", digits.trim_end_matches('0'))
}

/// Formats an interval in the given `IntervalStyle`.
pub fn interval_text(interval: Interval, style: IntervalStyle) -> String {
    match style {
        IntervalStyle::Postgres => format_postgres(interval),
        IntervalStyle::PostgresVerbose => format_verbose(interval),
        IntervalStyle::SqlStandard => format_sql_standard(interval),
        IntervalStyle::Iso8601 => format_iso8601(interval),
    }
}

/// Formats the `postgres` style, such as `1 year -2 days +03:04:05`. A plus sign appears only after
/// a negative field.
fn format_postgres(interval: Interval) -> String {
    let [years, months, days, hours, minutes, second, micros] = parts(interval);
    let mut words = Vec::new();
    let mut after_negative = false;
    for (value, unit) in [(years, "year"), (months, "mon"), (days, "day")] {
        if value != 0 {
            let sign = if after_negative && value > 0 { "+" } else { "" };
            let plural = if value == 1 { "" } else { "s" };
            words.push(format!("{sign}{value} {unit}{plural}"));
            after_negative = value < 0;
        }
    }
    if interval.micros != 0 || words.is_empty() {
        let sign = match interval.micros {
            ..0 => "-",
            _ if after_negative => "+",
            _ => "",
        };
        let (hours, minutes) = (hours.abs(), minutes.abs());
        words.push(format!("{sign}{hours:02}:{minutes:02}:{}", seconds(second, micros, 2)));
    }
    words.join(" ")
}

/// Formats the `postgres_verbose` style, such as `@ 1 year 2 days ago`. If the first nonzero field
/// is negative, all fields are negated and `ago` is appended.
fn format_verbose(interval: Interval) -> String {
    let [years, months, days, hours, minutes, second, micros] = parts(interval);
    let mut text = "@".to_owned();
    let mut is_ago = None;
    let units =
        [(years, "year"), (months, "mon"), (days, "day"), (hours, "hour"), (minutes, "min")];
    for (value, unit) in units {
        if value != 0 {
            let shown = if *is_ago.get_or_insert(value < 0) { -value } else { value };
            let plural = if shown == 1 { "" } else { "s" };
            text.push_str(&format!(" {shown} {unit}{plural}"));
        }
    }
    if second != 0 || micros != 0 {
        let is_negative = second < 0 || micros < 0;
        let sign = if *is_ago.get_or_insert(is_negative) == is_negative { "" } else { "-" };
        let plural = if second.abs() == 1 && micros == 0 { "" } else { "s" };
        text.push_str(&format!(" {sign}{} sec{plural}", seconds(second, micros, 1)));
    }
    match is_ago {
        None => text.push_str(" 0"),
        Some(true) => text.push_str(" ago"),
        Some(false) => {}
    }
    text
}

/// Formats the `sql_standard` style: `1-2`, `3 4:05:06`, or `+1-2 +3 +4:05:06` for a value that the
/// SQL standard cannot express.
fn format_sql_standard(interval: Interval) -> String {
    let parts = parts(interval);
    let has_negative = parts.iter().any(|part| *part < 0);
    let has_positive = parts.iter().any(|part| *part > 0);
    let has_months = interval.months != 0;
    let has_rest = interval.days != 0 || interval.micros != 0;
    if !has_negative && !has_positive {
        return "0".to_owned();
    }
    let [years, months, days, hours, minutes, second, micros] = parts.map(i64::abs);
    let time = format!("{hours}:{minutes:02}:{}", seconds(second, micros, 2));
    if (has_negative && has_positive) || (has_months && has_rest) {
        let sign = |is_negative| if is_negative { '-' } else { '+' };
        let signs = [sign(interval.months < 0), sign(interval.days < 0), sign(interval.micros < 0)];
        return format!("{}{years}-{months} {}{days} {}{time}", signs[0], signs[1], signs[2]);
    }
    let sign = if has_negative { "-" } else { "" };
    if has_months {
        format!("{sign}{years}-{months}")
    } else if days != 0 {
        format!("{sign}{days} {time}")
    } else {
        format!("{sign}{time}")
    }
}

fn format_iso8601(interval: Interval) -> String {
    let [years, months, days, hours, minutes, second, micros] = parts(interval);
    let shown = |parts: &[(i64, char)]| -> String {
        let parts = parts.iter().filter(|(value, _)| *value != 0);
        parts.map(|(value, unit)| format!("{value}{unit}")).collect()
    };
    let mut text = format!("P{}", shown(&[(years, 'Y'), (months, 'M'), (days, 'D')]));
    if interval.micros != 0 {
        text.push('T');
        text.push_str(&shown(&[(hours, 'H'), (minutes, 'M')]));
    }
    if second != 0 || micros != 0 {
        let sign = if second < 0 || micros < 0 { "-" } else { "" };
        text.push_str(&format!("{sign}{}S", seconds(second, micros, 1)));
    }
    if text == "P" { "PT0S".to_owned() } else { text }
}
