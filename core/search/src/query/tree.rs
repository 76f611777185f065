//! The tree of a `tsquery`, and its text output.

use std::borrow::Cow;
use std::fmt::Write as _;

use crate::error::{Error, Result};
use crate::literal::write_lexeme;
use crate::vector::Weight;

/// The largest distance of a phrase operator.
pub const DISTANCE_MAX: u16 = 16_384;
/// The maximum height of a query (54001), which bounds the recursion of all functions on it.
pub(super) const DEPTH_MAX: u32 = 4_096;
/// The maximum number of nodes in a query (54000).
pub(super) const NODES_MAX: u32 = 65_535;

/// A query. An empty one, which has no root, matches nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query<'a>(pub Option<Node<'a>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Node<'a> {
    Term(Term<'a>),
    Not(Box<Node<'a>>),
    Binary(Box<Binary<'a>>),
}

/// A lexeme to search for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Term<'a> {
    pub lexeme: Cow<'a, str>,
    /// The [bits](Weight::bit) of the weights that match, or 0 if all do.
    pub weights: u8,
    /// Whether every lexeme that begins with this one matches.
    pub is_prefix: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    And,
    Or,
    /// The right operand must follow the left one at this distance, in words.
    Phrase(u16),
}

/// An operator with two operands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binary<'a> {
    pub operator: Operator,
    pub left: Node<'a>,
    pub right: Node<'a>,
    size: Size,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Size {
    depth: u32,
    nodes: u32,
}

impl Size {
    fn check(self) -> Result<Size> {
        if self.depth > DEPTH_MAX {
            return Err(too_deep());
        }
        if self.nodes > NODES_MAX { Err(Error::limit("tsquery is too large")) } else { Ok(self) }
    }
}

pub(super) fn too_deep() -> Error {
    Error::new("54001", "stack depth limit exceeded")
}

impl Term<'_> {
    /// Returns whether an occurrence with `weight` can match.
    pub fn accepts(&self, weight: Weight) -> bool {
        self.weights == 0 || self.weights & weight.bit() != 0
    }

    /// Returns whether `lexeme` matches, whatever its weight.
    pub fn matches(&self, lexeme: &str) -> bool {
        if self.is_prefix { lexeme.starts_with(&*self.lexeme) } else { lexeme == self.lexeme }
    }
}

impl Operator {
    /// Returns the phrase operator with this distance, or `22023` if it is out of range.
    pub fn phrase(distance: i64) -> Result<Operator> {
        let valid = u16::try_from(distance).ok().filter(|distance| *distance <= DISTANCE_MAX);
        valid.map(Operator::Phrase).ok_or_else(|| {
            Error::invalid_parameter(format!(
                "distance in phrase operator must be an integer value between zero and \
                 {DISTANCE_MAX} inclusive"
            ))
        })
    }

    /// Returns how tightly the operator binds. Negation binds tighter than all of them.
    pub(super) fn precedence(self) -> u8 {
        match self {
            Operator::Or => 1,
            Operator::And => 2,
            Operator::Phrase(_) => 3,
        }
    }
}

impl<'a> Node<'a> {
    /// Applies `operator` to two nodes. Fails if the result is too large or too deep.
    pub fn binary(operator: Operator, left: Node<'a>, right: Node<'a>) -> Result<Node<'a>> {
        let (a, b) = (left.size(), right.size());
        let size =
            Size { depth: 1 + a.depth.max(b.depth), nodes: 1 + a.nodes + b.nodes }.check()?;
        Ok(Node::Binary(Box::new(Binary { operator, left, right, size })))
    }

    /// Negates the node. Fails if the result is too large or too deep.
    pub fn negated(self) -> Result<Node<'a>> {
        let negation = Node::Not(Box::new(self));
        negation.size().check().map(|_| negation)
    }

    fn size(&self) -> Size {
        let (mut node, mut negations) = (self, 0);
        let size = loop {
            match node {
                Node::Not(operand) => (node, negations) = (operand, negations + 1),
                Node::Term(_) => break Size { depth: 1, nodes: 1 },
                Node::Binary(binary) => break binary.size,
            }
        };
        Size { depth: size.depth + negations, nodes: size.nodes + negations }
    }

    /// Returns the number of operators and terms.
    pub fn node_count(&self) -> usize {
        self.size().nodes as usize
    }

    /// Calls `visit` with each node before its operands, and with a right operand before the left.
    pub(super) fn walk<'n>(&'n self, visit: &mut dyn FnMut(&'n Node<'a>)) {
        visit(self);
        match self {
            Node::Term(_) => {}
            Node::Not(operand) => operand.walk(visit),
            Node::Binary(binary) => {
                binary.right.walk(visit);
                binary.left.walk(visit);
            }
        }
    }

    /// Returns the terms, from right to left.
    pub fn terms(&self) -> Vec<&Term<'a>> {
        let mut terms = Vec::new();
        self.walk(&mut |node| {
            if let Node::Term(term) = node {
                terms.push(term);
            }
        });
        terms
    }

    /// Returns a node without negations that matches at least the same documents, or `None` if that
    /// would have to match all of them.
    pub fn without_negations(&self) -> Option<Node<'a>> {
        let Node::Binary(binary) = self else {
            return matches!(self, Node::Term(_)).then(|| self.clone());
        };
        match (binary.left.without_negations(), binary.right.without_negations()) {
            (Some(left), Some(right)) => Node::binary(binary.operator, left, right).ok(),
            _ if binary.operator == Operator::Or => None,
            (left, right) => left.or(right),
        }
    }

    /// Appends the text form, in parentheses if its operator binds less tightly than `precedence`.
    fn write(&self, precedence: u8, out: &mut String) {
        match self {
            Node::Term(term) => {
                write_lexeme(&term.lexeme, out);
                out.extend((term.is_prefix || term.weights != 0).then_some(':'));
                out.extend(term.is_prefix.then_some('*'));
                let weights = Weight::ALL.into_iter().filter(|w| term.weights & w.bit() != 0);
                out.extend(weights.map(Weight::letter));
            }
            Node::Not(operand) => {
                out.push('!');
                operand.write(u8::MAX, out);
            }
            Node::Binary(binary) => {
                let own = binary.operator.precedence();
                out.push_str(if own < precedence { "( " } else { "" });
                binary.left.write(own, out);
                match binary.operator {
                    Operator::And => out.push_str(" & "),
                    Operator::Or => out.push_str(" | "),
                    Operator::Phrase(1) => out.push_str(" <-> "),
                    Operator::Phrase(distance) => {
                        write!(out, " <{distance}> ").expect("writing to a String cannot fail");
                    }
                }
                // A phrase operator is not associative.
                let is_phrase = matches!(binary.operator, Operator::Phrase(_));
                binary.right.write(own + u8::from(is_phrase), out);
                out.push_str(if own < precedence { " )" } else { "" });
            }
        }
    }
}

impl<'a> Query<'a> {
    /// Returns the text form, such as `'fat' & !( 'rat' | 'cat':*A )`.
    pub fn to_text(&self) -> String {
        let mut out = String::new();
        self.0.iter().for_each(|root| root.write(0, &mut out));
        out
    }

    /// Applies `operator` to two queries. If one is empty, the result is the other.
    pub fn combine(self, operator: Operator, right: Query<'a>) -> Result<Query<'a>> {
        Ok(Query(match (self.0, right.0) {
            (Some(left), Some(right)) => Some(Node::binary(operator, left, right)?),
            (left, right) => left.or(right),
        }))
    }

    /// Returns whether this query mentions every lexeme that `other` does.
    pub fn contains(&self, other: &Query<'_>) -> bool {
        let mut own: Vec<&str> = self.0.iter().flat_map(Node::terms).map(|t| &*t.lexeme).collect();
        own.sort_unstable();
        other.0.iter().flat_map(Node::terms).all(|term| own.binary_search(&&*term.lexeme).is_ok())
    }
}
