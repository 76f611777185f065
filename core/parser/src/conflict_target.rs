//! Parsing of `ON CONFLICT` targets with expressions or a predicate, such as
//! `ON CONFLICT (lower(email)) WHERE closed IS NULL`.
//!
//! sqlparser accepts only a column list. Any other target is removed from the token stream, and
//! parsed separately. [Lowering](crate::lower) adds it to its `INSERT`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::index_options::{TreeClass, TreeMethod};
use sqlparser::ast::Expr;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::bounded_parser;
use crate::identifiers::fold;
use crate::insert_overriding::insert_before;
use crate::lexer::is_word;
use crate::span::Source;
use crate::token_cursor::Cursor;

/// The key expressions and optional predicate from which `ON CONFLICT` infers its unique index.
pub struct ConflictInference {
    pub keys: Vec<Expr>,
    pub predicate: Option<Expr>,
}

/// A parsed target with the location of its `INSERT`.
type LocatedTarget = (Location, ConflictInference);

/// Removes the `ON CONFLICT` targets that are not plain column lists from `tokens`. Returns the
/// remaining tokens, and each parsed target with the location of its `INSERT`.
pub fn extract(
    mut tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<(Vec<TokenWithSpan>, Vec<LocatedTarget>)> {
    let (mut found, mut from) = (Vec::new(), 0);
    while let Some((keys, target)) = find_target(&tokens, from) {
        from = target.start;
        if let Some(inference) = parse_target(&tokens, keys, target.clone(), source)? {
            found.push((insert_before(&tokens[..from]), inference));
            tokens.drain(target);
        }
    }
    Ok((tokens, found))
}

/// Parses the tokens `target`, whose keys are the tokens `keys`. Returns `None` for a column list.
fn parse_target(
    tokens: &[TokenWithSpan],
    keys: Range<usize>,
    target: Range<usize>,
    source: &Source<'_>,
) -> SqlResult<Option<ConflictInference>> {
    let has_predicate = keys.end + 1 < target.end;
    let visible = tokens[keys.clone()].iter().filter(|t| !matches!(t.token, Token::Whitespace(_)));
    let is_column_list = visible.enumerate().all(|(at, token)| match at % 2 {
        0 => matches!(token.token, Token::Word(_)),
        _ => token.token == Token::Comma,
    });
    if !has_predicate && is_column_list {
        return Ok(None);
    }
    let mut classes = Vec::new();
    let keys = parse_all(&tokens[keys.clone()], source, |parser| {
        parser.parse_comma_separated(|parser| {
            let key = parser.parse_expr()?;
            if matches!(parser.peek_token_ref().token, Token::Word(_)) {
                let name = parser.parse_object_name(false)?;
                classes.extend(name.0.last().and_then(|part| part.as_ident()).map(fold));
            }
            Ok(key)
        })
    })?;
    // All operator classes of a type agree on equality, so a class selects no other conflicts.
    let is_unknown = |name: &&String| TreeClass::by_name(TreeMethod::Btree, name).is_none();
    if let Some(name) = classes.iter().find(is_unknown) {
        let message =
            format!("operator class \"{name}\" does not exist for access method \"btree\"");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    }
    let predicate = &tokens[target.clone()];
    let predicate = predicate.iter().position(|token| is_word(token, "WHERE"));
    let predicate = predicate.filter(|_| has_predicate).map(|index| {
        parse_all(&tokens[target.start + index + 1..target.end], source, |parser| {
            parser.parse_expr()
        })
    });
    Ok(Some(ConflictInference { keys, predicate: predicate.transpose()? }))
}

fn parse_all<T>(
    tokens: &[TokenWithSpan],
    source: &Source<'_>,
    parse: impl FnOnce(&mut Parser<'_>) -> Result<T, sqlparser::parser::ParserError>,
) -> SqlResult<T> {
    let mut cursor = Cursor::new(bounded_parser(tokens)?, tokens, source);
    let value = cursor.with_sqlparser(parse)?;
    if cursor.at_end() { Ok(value) } else { Err(cursor.unexpected()) }
}

/// Locates the first `ON CONFLICT` target after the token at `from`. Returns the token range of its
/// keys, without the parentheses, and the range of the whole target up to `DO`.
fn find_target(tokens: &[TokenWithSpan], from: usize) -> Option<(Range<usize>, Range<usize>)> {
    let visible = |from: usize| {
        (from..tokens.len()).find(|index| !matches!(tokens[*index].token, Token::Whitespace(_)))
    };
    let open = (from..tokens.len()).filter(|at| is_word(&tokens[*at], "ON")).find_map(|on| {
        let conflict = visible(on + 1).filter(|at| is_word(&tokens[*at], "CONFLICT"))?;
        visible(conflict + 1).filter(|at| tokens[*at].token == Token::LParen)
    })?;
    let (mut depth, mut close) = (0, None);
    for (index, token) in tokens.iter().enumerate().skip(open) {
        match token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        if depth == 0 && close.is_none() {
            close = Some(index);
        }
        if depth == 0 && is_word(token, "DO") {
            let close = close?;
            // Whitespace between the keys and `DO` is not a predicate.
            let next = visible(close + 1)?;
            let end = if next == index { close + 1 } else { index };
            return Some((open + 1..close, open..end));
        }
    }
    None
}
