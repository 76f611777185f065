//! The data type formatting functions: `to_char`, `to_date`, `to_timestamp` and `to_number`.
//!
//! See the PostgreSQL manual, section 9.8, "Data Type Formatting Functions".

pub(super) mod date_pattern;
pub(super) mod date_read;
mod date_write;
mod number_pattern;
mod number_read;
mod number_write;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::datetime::{self, DAY_MICROS, arithmetic, is_infinite};
use basalt_types::numeric::out_of_range;
use basalt_types::{Datum, Numeric, SqlType, text_format};
use bigdecimal::num_bigint::Sign;
use bigdecimal::{BigDecimal, RoundingMode};

use super::{float, integer, interval, numeric, text, timestamp};
use crate::context::EvalContext;
use crate::function::{Function, row};
use date_pattern::LetterCase;
use date_write::DateTimeFields;
use number_pattern::NumberFormat;
use number_write::Digits;

const TEXT: SqlType = SqlType::Text;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(1770, "to_char", &[SqlType::TimestampTz, TEXT], TEXT, |a, c| timestamptz_to_char(timestamp(a, 0)?, template(a, c)?, c)).stable(),
    row(2049, "to_char", &[SqlType::Timestamp, TEXT], TEXT, |a, c| {
        timestamp_to_char(timestamp(a, 0)?, template(a, c)?, |local| Ok(DateTimeFields::timestamp(local, None)))
    }).stable(),
    row(1768, "to_char", &[SqlType::Interval, TEXT], TEXT, |a, c| format_datetime(template(a, c)?, &DateTimeFields::interval(interval(a, 0)?))).stable(),
    row(1772, "to_char", &[SqlType::Numeric, TEXT], TEXT, |a, c| numeric_to_char(numeric(a, 0)?, number_format(a, c)?)).stable(),
    row(1773, "to_char", &[SqlType::Int4, TEXT], TEXT, |a, c| integer_to_char(integer(a, 0)?, number_format(a, c)?)).stable(),
    row(1774, "to_char", &[SqlType::Int8, TEXT], TEXT, |a, c| numeric_to_char(&Numeric::from(integer(a, 0)?), number_format(a, c)?)).stable(),
    row(1775, "to_char", &[SqlType::Float4, TEXT], TEXT, |a, c| float_to_char(float(a, 0)?, 6, number_format(a, c)?)).stable(),
    row(1776, "to_char", &[SqlType::Float8, TEXT], TEXT, |a, c| float_to_char(float(a, 0)?, 15, number_format(a, c)?)).stable(),
    row(1777, "to_number", &[TEXT, TEXT], SqlType::Numeric, |a, c| to_number(text(a, 0)?, template(a, c)?)).stable(),
    row(1778, "to_timestamp", &[TEXT, TEXT], SqlType::TimestampTz, |a, c| to_timestamp(text(a, 0)?, template(a, c)?, c)).stable(),
    row(1780, "to_date", &[TEXT, TEXT], SqlType::Date, |a, c| to_date(text(a, 0)?, template(a, c)?)).stable(),
];

/// The maximum length of a template in bytes. It is limited because not all evaluation can yield.
const TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// The evaluation steps per byte of a template, which is compared with every keyword.
const TEMPLATE_BYTE_STEPS: u64 = 64;

/// Returns the template, which is the second argument, and charges for parsing it. Fails with 54000
/// if it is too long.
fn template<'a>(args: &'a [Datum], context: &EvalContext) -> SqlResult<&'a str> {
    checked_template(text(args, 1)?, context)
}

/// Implements [`template`] for a template from any source.
pub(super) fn checked_template<'a>(template: &'a str, context: &EvalContext) -> SqlResult<&'a str> {
    if template.len() > TEMPLATE_BYTES_MAX {
        let message = format!("format template is longer than {TEMPLATE_BYTES_MAX} bytes");
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    }
    context.budget.charge(template.len() as u64 * TEMPLATE_BYTE_STEPS)?;
    Ok(template)
}

/// Parses the template of a call that formats a number.
fn number_format(args: &[Datum], context: &EvalContext) -> SqlResult<NumberFormat> {
    let has_dollar_sign = context.session.current_style().has_dollar_sign;
    Ok(NumberFormat { has_dollar_sign, ..NumberFormat::parse(template(args, context)?)? })
}

/// Returns the case in which `text` starts with the uppercase `keyword`, or `None` if it does not.
#[inline]
fn keyword_case(text: &str, keyword: &str) -> Option<LetterCase> {
    let keyword = keyword.as_bytes();
    let start = text.as_bytes().get(..keyword.len())?;
    if start[0].to_ascii_uppercase() != keyword[0] || !start.eq_ignore_ascii_case(keyword) {
        return None;
    }
    match start.iter().rposition(u8::is_ascii_uppercase) {
        _ if start == keyword => Some(LetterCase::Upper),
        None => Some(LetterCase::Lower),
        Some(0) => Some(LetterCase::Capitalized),
        Some(_) => None,
    }
}

/// Returns the ordinal suffix (`st`, `nd`, `rd` or `th`) for the digits in `number`, in upper case
/// if `case` is upper and in lower case otherwise. Fails with 22P02 if `number` does not end in a
/// digit.
fn ordinal_suffix(number: &str, case: LetterCase) -> SqlResult<&'static str> {
    let bytes = number.as_bytes();
    let is_teen = bytes.len() > 1 && bytes[bytes.len() - 2] == b'1';
    let suffixes = match bytes.last() {
        Some(b'1') if !is_teen => ["ST", "st"],
        Some(b'2') if !is_teen => ["ND", "nd"],
        Some(b'3') if !is_teen => ["RD", "rd"],
        Some(b'0'..=b'9') => ["TH", "th"],
        _ => {
            let message = format!("\"{number}\" is not a number");
            return Err(SqlError::new(SqlState::InvalidTextRepresentation, message));
        }
    };
    Ok(suffixes[usize::from(case != LetterCase::Upper)])
}

/// Formats the timestamp or interval fields in `shown` with the `to_char` template `pattern`. An
/// empty template yields NULL.
fn format_datetime(pattern: &str, shown: &DateTimeFields<'_>) -> SqlResult<Datum> {
    if pattern.is_empty() {
        return Ok(Datum::Null);
    }
    date_write::write(&date_pattern::parse(pattern), shown).map(Datum::text)
}

fn timestamp_to_char<'z>(
    micros: i64,
    pattern: &str,
    timestamp_value: impl FnOnce(i64) -> SqlResult<DateTimeFields<'z>>,
) -> SqlResult<Datum> {
    if is_infinite(micros) {
        Ok(Datum::Null)
    } else {
        format_datetime(pattern, &timestamp_value(micros)?)
    }
}

fn timestamptz_to_char(micros: i64, pattern: &str, context: &EvalContext) -> SqlResult<Datum> {
    timestamp_to_char(micros, pattern, |micros| {
        let offset = context.zone().offset_at(micros);
        Ok(DateTimeFields::timestamp(
            arithmetic::shift(micros, offset.seconds.into())?,
            Some(offset),
        ))
    })
}

/// Implements `timeofday()`: formats the current time like C's `asctime`, with microseconds and
/// the time zone.
pub(super) fn time_of_day(context: &EvalContext) -> SqlResult<Datum> {
    timestamptz_to_char(context.clock_time(), "Dy Mon DD HH24:MI:SS.US YYYY TZ", context)
}

fn to_timestamp(value: &str, pattern: &str, context: &EvalContext) -> SqlResult<Datum> {
    let parsed = date_read::read(value, &date_pattern::parse(pattern))?;
    let local = parsed.days.checked_mul(DAY_MICROS).and_then(|days| days.checked_add(parsed.time));
    let local = local.filter(|local| datetime::timestamp_is_valid(*local));
    let local = local.ok_or_else(|| datetime::out_of_range("timestamp"))?;
    let timestamp_value = match parsed.offset {
        Some(east) => arithmetic::shift(local, -east),
        None => arithmetic::from_local(local, context.zone()),
    };
    let value = Datum::Timestamp(timestamp_value?);
    basalt_types::typmod::apply(SqlType::TimestampTz, parsed.precision.unwrap_or(-1), value, true)
}

fn to_date(value: &str, pattern: &str) -> SqlResult<Datum> {
    let parsed = date_read::read(value, &date_pattern::parse(pattern))?;
    match i32::try_from(parsed.days) {
        Ok(days) if datetime::date_is_valid(days) && days != i32::MAX => Ok(Datum::Date(days)),
        _ => {
            let message = format!("date out of range: \"{value}\"");
            Err(SqlError::new(SqlState::DatetimeFieldOverflow, message))
        }
    }
}

/// Rounds `number` to `fraction` decimal places and splits it into sign and digits.
fn digits(number: &Numeric, fraction: usize) -> SqlResult<Digits> {
    let rounded = number.round(fraction as i32)?;
    let text = text_format::to_string(SqlType::Numeric, &Datum::Numeric(rounded));
    let unsigned = text.strip_prefix('-');
    Ok(Digits { is_negative: unsigned.is_some(), text: unsigned.unwrap_or(&text).to_owned() })
}

fn numeric_to_char(number: &Numeric, mut format: NumberFormat) -> SqlResult<Datum> {
    if format.scientific {
        return Ok(Datum::text(match number.to_big_decimal() {
            Some(value) => scientific(&value, format.fraction),
            None => scientific_hashes(&format),
        }));
    }
    if format.roman {
        let whole = number.round(0)?.to_i64("integer")?;
        let whole = i32::try_from(whole).map_err(|_| out_of_range("integer"))?;
        return roman(&format, Some(i64::from(whole)));
    }
    format.integer_digits += format.shift;
    let scaled =
        if format.shift > 0 { number.multiply(&power_of_ten(&format))? } else { number.clone() };
    let number = digits(&scaled, format.fraction)?;
    number_write::write(&format, &number).map(Datum::text)
}

/// Formats an `integer` with the `to_char` template `format`. The number is converted to `float8`
/// for scientific notation, and to `numeric` for all other formats.
fn integer_to_char(number: i64, format: NumberFormat) -> SqlResult<Datum> {
    if format.scientific {
        return float_to_char(number as f64, 15, format);
    }
    numeric_to_char(&Numeric::from(number), format)
}

fn roman(format: &NumberFormat, number: Option<i64>) -> SqlResult<Datum> {
    let number = Digits { is_negative: false, text: number_write::roman(number) };
    number_write::write(format, &number).map(Datum::text)
}

/// Returns the power of ten by which `V` scales the number.
fn power_of_ten(format: &NumberFormat) -> Numeric {
    Numeric::from_i128(10i128.pow(format.shift.min(38) as u32))
}

/// Formats a floating-point `value` with the `to_char` template `format`. `precision` is the
/// number of decimal digits that the value's SQL type always preserves.
fn float_to_char(value: f64, precision: usize, mut format: NumberFormat) -> SqlResult<Datum> {
    if format.scientific {
        return Ok(Datum::text(if value.is_finite() {
            exponent_form(&format!("{value:.*e}", format.fraction))
        } else {
            scientific_hashes(&format)
        }));
    }
    if format.roman {
        let is_integer = value.abs() < f64::from(i32::MAX);
        return roman(&format, is_integer.then_some(value.round_ties_even() as i64));
    }
    format.integer_digits += format.shift;
    let value = value * 10f64.powi(format.shift as i32);
    let shown = |fraction: usize| match value {
        value if value.is_nan() => "NaN".to_owned(),
        value if value.is_infinite() => "Infinity".to_owned(),
        value => format!("{:.fraction$}", value.abs()),
    };
    format.fraction = format.fraction.min(precision.saturating_sub(shown(0).len()));
    let is_negative = value < 0.0 || (value == 0.0 && value.is_sign_negative());
    let number = Digits { is_negative, text: shown(format.fraction) };
    number_write::write(&format, &number).map(Datum::text)
}

/// Formats `value` in scientific notation with `fraction` decimal places, like `-1.23e+04`, with a
/// blank instead of a plus sign. As in PostgreSQL, the exponent is chosen before rounding, so 99.9
/// with no decimal places is `10e+01`.
fn scientific(value: &BigDecimal, fraction: usize) -> String {
    let (figures, scale) = value.as_bigint_and_scale();
    let length = figures.magnitude().to_string().len() as i64;
    let exponent = if figures.sign() == Sign::NoSign { 0 } else { length - 1 - scale };
    let mantissa = BigDecimal::new(figures.into_owned(), scale + exponent);
    let mantissa = mantissa.with_scale_round(fraction as i64, RoundingMode::HalfUp);
    let shown = Numeric::from(mantissa);
    let shown = text_format::to_string(SqlType::Numeric, &Datum::Numeric(shown));
    exponent_form(&format!("{shown}e{exponent}"))
}

/// Converts Rust's exponent notation to PostgreSQL's: a signed exponent of at least two digits, and
/// a leading blank if the number is not negative.
fn exponent_form(text: &str) -> String {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let exponent: i64 = exponent.parse().unwrap_or(0);
    let sign = if exponent < 0 { '-' } else { '+' };
    let sign_padding = if mantissa.starts_with('-') { "" } else { " " };
    format!("{sign_padding}{mantissa}e{sign}{:02}", exponent.abs())
}

fn scientific_hashes(format: &NumberFormat) -> String {
    let fraction_hashes = "#".repeat(format.fraction + 4);
    format!(" {}.{fraction_hashes}", "#".repeat(format.integer_digits))
}

fn to_number(value: &str, pattern: &str) -> SqlResult<Datum> {
    let format = NumberFormat::parse(pattern)?;
    let unsupported = |feature: &str| {
        let message = format!("\"{feature}\" not supported for input");
        Err(SqlError::new(SqlState::FeatureNotSupported, message))
    };
    if pattern.is_empty() {
        return Ok(Datum::Null);
    }
    if format.scientific {
        return unsupported("EEEE");
    }
    if format.roman {
        return unsupported("RN");
    }
    let (text, scale) = number_read::read(&format, value);
    let number = Numeric::parse(if text.is_empty() { " " } else { &text })?;
    let precision = (format.integer_digits + format.shift + scale) as i32;
    let number = number.apply_typmod((precision << 16 | scale as i32) + 4)?;
    if format.shift == 0 {
        return Ok(Datum::Numeric(number));
    }
    number.divide(&power_of_ten(&format)).map(Datum::Numeric)
}
