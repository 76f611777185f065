//! What the text form of a value depends on beside the value: the settings of a session.
//!
//! | setting | field |
//! |---|---|
//! | `TimeZone` | [`TextStyle::zone`] |
//! | `DateStyle` | [`TextStyle::date_style`], [`TextStyle::date_order`] |
//! | `IntervalStyle` | [`TextStyle::interval_style`] |
//! | `extra_float_digits` | [`TextStyle::float_digits`] |
//! | `bytea_output` | [`TextStyle::bytea_escape`] |

use std::cell::Cell;
use std::sync::LazyLock;

use super::datetime::zone::TimeZone;

/// How dates are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DateStyle {
    /// `2024-12-31 07:37:16+01`
    #[default]
    Iso,
    /// `12/31/2024 07:37:16 CET`
    Sql,
    /// `Tue Dec 31 07:37:16 2024 CET`
    Postgres,
    /// `31.12.2024 07:37:16 CET`
    German,
}

/// The order of day, month and year in a date that does not show it by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DateOrder {
    #[default]
    Mdy,
    Dmy,
    Ymd,
}

/// How intervals are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IntervalStyle {
    /// `1 year 2 mons 3 days 04:05:06`
    #[default]
    Postgres,
    /// `@ 1 year 2 mons 3 days 4 hours 5 mins 6 secs`
    PostgresVerbose,
    /// `+1-2 +3 +4:05:06`
    SqlStandard,
    /// `P1Y2M3DT4H5M6S`
    Iso8601,
}

/// How a session reads and writes values as text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TextStyle {
    pub zone: TimeZone,
    pub date_style: DateStyle,
    pub date_order: DateOrder,
    pub interval_style: IntervalStyle,
    /// -15 to 3. Floats are written in their shortest exact form from 1 on, below with this many digits more
    /// than they can always hold.
    pub float_digits: i8,
    /// `bytea` is written in the older form: `\000` for what is not printable.
    pub bytea_escape: bool,
}

impl Default for TextStyle {
    fn default() -> TextStyle {
        TextStyle {
            zone: TimeZone::utc(),
            date_style: DateStyle::default(),
            date_order: DateOrder::default(),
            interval_style: IntervalStyle::default(),
            float_digits: 1,
            bytea_escape: false,
        }
    }
}

impl TextStyle {
    /// The style that no session has changed: ISO dates in UTC.
    pub fn plain() -> &'static TextStyle {
        static PLAIN: LazyLock<TextStyle> = LazyLock::new(TextStyle::default);
        &PLAIN
    }
}

/// What reading a text may look at: the session's style and, for `now` and `today`, the time.
#[derive(Debug)]
pub struct TextContext<'a> {
    pub style: &'a TextStyle,
    now: i64,
    was_asked: Cell<bool>,
}

impl<'a> TextContext<'a> {
    /// `now` is the start of the transaction, in microseconds since 2000-01-01 UTC.
    pub fn new(style: &'a TextStyle, now: i64) -> TextContext<'a> {
        TextContext { style, now, was_asked: Cell::new(false) }
    }

    /// The start of the transaction, in microseconds since 2000-01-01 UTC.
    pub fn now(&self) -> i64 {
        self.was_asked.set(true);
        self.now
    }

    /// Whether what was read depends on the time.
    pub fn depends_on_now(&self) -> bool {
        self.was_asked.get()
    }
}
