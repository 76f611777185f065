//! Tokenization of the body of a PL/pgSQL routine.
//!
//! Its parser copies embedded SQL from the body's text, so the lexer only has to find where tokens
//! begin and end. It differs from the SQL lexer in `..`, `:=`, `<<` and `>>`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::retain;
use basalt_types::text_format::truncate_name;

/// The symbols of two characters. Every other symbol is one character.
const PAIRS: [&str; 10] = [":=", "..", "<<", ">>", "::", "=>", "<=", ">=", "<>", "!="];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// An unquoted identifier or keyword, in lower case, or a parameter such as `$1`.
    Word(String),
    QuotedName(String),
    String,
    Number,
    Symbol,
    End,
}

#[derive(Clone, Debug)]
pub struct Token {
    pub kind: TokenKind,
    /// The token's bytes in the body.
    pub range: Range<usize>,
    /// The line on which it starts, counted from 1.
    pub line: u32,
}

impl Token {
    /// Returns the identifier, whether or not it is quoted.
    pub fn name(&self) -> Option<&str> {
        match &self.kind {
            TokenKind::Word(name) | TokenKind::QuotedName(name) => Some(name),
            _ => None,
        }
    }
}

/// Returns the tokens of `text` without whitespace and comments. The last one is `End`.
///
/// # Errors
/// `42601` for an unterminated string, identifier or comment.
pub fn tokenize(text: &str) -> SqlResult<Vec<Token>> {
    let (mut tokens, mut at, mut line) = (Vec::new(), 0, 1);
    while at < text.len() {
        let rest = &text[at..];
        let (kind, length) = next_token(rest).map_err(|subject| {
            let message = format!("unterminated {subject} at or near \"{rest}\"");
            SqlError::new(SqlState::SyntaxError, message).at(position(text, at))
        })?;
        // The parser builds a tree of about the size of the tokens.
        retain(length + if kind.is_some() { 2 * size_of::<Token>() } else { 4 });
        tokens.extend(kind.map(|kind| Token { kind, range: at..at + length, line }));
        line += rest[..length].matches('\n').count() as u32;
        at += length;
    }
    tokens.push(Token { kind: TokenKind::End, range: at..at, line });
    Ok(tokens)
}

/// Returns the one-based character position of the byte `offset` in `text`.
pub fn position(text: &str, offset: usize) -> u32 {
    text[..offset].chars().count() as u32 + 1
}

/// Returns the kind and length of the first token of `text`, with `None` for whitespace and
/// comments. The error names the construct that is unterminated.
fn next_token(text: &str) -> Result<(Option<TokenKind>, usize), &'static str> {
    let (kind, length) = match text.as_bytes() {
        [first, ..] if first.is_ascii_whitespace() => return Ok((None, 1)),
        [b'-', b'-', ..] => return Ok((None, text.find(['\n', '\r']).unwrap_or(text.len()))),
        [b'/', b'*', ..] => return Ok((None, comment_length(text).ok_or("/* comment")?)),
        [b'\'', ..] => (TokenKind::String, quoted_length(text, false).ok_or("quoted string")?),
        [b'e' | b'E', b'\'', ..] => {
            (TokenKind::String, 1 + quoted_length(&text[1..], true).ok_or("quoted string")?)
        }
        [b'"', ..] => {
            let length = quoted_length(text, false).ok_or("quoted identifier")?;
            let name = text[1..length - 1].replace("\"\"", "\"");
            (TokenKind::QuotedName(truncate_name(&name).to_owned()), length)
        }
        [b'$', b'0'..=b'9', ..] => {
            let length = 1 + prefix_length(&text[1..], |byte| byte.is_ascii_digit());
            (TokenKind::Word(text[..length].to_owned()), length)
        }
        [b'$', ..] => match dollar_tag(text) {
            Some(tag) => {
                let end = text[tag.len()..].find(tag).ok_or("dollar-quoted string")?;
                (TokenKind::String, end + 2 * tag.len())
            }
            None => (TokenKind::Symbol, 1),
        },
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (TokenKind::Number, number_length(text)),
        [first, ..] if is_word_byte(*first) => {
            let length = prefix_length(text, |byte| is_word_byte(byte) || byte == b'$');
            (TokenKind::Word(truncate_name(&text[..length]).to_ascii_lowercase()), length)
        }
        _ => (TokenKind::Symbol, 1 + usize::from(PAIRS.iter().any(|pair| text.starts_with(pair)))),
    };
    Ok((Some(kind), length))
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

fn prefix_length(text: &str, is_part: impl Fn(u8) -> bool) -> usize {
    text.bytes().take_while(|byte| is_part(*byte)).count()
}

/// Returns the length of the number at the start of `text`. In `1..2`, that is `1`.
fn number_length(text: &str) -> usize {
    let digits = |from: usize| from + prefix_length(&text[from..], |byte| byte.is_ascii_digit());
    let whole = digits(0);
    let has_fraction = text[whole..].starts_with('.') && !text[whole..].starts_with("..");
    let end = if has_fraction { digits(whole + 1) } else { whole };
    match text.as_bytes()[end..] {
        [b'e' | b'E', b'0'..=b'9', ..] => digits(end + 1),
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => digits(end + 2),
        _ => end,
    }
}

/// Returns the length of the text between the quote that starts `text` and its match, inclusive.
fn quoted_length(text: &str, has_escapes: bool) -> Option<usize> {
    let (bytes, mut at) = (text.as_bytes(), 1);
    loop {
        match *bytes.get(at)? {
            b'\\' if has_escapes => at += 2,
            byte if byte != bytes[0] => at += 1,
            _ if bytes.get(at + 1) == Some(&bytes[0]) => at += 2,
            _ => return Some(at + 1),
        }
    }
}

/// Returns the `$tag$` at the start of `text`, if there is one.
fn dollar_tag(text: &str) -> Option<&str> {
    let end = 1 + prefix_length(&text[1..], is_word_byte);
    text[end..].starts_with('$').then(|| &text[..=end])
}

/// Returns the length of the block comment at the start of `text`, which may contain others.
fn comment_length(text: &str) -> Option<usize> {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        match text.as_bytes().get(at..at + 2)? {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    Some(at)
}
