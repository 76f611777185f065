//! The parser's token stream, and its syntax errors.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;
use basalt_parser::plpgsql_lexer::{self, Token, TokenKind};

use super::Parser;

impl<'a> Parser<'a> {
    /// Returns the token at position `at`, or `End` if that is past the last one.
    pub(super) fn token(&self, at: usize) -> &Token {
        charge(4);
        &self.tokens[at.min(self.tokens.len() - 1)]
    }

    pub(super) fn peek(&self) -> &Token {
        self.token(self.at)
    }

    /// Returns the text of the tokens at the positions `tokens`, and of everything between them.
    pub(super) fn source(&self, tokens: Range<usize>) -> &'a str {
        match tokens.is_empty() {
            true => "",
            false => {
                &self.text
                    [self.token(tokens.start).range.start..self.token(tokens.end - 1).range.end]
            }
        }
    }

    /// Returns whether the token at position `at` is the keyword or symbol `text`.
    pub(super) fn is_at(&self, at: usize, text: &str) -> bool {
        let token = self.token(at);
        match &token.kind {
            TokenKind::Word(word) => word == text,
            TokenKind::Symbol => &self.text[token.range.clone()] == text,
            _ => false,
        }
    }

    pub(super) fn is(&self, text: &str) -> bool {
        self.is_at(self.at, text)
    }

    /// Returns the one of `texts` that the next token is, if any.
    pub(super) fn which(&self, texts: &[&'static str]) -> Option<&'static str> {
        texts.iter().copied().find(|text| self.is(text))
    }

    pub(super) fn consume(&mut self, text: &str) -> bool {
        let is_next = self.is(text);
        self.at += usize::from(is_next);
        is_next
    }

    pub(super) fn consume_one_of(&mut self, texts: &[&'static str]) -> Option<&'static str> {
        self.which(texts).inspect(|_| self.at += 1)
    }

    pub(super) fn expect(&mut self, text: &str) -> SqlResult<()> {
        if self.consume(text) { Ok(()) } else { Err(self.unexpected()) }
    }

    pub(super) fn expect_one_of(&mut self, texts: &[&'static str]) -> SqlResult<&'static str> {
        self.consume_one_of(texts).ok_or_else(|| self.unexpected())
    }

    pub(super) fn name(&mut self) -> SqlResult<String> {
        let name = self.peek().name().ok_or_else(|| self.unexpected())?.to_owned();
        self.at += 1;
        Ok(name)
    }

    /// Parses a string literal, which may continue on further lines.
    pub(super) fn string(&mut self) -> SqlResult<String> {
        let first = self.at;
        while self.peek().kind == TokenKind::String {
            self.at += 1;
        }
        if self.at == first {
            return Err(self.unexpected());
        }
        let text = self.source(first..self.at);
        basalt_parser::parse_string(text).map_err(|error| self.positioned(error, first))
    }

    /// Skips to the first of `ends` that is outside parentheses and brackets, and returns the
    /// positions of the skipped tokens.
    ///
    /// # Errors
    /// `42601` if the statement ends first.
    pub(super) fn skip_until(&mut self, ends: &[&'static str]) -> SqlResult<Range<usize>> {
        let (first, mut depth) = (self.at, 0_usize);
        while depth > 0 || self.which(ends).is_none() {
            let is_over = self.is(";") || self.peek().kind == TokenKind::End;
            let closes = self.is(")") || self.is("]");
            if is_over && depth > 0 || closes && depth == 0 {
                return Err(self.error_near("mismatched parentheses"));
            }
            if is_over {
                let message =
                    format!("missing \"{}\" at end of SQL expression", ends[0].to_uppercase());
                return Err(self.error_at(SqlState::SyntaxError, message, self.at));
            }
            depth = depth + usize::from(self.is("(") || self.is("[")) - usize::from(closes);
            self.at += 1;
        }
        Ok(first..self.at)
    }

    pub(super) fn unexpected(&self) -> SqlError {
        self.error_near("syntax error")
    }

    /// Returns a syntax error that quotes the next token.
    pub(super) fn error_near(&self, problem: &str) -> SqlError {
        let message = match self.peek().kind {
            TokenKind::End => format!("{problem} at end of input"),
            _ => format!("{problem} at or near \"{}\"", self.source(self.at..self.at + 1)),
        };
        self.error_at(SqlState::SyntaxError, message, self.at)
    }

    /// Returns an error about the token at position `at`.
    pub(super) fn error_at(
        &self,
        state: SqlState,
        message: impl Into<String>,
        at: usize,
    ) -> SqlError {
        self.positioned(SqlError::new(state, message), at)
    }

    pub(super) fn positioned(&self, error: SqlError, at: usize) -> SqlError {
        error.at(plpgsql_lexer::position(self.text, self.token(at).range.start))
    }
}
