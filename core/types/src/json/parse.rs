//! A JSON parser whose error messages match PostgreSQL's `jsonapi.c`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::garbage::List;
use basalt_fiber::preemption::{charge, retain};

use super::{JSON_DEPTH_MAX, JSON_NODES_MAX, Json, NODE_BYTES};
use crate::Numeric;

/// Validates JSON syntax without building a tree. As in PostgreSQL, `\u` may be followed by any
/// four hexadecimal digits.
///
/// Errors: 22P02 for invalid syntax, 54001 for excessive nesting.
pub fn check(text: &str) -> SqlResult<()> {
    read(text, ParseMode::Validate).map(drop)
}

/// Parses with `json` semantics, preserving key order, duplicate keys and number text. Errors: as
/// [`super::canonical`].
pub fn parse(text: &str) -> SqlResult<Json> {
    read(text, ParseMode::Preserve)
}

/// Parses with `jsonb` semantics, sorting and deduplicating keys and normalizing numbers. Errors:
/// as [`super::canonical`].
pub fn parse_canonical(text: &str) -> SqlResult<Json> {
    read(text, ParseMode::Canonical)
}

fn read(text: &str, mode: ParseMode) -> SqlResult<Json> {
    let mut parser = Parser { text, at: 0, mode, nodes: 0 };
    let first = parser.next()?;
    let value = parser.value(first, 0)?;
    match parser.next()? {
        Token { kind: TokenKind::End, .. } => Ok(value),
        token => Err(token.unexpected("end of input")),
    }
}

/// The kind of output that the parser builds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParseMode {
    /// Validates the syntax only.
    Validate,
    Preserve,
    Canonical,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TokenKind {
    /// A string. The token text includes the quotes.
    String,
    Number,
    True,
    False,
    Null,
    /// One of `{}[]:,`.
    Punctuation(u8),
    End,
}

#[derive(Clone, Copy)]
struct Token<'t> {
    kind: TokenKind,
    text: &'t str,
}

fn invalid(detail: String) -> SqlError {
    SqlError::new(SqlState::InvalidTextRepresentation, "invalid input syntax for type json")
        .with_detail(detail)
}

fn invalid_token(text: &str) -> SqlError {
    invalid(format!("Token \"{text}\" is invalid."))
}

impl Token<'_> {
    fn unexpected(self, expected: &str) -> SqlError {
        match self.kind {
            TokenKind::End => invalid("The input string ended unexpectedly.".to_owned()),
            _ => invalid(format!("Expected {expected}, but found \"{}\".", self.text)),
        }
    }
}

struct Parser<'t> {
    text: &'t str,
    at: usize,
    mode: ParseMode,
    nodes: usize,
}

/// Returns the memory of the node that starts with the token `first`, without its children.
fn node_bytes(first: Token<'_>) -> usize {
    match first.kind {
        // A vector starts with room for four elements.
        TokenKind::Punctuation(_) => 4 * NODE_BYTES,
        _ => NODE_BYTES + first.text.len(),
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

impl<'t> Parser<'t> {
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn skip(&mut self, predicate: impl Fn(u8) -> bool) -> usize {
        let start = self.at;
        while self.peek().is_some_and(&predicate) {
            self.at += 1;
        }
        self.at - start
    }

    fn next(&mut self) -> SqlResult<Token<'t>> {
        self.skip(|b| matches!(b, b' ' | b'\t' | b'\n' | b'\r'));
        let start = self.at;
        let kind = match self.peek() {
            None => TokenKind::End,
            Some(sign @ (b'{' | b'}' | b'[' | b']' | b':' | b',')) => {
                self.at += 1;
                TokenKind::Punctuation(sign)
            }
            Some(b'"') => {
                self.string_end()?;
                TokenKind::String
            }
            Some(b'-' | b'0'..=b'9') => {
                self.number_end()?;
                TokenKind::Number
            }
            Some(_) => {
                if self.skip(is_word) == 0 {
                    self.at += 1;
                }
                match &self.text[start..self.at] {
                    "true" => TokenKind::True,
                    "false" => TokenKind::False,
                    "null" => TokenKind::Null,
                    other => return Err(invalid_token(other)),
                }
            }
        };
        charge(20 + self.at - start);
        Ok(Token { kind, text: &self.text[start..self.at] })
    }

    fn number_end(&mut self) -> SqlResult<()> {
        let start = self.at;
        let is_digit = |b: u8| b.is_ascii_digit();
        self.at += usize::from(self.peek() == Some(b'-'));
        let mut is_valid = match self.peek() {
            Some(b'0') => {
                self.at += 1;
                true
            }
            _ => self.skip(is_digit) > 0,
        };
        if is_valid && self.peek() == Some(b'.') {
            self.at += 1;
            is_valid = self.skip(is_digit) > 0;
        }
        if is_valid && matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            self.at += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            is_valid = self.skip(is_digit) > 0;
        }
        if self.skip(is_word) > 0 || !is_valid {
            return Err(invalid_token(&self.text[start..self.at]));
        }
        Ok(())
    }

    /// Advances past a string, validating its escapes without decoding them.
    fn string_end(&mut self) -> SqlResult<()> {
        let start = self.at;
        self.at += 1;
        loop {
            self.skip(|b| b >= b' ' && b != b'"' && b != b'\\');
            match self.peek() {
                None => return Err(invalid_token(&self.text[start..])),
                Some(b'"') => {
                    self.at += 1;
                    return Ok(());
                }
                Some(b'\\') => self.escape(start)?,
                Some(byte) => {
                    let detail = format!("Character with value 0x{byte:02x} must be escaped.");
                    return Err(invalid(detail));
                }
            }
        }
    }

    fn escape(&mut self, start: usize) -> SqlResult<()> {
        charge(5);
        self.at += 1;
        match self.text[self.at..].chars().next() {
            None => Err(invalid_token(&self.text[start..])),
            Some('u') => {
                self.at += 1;
                let digits = self.text.as_bytes().get(self.at..self.at + 4);
                if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
                    let detail = "\"\\u\" must be followed by four hexadecimal digits.";
                    return Err(invalid(detail.to_owned()));
                }
                self.at += 4;
                Ok(())
            }
            Some('"' | '\\' | '/' | 'b' | 'f' | 'n' | 'r' | 't') => {
                self.at += 1;
                Ok(())
            }
            Some(other) => Err(invalid(format!("Escape sequence \"\\{other}\" is invalid."))),
        }
    }

    fn value(&mut self, first: Token<'t>, depth: usize) -> SqlResult<Json> {
        if self.mode != ParseMode::Validate {
            self.nodes += 1;
            retain(node_bytes(first));
        }
        if self.nodes > JSON_NODES_MAX {
            let message = format!("number of JSON values exceeds the maximum ({JSON_NODES_MAX})");
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
        }
        let is_nested = matches!(first.kind, TokenKind::Punctuation(b'[' | b'{'));
        if is_nested && depth >= JSON_DEPTH_MAX {
            let hint = format!("JSON values have at most {JSON_DEPTH_MAX} levels.");
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_hint(hint));
        }
        Ok(match first.kind {
            TokenKind::Null => Json::Null,
            TokenKind::True => Json::Bool(true),
            TokenKind::False => Json::Bool(false),
            TokenKind::String => Json::String(self.string(first)?),
            TokenKind::Number if self.mode == ParseMode::Canonical => {
                Json::Number(number(first.text)?)
            }
            TokenKind::Number => Json::Number(first.text.to_owned()),
            TokenKind::Punctuation(b'[') => self.array(depth)?,
            TokenKind::Punctuation(b'{') => self.object(depth)?,
            _ => return Err(first.unexpected("JSON value")),
        })
    }

    fn array(&mut self, depth: usize) -> SqlResult<Json> {
        let mut elements = List::default();
        let mut token = self.next()?;
        if token.kind == TokenKind::Punctuation(b']') {
            return Ok(Json::Array(elements));
        }
        loop {
            let element = self.value(token, depth + 1)?;
            if self.mode != ParseMode::Validate {
                elements.push(element);
            }
            token = self.next()?;
            match token.kind {
                TokenKind::Punctuation(b']') => return Ok(Json::Array(elements)),
                TokenKind::Punctuation(b',') => token = self.next()?,
                _ => return Err(token.unexpected("\",\" or \"]\"")),
            }
        }
    }

    fn object(&mut self, depth: usize) -> SqlResult<Json> {
        let mut fields = List::default();
        let mut token = self.next()?;
        if token.kind != TokenKind::Punctuation(b'}') {
            let mut expected = "string or \"}\"";
            loop {
                if token.kind != TokenKind::String {
                    return Err(token.unexpected(expected));
                }
                let key = self.string(token)?;
                token = self.next()?;
                if token.kind != TokenKind::Punctuation(b':') {
                    return Err(token.unexpected("\":\""));
                }
                token = self.next()?;
                let value = self.value(token, depth + 1)?;
                if self.mode != ParseMode::Validate {
                    retain(NODE_BYTES + key.len());
                    fields.push((key, value));
                }
                token = self.next()?;
                match token.kind {
                    TokenKind::Punctuation(b'}') => break,
                    TokenKind::Punctuation(b',') => token = self.next()?,
                    _ => return Err(token.unexpected("\",\" or \"}\"")),
                }
                expected = "string";
            }
        }
        Ok(match self.mode {
            ParseMode::Canonical => Json::canonical_object(fields),
            _ => Json::Object(fields),
        })
    }

    /// Decodes a string token. Returns an empty string when only validating.
    fn string(&self, token: Token<'_>) -> SqlResult<String> {
        if self.mode == ParseMode::Validate { Ok(String::new()) } else { unescape(token.text) }
    }
}

/// Decodes a syntactically valid JSON string, given with its quotes.
///
/// Errors: 22P05 for `\u0000`, 22P02 for an unpaired surrogate.
pub fn unescape(string: &str) -> SqlResult<String> {
    let mut rest = &string[1..string.len() - 1];
    let mut out = String::with_capacity(rest.len());
    let mut high = None;
    while let Some(at) = rest.find('\\') {
        charge(10);
        if at > 0 && high.is_some() {
            return Err(lone_surrogate());
        }
        out.push_str(&rest[..at]);
        let escaped = rest.as_bytes()[at + 1];
        rest = &rest[at + 2..];
        if escaped != b'u' {
            if high.is_some() {
                return Err(lone_surrogate());
            }
            out.push(match escaped {
                b'b' => '\u{8}',
                b'f' => '\u{c}',
                b'n' => '\n',
                b'r' => '\r',
                b't' => '\t',
                same => char::from(same),
            });
            continue;
        }
        let (digits, after) = rest.split_at(4);
        rest = after;
        let unit = u16::from_str_radix(digits, 16).map_err(|_| invalid_token(string))?;
        match (high.take(), unit) {
            (_, 0) => {
                let message = "unsupported Unicode escape sequence";
                return Err(SqlError::new(SqlState::UntranslatableCharacter, message)
                    .with_detail("\\u0000 cannot be converted to text."));
            }
            (None, 0xD800..=0xDBFF) => high = Some(unit),
            (Some(_), 0xD800..=0xDBFF) => {
                let detail = "Unicode high surrogate must not follow a high surrogate.";
                return Err(invalid(detail.to_owned()));
            }
            (before, unit) => {
                let units = before.into_iter().chain([unit]);
                for decoded in char::decode_utf16(units) {
                    out.push(decoded.map_err(|_| lone_surrogate())?);
                }
            }
        }
    }
    if high.is_some() {
        return Err(lone_surrogate());
    }
    out.push_str(rest);
    Ok(out)
}

fn lone_surrogate() -> SqlError {
    invalid("Unicode low surrogate must follow a high surrogate.".to_owned())
}

/// Normalizes a number to the text output of `numeric`.
fn number(digits: &str) -> SqlResult<String> {
    let is_plain = digits.len() < 18 && digits.bytes().all(|b| b.is_ascii_digit());
    if is_plain {
        return Ok(digits.to_owned());
    }
    let canonical = Numeric::parse(digits)?.to_string();
    retain(canonical.len());
    charge(10 * canonical.len());
    Ok(canonical)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that invalid JSON produces the same error details as in PostgreSQL 15.
    #[test]
    fn error_details_match_postgres() {
        for (text, detail) in [
            ("", "The input string ended unexpectedly."),
            ("{", "The input string ended unexpectedly."),
            ("[1,2", "The input string ended unexpectedly."),
            (r#"{"a":}"#, r#"Expected JSON value, but found "}"."#),
            (r#"{"a" 1}"#, r#"Expected ":", but found "1"."#),
            ("{a: 1}", r#"Token "a" is invalid."#),
            (r#"{"a":1,}"#, r#"Expected string, but found "}"."#),
            (r#"{"a":1 "b"}"#, r#"Expected "," or "}", but found ""b""."#),
            ("{1:2}", r#"Expected string or "}", but found "1"."#),
            ("[,1]", r#"Expected JSON value, but found ","."#),
            ("[1 2]", r#"Expected "," or "]", but found "2"."#),
            ("1 2", r#"Expected end of input, but found "2"."#),
            (r#"["abc"#, r#"Token ""abc" is invalid."#),
            (r#""\x""#, r#"Escape sequence "\x" is invalid."#),
            (r#""\u12""#, r#""\u" must be followed by four hexadecimal digits."#),
            ("\"a\nb\"", "Character with value 0x0a must be escaped."),
            ("01", r#"Token "01" is invalid."#),
            ("1.", r#"Token "1." is invalid."#),
            ("-", r#"Token "-" is invalid."#),
            ("+1", r#"Token "+" is invalid."#),
            ("1a", r#"Token "1a" is invalid."#),
            ("1.5.5", r#"Token "." is invalid."#),
            ("é", r#"Token "é" is invalid."#),
            ("nul", r#"Token "nul" is invalid."#),
        ] {
            let error = check(text).unwrap_err();
            assert_eq!(error.fields.detail.as_deref(), Some(detail), "{text}");
            assert_eq!(error.state.code(), "22P02");
        }
        assert!(check(r#""\ud800""#).is_ok());
        for (text, detail) in [
            (r#""\ud800""#, "Unicode low surrogate must follow a high surrogate."),
            (r#""\udc00x""#, "Unicode low surrogate must follow a high surrogate."),
            (r#""\ud800x\udc00""#, "Unicode low surrogate must follow a high surrogate."),
            (r#""\ud800\ud800""#, "Unicode high surrogate must not follow a high surrogate."),
            (r#""\u0000""#, "\\u0000 cannot be converted to text."),
        ] {
            let error = parse(text).unwrap_err();
            assert_eq!(error.fields.detail.as_deref(), Some(detail), "{text}");
        }
    }
}
