//! Validation, canonicalization and display of setting values.

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::Encoding;
use basalt_types::datetime::zone::TimeZone;
use basalt_types::format_settings::{DateOrder, DateStyle, IntervalStyle};
use basalt_types::text_search::{
    self, Configuration, SearchSettings, THRESHOLD_SETTINGS, Threshold,
};
use basalt_types::{FormatSettings, datetime};

use super::definitions::{Setting, SettingKind, Unit};

/// The locales whose separators, `money` format and names of days and months are those of `C`.
const LOCALES: [&str; 8] =
    ["", "C", "POSIX", "C.UTF-8", "C.utf8", "en_US", "en_US.UTF-8", "en_US.utf8"];

/// Validates `values` for `setting` and returns the canonical value to store, with numbers in the
/// base unit. For a list setting, each value is one element. `current` is the value in effect,
/// which a new value may change only in part.
pub fn check(setting: &Setting, values: &[String], current: &str) -> SqlResult<String> {
    setting.check_changeable()?;
    let text = values.join(", ");
    match setting.kind {
        SettingKind::Fixed | SettingKind::Locked(_) => Err(invalid(setting, &text)),
        SettingKind::Zone => time_zone(setting, text.trim()),
        SettingKind::DateStyle => date_style(setting, &text, current),
        SettingKind::Encoding => encoding(setting, &text),
        SettingKind::List => Ok(join_list(values)),
        SettingKind::Text => Ok(text),
        SettingKind::Bool => boolean(setting, &text),
        SettingKind::Int { min, max, unit } => integer(setting, &text, min, max, unit),
        SettingKind::Float => match text.trim().parse::<f64>() {
            Ok(value) if value.is_finite() => Ok(text.trim().to_owned()),
            _ => Err(invalid(setting, &text)),
        },
        SettingKind::Fraction => match text.trim().parse::<f64>() {
            Ok(value) if (0.0..=1.0).contains(&value) => Ok(value.to_string()),
            Ok(value) => {
                let name = setting.name;
                let message =
                    format!("{value} is outside the valid range for parameter \"{name}\" (0 .. 1)");
                Err(SqlError::new(SqlState::InvalidParameterValue, message))
            }
            Err(_) => Err(invalid(setting, &text)),
        },
        SettingKind::SearchConfiguration => match text_search::configuration(&text) {
            Ok(configuration) => Ok(format!("pg_catalog.{}", configuration.name())),
            Err(_) => Err(invalid(setting, &text)),
        },
        SettingKind::Enum(choices) => {
            // A setting with the choices `on` and `off` accepts the other spellings of a Boolean
            // too.
            let word = boolean(setting, &text).unwrap_or_else(|_| text.trim().to_owned());
            let found = choices.iter().find(|c| c.eq_ignore_ascii_case(&word));
            found.map(|c| (*c).to_owned()).ok_or_else(|| {
                invalid(setting, &text)
                    .with_hint(format!("Available values: {}.", choices.join(", ")))
            })
        }
        SettingKind::Locale => match LOCALES.iter().find(|of| of.eq_ignore_ascii_case(text.trim()))
        {
            Some(locale) => Ok((*locale).to_owned()),
            None => {
                Err(SqlError::unsupported(format_args!("{} \"{}\"", setting.name, text.trim()))
                    .with_hint("Use C or en_US."))
            }
        },
        SettingKind::Only { accepted, canonical } => {
            let plain = text.trim();
            if accepted.iter().any(|a| a.eq_ignore_ascii_case(plain)) {
                return Ok(canonical.to_owned());
            }
            Err(SqlError::unsupported(format_args!("{} \"{plain}\"", setting.name))
                .with_hint(format!("Basalt uses {canonical}.")))
        }
    }
}

/// Parses `text` as a time zone and returns its canonical name: the tz database name, or a POSIX
/// rule for an offset in hours or an interval. `setting` is named in errors.
fn time_zone(setting: &Setting, text: &str) -> SqlResult<String> {
    let fixed = |seconds: f64| TimeZone::fixed(seconds as i32);
    let start = text.get(..8).unwrap_or_default();
    let zone = if start.eq_ignore_ascii_case("interval") {
        let quoted = text[8..].trim().trim_matches('\'');
        let interval = datetime::parse_interval(quoted, -1, IntervalStyle::Postgres)?;
        if interval.months != 0 || interval.days != 0 {
            let part = if interval.months != 0 { "months" } else { "days" };
            return Err(invalid(setting, text)
                .with_detail(format!("Cannot specify {part} in time zone interval.")));
        }
        fixed((interval.micros / datetime::SECOND_MICROS) as f64)
    } else {
        match text.parse::<f64>() {
            Ok(hours) if hours.is_finite() => fixed(hours * 3600.0),
            _ => TimeZone::from_name(text),
        }
    };
    zone.map(|zone| zone.name().to_owned()).ok_or_else(|| invalid(setting, text))
}

const DATE_STYLES: [(&str, DateStyle); 4] = [
    ("ISO", DateStyle::Iso),
    ("SQL", DateStyle::Sql),
    ("Postgres", DateStyle::Postgres),
    ("German", DateStyle::German),
];
const DATE_ORDERS: [(&str, DateOrder); 3] =
    [("MDY", DateOrder::Mdy), ("DMY", DateOrder::Dmy), ("YMD", DateOrder::Ymd)];

/// Parses a `DateStyle` value with a format, a field order or both. An omitted part is taken from
/// `current`.
fn date_style(setting: &Setting, text: &str, current: &str) -> SqlResult<String> {
    let (mut style, mut order) = (None, None);
    let refused = |detail: String| Err(invalid(setting, text).with_detail(detail));
    for word in text.split(',').map(str::trim) {
        let upper = word.to_ascii_uppercase();
        let begins = |name: &str| upper.starts_with(name);
        let (slot, value) = match upper.as_str() {
            "ISO" => (&mut style, "ISO"),
            "SQL" => (&mut style, "SQL"),
            "GERMAN" => (&mut style, "German"),
            _ if begins("POSTGRES") => (&mut style, "Postgres"),
            "YMD" => (&mut order, "YMD"),
            "DMY" => (&mut order, "DMY"),
            _ if begins("EURO") => (&mut order, "DMY"),
            "MDY" | "US" => (&mut order, "MDY"),
            _ if begins("NONEURO") => (&mut order, "MDY"),
            _ => return refused(format!("Unrecognized key word: \"{}\".", word.to_lowercase())),
        };
        if slot.replace(value).is_some_and(|known| known != value) {
            return refused("Conflicting \"datestyle\" specifications.".to_owned());
        }
    }
    let (old_style, old_order) = current.split_once(", ").unwrap_or(("ISO", "MDY"));
    // As in PostgreSQL, the German format implies DMY order by default.
    let usual = if style == Some("German") { "DMY" } else { old_order };
    Ok(format!("{}, {}", style.unwrap_or(old_style), order.unwrap_or(usual)))
}

/// Builds the text format settings, using `value` to look up each setting's canonical value.
pub fn text_style<'v>(value: impl Fn(&str) -> Cow<'v, str>) -> FormatSettings {
    let dates = value("DateStyle");
    let (style, order) = dates.split_once(", ").unwrap_or_default();
    FormatSettings {
        zone: TimeZone::from_name(&value("TimeZone")).unwrap_or_else(TimeZone::utc),
        date_style: lookup_choice(&DATE_STYLES, style),
        date_order: lookup_choice(&DATE_ORDERS, order),
        interval_style: lookup_choice(
            &[
                ("postgres", IntervalStyle::Postgres),
                ("postgres_verbose", IntervalStyle::PostgresVerbose),
                ("sql_standard", IntervalStyle::SqlStandard),
                ("iso_8601", IntervalStyle::Iso8601),
            ],
            &value("IntervalStyle"),
        ),
        float_digits: value("extra_float_digits").parse().unwrap_or(1),
        bytea_escape: value("bytea_output") == "escape",
        quotes_all_identifiers: value("quote_all_identifiers") == "on",
        has_dollar_sign: value("lc_monetary").starts_with("en_US"),
        search: SearchSettings {
            configuration: text_search::configuration(&value("default_text_search_config"))
                .unwrap_or(Configuration::ENGLISH),
            thresholds: THRESHOLD_SETTINGS
                .map(|name| Threshold::new(value(name).parse().unwrap_or(0.0))),
        },
    }
}

fn lookup_choice<T: Copy + Default>(choices: &[(&str, T)], name: &str) -> T {
    choices.iter().find(|(known, _)| *known == name).map_or_else(T::default, |(_, value)| *value)
}

/// Returns the canonical name of the client encoding `text`. Fails with an error that names
/// `setting` if the encoding is unknown or unsupported.
fn encoding(setting: &Setting, text: &str) -> SqlResult<String> {
    /// The PostgreSQL encodings that Basalt cannot convert, reduced to lowercase letters and
    /// digits.
    const UNSUPPORTED: [&str; 8] = [
        "euccn",
        "eucjis2004",
        "euckr",
        "euctw",
        "johab",
        "latin5",
        "muleinternal",
        "shiftjis2004",
    ];
    if let Some(encoding) = Encoding::from_name(text) {
        return Ok(encoding.name().to_owned());
    }
    let plain: String = text.chars().filter(char::is_ascii_alphanumeric).collect();
    if UNSUPPORTED.contains(&plain.to_ascii_lowercase().as_str()) {
        return Err(SqlError::unsupported(format_args!("{} \"{}\"", setting.name, text.trim())));
    }
    Err(invalid(setting, text.trim()))
}

/// Formats `raw`, the stored value of `setting`, as `SHOW` prints it. An integer is shown in the
/// largest unit that divides it exactly.
pub fn display<'a>(setting: &Setting, raw: Cow<'a, str>) -> Cow<'a, str> {
    let SettingKind::Int { unit, .. } = setting.kind else { return raw };
    let Some(number) = raw.parse::<i64>().ok().filter(|n| *n > 0) else { return raw };
    let scales = unit.scales();
    match scales.iter().rev().find(|(_, factor)| number % factor == 0) {
        Some((name, factor)) => Cow::Owned(format!("{}{name}", number / factor)),
        None => raw,
    }
}

/// Splits a comma-separated list of identifiers. Unquoted elements are folded to lowercase, and
/// quoted ones are kept as written.
pub fn split_list(text: &str) -> Vec<String> {
    let mut elements = Vec::new();
    let mut element = String::new();
    let mut quoted = false;
    let mut characters = text.chars().peekable();
    while let Some(c) = characters.next() {
        match c {
            '"' if quoted && characters.peek() == Some(&'"') => {
                characters.next();
                element.push('"');
            }
            '"' => quoted = !quoted,
            ',' if !quoted => elements.push(std::mem::take(&mut element)),
            ' ' if !quoted => {}
            _ if quoted => element.push(c),
            _ => element.push(c.to_ascii_lowercase()),
        }
    }
    elements.push(element);
    elements.retain(|e| !e.is_empty());
    elements
}

fn join_list(values: &[String]) -> String {
    let quote = |value: &String| {
        let plain = value.chars().enumerate().all(|(k, c)| {
            c == '_' || c == '$' || c.is_lowercase() || (k > 0 && c.is_ascii_digit())
        });
        // PostgreSQL shows `"$user"` in quotes.
        if plain && !value.is_empty() && !value.starts_with('$') {
            return value.clone();
        }
        format!("\"{}\"", value.replace('"', "\"\""))
    };
    let quoted: Vec<String> = values.iter().map(quote).collect();
    quoted.join(", ")
}

fn invalid(setting: &Setting, text: &str) -> SqlError {
    let message = format!("invalid value for parameter \"{}\": \"{text}\"", setting.name);
    SqlError::new(SqlState::InvalidParameterValue, message)
}

/// Parses `text` as the Boolean value of `setting` and returns `on` or `off`. As in PostgreSQL,
/// `1`, `0` and any unambiguous prefix of true, false, yes, no, on or off are accepted.
fn boolean(setting: &Setting, text: &str) -> SqlResult<String> {
    let text = text.trim().to_ascii_lowercase();
    let begins = |word: &str, min_len: usize| text.len() >= min_len && word.starts_with(&text);
    if begins("true", 1) || begins("yes", 1) || begins("on", 2) || text == "1" {
        return Ok("on".to_owned());
    }
    if begins("false", 1) || begins("no", 1) || begins("off", 2) || text == "0" {
        return Ok("off".to_owned());
    }
    let message = format!("parameter \"{}\" requires a Boolean value", setting.name);
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}

fn integer(setting: &Setting, text: &str, min: i64, max: i64, unit: Unit) -> SqlResult<String> {
    let text = text.trim();
    let digits_end = text
        .char_indices()
        .find(|(k, c)| !(c.is_ascii_digit() || *c == '.' || (*k == 0 && matches!(c, '-' | '+'))))
        .map_or(text.len(), |(k, _)| k);
    let (number, suffix) = (&text[..digits_end], text[digits_end..].trim());
    let factor = match suffix {
        "" => Some(1.0),
        _ => unit.scales().iter().find(|(name, _)| *name == suffix).map(|(_, f)| *f as f64),
    };
    let value = match (number.parse::<f64>(), factor) {
        (Ok(number), Some(factor)) => (number * factor).round(),
        _ => return Err(invalid(setting, text)),
    };
    if value < min as f64 || value > max as f64 {
        let unit = unit.scales().first().map_or(String::new(), |(name, _)| format!(" {name}"));
        let message = format!(
            "{value}{unit} is outside the valid range for parameter \"{}\" ({min} .. {max})",
            setting.name
        );
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    Ok(format!("{}", value as i64))
}
