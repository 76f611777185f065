//! Keywords of date and time input, and interval units.

/// A keyword in date or time input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Word {
    /// A month name, numbered from 1.
    Month(i64),
    /// A weekday name, which is accepted and ignored.
    Weekday,
    /// `pm` (true) or `am` (false).
    Afternoon(bool),
    /// `bc` (true) or `ad` (false).
    BeforeChrist(bool),
    Now,
    /// `yesterday`, `today` or `tomorrow`, as an offset in days from the current date.
    Day(i64),
    Epoch,
    Infinity,
    NegInfinity,
    Midnight,
    /// The `DST` modifier, which adds an hour to a standard-time zone, as in `MET DST`.
    Daylight,
    /// The ISO 8601 `T` between the date and the time.
    TimeFollows,
    /// A keyword that names the field of the following number.
    Label(Label),
    /// The noise words `at` and `on`, which are ignored.
    Filler,
}

/// The field that a keyword assigns to the following number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Label {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    Julian,
    /// A time without colons, after `T`.
    Time,
    /// A recognized field name that is not valid in input.
    Other,
}

/// The number of significant characters in a keyword (PostgreSQL's `TOKMAXLEN`).
const LETTERS: usize = 10;

#[rustfmt::skip]
const WORDS: &[(&str, Word)] = &[
    ("january", Word::Month(1)), ("february", Word::Month(2)), ("march", Word::Month(3)),
    ("april", Word::Month(4)), ("may", Word::Month(5)), ("june", Word::Month(6)),
    ("july", Word::Month(7)), ("august", Word::Month(8)), ("september", Word::Month(9)),
    ("october", Word::Month(10)), ("november", Word::Month(11)), ("december", Word::Month(12)),
    ("jan", Word::Month(1)), ("feb", Word::Month(2)), ("mar", Word::Month(3)), ("apr", Word::Month(4)),
    ("jun", Word::Month(6)), ("jul", Word::Month(7)), ("aug", Word::Month(8)), ("sep", Word::Month(9)),
    ("sept", Word::Month(9)), ("oct", Word::Month(10)), ("nov", Word::Month(11)), ("dec", Word::Month(12)),
    ("sunday", Word::Weekday), ("monday", Word::Weekday), ("tuesday", Word::Weekday),
    ("wednesday", Word::Weekday), ("thursday", Word::Weekday), ("friday", Word::Weekday),
    ("saturday", Word::Weekday), ("sun", Word::Weekday), ("mon", Word::Weekday), ("tue", Word::Weekday),
    ("tues", Word::Weekday), ("wed", Word::Weekday), ("weds", Word::Weekday), ("thu", Word::Weekday),
    ("thur", Word::Weekday), ("thurs", Word::Weekday), ("fri", Word::Weekday), ("sat", Word::Weekday),
    ("am", Word::Afternoon(false)), ("pm", Word::Afternoon(true)),
    ("ad", Word::BeforeChrist(false)), ("bc", Word::BeforeChrist(true)),
    ("now", Word::Now), ("today", Word::Day(0)), ("tomorrow", Word::Day(1)), ("yesterday", Word::Day(-1)),
    ("epoch", Word::Epoch), ("infinity", Word::Infinity),
    ("-infinity", Word::NegInfinity), ("allballs", Word::Midnight), ("dst", Word::Daylight),
    ("t", Word::TimeFollows), ("at", Word::Filler), ("on", Word::Filler),
    ("y", Word::Label(Label::Year)), ("m", Word::Label(Label::Month)), ("d", Word::Label(Label::Day)),
    ("h", Word::Label(Label::Hour)), ("mm", Word::Label(Label::Minute)), ("s", Word::Label(Label::Second)),
    ("j", Word::Label(Label::Julian)), ("jd", Word::Label(Label::Julian)),
    ("julian", Word::Label(Label::Julian)), ("dow", Word::Label(Label::Other)),
    ("doy", Word::Label(Label::Other)), ("isodow", Word::Label(Label::Other)),
    ("isoyear", Word::Label(Label::Other)),
];

fn cut(word: &str) -> &str {
    word.get(..LETTERS).unwrap_or(word)
}

/// Looks up a lowercase keyword.
pub(super) fn word(text: &str) -> Option<Word> {
    WORDS.iter().find(|(known, _)| cut(known) == cut(text)).map(|(_, word)| *word)
}

/// An interval unit, also accepted as a field by `extract` and `date_trunc`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
}

#[rustfmt::skip]
const UNITS: &[(Unit, &[&str])] = &[
    (Unit::Microsecond, &["microsecond", "microseconds", "us", "usec", "usecond", "useconds", "usecs"]),
    (Unit::Millisecond, &["millisecond", "milliseconds", "ms", "msec", "msecond", "mseconds", "msecs"]),
    (Unit::Second, &["second", "seconds", "s", "sec", "secs"]),
    (Unit::Minute, &["minute", "minutes", "m", "min", "mins"]),
    (Unit::Hour, &["hour", "hours", "h", "hr", "hrs"]),
    (Unit::Day, &["day", "days", "d"]),
    (Unit::Week, &["week", "weeks", "w"]),
    (Unit::Month, &["month", "months", "mon", "mons"]),
    (Unit::Quarter, &["quarter", "qtr"]),
    (Unit::Year, &["year", "years", "y", "yr", "yrs"]),
    (Unit::Decade, &["decade", "decades", "dec", "decs"]),
    (Unit::Century, &["century", "centuries", "c", "cent"]),
    (Unit::Millennium, &["millennium", "millennia", "mil", "mils"]),
];

impl Unit {
    /// Looks up a unit by its lowercase name, which may be singular, plural or abbreviated.
    pub fn named(text: &str) -> Option<Unit> {
        let is_it = |names: &&[&str]| names.iter().any(|name| cut(name) == cut(text));
        UNITS.iter().find(|(_, names)| is_it(names)).map(|(unit, _)| *unit)
    }
}
