//! The syntax of queries: that of the type's input and `to_tsquery`, and that of
//! `websearch_to_tsquery`.
//!
//! Both parsers pass each operand to a function that can replace it with a phrase or remove it as a
//! stop word.

use std::borrow::Cow;

use super::tree::{DEPTH_MAX, DISTANCE_MAX, Node, Operator, Query, Term, too_deep};
use crate::characters::{is_letter_or_digit, is_space};
use crate::error::{Error, Result};
use crate::literal::Scanner;
use crate::vector::{LEXEME_BYTES_MAX, Weight};

/// A part of a query from which stop words have been removed. They still occupy positions, so
/// `fat <-> the <-> rat` becomes `fat <2> rat`.
#[derive(Default)]
pub(crate) struct Operand {
    /// The remaining query, or `None` if there were only stop words.
    pub node: Option<Node<'static>>,
    /// The distances by which the removed words extend the operand at its ends. Without a node,
    /// both are the width of the operand.
    before: u32,
    after: u32,
}

impl Operand {
    pub fn term(term: Term<'static>) -> Operand {
        Operand { node: Some(Node::Term(term)), ..Operand::default() }
    }

    fn negated(self) -> Result<Operand> {
        Ok(Operand { node: self.node.map(Node::negated).transpose()?, ..self })
    }

    /// Applies `operator` to this operand and `right`.
    pub fn join(self, operator: Operator, right: Operand) -> Result<Operand> {
        let Operator::Phrase(distance) = operator else {
            return Ok(match (self.node, right.node) {
                (Some(left), Some(right)) => Operand {
                    node: Some(Node::binary(operator, left, right)?),
                    ..Operand::default()
                },
                (None, None) if self.before != right.before => Operand::default(),
                (None, node) => Operand { node, ..right },
                (node, None) => Operand { node, ..self },
            });
        };
        let gap = (self.after + u32::from(distance) + right.before).min(DISTANCE_MAX.into());
        Ok(match (self.node, right.node) {
            (None, None) => Operand { node: None, before: gap, after: gap },
            (None, node) => Operand { node, before: gap, after: right.after },
            (node, None) => Operand { node, before: self.before, after: gap },
            (Some(first), Some(second)) => Operand {
                node: Some(Node::binary(Operator::Phrase(gap as u16), first, second)?),
                before: self.before,
                after: right.after,
            },
        })
    }
}

/// The function that converts an operand as it was written.
type Normalize<'n> = &'n mut dyn FnMut(Term<'static>) -> Result<Operand>;

fn is_operator(c: char) -> bool {
    matches!(c, '!' | '&' | '|' | '(' | ')' | '<')
}

impl Query<'static> {
    /// Parses the text form of a query.
    ///
    /// # Errors
    /// `42601` for invalid syntax, and `54000` or `54001` if the query is too large.
    pub fn parse(text: &str) -> Result<Query<'static>> {
        parse_standard(text, &mut |term| match term.lexeme.len() <= LEXEME_BYTES_MAX {
            true => Ok(Operand::term(term)),
            false => Err(Error::limit(format!("word is too long in tsquery: \"{text}\""))),
        })
    }
}

/// Parses the standard syntax, which has the operators `!`, `<->`, `&` and `|`, and parentheses.
pub(crate) fn parse_standard(text: &str, normalize: Normalize<'_>) -> Result<Query<'static>> {
    let mut parser = StandardParser { scanner: Scanner::new("tsquery", text), normalize };
    parser.scanner.skip_spaces();
    if parser.scanner.peek().is_none() {
        return Ok(Query(None));
    }
    let root = parser.expression(0, 0)?;
    match parser.scanner.peek() {
        None => Ok(Query(root.node)),
        Some(_) => Err(parser.scanner.syntax_error()),
    }
}

struct StandardParser<'t, 'n> {
    scanner: Scanner<'t>,
    normalize: Normalize<'n>,
}

impl StandardParser<'_, '_> {
    /// Parses operands for as long as the operators between them bind tighter than `precedence`.
    fn expression(&mut self, precedence: u8, depth: u32) -> Result<Operand> {
        let mut left = self.operand(depth + 1)?;
        loop {
            self.scanner.skip_spaces();
            let before = self.scanner.rest;
            match self.operator()?.filter(|operator| operator.precedence() > precedence) {
                Some(operator) => {
                    let right = self.expression(operator.precedence(), depth + 1)?;
                    left = left.join(operator, right)?;
                }
                None => {
                    self.scanner.rest = before;
                    return Ok(left);
                }
            }
        }
    }

    fn operator(&mut self) -> Result<Option<Operator>> {
        let scanner = &mut self.scanner;
        let distance = match scanner.advance() {
            Some('&') => return Ok(Some(Operator::And)),
            Some('|') => return Ok(Some(Operator::Or)),
            Some('<') if scanner.accept('-') => "1",
            Some('<') => scanner.take_while(|c| c.is_ascii_digit()),
            _ => "",
        };
        if distance.is_empty() {
            return Ok(None);
        }
        let operator = Operator::phrase(distance.parse().unwrap_or(i64::MAX))?;
        Ok((scanner.accept('>') && scanner.peek().is_some()).then_some(operator))
    }

    fn operand(&mut self, depth: u32) -> Result<Operand> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        self.scanner.skip_spaces();
        if self.scanner.accept('!') {
            return self.operand(depth + 1)?.negated();
        }
        if !self.scanner.accept('(') {
            let term = self.term()?;
            return (self.normalize)(term);
        }
        let inner = self.expression(0, depth)?;
        if self.scanner.accept(')') { Ok(inner) } else { Err(self.scanner.syntax_error()) }
    }

    fn term(&mut self) -> Result<Term<'static>> {
        let scanner = &mut self.scanner;
        let lexeme = match scanner.peek() {
            None => {
                return Err(Error::syntax(format!("no operand in tsquery: \"{}\"", scanner.text)));
            }
            Some(':') => return Err(scanner.syntax_error()),
            Some(_) => Cow::Owned(scanner.lexeme(is_operator)?),
        };
        let is_label = |c: char| c == '*' || Weight::from_letter(c).is_some();
        let labels = if scanner.accept(':') { scanner.take_while(is_label) } else { "" };
        let weights =
            labels.chars().filter_map(Weight::from_letter).fold(0, |all, w| all | w.bit());
        Ok(Term { lexeme, weights, is_prefix: labels.contains('*') })
    }
}

/// Parses the web search syntax, which has quoted phrases, `or` and `-`. Any text is valid.
pub(crate) fn parse_web_search(text: &str, normalize: Normalize<'_>) -> Result<Query<'static>> {
    let mut scanner = Scanner::new("tsquery", text);
    let (mut alternatives, mut conjunction) = (Operand::default(), Operand::default());
    loop {
        let skipped = scanner.take_while(|c| is_space(c) || is_operator(c) || c == '-');
        let lexeme = match scanner.accept('"') {
            true => (scanner.take_while(|c| c != '"'), scanner.advance()).0.to_owned(),
            false => {
                let mut word: String = scanner.advance().into_iter().collect();
                let is_end = |c| is_space(c) || is_operator(c) || matches!(c, '"' | ':');
                word.push_str(scanner.take_while(|c| !is_end(c)));
                word
            }
        };
        let operand = normalize(Term { lexeme: Cow::Owned(lexeme), ..Term::default() })?;
        let operand = skipped.matches('-').try_fold(operand, |operand, _| operand.negated())?;
        conjunction = conjunction.join(Operator::And, operand)?;
        scanner.take_while(|c| is_space(c) || is_operator(c));
        if scanner.peek().is_none() {
            return Ok(Query(alternatives.join(Operator::Or, conjunction)?.node));
        }
        if accept_or(&mut scanner) {
            alternatives = alternatives.join(Operator::Or, std::mem::take(&mut conjunction))?;
        }
    }
}

/// Consumes the word `or` if it is next and an operand can follow it. Returns whether it did.
fn accept_or(scanner: &mut Scanner<'_>) -> bool {
    let Some((word, rest)) = scanner.rest.split_at_checked(2) else { return false };
    let mut following = rest.chars();
    let is_or = word.eq_ignore_ascii_case("or")
        && following.next().is_some_and(|c| !is_letter_or_digit(c) && !matches!(c, '-' | '_'))
        && following.any(|c| !is_space(c));
    if is_or {
        scanner.rest = rest;
    }
    is_or
}
