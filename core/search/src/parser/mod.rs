//! PostgreSQL's default text search parser, which splits a document into typed tokens (manual,
//! "Parsers").
//!
//! The tokens cover the whole text. A URL and a hyphenated word are each followed by their parts:
//!
//! ```text
//!   up-to-date   asciihword up-to-date, hword_asciipart up, blank -, hword_asciipart to, ...
//! ```
//!
//! Where several kinds of token could start, the `recognize` module tries them in a fixed order.

mod markup;
mod recognize;
mod token_kind;

use std::cell::Cell;

use crate::characters::{is_letter_or_digit, is_letter_or_mark};
use crate::error::{Budget, Result};
use recognize::{Recognizer, Span};
pub use token_kind::TokenKind;

/// The cost of examining one character.
const STEPS_PER_CHARACTER: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
}

/// An iterator over the tokens of a document. It fails if the budget is exhausted.
pub struct Parser<'a> {
    recognizer: Recognizer<'a>,
    budget: &'a dyn Budget,
    /// The byte offset of the next token.
    at: usize,
    /// The parts of the last URL that are yet to be returned, last first.
    url_parts: Vec<Token<'a>>,
    /// Whether the parts of a hyphenated word are being returned.
    is_in_compound: bool,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str, budget: &'a dyn Budget) -> Parser<'a> {
        let recognizer = Recognizer {
            text,
            examined: Cell::new(0),
            is_in_script: Cell::new(false),
            is_c_locale: false,
        };
        Parser { recognizer, budget, at: 0, url_parts: Vec::new(), is_in_compound: false }
    }

    /// Returns this parser for the locale `C` if `is_c_locale` is set.
    #[must_use]
    pub fn with_c_locale(mut self, is_c_locale: bool) -> Parser<'a> {
        self.recognizer.is_c_locale = is_c_locale;
        self
    }

    /// Recognizes the next part of a hyphenated word, or the hyphen before one.
    fn compound_part(&self) -> Option<Span> {
        let (recognizer, at) = (&self.recognizer, self.at);
        if recognizer.is(at, '-') {
            let continues =
                recognizer.holds(at + 1, |c| is_letter_or_digit(c) || is_letter_or_mark(c));
            return continues.then_some(Span { kind: TokenKind::Blank, end: at + 1 });
        }
        let end = recognizer.part_end(at).filter(|_| recognizer.holds(at, is_letter_or_digit))?;
        let kinds = [TokenKind::AsciiPart, TokenKind::Part, TokenKind::NumberPart];
        Some(Span { kind: recognizer.word_kind(at..end, kinds), end })
    }

    fn next_token(&mut self) -> Token<'a> {
        let (text, start) = (self.recognizer.text, self.at);
        let part = self.is_in_compound.then(|| self.compound_part()).flatten();
        let Span { kind, end } = part.unwrap_or_else(|| self.recognizer.token(start));
        self.is_in_compound = part.is_some() || kind.is_compound();
        if !kind.is_compound() {
            self.at = end;
        }
        let token = Token { kind, text: &text[start..end] };
        if kind == TokenKind::Url {
            let (host, path) = token.text.split_at(token.text.find('/').unwrap_or(0));
            self.url_parts = vec![
                Token { kind: TokenKind::UrlPath, text: path },
                Token { kind: TokenKind::Host, text: host },
            ];
        }
        assert!(end > start, "a token is empty");
        token
    }
}

impl<'a> Iterator for Parser<'a> {
    type Item = Result<Token<'a>>;

    fn next(&mut self) -> Option<Result<Token<'a>>> {
        let is_at_end = self.at == self.recognizer.text.len();
        let token = self.url_parts.pop().or_else(|| (!is_at_end).then(|| self.next_token()))?;
        // Failed attempts can examine the same characters again for each token.
        let steps = STEPS_PER_CHARACTER * self.recognizer.examined.take();
        Some(self.budget.charge(steps).map(|()| token))
    }
}
