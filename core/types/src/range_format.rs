//! The text and binary formats of [ranges and multiranges](crate::range).
//!
//! A binary range is a byte of flags, and then the length and value of each finite bound. A binary
//! multirange is the number of its ranges, and then the length and value of each.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{charge, retain};

use crate::byte_codec::{take, take_word, too_short, wrong_length};
use crate::range::{self, Bound, Bounds};
use crate::{Datum, FormatSettings, SqlType, TextContext, binary_format, text_format};

const EMPTY: u8 = 1;
const LOWER_INCLUSIVE: u8 = 2;
const UPPER_INCLUSIVE: u8 = 4;
const NO_LOWER: u8 = 8;
const NO_UPPER: u8 = 16;

fn subtype(ty: SqlType) -> SqlType {
    ty.subtype().unwrap_or(ty)
}

/// Parses a literal of the range or multirange type `ty`.
///
/// Errors: 22P02 for a malformed literal, or as [`Bounds::new`] and the input of the subtype.
pub fn parse(ty: SqlType, text: &str, context: &TextContext<'_>) -> SqlResult<Datum> {
    if !ty.is_multirange() {
        return parse_range(subtype(ty), text, context).map(range::to_datum);
    }
    let mut ranges = Vec::new();
    for part in split_multirange(text)? {
        retain(size_of::<range::Bounds>());
        charge(300);
        ranges.extend(parse_range(subtype(ty), part, context)?);
    }
    Ok(range::to_datum(range::normalize(ranges)))
}

fn starts_with_empty(text: &str) -> bool {
    text.get(..5).is_some_and(|word| word.eq_ignore_ascii_case("empty"))
}

/// Returns the literals of the ranges in a multirange literal.
fn split_multirange(text: &str) -> SqlResult<Vec<&str>> {
    let malformed = |detail: &str| {
        let message = format!("malformed multirange literal: \"{text}\"");
        SqlError::new(SqlState::InvalidTextRepresentation, message).with_detail(detail)
    };
    let too_short = || malformed("Unexpected end of input.");
    let rest = text.trim_ascii_start().strip_prefix('{');
    let mut rest = rest.ok_or_else(|| malformed("Missing left brace."))?.trim_ascii_start();
    let mut parts = Vec::new();
    while !(parts.is_empty() && rest.starts_with('}')) {
        retain(size_of::<&str>());
        charge(40);
        let length = match rest.chars().next().ok_or_else(too_short)? {
            '[' | '(' => range_length(rest).ok_or_else(too_short)?,
            _ if starts_with_empty(rest) => 5,
            _ => return Err(malformed("Expected range start.")),
        };
        parts.push(&rest[..length]);
        rest = rest[length..].trim_ascii_start();
        match rest.chars().next().ok_or_else(too_short)? {
            ',' => rest = rest[1..].trim_ascii_start(),
            '}' => break,
            _ => return Err(malformed("Expected comma or end of multirange.")),
        }
    }
    if rest[1..].trim_ascii().is_empty() {
        Ok(parts)
    } else {
        Err(malformed("Junk after closing right brace."))
    }
}

/// Returns the length of the range literal at the start of `text`, or `None` if it does not end.
fn range_length(text: &str) -> Option<usize> {
    let mut rest = text;
    loop {
        rest = parse_bound(&rest[1..])?.1;
        if !rest.starts_with(',') {
            return Some(text.len() - rest.len() + 1);
        }
    }
}

fn parse_range(
    subtype: SqlType,
    text: &str,
    context: &TextContext<'_>,
) -> SqlResult<Option<Bounds>> {
    let malformed = |detail: &str| {
        let message = format!("malformed range literal: \"{text}\"");
        SqlError::new(SqlState::InvalidTextRepresentation, message).with_detail(detail)
    };
    let body = text.trim_matches(|c: char| c.is_ascii_whitespace());
    if starts_with_empty(body) {
        let is_alone = body.len() == 5;
        let junk = || malformed("Junk after \"empty\" key word.");
        return is_alone.then_some(None).ok_or_else(junk);
    }
    let is_lower_inclusive = match body.chars().next() {
        Some('[') => true,
        Some('(') => false,
        _ => return Err(malformed("Missing left parenthesis or bracket.")),
    };
    let too_short = || malformed("Unexpected end of input.");
    let (lower, rest) = parse_bound(&body[1..]).ok_or_else(too_short)?;
    let rest =
        rest.strip_prefix(',').ok_or_else(|| malformed("Missing comma after lower bound."))?;
    let (upper, rest) = parse_bound(rest).ok_or_else(too_short)?;
    let is_upper_inclusive = match rest.chars().next() {
        Some(']') => true,
        Some(')') => false,
        _ => return Err(malformed("Too many commas.")),
    };
    if rest.len() > 1 {
        return Err(malformed("Junk after right parenthesis or bracket."));
    }
    let bound = |text: Option<String>, is_inclusive: bool| -> SqlResult<Bound> {
        let value = text.map(|text| text_format::parse_in(subtype, -1, &text, context));
        Ok(Bound::new(value.transpose()?, is_inclusive))
    };
    Bounds::new(bound(lower, is_lower_inclusive)?, bound(upper, is_upper_inclusive)?)
}

/// Appends the text format of a value of the range or multirange type `ty`.
pub fn write(ty: SqlType, ranges: &[Bounds], style: &FormatSettings, out: &mut Vec<u8>) {
    let bound = |bound: &Bound| {
        let text = |value| quoted(&text_format::to_string_in(subtype(ty), value, style));
        bound.value.as_ref().map_or_else(String::new, text)
    };
    let text = |Bounds { lower, upper }: &Bounds| {
        let open = if lower.is_inclusive { '[' } else { '(' };
        let close = if upper.is_inclusive { ']' } else { ')' };
        format!("{open}{},{}{close}", bound(lower), bound(upper))
    };
    let text = match ty.is_multirange() {
        true => format!("{{{}}}", ranges.iter().map(text).collect::<Vec<_>>().join(",")),
        false => ranges.first().map_or_else(|| "empty".to_owned(), text),
    };
    out.extend_from_slice(text.as_bytes());
}

/// Appends the binary format of a value of the range or multirange type `ty`.
pub fn encode(ty: SqlType, ranges: &[Bounds], out: &mut Vec<u8>) -> SqlResult<()> {
    if !ty.is_multirange() {
        return encode_range(subtype(ty), ranges.first(), out);
    }
    out.extend((ranges.len() as u32).to_be_bytes());
    ranges
        .iter()
        .try_for_each(|range| with_length(out, |out| encode_range(subtype(ty), Some(range), out)))
}

fn encode_range(subtype: SqlType, range: Option<&Bounds>, out: &mut Vec<u8>) -> SqlResult<()> {
    let Some(bounds) = range else {
        out.push(EMPTY);
        return Ok(());
    };
    let flags = [
        (LOWER_INCLUSIVE, bounds.lower.is_inclusive),
        (UPPER_INCLUSIVE, bounds.upper.is_inclusive),
        (NO_LOWER, bounds.lower.value.is_none()),
        (NO_UPPER, bounds.upper.value.is_none()),
    ];
    out.push(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum());
    let mut values = bounds.values();
    values.try_for_each(|value| with_length(out, |out| binary_format::encode(subtype, value, out)))
}

/// Appends the output of `write`, preceded by its length.
fn with_length(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> SqlResult<()>,
) -> SqlResult<()> {
    let start = out.len();
    out.extend([0; 4]);
    write(out)?;
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// Decodes the binary format of the range or multirange type `ty`.
///
/// Errors: 08P01 or 22P03 for malformed input, or as [`Bounds::new`] and the subtype.
pub fn decode(ty: SqlType, mut bytes: &[u8]) -> SqlResult<Datum> {
    if !ty.is_multirange() {
        return decode_range(subtype(ty), bytes).map(range::to_datum);
    }
    let mut ranges = Vec::new();
    for _ in 0..take_word(&mut bytes)? {
        let length = take_word(&mut bytes)?;
        ranges.extend(decode_range(subtype(ty), take(&mut bytes, length)?)?);
    }
    if bytes.is_empty() {
        Ok(range::to_datum(range::normalize(ranges)))
    } else {
        Err(wrong_length())
    }
}

fn decode_range(subtype: SqlType, bytes: &[u8]) -> SqlResult<Option<Bounds>> {
    let (flags, mut rest) = bytes.split_first().ok_or_else(too_short)?;
    if flags & EMPTY != 0 {
        return if rest.is_empty() { Ok(None) } else { Err(wrong_length()) };
    }
    let mut bound = |absent: u8, inclusive: u8| -> SqlResult<Bound> {
        if flags & absent != 0 {
            return Ok(Bound::new(None, false));
        }
        let length = take_word(&mut rest)?;
        let value = binary_format::decode(subtype, take(&mut rest, length)?)?;
        Ok(Bound::new(Some(value), flags & inclusive != 0))
    };
    let lower = bound(NO_LOWER, LOWER_INCLUSIVE)?;
    let upper = bound(NO_UPPER, UPPER_INCLUSIVE)?;
    if rest.is_empty() { Bounds::new(lower, upper) } else { Err(wrong_length()) }
}

/// Parses one bound and returns its unquoted text (`None` if unbounded) and the remaining input.
/// Returns `None` if the input ends prematurely.
fn parse_bound(text: &str) -> Option<(Option<String>, &str)> {
    if text.starts_with([',', ')', ']']) {
        return Some((None, text));
    }
    let (mut value, mut is_quoted) = (String::new(), false);
    let mut chars = text.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        match c {
            ',' | ')' | ']' if !is_quoted => return Some((Some(value), &text[at..])),
            '\\' => value.push(chars.next()?.1),
            '"' if is_quoted && chars.next_if(|(_, next)| *next == '"').is_some() => {
                value.push('"')
            }
            '"' => is_quoted = !is_quoted,
            c => value.push(c),
        }
    }
    None
}

fn quoted(text: &str) -> String {
    charge(150 + text.len());
    let is_plain = |c: char| !"\"\\()[],".contains(c) && !c.is_ascii_whitespace();
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\"\""))
}
