//! Splits a query text into statements without parsing them.
//!
//! A 16 MiB text can hold a million statements, whose tokens and ASTs would take gigabytes. The
//! text is therefore split first, at semicolons outside strings, quoted identifiers, comments and
//! dollar quotes, and the statements are parsed one at a time:
//!
//! ```text
//! SELECT ';' ; /* ; */ SELECT 2 -- ;
//! └────────┘ ▲         └──────┘
//!   first    semicolon  second
//! ```
//!
//! A function body of the form `BEGIN ATOMIC … END` is not split.
//!
//! sqlparser still tokenizes each statement from its start. If it disagrees with this module about
//! where the statement ends, the result is a syntax error and never a different statement.
//! Automatic parameterization relies on a stronger property, which its tests check: both recognize
//! the same numbers and strings in text without comments.

use std::ops::Range;

use basalt_fiber::preemption::charge;

/// The location of one unparsed statement in a query text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementSpan {
    /// The byte range from the statement's first token to its last. Never empty.
    pub range: Range<usize>,
    /// The byte offset after the terminating semicolon, or the length of the text.
    pub end: usize,
    /// Whether the statement is terminated by a semicolon.
    pub has_semicolon: bool,
}

/// An iterator over the statements of a query text. Statements that contain only whitespace and
/// comments are skipped.
#[derive(Clone, Copy, Debug)]
pub struct StatementSplitter<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> StatementSplitter<'a> {
    pub fn new(text: &'a str) -> StatementSplitter<'a> {
        StatementSplitter { text, offset: 0 }
    }

    /// Returns the text after the statements that have been returned.
    pub fn rest(&self) -> &'a str {
        &self.text[self.offset..]
    }
}

impl Iterator for StatementSplitter<'_> {
    type Item = StatementSpan;

    fn next(&mut self) -> Option<StatementSpan> {
        let mut found: Option<Range<usize>> = None;
        let mut atomic = AtomicBlockTracker::default();
        while let Some((kind, end)) = lexeme(self.text, self.offset) {
            let start = std::mem::replace(&mut self.offset, end);
            charge(crate::TOKEN_STEPS + end - start);
            if let Lexeme::Other = kind {
                atomic.word(&self.text[start..end]);
            }
            match (kind, found.take()) {
                (Lexeme::Blank, before) => found = before,
                (Lexeme::Semicolon, None) => {}
                (Lexeme::Semicolon, Some(range)) if atomic.depth > 0 => {
                    found = Some(range.start..end)
                }
                (Lexeme::Semicolon, Some(range)) => {
                    return Some(StatementSpan { range, end, has_semicolon: true });
                }
                (Lexeme::Other, before) => found = Some(before.map_or(start, |r| r.start)..end),
            }
        }
        found.map(|range| StatementSpan { range, end: self.text.len(), has_semicolon: false })
    }
}

/// The state that tracks `BEGIN ATOMIC … END` blocks, within which semicolons do not end the
/// statement.
#[derive(Default)]
struct AtomicBlockTracker {
    after_begin: bool,
    /// Whether the next word follows `AS` or a period, and so is not a keyword.
    expects_label: bool,
    /// The number of unclosed blocks, including `CASE … END` expressions inside them.
    depth: usize,
}

impl AtomicBlockTracker {
    fn word(&mut self, word: &str) {
        let is_label = self.expects_label;
        let is = |other: &str| !is_label && word.eq_ignore_ascii_case(other);
        self.expects_label = word == "." || is("AS");
        let after_begin = std::mem::replace(&mut self.after_begin, is("BEGIN"));
        if after_begin && is("ATOMIC") || self.depth > 0 && is("CASE") {
            self.depth += 1;
        } else if is("END") {
            self.depth = self.depth.saturating_sub(1);
        }
    }
}

pub(super) enum Lexeme {
    /// Whitespace or a comment.
    Blank,
    Semicolon,
    Other,
}

/// Scans the lexeme that starts at byte `offset`, and returns its kind and end offset, or `None` at
/// the end of the text. An unterminated string or comment extends to the end of the text.
pub(super) fn lexeme(text: &str, offset: usize) -> Option<(Lexeme, usize)> {
    let bytes = text.as_bytes();
    let next = bytes.get(offset + 1).copied();
    let found = match *bytes.get(offset)? {
        b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c => (Lexeme::Blank, offset + 1),
        b';' => (Lexeme::Semicolon, offset + 1),
        b'-' if next == Some(b'-') => {
            let length = bytes[offset..].iter().position(|b| matches!(b, b'\n' | b'\r'));
            (Lexeme::Blank, length.map_or(bytes.len(), |length| offset + length))
        }
        b'/' if next == Some(b'*') => match comment_end(bytes, offset + 2) {
            Some(end) => (Lexeme::Blank, end),
            None => (Lexeme::Other, bytes.len()),
        },
        quote @ (b'\'' | b'"') => (Lexeme::Other, quoted_end(bytes, offset + 1, quote, false)),
        b'$' => (Lexeme::Other, dollar_end(text, offset)),
        b'0'..=b'9' => (Lexeme::Other, number_end(bytes, offset)),
        b'.' if next.is_some_and(|b| b.is_ascii_digit()) => {
            (Lexeme::Other, number_end(bytes, offset))
        }
        byte if is_word_start(byte) => (Lexeme::Other, word_end(bytes, offset)),
        _ => (Lexeme::Other, offset + 1),
    };
    Some(found)
}

/// Splits `text` into words, literals, comments and single punctuation characters, which together
/// are the whole text. Never fails.
pub fn lexemes(text: &str) -> impl Iterator<Item = &str> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let (_, end) = lexeme(text, offset)?;
        charge(crate::TOKEN_STEPS + end - offset);
        text.get(std::mem::replace(&mut offset, end)..end)
    })
}

/// Returns the offset after a block comment, which may be nested, or `None` if it is unterminated.
/// `offset` points just past the opening `/*`.
fn comment_end(bytes: &[u8], mut offset: usize) -> Option<usize> {
    let mut depth = 1;
    while depth > 0 {
        let step = match bytes.get(offset..offset + 2)? {
            b"/*" => {
                depth += 1;
                2
            }
            b"*/" => {
                depth -= 1;
                2
            }
            _ => 1,
        };
        offset += step;
    }
    Some(offset)
}

/// Returns the byte offset after the closing `quote` of a string or identifier whose contents start
/// at `offset`, or the end of the input if it is unterminated. Doubled quotes are skipped, as are
/// backslash escapes if `escapes` is set.
fn quoted_end(bytes: &[u8], mut offset: usize, quote: u8, escapes: bool) -> usize {
    while let Some(byte) = bytes.get(offset).copied() {
        let doubled = byte == quote && bytes.get(offset + 1) == Some(&quote);
        offset += match byte {
            b'\\' if escapes => 2,
            _ if doubled => 2,
            _ => 1,
        };
        if byte == quote && !doubled {
            return offset;
        }
    }
    bytes.len()
}

/// Returns the byte offset after the parameter (`$1`) or dollar-quoted string (`$$…$$`,
/// `$tag$…$tag$`) whose first `$` is at `offset`.
fn dollar_end(text: &str, offset: usize) -> usize {
    let rest = &text[offset + 1..];
    let tag = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    let tag_end = offset + 1 + tag;
    if text.as_bytes().get(tag_end) != Some(&b'$') {
        return tag_end;
    }
    let opening = &text[offset..=tag_end];
    let body = offset + opening.len();
    text[body..].find(opening).map_or(text.len(), |length| body + length + opening.len())
}

/// Returns the offset after a number. An `E` belongs to the number only if an exponent follows,
/// because it may otherwise start an escape string.
fn number_end(bytes: &[u8], offset: usize) -> usize {
    let digits = |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
    let mut end = offset + digits(offset);
    if bytes.get(offset..end + 1) == Some(b"0x") {
        let hexadecimal = bytes[end + 1..].iter().take_while(|b| b.is_ascii_hexdigit());
        return end + 1 + hexadecimal.count();
    }
    if bytes.get(end) == Some(&b'.') {
        end += 1;
        end += digits(end);
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let exponent = bytes.get(end + 1 + sign..).map_or(0, |_| digits(end + 1 + sign));
        if exponent > 0 {
            end += 1 + sign + exponent;
        }
    }
    end
}

/// Returns the offset after a word. For the prefixes in `E'…'` and `X'…'`, the string is included,
/// with backslash escapes.
fn word_end(bytes: &[u8], offset: usize) -> usize {
    let length = bytes[offset..].iter().take_while(|b| is_word_part(**b)).count();
    let end = offset + length;
    if bytes.get(end) == Some(&b'\'') && matches!(&bytes[offset..end], b"E" | b"e" | b"X" | b"x") {
        return quoted_end(bytes, end + 1, b'\'', true);
    }
    end
}

fn is_word_start(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

fn is_word_part(byte: u8) -> bool {
    is_word_start(byte) || byte.is_ascii_digit() || byte == b'$'
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlparser::tokenizer::{Token, Tokenizer};

    fn pieces(text: &str) -> Vec<&str> {
        StatementSplitter::new(text).map(|span| &text[span.range]).collect()
    }

    #[test]
    fn quoted_and_commented_semicolons_do_not_split() {
        for (text, expected) in [
            ("", &[][..]),
            (" ;; -- ;\n /* ; /* ; */ ; */ ;", &[]),
            ("a; b ;c", &["a", "b", "c"]),
            (" /* x */ a /* y */ ; b -- z", &["a", "b"]),
            ("'a;''b;'; c", &["'a;''b;'", "c"]),
            (r"'\'; E'\';'; x'\';'; fooE'\'; b", &[r"'\'", r"E'\';'", r"x'\';'", r"fooE'\'", "b"]),
            (r"1E'\';'; 1e5E'\';'; 0", &[r"1E'\';'", r"1e5E'\';'", "0"]),
            ("\"a;\"\"b;\"; c", &["\"a;\"\"b;\"", "c"]),
            ("$$;$$; $a$ ; $$ ; $a$; $1; a$$; b", &["$$;$$", "$a$ ; $$ ; $a$", "$1", "a$$", "b"]),
            ("ä;'ö;'", &["ä", "'ö;'"]),
            ("1.5.0x$$;a", &["1.5.0x$$", "a"]),
            ("a; /* ;", &["a", "/* ;"]),
            ("a; 'b;", &["a", "'b;"]),
        ] {
            assert_eq!(pieces(text), expected, "{text}");
        }
    }

    /// Counts the statements in `text` using sqlparser's tokenizer. Returns `None` if tokenizing
    /// fails.
    fn count_with_tokenizer(text: &str) -> Option<usize> {
        let tokens = Tokenizer::new(&super::super::DIALECT, text).tokenize().ok()?;
        let statements = tokens.split(|token| *token == Token::SemiColon);
        Some(
            statements
                .filter(|tokens| tokens.iter().any(|t| !matches!(t, Token::Whitespace(_))))
                .count(),
        )
    }

    proptest! {
        /// Checks that the splitter finds as many statements as sqlparser's tokenizer, on texts
        /// built from constructs that can hide a semicolon. Operators are excluded, because
        /// sqlparser treats a comment opener as part of a preceding operator.
        #[test]
        fn splitter_agrees_with_tokenizer(
            parts in prop::collection::vec(
                prop::sample::select(&[
                    ";", ";", ";", "'", "''", "\"", "\\", "$", "$$", "$a$", "$1", "E'", "e'", "x'",
                    "U&'", "N'", "b'", "--", "/*", "*/", "\n", "\r", " ", " ", "a", "E", "1", "1.5",
                    "1e5", "0x", ".", ",", "(", "ä", "\u{1f600}",
                ][..]),
                0..16,
            ),
        ) {
            let text = parts.concat();
            if let Some(count) = count_with_tokenizer(&text) {
                let pieces: Vec<StatementSpan> = StatementSplitter::new(&text).collect();
                prop_assert_eq!(pieces.len(), count, "{:?}", text);
                prop_assert!(pieces.iter().all(|span| text.get(span.range.clone()).is_some()));
            }
        }
    }
}
