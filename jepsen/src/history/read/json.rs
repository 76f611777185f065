//! Parses an event in JSON, where it is an object that may span several lines.
//!
//! JSON strings represent both EDN strings and EDN keywords: a string that starts with `:` is a
//! keyword. Function, type and step names may be written with or without the colon.

use super::event_parser::{Cursor, Syntax};
use super::lexer::Delimiters;
use super::{Atom, Collection, Event, ParseError, invalid, lossy};

pub(super) enum Json {}

impl Syntax for Json {
    const DELIMITERS: &'static Delimiters = &Delimiters::new(b" \n,\t\r[]{}\":");
    const LIST_OPEN: &'static [u8] = b"[";
    const LIST_CLOSE: &'static [u8] = b"]";
    const SEPARATOR: u8 = b',';
    const NAME_BEGIN: u8 = b'"';

    fn skip_whitespace(text: &[u8], at: usize, _depth: u32) -> Result<usize, ParseError> {
        Ok(skip_blank(text, at))
    }

    fn event(cursor: &mut Cursor<'_, Json>, event: &mut Event) -> Result<(), ParseError> {
        cursor.expect(b'{')?;
        cursor.skip_json_whitespace();
        if cursor.peek()? == b'}' {
            cursor.at += 1;
            return Ok(());
        }
        loop {
            cursor.skip_json_whitespace();
            let name = Json::name(cursor)?;
            cursor.colon()?;
            cursor.field(name, event)?;
            cursor.skip_json_whitespace();
            if cursor.peek()? == b'}' {
                cursor.at += 1;
                return Ok(());
            }
            cursor.expect(b',')?;
        }
    }

    /// Parses a string and returns its content without a leading colon. Escapes are not decoded.
    fn name<'a>(cursor: &mut Cursor<'a, Json>) -> Result<&'a [u8], ParseError> {
        let (start, end) = cursor.expect_string()?;
        let text = &cursor.text[start..end];
        Ok(text.strip_prefix(b":").unwrap_or(text))
    }

    fn value(cursor: &mut Cursor<'_, Json>, depth: u32) -> Result<(), ParseError> {
        match cursor.peek()? {
            b'[' => cursor.items(Collection::Vector, b']', depth),
            b'{' => cursor.items(Collection::Map, b'}', depth),
            b'"' => {
                let (start, end) = cursor.string()?;
                cursor.quoted(start, end)
            }
            b'-' | b'0'..=b'9' => cursor.number(),
            _ => Json::word(cursor),
        }
    }

    /// Parses `null`, `true`, `false`, or a number that is not a small integer.
    fn word(cursor: &mut Cursor<'_, Json>) -> Result<(), ParseError> {
        let start = cursor.at;
        let end = cursor.word_end(start)?;
        let word = &cursor.text[start..end];
        let is_number = word.iter().any(u8::is_ascii_digit)
            && word.iter().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte));
        cursor.at = end;
        match word {
            b"null" => cursor.scalar(Atom::NIL),
            b"true" | b"false" => cursor.symbol(word)?,
            _ if is_number => cursor.symbol(word)?,
            _ => {
                let found = lossy(if word.is_empty() { &cursor.text[start..=start] } else { word });
                return invalid(format!("expected a value, found {found:?}"));
            }
        }
        Ok(())
    }
}

fn skip_blank(text: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\n' | b'\t' | b'\r') = text.get(at) {
        at += 1;
    }
    at
}

impl Cursor<'_, Json> {
    fn skip_json_whitespace(&mut self) {
        self.at = skip_blank(self.text, self.at);
    }

    fn expect(&mut self, byte: u8) -> Result<(), ParseError> {
        if self.peek()? != byte {
            let found = lossy(&self.text[self.at..=self.at]);
            return invalid(format!("expected {:?}, found {found:?}", char::from(byte)));
        }
        self.at += 1;
        Ok(())
    }

    fn expect_string(&mut self) -> Result<(usize, usize), ParseError> {
        if self.peek()? != b'"' {
            let found = lossy(&self.text[self.at..=self.at]);
            return invalid(format!("expected a string, found {found:?}"));
        }
        self.string()
    }

    /// Consumes the colon between a name and its value, with any surrounding whitespace.
    fn colon(&mut self) -> Result<(), ParseError> {
        self.skip_json_whitespace();
        self.expect(b':')?;
        self.skip_json_whitespace();
        Ok(())
    }

    /// Appends the string whose content is `text[start..end]`, as a keyword if it starts with a
    /// colon.
    fn quoted(&mut self, start: usize, end: usize) -> Result<(), ParseError> {
        let is_keyword = self.text[start] == b':' && end > start + 1;
        let range = if is_keyword { start..end } else { start - 1..end + 1 };
        self.symbol(&self.text[range])
    }

    fn items(&mut self, kind: Collection, close: u8, depth: u32) -> Result<(), ParseError> {
        self.collection(kind, depth, |cursor| {
            cursor.skip_json_whitespace();
            if cursor.peek()? == close {
                return Ok(());
            }
            loop {
                cursor.skip_json_whitespace();
                if kind == Collection::Map {
                    cursor.object_key()?;
                    Json::value(cursor, depth + 1)?;
                } else if !cursor.numbers() {
                    Json::value(cursor, depth + 1)?;
                }
                cursor.skip_json_whitespace();
                if cursor.peek()? == close {
                    return Ok(());
                }
                cursor.expect(b',')?;
            }
        })
    }

    /// Parses an object key and its colon. JSON keys must be strings, so a numeric key is read as
    /// an integer: `{"0": 10}` equals the EDN map `{0 10}`.
    fn object_key(&mut self) -> Result<(), ParseError> {
        let (start, end) = self.expect_string()?;
        let text = std::str::from_utf8(&self.text[start..end]).ok();
        let number = text.and_then(|text| text.parse().ok()).and_then(Atom::integer);
        match number {
            Some(number) => self.scalar(number),
            None => self.quoted(start, end)?,
        }
        self.colon()
    }
}
