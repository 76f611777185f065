//! The edit distances and phonetic codes of `fuzzystrmatch`.
//!
//! Applications store phonetic codes, so they must equal PostgreSQL's. Its Soundex and Metaphone
//! differ from those of other libraries, and its Levenshtein distance has a cost for each
//! operation.

mod double_metaphone;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge};
use basalt_types::{Datum, SqlType, numeric};

use super::module::Module;
use crate::function::{Function, row};
use crate::functions::{integer, invalid_parameter, text};

const TEXT: SqlType = SqlType::Text;
const INT4: SqlType = SqlType::Int4;
/// The greatest length of the arguments of `levenshtein` and `metaphone`.
const LENGTH_MAX: usize = 255;

pub(super) static MODULE: Module = Module { functions: ROWS, ..Module::EMPTY };

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(14_200, "levenshtein", &[TEXT, TEXT], INT4, |a, _| levenshtein(a)),
    row(14_201, "levenshtein", &[TEXT, TEXT, INT4, INT4, INT4], INT4, |a, _| levenshtein(a)),
    row(14_202, "levenshtein_less_equal", &[TEXT, TEXT, INT4], INT4, |a, _| levenshtein(a)),
    row(14_203, "levenshtein_less_equal", &[TEXT, TEXT, INT4, INT4, INT4, INT4], INT4, |a, _| levenshtein(a)),
    row(14_204, "metaphone", &[TEXT, INT4], TEXT, |a, _| metaphone(text(a, 0)?, integer(a, 1)?)),
    row(14_205, "soundex", &[TEXT], TEXT, |a, _| Ok(Datum::text(soundex(text(a, 0)?)))),
    row(14_206, "text_soundex", &[TEXT], TEXT, |a, _| Ok(Datum::text(soundex(text(a, 0)?)))),
    row(14_207, "difference", &[TEXT, TEXT], INT4, |a, _| Ok(difference(text(a, 0)?, text(a, 1)?))),
    row(14_208, "dmetaphone", &[TEXT], TEXT, |a, _| Ok(double_code(text(a, 0)?, 0))),
    row(14_209, "dmetaphone_alt", &[TEXT], TEXT, |a, _| Ok(double_code(text(a, 0)?, 1))),
];

/// Returns the edit distance of two strings. They may be followed by the costs of an insertion, a
/// deletion and a substitution, and by a limit. Any greater distance is reported as one more.
fn levenshtein(args: &[Datum]) -> SqlResult<Datum> {
    let characters =
        |at: usize| text(args, at).map(|text| Vec::from_iter(text.chars().take(LENGTH_MAX + 1)));
    let (source, target) = (characters(0)?, characters(1)?);
    if source.len().max(target.len()) > LENGTH_MAX {
        let message =
            format!("levenshtein argument exceeds maximum length of {LENGTH_MAX} characters");
        return Err(invalid_parameter(message));
    }
    let cost = |at| if args.len() >= 5 { integer(args, at) } else { Ok(1) };
    let (insertion, deletion, substitution) = (cost(2)?, cost(3)?, cost(4)?);
    charge(3 * source.len() * target.len());
    // The distances from the part of `source` so far to each prefix of `target`.
    let mut distances: Vec<i64> =
        (0..=target.len() as i64).map(|count| count * insertion).collect();
    for from in source {
        let mut diagonal = distances[0];
        distances[0] += deletion;
        for (at, to) in target.iter().enumerate() {
            let replaced = diagonal + if from == *to { 0 } else { substitution };
            diagonal = distances[at + 1];
            distances[at + 1] = replaced.min(diagonal + deletion).min(distances[at] + insertion);
        }
    }
    let limit = if args.len().is_multiple_of(3) { integer(args, args.len() - 1)? } else { -1 };
    let distance = distances[target.len()].min(if limit < 0 { i64::MAX } else { limit + 1 });
    i32::try_from(distance).map(Datum::Int4).map_err(|_| numeric::out_of_range("integer"))
}

/// Returns the first letter of `text` and three digits, or nothing if it has no letter.
fn soundex(text: &str) -> String {
    let digit = |byte: u8| match byte.to_ascii_uppercase() {
        letter @ b'A'..=b'Z' => Some(b"01230120022455012623010202"[usize::from(letter - b'A')]),
        _ => None,
    };
    let mut bytes = text.bytes().charging(2).skip_while(|byte| !byte.is_ascii_alphabetic());
    let Some(first) = bytes.next() else { return String::new() };
    let (mut code, mut previous) = (vec![first.to_ascii_uppercase()], digit(first));
    for current in bytes.map(digit) {
        let is_new = current != previous && code.len() < 4;
        code.extend(current.filter(|digit| is_new && *digit != b'0'));
        previous = current;
    }
    code.resize(4, b'0');
    code.into_iter().map(char::from).collect()
}

fn difference(first: &str, second: &str) -> Datum {
    let (first, second) = (soundex(first), soundex(second));
    let equal = (0..4).filter(|at| first.as_bytes().get(*at) == second.as_bytes().get(*at));
    Datum::Int4(equal.count() as i32)
}

/// Returns the primary code of `text` if `which` is 0, and otherwise the alternative.
fn double_code(text: &str, which: usize) -> Datum {
    Datum::text(double_metaphone::codes(text)[which].as_str())
}

/// Returns at most `length` characters of the Metaphone code of `text` (Philips, "Hanging on the
/// Metaphone", 1990).
fn metaphone(text: &str, length: i64) -> SqlResult<Datum> {
    let too_long = |what: &str| {
        invalid_parameter(format!("{what} exceeds the maximum length of {LENGTH_MAX} bytes"))
    };
    match length {
        _ if text.is_empty() => return Ok(Datum::text("")),
        _ if text.len() > LENGTH_MAX => return Err(too_long("argument")),
        _ if length > LENGTH_MAX as i64 => return Err(too_long("output")),
        ..=0 => {
            let message = "output cannot be empty string";
            return Err(SqlError::new(SqlState::ZeroLengthCharacterString, message));
        }
        _ => {}
    }
    let word = text.as_bytes().to_ascii_uppercase();
    let start = word.iter().position(u8::is_ascii_alphabetic).unwrap_or(word.len());
    let (initial, consumed) = initial_sound(&word[start..]);
    let (mut code, mut at) = (initial.to_owned(), start + consumed);
    while at < word.len() {
        let (sound, consumed) = next_sound(&word[..at], &word[at..]);
        code += sound;
        at += consumed;
    }
    code.truncate(length as usize);
    Ok(Datum::text(code))
}

/// Returns the code of the letters at the start of a word that are special there, and their number.
fn initial_sound(word: &[u8]) -> (&'static str, usize) {
    match word {
        [b'A', b'E', ..] => ("E", 2),
        [b'G' | b'K' | b'P', b'N', ..] => ("N", 2),
        [b'W', b'R', ..] => ("R", 2),
        [b'W', b'H', ..] => ("H", 2),
        [b'W', b'A' | b'E' | b'I' | b'O' | b'U', ..] => ("W", 2),
        [b'X', ..] => ("S", 1),
        [vowel @ (b'A' | b'E' | b'I' | b'O' | b'U'), ..] => (letter_text(*vowel), 1),
        _ => ("", 0),
    }
}

fn letter_text(letter: u8) -> &'static str {
    let at = usize::from(letter - b'A');
    &"ABCDEFGHIJKLMNOPQRSTUVWXYZ"[at..=at]
}

/// Returns the code of the letters at the start of `rest`, which follows `before`, and their
/// number.
fn next_sound(before: &[u8], rest: &[u8]) -> (&'static str, usize) {
    let back = |count: usize| before.len().checked_sub(count).map_or(0, |at| before[at]);
    let is_before_vowel = rest.get(1).is_some_and(|next| b"AEIOU".contains(next));
    let ends_at = |at: usize| !rest.get(at).is_some_and(u8::is_ascii_alphabetic);
    match (back(1), rest) {
        (last, [letter, ..]) if last == *letter && last != b'C' => ("", 1),
        (b'M', [b'B', ..]) | (b'C', [b'K', ..]) => ("", 1),
        (_, [b'C', b'I', b'A', ..]) => ("X", 2),
        (b'S', [b'C', b'E' | b'I' | b'Y', ..]) => ("", 1),
        (_, [b'C', b'E' | b'I' | b'Y', ..]) => ("S", 1),
        (b'S', [b'C', b'H', ..]) | (_, [b'C', b'H', b'R', ..]) => ("K", 2),
        (_, [b'C' | b'S', b'H', ..]) => ("X", 2),
        (_, [b'D', b'G', b'E' | b'I' | b'Y', ..]) => ("J", 2),
        (_, [b'G', b'H', ..]) if b"BDH".contains(&back(3)) || back(4) == b'H' => ("", 1),
        (_, [b'G', b'H', ..]) => ("F", 2),
        (_, [b'G', b'N', tail @ ..]) if ends_at(2) || tail.starts_with(b"ED") => ("", 1),
        (_, [b'G', b'E' | b'I' | b'Y', ..]) => ("J", 1),
        (last, [b'H', ..]) if is_before_vowel && !b"CGPST".contains(&last) => ("H", 1),
        (_, [b'P', b'H', ..] | [b'V', ..]) => ("F", 1),
        (_, [b'S' | b'T', b'I', b'A' | b'O', ..]) => ("X", 1),
        (_, [b'S', b'C', b'H', b'W', ..]) => ("X", 3),
        (_, [b'T', b'H', ..]) => ("0", 2),
        (_, [b'C' | b'G' | b'Q', ..]) => ("K", 1),
        (_, [b'D', ..]) => ("T", 1),
        (_, [b'X', ..]) => ("KS", 1),
        (_, [b'Z', ..]) => ("S", 1),
        (_, [letter @ (b'W' | b'Y'), ..]) if is_before_vowel => (letter_text(*letter), 1),
        (_, [letter, ..]) if b"BFJKLMNPRST".contains(letter) => (letter_text(*letter), 1),
        _ => ("", 1),
    }
}
