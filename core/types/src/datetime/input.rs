//! Text input for dates, times and timestamps.
//!
//! The lexer splits the input into tokens. The decoder processes them from left to right, and each
//! token must set only fields that are still unset:
//!
//! ```text
//!   Jan 5 2020 1:30 pm CET      month  day  year  time  meridiem  zone
//! ```
//!
//! The meaning of a bare number depends on the fields already set and on the field order in
//! `DateStyle`. The fields are validated at the end. Errors distinguish invalid syntax (22007) from
//! out-of-range values (22008).
//!
//! Source: PostgreSQL manual, appendix B.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::keywords::{DateKeyword, Label, lookup_keyword};
use super::lexer::{Token, TokenKind, scan};
use super::zone::NamedOffset;
use super::{
    CivilDate, DATE_INFINITY, DATE_MAX, DATE_MIN, DATE_NEG_INFINITY, DAY_MICROS, EPOCH_DAYS,
    HOUR_MICROS, JULIAN_DAY, MINUTE_MICROS, SECOND_MICROS, TIMESTAMP_INFINITY,
    TIMESTAMP_NEG_INFINITY, TimeTz, civil_from_days, days_from_civil, month_days,
    timestamp_is_valid,
};
use crate::format_settings::{DateOrder, TextContext};

/// A date, time or interval parse error, without the input text and type name.
/// [`DateTimeParseError::into_sql_error`] adds both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DateTimeParseError {
    BadFormat,
    FieldOverflow,
    /// The month or day is out of range, possibly because the two are swapped.
    MonthDayOverflow,
    IntervalOverflow,
    ZoneOverflow,
    UnknownZone(String),
}

impl DateTimeParseError {
    pub(super) fn into_sql_error(self, text: &str, type_name: &str) -> SqlError {
        let error = |state, problem: &str| SqlError::new(state, format!("{problem}: \"{text}\""));
        let field = "date/time field value out of range";
        match self {
            DateTimeParseError::BadFormat => error(
                SqlState::InvalidDatetimeFormat,
                &format!("invalid input syntax for type {type_name}"),
            ),
            DateTimeParseError::FieldOverflow => error(SqlState::DatetimeFieldOverflow, field),
            DateTimeParseError::MonthDayOverflow => error(SqlState::DatetimeFieldOverflow, field)
                .with_hint("Perhaps you need a different \"datestyle\" setting."),
            DateTimeParseError::IntervalOverflow => {
                error(SqlState::IntervalFieldOverflow, "interval field value out of range")
            }
            DateTimeParseError::ZoneOverflow => {
                error(SqlState::InvalidTimeZoneDisplacement, "time zone displacement out of range")
            }
            DateTimeParseError::UnknownZone(name) => unknown_zone(&name),
        }
    }
}

/// Returns the error (22023) for an unrecognized time zone name.
pub fn unknown_zone(name: &str) -> SqlError {
    let message = format!("time zone \"{name}\" not recognized");
    SqlError::new(SqlState::InvalidParameterValue, message)
}

/// A set of date and time fields, like `fmask` in PostgreSQL's `DecodeDateTime`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FieldMask(u32);

impl FieldMask {
    const YEAR: FieldMask = FieldMask(1);
    const MONTH: FieldMask = FieldMask(1 << 1);
    const DAY: FieldMask = FieldMask(1 << 2);
    const DATE: FieldMask = FieldMask(0b111);
    const HOUR: FieldMask = FieldMask(1 << 3);
    const MINUTE: FieldMask = FieldMask(1 << 4);
    const SECOND: FieldMask = FieldMask(1 << 5);
    const FRACTION: FieldMask = FieldMask(1 << 6);
    const TIME: FieldMask = FieldMask(0b1111 << 3);
    const ZONE: FieldMask = FieldMask(1 << 7);
    const DAY_OF_YEAR: FieldMask = FieldMask(1 << 8);
    const WEEKDAY: FieldMask = FieldMask(1 << 9);
    const MERIDIEM: FieldMask = FieldMask(1 << 10);
    const ERA: FieldMask = FieldMask(1 << 11);
    const DAYLIGHT: FieldMask = FieldMask(1 << 12);
    const SPECIAL: FieldMask = FieldMask(1 << 13);
    const NONE: FieldMask = FieldMask(0);

    fn union(self, other: FieldMask) -> FieldMask {
        FieldMask(self.0 | other.0)
    }

    fn contains(self, all: FieldMask) -> bool {
        self.0 & all.0 == all.0
    }

    fn intersects(self, some: FieldMask) -> bool {
        self.0 & some.0 != 0
    }

    fn date(self) -> FieldMask {
        FieldMask(self.0 & FieldMask::DATE.0)
    }
}

/// The kind of value that the input denotes: ordinary fields or a special value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ValueKind {
    Fields,
    Epoch,
    Infinity,
    NegInfinity,
}

/// The state for decoding tokens into date and time fields.
struct Decoder<'c, 'a> {
    context: &'c TextContext<'a>,
    /// True when parsing `time` or `timetz`. A date is then used only to resolve the zone offset,
    /// and a time is required.
    only_time: bool,
    filled: FieldMask,
    /// The field that the preceding keyword assigns to the next number, as `y` does in `y2001`.
    label: Option<Label>,
    kind: ValueKind,
    /// The year as written. `check_date` converts it to an astronomical year, where 0 is 1 BC.
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    hour: i64,
    minute: i64,
    second: i64,
    micros: i64,
    /// The explicit UTC offset, in seconds east.
    offset: i64,
    zone: Option<NamedOffset>,
    is_pm: Option<bool>,
    is_bc: bool,
    has_two_digit_year: bool,
    is_julian: bool,
    has_month_name: bool,
}

type DecodeResult<T> = Result<T, DateTimeParseError>;

/// Parses the leading digits of `text` and returns their value (0 if there are none) and the
/// remaining text. As in PostgreSQL, values above 2^31 - 1 overflow.
fn leading_number(text: &str) -> DecodeResult<(i64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    if digits.is_empty() {
        return Ok((0, rest));
    }
    let number: i32 = digits.parse().map_err(|_| DateTimeParseError::FieldOverflow)?;
    Ok((i64::from(number), rest))
}

/// Parses fractional seconds (`.ffffff`) into microseconds, rounding half to even.
pub(super) fn fraction_micros(text: &str) -> DecodeResult<i64> {
    Ok((fraction(text)? * SECOND_MICROS as f64).round_ties_even() as i64)
}

/// Parses a decimal point followed by digits, such as `.25`, into a fraction of one.
pub(super) fn fraction(text: &str) -> DecodeResult<f64> {
    let digits = text.strip_prefix('.').ok_or(DateTimeParseError::BadFormat)?;
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(DateTimeParseError::BadFormat);
    }
    format!("0.{digits}0").parse().map_err(|_| DateTimeParseError::BadFormat)
}

/// Parses `+hh[:mm[:ss]]` or `+hhmm` into seconds east of UTC. Returns `None` if `text` is not a
/// numeric offset, in which case it may be a zone name.
///
/// Errors: 22023 if the sign is missing or the hour is greater than 15.
pub fn parse_offset(text: &str) -> SqlResult<Option<i32>> {
    let error = |message| Err(SqlError::new(SqlState::InvalidParameterValue, message));
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        let message = format!("invalid input syntax for type numeric time zone: \"{text}\"");
        let hint = "Numeric time zones must have \"-\" or \"+\" as first character.";
        return error(message).map_err(|error| error.with_hint(hint));
    }
    match numeric_offset(text) {
        Ok(seconds) => Ok(Some(seconds as i32)),
        Err(DateTimeParseError::ZoneOverflow) => {
            error(format!("numeric time zone \"{text}\" out of range"))
        }
        Err(_) => Ok(None),
    }
}

/// Parses `+hh[:mm[:ss]]` or `+hhmm` into seconds east of UTC.
fn numeric_offset(text: &str) -> DecodeResult<i64> {
    let overflow = |_| DateTimeParseError::ZoneOverflow;
    let (sign, digits) = match text.split_at_checked(1) {
        Some(("+", digits)) => (1, digits),
        Some(("-", digits)) => (-1, digits),
        _ => return Err(DateTimeParseError::BadFormat),
    };
    let (mut hours, mut rest) = leading_number(digits).map_err(overflow)?;
    let (mut minutes, mut seconds) = (0, 0);
    if let Some(after) = rest.strip_prefix(':') {
        (minutes, rest) = leading_number(after).map_err(overflow)?;
        if let Some(after) = rest.strip_prefix(':') {
            (seconds, rest) = leading_number(after).map_err(overflow)?;
        }
    } else if rest.is_empty() && text.len() > 3 {
        (hours, minutes) = (hours / 100, hours % 100);
    }
    if hours > 15 || minutes > 59 || seconds > 59 {
        return Err(DateTimeParseError::ZoneOverflow);
    }
    if !rest.is_empty() {
        return Err(DateTimeParseError::BadFormat);
    }
    Ok(sign * (hours * 3600 + minutes * 60 + seconds))
}

impl<'c, 'a> Decoder<'c, 'a> {
    fn new(context: &'c TextContext<'a>, only_time: bool) -> Decoder<'c, 'a> {
        Decoder {
            context,
            only_time,
            filled: FieldMask::NONE,
            label: None,
            kind: ValueKind::Fields,
            year: 0,
            month: 0,
            day: 0,
            day_of_year: 0,
            hour: 0,
            minute: 0,
            second: 0,
            micros: 0,
            offset: 0,
            zone: None,
            is_pm: None,
            is_bc: false,
            has_two_digit_year: false,
            is_julian: false,
            has_month_name: false,
        }
    }

    fn read(mut self, text: &str) -> DecodeResult<Decoder<'c, 'a>> {
        let tokens = scan(text, |letters| lookup_keyword(letters).is_some())?;
        for at in 0..tokens.len() {
            let filled = match tokens[at].kind {
                TokenKind::Date => self.date_token(&tokens, at)?,
                TokenKind::Time => self.time_token(&tokens[at].text)?,
                TokenKind::Signed => {
                    self.offset = numeric_offset(&tokens[at].text)?;
                    FieldMask::ZONE
                }
                TokenKind::Number => self.number_token(&tokens, at)?,
                TokenKind::Word | TokenKind::SignedWord => self.word_token(&tokens, at)?,
            };
            if self.filled.intersects(filled) {
                return Err(DateTimeParseError::BadFormat);
            }
            self.filled = self.filled.union(filled);
        }
        self.check_date()?;
        self.apply_meridiem()?;
        Ok(self)
    }

    /// Decodes `tokens[at]`, a token with embedded punctuation: a date (`2024-02-29`), a zone name
    /// (`America/New_York`) or a time with an offset (`131415-08`). Returns the fields that it set.
    fn date_token(&mut self, tokens: &[Token], at: usize) -> DecodeResult<FieldMask> {
        let text = tokens[at].text.as_str();
        if self.label == Some(Label::Julian) {
            // A Julian day with a zone offset, such as `J2451545-08`.
            let (day, rest) = leading_number(text)?;
            self.set_julian(day);
            self.offset = numeric_offset(rest)?;
            self.label = None;
            return Ok(FieldMask::DATE.union(FieldMask::TIME).union(FieldMask::ZONE));
        }
        let is_date = if self.only_time {
            let time_follows = tokens.get(1).is_some_and(|second| second.kind == TokenKind::Time);
            let ends_with_date = tokens.last().is_some_and(|last| last.kind == TokenKind::Date);
            at == 0 && tokens.len() >= 2 && (ends_with_date || time_follows)
        } else {
            self.label.is_none() && !self.filled.contains(FieldMask::MONTH.union(FieldMask::DAY))
        };
        if is_date {
            return self.delimited_date(text);
        }
        if !text.starts_with(|c: char| c.is_ascii_digit()) && self.label.is_none() {
            let zone = NamedOffset::from_name(text);
            self.zone = Some(zone.ok_or_else(|| DateTimeParseError::UnknownZone(text.to_owned()))?);
            return Ok(FieldMask::ZONE);
        }
        if self.label.take().is_some_and(|label| label != Label::Time)
            || self.filled.contains(FieldMask::TIME)
        {
            return Err(DateTimeParseError::BadFormat);
        }
        let (time, _) = text.split_at(text.find('-').ok_or(DateTimeParseError::BadFormat)?);
        self.offset = numeric_offset(&text[time.len()..])?;
        let known = if self.only_time { self.filled.union(FieldMask::DATE) } else { self.filled };
        Ok(self.concatenated_fields(time, known)?.union(FieldMask::ZONE))
    }

    /// Decodes a date made of delimited numbers and an optional month name, such as `2024-Feb-29`,
    /// into the decoder's fields. Returns the fields that it set.
    fn delimited_date(&mut self, text: &str) -> DecodeResult<FieldMask> {
        // At most one trailing delimiter is allowed.
        let is_delimiter = |byte: &u8| !byte.is_ascii_alphanumeric();
        if text.bytes().rev().take(2).filter(is_delimiter).count() == 2 {
            return Err(DateTimeParseError::BadFormat);
        }
        let mut parts = Vec::new();
        for part in text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|p| !p.is_empty()) {
            let is_digit = part.starts_with(|c: char| c.is_ascii_digit());
            let end = part.find(|c: char| c.is_ascii_digit() != is_digit).unwrap_or(part.len());
            // As in PostgreSQL, the first character after a run of digits or letters is consumed as
            // a delimiter.
            parts.push(&part[..end]);
            if let Some(rest) = part.get(end + 1..).filter(|rest| !rest.is_empty()) {
                parts.push(rest);
            }
        }
        let mut filled = FieldMask::NONE;
        let before = self.filled;
        for part in parts.iter().filter(|p| p.starts_with(|c: char| c.is_ascii_alphabetic())) {
            let month = match lookup_keyword(part) {
                Some(DateKeyword::Month(month)) => month,
                Some(DateKeyword::Noise) => continue,
                _ => return Err(DateTimeParseError::BadFormat),
            };
            if before.union(filled).contains(FieldMask::MONTH) {
                return Err(DateTimeParseError::BadFormat);
            }
            (self.month, self.has_month_name) = (month, true);
            filled = filled.union(FieldMask::MONTH);
        }
        for part in parts.iter().filter(|p| p.starts_with(|c: char| c.is_ascii_digit())) {
            let field = self.date_number(part, before.union(filled))?;
            if before.union(filled).intersects(field) {
                return Err(DateTimeParseError::BadFormat);
            }
            filled = filled.union(field);
        }
        let known = before.union(filled);
        let others = FieldMask(!(FieldMask::DAY_OF_YEAR.0 | FieldMask::ZONE.0));
        if FieldMask(known.0 & others.0) != FieldMask::DATE {
            return Err(DateTimeParseError::BadFormat);
        }
        Ok(filled)
    }

    /// Decodes a time of the form `hh:mm[:ss[.ffffff]]` into the decoder's fields. Returns the
    /// fields that it set.
    fn time_token(&mut self, text: &str) -> DecodeResult<FieldMask> {
        if self.label.take().is_some_and(|label| label != Label::Time) {
            return Err(DateTimeParseError::BadFormat);
        }
        [self.hour, self.minute, self.second, self.micros] = parse_time_fields(text, false)?;
        self.check_time()?;
        Ok(FieldMask::TIME)
    }

    fn check_time(&self) -> DecodeResult<()> {
        match time_micros(self.hour, self.minute, self.second, self.micros) {
            Some(_) => Ok(()),
            None => Err(DateTimeParseError::FieldOverflow),
        }
    }

    fn number_token(&mut self, tokens: &[Token], at: usize) -> DecodeResult<FieldMask> {
        let text = tokens[at].text.as_str();
        if let Some(label) = self.label.take() {
            return self.labeled_number(text, label);
        }
        let whole = text.find('.');
        let length = text.len();
        let known = if self.only_time { self.filled.union(FieldMask::DATE) } else { self.filled };
        match whole {
            Some(_) if self.only_time => {
                let ends_with_date = tokens.last().is_some_and(|last| last.kind == TokenKind::Date);
                if at == 0 && tokens.len() >= 2 && ends_with_date {
                    return self.delimited_date(text);
                }
                if whole <= Some(2) {
                    return Err(DateTimeParseError::BadFormat);
                }
                self.concatenated_fields(text, known)
            }
            Some(_) if !self.filled.intersects(FieldMask::DATE) => self.delimited_date(text),
            Some(whole) if whole > 2 => self.concatenated_fields(text, known),
            None if self.only_time && length > 4 => self.concatenated_fields(text, known),
            None if !self.only_time
                && length >= 6
                && (!self.filled.intersects(FieldMask::DATE)
                    || !self.filled.intersects(FieldMask::TIME)) =>
            {
                self.concatenated_fields(text, known)
            }
            _ => self.date_number(text, known),
        }
    }

    /// Decodes the number `text` into the field `label`, which the preceding keyword named, as in
    /// `y2001m02d04`. Returns the fields that it set.
    fn labeled_number(&mut self, text: &str, label: Label) -> DecodeResult<FieldMask> {
        let (value, rest) = leading_number(text)?;
        let may_have_fraction = matches!(label, Label::Julian | Label::Time | Label::Second);
        if !rest.is_empty() && !may_have_fraction {
            return Err(DateTimeParseError::BadFormat);
        }
        match label {
            Label::Year => self.year = value,
            // Once the month and hour are set, `m` means minutes.
            Label::Month if self.filled.contains(FieldMask::MONTH.union(FieldMask::HOUR)) => {
                self.minute = value;
                return Ok(FieldMask::MINUTE);
            }
            Label::Month => self.month = value,
            Label::Day => self.day = value,
            Label::Hour => self.hour = value,
            Label::Minute => self.minute = value,
            Label::Second => {
                self.second = value;
                if !rest.is_empty() {
                    self.micros = fraction_micros(rest)?;
                    return Ok(FieldMask::SECOND.union(FieldMask::FRACTION));
                }
            }
            Label::Julian => {
                self.set_julian(value);
                if rest.is_empty() {
                    return Ok(FieldMask::DATE);
                }
                self.set_time((fraction(rest)? * DAY_MICROS as f64) as i64);
                return Ok(FieldMask::DATE.union(FieldMask::TIME));
            }
            Label::Time => {
                let filled = self.concatenated_fields(text, self.filled.union(FieldMask::DATE))?;
                return if filled == FieldMask::TIME {
                    Ok(filled)
                } else {
                    Err(DateTimeParseError::BadFormat)
                };
            }
            Label::Other => return Err(DateTimeParseError::BadFormat),
        }
        Ok(match label {
            Label::Year => FieldMask::YEAR,
            Label::Month => FieldMask::MONTH,
            Label::Day => FieldMask::DAY,
            Label::Hour => FieldMask::HOUR,
            Label::Minute => FieldMask::MINUTE,
            _ => FieldMask::SECOND,
        })
    }

    /// Decodes digits without delimiters as a date (`20240229`, `240229`), or as a time (`131415`,
    /// `1314`) if the already decoded fields `known` include the date. Returns the fields that it
    /// set.
    fn concatenated_fields(&mut self, text: &str, known: FieldMask) -> DecodeResult<FieldMask> {
        let (digits, after) = text.split_at(text.find('.').unwrap_or(text.len()));
        let part = |from: usize, to: usize| -> DecodeResult<i64> {
            digits[from..to]
                .parse::<i32>()
                .map(i64::from)
                .map_err(|_| DateTimeParseError::FieldOverflow)
        };
        let length = digits.len();
        if !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(DateTimeParseError::BadFormat);
        }
        if !after.is_empty() {
            self.micros = fraction_micros(after)?;
        } else if !known.contains(FieldMask::DATE) && length >= 6 {
            self.year = part(0, length - 4)?;
            self.month = part(length - 4, length - 2)?;
            self.day = part(length - 2, length)?;
            self.has_two_digit_year = length == 6;
            return Ok(FieldMask::DATE);
        }
        if !known.contains(FieldMask::TIME) && (length == 6 || length == 4) {
            self.hour = part(0, 2)?;
            self.minute = part(2, 4)?;
            self.second = if length == 6 { part(4, 6)? } else { 0 };
            return Ok(FieldMask::TIME);
        }
        Err(DateTimeParseError::BadFormat)
    }

    /// Decodes a bare number as the year, month or day, inferred from the already decoded fields
    /// `known` and the `DateStyle` order. If the date is complete, decodes the number as a time.
    /// Returns the fields that it set.
    fn date_number(&mut self, text: &str, known: FieldMask) -> DecodeResult<FieldMask> {
        let (value, rest) = leading_number(text)?;
        let width = text.len();
        if rest.starts_with('.') {
            if width - rest.len() > 2 {
                return self.concatenated_fields(text, known.union(FieldMask::DATE));
            }
            self.micros = fraction_micros(rest)?;
        } else if !rest.is_empty() {
            return Err(DateTimeParseError::BadFormat);
        }
        if width == 3 && known.date() == FieldMask::YEAR && (1..=366).contains(&value) {
            self.day_of_year = value;
            return Ok(FieldMask::DAY_OF_YEAR.union(FieldMask::MONTH).union(FieldMask::DAY));
        }
        let order = self.context.style.date_order;
        let is_year = width >= 3 || order == DateOrder::Ymd;
        let month_and_year = FieldMask::YEAR.union(FieldMask::MONTH);
        let field = match known.date() {
            FieldMask::NONE if is_year => FieldMask::YEAR,
            FieldMask::NONE if order == DateOrder::Dmy => FieldMask::DAY,
            FieldMask::NONE => FieldMask::MONTH,
            FieldMask::YEAR | FieldMask::DAY => FieldMask::MONTH,
            FieldMask::MONTH if self.has_month_name && is_year => FieldMask::YEAR,
            FieldMask::MONTH => FieldMask::DAY,
            known if known == month_and_year => {
                if self.has_month_name && width >= 3 && self.has_two_digit_year {
                    // The two-digit number that was taken for the year was actually the day.
                    (self.day, self.year, self.has_two_digit_year) = (self.year, value, false);
                    return Ok(FieldMask::DAY);
                }
                FieldMask::DAY
            }
            known if known == FieldMask::MONTH.union(FieldMask::DAY) => FieldMask::YEAR,
            FieldMask::DATE => return self.concatenated_fields(text, known),
            _ => return Err(DateTimeParseError::BadFormat),
        };
        match field {
            FieldMask::YEAR => (self.year, self.has_two_digit_year) = (value, width <= 2),
            FieldMask::MONTH => self.month = value,
            _ => self.day = value,
        }
        Ok(field)
    }

    fn word_token(&mut self, tokens: &[Token], at: usize) -> DecodeResult<FieldMask> {
        let text = tokens[at].text.as_str();
        if let Some(offset) = NamedOffset::abbreviation(text) {
            if let NamedOffset::Fixed { seconds, .. } = offset {
                self.offset = i64::from(seconds);
            } else {
                self.zone = Some(offset);
            }
            return Ok(FieldMask::ZONE);
        }
        let Some(word) = lookup_keyword(text) else {
            let zone = NamedOffset::from_name(text).ok_or(DateTimeParseError::BadFormat)?;
            self.zone = Some(zone);
            return Ok(FieldMask::ZONE);
        };
        Ok(match word {
            DateKeyword::Noise => FieldMask::NONE,
            DateKeyword::Weekday if !self.only_time => FieldMask::WEEKDAY,
            DateKeyword::Month(month) if !self.only_time => return Ok(self.month_name(month)),
            DateKeyword::Meridiem(is_pm) => {
                self.is_pm = Some(is_pm);
                FieldMask::MERIDIEM
            }
            DateKeyword::Era(is_bc) => {
                self.is_bc = is_bc;
                FieldMask::ERA
            }
            DateKeyword::Daylight => {
                self.offset += 3600;
                FieldMask::DAYLIGHT
            }
            DateKeyword::Label(label) => {
                self.label = Some(label);
                FieldMask::NONE
            }
            DateKeyword::TimeSeparator => {
                let has_date = self.only_time || self.filled.contains(FieldMask::DATE);
                let next = tokens.get(at + 1).map(|next| next.kind);
                let is_time =
                    matches!(next, Some(TokenKind::Number | TokenKind::Time | TokenKind::Date));
                if !has_date || !is_time {
                    return Err(DateTimeParseError::BadFormat);
                }
                self.label = Some(Label::Time);
                FieldMask::NONE
            }
            DateKeyword::Midnight => {
                self.set_time(0);
                self.offset = 0;
                FieldMask::TIME.union(FieldMask::ZONE)
            }
            DateKeyword::Now => return Ok(self.set_now()),
            _ if self.only_time => return Err(DateTimeParseError::BadFormat),
            DateKeyword::Day(days) => {
                let today = self.local_now().div_euclid(DAY_MICROS);
                self.set_day(today + days);
                FieldMask::DATE
            }
            DateKeyword::Epoch => self.special(ValueKind::Epoch),
            DateKeyword::Infinity => self.special(ValueKind::Infinity),
            DateKeyword::NegInfinity => self.special(ValueKind::NegInfinity),
            DateKeyword::Weekday | DateKeyword::Month(_) => {
                return Err(DateTimeParseError::BadFormat);
            }
        })
    }

    fn special(&mut self, meaning: ValueKind) -> FieldMask {
        self.kind = meaning;
        FieldMask::SPECIAL
    }

    /// Records that the input names the month with the one-based number `month`. If an earlier
    /// number was assumed to be the month, as in `5 Jan`, that number becomes the day. Returns the
    /// newly filled field: the day in that case, and otherwise the month.
    fn month_name(&mut self, month: i64) -> FieldMask {
        let had_number = self.filled.contains(FieldMask::MONTH)
            && !self.has_month_name
            && !self.filled.contains(FieldMask::DAY)
            && (1..=31).contains(&self.month);
        let filled = if had_number {
            self.day = self.month;
            FieldMask::DAY
        } else {
            FieldMask::MONTH
        };
        (self.month, self.has_month_name) = (month, true);
        filled
    }

    /// Returns the transaction start time in the session's time zone.
    fn local_now(&self) -> i64 {
        let now = self.context.now();
        now + i64::from(self.context.style.zone.seconds_at(now)) * SECOND_MICROS
    }

    fn set_now(&mut self) -> FieldMask {
        let now = self.local_now();
        self.set_time(now.rem_euclid(DAY_MICROS));
        if self.only_time {
            return FieldMask::TIME;
        }
        self.set_day(now.div_euclid(DAY_MICROS));
        self.offset = i64::from(self.context.style.zone.seconds_at(self.context.now()));
        FieldMask::DATE.union(FieldMask::TIME).union(FieldMask::ZONE)
    }

    fn set_julian(&mut self, day: i64) {
        self.is_julian = true;
        self.set_day(day - JULIAN_DAY);
    }

    /// Sets the date from `days` since 2000-01-01. The resulting year is astronomical (0 is 1 BC).
    fn set_day(&mut self, days: i64) {
        let civil = civil_from_days(days);
        (self.year, self.month, self.day) = (civil.year, civil.month, civil.day);
    }

    fn set_time(&mut self, micros: i64) {
        self.hour = micros / HOUR_MICROS;
        self.minute = micros / MINUTE_MICROS % 60;
        self.second = micros / SECOND_MICROS % 60;
        self.micros = micros % SECOND_MICROS;
    }

    /// Converts a BC or two-digit year to a full astronomical year (0 is 1 BC), then validates the
    /// month and day.
    fn check_date(&mut self) -> DecodeResult<()> {
        if self.filled.contains(FieldMask::YEAR) && !self.is_julian {
            if self.is_bc {
                if self.year <= 0 {
                    return Err(DateTimeParseError::FieldOverflow);
                }
                self.year = 1 - self.year;
            } else if self.has_two_digit_year {
                self.year += match self.year {
                    ..70 => 2000,
                    70..100 => 1900,
                    _ => 0,
                };
            } else if self.year <= 0 {
                return Err(DateTimeParseError::FieldOverflow);
            }
        }
        if self.filled.contains(FieldMask::DAY_OF_YEAR) {
            let start = days_from_civil(CivilDate { year: self.year, month: 1, day: 1 });
            self.set_day(start + self.day_of_year - 1);
        }
        let month_is_wrong =
            self.filled.contains(FieldMask::MONTH) && !(1..=12).contains(&self.month);
        if month_is_wrong || (self.filled.contains(FieldMask::DAY) && !(1..=31).contains(&self.day))
        {
            return Err(DateTimeParseError::MonthDayOverflow);
        }
        if self.filled.contains(FieldMask::DATE) && self.day > month_days(self.year, self.month) {
            return Err(DateTimeParseError::FieldOverflow);
        }
        Ok(())
    }

    fn apply_meridiem(&mut self) -> DecodeResult<()> {
        let Some(is_pm) = self.is_pm else { return Ok(()) };
        if self.hour > 12 {
            return Err(DateTimeParseError::FieldOverflow);
        }
        self.hour = self.hour % 12 + if is_pm { 12 } else { 0 };
        Ok(())
    }

    fn days(&self) -> i64 {
        // The bounds are outside the valid date range, so clamping only prevents arithmetic
        // overflow.
        let year = self.year.clamp(-6_000_000, 6_000_000);
        days_from_civil(CivilDate { year, month: self.month, day: self.day })
    }

    fn time(&self) -> DecodeResult<i64> {
        time_micros(self.hour, self.minute, self.second, self.micros)
            .ok_or(DateTimeParseError::FieldOverflow)
    }

    /// Checks that the year, month and day are all set and that any `DST` modifier is valid.
    fn check_complete_date(&self) -> DecodeResult<()> {
        if !self.filled.contains(FieldMask::DATE)
            || (self.zone.is_some() && self.filled.contains(FieldMask::DAYLIGHT))
        {
            return Err(DateTimeParseError::BadFormat);
        }
        self.check_daylight()
    }

    /// Checks that a `DST` modifier is accompanied by a time zone.
    fn check_daylight(&self) -> DecodeResult<()> {
        if self.filled.contains(FieldMask::DAYLIGHT) && !self.filled.contains(FieldMask::ZONE) {
            return Err(DateTimeParseError::BadFormat);
        }
        Ok(())
    }

    /// Returns the UTC offset, in seconds east, of a local timestamp. Uses the zone in the input,
    /// or else the session's zone.
    fn offset_of(&self, local_micros: i64) -> i64 {
        match &self.zone {
            Some(zone) => i64::from(zone.seconds_at_local(local_micros)),
            None if self.filled.contains(FieldMask::ZONE) => self.offset,
            None => i64::from(self.context.style.zone.seconds_at_local(local_micros)),
        }
    }
}

/// Parses `hh:mm[:ss[.ffffff]]` into `[hour, minute, second, microsecond]`. Two fields are read as
/// minutes and seconds if they have a fraction or if `minutes_first` is set.
pub(super) fn parse_time_fields(text: &str, minutes_first: bool) -> DecodeResult<[i64; 4]> {
    let (first, rest) = text.split_once(':').ok_or(DateTimeParseError::BadFormat)?;
    if !first.bytes().all(|b| b.is_ascii_digit()) {
        return Err(DateTimeParseError::BadFormat);
    }
    let first: i64 = first.parse().map_err(|_| DateTimeParseError::FieldOverflow)?;
    let (second, rest) = leading_number(rest)?;
    let fields = if rest.is_empty() {
        if minutes_first { [0, first, second, 0] } else { [first, second, 0, 0] }
    } else if rest.starts_with('.') {
        [0, first, second, fraction_micros(rest)?]
    } else {
        let (third, rest) =
            leading_number(rest.strip_prefix(':').ok_or(DateTimeParseError::BadFormat)?)?;
        let micros = if rest.is_empty() { 0 } else { fraction_micros(rest)? };
        [first, second, third, micros]
    };
    if fields[1] > 59 || fields[2] > 60 || fields[3] > SECOND_MICROS {
        return Err(DateTimeParseError::FieldOverflow);
    }
    Ok(fields)
}

/// Returns the microseconds since midnight, or `None` if a field is out of range or the time is
/// later than 24:00:00.
pub fn time_micros(hour: i64, minute: i64, second: i64, micros: i64) -> Option<i64> {
    let in_range = (0..=24).contains(&hour)
        && (0..60).contains(&minute)
        && (0..=60).contains(&second)
        && (0..=SECOND_MICROS).contains(&micros);
    let total = || hour * HOUR_MICROS + minute * MINUTE_MICROS + second * SECOND_MICROS + micros;
    in_range.then(total).filter(|total| *total <= DAY_MICROS)
}

/// Parses a `date` into days since 2000-01-01. A time in the input is validated and ignored.
pub fn parse_date(text: &str, context: &TextContext<'_>) -> SqlResult<i32> {
    let to_sql_error = |p: DateTimeParseError| p.into_sql_error(text, "date");
    let read = Decoder::new(context, false).read(text).map_err(to_sql_error)?;
    let days = match read.kind {
        ValueKind::Infinity => return Ok(DATE_INFINITY),
        ValueKind::NegInfinity => return Ok(DATE_NEG_INFINITY),
        ValueKind::Epoch => -EPOCH_DAYS,
        ValueKind::Fields => {
            read.check_complete_date().map_err(to_sql_error)?;
            read.days()
        }
    };
    let day = i32::try_from(days).ok().filter(|_| (DATE_MIN..=DATE_MAX).contains(&days));
    day.ok_or_else(|| {
        let message = format!("date out of range: \"{text}\"");
        SqlError::new(SqlState::DatetimeFieldOverflow, message)
    })
}

/// Parses a `timestamp`, or a `timestamptz` if `with_zone` is set, into microseconds since
/// 2000-01-01. A `timestamp` ignores any zone in the input. A `timestamptz` is converted to UTC
/// from the zone in the input, or else from the session's zone.
pub fn parse_timestamp(text: &str, with_zone: bool, context: &TextContext<'_>) -> SqlResult<i64> {
    let type_name = if with_zone { "timestamp with time zone" } else { "timestamp" };
    let to_sql_error = |p: DateTimeParseError| p.into_sql_error(text, type_name);
    let read = Decoder::new(context, false).read(text).map_err(to_sql_error)?;
    match read.kind {
        ValueKind::Infinity => return Ok(TIMESTAMP_INFINITY),
        ValueKind::NegInfinity => return Ok(TIMESTAMP_NEG_INFINITY),
        ValueKind::Epoch => return Ok(-EPOCH_DAYS * DAY_MICROS),
        ValueKind::Fields => read.check_complete_date().map_err(to_sql_error)?,
    }
    let time = read.hour * HOUR_MICROS
        + read.minute * MINUTE_MICROS
        + read.second * SECOND_MICROS
        + read.micros;
    let overflow = || {
        let message = format!("timestamp out of range: \"{text}\"");
        SqlError::new(SqlState::DatetimeFieldOverflow, message)
    };
    let local = read.days().checked_mul(DAY_MICROS).and_then(|days| days.checked_add(time));
    let local = local.ok_or_else(overflow)?;
    let offset = if with_zone { read.offset_of(local) * SECOND_MICROS } else { 0 };
    let utc = local.checked_sub(offset);
    utc.filter(|micros| timestamp_is_valid(*micros)).ok_or_else(overflow)
}

/// Parses a `time` into microseconds since midnight, up to and including 24:00:00.
pub fn parse_time(text: &str, context: &TextContext<'_>) -> SqlResult<i64> {
    read_time(text, context).map(|(_, time)| time).map_err(|p| p.into_sql_error(text, "time"))
}

/// Parses a `timetz`. If the input has no zone, uses the offset of the session's zone on the date
/// in the input, or else on the current date.
pub fn parse_timetz(text: &str, context: &TextContext<'_>) -> SqlResult<TimeTz> {
    let to_sql_error = |p: DateTimeParseError| p.into_sql_error(text, "time with time zone");
    let (read, time) = read_time(text, context).map_err(to_sql_error)?;
    let east = read.time_offset(time).map_err(to_sql_error)?;
    // A POSIX zone can have a larger offset than the type can store or read back.
    Some(TimeTz { micros: time, west: -(east as i32) })
        .filter(|time| super::timetz_is_valid(*time))
        .ok_or_else(|| to_sql_error(DateTimeParseError::ZoneOverflow))
}

fn read_time<'c, 'a>(
    text: &str,
    context: &'c TextContext<'a>,
) -> DecodeResult<(Decoder<'c, 'a>, i64)> {
    let read = Decoder::new(context, true).read(text)?;
    let time = read.time()?;
    if !read.filled.contains(FieldMask::TIME) {
        return Err(DateTimeParseError::BadFormat);
    }
    read.check_daylight()?;
    // A zone with a varying offset cannot be resolved without a date.
    if let Some(NamedOffset::Zone(zone)) = &read.zone
        && (read.filled.contains(FieldMask::DAYLIGHT)
            || (zone.fixed_seconds().is_none() && !read.filled.contains(FieldMask::DATE)))
    {
        return Err(DateTimeParseError::BadFormat);
    }
    Ok((read, time))
}

impl Decoder<'_, '_> {
    /// Returns the UTC offset, in seconds east, of the `timetz` input that has been decoded. `time`
    /// is its time of day in microseconds, which is needed for zones whose offset varies.
    fn time_offset(&self, time: i64) -> DecodeResult<i64> {
        if self.zone.is_none() && self.filled.contains(FieldMask::ZONE) {
            return Ok(self.offset);
        }
        let day = if self.filled.contains(FieldMask::DATE) {
            self.days()
        } else if self.filled.intersects(FieldMask::DATE) {
            return Err(DateTimeParseError::BadFormat);
        } else if let Some(NamedOffset::Zone(zone)) = &self.zone {
            return Ok(i64::from(zone.seconds_at(0)));
        } else if let Some(seconds) =
            self.context.style.zone.fixed_seconds().filter(|_| self.zone.is_none())
        {
            return Ok(i64::from(seconds));
        } else {
            self.local_now().div_euclid(DAY_MICROS)
        };
        match day.checked_mul(DAY_MICROS) {
            Some(midnight) => Ok(self.offset_of(midnight.saturating_add(time))),
            None => Err(DateTimeParseError::FieldOverflow),
        }
    }
}
