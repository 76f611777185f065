//! Locates parts of a statement's text, so that a `NATURAL JOIN` can be rewritten with `USING` and
//! an alias can be added. The syntax tree has neither the positions of keywords nor the end of an
//! item of `FROM` or of a select list.

use std::ops::Range;

use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::lexer::{self, is_word};
use crate::span::Source;

/// The keywords that can follow the right operand of a join.
#[rustfmt::skip]
const FOLLOWING_KEYWORDS: [&str; 22] = [
    "cross", "except", "fetch", "for", "full", "group", "having", "inner", "intersect", "join",
    "left", "limit", "natural", "offset", "on", "order", "returning", "right", "union", "using",
    "where", "window",
];

/// The other keywords that can follow an item without an alias.
const UNALIASED_KEYWORDS: [&str; 3] = ["from", "into", "option"];

/// The end of an item of `FROM` or of a select list.
#[derive(Debug, PartialEq, Eq)]
pub struct ItemEnd {
    /// The byte offset after the item's last token.
    pub offset: usize,
    /// Whether only white space and comments follow.
    pub ends_text: bool,
}

/// The byte offsets of a natural join in its statement.
#[derive(Debug, PartialEq, Eq)]
pub struct NaturalJoinText {
    /// The keyword `NATURAL`, and the white space after it.
    pub keyword: Range<usize>,
    /// The end of the right operand, including its alias.
    pub end: usize,
}

/// Locates the natural join whose right operand has its first name or value at the position
/// `right`. Returns `None` if `source` has no such join.
pub fn locate_natural_join(source: &Source<'_>, right: u32) -> Option<NaturalJoinText> {
    let tokens = visible_tokens(source)?;
    let natural = tokens.iter().rposition(|token| {
        source.position(token.span.start) < Some(right) && is_word(token, "natural")
    })?;
    let join = natural + tokens[natural..].iter().position(|token| is_word(token, "join"))?;
    let last = last_of_item(&tokens[join..], 0, &[])?;
    let start_of = |at: usize| source.byte(tokens[at].span.start);
    Some(NaturalJoinText {
        keyword: start_of(natural)..start_of(natural + 1),
        end: source.byte(last.span.end),
    })
}

/// Locates the end of the unaliased `FROM` item that starts at `name`. Returns `None` if no token
/// starts there.
pub fn locate_from_item(source: &Source<'_>, name: u32) -> Option<ItemEnd> {
    let tokens = visible_tokens(source)?;
    let first = tokens.iter().position(|token| source.position(token.span.start) == Some(name))?;
    item_end(source, &tokens[first..], 0)
}

/// Locates the end of the unaliased `SELECT` or `RETURNING` item that is named after the identifier
/// at `name`. Returns `None` if there is no such item.
pub fn locate_select_item(source: &Source<'_>, name: u32) -> Option<ItemEnd> {
    let tokens = visible_tokens(source)?;
    let first = tokens.iter().position(|token| source.position(token.span.start) == Some(name))?;
    let (mut enclosing, mut closed) = (0usize, 0usize);
    for token in tokens[..first].iter().rev() {
        match token.token {
            Token::RParen => closed += 1,
            Token::LParen if closed > 0 => closed -= 1,
            Token::LParen => enclosing += 1,
            _ if closed == 0 && (is_word(token, "select") || is_word(token, "returning")) => {
                return item_end(source, &tokens[first..], enclosing);
            }
            _ => {}
        }
    }
    None
}

fn visible_tokens(source: &Source<'_>) -> Option<Vec<TokenWithSpan>> {
    let mut tokens = lexer::tokens(source).ok()?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_) | Token::EOF));
    Some(tokens)
}

fn item_end(source: &Source<'_>, tokens: &[TokenWithSpan], depth: usize) -> Option<ItemEnd> {
    let end = last_of_item(tokens, depth, &UNALIASED_KEYWORDS)?.span.end;
    Some(ItemEnd { offset: source.byte(end), ends_text: tokens.last()?.span.end == end })
}

/// Returns the last token of the item that continues after `tokens[0]`, where `depth` of its
/// parentheses are open. The item ends before any of `keywords` and [`FOLLOWING_KEYWORDS`].
fn last_of_item<'t>(
    tokens: &'t [TokenWithSpan],
    mut depth: usize,
    keywords: &[&str],
) -> Option<&'t TokenWithSpan> {
    for (at, pair) in tokens.windows(2).enumerate() {
        let (previous, token) = (&pair[0], &pair[1]);
        let is_keyword = || {
            // `WITH NO DATA` ends the query, whereas `WITH ORDINALITY` and `WITH TIME ZONE` do not.
            let continues = tokens
                .get(at + 2)
                .is_some_and(|next| is_word(next, "ordinality") || is_word(next, "time"));
            FOLLOWING_KEYWORDS.iter().any(|word| is_word(token, word))
                || keywords.iter().any(|word| is_word(token, word))
                || is_word(token, "with") && !continues
        };
        match token.token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket if depth > 0 => depth -= 1,
            _ if depth > 0 || matches!(previous.token, Token::Period | Token::DoubleColon) => {}
            Token::RParen | Token::Comma | Token::SemiColon => return Some(previous),
            _ if is_keyword() => return Some(previous),
            _ => {}
        }
    }
    tokens.last()
}
