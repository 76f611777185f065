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

use super::keywords::{Label, Word, word};
use super::lexer::{Kind, Token, scan};
use super::zone::NamedOffset;
use super::{
    Civil, DATE_INFINITY, DATE_MAX, DATE_MIN, DATE_NEG_INFINITY, DAY_MICROS, EPOCH_DAYS,
    HOUR_MICROS, JULIAN_DAY, MINUTE_MICROS, SECOND_MICROS, TIMESTAMP_INFINITY,
    TIMESTAMP_NEG_INFINITY, TimeTz, civil_from_days, days_from_civil, month_days,
    timestamp_is_valid,
};
use crate::format_settings::{DateOrder, TextContext};

/// A date, time or interval parse error, without the input text and type name.
/// [`DateTimeParseError::into_sql_error`] adds both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    BadFormat,
    FieldOverflow,
    /// The month or day is out of range, possibly because the two are swapped.
    MonthDayOverflow,
    IntervalOverflow,
    ZoneOverflow,
    UnknownZone(String),
}

impl Problem {
    pub(super) fn error(self, text: &str, type_name: &str) -> SqlError {
        let error = |state, what: &str| SqlError::new(state, format!("{what}: \"{text}\""));
        let field = "date/time field value out of range";
        match self {
            Problem::BadFormat => error(
                SqlState::InvalidDatetimeFormat,
                &format!("invalid input syntax for type {type_name}"),
            ),
            Problem::FieldOverflow => error(SqlState::DatetimeFieldOverflow, field),
            Problem::MonthDayOverflow => error(SqlState::DatetimeFieldOverflow, field)
                .with_hint("Perhaps you need a different \"datestyle\" setting."),
            Problem::IntervalOverflow => {
                error(SqlState::IntervalFieldOverflow, "interval field value out of range")
            }
            Problem::ZoneOverflow => {
                error(SqlState::InvalidTimeZoneDisplacement, "time zone displacement out of range")
            }
            Problem::UnknownZone(name) => unknown_zone(&name),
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
struct Mask(u32);

impl Mask {
    const YEAR: Mask = Mask(1);
    const MONTH: Mask = Mask(1 << 1);
    const DAY: Mask = Mask(1 << 2);
    const DATE: Mask = Mask(0b111);
    const HOUR: Mask = Mask(1 << 3);
    const MINUTE: Mask = Mask(1 << 4);
    const SECOND: Mask = Mask(1 << 5);
    const FRACTION: Mask = Mask(1 << 6);
    const TIME: Mask = Mask(0b1111 << 3);
    const ZONE: Mask = Mask(1 << 7);
    const DAY_OF_YEAR: Mask = Mask(1 << 8);
    const WEEKDAY: Mask = Mask(1 << 9);
    const AFTERNOON: Mask = Mask(1 << 10);
    const ERA: Mask = Mask(1 << 11);
    const DAYLIGHT: Mask = Mask(1 << 12);
    const SPECIAL: Mask = Mask(1 << 13);
    const NONE: Mask = Mask(0);

    fn and(self, other: Mask) -> Mask {
        Mask(self.0 | other.0)
    }

    fn has(self, all: Mask) -> bool {
        self.0 & all.0 == all.0
    }

    fn has_any(self, some: Mask) -> bool {
        self.0 & some.0 != 0
    }

    fn date(self) -> Mask {
        Mask(self.0 & Mask::DATE.0)
    }
}

/// The kind of value that the input denotes: ordinary fields or a special value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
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
    filled: Mask,
    /// The field that the preceding keyword assigns to the next number, as `y` does in `y2001`.
    label: Option<Label>,
    meaning: Meaning,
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
    afternoon: Option<bool>,
    before_christ: bool,
    year_is_short: bool,
    is_julian: bool,
    has_month_name: bool,
}

type Decoded<T> = Result<T, Problem>;

/// Parses the leading digits of `text` and returns their value (0 if there are none) and the
/// remaining text. As in PostgreSQL, values above 2^31 - 1 overflow.
fn leading_number(text: &str) -> Decoded<(i64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    if digits.is_empty() {
        return Ok((0, rest));
    }
    let number: i32 = digits.parse().map_err(|_| Problem::FieldOverflow)?;
    Ok((i64::from(number), rest))
}

/// Parses fractional seconds (`.ffffff`) into microseconds, rounding half to even.
pub(super) fn fraction_micros(text: &str) -> Decoded<i64> {
    Ok((fraction(text)? * SECOND_MICROS as f64).round_ties_even() as i64)
}

/// Parses a fraction of the form `.ffffff`.
pub(super) fn fraction(text: &str) -> Decoded<f64> {
    let digits = text.strip_prefix('.').ok_or(Problem::BadFormat)?;
    if !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Problem::BadFormat);
    }
    format!("0.{digits}0").parse().map_err(|_| Problem::BadFormat)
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
        Err(Problem::ZoneOverflow) => error(format!("numeric time zone \"{text}\" out of range")),
        Err(_) => Ok(None),
    }
}

/// Parses `+hh[:mm[:ss]]` or `+hhmm` into seconds east of UTC.
fn numeric_offset(text: &str) -> Decoded<i64> {
    let overflow = |_| Problem::ZoneOverflow;
    let (sign, digits) = match text.split_at_checked(1) {
        Some(("+", digits)) => (1, digits),
        Some(("-", digits)) => (-1, digits),
        _ => return Err(Problem::BadFormat),
    };
    let (mut hours, mut rest) = leading_number(digits).map_err(overflow)?;
    let (mut minutes, mut seconds) = (0, 0);
    if let Some(behind) = rest.strip_prefix(':') {
        (minutes, rest) = leading_number(behind).map_err(overflow)?;
        if let Some(behind) = rest.strip_prefix(':') {
            (seconds, rest) = leading_number(behind).map_err(overflow)?;
        }
    } else if rest.is_empty() && text.len() > 3 {
        (hours, minutes) = (hours / 100, hours % 100);
    }
    if hours > 15 || minutes > 59 || seconds > 59 {
        return Err(Problem::ZoneOverflow);
    }
    if !rest.is_empty() {
        return Err(Problem::BadFormat);
    }
    Ok(sign * (hours * 3600 + minutes * 60 + seconds))
}

impl<'c, 'a> Decoder<'c, 'a> {
    fn new(context: &'c TextContext<'a>, only_time: bool) -> Decoder<'c, 'a> {
        Decoder {
            context,
            only_time,
            filled: Mask::NONE,
            label: None,
            meaning: Meaning::Fields,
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
            afternoon: None,
            before_christ: false,
            year_is_short: false,
            is_julian: false,
            has_month_name: false,
        }
    }

    fn read(mut self, text: &str) -> Decoded<Decoder<'c, 'a>> {
        let tokens = scan(text, |letters| word(letters).is_some())?;
        for at in 0..tokens.len() {
            let filled = match tokens[at].kind {
                Kind::Date => self.date_token(&tokens, at)?,
                Kind::Time => self.time_token(&tokens[at].text)?,
                Kind::Signed => {
                    self.offset = numeric_offset(&tokens[at].text)?;
                    Mask::ZONE
                }
                Kind::Number => self.number_token(&tokens, at)?,
                Kind::Word | Kind::SignedWord => self.word_token(&tokens, at)?,
            };
            if self.filled.has_any(filled) {
                return Err(Problem::BadFormat);
            }
            self.filled = self.filled.and(filled);
        }
        self.check_date()?;
        self.apply_afternoon()?;
        Ok(self)
    }

    /// Decodes a token with embedded punctuation: a date (`2024-02-29`), a zone name
    /// (`America/New_York`) or a time with an offset (`131415-08`). Returns the fields that it set.
    fn date_token(&mut self, tokens: &[Token], at: usize) -> Decoded<Mask> {
        let text = tokens[at].text.as_str();
        if self.label == Some(Label::Julian) {
            // A Julian day with a zone offset, such as `J2451545-08`.
            let (day, rest) = leading_number(text)?;
            self.set_julian(day);
            self.offset = numeric_offset(rest)?;
            self.label = None;
            return Ok(Mask::DATE.and(Mask::TIME).and(Mask::ZONE));
        }
        let is_date = if self.only_time {
            let follows = tokens.get(1).is_some_and(|second| second.kind == Kind::Time);
            let ends_so = tokens.last().is_some_and(|last| last.kind == Kind::Date);
            at == 0 && tokens.len() >= 2 && (ends_so || follows)
        } else {
            self.label.is_none() && !self.filled.has(Mask::MONTH.and(Mask::DAY))
        };
        if is_date {
            return self.delimited_date(text);
        }
        if !text.starts_with(|c: char| c.is_ascii_digit()) && self.label.is_none() {
            let zone = NamedOffset::named(text);
            self.zone = Some(zone.ok_or_else(|| Problem::UnknownZone(text.to_owned()))?);
            return Ok(Mask::ZONE);
        }
        if self.label.take().is_some_and(|label| label != Label::Time)
            || self.filled.has(Mask::TIME)
        {
            return Err(Problem::BadFormat);
        }
        let (time, _) = text.split_at(text.find('-').ok_or(Problem::BadFormat)?);
        self.offset = numeric_offset(&text[time.len()..])?;
        let known = if self.only_time { self.filled.and(Mask::DATE) } else { self.filled };
        Ok(self.run_together(time, known)?.and(Mask::ZONE))
    }

    /// Decodes a date made of delimited numbers and an optional month name, such as `2024-Feb-29`.
    fn delimited_date(&mut self, text: &str) -> Decoded<Mask> {
        // At most one trailing delimiter is allowed.
        let is_delimiter = |byte: &u8| !byte.is_ascii_alphanumeric();
        if text.bytes().rev().take(2).filter(is_delimiter).count() == 2 {
            return Err(Problem::BadFormat);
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
        let mut filled = Mask::NONE;
        let before = self.filled;
        for part in parts.iter().filter(|p| p.starts_with(|c: char| c.is_ascii_alphabetic())) {
            let month = match word(part) {
                Some(Word::Month(month)) => month,
                Some(Word::Filler) => continue,
                _ => return Err(Problem::BadFormat),
            };
            if before.and(filled).has(Mask::MONTH) {
                return Err(Problem::BadFormat);
            }
            (self.month, self.has_month_name) = (month, true);
            filled = filled.and(Mask::MONTH);
        }
        for part in parts.iter().filter(|p| p.starts_with(|c: char| c.is_ascii_digit())) {
            let field = self.date_number(part, before.and(filled))?;
            if before.and(filled).has_any(field) {
                return Err(Problem::BadFormat);
            }
            filled = filled.and(field);
        }
        let known = before.and(filled);
        let others = Mask(!(Mask::DAY_OF_YEAR.0 | Mask::ZONE.0));
        if Mask(known.0 & others.0) != Mask::DATE {
            return Err(Problem::BadFormat);
        }
        Ok(filled)
    }

    /// Decodes a time of the form `hh:mm[:ss[.ffffff]]`.
    fn time_token(&mut self, text: &str) -> Decoded<Mask> {
        if self.label.take().is_some_and(|label| label != Label::Time) {
            return Err(Problem::BadFormat);
        }
        [self.hour, self.minute, self.second, self.micros] = clock_time(text, false)?;
        self.check_time()?;
        Ok(Mask::TIME)
    }

    fn check_time(&self) -> Decoded<()> {
        match time_micros(self.hour, self.minute, self.second, self.micros) {
            Some(_) => Ok(()),
            None => Err(Problem::FieldOverflow),
        }
    }

    fn number_token(&mut self, tokens: &[Token], at: usize) -> Decoded<Mask> {
        let text = tokens[at].text.as_str();
        if let Some(label) = self.label.take() {
            return self.labelled_number(text, label);
        }
        let whole = text.find('.');
        let length = text.len();
        let known = if self.only_time { self.filled.and(Mask::DATE) } else { self.filled };
        match whole {
            Some(_) if self.only_time => {
                let ends_so = tokens.last().is_some_and(|last| last.kind == Kind::Date);
                if at == 0 && tokens.len() >= 2 && ends_so {
                    return self.delimited_date(text);
                }
                if whole <= Some(2) {
                    return Err(Problem::BadFormat);
                }
                self.run_together(text, known)
            }
            Some(_) if !self.filled.has_any(Mask::DATE) => self.delimited_date(text),
            Some(whole) if whole > 2 => self.run_together(text, known),
            None if self.only_time && length > 4 => self.run_together(text, known),
            None if !self.only_time
                && length >= 6
                && (!self.filled.has_any(Mask::DATE) || !self.filled.has_any(Mask::TIME)) =>
            {
                self.run_together(text, known)
            }
            _ => self.date_number(text, known),
        }
    }

    /// Decodes a number whose field is given by the preceding keyword, as in `y2001m02d04`.
    fn labelled_number(&mut self, text: &str, label: Label) -> Decoded<Mask> {
        let (value, rest) = leading_number(text)?;
        let may_have_fraction = matches!(label, Label::Julian | Label::Time | Label::Second);
        if !rest.is_empty() && !may_have_fraction {
            return Err(Problem::BadFormat);
        }
        match label {
            Label::Year => self.year = value,
            // Once the month and hour are set, `m` means minutes.
            Label::Month if self.filled.has(Mask::MONTH.and(Mask::HOUR)) => {
                self.minute = value;
                return Ok(Mask::MINUTE);
            }
            Label::Month => self.month = value,
            Label::Day => self.day = value,
            Label::Hour => self.hour = value,
            Label::Minute => self.minute = value,
            Label::Second => {
                self.second = value;
                if !rest.is_empty() {
                    self.micros = fraction_micros(rest)?;
                    return Ok(Mask::SECOND.and(Mask::FRACTION));
                }
            }
            Label::Julian => {
                self.set_julian(value);
                if rest.is_empty() {
                    return Ok(Mask::DATE);
                }
                self.set_time((fraction(rest)? * DAY_MICROS as f64) as i64);
                return Ok(Mask::DATE.and(Mask::TIME));
            }
            Label::Time => {
                let filled = self.run_together(text, self.filled.and(Mask::DATE))?;
                return if filled == Mask::TIME { Ok(filled) } else { Err(Problem::BadFormat) };
            }
            Label::Other => return Err(Problem::BadFormat),
        }
        Ok(match label {
            Label::Year => Mask::YEAR,
            Label::Month => Mask::MONTH,
            Label::Day => Mask::DAY,
            Label::Hour => Mask::HOUR,
            Label::Minute => Mask::MINUTE,
            _ => Mask::SECOND,
        })
    }

    /// Decodes concatenated fields: a date (`20240229`, `240229`), or a time (`131415`, `1314`) if
    /// `known` already contains the date.
    fn run_together(&mut self, text: &str, known: Mask) -> Decoded<Mask> {
        let (digits, behind) = text.split_at(text.find('.').unwrap_or(text.len()));
        let part = |from: usize, to: usize| -> Decoded<i64> {
            digits[from..to].parse::<i32>().map(i64::from).map_err(|_| Problem::FieldOverflow)
        };
        let length = digits.len();
        if !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(Problem::BadFormat);
        }
        if !behind.is_empty() {
            self.micros = fraction_micros(behind)?;
        } else if !known.has(Mask::DATE) && length >= 6 {
            self.year = part(0, length - 4)?;
            self.month = part(length - 4, length - 2)?;
            self.day = part(length - 2, length)?;
            self.year_is_short = length == 6;
            return Ok(Mask::DATE);
        }
        if !known.has(Mask::TIME) && (length == 6 || length == 4) {
            self.hour = part(0, 2)?;
            self.minute = part(2, 4)?;
            self.second = if length == 6 { part(4, 6)? } else { 0 };
            return Ok(Mask::TIME);
        }
        Err(Problem::BadFormat)
    }

    /// Decodes a bare number as the next date field, inferred from the `known` fields and the date
    /// order. If the date is already complete, decodes it as a time.
    fn date_number(&mut self, text: &str, known: Mask) -> Decoded<Mask> {
        let (value, rest) = leading_number(text)?;
        let width = text.len();
        if rest.starts_with('.') {
            if width - rest.len() > 2 {
                return self.run_together(text, known.and(Mask::DATE));
            }
            self.micros = fraction_micros(rest)?;
        } else if !rest.is_empty() {
            return Err(Problem::BadFormat);
        }
        if width == 3 && known.date() == Mask::YEAR && (1..=366).contains(&value) {
            self.day_of_year = value;
            return Ok(Mask::DAY_OF_YEAR.and(Mask::MONTH).and(Mask::DAY));
        }
        let order = self.context.style.date_order;
        let is_year = width >= 3 || order == DateOrder::Ymd;
        let month_and_year = Mask::YEAR.and(Mask::MONTH);
        let field = match known.date() {
            Mask::NONE if is_year => Mask::YEAR,
            Mask::NONE if order == DateOrder::Dmy => Mask::DAY,
            Mask::NONE => Mask::MONTH,
            Mask::YEAR | Mask::DAY => Mask::MONTH,
            Mask::MONTH if self.has_month_name && is_year => Mask::YEAR,
            Mask::MONTH => Mask::DAY,
            known if known == month_and_year => {
                if self.has_month_name && width >= 3 && self.year_is_short {
                    // The two-digit number that was taken for the year was actually the day.
                    (self.day, self.year, self.year_is_short) = (self.year, value, false);
                    return Ok(Mask::DAY);
                }
                Mask::DAY
            }
            known if known == Mask::MONTH.and(Mask::DAY) => Mask::YEAR,
            Mask::DATE => return self.run_together(text, known),
            _ => return Err(Problem::BadFormat),
        };
        match field {
            Mask::YEAR => (self.year, self.year_is_short) = (value, width <= 2),
            Mask::MONTH => self.month = value,
            _ => self.day = value,
        }
        Ok(field)
    }

    fn word_token(&mut self, tokens: &[Token], at: usize) -> Decoded<Mask> {
        let text = tokens[at].text.as_str();
        if let Some(offset) = NamedOffset::abbreviation(text) {
            if let NamedOffset::Fixed { seconds, .. } = offset {
                self.offset = i64::from(seconds);
            } else {
                self.zone = Some(offset);
            }
            return Ok(Mask::ZONE);
        }
        let Some(word) = word(text) else {
            let zone = NamedOffset::named(text).ok_or(Problem::BadFormat)?;
            self.zone = Some(zone);
            return Ok(Mask::ZONE);
        };
        Ok(match word {
            Word::Filler => Mask::NONE,
            Word::Weekday if !self.only_time => Mask::WEEKDAY,
            Word::Month(month) if !self.only_time => return Ok(self.month_name(month)),
            Word::Afternoon(afternoon) => {
                self.afternoon = Some(afternoon);
                Mask::AFTERNOON
            }
            Word::BeforeChrist(before_christ) => {
                self.before_christ = before_christ;
                Mask::ERA
            }
            Word::Daylight => {
                self.offset += 3600;
                Mask::DAYLIGHT
            }
            Word::Label(label) => {
                self.label = Some(label);
                Mask::NONE
            }
            Word::TimeFollows => {
                let has_date = self.only_time || self.filled.has(Mask::DATE);
                let next = tokens.get(at + 1).map(|next| next.kind);
                let is_time = matches!(next, Some(Kind::Number | Kind::Time | Kind::Date));
                if !has_date || !is_time {
                    return Err(Problem::BadFormat);
                }
                self.label = Some(Label::Time);
                Mask::NONE
            }
            Word::Midnight => {
                self.set_time(0);
                self.offset = 0;
                Mask::TIME.and(Mask::ZONE)
            }
            Word::Now => return Ok(self.set_now()),
            _ if self.only_time => return Err(Problem::BadFormat),
            Word::Day(days) => {
                let today = self.local_now().div_euclid(DAY_MICROS);
                self.set_day(today + days);
                Mask::DATE
            }
            Word::Epoch => self.special(Meaning::Epoch),
            Word::Infinity => self.special(Meaning::Infinity),
            Word::NegInfinity => self.special(Meaning::NegInfinity),
            Word::Weekday | Word::Month(_) => return Err(Problem::BadFormat),
        })
    }

    fn special(&mut self, meaning: Meaning) -> Mask {
        self.meaning = meaning;
        Mask::SPECIAL
    }

    /// Sets the month from its name. If an earlier number was assumed to be the month, as in
    /// `5 Jan`, it becomes the day.
    fn month_name(&mut self, month: i64) -> Mask {
        let had_number = self.filled.has(Mask::MONTH)
            && !self.has_month_name
            && !self.filled.has(Mask::DAY)
            && (1..=31).contains(&self.month);
        let filled = if had_number {
            self.day = self.month;
            Mask::DAY
        } else {
            Mask::MONTH
        };
        (self.month, self.has_month_name) = (month, true);
        filled
    }

    /// Returns the transaction start time in the session's time zone.
    fn local_now(&self) -> i64 {
        let now = self.context.now();
        now + i64::from(self.context.style.zone.seconds_at(now)) * SECOND_MICROS
    }

    fn set_now(&mut self) -> Mask {
        let now = self.local_now();
        self.set_time(now.rem_euclid(DAY_MICROS));
        if self.only_time {
            return Mask::TIME;
        }
        self.set_day(now.div_euclid(DAY_MICROS));
        self.offset = i64::from(self.context.style.zone.seconds_at(self.context.now()));
        Mask::DATE.and(Mask::TIME).and(Mask::ZONE)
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

    /// Resolves BC and two-digit years, then validates the month and day.
    fn check_date(&mut self) -> Decoded<()> {
        if self.filled.has(Mask::YEAR) && !self.is_julian {
            if self.before_christ {
                if self.year <= 0 {
                    return Err(Problem::FieldOverflow);
                }
                self.year = 1 - self.year;
            } else if self.year_is_short {
                self.year += match self.year {
                    ..70 => 2000,
                    70..100 => 1900,
                    _ => 0,
                };
            } else if self.year <= 0 {
                return Err(Problem::FieldOverflow);
            }
        }
        if self.filled.has(Mask::DAY_OF_YEAR) {
            let start = days_from_civil(Civil { year: self.year, month: 1, day: 1 });
            self.set_day(start + self.day_of_year - 1);
        }
        let month_is_wrong = self.filled.has(Mask::MONTH) && !(1..=12).contains(&self.month);
        if month_is_wrong || (self.filled.has(Mask::DAY) && !(1..=31).contains(&self.day)) {
            return Err(Problem::MonthDayOverflow);
        }
        if self.filled.has(Mask::DATE) && self.day > month_days(self.year, self.month) {
            return Err(Problem::FieldOverflow);
        }
        Ok(())
    }

    fn apply_afternoon(&mut self) -> Decoded<()> {
        let Some(afternoon) = self.afternoon else { return Ok(()) };
        if self.hour > 12 {
            return Err(Problem::FieldOverflow);
        }
        self.hour = self.hour % 12 + if afternoon { 12 } else { 0 };
        Ok(())
    }

    fn days(&self) -> i64 {
        // The bounds are outside the valid date range, so clamping only prevents arithmetic
        // overflow.
        let year = self.year.clamp(-6_000_000, 6_000_000);
        days_from_civil(Civil { year, month: self.month, day: self.day })
    }

    fn time(&self) -> Decoded<i64> {
        time_micros(self.hour, self.minute, self.second, self.micros).ok_or(Problem::FieldOverflow)
    }

    /// Checks that the year, month and day are all set and that any `DST` modifier is valid.
    fn check_whole_date(&self) -> Decoded<()> {
        if !self.filled.has(Mask::DATE) || (self.zone.is_some() && self.filled.has(Mask::DAYLIGHT))
        {
            return Err(Problem::BadFormat);
        }
        self.check_daylight()
    }

    /// Checks that a `DST` modifier is accompanied by a time zone.
    fn check_daylight(&self) -> Decoded<()> {
        if self.filled.has(Mask::DAYLIGHT) && !self.filled.has(Mask::ZONE) {
            return Err(Problem::BadFormat);
        }
        Ok(())
    }

    /// Returns the UTC offset, in seconds east, of a local timestamp. Uses the zone in the input,
    /// or else the session's zone.
    fn offset_of(&self, local_micros: i64) -> i64 {
        match &self.zone {
            Some(zone) => i64::from(zone.seconds_of_local(local_micros)),
            None if self.filled.has(Mask::ZONE) => self.offset,
            None => i64::from(self.context.style.zone.seconds_of_local(local_micros)),
        }
    }
}

/// Parses `hh:mm[:ss[.ffffff]]` into `[hour, minute, second, microsecond]`. Two fields are read as
/// minutes and seconds if they have a fraction or if `minutes_first` is set.
pub(super) fn clock_time(text: &str, of_minutes: bool) -> Decoded<[i64; 4]> {
    let (first, rest) = text.split_once(':').ok_or(Problem::BadFormat)?;
    if !first.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Problem::BadFormat);
    }
    let first: i64 = first.parse().map_err(|_| Problem::FieldOverflow)?;
    let (second, rest) = leading_number(rest)?;
    let fields = if rest.is_empty() {
        if of_minutes { [0, first, second, 0] } else { [first, second, 0, 0] }
    } else if rest.starts_with('.') {
        [0, first, second, fraction_micros(rest)?]
    } else {
        let (third, rest) = leading_number(rest.strip_prefix(':').ok_or(Problem::BadFormat)?)?;
        let micros = if rest.is_empty() { 0 } else { fraction_micros(rest)? };
        [first, second, third, micros]
    };
    if fields[1] > 59 || fields[2] > 60 || fields[3] > SECOND_MICROS {
        return Err(Problem::FieldOverflow);
    }
    Ok(fields)
}

/// Returns the microseconds since midnight, or `None` if a field is out of range or the time is
/// later than 24:00:00.
pub fn time_micros(hour: i64, minute: i64, second: i64, micros: i64) -> Option<i64> {
    let are_fields = (0..=24).contains(&hour)
        && (0..60).contains(&minute)
        && (0..=60).contains(&second)
        && (0..=SECOND_MICROS).contains(&micros);
    let total = || hour * HOUR_MICROS + minute * MINUTE_MICROS + second * SECOND_MICROS + micros;
    are_fields.then(total).filter(|total| *total <= DAY_MICROS)
}

/// Parses a `date` into days since 2000-01-01. A time in the input is validated and ignored.
pub fn parse_date(text: &str, context: &TextContext<'_>) -> SqlResult<i32> {
    let problem = |p: Problem| p.error(text, "date");
    let read = Decoder::new(context, false).read(text).map_err(problem)?;
    let days = match read.meaning {
        Meaning::Infinity => return Ok(DATE_INFINITY),
        Meaning::NegInfinity => return Ok(DATE_NEG_INFINITY),
        Meaning::Epoch => -EPOCH_DAYS,
        Meaning::Fields => {
            read.check_whole_date().map_err(problem)?;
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
    let problem = |p: Problem| p.error(text, type_name);
    let read = Decoder::new(context, false).read(text).map_err(problem)?;
    match read.meaning {
        Meaning::Infinity => return Ok(TIMESTAMP_INFINITY),
        Meaning::NegInfinity => return Ok(TIMESTAMP_NEG_INFINITY),
        Meaning::Epoch => return Ok(-EPOCH_DAYS * DAY_MICROS),
        Meaning::Fields => read.check_whole_date().map_err(problem)?,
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
    let moment = local.checked_sub(offset);
    moment.filter(|micros| timestamp_is_valid(*micros)).ok_or_else(overflow)
}

/// Parses a `time` into microseconds since midnight, up to and including 24:00:00.
pub fn parse_time(text: &str, context: &TextContext<'_>) -> SqlResult<i64> {
    read_time(text, context).map(|(_, time)| time).map_err(|p| p.error(text, "time"))
}

/// Parses a `timetz`. If the input has no zone, uses the offset of the session's zone on the date
/// in the input, or else on the current date.
pub fn parse_timetz(text: &str, context: &TextContext<'_>) -> SqlResult<TimeTz> {
    let problem = |p: Problem| p.error(text, "time with time zone");
    let (read, time) = read_time(text, context).map_err(problem)?;
    let east = read.time_offset(time).map_err(problem)?;
    Ok(TimeTz { micros: time, west: -(east as i32) })
}

fn read_time<'c, 'a>(text: &str, context: &'c TextContext<'a>) -> Decoded<(Decoder<'c, 'a>, i64)> {
    let read = Decoder::new(context, true).read(text)?;
    let time = read.time()?;
    if !read.filled.has(Mask::TIME) {
        return Err(Problem::BadFormat);
    }
    read.check_daylight()?;
    // A zone with a varying offset cannot be resolved without a date.
    if let Some(NamedOffset::Zone(zone)) = &read.zone
        && (read.filled.has(Mask::DAYLIGHT)
            || (zone.fixed_seconds().is_none() && !read.filled.has(Mask::DATE)))
    {
        return Err(Problem::BadFormat);
    }
    Ok((read, time))
}

impl Decoder<'_, '_> {
    /// Returns the UTC offset, in seconds east, for a `timetz` input with the time of day `time`.
    fn time_offset(&self, time: i64) -> Decoded<i64> {
        if self.zone.is_none() && self.filled.has(Mask::ZONE) {
            return Ok(self.offset);
        }
        let day = if self.filled.has(Mask::DATE) {
            self.days()
        } else if self.filled.has_any(Mask::DATE) {
            return Err(Problem::BadFormat);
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
            None => Err(Problem::FieldOverflow),
        }
    }
}
