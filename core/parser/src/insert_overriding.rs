//! Parsing of `INSERT … OVERRIDING {SYSTEM | USER} VALUE`, which sqlparser does not support.
//!
//! The clause is removed from the token stream, and [lowering](crate::lower) adds it to its
//! `INSERT`.

use basalt_ast::Overriding;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use crate::lexer::is_word;

/// Removes the `OVERRIDING` clauses from `tokens`. Returns the remaining tokens, and each clause
/// with the location of its `INSERT`.
pub fn extract(
    mut tokens: Vec<TokenWithSpan>,
) -> (Vec<TokenWithSpan>, Vec<(Location, Overriding)>) {
    let (mut found, mut begin) = (Vec::new(), 0);
    while begin < tokens.len() {
        if let Some((overriding, end)) = clause_at(&tokens, begin) {
            found.push((insert_before(&tokens[..begin]), overriding));
            tokens.drain(begin..=end);
        }
        begin += 1;
    }
    (tokens, found)
}

/// Returns the clause that starts at the token `begin`, if any, and the index of its last token.
fn clause_at(tokens: &[TokenWithSpan], begin: usize) -> Option<(Overriding, usize)> {
    if !is_word(&tokens[begin], "OVERRIDING") {
        return None;
    }
    let is_blank = |index: &usize| matches!(tokens[*index].token, Token::Whitespace(_));
    let mut next = (begin + 1..tokens.len()).filter(|index| !is_blank(index));
    let (kind, end) = (next.next()?, next.next()?);
    let overriding = match &tokens[kind] {
        token if is_word(token, "SYSTEM") => Overriding::System,
        token if is_word(token, "USER") => Overriding::User,
        _ => return None,
    };
    is_word(&tokens[end], "VALUE").then_some((overriding, end))
}

/// Returns the location of the last `INSERT` in `tokens` that starts a statement or an action of
/// `MERGE`, or an empty one if there is none.
pub fn insert_before(tokens: &[TokenWithSpan]) -> Location {
    let visible = tokens.iter().rev().filter(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut pairs = visible.clone().skip(1).zip(visible);
    let found = pairs.find_map(|(first, second)| match is_word(first, "INSERT") {
        true => is_word(second, "INTO").then_some(first),
        false => (is_word(first, "THEN") && is_word(second, "INSERT")).then_some(second),
    });
    found.map_or(Location::empty(), |insert| insert.span.start)
}
