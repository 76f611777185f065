//! The session settings that affect the text input and output of values, and text search.
//!
//! | setting | field |
//! |---|---|
//! | `TimeZone` | [`FormatSettings::zone`] |
//! | `DateStyle` | [`FormatSettings::date_style`], [`FormatSettings::date_order`] |
//! | `IntervalStyle` | [`FormatSettings::interval_style`] |
//! | `extra_float_digits` | [`FormatSettings::float_digits`] |
//! | `bytea_output` | [`FormatSettings::bytea_escape`] |
//! | `quote_all_identifiers` | [`FormatSettings::quotes_all_identifiers`] |
//! | `lc_monetary` | [`FormatSettings::has_dollar_sign`] |
//! | `default_text_search_config`, `pg_trgm.*` | [`FormatSettings::search`] |

use std::cell::Cell;
use std::sync::LazyLock;

use super::datetime::zone::TimeZone;
use crate::text_search::SearchSettings;

/// The output format component of the `DateStyle` setting.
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

/// The field order component of the `DateStyle` setting, which resolves ambiguous dates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DateOrder {
    #[default]
    Mdy,
    Dmy,
    Ymd,
}

/// The `IntervalStyle` setting.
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

/// A session's settings for parsing and formatting values as text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FormatSettings {
    pub zone: TimeZone,
    pub date_style: DateStyle,
    pub date_order: DateOrder,
    pub interval_style: IntervalStyle,
    /// The `extra_float_digits` setting, from -15 to 3. At 1 or above, floats use the shortest
    /// representation that round-trips. Otherwise the value is added to the type's standard
    /// precision.
    pub float_digits: i8,
    /// Whether `bytea` output uses the `escape` format (octal escapes such as `\000`) instead of
    /// `hex`.
    pub bytea_escape: bool,
    /// Whether `quote_ident` and `format` also quote the identifiers that do not need it.
    pub quotes_all_identifiers: bool,
    /// Whether the currency symbol in a `to_char` template is `$`, as in `en_US`, or a space.
    pub has_dollar_sign: bool,
    pub search: SearchSettings,
}

impl Default for FormatSettings {
    fn default() -> FormatSettings {
        FormatSettings {
            zone: TimeZone::utc(),
            date_style: DateStyle::default(),
            date_order: DateOrder::default(),
            interval_style: IntervalStyle::default(),
            float_digits: 1,
            bytea_escape: false,
            quotes_all_identifiers: false,
            has_dollar_sign: false,
            search: SearchSettings::default(),
        }
    }
}

impl FormatSettings {
    /// Returns the default settings, which use ISO dates and UTC.
    pub fn defaults() -> &'static FormatSettings {
        static PLAIN: LazyLock<FormatSettings> = LazyLock::new(FormatSettings::default);
        &PLAIN
    }
}

/// The context for parsing text input: the session's format settings, and the current time for
/// inputs such as `now` and `today`.
#[derive(Debug)]
pub struct TextContext<'a> {
    pub style: &'a FormatSettings,
    now: i64,
    now_was_read: Cell<bool>,
}

impl<'a> TextContext<'a> {
    /// Creates a context. `now` is the transaction start time, in microseconds since 2000-01-01
    /// UTC.
    pub fn new(style: &'a FormatSettings, now: i64) -> TextContext<'a> {
        TextContext { style, now, now_was_read: Cell::new(false) }
    }

    /// Returns the transaction start time, in microseconds since 2000-01-01 UTC, and records that
    /// it was used.
    pub fn now(&self) -> i64 {
        self.now_was_read.set(true);
        self.now
    }

    /// Returns whether any input parsed with this context used the current time.
    pub fn depends_on_now(&self) -> bool {
        self.now_was_read.get()
    }
}
