//! Parsing of the date/time templates of `to_char`, `to_date` and `to_timestamp`.
//!
//! ```text
//!   FMDDth "of" Month, YYYY      field  text  field  text  field
//! ```
//!
//! See the PostgreSQL manual, section 9.8, "Data Type Formatting Functions".

use basalt_fiber::preemption::{charge, retain};

/// The date or time field that a template keyword denotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// `AM` or `PM`, with or without periods.
    Meridiem,
    /// `AD` or `BC`, with or without periods.
    Era,
    Century,
    DayName,
    DayShort,
    DayOfYear,
    IsoDayOfYear,
    Day,
    Weekday,
    IsoWeekday,
    /// `FF1` to `FF6`, `MS` or `US`: fractional seconds with the given number of digits.
    Fraction(u8),
    /// `FX`, which makes parsing require the exact format.
    Exact,
    Hour24,
    Hour12,
    Minute,
    Second,
    SecondOfDay,
    Week,
    IsoWeek,
    WeekOfMonth,
    MonthName,
    MonthShort,
    Month,
    Roman,
    Quarter,
    /// The year, with the given number of digits (1 to 4).
    Year(u8),
    IsoYear(u8),
    /// `Y,YYY`: the year with a thousands separator.
    YearWithComma,
    Julian,
    ZoneName,
    ZoneHour,
    ZoneMinute,
    /// `OF`: the offset from UTC.
    Offset,
}

impl Field {
    /// Returns whether the field is the name of a day or month.
    fn is_name(self) -> bool {
        matches!(self, Field::DayName | Field::DayShort | Field::MonthName | Field::MonthShort)
    }
}

/// The letter case of a keyword, which determines the case of its output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LetterCase {
    Upper,
    Capitalized,
    Lower,
}

/// A keyword of date/time templates.
#[derive(Debug)]
pub struct Keyword {
    pub name: &'static str,
    pub field: Field,
    /// Whether the field is written as digits only. When parsing, a number directly before such a
    /// field is read at a fixed width, as the year is in `YYYYMM`, because nothing else marks its
    /// end.
    pub is_digits: bool,
    pub calendar: Option<Calendar>,
}

/// A date convention. One template cannot mix Gregorian and ISO week fields when parsing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Calendar {
    Gregorian,
    IsoWeeks,
}

const fn row(name: &'static str, field: Field, is_digits: bool) -> Keyword {
    Keyword { name, field, is_digits, calendar: None }
}

const fn gregorian(name: &'static str, field: Field, is_digits: bool) -> Keyword {
    Keyword { name, field, is_digits, calendar: Some(Calendar::Gregorian) }
}

const fn iso(name: &'static str, field: Field) -> Keyword {
    Keyword { name, field, is_digits: true, calendar: Some(Calendar::IsoWeeks) }
}

/// All keywords, in upper case. Each may also be written in lower case, and day and month names may
/// be capitalized. A keyword must come before any keyword that is its prefix.
static KEYWORDS: &[Keyword] = &[
    row("A.D.", Field::Era, false),
    row("A.M.", Field::Meridiem, false),
    row("AD", Field::Era, false),
    row("AM", Field::Meridiem, false),
    row("B.C.", Field::Era, false),
    row("BC", Field::Era, false),
    row("CC", Field::Century, true),
    gregorian("DAY", Field::DayName, false),
    gregorian("DDD", Field::DayOfYear, true),
    gregorian("DD", Field::Day, true),
    gregorian("DY", Field::DayShort, false),
    gregorian("D", Field::Weekday, true),
    row("FF1", Field::Fraction(1), false),
    row("FF2", Field::Fraction(2), false),
    row("FF3", Field::Fraction(3), false),
    row("FF4", Field::Fraction(4), false),
    row("FF5", Field::Fraction(5), false),
    row("FF6", Field::Fraction(6), false),
    row("FX", Field::Exact, false),
    row("HH24", Field::Hour24, true),
    row("HH12", Field::Hour12, true),
    row("HH", Field::Hour12, true),
    iso("IDDD", Field::IsoDayOfYear),
    iso("ID", Field::IsoWeekday),
    iso("IW", Field::IsoWeek),
    iso("IYYY", Field::IsoYear(4)),
    iso("IYY", Field::IsoYear(3)),
    iso("IY", Field::IsoYear(2)),
    iso("I", Field::IsoYear(1)),
    row("J", Field::Julian, true),
    row("MI", Field::Minute, true),
    gregorian("MM", Field::Month, true),
    gregorian("MONTH", Field::MonthName, false),
    gregorian("MON", Field::MonthShort, false),
    row("MS", Field::Fraction(3), true),
    row("OF", Field::Offset, false),
    row("P.M.", Field::Meridiem, false),
    row("PM", Field::Meridiem, false),
    row("Q", Field::Quarter, true),
    gregorian("RM", Field::Roman, false),
    row("SSSSS", Field::SecondOfDay, true),
    row("SSSS", Field::SecondOfDay, true),
    row("SS", Field::Second, true),
    row("TZH", Field::ZoneHour, false),
    row("TZM", Field::ZoneMinute, true),
    row("TZ", Field::ZoneName, false),
    row("US", Field::Fraction(6), true),
    gregorian("WW", Field::Week, true),
    gregorian("W", Field::WeekOfMonth, true),
    gregorian("Y,YYY", Field::YearWithComma, true),
    gregorian("YYYY", Field::Year(4), true),
    gregorian("YYY", Field::Year(3), true),
    gregorian("YY", Field::Year(2), true),
    gregorian("Y", Field::Year(1), true),
];

impl Keyword {
    /// Returns the letter case in which this keyword is written at the start of `text`, or `None`
    /// if `text` does not start with the keyword.
    fn matches(&self, text: &str) -> Option<LetterCase> {
        super::keyword_case(text, self.name)
            .filter(|case| *case != LetterCase::Capitalized || self.field.is_name())
    }
}

/// One element of a parsed date/time template.
#[derive(Debug)]
pub enum DateToken {
    Field(FieldToken),
    /// An ASCII punctuation character.
    Separator(char),
    Space(char),
    Text(char),
}

/// A keyword in a template, with its modifiers.
#[derive(Clone, Copy, Debug)]
pub struct FieldToken {
    pub keyword: &'static Keyword,
    pub case: LetterCase,
    /// Whether the `FM` prefix (fill mode) suppresses padding.
    pub fill_mode: bool,
    /// The case of the ordinal suffix `TH` or `th`, if present.
    pub ordinal: Option<LetterCase>,
}

impl FieldToken {
    /// Returns the keyword in the case that the template uses.
    pub fn name(&self) -> String {
        match self.case {
            LetterCase::Upper => self.keyword.name.to_owned(),
            LetterCase::Lower => self.keyword.name.to_ascii_lowercase(),
            LetterCase::Capitalized => {
                let (first, rest) = self.keyword.name.split_at(1);
                format!("{first}{}", rest.to_ascii_lowercase())
            }
        }
    }
}

fn strip<'t>(text: &'t str, choices: &[&str]) -> Option<&'t str> {
    choices.iter().find_map(|choice| text.strip_prefix(choice))
}

/// Parses a date/time template. Text that is not a keyword is literal.
pub fn parse(pattern: &str) -> Vec<DateToken> {
    let mut parts = Vec::new();
    let mut rest = pattern;
    while !rest.is_empty() {
        retain(16);
        charge(60);
        let without_fill = strip(rest, &["FM", "fm"]);
        let has_fill_mode = without_fill.is_some();
        // Names are always English, so the only effect of `TM` is to suppress their trailing
        // blanks.
        let translated = without_fill.is_none().then(|| strip(rest, &["TM", "tm"])).flatten();
        rest = without_fill.or(translated).unwrap_or(rest);
        let found = KEYWORDS.iter().find_map(|k| k.matches(rest).map(|case| (k, case)));
        if let Some((keyword, case)) = found {
            rest = &rest[keyword.name.len()..];
            let ordinal = match rest.get(..2) {
                Some("TH") => Some(LetterCase::Upper),
                Some("th") => Some(LetterCase::Lower),
                _ => None,
            };
            rest =
                if ordinal.is_some() { &rest[2..] } else { strip(rest, &["SP"]).unwrap_or(rest) };
            let fill_mode = has_fill_mode || (translated.is_some() && keyword.field.is_name());
            parts.push(DateToken::Field(FieldToken { keyword, case, fill_mode, ordinal }));
            continue;
        }
        rest = literal(rest, &mut parts);
    }
    parts
}

/// Parses a quoted string or one literal character at the start of the template `text`, appends one
/// token per character to `parts`, and returns the remaining text.
fn literal<'t>(text: &'t str, parts: &mut Vec<DateToken>) -> &'t str {
    let mut characters = text.chars();
    let Some(first) = characters.next() else { return "" };
    if first != '"' {
        // Outside quotes, a backslash escapes only a double quote.
        let escaped = text.strip_prefix('\\').filter(|rest| rest.starts_with('"'));
        let character = if escaped.is_some() { '"' } else { first };
        parts.push(match character {
            c if c.is_ascii_punctuation() => DateToken::Separator(c),
            c if c.is_ascii_whitespace() => DateToken::Space(c),
            c => DateToken::Text(c),
        });
        return escaped.map_or(characters.as_str(), |rest| &rest[1..]);
    }
    while let Some(c) = characters.next() {
        match c {
            '"' => break,
            '\\' => parts.push(DateToken::Text(characters.next().unwrap_or('\\'))),
            c => parts.push(DateToken::Text(c)),
        }
    }
    characters.as_str()
}
