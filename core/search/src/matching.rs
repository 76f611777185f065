//! The evaluation of a query for a document, which is the operator `@@`.
//!
//! Above the phrase operators, an operand is true or false. Below one, it is the set of positions
//! at which it matches, or the complement of such a set. A match of several words is located at its
//! last word, and has a *width*, which is the distance from its first.

use std::cmp::Ordering;

use crate::error::{Budget, Result};
use crate::query::{Node, Operator, Query, Term};
use crate::vector::Vector;

/// The cost of looking up one term in a document.
const STEPS_PER_NODE: usize = 20;

/// A document, or the part of one, in which terms can be looked up.
pub(crate) trait Document {
    fn contains(&self, term: &Term<'_>, budget: &dyn Budget) -> Result<bool>;

    /// Returns the positions of `term` in ascending order, or `None` if it occurs without any.
    fn positions(&self, term: &Term<'_>, budget: &dyn Budget) -> Result<Option<Vec<u32>>>;
}

impl Document for Vector<'_> {
    fn contains(&self, term: &Term<'_>, budget: &dyn Budget) -> Result<bool> {
        for entry in self.find(term.lexeme.as_bytes(), term.is_prefix) {
            if !entry.has_positions() || entry.positions().any(|at| term.accepts(at.weight)) {
                return Ok(true);
            }
            budget.charge(STEPS_PER_NODE + entry.positions().len())?;
        }
        Ok(false)
    }

    fn positions(&self, term: &Term<'_>, budget: &dyn Budget) -> Result<Option<Vec<u32>>> {
        let mut found = Vec::new();
        for entry in self.find(term.lexeme.as_bytes(), term.is_prefix) {
            budget.charge(STEPS_PER_NODE + 4 * entry.positions().len())?;
            if !entry.has_positions() {
                return Ok(None);
            }
            let accepted = entry.positions().filter(|at| term.accepts(at.weight));
            found.extend(accepted.map(|at| u32::from(at.word)));
        }
        found.sort_unstable();
        found.dedup();
        Ok(Some(found))
    }
}

/// Returns whether `vector` satisfies `query`.
pub fn matches(vector: Vector<'_>, query: &Query<'_>, budget: &dyn Budget) -> Result<bool> {
    query.0.as_ref().map_or(Ok(false), |root| satisfies(&vector, root, budget))
}

pub(crate) fn satisfies(
    document: &dyn Document,
    node: &Node<'_>,
    budget: &dyn Budget,
) -> Result<bool> {
    budget.charge(STEPS_PER_NODE)?;
    let holds = |operand| satisfies(document, operand, budget);
    Ok(match node {
        Node::Term(term) => document.contains(term, budget)?,
        Node::Not(operand) => !holds(operand)?,
        Node::Binary(binary) => match binary.operator {
            Operator::And => holds(&binary.left)? && holds(&binary.right)?,
            Operator::Or => holds(&binary.left)? || holds(&binary.right)?,
            Operator::Phrase(_) => locate(document, node, budget)?.is_some_and(|at| !at.is_empty()),
        },
    })
}

/// The places at which an operand of a phrase matches.
#[derive(Default)]
struct Matches {
    positions: Vec<u32>,
    /// Whether the operand matches everywhere except at `positions`.
    is_complement: bool,
    width: u32,
}

impl Matches {
    fn is_empty(&self) -> bool {
        !self.is_complement && self.positions.is_empty()
    }
}

/// Returns the matches of `node`, or `None` if they depend on a lexeme that has no positions.
fn locate(
    document: &dyn Document,
    node: &Node<'_>,
    budget: &dyn Budget,
) -> Result<Option<Matches>> {
    budget.charge(STEPS_PER_NODE)?;
    let binary = match node {
        Node::Term(term) => {
            let positions = document.positions(term, budget)?;
            return Ok(positions.map(|positions| Matches { positions, ..Matches::default() }));
        }
        Node::Not(operand) => {
            let found = locate(document, operand, budget)?;
            return Ok(found.map(|found| Matches { is_complement: !found.is_complement, ..found }));
        }
        Node::Binary(binary) => binary,
    };
    let is_empty = |side: &Option<Matches>| side.as_ref().is_some_and(Matches::is_empty);
    let is_union = binary.operator == Operator::Or;
    let left = locate(document, &binary.left, budget)?;
    if is_empty(&left) && !is_union {
        return Ok(Some(Matches::default()));
    }
    let right = locate(document, &binary.right, budget)?;
    if is_empty(&right) && (is_empty(&left) || !is_union) {
        return Ok(Some(Matches::default()));
    }
    let Some((left, right)) = left.zip(right) else { return Ok(None) };
    budget.charge(2 * (left.positions.len() + right.positions.len()))?;
    Ok(Some(combine(binary.operator, left, right)))
}

fn combine(operator: Operator, mut left: Matches, mut right: Matches) -> Matches {
    for side in [&mut left, &mut right].into_iter().filter(|side| side.is_empty()) {
        side.width = 0;
    }
    // The operands of `&` and `|` are aligned at their first words.
    let width = match operator {
        Operator::Phrase(distance) => left.width + u32::from(distance) + right.width,
        Operator::And | Operator::Or => left.width.max(right.width),
    };
    let right_shift = if matches!(operator, Operator::Phrase(_)) { 0 } else { width - right.width };
    let holds = |in_left: bool, in_right: bool| {
        let (a, b) = (in_left != left.is_complement, in_right != right.is_complement);
        if operator == Operator::Or { a || b } else { a && b }
    };
    let is_complement = holds(false, false);
    let mut a = left.positions.iter().map(|at| at + width - left.width).peekable();
    let mut b = right.positions.iter().map(|at| at + right_shift).peekable();
    let mut positions = Vec::new();
    loop {
        let order = match (a.peek(), b.peek()) {
            (None, None) => return Matches { positions, is_complement, width },
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(a), Some(b)) => a.cmp(b),
        };
        let (from_a, from_b) = (a.next_if(|_| order.is_le()), b.next_if(|_| order.is_ge()));
        if holds(from_a.is_some(), from_b.is_some()) != is_complement {
            positions.extend(from_a.or(from_b));
        }
    }
}

/// An occurrence of a term of a query.
#[derive(Clone, Copy)]
pub(crate) struct Occurrence<'q> {
    pub term: &'q Term<'q>,
    pub position: u32,
}

/// A part of a document, given by the occurrences of one query's terms in it, in ascending order.
pub(crate) struct Excerpt<'q>(pub &'q [Occurrence<'q>]);

impl Excerpt<'_> {
    fn occurrences(&self, term: &Term<'_>) -> impl Iterator<Item = u32> {
        self.0.iter().filter(move |found| std::ptr::addr_eq(found.term, term)).map(|at| at.position)
    }
}

impl Document for Excerpt<'_> {
    fn contains(&self, term: &Term<'_>, budget: &dyn Budget) -> Result<bool> {
        budget.charge(self.0.len() / 4)?;
        Ok(self.occurrences(term).next().is_some())
    }

    fn positions(&self, term: &Term<'_>, budget: &dyn Budget) -> Result<Option<Vec<u32>>> {
        budget.charge(self.0.len() / 2)?;
        let mut found: Vec<u32> = self.occurrences(term).collect();
        found.dedup();
        Ok(Some(found))
    }
}
