//! Parsing of subscripted assignment targets such as `UPDATE t SET a[2] = 7`, which sqlparser does
//! not support.
//!
//! The source text of the subscripts is encoded as an extra name part with a `$` prefix, which no
//! unquoted identifier can have:
//!
//! ```text
//!   SET a[2] = 7, b [1:2][3] = c        SET a."$[2]" = 7, b."$[1:2][3]" = c
//! ```
//!
//! [Lowering](crate::lower) parses that text again.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::keyword_of;
use crate::lexer::is_word;
use crate::sentinels::sentinel;
use crate::span::Source;

const SENTINEL_PREFIX: char = '$';

/// Rewrites each subscripted target in a `SET` clause or in the column list of an `INSERT` to a
/// qualified name: `a[2] = 7` becomes `a."$[2]" = 7`.
pub fn encode_targets(tokens: Vec<TokenWithSpan>, source: &Source<'_>) -> Vec<TokenWithSpan> {
    let has = |wanted: &dyn Fn(&TokenWithSpan) -> bool| tokens.iter().any(wanted);
    if !has(&|token| token.token == Token::LBracket)
        || !has(&|token| is_word(token, "SET") || is_word(token, "INSERT"))
    {
        return tokens;
    }
    let mut result = Vec::with_capacity(tokens.len());
    // The current bracket depth, and the depth at which each open list of targets began.
    let (mut depth, mut clauses) = (0usize, Vec::new());
    let (mut begins_target, mut awaits_columns) = (false, false);
    let mut index = 0;
    while let Some(token) = tokens.get(index) {
        index += 1;
        result.push(token.clone());
        if matches!(token.token, Token::Whitespace(_)) {
            continue;
        }
        let is_target = std::mem::take(&mut begins_target);
        match &token.token {
            Token::LParen | Token::LBracket => {
                depth += 1;
                if std::mem::take(&mut awaits_columns) && !begins_query(&tokens[index..]) {
                    clauses.push(depth);
                    begins_target = true;
                }
            }
            Token::RParen | Token::RBracket => {
                depth = depth.saturating_sub(1);
                clauses.retain(|clause| *clause <= depth);
            }
            Token::Comma => begins_target = clauses.last() == Some(&depth),
            Token::Word(_) if is_target => {
                if let Some(end) = end_of_subscripts(&tokens, index) {
                    let first = tokens[index..end].iter().find(|t| t.token == Token::LBracket);
                    let (Some(first), last) = (first, &tokens[end - 1]) else { continue };
                    let span = Span { start: first.span.start, end: last.span.end };
                    let value = format!("{SENTINEL_PREFIX}{}", source.token_text(span));
                    for token in [Token::Period, sentinel(&value)] {
                        result.push(TokenWithSpan { token, span });
                    }
                    index = end;
                }
            }
            other => match keyword_of(other) {
                Keyword::INTO => {
                    let mut earlier = tokens[..index - 1].iter().rev();
                    let previous =
                        earlier.find(|token| !matches!(token.token, Token::Whitespace(_)));
                    awaits_columns = previous.is_some_and(|token| is_word(token, "INSERT"));
                }
                Keyword::DEFAULT | Keyword::SELECT | Keyword::VALUES | Keyword::WITH => {
                    awaits_columns = false;
                }
                Keyword::SET => {
                    clauses.push(depth);
                    begins_target = true;
                }
                // These keywords end the `SET` clause, so later commas do not start a new target.
                Keyword::WHERE | Keyword::RETURNING | Keyword::WHEN => {
                    clauses.retain(|clause| *clause != depth);
                }
                _ => {}
            },
        }
    }
    result
}

/// Returns whether `tokens`, which follow an opening parenthesis, begin with a query.
fn begins_query(tokens: &[TokenWithSpan]) -> bool {
    let first = tokens.iter().find(|token| !matches!(token.token, Token::Whitespace(_)));
    first.is_some_and(|first| {
        first.token == Token::LParen
            || matches!(keyword_of(&first.token), Keyword::SELECT | Keyword::VALUES | Keyword::WITH)
    })
}

/// Returns the token index after the subscripts that start at `from`, or `None` unless there are
/// subscripts followed by the end of a target.
fn end_of_subscripts(tokens: &[TokenWithSpan], from: usize) -> Option<usize> {
    let (mut depth, mut end) = (0usize, None);
    for (index, token) in tokens.iter().enumerate().skip(from) {
        match token.token {
            Token::Whitespace(_) => {}
            Token::LBracket => depth += 1,
            Token::RBracket => {
                depth = depth.checked_sub(1)?;
                end = Some(index + 1);
            }
            _ if depth > 0 => {}
            Token::Eq | Token::Comma | Token::RParen => return end,
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::{Stmt, parse};

    #[test]
    fn subscripts_of_assignment_targets_are_parsed() {
        for (text, expected) in [
            (
                "update t set a [b[1]] [2:] = c[3], d = e[1] = f, g[1]=2 where h[1] = 2 returning i, j[1] = 3",
                "UPDATE t SET a[b[1]][2:] = c[3], d = e[1] = f, g[1] = 2 WHERE h[1] = 2 RETURNING i, j[1] = 3",
            ),
            (
                "insert into t values (1) on conflict do update set a['x'] = (select b, c[1] = 2)",
                "INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET a['x'] = (SELECT b, c[1] = 2)",
            ),
        ] {
            let parsed = parse(text).unwrap();
            let Stmt::Sql(statement) = &parsed[0].stmt else { panic!("{text}") };
            assert_eq!(statement.to_string(), expected);
        }
    }
}
