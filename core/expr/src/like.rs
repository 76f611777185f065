//! `LIKE` matching: `%` matches any string, `_` matches any character, and the escape character
//! makes the next character literal.
//!
//! The pattern is split into segments at each `%`. The first segment must match at the start of the
//! text and the last at its end. Each other segment is searched for once, after the previous one.
//! No backtracking is needed, because the leftmost match leaves the most text for the remaining
//! segments.
//!
//! ```text
//!   %iss%s_%pi      m[iss]is[si]p[pi]      leftmost matches, with the last segment at the end
//! ```
//!
//! A literal segment is found in linear time. A segment with `_` is tried at every position, which
//! costs up to text length × segment length and is charged to the [`StepBudget`].

use std::borrow::Borrow;
use std::cell::OnceCell;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::{Datum, SqlType};

use crate::function::{Function, row};
use crate::step_budget::StepBudget;

/// Parses the operand of `ESCAPE`. Returns `None` for the empty string, which disables escaping.
///
/// Errors: 22025 if it has more than one character.
pub fn escape_character(escape: &str) -> SqlResult<Option<char>> {
    let mut chars = escape.chars();
    match (chars.next(), chars.next()) {
        (first, None) => Ok(first),
        _ => Err(SqlError::new(SqlState::InvalidEscapeSequence, "invalid escape string")
            .with_hint("Escape string must be empty or one character.")),
    }
}

/// Implements `like_escape`: converts a `pattern` with the escape character `escape` to one that
/// uses a backslash. Stored definitions show `LIKE … ESCAPE` as a call of this function.
///
/// Errors: 22025 if `escape` has more than one character.
pub fn with_default_escape(pattern: &str, escape: &str) -> SqlResult<String> {
    let escape = escape_character(escape)?;
    let (mut converted, mut is_escaped) = (String::with_capacity(pattern.len()), false);
    for character in pattern.chars().charging(4) {
        let starts_escape = !is_escaped && Some(character) == escape;
        match character {
            _ if starts_escape => converted.push('\\'),
            '\\' if !is_escaped => converted.push_str("\\\\"),
            other => converted.push(other),
        }
        is_escaped = starts_escape;
    }
    Ok(converted)
}

/// Returns whether `text` matches `pattern`.
///
/// Errors: 22025 if the pattern ends with the escape character and unmatched text remains; 54000 if
/// the step budget is exhausted.
pub fn matches(
    text: &str,
    pattern: &str,
    escape: Option<char>,
    budget: &StepBudget,
) -> SqlResult<bool> {
    match_segments(text, segments(pattern, escape), budget)
}

/// A pattern that is parsed once, to match many texts.
pub struct LikePattern(Vec<Segment>);

impl LikePattern {
    pub fn new(pattern: &str, escape: Option<char>) -> LikePattern {
        LikePattern(segments(pattern, escape).collect())
    }

    /// Returns whether `text` matches the pattern. Fails as [`matches()`] does.
    pub fn matches(&self, text: &str, budget: &StepBudget) -> SqlResult<bool> {
        match_segments(text, self.0.iter(), budget)
    }
}

/// Parses the segments of `pattern` on demand. There is at least one.
fn segments(pattern: &str, escape: Option<char>) -> impl Iterator<Item = Segment> {
    let mut rest = Some(pattern);
    std::iter::from_fn(move || {
        let (segment, more) = Segment::split_first(rest?, escape);
        rest = more;
        Some(Segment { is_last: more.is_none(), ..segment })
    })
}

fn match_segments(
    text: &str,
    mut segments: impl Iterator<Item = impl Borrow<Segment>>,
    budget: &StepBudget,
) -> SqlResult<bool> {
    let first = segments.next().expect("a pattern has a segment");
    let Some(mut rest) = first.borrow().strip_prefix(text) else { return Ok(false) };
    let mut dangling = first.borrow().dangling;
    for segment in segments {
        let segment: &Segment = segment.borrow();
        if segment.is_last && !segment.dangling {
            return Ok(segment.is_suffix_of(rest));
        }
        let Some(after) = segment.find(rest, budget)? else { return Ok(false) };
        (rest, dangling) = (after, segment.dangling);
    }
    // The last segment has matched, so no text may remain.
    match (dangling, rest.is_empty()) {
        (true, false) => Err(dangling_escape()),
        (dangling, nothing_left) => Ok(nothing_left && !dangling),
    }
}

/// The part of a pattern between two `%` wildcards.
#[derive(Default)]
struct Segment {
    /// The characters to match, with `None` for `_`.
    chars: Vec<Option<char>>,
    /// Whether the segment ends with an escape character that has nothing to escape.
    dangling: bool,
    is_last: bool,
    /// The characters as a string, or `None` if one is `_`.
    literal: OnceCell<Option<String>>,
}

impl Segment {
    /// Splits a LIKE `pattern` at its first `%` that is not preceded by the `escape` character.
    /// Returns the parsed segment before the `%` and the rest of the pattern, which is `None` if
    /// there is no such `%`.
    fn split_first(pattern: &str, escape: Option<char>) -> (Segment, Option<&str>) {
        let mut segment = Segment::default();
        let mut chars = pattern.chars();
        while let Some(c) = chars.next() {
            match c {
                c if Some(c) == escape => match chars.next() {
                    Some(plain) => segment.chars.push(Some(plain)),
                    None => segment.dangling = true,
                },
                '%' => return (segment, Some(chars.as_str())),
                '_' => segment.chars.push(None),
                c => segment.chars.push(Some(c)),
            }
        }
        (segment, None)
    }

    /// Returns the rest of `text` if it starts with the segment.
    fn strip_prefix<'t>(&self, text: &'t str) -> Option<&'t str> {
        let mut rest = text.chars();
        self.chars
            .iter()
            .all(|expected| char_matches(*expected, rest.next()))
            .then_some(rest.as_str())
    }

    /// Returns whether `text` ends with the segment.
    fn is_suffix_of(&self, text: &str) -> bool {
        let mut rest = text.chars().rev();
        self.chars.iter().rev().all(|expected| char_matches(*expected, rest.next()))
    }

    /// Returns the text after the leftmost match of the segment, or `None` if there is no match.
    fn find<'t>(&self, text: &'t str, budget: &StepBudget) -> SqlResult<Option<&'t str>> {
        if let Some(plain) = self.literal.get_or_init(|| self.chars.iter().copied().collect()) {
            return Ok(text.find(plain).map(|at| &text[at + plain.len()..]));
        }
        let mut from = text.chars();
        loop {
            let front = from.as_str();
            let pairs = self.chars.iter().zip(front.chars());
            let matched_len =
                pairs.take_while(|(expected, c)| char_matches(**expected, Some(*c))).count();
            budget.charge(1 + matched_len as u64)?;
            if matched_len == self.chars.len() {
                return Ok(self.strip_prefix(front));
            }
            if from.next().is_none() {
                return Ok(None);
            }
        }
    }
}

fn char_matches(expected: Option<char>, found: Option<char>) -> bool {
    found.is_some() && (expected.is_none() || expected == found)
}

fn dangling_escape() -> SqlError {
    SqlError::new(
        SqlState::InvalidEscapeSequence,
        "LIKE pattern must not end with escape character",
    )
}

/// The functions that implement `LIKE` and `NOT LIKE` for `bytea`.
pub(crate) static BYTEA_ROWS: &[Function] = &[
    row(2005, "bytealike", &[SqlType::Bytea; 2], SqlType::Bool, |args, context| {
        matches_bytes(args, context.budget).map(Datum::Bool)
    }),
    row(2006, "byteanlike", &[SqlType::Bytea; 2], SqlType::Bool, |args, context| {
        matches_bytes(args, context.budget).map(|is_match| Datum::Bool(!is_match))
    }),
];

/// Returns whether the first of two `bytea` values matches the second, with each byte as a
/// character.
fn matches_bytes(args: &[Datum], budget: &StepBudget) -> SqlResult<bool> {
    let [Datum::Bytea(value), Datum::Bytea(pattern)] = args else {
        return Err(SqlError::internal("the operands of LIKE are not bytea"));
    };
    let [value, pattern] = [value, pattern]
        .map(|bytes| bytes.iter().copied().charging(1).map(char::from).collect::<String>());
    matches(&value, &pattern, Some('\\'), budget)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matched(text: &str, pattern: &str, escape: Option<char>) -> SqlResult<bool> {
        matches(text, pattern, escape, &StepBudget::default())
    }

    #[test]
    fn patterns() {
        for (text, pattern, expected) in [
            ("abc", "abc", true),
            ("abc", "a%", true),
            ("abc", "_b_", true),
            ("abc", "%c", true),
            ("abc", "%d", false),
            ("abc", "", false),
            ("", "%", true),
            ("", "", true),
            ("a%c", "a\\%c", true),
            ("abc", "a\\%c", false),
            ("äöü", "_ö_", true),
            ("aXbXc", "a%b%c", true),
            ("aab", "%ab", true),
            ("mississippi", "%iss%ip%", true),
            ("mississippi", "%iss%s_%pi", true),
            ("mississippi", "%iss%i_s%pi", true),
            ("abab", "ab%ab", true),
            ("aba", "ab%ba", false),
            ("äöü", "%_ü", true),
            ("äöü", "_%__", true),
            ("äö", "_%__", false),
            ("", "%%", true),
            ("abc", "x\\", false),
            ("ab", "%b\\", false),
        ] {
            assert_eq!(matched(text, pattern, Some('\\')).unwrap(), expected, "{text} {pattern}");
        }
        assert!(matched("a\\", "a\\", None).unwrap());
        for (text, pattern) in [("ab", "a\\"), ("bab", "%b\\"), ("abc", "%\\")] {
            let error = matched(text, pattern, Some('\\')).unwrap_err();
            assert_eq!(error.message, "LIKE pattern must not end with escape character");
        }
        assert_eq!(escape_character("ab").unwrap_err().message, "invalid escape string");
    }

    /// Checks that matching stays fast in the worst case: a text of the maximum value size and a
    /// long pattern that nearly matches at every position.
    #[test]
    fn long_patterns_take_linear_time() {
        let text = "a".repeat(basalt_base::limits::VALUE_BYTES_MAX);
        let plain = format!("%{}b%", "a".repeat(1 << 20));
        let budget = StepBudget::new(100);
        assert!(!matches(&text, &plain, Some('\\'), &budget).unwrap());
        let many = "%a".repeat(1 << 20);
        assert!(matches(&text, &many, Some('\\'), &budget).unwrap());
        assert_eq!(budget.spent(), 0);
    }

    #[test]
    fn segments_with_any_character_are_bounded() {
        let text = "a".repeat(1_000);
        let pattern = format!("%_{}b%", "a".repeat(99));
        let steps = |limit| {
            let budget = StepBudget::new(limit);
            matches(&text, &pattern, Some('\\'), &budget).map(|found| (found, budget.spent()))
        };
        let (found, needed) = steps(u64::MAX).unwrap();
        assert!(!found && needed > 90_000, "{needed}");
        assert_eq!(steps(needed).unwrap(), (false, needed));
        assert_eq!(steps(needed - 1).unwrap_err().state.code(), "54000");
    }

    /// A naive reference implementation of LIKE.
    fn model(text: &[char], pattern: &[char]) -> bool {
        match pattern.split_first() {
            None => text.is_empty(),
            Some(('%', rest)) => (0..=text.len()).any(|skip| model(&text[skip..], rest)),
            Some(('_', rest)) => !text.is_empty() && model(&text[1..], rest),
            Some((c, rest)) => text.first() == Some(c) && model(&text[1..], rest),
        }
    }

    proptest! {
        #[test]
        fn matches_as_defined(text in "[ab]{0,8}", pattern in "[ab%_]{0,6}") {
            let chars = |s: &str| s.chars().collect::<Vec<char>>();
            let expected = model(&chars(&text), &chars(&pattern));
            prop_assert_eq!(matched(&text, &pattern, Some('\\')).unwrap(), expected);
        }
    }
}
