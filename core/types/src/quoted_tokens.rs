//! Finds the quoted identifiers and plain string literals in SQL text (PostgreSQL manual, "Lexical
//! Structure").
//!
//! [Stored references](crate::stored_name) are replaced only where they are whole tokens. A name
//! that was substituted inside a string or a comment could end it, and so inject SQL into a dump.

use std::ops::Range;

/// Returns the byte ranges of the quoted identifiers and single-quoted strings in `text`, with
/// their quotes. Skips comments, dollar-quoted strings and escape strings.
pub fn quoted_tokens(text: &str) -> impl Iterator<Item = Range<usize>> {
    // An escape string can continue in another literal, after white space and comments.
    let (mut at, mut has_escapes) = (0, false);
    std::iter::from_fn(move || {
        loop {
            let (start, rest) = (at, text.as_bytes().get(at..)?);
            match rest {
                [] => return None,
                [b'\'', ..] if has_escapes => at += quoted_length(rest, true)?,
                [b'\'' | b'"', ..] => {
                    (at, has_escapes) = (at + quoted_length(rest, false)?, false);
                    return Some(start..at);
                }
                [b'-', b'-', ..] => at += rest.iter().position(|byte| b"\n\r".contains(byte))?,
                [b'/', b'*', ..] => at += comment_length(rest)?,
                [byte, ..] if byte.is_ascii_whitespace() => at += 1,
                _ => {
                    has_escapes = matches!(rest, [b'e' | b'E', b'\'', ..]);
                    at += other_length(&text[at..])?;
                }
            }
        }
    })
}

/// Returns the length of the quoted token that starts `text`, or `None` if it is unterminated.
fn quoted_length(text: &[u8], has_escapes: bool) -> Option<usize> {
    let (quote, mut at) = (text[0], 1);
    loop {
        at += match *text.get(at)? {
            b'\\' if has_escapes => 2,
            byte if byte != quote => 1,
            _ if text.get(at + 1) == Some(&quote) => 2,
            _ => return Some(at + 1),
        };
    }
}

/// Returns the length of the possibly nested block comment that starts `text`.
fn comment_length(text: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (2, 1_usize);
    while depth > 0 {
        (at, depth) = match text.get(at..at + 2)? {
            b"/*" => (at + 2, depth + 1),
            b"*/" => (at + 2, depth - 1),
            _ => (at + 1, depth),
        };
    }
    Some(at)
}

/// Returns the length of the word, dollar-quoted string or single character that starts `text`.
fn other_length(text: &str) -> Option<usize> {
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let is_in_tag = |c: char| is_letter(c) || c.is_ascii_digit();
    if text.starts_with(is_letter) {
        return text.find(|c| !is_in_tag(c) && c != '$');
    }
    let tagged =
        text.strip_prefix('$').filter(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()));
    let body = tagged.and_then(|rest| rest.trim_start_matches(is_in_tag).strip_prefix('$'));
    let Some(body) = body else { return Some(1) };
    let delimiter = &text[..text.len() - body.len()];
    Some(body.find(delimiter)? + 2 * delimiter.len())
}
