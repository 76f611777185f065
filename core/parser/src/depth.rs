//! The bound on the depth of a statement's tree, which is computed from its tokens.
//!
//! sqlparser parses `1 - 1 - 1 …` in a loop, so its recursion limit does not bound the depth of the
//! resulting left-deep tree. Within one pair of parentheses, each operator may add one level on top
//! of the deepest nested group. The items of a list do not add up, and neither do the arms of a
//! `CASE` or the operands of a [flat list](crate::flat_lists):
//!
//! ```text
//! f((a - b - c) - d, x)                 2 + 1 operators are on one path: a, b, c, d
//! SELECT a, b UNION SELECT c, d - e     1 + 1
//! a::text || b::text || c::text         2 + 1, and no more than LIST_LEVELS_MAX + 1
//! ```

use basalt_base::SqlResult;
use basalt_fiber::preemption::Charging;
use sqlparser::ast::BinaryOperator;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::flat_lists::{LINKS_MAX, list_operator};
use crate::{LIST_ITEMS_MAX, NESTING_MAX, OPERATORS_MAX, TOKEN_STEPS, error, keyword_of};

/// The depth of the longest flat list: its left-deep part, and a balanced tree of the rest.
const LIST_LEVELS_MAX: usize = LINKS_MAX + LIST_ITEMS_MAX.ilog2() as usize + 2;

/// Fails with `54001` if the tree of `tokens` would be too deep for recursive code to traverse, or
/// would have a list of more than [`LIST_ITEMS_MAX`] items.
pub fn check_depth(tokens: &[TokenWithSpan]) -> SqlResult<()> {
    let (mut levels, mut set_operations) = (vec![Level::default()], 0);
    let mut expects_name = false;
    for TokenWithSpan { token, .. } in tokens.iter().charging(TOKEN_STEPS) {
        let keyword = match token {
            Token::Whitespace(_) => continue,
            Token::Word(word) => word.keyword,
            _ => Keyword::NoKeyword,
        };
        let level = levels.last_mut().expect("one level is always open");
        match (token, keyword) {
            (Token::LParen, _) => levels.push(Level::default()),
            (Token::LBracket, _) => {
                // Chained subscripts such as `a[1][1] …` also deepen the tree.
                level.term.tight += 1;
                levels.push(Level::default());
            }
            (Token::RParen | Token::RBracket, _) => {
                while close(&mut levels) == Some(Group::Case) {}
            }
            (Token::Comma | Token::SemiColon, _) => level.end_item(),
            (_, Keyword::CASE | Keyword::WHEN | Keyword::END) if expects_name => {}
            (_, Keyword::CASE) => levels.push(Level { group: Group::Case, ..Level::default() }),
            (_, Keyword::WHEN) if level.group == Group::Case => {
                level.arms += 1;
                level.end_item();
            }
            (_, Keyword::END) if level.group == Group::Case => _ = close(&mut levels),
            _ if is_set_operation(token) => {
                level.set_operations += 1;
                set_operations += 1;
                level.end_item();
            }
            (_, Keyword::AND | Keyword::OR) if expects_name => level.term.add_loose_operator(),
            _ if is_operator(token) => level.add_operator(token, keyword),
            _ => {}
        }
        expects_name = matches!(token, Token::Period | Token::DoubleColon)
            || matches!(keyword, Keyword::AS | Keyword::COLLATE);
        if levels.len() > NESTING_MAX {
            return Err(error::too_complex("The text is nested too deeply."));
        }
        levels.last().expect("one level is always open").check(set_operations)?;
    }
    while close(&mut levels).is_some() {}
    levels[0].check(set_operations)
}

/// Ends the innermost of `levels` and returns its kind, or `None` if it is the only one.
fn close(levels: &mut Vec<Level>) -> Option<Group> {
    let [.., outer, inner] = &mut levels[..] else { return None };
    outer.term.deepest = outer.term.deepest.max(inner.depth() + 1);
    levels.pop().map(|inner| inner.group)
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Group {
    #[default]
    Brackets,
    Case,
}

/// The counters for the whole text, one pair of parentheses or brackets, or one `CASE`.
#[derive(Default)]
struct Level {
    group: Group,
    set_operations: usize,
    arms: usize,
    /// The greatest depth among the completed items, which commas or `WHEN` separate.
    item_depth: usize,
    /// The numbers of `AND` and `OR` in the current item.
    junctions: [usize; 2],
    /// The greatest depth among the completed terms of the current item.
    term_depth: usize,
    term: Term,
}

impl Level {
    fn depth(&self) -> usize {
        self.set_operations + self.depth_of_items()
    }

    fn depth_of_items(&self) -> usize {
        let junctions: usize = self.junctions.iter().map(|count| LIST_LEVELS_MAX.min(*count)).sum();
        self.item_depth.max(junctions + self.term_depth.max(self.term.depth()))
    }

    fn end_item(&mut self) {
        self.item_depth = self.depth_of_items();
        (self.junctions, self.term_depth, self.term) = Default::default();
    }

    fn add_operator(&mut self, token: &Token, keyword: Keyword) {
        match keyword {
            Keyword::AND | Keyword::OR if self.term.open_betweens == 0 => {
                self.junctions[usize::from(keyword == Keyword::OR)] += 1;
                self.term_depth = self.term_depth.max(std::mem::take(&mut self.term).depth());
            }
            Keyword::AND | Keyword::BETWEEN => {
                let open = &mut self.term.open_betweens;
                *open = if keyword == Keyword::AND { *open - 1 } else { *open + 1 };
                self.term.add_loose_operator();
            }
            Keyword::NoKeyword => self.term.add_symbol(token),
            _ => self.term.add_loose_operator(),
        }
    }

    /// Checks the limits, given the number of `set_operations` in the whole text so far.
    fn check(&self, set_operations: usize) -> SqlResult<()> {
        if self.depth() > OPERATORS_MAX {
            return Err(error::too_complex("An expression has too many operators."));
        }
        let [ands, ors] = self.junctions;
        if self.arms > LIST_ITEMS_MAX
            || ands.max(ors).max(self.term.links).max(set_operations) >= LIST_ITEMS_MAX
        {
            return Err(error::list_too_long());
        }
        Ok(())
    }
}

/// The counters for one operand of `AND` or `OR`, which may end in a chain of `||` or `+`.
#[derive(Default)]
struct Term {
    /// The number of operators on a path through the tokens before the chain.
    loose: usize,
    chain: Option<BinaryOperator>,
    links: usize,
    /// The number of operators that bind more tightly than the chain's, in its current operand.
    tight: usize,
    /// The greatest value that `tight` had in an earlier operand.
    tight_max: usize,
    /// The depth of the deepest nested level.
    deepest: usize,
    /// The number of `BETWEEN` whose `AND` has not been seen.
    open_betweens: usize,
}

impl Term {
    fn depth(&self) -> usize {
        self.operators() + self.deepest
    }

    fn operators(&self) -> usize {
        self.loose + self.links.min(LIST_LEVELS_MAX) + self.tight.max(self.tight_max)
    }

    fn end_chain(&mut self) {
        self.loose = self.operators();
        (self.chain, self.links, self.tight, self.tight_max) = (None, 0, 0, 0);
    }

    fn add_loose_operator(&mut self) {
        self.end_chain();
        self.loose += 1;
    }

    fn add_symbol(&mut self, token: &Token) {
        let is_in_concatenation = self.chain == Some(BinaryOperator::StringConcat);
        match (token, list_operator(token)) {
            (Token::DoubleColon | Token::Mul | Token::Div | Token::Mod | Token::Caret, _) => {
                self.tight += 1;
            }
            (Token::Plus | Token::Minus, _) if is_in_concatenation => self.tight += 1,
            (_, None) => self.add_loose_operator(),
            (_, op) => {
                if self.chain != op {
                    self.end_chain();
                }
                self.tight_max = self.tight_max.max(std::mem::take(&mut self.tight));
                (self.chain, self.links) = (op, self.links + 1);
            }
        }
    }
}

/// Returns whether `token` is a set operator. This includes `MINUS`, which sqlparser accepts as a
/// synonym for `EXCEPT`.
fn is_set_operation(token: &Token) -> bool {
    matches!(
        keyword_of(token),
        Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT | Keyword::MINUS
    )
}

pub fn is_operator(token: &Token) -> bool {
    match token {
        Token::Word(word) => matches!(
            word.keyword,
            Keyword::AND
                | Keyword::OR
                | Keyword::NOT
                | Keyword::IS
                | Keyword::NOTNULL
                | Keyword::IN
                | Keyword::LIKE
                | Keyword::ILIKE
                | Keyword::SIMILAR
                | Keyword::BETWEEN
                | Keyword::COLLATE
                | Keyword::AT
                | Keyword::OPERATOR
                | Keyword::OVERLAPS
                | Keyword::JOIN
                | Keyword::PIVOT
                | Keyword::UNPIVOT
        ),
        Token::EOF | Token::Whitespace(_) | Token::Number(..) | Token::Char(_) => false,
        Token::SingleQuotedString(_)
        | Token::DoubleQuotedString(_)
        | Token::DollarQuotedString(_)
        | Token::EscapedStringLiteral(_)
        | Token::UnicodeStringLiteral(_)
        | Token::NationalStringLiteral(_)
        | Token::SingleQuotedByteStringLiteral(_)
        | Token::HexStringLiteral(_)
        | Token::Placeholder(_)
        | Token::Period => false,
        _ => true,
    }
}
