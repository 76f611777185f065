//! Boolean formulas such as `a & !(b | c)`, which are the values of `ltxtquery` and `query_int`.
//!
//! A formula is kept in postfix order, so that nothing recurses however deeply it is nested.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, charge};

use crate::binary_format;
use crate::inverted::TermQuery;

/// The most operands, operators and open parentheses in a formula.
const ITEMS_MAX: usize = 16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operator {
    /// An open parenthesis, which exists only during parsing. The others follow by precedence.
    Group,
    Or,
    And,
    Not,
}

#[derive(Debug)]
enum Item<T> {
    Operand(T),
    Operator(Operator),
}

/// A node of a formula whose operands have been reduced to values of type `V`.
enum Node<'a, T, V> {
    Operand(&'a T),
    Not(V),
    And(V, V),
    Or(V, V),
}

/// A formula over operands of type `T`.
#[derive(Debug)]
pub struct Formula<T>(Vec<Item<T>>);

fn syntax_error() -> SqlError {
    SqlError::new(SqlState::SyntaxError, "syntax error")
}

impl<T> Formula<T> {
    /// Parses `text`, in which `operand` parses each run of characters other than spaces, operators
    /// and parentheses.
    ///
    /// # Errors
    /// `42601` for invalid syntax, `54000` for too many items, and the errors of `operand`.
    pub fn parse<'t>(text: &'t str, operand: impl Fn(&'t str) -> SqlResult<T>) -> SqlResult<Self> {
        let (mut items, mut pending) = (Vec::new(), Vec::new());
        let (mut rest, mut needs_operand) = (text.trim_ascii_start(), true);
        while let Some(first) = rest.bytes().next() {
            let mut length = 1;
            match (first, needs_operand) {
                (b'(', true) => pending.push(Operator::Group),
                (b'!', true) => pending.push(Operator::Not),
                (b'&' | b'|' | b')', false) => {
                    let next = if first == b'&' { Operator::And } else { Operator::Or };
                    while let Some(operator) = pending.pop_if(|earlier| *earlier >= next) {
                        items.push(Item::Operator(operator));
                    }
                    if first == b')' {
                        pending.pop().ok_or_else(syntax_error)?;
                    } else {
                        pending.push(next);
                        needs_operand = true;
                    }
                }
                (b'&' | b'|' | b')', true) | (_, false) => return Err(syntax_error()),
                (_, true) => {
                    let is_end = |c: char| c.is_ascii_whitespace() || "&|!()".contains(c);
                    length = rest.find(is_end).unwrap_or(rest.len());
                    items.push(Item::Operand(operand(&rest[..length])?));
                    needs_operand = false;
                }
            }
            charge(30 + length);
            if items.len() + pending.len() > ITEMS_MAX {
                return Err(SqlError::new(SqlState::ProgramLimitExceeded, "query is too large"));
            }
            rest = rest[length..].trim_ascii_start();
        }
        if needs_operand || pending.contains(&Operator::Group) {
            return Err(syntax_error());
        }
        items.extend(pending.into_iter().rev().map(Item::Operator));
        // The printed form has a pair of parentheses for each operator at most.
        if items.len() > ITEMS_MAX / 2 {
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, "query is too large"));
        }
        Ok(Formula(items))
    }

    /// Like [`Formula::parse`], for the bytes of a value.
    pub fn decode<'t>(
        stored: &'t [u8],
        operand: impl Fn(&'t str) -> SqlResult<T>,
    ) -> SqlResult<Self> {
        Formula::parse(binary_format::decode_text(stored)?, operand)
    }

    /// Reduces the formula from its leaves to its root.
    fn fold<V>(&self, mut reduce: impl FnMut(Node<'_, T, V>) -> V) -> V {
        let mut values = Vec::new();
        for item in self.0.iter().charging(10) {
            let mut pop = || values.pop().expect("each operator has its operands");
            let node = match item {
                Item::Operand(operand) => Node::Operand(operand),
                Item::Operator(Operator::Not) => Node::Not(pop()),
                Item::Operator(operator) => {
                    let (right, left) = (pop(), pop());
                    let is_and = *operator == Operator::And;
                    if is_and { Node::And(left, right) } else { Node::Or(left, right) }
                }
            };
            values.push(reduce(node));
        }
        values.pop().expect("a formula has an operand")
    }

    /// Returns the value of the formula, given the value of each operand.
    pub fn evaluate(&self, holds: impl Fn(&T) -> bool) -> bool {
        self.fold(|node: Node<'_, T, bool>| match node {
            Node::Operand(operand) => holds(operand),
            Node::Not(value) => !value,
            Node::And(left, right) => left && right,
            Node::Or(left, right) => left || right,
        })
    }

    /// Returns a query for the rows that can satisfy the formula, given one for each operand.
    pub fn query(&self, of_operand: impl Fn(&T) -> Option<TermQuery>) -> Option<TermQuery> {
        self.fold(|node: Node<'_, T, Option<TermQuery>>| match node {
            Node::Operand(operand) => of_operand(operand),
            Node::Not(_) => None,
            Node::And(left, right) => TermQuery::all([left, right]),
            Node::Or(left, right) => TermQuery::any([left, right]),
        })
    }

    /// Returns the text format, with the spaces and parentheses that PostgreSQL prints.
    pub fn to_text(&self, print: impl Fn(&T) -> String) -> String {
        type Printed = (String, Option<Operator>);
        let nested = |(text, root): Printed, parent: Operator| {
            charge(text.len() / 16);
            let is_enclosed =
                root.is_some_and(|root| root == Operator::Or || parent == Operator::Not);
            if is_enclosed { format!("( {text} )") } else { text }
        };
        let binary = |left: Printed, sign: &str, right: Printed, operator: Operator| {
            (nested(left, operator) + sign + &nested(right, operator), Some(operator))
        };
        let printed = self.fold(|node: Node<'_, T, Printed>| match node {
            Node::Operand(operand) => (print(operand), None),
            Node::Not(value) => (format!("!{}", nested(value, Operator::Not)), Some(Operator::Not)),
            Node::And(left, right) => binary(left, " & ", right, Operator::And),
            Node::Or(left, right) => binary(left, " | ", right, Operator::Or),
        });
        printed.0
    }
}
