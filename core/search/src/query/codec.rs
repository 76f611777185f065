//! The stored and the binary format of a `tsquery`.
//!
//! The stored form begins with a *sort key*, which orders queries as PostgreSQL does. PostgreSQL
//! ignores weights and prefix marks when it compares queries, so these follow the key. A key by
//! itself is also a valid stored form.
//!
//! | bytes | field |
//! |---|---|
//! | 4, 4 | the number of nodes, and the bytes of the lexemes |
//! | per operator | its tag, the right operand, the left operand, and the inverted distance of a phrase |
//! | per term | its tag, 4 bytes of its checksum, the text, `00` |
//! | 1 per term | the weights, and 16 for a prefix |

use std::borrow::Cow;

use super::tree::{DEPTH_MAX, Node, Operator, Query, Term, too_deep};
use crate::characters::legacy_crc;
use crate::error::{Error, Result};
use crate::vector::{CONTENT_BYTES_MAX, LEXEME_BYTES_MAX};
use crate::wire::WireReader;

pub(super) const PHRASE: u8 = 0;
pub(super) const OR: u8 = 1;
pub(super) const AND: u8 = 2;
pub(super) const NOT: u8 = 3;
const TERM: u8 = 4;
const WEIGHTS: u8 = 15;
const PREFIX: u8 = 16;

/// The codes of the binary format. That of an operator is 4 minus its tag.
const WIRE_TERM: u8 = 1;
const WIRE_OPERATOR: u8 = 2;

pub(super) fn tag_of(operator: Operator) -> u8 {
    match operator {
        Operator::And => AND,
        Operator::Or => OR,
        Operator::Phrase(_) => PHRASE,
    }
}

/// Appends the part of a sort key that stands for `term`.
pub(super) fn write_term_key(term: &Term<'_>, out: &mut Vec<u8>) {
    out.push(TERM);
    // The checksums are compared as signed numbers, in descending order.
    out.extend((legacy_crc(term.lexeme.as_bytes()) ^ 0x7FFF_FFFF).to_be_bytes());
    out.extend_from_slice(term.lexeme.as_bytes());
    out.push(0);
}

fn write_key(node: &Node<'_>, out: &mut Vec<u8>) {
    match node {
        Node::Term(term) => write_term_key(term, out),
        Node::Not(operand) => {
            out.push(NOT);
            write_key(operand, out);
        }
        Node::Binary(binary) => {
            out.push(tag_of(binary.operator));
            write_key(&binary.right, out);
            write_key(&binary.left, out);
            if let Operator::Phrase(distance) = binary.operator {
                out.extend((!distance).to_be_bytes());
            }
        }
    }
}

/// Returns the part of a stored query by which it is compared.
pub fn sort_key(stored: &[u8]) -> &[u8] {
    let terms = || -> Result<usize> {
        let mut reader = WireReader(stored);
        let nodes = reader.u32()?;
        reader.u32()?;
        (nodes > 0).then(|| read_key(&mut reader, 0)).transpose()?;
        Ok(reader.0.len())
    };
    &stored[..stored.len() - terms().unwrap_or(0)]
}

fn read_key<'a>(reader: &mut WireReader<'a>, depth: u32) -> Result<Node<'a>> {
    if depth >= DEPTH_MAX {
        return Err(too_deep());
    }
    match reader.u8()? {
        TERM => {
            reader.bytes(4)?;
            let lexeme = Cow::Borrowed(reader.terminated_text()?);
            Ok(Node::Term(Term { lexeme, ..Term::default() }))
        }
        NOT => read_key(reader, depth + 1)?.negated(),
        tag => {
            let (right, left) = (read_key(reader, depth + 1)?, read_key(reader, depth + 1)?);
            let operator = match tag {
                AND => Operator::And,
                OR => Operator::Or,
                _ => Operator::Phrase(!reader.u16()?),
            };
            Node::binary(operator, left, right)
        }
    }
}

/// Gives the terms of `node` the flags that `reader` has left, if any.
fn read_flags(node: &mut Node<'_>, reader: &mut WireReader<'_>) {
    match node {
        _ if reader.0.is_empty() => {}
        Node::Term(term) => {
            let flags = reader.u8().unwrap_or(0);
            (term.weights, term.is_prefix) = (flags & WEIGHTS, flags & PREFIX != 0);
        }
        Node::Not(operand) => read_flags(operand, reader),
        Node::Binary(binary) => {
            read_flags(&mut binary.right, reader);
            read_flags(&mut binary.left, reader);
        }
    }
}

fn receive_node<'a>(reader: &mut WireReader<'a>, depth: u32) -> Result<Node<'a>> {
    if depth >= DEPTH_MAX {
        return Err(too_deep());
    }
    let operator = match (reader.u8()?, reader.u8()?) {
        (WIRE_TERM, weights @ 0..=WEIGHTS) => {
            let (is_prefix, lexeme) = (reader.u8()? != 0, reader.terminated_text()?);
            if lexeme.is_empty() || lexeme.len() > LEXEME_BYTES_MAX {
                return Err(Error::invalid_binary("invalid tsquery: operand of invalid length"));
            }
            return Ok(Node::Term(Term { lexeme: Cow::Borrowed(lexeme), weights, is_prefix }));
        }
        (WIRE_OPERATOR, code @ 1..=4) => match 4 - code {
            NOT => return receive_node(reader, depth + 1)?.negated(),
            AND => Operator::And,
            OR => Operator::Or,
            _ => Operator::phrase(reader.u16()?.into())?,
        },
        _ => return Err(Error::invalid_binary("invalid tsquery: unrecognized node")),
    };
    let (right, left) = (receive_node(reader, depth + 1)?, receive_node(reader, depth + 1)?);
    Node::binary(operator, left, right)
}

impl<'a> Query<'a> {
    /// Returns the stored form.
    ///
    /// # Errors
    /// `54000` if the lexemes are too long in total.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let Some(root) = &self.0 else { return Ok(vec![0; 8]) };
        let terms = root.terms();
        let bytes: usize = terms.iter().map(|term| term.lexeme.len() + 1).sum();
        if bytes > CONTENT_BYTES_MAX {
            return Err(Error::limit("tsquery is too large"));
        }
        let mut out = [root.node_count() as u32, bytes as u32].map(u32::to_be_bytes).concat();
        write_key(root, &mut out);
        out.extend(terms.iter().map(|term| term.weights | if term.is_prefix { PREFIX } else { 0 }));
        Ok(out)
    }

    /// Decodes the stored form. Fails if it is malformed.
    pub fn decode(stored: &'a [u8]) -> Result<Query<'a>> {
        let mut reader = WireReader(stored);
        let nodes = reader.u32()?;
        reader.u32()?;
        let mut root = (nodes > 0).then(|| read_key(&mut reader, 0)).transpose()?;
        root.iter_mut().for_each(|root| read_flags(root, &mut reader));
        reader.finish().map(|()| Query(root))
    }

    /// Appends PostgreSQL's binary format.
    pub fn send(&self, out: &mut Vec<u8>) {
        out.extend((self.0.as_ref().map_or(0, Node::node_count) as u32).to_be_bytes());
        let Some(root) = &self.0 else { return };
        root.walk(&mut |node| match node {
            Node::Term(term) => {
                out.extend([WIRE_TERM, term.weights, u8::from(term.is_prefix)]);
                out.extend_from_slice(term.lexeme.as_bytes());
                out.push(0);
            }
            Node::Not(_) => out.extend([WIRE_OPERATOR, 4 - NOT]),
            Node::Binary(binary) => {
                out.extend([WIRE_OPERATOR, 4 - tag_of(binary.operator)]);
                if let Operator::Phrase(distance) = binary.operator {
                    out.extend(distance.to_be_bytes());
                }
            }
        });
    }

    /// Decodes PostgreSQL's binary format.
    ///
    /// # Errors
    /// `08P01` or `22P03` for malformed input.
    pub fn receive(bytes: &'a [u8]) -> Result<Query<'a>> {
        let mut reader = WireReader(bytes);
        let nodes = reader.u32()? as usize;
        let root = (nodes > 0).then(|| receive_node(&mut reader, 0)).transpose()?;
        if root.as_ref().map_or(0, Node::node_count) != nodes {
            return Err(Error::invalid_binary("malformed tsquery: wrong number of nodes"));
        }
        reader.finish().map(|()| Query(root))
    }
}
