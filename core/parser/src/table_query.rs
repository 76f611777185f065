//! Rewrites `TABLE t` to the equivalent `SELECT * FROM t`, because sqlparser supports it only in
//! some positions.
//!
//! ```text
//! (TABLE t) UNION ALL TABLE u     (SELECT * FROM t) UNION ALL SELECT * FROM u
//! ```
//!
//! Unlike a `FROM` clause, the table name can be followed only by a set operation, `ORDER BY`, a
//! row limit or a locking clause.

use basalt_base::SqlResult;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::{error, keyword_of};
use crate::span::Source;

/// Replaces each `TABLE` keyword that begins a query with `SELECT * FROM`. Returns `42601` if an
/// invalid token follows the table name.
pub fn expand(tokens: Vec<TokenWithSpan>, source: &Source<'_>) -> SqlResult<Vec<TokenWithSpan>> {
    if !tokens.iter().any(|token| keyword_of(&token.token) == Keyword::TABLE) {
        return Ok(tokens);
    }
    let indexes = match find_table_queries(&tokens) {
        Ok(indexes) => indexes,
        Err(unexpected) => return Err(error::unexpected(source, &tokens[unexpected])),
    };
    let mut indexes = indexes.into_iter().peekable();
    let mut result = Vec::with_capacity(tokens.len() + 2 * indexes.len());
    for (index, token) in tokens.into_iter().enumerate() {
        if indexes.next_if_eq(&index).is_none() {
            result.push(token);
            continue;
        }
        let words = [Token::make_keyword("SELECT"), Token::Mul, Token::make_keyword("FROM")];
        result.extend(words.map(|word| TokenWithSpan { token: word, span: token.span }));
    }
    Ok(result)
}

/// Returns the token indexes at which `TABLE name` begins a query: at the start of the statement,
/// or after a parenthesis, a set operator, `AS` or the other clauses that precede a query. On
/// failure, returns the index of an invalid token after the name.
fn find_table_queries(tokens: &[TokenWithSpan]) -> Result<Vec<usize>, usize> {
    let is_blank = |index: &usize| matches!(tokens[*index].token, Token::Whitespace(_));
    let visible: Vec<usize> = (0..tokens.len()).filter(|index| !is_blank(index)).collect();
    let token = |nth: usize| visible.get(nth).map(|index| &tokens[*index].token);
    let mut indexes = Vec::new();
    let (mut may_begin, mut has_with, mut previous) = (true, false, Keyword::NoKeyword);
    let first = token(query_start(&token)).map_or(Keyword::NoKeyword, keyword_of);
    // Whether the keyword can have no other meaning in the rest of the statement, except as a
    // column label.
    let mut has_only_queries = first == Keyword::DECLARE;
    // In these statements, only the first `AS` can introduce the query.
    let mut awaits_query = matches!(first, Keyword::CREATE | Keyword::PREPARE);
    for nth in query_start(&token)..visible.len() {
        let keyword = token(nth).map_or(Keyword::NoKeyword, keyword_of);
        if may_begin && keyword == Keyword::TABLE && token(nth + 1).is_some_and(is_name) {
            let end = end_of_name(nth + 1, &token);
            if !token(end).is_none_or(may_follow) {
                return Err(visible[end]);
            }
            indexes.push(visible[nth]);
        }
        has_with |= keyword == Keyword::WITH;
        has_only_queries |= matches!(
            (previous, keyword),
            (Keyword::INSERT, Keyword::INTO)
                | (Keyword::WITH, Keyword::RECURSIVE)
                | (Keyword::BEGIN, Keyword::ATOMIC)
        );
        may_begin = match keyword {
            Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT => true,
            Keyword::ALL | Keyword::DISTINCT => may_begin,
            Keyword::AS => std::mem::take(&mut awaits_query),
            Keyword::CREATE | Keyword::INTO => false,
            Keyword::TEMP | Keyword::TEMPORARY | Keyword::UNLOGGED => false,
            _ if has_only_queries => token(nth) != Some(&Token::Period),
            // A closing parenthesis can end the last query of `WITH`.
            _ if token(nth) == Some(&Token::RParen) => has_with,
            _ => token(nth) == Some(&Token::LParen),
        };
        previous = keyword;
    }
    Ok(indexes)
}

/// Returns whether `token` can begin a table name, as opposed to the clause after a column label.
fn is_name(token: &Token) -> bool {
    let is_clause = matches!(
        keyword_of(token),
        Keyword::INTO | Keyword::FROM | Keyword::WHERE | Keyword::GROUP | Keyword::HAVING
    );
    matches!(token, Token::Word(_)) && !is_clause && !may_follow(token)
}

/// Returns the index of the first token after a leading `EXPLAIN` and its options, or 0 if there is
/// no `EXPLAIN`. `token` looks up the statement's tokens by index.
fn query_start<'a>(token: &impl Fn(usize) -> Option<&'a Token>) -> usize {
    let keyword = |nth| token(nth).map_or(Keyword::NoKeyword, keyword_of);
    if keyword(0) != Keyword::EXPLAIN {
        return 0;
    }
    let is_option = |nth: &usize| match token(1) {
        Some(Token::LParen) => token(nth - 1) != Some(&Token::RParen) && token(*nth).is_some(),
        _ => matches!(keyword(*nth), Keyword::ANALYZE | Keyword::VERBOSE),
    };
    1 + (1..).take_while(is_option).count()
}

/// Returns the token index after the `[ONLY] name [*]` that starts at index `begin`. `token` looks
/// up the statement's tokens by index.
fn end_of_name<'a>(begin: usize, token: &impl Fn(usize) -> Option<&'a Token>) -> usize {
    let is_only = token(begin).is_some_and(|token| keyword_of(token) == Keyword::ONLY);
    let mut end = begin + 1;
    if is_only && matches!(token(end), Some(Token::Word(_))) {
        end += 1;
    }
    while token(end) == Some(&Token::Period) {
        end += 2;
    }
    if token(end) == Some(&Token::Mul) { end + 1 } else { end }
}

/// Returns whether `token` may follow `TABLE t`.
fn may_follow(token: &Token) -> bool {
    matches!(token, Token::RParen | Token::SemiColon)
        || matches!(
            keyword_of(token),
            Keyword::UNION
                | Keyword::EXCEPT
                | Keyword::INTERSECT
                | Keyword::ORDER
                | Keyword::LIMIT
                | Keyword::OFFSET
                | Keyword::FETCH
                | Keyword::FOR
                | Keyword::ON
                | Keyword::RETURNING
                | Keyword::WITH
        )
}
