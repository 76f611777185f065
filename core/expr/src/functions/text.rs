//! String and `bytea` functions: substrings, concatenation, searching and padding.
//!
//! Positions count characters from 1. As in PostgreSQL, case conversion maps one character at a
//! time, with the [simple mappings](lowercase_char) of Unicode.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge};
use basalt_search::{lowercase_char, uppercase_char};
use basalt_types::numeric::out_of_range;
use basalt_types::{Datum, SqlType};
use unicode_normalization::UnicodeNormalization;

use super::concat::{BLOCK_BYTES, concat_bytea, concat_text};
use super::{bytes, check_length, count, integer, invalid_parameter, text};
use crate::context::EvalContext;
use crate::function::{ANY, Function, row};

const TEXT: SqlType = SqlType::Text;
const BPCHAR: SqlType = SqlType::Bpchar;
const BYTEA: SqlType = SqlType::Bytea;
const INT4: SqlType = SqlType::Int4;
const BOOL: SqlType = SqlType::Bool;

/// The steps for converting the case of one character.
const CASE_STEPS: usize = 8;

/// The ends of a string that `trim` removes characters from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TrimSide {
    Leading,
    Trailing,
    Both,
}

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(2160, "text_pattern_lt", &[TEXT, TEXT], BOOL, |a, _| Ok(Datum::Bool(text(a, 0)? < text(a, 1)?))),
    row(2161, "text_pattern_le", &[TEXT, TEXT], BOOL, |a, _| Ok(Datum::Bool(text(a, 0)? <= text(a, 1)?))),
    row(2163, "text_pattern_ge", &[TEXT, TEXT], BOOL, |a, _| Ok(Datum::Bool(text(a, 0)? >= text(a, 1)?))),
    row(2164, "text_pattern_gt", &[TEXT, TEXT], BOOL, |a, _| Ok(Datum::Bool(text(a, 0)? > text(a, 1)?))),
    row(1258, "textcat", &[TEXT, TEXT], TEXT, |a, _| concat_text(&[text(a, 0)?, text(a, 1)?])),
    row(2011, "byteacat", &[BYTEA, BYTEA], BYTEA, |a, _| concat_bytea(&[bytes(a, 0)?, bytes(a, 1)?])),
    row(4350, "normalize", &[TEXT, TEXT], TEXT, |a, _| concat_text(&[&normalize(a)?])),
    row(4351, "is_normalized", &[TEXT, TEXT], BOOL, |a, _| Ok(Datum::Bool(normalize(a)? == text(a, 0)?))),
    row(870, "lower", &[TEXT], TEXT, |a, _| concat_text(&[&lower(text(a, 0)?)])),
    row(871, "upper", &[TEXT], TEXT, |a, _| concat_text(&[&upper(text(a, 0)?)])),
    row(872, "initcap", &[TEXT], TEXT, |a, _| concat_text(&[&initcap(text(a, 0)?)])),
    row(1317, "length", &[TEXT], INT4, |a, _| count(text(a, 0)?.chars().count())),
    row(1318, "length", &[BPCHAR], INT4, |a, _| count(trimmed(a)?.chars().count())),
    row(2010, "length", &[BYTEA], INT4, |a, _| count(bytes(a, 0)?.len())),
    row(1381, "char_length", &[TEXT], INT4, |a, _| count(text(a, 0)?.chars().count())),
    row(1372, "char_length", &[BPCHAR], INT4, |a, _| count(trimmed(a)?.chars().count())),
    row(1369, "character_length", &[TEXT], INT4, |a, _| count(text(a, 0)?.chars().count())),
    row(1367, "character_length", &[BPCHAR], INT4, |a, _| count(trimmed(a)?.chars().count())),
    row(1374, "octet_length", &[TEXT], INT4, |a, _| count(text(a, 0)?.len())),
    row(1375, "octet_length", &[BPCHAR], INT4, |a, _| count(text(a, 0)?.len())),
    row(720, "octet_length", &[BYTEA], INT4, |a, _| count(bytes(a, 0)?.len())),
    row(1811, "bit_length", &[TEXT], INT4, |a, _| count(text(a, 0)?.len() * 8)),
    row(1810, "bit_length", &[BYTEA], INT4, |a, _| count(bytes(a, 0)?.len() * 8)),
    row(937, "substring", &[TEXT, INT4], TEXT, |a, _| substring(a)),
    row(936, "substring", &[TEXT, INT4, INT4], TEXT, |a, _| substring(a)),
    row(883, "substr", &[TEXT, INT4], TEXT, |a, _| substring(a)),
    row(877, "substr", &[TEXT, INT4, INT4], TEXT, |a, _| substring(a)),
    row(2013, "substring", &[BYTEA, INT4], BYTEA, |a, _| substring_bytes(a)),
    row(2012, "substring", &[BYTEA, INT4, INT4], BYTEA, |a, _| substring_bytes(a)),
    row(2086, "substr", &[BYTEA, INT4], BYTEA, |a, _| substring_bytes(a)),
    row(2085, "substr", &[BYTEA, INT4, INT4], BYTEA, |a, _| substring_bytes(a)),
    row(1405, "overlay", &[TEXT, TEXT, INT4], TEXT, |a, _| overlay(a)),
    row(1404, "overlay", &[TEXT, TEXT, INT4, INT4], TEXT, |a, _| overlay(a)),
    row(752, "overlay", &[BYTEA, BYTEA, INT4], BYTEA, |a, _| overlay_bytes(a)),
    row(749, "overlay", &[BYTEA, BYTEA, INT4, INT4], BYTEA, |a, _| overlay_bytes(a)),
    row(2014, "position", &[BYTEA, BYTEA], INT4, |a, _| position_of_bytes(bytes(a, 0)?, bytes(a, 1)?)),
    row(2015, "btrim", &[BYTEA, BYTEA], BYTEA, |a, _| trim_bytes(a, TrimSide::Both)),
    row(6195, "ltrim", &[BYTEA, BYTEA], BYTEA, |a, _| trim_bytes(a, TrimSide::Leading)),
    row(6196, "rtrim", &[BYTEA, BYTEA], BYTEA, |a, _| trim_bytes(a, TrimSide::Trailing)),
    row(885, "btrim", &[TEXT], TEXT, |a, _| trim(a, TrimSide::Both)),
    row(884, "btrim", &[TEXT, TEXT], TEXT, |a, _| trim(a, TrimSide::Both)),
    row(881, "ltrim", &[TEXT], TEXT, |a, _| trim(a, TrimSide::Leading)),
    row(875, "ltrim", &[TEXT, TEXT], TEXT, |a, _| trim(a, TrimSide::Leading)),
    row(882, "rtrim", &[TEXT], TEXT, |a, _| trim(a, TrimSide::Trailing)),
    row(876, "rtrim", &[TEXT, TEXT], TEXT, |a, _| trim(a, TrimSide::Trailing)),
    row(3060, "left", &[TEXT, INT4], TEXT, |a, _| left(a)),
    row(3061, "right", &[TEXT, INT4], TEXT, |a, _| right(a)),
    row(879, "lpad", &[TEXT, INT4], TEXT, |a, c| pad(a, c, true)),
    row(873, "lpad", &[TEXT, INT4, TEXT], TEXT, |a, c| pad(a, c, true)),
    row(880, "rpad", &[TEXT, INT4], TEXT, |a, c| pad(a, c, false)),
    row(874, "rpad", &[TEXT, INT4, TEXT], TEXT, |a, c| pad(a, c, false)),
    row(1622, "repeat", &[TEXT, INT4], TEXT, repeat),
    row(2087, "replace", &[TEXT, TEXT, TEXT], TEXT, |a, _| replace(a)),
    row(878, "translate", &[TEXT, TEXT, TEXT], TEXT, |a, _| translate(a)),
    row(849, "position", &[TEXT, TEXT], INT4, |a, _| position(text(a, 0)?, text(a, 1)?)),
    row(868, "strpos", &[TEXT, TEXT], INT4, |a, _| position(text(a, 0)?, text(a, 1)?)),
    row(2088, "split_part", &[TEXT, TEXT, INT4], TEXT, |a, _| split_part(a)),
    row(3062, "reverse", &[TEXT], TEXT, |a, _| Ok(Datum::text(text(a, 0)?.chars().charging(4).rev().collect::<String>()))),
    row(3696, "starts_with", &[TEXT, TEXT], BOOL, |a, _| Ok(Datum::Bool(text(a, 0)?.starts_with(text(a, 1)?)))),
    row(3058, "concat", &[ANY], TEXT, |a, _| concat(a)).non_strict().variadic().stable(),
    row(3059, "concat_ws", &[TEXT, ANY], TEXT, |a, _| concat_ws(a)).non_strict().variadic().stable(),
];

/// Returns the first argument in the Unicode normalization form that the second names.
fn normalize(args: &[Datum]) -> SqlResult<String> {
    let (input, form) = (text(args, 0)?, text(args, 1)?);
    let characters: &mut dyn Iterator<Item = char> = match form.to_ascii_uppercase().as_str() {
        "NFC" => &mut input.nfc(),
        "NFD" => &mut input.nfd(),
        "NFKC" => &mut input.nfkc(),
        "NFKD" => &mut input.nfkd(),
        _ => return Err(invalid_parameter(format!("invalid normalization form: {form}"))),
    };
    let mut normalized = String::with_capacity(input.len());
    for character in characters.charging(20) {
        normalized.push(character);
        check_length(normalized.len())?;
    }
    Ok(normalized)
}

/// Converts `s` to lower case, one character at a time.
pub(crate) fn lower(s: &str) -> String {
    if s.is_ascii() {
        charge(s.len() / 8);
        return s.to_ascii_lowercase();
    }
    s.chars().charging(CASE_STEPS).map(lowercase_char).collect()
}

pub(crate) fn upper(s: &str) -> String {
    if s.is_ascii() {
        charge(s.len() / 8);
        return s.to_ascii_uppercase();
    }
    s.chars().charging(CASE_STEPS).map(uppercase_char).collect()
}

fn initcap(s: &str) -> String {
    capitalize_words(s, lowercase_char, uppercase_char)
}

/// Applies `upper` to the first character of each run of letters and digits in `s`, and `lower` to
/// the other characters of the run.
pub(super) fn capitalize_words(
    s: &str,
    lower: fn(char) -> char,
    upper: fn(char) -> char,
) -> String {
    let mut in_word = false;
    let convert = |c: char| {
        let cased = if in_word { lower(c) } else { upper(c) };
        in_word = c.is_alphanumeric();
        cased
    };
    s.chars().charging(CASE_STEPS).map(convert).collect()
}

/// Returns the first argument without trailing blanks, which do not count toward the length of a
/// `char(n)`.
fn trimmed(args: &[Datum]) -> SqlResult<&str> {
    Ok(basalt_types::compare::trim_padding(text(args, 0)?))
}

/// Returns the zero-based start and the length for `substring(x, start [, length])`. They are not
/// clamped to the string's length.
fn substring_range(args: &[Datum]) -> SqlResult<(usize, usize)> {
    let start = integer(args, 1)?;
    let end = if args.len() > 2 {
        let length = integer(args, 2)?;
        if length < 0 {
            return Err(SqlError::new(
                SqlState::SubstringError,
                "negative substring length not allowed",
            ));
        }
        start + length
    } else {
        i64::MAX
    };
    let first = start.max(1);
    let length = end.saturating_sub(first).max(0);
    // Neither value is negative, and no string is longer than `usize::MAX`.
    Ok(((first - 1) as usize, length as usize))
}

fn substring(args: &[Datum]) -> SqlResult<Datum> {
    let (skip, take) = substring_range(args)?;
    let part: String = text(args, 0)?.chars().skip(skip).take(take).charging(4).collect();
    Ok(Datum::text(part))
}

fn substring_bytes(args: &[Datum]) -> SqlResult<Datum> {
    let (skip, take) = substring_range(args)?;
    let part: Vec<u8> = bytes(args, 0)?.iter().copied().skip(skip).take(take).collect();
    Ok(Datum::Bytea(part.into()))
}

/// Returns the length of the prefix that `overlay` keeps, and the 0-based offset at which the
/// original string resumes. `replacement` is the length of the inserted string, which is the
/// default for an omitted `FOR` length in `args`.
fn overlay_range(args: &[Datum], replacement: usize) -> SqlResult<(usize, usize)> {
    let start = integer(args, 2)?;
    if start <= 0 {
        return Err(SqlError::new(
            SqlState::SubstringError,
            "negative substring length not allowed",
        ));
    }
    let length = if args.len() > 3 { integer(args, 3)? } else { replacement as i64 };
    if i32::try_from(start + length).is_err() {
        return Err(out_of_range("integer"));
    }
    Ok(((start - 1) as usize, (start - 1 + length).max(0) as usize))
}

fn overlay(args: &[Datum]) -> SqlResult<Datum> {
    let (base, replacement) = (text(args, 0)?, text(args, 1)?);
    let (retained, skipped) = overlay_range(args, replacement.chars().count())?;
    let head: String = base.chars().take(retained).charging(4).collect();
    let tail: String = base.chars().skip(skipped).charging(4).collect();
    concat_text(&[&head, replacement, &tail])
}

fn overlay_bytes(args: &[Datum]) -> SqlResult<Datum> {
    let (base, replacement) = (bytes(args, 0)?, bytes(args, 1)?);
    let (retained, skipped) = overlay_range(args, replacement.len())?;
    check_length(base.len().saturating_mul(2).saturating_add(replacement.len()))?;
    let (head, tail) = (&base[..retained.min(base.len())], &base[skipped.min(base.len())..]);
    Ok(Datum::Bytea([head, replacement, tail].concat().into()))
}

fn trim_bytes(args: &[Datum], side: TrimSide) -> SqlResult<Datum> {
    let (mut rest, set) = (bytes(args, 0)?, bytes(args, 1)?);
    let mut table = [false; 256];
    set.iter().for_each(|byte| table[usize::from(*byte)] = true);
    let is_retained = |byte: &u8| !table[usize::from(*byte)];
    if side != TrimSide::Trailing {
        rest = &rest[rest.iter().position(is_retained).unwrap_or(rest.len())..];
    }
    if side != TrimSide::Leading {
        rest = &rest[..rest.iter().rposition(is_retained).map_or(0, |last| last + 1)];
    }
    Ok(Datum::Bytea(rest.into()))
}

fn trim(args: &[Datum], side: TrimSide) -> SqlResult<Datum> {
    let set = if args.len() > 1 { text(args, 1)? } else { " " };
    // The set is sorted so that each character needs only a binary search.
    let mut set: Vec<char> = set.chars().charging(1).collect();
    set.sort_unstable_by(|a, b| {
        charge(6);
        a.cmp(b)
    });
    let in_set = |c: char| {
        charge(10);
        set.binary_search(&c).is_ok()
    };
    let mut rest = text(args, 0)?;
    if side != TrimSide::Trailing {
        rest = rest.trim_start_matches(in_set);
    }
    if side != TrimSide::Leading {
        rest = rest.trim_end_matches(in_set);
    }
    Ok(Datum::text(rest))
}

/// Returns the number of characters that `left` and `right` keep: `n`, or all but `-n` if `n` is
/// negative.
fn retained_length(s: &str, n: i64) -> usize {
    let total = s.chars().count() as i64;
    let retained = if n < 0 { (total + n).max(0) } else { n.min(total) };
    retained as usize
}

fn left(args: &[Datum]) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let part: String = s.chars().take(retained_length(s, integer(args, 1)?)).charging(4).collect();
    Ok(Datum::text(part))
}

fn right(args: &[Datum]) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let total = s.chars().count();
    let retained = retained_length(s, integer(args, 1)?);
    let part: String = s.chars().skip(total - retained).charging(4).collect();
    Ok(Datum::text(part))
}

fn pad(args: &[Datum], context: &EvalContext, at_start: bool) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let width = usize::try_from(integer(args, 1)?).unwrap_or(0);
    let fill = if args.len() > 2 { text(args, 2)? } else { " " };
    let length = s.chars().count();
    if width <= length || fill.is_empty() {
        return Ok(Datum::text(s.chars().take(width).charging(4).collect::<String>()));
    }
    check_length(s.len() + (width - length) * 4)?;
    expand(context, width, || {
        let padding: String = fill.chars().cycle().take(width - length).charging(4).collect();
        if at_start { concat_text(&[&padding, s]) } else { concat_text(&[s, &padding]) }
    })
}

fn repeat(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let s = text(args, 0)?;
    let times = usize::try_from(integer(args, 1)?).unwrap_or(0);
    check_length(s.len().saturating_mul(times))?;
    let per_block = (BLOCK_BYTES / s.len().max(1)).clamp(1, times.max(1));
    let block = s.repeat(per_block);
    let mut parts = vec![&block[..]; times / per_block];
    parts.push(&block[..times % per_block * s.len()]);
    expand(context, s.len() * times, || concat_text(&parts))
}

/// Runs `build`, whose result has about `bytes`. The preemption points of a call with short
/// arguments have no effect otherwise.
fn expand(
    context: &EvalContext,
    bytes: usize,
    build: impl FnOnce() -> SqlResult<Datum>,
) -> SqlResult<Datum> {
    if bytes <= BLOCK_BYTES { build() } else { context.budget.track_call(bytes as u64, build) }
}

fn replace(args: &[Datum]) -> SqlResult<Datum> {
    let (s, from, to) = (text(args, 0)?, text(args, 1)?, text(args, 2)?);
    if from.is_empty() {
        return Ok(args[0].clone());
    }
    let times = s.matches(from).charging(10).count();
    check_length(s.len().saturating_add(times.saturating_mul(to.len())))?;
    let mut replaced = String::with_capacity(s.len());
    for (at, part) in s.split(from).enumerate().charging(10) {
        replaced.extend([if at == 0 { "" } else { to }, part]);
    }
    concat_text(&[&replaced])
}

fn translate(args: &[Datum]) -> SqlResult<Datum> {
    let (s, from, to) = (text(args, 0)?, text(args, 1)?, text(args, 2)?);
    let mut to = to.chars();
    let mut map: BTreeMap<char, Option<char>> = BTreeMap::new();
    for c in from.chars().charging(20) {
        let replacement = to.next();
        // If a character is repeated in `from`, its first occurrence wins.
        map.entry(c).or_insert(replacement);
    }
    let mapped = s.chars().charging(10).filter_map(|c| map.get(&c).copied().unwrap_or(Some(c)));
    let mut result = String::new();
    for c in mapped {
        // A replacement can have four times the bytes of the original character.
        check_length(result.len())?;
        result.push(c);
    }
    concat_text(&[&result])
}

/// Returns the character position of `part` in `s`, counting from 1, or 0 if it does not occur.
fn position(s: &str, part: &str) -> SqlResult<Datum> {
    match s.find(part) {
        Some(at) => count(s[..at].chars().count() + 1),
        None => Ok(Datum::Int4(0)),
    }
}

fn position_of_bytes(s: &[u8], part: &[u8]) -> SqlResult<Datum> {
    match memchr::memmem::find(s, part) {
        Some(at) => count(at + 1),
        None => Ok(Datum::Int4(0)),
    }
}

fn split_part(args: &[Datum]) -> SqlResult<Datum> {
    let (s, delimiter, field) = (text(args, 0)?, text(args, 1)?, integer(args, 2)?);
    if field == 0 {
        return Err(invalid_parameter("field position must not be zero"));
    }
    let at = usize::try_from(field.unsigned_abs() - 1).unwrap_or(usize::MAX);
    let found = if delimiter.is_empty() {
        (at == 0).then_some(s)
    } else if field > 0 {
        s.split(delimiter).charging(10).nth(at)
    } else {
        s.rsplit(delimiter).charging(10).nth(at)
    };
    Ok(Datum::text(found.unwrap_or("")))
}

/// Concatenates the non-NULL arguments, which the builder has already converted to text.
fn concat(args: &[Datum]) -> SqlResult<Datum> {
    let parts: Vec<&str> = (0..args.len()).filter_map(|k| text(args, k).ok()).collect();
    concat_text(&parts)
}

fn concat_ws(args: &[Datum]) -> SqlResult<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let separator = text(args, 0)?;
    let parts: Vec<&str> = (1..args.len()).filter_map(|k| text(args, k).ok()).collect();
    check_length(parts.iter().map(|p| p.len() + separator.len()).sum())?;
    concat_text(&[&parts.join(separator)])
}
