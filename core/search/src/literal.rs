//! The lexical syntax that the text forms of `tsvector` and `tsquery` share.

use basalt_fiber::preemption::{Charging, charge, retain};

use crate::characters::is_space;
use crate::error::{Error, Result};

/// A cursor over the text form of a value.
pub struct Scanner<'a> {
    type_name: &'static str,
    pub text: &'a str,
    pub rest: &'a str,
}

impl<'a> Scanner<'a> {
    pub fn new(type_name: &'static str, text: &'a str) -> Scanner<'a> {
        Scanner { type_name, text, rest: text }
    }

    pub fn syntax_error(&self) -> Error {
        Error::syntax(format!("syntax error in {}: \"{}\"", self.type_name, self.text))
    }

    pub fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    pub fn advance(&mut self) -> Option<char> {
        // Each character may become part of a short lexeme, which has its own allocation.
        retain(8);
        charge(8);
        let c = self.peek()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    /// Consumes the next character if it is `c`, and returns whether it was.
    pub fn accept(&mut self, c: char) -> bool {
        self.peek() == Some(c) && self.advance().is_some()
    }

    pub fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) =
            self.rest.split_at(self.rest.find(|c| !is_wanted(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }

    pub fn skip_spaces(&mut self) {
        self.take_while(is_space);
    }

    /// Reads a lexeme, which is not empty. Unless it is quoted, it ends before white space, a colon
    /// or a character for which `is_delimiter` holds.
    pub fn lexeme(&mut self, is_delimiter: fn(char) -> bool) -> Result<String> {
        let (is_quoted, mut lexeme) = (self.accept('\''), String::new());
        while let Some(c) = self.peek() {
            let is_end = is_space(c) || is_delimiter(c) || c == ':' && !lexeme.is_empty();
            if is_end && !is_quoted {
                break;
            }
            self.advance();
            match c {
                '\\' => lexeme.push(self.escaped()?),
                '\'' if is_quoted && !self.accept('\'') => return self.nonempty(lexeme),
                c => lexeme.push(c),
            }
        }
        if is_quoted { Err(self.syntax_error()) } else { self.nonempty(lexeme) }
    }

    fn escaped(&mut self) -> Result<char> {
        let text = self.text;
        self.advance()
            .ok_or_else(|| Error::syntax(format!("there is no escaped character: \"{text}\"")))
    }

    fn nonempty(&self, lexeme: String) -> Result<String> {
        if lexeme.is_empty() { Err(self.syntax_error()) } else { Ok(lexeme) }
    }
}

/// Appends `lexeme` in quotes.
pub fn write_lexeme(lexeme: &str, out: &mut String) {
    out.push('\'');
    for c in lexeme.chars().charging(10) {
        out.extend(std::iter::repeat_n(c, if matches!(c, '\'' | '\\') { 2 } else { 1 }));
    }
    out.push('\'');
}
