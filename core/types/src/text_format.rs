//! The text format of each type, as defined by PostgreSQL's input and output functions.
//!
//! This format is used for simple query results, for literals, and for casts to and from text.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_fiber::preemption::{Charging, retain};

use super::array::Growth;
use super::point::Point;
use super::{
    Array, Datum, FormatSettings, Numeric, Record, SqlType, TextContext, array_text, datetime,
    float, json, range_format, typmod,
};

/// Parses `text` as type `ty` under default format settings, and applies `typmod` (-1 for none) as
/// an assignment cast would.
///
/// Errors: 22P02 or 22007 for invalid syntax, 22003 or 22008 for a value out of range, 22001 for a
/// string that is too long.
pub fn parse(ty: SqlType, typmod: i32, text: &str) -> SqlResult<Datum> {
    parse_in(ty, typmod, text, &TextContext::new(FormatSettings::defaults(), 0))
}

/// Parses `text` as type `ty` and applies `typmod` (-1 for none) as an assignment cast would.
/// `context` supplies the session's format settings and transaction time. Fails if the text is
/// malformed or the value does not fit the type.
pub fn parse_in(
    ty: SqlType,
    typmod: i32,
    text: &str,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    let value = parse_plain(ty, typmod, text, context)?;
    typmod::apply(ty, typmod, value, false)
}

fn parse_plain(
    ty: SqlType,
    typmod: i32,
    text: &str,
    context: &TextContext<'_>,
) -> SqlResult<Datum> {
    if let Some(codec) = ty.byte_codec() {
        return Ok(Datum::Bytea((codec.parse)(text)?.into()));
    }
    Ok(match ty {
        SqlType::Bool => Datum::Bool(parse_bool(text)?),
        SqlType::Int2 => Datum::Int2(parse_integer(text, ty)?),
        SqlType::Int4 => Datum::Int4(parse_integer(text, ty)?),
        SqlType::Int8 => Datum::Int8(parse_integer(text, ty)?),
        SqlType::Oid | SqlType::Xid | SqlType::Cid => Datum::Oid(parse_oid(text)?),
        SqlType::Float4 => Datum::Float4(float::parse_f32(text)?),
        SqlType::Float8 => Datum::Float8(float::parse_f64(text)?),
        SqlType::Numeric => Datum::Numeric(Numeric::parse(text)?),
        SqlType::Regconfig | SqlType::Regdictionary => crate::text_search::parse_object(ty, text)?,
        SqlType::Unknown | SqlType::Text | SqlType::Varchar | SqlType::Bpchar | SqlType::Citext => {
            Datum::Text(checked_text(text)?)
        }
        SqlType::Name => Datum::text(truncate_name(&checked_text(text)?)),
        SqlType::Char => Datum::Text(parse_char(text)?),
        SqlType::Json => {
            json::check(text)?;
            Datum::text(text)
        }
        SqlType::Jsonb => Datum::text(json::canonical(text)?),
        SqlType::Jsonpath => Datum::text(json::path::canonical(text)?),
        SqlType::Bytea => Datum::Bytea(parse_bytea(text)?.into()),
        SqlType::Date => Datum::Date(datetime::parse_date(text, context)?),
        SqlType::Timestamp => Datum::Timestamp(datetime::parse_timestamp(text, false, context)?),
        SqlType::TimestampTz => Datum::Timestamp(datetime::parse_timestamp(text, true, context)?),
        SqlType::Time => Datum::Time(datetime::parse_time(text, context)?),
        SqlType::TimeTz => Datum::TimeTz(datetime::parse_timetz(text, context)?),
        SqlType::Interval => {
            let style = context.style.interval_style;
            Datum::Interval(datetime::parse_interval(text, typmod, style)?)
        }
        SqlType::Uuid => Datum::Uuid(parse_uuid(text)?),
        SqlType::Void => Datum::text(""),
        SqlType::Refcursor => Datum::Text(checked_text(text)?),
        SqlType::Xml => Datum::Text(crate::xml::check(text).and_then(|()| checked_text(text))?),
        SqlType::Trigger
        | SqlType::EventTrigger
        | SqlType::AnyElement
        | SqlType::AnyArray
        | SqlType::AnyNonArray
        | SqlType::AnyEnum
        | SqlType::AnyRange
        | SqlType::AnyMultirange
        | SqlType::AnyCompatible
        | SqlType::AnyCompatibleArray => return Err(no_values(ty)),
        SqlType::Record => {
            let message = "input of anonymous composite types is not implemented";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        SqlType::Enum(ty) => ty.value_by_label(text)?,
        SqlType::Composite(ty) => Datum::Record(Record::parse(ty, text, context)?),
        SqlType::Collated(ty) => parse_plain(ty.base(), typmod, text, context)?,
        ty if ty.is_oid_alias() => {
            let oid = parse_oid(text)?;
            Datum::Object { oid, name: oid.to_string().into() }
        }
        vector if vector.is_vector() => {
            let element = vector.element().unwrap_or(SqlType::Oid);
            let parts =
                text.split_ascii_whitespace().map(|part| parse_plain(element, -1, part, context));
            Datum::Array(parts.collect::<SqlResult<_>>()?)
        }
        range if range.subtype().is_some() => range_format::parse(range, text, context)?,
        other => parse_array(other.element().unwrap_or(SqlType::Text), text, context)?,
    })
}

/// Appends a value as text under default format settings. Appends nothing for NULL.
pub fn write(ty: SqlType, value: &Datum, out: &mut Vec<u8>) {
    write_in(ty, value, FormatSettings::defaults(), out);
}

/// Appends `value` of type `ty` to `out` in PostgreSQL's text format, using the session's format
/// settings `style`. Appends nothing for NULL.
pub fn write_in(ty: SqlType, value: &Datum, style: &FormatSettings, out: &mut Vec<u8>) {
    match value {
        Datum::Null => {}
        Datum::Bool(v) => out.push(if *v { b't' } else { b'f' }),
        Datum::Int2(v) => write_integer(i64::from(*v), out),
        Datum::Int4(v) => write_integer(i64::from(*v), out),
        Datum::Int8(v) => write_integer(*v, out),
        Datum::Oid(v) => write_integer(i64::from(*v), out),
        Datum::Float4(v) => float::write_f32(*v, style.float_digits, out),
        Datum::Float8(v) => float::write_f64(*v, style.float_digits, out),
        Datum::Numeric(v) => out.extend_from_slice(v.to_string().as_bytes()),
        Datum::Record(record) => out.extend_from_slice(record.to_text(style).as_bytes()),
        Datum::Ranges(ranges) => range_format::write(ty, ranges, style, out),
        Datum::Text(v) | Datum::Object { name: v, .. } => out.extend_from_slice(v.as_bytes()),
        Datum::Bytea(v) if ty == SqlType::Point => {
            let text = Point::from_bytes(v).map(|point| point.format(style));
            out.extend_from_slice(text.unwrap_or_default().as_bytes());
        }
        Datum::Bytea(v) => match ty.byte_codec() {
            Some(codec) => out.extend_from_slice((codec.format)(v).unwrap_or_default().as_bytes()),
            None if style.bytea_escape => write_escaped(v, out),
            None => write_bytea(v, out),
        },
        Datum::Date(v) => datetime::write_date(*v, style, out),
        Datum::Timestamp(v) if ty == SqlType::TimestampTz => {
            datetime::write_timestamptz(*v, style, out);
        }
        Datum::Timestamp(v) => datetime::write_timestamp(*v, style, out),
        Datum::Time(v) => datetime::write_time(*v, out),
        Datum::TimeTz(v) => datetime::write_timetz(*v, out),
        Datum::Interval(v) => {
            out.extend_from_slice(datetime::interval_text(*v, style.interval_style).as_bytes());
        }
        Datum::Uuid(v) => write_uuid(v, out),
        Datum::Array(elements) if ty.is_vector() => write_vector(ty, elements, style, out),
        Datum::Array(array) => write_array(ty, array, style, out),
    }
}

/// Formats a value as a string under default format settings.
pub fn to_string(ty: SqlType, value: &Datum) -> String {
    to_string_in(ty, value, FormatSettings::defaults())
}

/// Formats a value as a string using the session's format settings.
pub fn to_string_in(ty: SqlType, value: &Datum, style: &FormatSettings) -> String {
    let mut out = Vec::new();
    write_in(ty, value, style, &mut out);
    String::from_utf8(out).expect("text output is valid UTF-8")
}

/// Returns the error (22P02) for text that is not valid input for `type_name`.
pub fn invalid_syntax(type_name: &str, text: &str) -> SqlError {
    SqlError::new(
        SqlState::InvalidTextRepresentation,
        format!("invalid input syntax for type {type_name}: \"{text}\""),
    )
}

fn trim_blanks(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_ascii_whitespace() || c == '\u{b}')
}

fn write_integer(value: i64, out: &mut Vec<u8>) {
    if value < 0 {
        out.push(b'-');
    }
    let (mut rest, start) = (value.unsigned_abs(), out.len());
    // Appending a constant number of bytes needs no call of `memcpy`.
    out.extend_from_slice(&[0; 20]);
    out.truncate(start + 1 + rest.checked_ilog10().unwrap_or(0) as usize);
    for digit in out[start..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
}

fn is_integer_syntax(body: &str) -> bool {
    let digits = body.strip_prefix(['+', '-']).unwrap_or(body);
    !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())
}

fn value_out_of_range(ty: SqlType, text: &str) -> SqlError {
    let name = ty.sql_name();
    SqlError::new(
        SqlState::NumericValueOutOfRange,
        format!("value \"{text}\" is out of range for type {name}"),
    )
}

fn parse_integer<T: std::str::FromStr>(text: &str, ty: SqlType) -> SqlResult<T> {
    if let Ok(value) = text.parse() {
        return Ok(value);
    }
    let body = trim_blanks(text);
    if is_integer_syntax(body) {
        return body.parse().map_err(|_| value_out_of_range(ty, text));
    }
    // PostgreSQL accumulates digits as a negative number, so it reports overflow before trailing
    // garbage.
    let digits = body.strip_prefix(['+', '-']).unwrap_or(body);
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    if end > 0 && format!("-{}", &digits[..end]).parse::<T>().is_err() {
        return Err(value_out_of_range(ty, text));
    }
    Err(invalid_syntax(&ty.sql_name(), text))
}

/// Returns the value of `text` if `ty` is `integer` or `bigint` and `text` is a valid value that
/// consists of an optional minus sign and at most 18 digits. [`parse_in`] returns the same for it.
#[inline]
pub fn parse_short_integer(ty: SqlType, text: &[u8]) -> Option<Datum> {
    let (sign, digits) = text.strip_prefix(b"-").map_or((1, text), |digits| (-1, digits));
    if !matches!(ty, SqlType::Int4 | SqlType::Int8) || !(1..=18).contains(&digits.len()) {
        return None;
    }
    let mut value = 0;
    for digit in digits {
        value = value * 10 + i64::from(digit.is_ascii_digit().then(|| digit - b'0')?);
    }
    match ty {
        SqlType::Int4 => i32::try_from(sign * value).ok().map(Datum::Int4),
        _ => Some(Datum::Int8(sign * value)),
    }
}

/// Parses an OID. As in PostgreSQL, negative 32-bit values wrap around.
fn parse_oid(text: &str) -> SqlResult<u32> {
    let body = trim_blanks(text);
    if !is_integer_syntax(body) {
        return Err(invalid_syntax("oid", text));
    }
    let wide: i64 = body.parse().map_err(|_| value_out_of_range(SqlType::Oid, text))?;
    if let Ok(oid) = u32::try_from(wide) {
        return Ok(oid);
    }
    match i32::try_from(wide) {
        Ok(negative) => Ok(negative as u32),
        Err(_) => Err(value_out_of_range(SqlType::Oid, text)),
    }
}

/// Parses a boolean: `1`, `0`, or an unambiguous prefix of `true`, `false`, `yes`, `no`, `on` or
/// `off`.
fn parse_bool(text: &str) -> SqlResult<bool> {
    let word = trim_blanks(text).to_ascii_lowercase();
    let prefix_of = |full: &str| !word.is_empty() && full.starts_with(&word);
    if prefix_of("true") || prefix_of("yes") || word == "on" || word == "1" {
        return Ok(true);
    }
    if prefix_of("false") || prefix_of("no") || word == "of" || word == "off" || word == "0" {
        return Ok(false);
    }
    Err(invalid_syntax("boolean", text))
}

/// Copies `text` into a shared string. Errors: 22021 if it contains a NUL byte, which PostgreSQL
/// strings cannot hold.
fn checked_text(text: &str) -> SqlResult<Arc<str>> {
    if text.contains('\0') {
        return Err(SqlError::new(
            SqlState::CharacterNotInRepertoire,
            "invalid byte sequence for encoding \"UTF8\": 0x00",
        ));
    }
    Ok(text.into())
}

/// Truncates an identifier to 63 bytes at a character boundary.
pub fn truncate_name(name: &str) -> &str {
    truncate_utf8(name, limits::NAME_BYTES_MAX)
}

/// Truncates `text` to at most `bytes` bytes at a character boundary.
pub fn truncate_utf8(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// Parses a `"char"` from an octal escape such as `\101`, or else from the first character. It must
/// be ASCII, because any other single byte is not valid UTF-8.
fn parse_char(text: &str) -> SqlResult<Arc<str>> {
    let byte = match checked_text(text)?.as_bytes() {
        [b'\\', high @ b'0'..=b'7', middle @ b'0'..=b'7', low @ b'0'..=b'7'] => {
            Some(((*high & 3) << 6) | ((*middle & 7) << 3) | (*low & 7))
        }
        bytes => bytes.first().copied(),
    };
    match byte.map(char::from) {
        None | Some('\0') => Ok("".into()),
        Some(c) if c.is_ascii() => Ok(c.to_string().into()),
        Some(_) => Err(SqlError::unsupported("a \"char\" that is not ASCII")),
    }
}

fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|d| d as u8)
}

fn parse_bytea(text: &str) -> SqlResult<Vec<u8>> {
    match text.strip_prefix("\\x") {
        Some(digits) => parse_hex(digits),
        None => parse_escaped(text.as_bytes()),
    }
}

fn parse_hex(digits: &str) -> SqlResult<Vec<u8>> {
    let mut out = Vec::with_capacity(digits.len() / 2);
    let mut chars = digits.chars().charging(2);
    let invalid = |message: String| SqlError::new(SqlState::InvalidParameterValue, message);
    let nibble = |c: char| {
        let digit = c.to_digit(16).map(|d| d as u8);
        digit.ok_or_else(|| invalid(format!("invalid hexadecimal digit: \"{c}\"")))
    };
    while let Some(high) = chars.next() {
        if high.is_ascii_whitespace() {
            continue;
        }
        let high = nibble(high)?;
        let Some(low) = chars.next() else {
            return Err(invalid("invalid hexadecimal data: odd number of digits".into()));
        };
        out.push(high << 4 | nibble(low)?);
    }
    Ok(out)
}

/// Parses the `escape` format of `bytea`, in which `\\` and `\ooo` are the only escape sequences.
fn parse_escaped(bytes: &[u8]) -> SqlResult<Vec<u8>> {
    let mut out = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    while let Some((&byte, after)) = rest.split_first() {
        rest = match (byte, after) {
            (b'\\', [b'\\', after @ ..]) => {
                out.push(b'\\');
                after
            }
            (b'\\', [a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', after @ ..]) => {
                out.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                after
            }
            (b'\\', _) => {
                return Err(SqlError::new(
                    SqlState::InvalidTextRepresentation,
                    "invalid input syntax for type bytea",
                ));
            }
            _ => {
                out.push(byte);
                after
            }
        };
    }
    Ok(out)
}

const HEX: &[u8; 16] = b"0123456789abcdef";

fn write_hex(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(HEX[usize::from(byte >> 4)]);
        out.push(HEX[usize::from(byte & 15)]);
    }
}

/// Appends the `escape` format of `bytea`: a backslash is doubled, and non-printable bytes become
/// `\ooo`.
fn write_escaped(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes.iter().charging(10) {
        match byte {
            b'\\' => out.extend_from_slice(b"\\\\"),
            0x20..0x7f => out.push(*byte),
            _ => {
                retain(3);
                out.extend_from_slice(format!("\\{byte:03o}").as_bytes());
            }
        }
    }
}

fn write_bytea(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"\\x");
    bytes.chunks(1_024).charging(2_048).for_each(|chunk| write_hex(chunk, out));
}

/// Parses a UUID: 32 hexadecimal digits, with optional hyphens after any group of four and optional
/// braces.
fn parse_uuid(text: &str) -> SqlResult<[u8; 16]> {
    let invalid = || invalid_syntax("uuid", text);
    let braced = text.strip_prefix('{').map(|t| t.strip_suffix('}').ok_or_else(invalid));
    let mut rest = braced.transpose()?.unwrap_or(text).as_bytes();
    let mut uuid = [0; 16];
    for (k, byte) in uuid.iter_mut().enumerate() {
        let [high, low, after @ ..] = rest else { return Err(invalid()) };
        let digits = hex_digit(*high).zip(hex_digit(*low)).ok_or_else(invalid)?;
        *byte = digits.0 << 4 | digits.1;
        rest = after;
        if k % 2 == 1 && k < 15 {
            rest = rest.strip_prefix(b"-").unwrap_or(rest);
        }
    }
    if rest.is_empty() { Ok(uuid) } else { Err(invalid()) }
}

fn write_uuid(uuid: &[u8; 16], out: &mut Vec<u8>) {
    for (k, part) in
        [&uuid[..4], &uuid[4..6], &uuid[6..8], &uuid[8..10], &uuid[10..]].iter().enumerate()
    {
        if k > 0 {
            out.push(b'-');
        }
        write_hex(part, out);
    }
}

fn parse_array(element: SqlType, text: &str, context: &TextContext<'_>) -> SqlResult<Datum> {
    let (lengths, parts) = array_text::split(text)?;
    let mut growth = Growth::default();
    let values =
        parts.into_iter().charging(50).retaining(size_of::<Datum>()).map(|part| match part {
            Some(text) => growth.add(text.len(), parse_plain(element, -1, &text, context)?),
            None => Ok(Datum::Null),
        });
    Ok(Datum::Array(Array::new(lengths, values.collect::<SqlResult<Vec<Datum>>>()?)))
}

/// Appends an `int2vector` or `oidvector` as space-separated numbers.
fn write_vector(ty: SqlType, elements: &[Datum], style: &FormatSettings, out: &mut Vec<u8>) {
    for (at, value) in elements.iter().enumerate() {
        if at > 0 {
            out.push(b' ');
        }
        write_in(ty.element().unwrap_or(SqlType::Oid), value, style, out);
    }
}

fn write_array(ty: SqlType, array: &Array, style: &FormatSettings, out: &mut Vec<u8>) {
    if array.is_empty() {
        return out.extend_from_slice(b"{}");
    }
    if !array.is_list() && !array.lengths().starts_at_one() {
        out.extend(array.lengths().bounds_text().bytes().chain(*b"="));
    }
    let element = ty.element().unwrap_or(SqlType::Text);
    let mut text = Vec::new();
    for (at, (opens, value, closes)) in array.bracketed().enumerate() {
        out.extend((at > 0).then_some(b','));
        out.extend(std::iter::repeat_n(b'{', opens));
        text.clear();
        write_in(element, value, style, &mut text);
        array_text::write_element((!value.is_null()).then_some(&text), out);
        out.extend(std::iter::repeat_n(b'}', closes));
    }
}

/// Returns the error for input of a type that has no values.
pub fn no_values(ty: SqlType) -> SqlError {
    let message = format!("cannot accept a value of type {}", ty.name());
    SqlError::new(SqlState::FeatureNotSupported, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resolves a type name in the golden script to a type and modifier.
    fn resolve_type(name: &str) -> (SqlType, i32) {
        let (base, argument) = match name.split_once('(') {
            Some((base, rest)) => (base, Some(rest.trim_end_matches(')'))),
            None => (name, None),
        };
        let numbers: Vec<i32> =
            argument.map_or(Vec::new(), |a| a.split(',').map(|n| n.parse().unwrap()).collect());
        let (ty, typmod) = match (base, numbers.as_slice()) {
            ("\"char\"", _) => (SqlType::Char, -1),
            ("char", [n]) => (SqlType::Bpchar, n + 4),
            ("varchar", [n]) => (SqlType::Varchar, n + 4),
            ("numeric", [p, s]) => (SqlType::Numeric, ((p << 16) | (s & 0x7ff)) + 4),
            ("timestamp", [p]) => (SqlType::Timestamp, *p),
            ("timestamptz", [p]) => (SqlType::TimestampTz, *p),
            ("int4[]", _) => (SqlType::Int4Array, -1),
            ("text[]", _) => (SqlType::TextArray, -1),
            (other, _) => (SqlType::ALL.into_iter().find(|t| t.name() == other).unwrap(), -1),
        };
        (ty, typmod)
    }

    fn parse_outcome(name: &str, input: &str) -> String {
        let (ty, typmod) = resolve_type(name);
        match parse(ty, typmod, input) {
            Ok(value) => {
                let text = to_string(ty, &value);
                let bracketed = matches!(ty, SqlType::Char | SqlType::Bpchar | SqlType::Varchar);
                if bracketed { format!("= <{text}>") } else { format!("= {text}") }
            }
            Err(error) => {
                let mut text = format!("! {} {}", error.state.code(), error.message);
                // The details of JSON errors are tested with the JSON parser.
                if let Some(detail) = error.fields.detail.filter(|_| ty != SqlType::Json) {
                    text.push_str(&format!(" | {detail}"));
                }
                if let Some(hint) = error.fields.hint {
                    text.push_str(&format!(" / {hint}"));
                }
                text
            }
        }
    }

    #[test]
    fn golden_script() {
        let mut wrong = Vec::new();
        let script = include_str!("golden/text_format.txt");
        for line in script.lines().filter(|l| !l.starts_with('#')) {
            let mut parts = line.splitn(3, " ~ ");
            let (Some(name), Some(input), Some(expected)) =
                (parts.next(), parts.next(), parts.next())
            else {
                panic!("not three parts: {line}")
            };
            let got = parse_outcome(name, input);
            if got != expected {
                wrong.push(format!("{name} ~ {input}\n  expected {expected}\n  got      {got}"));
            }
        }
        assert!(wrong.is_empty(), "{} lines differ:\n{}", wrong.len(), wrong.join("\n"));
    }

    #[test]
    fn text_rejects_nul_bytes() {
        let error = parse(SqlType::Text, -1, "a\0b").unwrap_err();
        assert_eq!(error.message, "invalid byte sequence for encoding \"UTF8\": 0x00");
    }

    #[test]
    fn names_are_truncated_at_character_boundaries() {
        let long = "ä".repeat(40);
        assert_eq!(truncate_name(&long).len(), 62);
        assert_eq!(truncate_name("short"), "short");
    }

    #[test]
    fn single_byte_char_accepts_octal_escapes() {
        for (text, expected) in [(r"\101", "A"), (r"\501", "A"), (r"\000", ""), (r"\1011", r"\")] {
            assert_eq!(&*parse_char(text).unwrap(), expected);
        }
        assert_eq!(parse_char(r"\377").unwrap_err().state, SqlState::FeatureNotSupported);
    }

    #[test]
    fn short_integers_parse_as_all_others_do() {
        let accepted = ["0", "-0", "007", "2147483647", "-2147483648"];
        let others = ["2147483648", "-2147483649", "999999999999999999", "9223372036854775808"];
        let malformed = ["", "-", "--1", "+1", " 1", "1 ", "1.0", "1_0", "1/", "1:"];
        for ty in [SqlType::Int4, SqlType::Int8] {
            assert!(accepted.iter().all(|text| parse_short_integer(ty, text.as_bytes()).is_some()));
            for text in accepted.iter().chain(&others).chain(&malformed) {
                if let Some(value) = parse_short_integer(ty, text.as_bytes()) {
                    assert_eq!(parse(ty, -1, text).ok(), Some(value), "{text}");
                }
            }
        }
        assert_eq!(parse_short_integer(SqlType::Text, b"1"), None);
    }
}
