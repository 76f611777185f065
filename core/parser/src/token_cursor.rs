//! A token cursor for Basalt's own grammar. It wraps sqlparser's parser, so both can consume the
//! same token stream.

use std::ops::Range;
use std::time::Duration;

use basalt_ast::{Expr, Ident, QualifiedName, Query, Span, TypeName};
use basalt_base::{SqlError, SqlResult};
use basalt_fiber::garbage::List;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::error;
use crate::lower::Lowering;
use crate::span::Source;
use crate::split::{Lexeme, lexeme};

/// A position in the token stream of a statement, with methods to peek at and consume tokens.
pub struct Cursor<'a> {
    parser: Parser<'a>,
    tokens: &'a [TokenWithSpan],
    source: &'a Source<'a>,
    /// The depth in the syntax tree at which the parsed nodes will be placed.
    pub depth: usize,
}

impl Drop for Cursor<'_> {
    /// Frees the parser's copy of the tokens in time slices.
    fn drop(&mut self) {
        let parser = std::mem::replace(&mut self.parser, Parser::new(&crate::DIALECT));
        drop(List::from(parser.into_tokens()));
    }
}

impl<'a> Cursor<'a> {
    pub fn new(
        parser: Parser<'a>,
        tokens: &'a [TokenWithSpan],
        source: &'a Source<'a>,
    ) -> Cursor<'a> {
        Cursor { parser, tokens, source, depth: 0 }
    }

    /// Returns the next token without consuming it, skipping whitespace and comments.
    pub fn peek(&self) -> &TokenWithSpan {
        self.parser.peek_token_ref()
    }

    /// Consumes the next token.
    pub fn advance(&mut self) {
        self.parser.advance_token();
    }

    pub fn at_end(&self) -> bool {
        self.peek().token == Token::EOF
    }

    /// Returns the byte offset of the next token in the text.
    pub fn offset(&self) -> usize {
        match self.peek().token {
            Token::EOF => self.source.text().len(),
            _ => self.source.byte(self.peek().span.start),
        }
    }

    /// Returns the byte range from `start` to the end of the last consumed token. Trailing comments
    /// are excluded, because a `--` comment would swallow any SQL that is appended to the text.
    pub fn range_from(&self, start: usize) -> Range<usize> {
        let text = self.source.part(start..self.offset());
        let (mut offset, mut length) = (0, 0);
        while let Some((kind, end)) = lexeme(text, offset) {
            if !matches!(kind, Lexeme::Blank) {
                length = end;
            }
            offset = end;
        }
        start..start + length
    }

    /// Returns the text from the byte offset `start` to the end of the last consumed token.
    pub fn text_from(&self, start: usize) -> &str {
        self.source.part(self.range_from(start))
    }

    /// Returns a syntax error at the next token.
    pub fn unexpected(&self) -> SqlError {
        error::unexpected(self.source, self.peek())
    }

    /// Returns a `0A000` error that names `statement` and the clause starting at the next keyword,
    /// or a syntax error if the next token is not a word.
    pub fn unsupported_clause(&self, statement: &str) -> SqlError {
        let Token::Word(word) = &self.peek().token else { return self.unexpected() };
        SqlError::unsupported(format_args!("{statement} … {}", word.value.to_ascii_uppercase()))
    }

    /// Runs a sqlparser function at the current position and converts its error to PostgreSQL's
    /// form.
    pub fn with_sqlparser<T>(
        &mut self,
        read: impl FnOnce(&mut Parser<'a>) -> Result<T, ParserError>,
    ) -> SqlResult<T> {
        match read(&mut self.parser) {
            Ok(value) => Ok(value),
            Err(e) => Err(error::from_parser(self.source, self.tokens, self.peek(), &e)),
        }
    }

    /// Returns whether the next tokens are the unquoted keywords `words`, ignoring case. Consumes
    /// nothing.
    pub fn peek_keywords(&self, words: &[&str]) -> bool {
        self.peek_keywords_at(0, words)
    }

    /// Returns whether the unquoted keywords `words` start `count` tokens ahead, ignoring case.
    /// Consumes nothing.
    pub fn peek_keywords_at(&self, count: usize, words: &[&str]) -> bool {
        words.iter().enumerate().all(|(n, word)| {
            matches!(&self.parser.peek_nth_token_ref(count + n).token, Token::Word(w)
                if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word))
        })
    }

    /// Returns the token `count` positions after the next one, without consuming anything.
    pub fn peek_token_at(&self, count: usize) -> &Token {
        &self.parser.peek_nth_token_ref(count).token
    }

    /// Returns the number of tokens in the dotted name that starts `count` tokens ahead, assuming
    /// that a name starts there.
    pub fn name_length(&self, count: usize) -> usize {
        let mut length = 1;
        while self.parser.peek_nth_token_ref(count + length).token == Token::Period {
            length += 2;
        }
        length
    }

    /// Consumes the keyword sequence `words` if it comes next, and returns whether it did.
    pub fn consume_keywords(&mut self, words: &[&str]) -> bool {
        if !self.peek_keywords(words) {
            return false;
        }
        for _ in words {
            self.parser.advance_token();
        }
        true
    }

    /// Consumes the keyword `word` if it comes next, and returns whether it did.
    pub fn consume_keyword(&mut self, word: &str) -> bool {
        self.consume_keywords(&[word])
    }

    pub fn expect_keyword(&mut self, word: &str) -> SqlResult<()> {
        if self.consume_keyword(word) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Consumes `token` if it comes next, and returns whether it did.
    pub fn consume_token(&mut self, token: &Token) -> bool {
        self.parser.consume_token(token)
    }

    pub fn expect_token(&mut self, token: &Token) -> SqlResult<()> {
        if self.consume_token(token) { Ok(()) } else { Err(self.unexpected()) }
    }

    pub fn ident(&mut self) -> SqlResult<Ident> {
        match &self.peek().token {
            Token::Word(word) => {
                let mut ident = word.to_ident(self.peek().span);
                self.parser.advance_token();
                self.lowering().ident(&mut ident)
            }
            _ => Err(self.unexpected()),
        }
    }

    /// Parses an identifier and returns it case-folded and truncated, as the catalog stores it.
    pub fn name(&mut self) -> SqlResult<String> {
        self.ident().map(|ident| ident.value)
    }

    /// Parses `name`, `schema.name` or `database.schema.name`.
    pub fn qualified_name(&mut self) -> SqlResult<QualifiedName> {
        let mut name = self.with_sqlparser(|parser| parser.parse_object_name(false))?;
        self.lowering().name(&mut name)
    }

    pub fn expr(&mut self) -> SqlResult<Expr> {
        let mut expr = self.with_sqlparser(Parser::parse_expr)?;
        self.lowering().expr(&mut expr)
    }

    pub fn query(&mut self) -> SqlResult<Box<Query>> {
        let mut query = self.with_sqlparser(Parser::parse_query)?;
        self.lowering().query(&mut query)
    }

    pub fn type_name(&mut self) -> SqlResult<TypeName> {
        let mut ty = self.with_sqlparser(Parser::parse_data_type)?;
        self.lowering().type_name(&mut ty)
    }

    /// Returns a converter for a tree that [`Cursor::with_sqlparser`] has returned.
    pub fn lowering(&self) -> Lowering<'a> {
        Lowering::at_depth(self.source, self.depth)
    }

    /// Runs `lower` on an element of a list that sqlparser has just parsed. If that fails before
    /// the end of the element, the remaining tokens give a more precise error than a misread
    /// clause.
    pub fn lower_element<T>(
        &self,
        lower: impl FnOnce(&mut Lowering<'a>) -> SqlResult<T>,
    ) -> SqlResult<T> {
        lower(&mut self.lowering()).map_err(|error| match self.peek().token {
            Token::Comma | Token::RParen | Token::SemiColon | Token::EOF => error,
            _ if self.peek_keywords(&["WAIT"]) || self.peek_keywords(&["OPTION"]) => error,
            _ => self.unexpected(),
        })
    }

    /// Returns the span of the next token.
    pub fn span(&self) -> Span {
        self.lowering().span(self.peek().span)
    }

    /// Parses a comma-separated list of one or more identifiers.
    pub fn names(&mut self) -> SqlResult<Vec<String>> {
        self.list(Cursor::name)
    }

    /// Parses a comma-separated list of one or more items.
    pub fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Cursor<'a>) -> SqlResult<T>,
    ) -> SqlResult<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.consume_token(&Token::Comma) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Parses a string literal, or returns a syntax error.
    pub fn string(&mut self) -> SqlResult<String> {
        match self.optional_string() {
            Some(text) => Ok(text),
            None => Err(self.unexpected()),
        }
    }

    /// Consumes and returns a string literal if one comes next.
    pub fn optional_string(&mut self) -> Option<String> {
        let text = match &self.peek().token {
            Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => text.clone(),
            Token::DollarQuotedString(text) => text.value.clone(),
            _ => return None,
        };
        self.parser.advance_token();
        Some(text)
    }

    /// Returns whether the next token is a number or a sign.
    pub fn peek_is_number(&self) -> bool {
        matches!(self.peek().token, Token::Number(..) | Token::Minus | Token::Plus)
    }

    /// Consumes an unsigned number if one comes next, and returns its text.
    pub fn optional_number(&mut self) -> Option<String> {
        let Token::Number(digits, _) = &self.peek().token else { return None };
        let digits = digits.clone();
        self.parser.advance_token();
        Some(digits)
    }

    /// Parses a possibly fractional number of seconds as a duration.
    pub fn seconds(&mut self) -> SqlResult<Duration> {
        let Token::Number(digits, _) = &self.peek().token else { return Err(self.unexpected()) };
        let seconds = digits.parse().ok().filter(|seconds| *seconds <= f64::from(u32::MAX));
        let Some(seconds) = seconds.and_then(|s| Duration::try_from_secs_f64(s).ok()) else {
            return Err(self.unexpected());
        };
        self.parser.advance_token();
        Ok(seconds)
    }

    /// Consumes all tokens up to the next semicolon or the end of the input.
    pub fn skip_statement(&mut self) {
        while !self.at_end() && self.peek().token != Token::SemiColon {
            self.parser.advance_token();
        }
    }

    /// Consumes a version such as `1.2.0` or `1.2.0-rc.1`, which consists of several tokens.
    pub fn version(&mut self) -> SqlResult<String> {
        let start = self.offset();
        let rest = &self.source.text()[start..];
        let is_part = |c: &char| c.is_ascii_alphanumeric() || ".-+".contains(*c);
        let version: String = rest.chars().take_while(is_part).collect();
        let release = version.split(['-', '+']).next().unwrap_or_default();
        let is_number = |part: &str| part.parse::<u32>().is_ok();
        if release.split('.').count() != 3 || !release.split('.').all(is_number) {
            return Err(self.unexpected().with_hint("A version has three numbers, such as 0.1.0."));
        }
        while !self.at_end() && self.offset() < start + version.len() {
            self.parser.advance_token();
        }
        Ok(version)
    }
}
