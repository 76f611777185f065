//! Parsing of `LIKE name` elements in the column list of `CREATE TABLE`.
//!
//! sqlparser accepts `LIKE` only as the sole element, and without most options. The elements are
//! therefore removed from the token stream and parsed separately, each with its position among the
//! columns.

use std::ops::Range;

use basalt_base::SqlResult;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::error;
use crate::identifiers::{QualifiedName, next_name};
use crate::lexer::is_word;
use crate::span::Source;

/// A parsed `LIKE name [INCLUDING …] [EXCLUDING …]` element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LikeClause {
    pub name: QualifiedName,
    /// The number of column definitions that precede the element.
    pub position: usize,
    pub including: LikeOptions,
}

/// The properties that `LIKE` copies in addition to the column names and types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LikeOptions {
    /// Whether the comments on columns are copied.
    pub comments: bool,
    /// Whether `CHECK` constraints are copied.
    pub constraints: bool,
    pub defaults: bool,
    pub generated: bool,
    pub identity: bool,
    pub indexes: bool,
}

/// The `INCLUDING` and `EXCLUDING` options that are accepted but have no effect.
const WITHOUT_EFFECT: [&str; 3] = ["COMPRESSION", "STATISTICS", "STORAGE"];
/// The keywords that start a table constraint rather than a column definition.
const CONSTRAINTS: [&str; 6] = ["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN", "EXCLUDE"];

/// Removes the `LIKE` elements from the tokens of a `CREATE TABLE`, and returns the remaining
/// tokens and the parsed elements. Returns `42601` for a malformed element.
pub fn extract(
    tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<(Vec<TokenWithSpan>, Vec<LikeClause>)> {
    let Some(list) = elements(&tokens) else { return Ok((tokens, Vec::new())) };
    let mut depth = 0;
    let is_separator = |token: &TokenWithSpan| {
        depth += nesting(&token.token);
        depth == 0 && token.token == Token::Comma
    };
    let (mut likes, mut remaining, mut position) = (Vec::new(), Vec::new(), 0);
    for element in tokens[list.clone()].split(is_separator) {
        let visible = element.iter().filter(|token| !is_blank(token));
        let mut visible = visible.chain([&tokens[list.end]]).peekable();
        if visible.next_if(|first| is_word(first, "LIKE")).is_some() {
            likes.push(clause(&mut visible, position, source)?);
            continue;
        }
        let is_constraint =
            visible.peek().is_some_and(|first| CONSTRAINTS.iter().any(|word| is_word(first, word)));
        position += usize::from(!is_constraint);
        remaining.push(element);
    }
    if likes.is_empty() {
        return Ok((tokens, likes));
    }
    let remaining = remaining.join(&TokenWithSpan::wrap(Token::Comma));
    Ok(([&tokens[..list.start], &remaining, &tokens[list.end..]].concat(), likes))
}

/// Returns the token range of the element list of a `CREATE TABLE`, without its parentheses, or
/// `None` for any other statement.
fn elements(tokens: &[TokenWithSpan]) -> Option<Range<usize>> {
    let first = tokens.iter().find(|token| !is_blank(token))?;
    if !is_word(first, "CREATE") {
        return None;
    }
    let open = tokens.iter().position(|token| token.token == Token::LParen)?;
    let has = |word| tokens[..open].iter().any(|token| is_word(token, word));
    if !has("TABLE") || has("AS") {
        return None;
    }
    let mut depth = 0;
    let length = tokens[open..].iter().position(|token| {
        depth += nesting(&token.token);
        depth == 0
    })?;
    Some(open + 1..open + length)
}

fn nesting(token: &Token) -> i32 {
    match token {
        Token::LParen => 1,
        Token::RParen => -1,
        _ => 0,
    }
}

fn is_blank(token: &TokenWithSpan) -> bool {
    matches!(token.token, Token::Whitespace(_))
}

/// Parses the table name and options that follow `LIKE` in a `CREATE TABLE`. `tokens` must end with
/// one extra token after the element. `position` is the number of column definitions that precede
/// the element.
fn clause<'t>(
    tokens: &mut std::iter::Peekable<impl Iterator<Item = &'t TokenWithSpan>>,
    position: usize,
    source: &Source<'_>,
) -> SqlResult<LikeClause> {
    let name = next_name(tokens, source)?;
    let mut including = LikeOptions::default();
    while let (Some(token), Some(option)) = (tokens.next(), tokens.next()) {
        let value = is_word(token, "INCLUDING");
        if !value && !is_word(token, "EXCLUDING") {
            return Err(error::unexpected(source, token));
        }
        let all = is_word(option, "ALL");
        let fields = [
            ("COMMENTS", &mut including.comments),
            ("CONSTRAINTS", &mut including.constraints),
            ("DEFAULTS", &mut including.defaults),
            ("GENERATED", &mut including.generated),
            ("IDENTITY", &mut including.identity),
            ("INDEXES", &mut including.indexes),
        ];
        let mut is_known = all || WITHOUT_EFFECT.iter().any(|word| is_word(option, word));
        for (word, field) in fields {
            if all || is_word(option, word) {
                *field = value;
                is_known = true;
            }
        }
        if !is_known {
            return Err(error::unexpected(source, option));
        }
    }
    Ok(LikeClause { name, position, including })
}
