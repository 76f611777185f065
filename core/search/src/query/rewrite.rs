//! `ts_rewrite`: replacement of the occurrences of one query in another.
//!
//! `&` and `|` are associative and commutative, so both queries are first converted to a normal
//! form in which these operators have any number of sorted operands. `a & c` then occurs in
//! `a & b & c`.

use super::codec::{NOT, tag_of, write_term_key};
use super::tree::{Node, Operator, Query, Term};
use crate::error::{Budget, Result};

/// A query in normal form.
#[derive(Clone)]
struct Normal<'n> {
    kind: Kind<'n>,
    /// The operands. Those of a phrase are in reverse order.
    operands: Vec<Normal<'n>>,
    /// The bytes by which forms are compared and sorted.
    key: Vec<u8>,
    /// Whether this is a copy of the substitute, which is not rewritten again.
    is_final: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind<'n> {
    Term(&'n Term<'n>),
    Not,
    Binary(Operator),
}

impl Kind<'_> {
    fn is_commutative(self) -> bool {
        matches!(self, Kind::Binary(Operator::And | Operator::Or))
    }
}

impl<'n> Normal<'n> {
    /// Converts `node`. Unless `normalizes` is set, its operands keep their nesting and order.
    fn new(node: &'n Node<'n>, normalizes: bool, budget: &dyn Budget) -> Result<Normal<'n>> {
        let (kind, given) = match node {
            Node::Term(term) => (Kind::Term(term), Vec::new()),
            Node::Not(operand) => (Kind::Not, vec![&**operand]),
            Node::Binary(of) => (Kind::Binary(of.operator), vec![&of.right, &of.left]),
        };
        let (is_sorted, mut operands) = (normalizes && kind.is_commutative(), Vec::new());
        for operand in given {
            match Normal::new(operand, normalizes, budget)? {
                operand if is_sorted && operand.kind == kind => operands.extend(operand.operands),
                operand => operands.push(operand),
            }
        }
        if is_sorted {
            operands.sort_by(|a, b| a.key.cmp(&b.key));
        }
        let mut key = Vec::new();
        match kind {
            Kind::Term(term) => write_term_key(term, &mut key),
            Kind::Not => key.push(NOT),
            Kind::Binary(operator) => key.push(tag_of(operator)),
        }
        key.extend((!(operands.len() as u32)).to_be_bytes());
        operands.iter().for_each(|operand| key.extend_from_slice(&operand.key));
        if let Kind::Binary(Operator::Phrase(distance)) = kind {
            key.extend((!distance).to_be_bytes());
        }
        budget.charge_retained(4 * key.len())?;
        Ok(Normal { kind, operands, key, is_final: !normalizes })
    }

    /// Removes the operands of `target` if this form has all of them and more. Returns whether it
    /// did.
    fn remove_operands(&mut self, target: &Normal<'_>) -> bool {
        if !self.kind.is_commutative() || self.kind != target.kind {
            return false;
        }
        let mut wanted = target.operands.iter().peekable();
        let is_wanted = |own: &Normal<'_>| wanted.next_if(|next| next.key == own.key).is_some();
        let found: Vec<bool> = self.operands.iter().map(is_wanted).collect();
        if wanted.next().is_some() {
            return false;
        }
        let mut found = found.into_iter();
        self.operands.retain(|_| found.next() == Some(false));
        true
    }

    /// Sorts the operands of this form and of the forms below it.
    fn sort(&mut self) {
        self.operands.iter_mut().for_each(Normal::sort);
        if self.kind.is_commutative() {
            self.operands.sort_by(|a, b| a.key.cmp(&b.key));
        }
    }
}

struct Rewriter<'n> {
    target: Normal<'n>,
    substitute: Option<Normal<'n>>,
    budget: &'n dyn Budget,
}

impl<'n> Rewriter<'n> {
    fn substitute(&self) -> Result<Option<Normal<'n>>> {
        self.budget
            .charge_retained(self.substitute.as_ref().map_or(0, |form| 100 * form.key.len()))?;
        Ok(self.substitute.clone())
    }

    /// Returns the rewritten query, or `None` if nothing is left of it.
    fn rewrite(&self, mut form: Normal<'n>) -> Result<Option<Node<'n>>> {
        if !form.is_final && form.key == self.target.key {
            return self.substitute()?.map_or(Ok(None), |copy| self.rewrite(copy));
        }
        if !form.is_final && form.remove_operands(&self.target) {
            form.operands.extend(self.substitute()?);
            form.sort();
        }
        let mut operands = Vec::new();
        for operand in form.operands {
            operands.extend(self.rewrite(operand)?);
        }
        let operator = match form.kind {
            Kind::Term(term) => return Ok(Some(Node::Term(term.clone()))),
            Kind::Not => return operands.pop().map(Node::negated).transpose(),
            Kind::Binary(operator) => operator,
        };
        // PostgreSQL pairs the first two operands, and then takes the others from the end.
        operands.get_mut(2..).unwrap_or_default().reverse();
        let mut operands = operands.into_iter();
        let Some(first) = operands.next() else { return Ok(None) };
        operands.try_fold(first, |right, left| Node::binary(operator, left, right)).map(Some)
    }
}

/// Returns the stored form of `query` with each occurrence of `target` replaced by `substitute`.
pub fn rewrite(
    query: &Query<'_>,
    target: &Query<'_>,
    substitute: &Query<'_>,
    budget: &dyn Budget,
) -> Result<Vec<u8>> {
    let (Some(root), Some(target)) = (&query.0, &target.0) else { return query.encode() };
    let substitute = substitute.0.as_ref().map(|node| Normal::new(node, false, budget));
    let (target, substitute) = (Normal::new(target, true, budget)?, substitute.transpose()?);
    let rewriter = Rewriter { target, substitute, budget };
    Query(rewriter.rewrite(Normal::new(root, true, budget)?)?).encode()
}
