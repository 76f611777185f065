//! Parses an event in EDN, where it is a map with keyword keys. Only the subset of EDN that
//! histories use is supported. Tags are dropped, and scalars other than integers and nil are
//! interned as text.

use super::event_parser::{Cursor, Syntax, value_end};
use super::lexer::Delimiters;
use super::{Atom, Collection, DEPTH_MAX, Event, ParseError, TOO_DEEP, invalid, lossy};

pub(super) enum Edn {}

impl Syntax for Edn {
    const DELIMITERS: &'static Delimiters = &Delimiters::new(b" \n,\t\r[](){}\";");
    const LIST_OPEN: &'static [u8] = b"[(";
    const LIST_CLOSE: &'static [u8] = b"])";
    const SEPARATOR: u8 = b' ';
    const NAME_BEGIN: u8 = b':';

    /// Returns the first offset at or after `at` that is not whitespace, a comma, a comment or a
    /// value discarded with `#_`. Discards can nest, so they count toward the limit on the nesting
    /// `depth`.
    #[inline]
    fn skip_whitespace(text: &[u8], mut at: usize, depth: u32) -> Result<usize, ParseError> {
        while let Some(b' ' | b'\n' | b',') = text.get(at) {
            at += 1;
        }
        match text.get(at) {
            Some(b'\t' | b'\r' | b';' | b'#') => skip_whitespace_slow(text, at, depth),
            _ => Ok(at),
        }
    }

    fn event(cursor: &mut Cursor<'_, Edn>, event: &mut Event) -> Result<(), ParseError> {
        cursor.skip_tag(0)?;
        if cursor.peek()? != b'{' {
            let rest = &cursor.text[cursor.at..];
            let word = rest.split(|b| b.is_ascii_whitespace()).next().unwrap_or(rest);
            return invalid(format!("expected an operation {{…}}, found {:?}", lossy(word)));
        }
        cursor.at += 1;
        loop {
            cursor.skip_edn_whitespace(0)?;
            match cursor.peek()? {
                b'}' => {
                    cursor.at += 1;
                    return Ok(());
                }
                b':' => {
                    let name = Edn::name(cursor)?;
                    cursor.skip_edn_whitespace(0)?;
                    cursor.field(name, event)?;
                }
                _ => return invalid("the keys of an operation must be keywords"),
            }
        }
    }

    /// Parses a keyword and returns it without the colon.
    fn name<'a>(cursor: &mut Cursor<'a, Edn>) -> Result<&'a [u8], ParseError> {
        if cursor.peek()? != b':' {
            return invalid("expected a keyword");
        }
        let start = cursor.at + 1;
        cursor.at = cursor.word_end(start)?;
        Ok(&cursor.text[start..cursor.at])
    }

    fn value(cursor: &mut Cursor<'_, Edn>, depth: u32) -> Result<(), ParseError> {
        cursor.skip_edn_whitespace(depth)?;
        if cursor.peek()? == b'#' {
            cursor.skip_tag(depth)?;
        }
        cursor.untagged(depth)
    }

    fn word(cursor: &mut Cursor<'_, Edn>) -> Result<(), ParseError> {
        let start = cursor.at;
        let mut end = cursor.word_end(start)?;
        // In a character literal such as `\]`, the byte after the backslash may be a delimiter.
        if cursor.text[start] == b'\\' && end == start + 1 {
            end = cursor.word_end(start + 2)?;
        }
        if end == start {
            return invalid(format!("unexpected {:?}", lossy(&cursor.text[start..start + 1])));
        }
        cursor.at = end;
        match &cursor.text[start..end] {
            b"nil" => cursor.scalar(Atom::NIL),
            text => cursor.symbol(text)?,
        }
        Ok(())
    }
}

fn skip_whitespace_slow(text: &[u8], mut at: usize, depth: u32) -> Result<usize, ParseError> {
    loop {
        match text.get(at) {
            Some(b' ' | b'\n' | b',' | b'\t' | b'\r') => at += 1,
            Some(b';') => {
                let length = text[at..].iter().position(|&byte| byte == b'\n');
                at += length.ok_or(ParseError::Incomplete)?;
            }
            Some(b'#') if text.get(at + 1) == Some(&b'_') => {
                if depth == DEPTH_MAX {
                    return invalid(TOO_DEEP);
                }
                at = value_end::<Edn>(text, at + 2, depth + 1)?;
            }
            _ => return Ok(at),
        }
    }
}

impl Cursor<'_, Edn> {
    fn skip_edn_whitespace(&mut self, depth: u32) -> Result<(), ParseError> {
        self.at = Edn::skip_whitespace(self.text, self.at, depth)?;
        Ok(())
    }

    #[inline(always)]
    fn untagged(&mut self, depth: u32) -> Result<(), ParseError> {
        match self.peek()? {
            b'[' => self.items(Collection::Vector, b']', depth),
            b':' => Edn::word(self),
            b'-' | b'0'..=b'9' => self.number(),
            b'(' => self.items(Collection::Vector, b')', depth),
            b'{' => self.items(Collection::Map, b'}', depth),
            b'#' => {
                self.at += 1;
                self.items(Collection::Set, b'}', depth)
            }
            b'"' => {
                let (start, end) = self.string()?;
                self.symbol(&self.text[start - 1..end + 1])
            }
            _ => Edn::word(self),
        }
    }

    /// Skips EDN tags such as `#some.Tag`, leaving the cursor at the tagged value. `#{` opens a set
    /// and is not skipped. `depth` is the current nesting depth.
    fn skip_tag(&mut self, depth: u32) -> Result<(), ParseError> {
        while self.peek()? == b'#' {
            match self.text.get(self.at + 1) {
                None => return Err(ParseError::Incomplete),
                Some(b'{') => return Ok(()),
                Some(b'"') => self.at += 1,
                Some(_) => {
                    self.at = self.word_end(self.at + 1)?;
                    self.skip_edn_whitespace(depth)?;
                }
            }
        }
        Ok(())
    }

    fn items(&mut self, kind: Collection, close: u8, depth: u32) -> Result<(), ParseError> {
        self.collection(kind, depth, |cursor| {
            loop {
                cursor.numbers();
                cursor.skip_edn_whitespace(depth + 1)?;
                match cursor.peek()? {
                    byte if byte == close => return Ok(()),
                    b']' | b')' | b'}' => return invalid("brackets do not match"),
                    b'#' => Edn::value(cursor, depth + 1)?,
                    _ => cursor.untagged(depth + 1)?,
                }
            }
        })
    }
}
