//! Long chains of one operator, which programs generate, and which must not count as depth.
//!
//! sqlparser builds a left-deep tree for `a || b || c …`, which recursive code cannot traverse if
//! the chain is long. Beyond [`LINKS_MAX`] links, the further operands therefore form a balanced
//! tree:
//!
//! ```text
//!   a || … || m || w || x || y || z        (a || … || m) || ((w || x) || (y || z))
//! ```
//!
//! The tree has no nodes for these parentheses. It is thus printed as it was written, and the
//! binder knows that a right operand with the same operator continues the chain.

use basalt_ast::balanced;
use basalt_base::limits::EXPR_DEPTH_MAX;
use sqlparser::ast::{BinaryOperator, Expr};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::keyword_of;
use crate::sentinels::{UNION_GROUP, sentinel};

/// The number of links up to which a chain is left-deep.
pub const LINKS_MAX: usize = EXPR_DEPTH_MAX;
/// The number of operands or smaller groups in one group of a `UNION`.
const GROUP_OPERANDS: usize = 16;

/// Returns the operator of `token` if its chains can have any length.
pub fn list_operator(token: &Token) -> Option<BinaryOperator> {
    match token {
        Token::StringConcat => Some(BinaryOperator::StringConcat),
        Token::Plus => Some(BinaryOperator::Plus),
        Token::Word(word) if word.keyword == Keyword::AND => Some(BinaryOperator::And),
        Token::Word(word) if word.keyword == Keyword::OR => Some(BinaryOperator::Or),
        _ => None,
    }
}

/// Parses the rest of the chain that begins with `left`, if that has [`LINKS_MAX`] links of the
/// next operator, whose level is `precedence`. Otherwise returns `None` and consumes nothing.
pub fn parse_rest(
    parser: &mut Parser,
    left: &Expr,
    precedence: u8,
) -> Option<Result<Expr, ParserError>> {
    let op = list_operator(&parser.peek_token_ref().token)?;
    let mut spine = std::iter::successors(Some(left), |expr| match expr {
        Expr::BinaryOp { left, op: own, .. } if *own == op => Some(&**left),
        _ => None,
    });
    spine.nth(LINKS_MAX)?;
    let link = |left, right| {
        Ok(Expr::BinaryOp { left: Box::new(left), op: op.clone(), right: Box::new(right) })
    };
    let mut operands = Vec::new();
    while list_operator(&parser.peek_token_ref().token).as_ref() == Some(&op) {
        parser.advance_token();
        match parser.parse_subexpr(precedence) {
            Ok(operand) => operands.push(operand),
            Err(error) => return Some(Err(error)),
        }
    }
    Some(balanced(operands, link).and_then(|rest| link(left.clone(), rest)))
}

/// Encloses the inner operands of each long chain of `UNION` in nested groups, because sqlparser
/// has no hook for set operators. Lowering recognizes a group by its limit, [`UNION_GROUP`].
///
/// ```text
///   a UNION b UNION … UNION q UNION r        a UNION (b UNION … UNION q LIMIT $group) UNION r
/// ```
pub fn group_unions(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let chains = if tokens.len() > LINKS_MAX { long_unions(&tokens) } else { Vec::new() };
    if chains.is_empty() {
        return tokens;
    }
    // The numbers of groups that end and begin before each token.
    let (mut ends, mut begins) = (vec![0u8; tokens.len() + 1], vec![0u8; tokens.len() + 1]);
    for unions in chains {
        let mut size = GROUP_OPERANDS;
        while size < unions.len() {
            for last in (size..unions.len()).step_by(size) {
                begins[operand_after(&tokens, unions[last - size])] += 1;
                ends[unions[last]] += 1;
            }
            size *= GROUP_OPERANDS;
        }
    }
    let mut grouped = Vec::with_capacity(tokens.len());
    for (at, token) in tokens.into_iter().enumerate() {
        let end = |_| [Token::make_keyword("LIMIT"), sentinel(UNION_GROUP), Token::RParen];
        let added = (0..begins[at]).map(|_| Token::LParen).chain((0..ends[at]).flat_map(end));
        grouped.extend(added.map(|added| TokenWithSpan { token: added, span: token.span }));
        grouped.push(token);
    }
    grouped
}

/// Returns the positions of the keywords of each chain of `UNION` that has more than [`LINKS_MAX`].
fn long_unions(tokens: &[TokenWithSpan]) -> Vec<Vec<usize>> {
    let (mut chains, mut current, mut enclosing) = (Vec::new(), Vec::new(), Vec::new());
    let mut finish = |chain: Vec<usize>| chains.extend((chain.len() > LINKS_MAX).then_some(chain));
    let mut is_label = false;
    for (at, TokenWithSpan { token, .. }) in tokens.iter().enumerate() {
        let keyword = keyword_of(token);
        match (token, keyword) {
            (Token::Whitespace(_), _) => continue,
            (Token::LParen, _) => enclosing.push(std::mem::take(&mut current)),
            (Token::RParen, _) => {
                finish(std::mem::replace(&mut current, enclosing.pop().unwrap_or_default()));
            }
            _ if is_label => {}
            (_, Keyword::UNION) => current.push(at),
            (Token::SemiColon, _) | (_, Keyword::EXCEPT | Keyword::MINUS) => {
                finish(std::mem::take(&mut current));
            }
            _ => {}
        }
        is_label = *token == Token::Period || keyword == Keyword::AS;
    }
    finish(current);
    chains
}

/// Returns the position of the first token of the operand after the `UNION` at `at`.
fn operand_after(tokens: &[TokenWithSpan], at: usize) -> usize {
    let is_skipped = |next: &&TokenWithSpan| {
        matches!(next.token, Token::Whitespace(_))
            || matches!(keyword_of(&next.token), Keyword::ALL | Keyword::DISTINCT)
    };
    at + 1 + tokens[at + 1..].iter().take_while(is_skipped).count()
}
