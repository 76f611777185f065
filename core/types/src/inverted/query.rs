//! Conditions on the terms of a row.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult, wire_struct};
use bytes::Bytes;

use super::tokens::InvertedColumn;
use crate::RowRef;
use crate::schema::ColumnIndex;

/// The maximum number of nodes in a query that is worth evaluating.
const NODES_MAX: usize = 4_096;
/// The maximum height of a query that is worth evaluating.
pub(super) const DEPTH_MAX: usize = 32;
/// The number of operands of a conjunction beyond which the others are left to the recheck.
pub(super) const CONJUNCTS_MAX: usize = 32;

/// A condition on the terms under which an inverted index lists a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TermQuery {
    /// The row has this term.
    Term(Vec<u8>),
    /// The row has a term that begins with these bytes.
    Prefix(Vec<u8>),
    /// At least this many of the operands hold. The number is never zero.
    AtLeast(usize, Vec<TermQuery>),
}

/// The request of a scan of an inverted index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TermSearch {
    pub query: TermQuery,
    /// Whether the scan must return only the rows that `query` selects, instead of at least those.
    pub is_exact: bool,
}

wire_struct!(TermSearch { query, is_exact });

impl TermSearch {
    /// Decodes the [`Wire`] form. Fails with XX000 if `encoded` is invalid.
    pub fn decode(encoded: &[u8]) -> SqlResult<TermSearch> {
        let search = TermSearch::read(&mut Reader::new(Bytes::copy_from_slice(encoded), "search"));
        search.map_err(|error| SqlError::internal(error.to_string()))
    }
}

// In the constructors, `None` stands for a condition that the index cannot narrow down.
impl TermQuery {
    /// The query that selects no row.
    pub const NOTHING: TermQuery = TermQuery::AtLeast(1, Vec::new());

    /// Returns a query for the rows that satisfy all `operands`.
    pub fn all(operands: impl IntoIterator<Item = Option<TermQuery>>) -> Option<TermQuery> {
        let mut all = Vec::new();
        for operand in operands.into_iter().flatten() {
            match operand {
                TermQuery::AtLeast(count, nested) if count == nested.len() => all.extend(nested),
                operand => all.push(operand),
            }
        }
        all.sort_unstable();
        all.dedup();
        let spacing = all.len().div_ceil(CONJUNCTS_MAX).max(1);
        let kept: Vec<TermQuery> = all.into_iter().step_by(spacing).collect();
        TermQuery::at_least(kept.len(), kept)
    }

    /// Returns a query for the rows that satisfy any of `operands`.
    pub fn any(operands: impl IntoIterator<Item = Option<TermQuery>>) -> Option<TermQuery> {
        let mut any = Vec::new();
        for operand in operands {
            match operand? {
                TermQuery::AtLeast(1, nested) => any.extend(nested),
                operand => any.push(operand),
            }
        }
        TermQuery::at_least(1, any)
    }

    /// Returns a query for the rows that satisfy at least `count` of `operands`.
    pub fn at_least(count: usize, mut operands: Vec<TermQuery>) -> Option<TermQuery> {
        match (count, operands.len()) {
            (0, _) => None,
            (1, 1) => operands.pop(),
            _ => Some(TermQuery::AtLeast(count, operands))
                .filter(|query| query.node_count() <= NODES_MAX && query.depth() <= DEPTH_MAX),
        }
    }

    fn operands(&self) -> &[TermQuery] {
        match self {
            TermQuery::AtLeast(_, operands) => operands,
            TermQuery::Term(_) | TermQuery::Prefix(_) => &[],
        }
    }

    fn node_count(&self) -> usize {
        1 + self.operands().iter().map(TermQuery::node_count).sum::<usize>()
    }

    fn depth(&self) -> usize {
        1 + self.operands().iter().map(TermQuery::depth).max().unwrap_or(0)
    }

    /// Returns whether the query selects a row that has exactly `terms`.
    pub fn selects(&self, terms: &[Vec<u8>]) -> bool {
        match self {
            TermQuery::Term(start) | TermQuery::Prefix(start) => {
                terms.iter().any(|term| term.starts_with(start))
            }
            TermQuery::AtLeast(count, operands) => {
                operands.iter().filter(|operand| operand.selects(terms)).count() >= *count
            }
        }
    }

    /// Returns whether the query selects `row` in an index on `columns`, which are given with their
    /// positions in the row.
    pub fn selects_row(
        &self,
        columns: &[(ColumnIndex, InvertedColumn)],
        row: RowRef<'_>,
    ) -> SqlResult<bool> {
        let mut terms = Vec::new();
        for (at, column) in columns {
            column.add_terms(&row.datum(usize::from(*at))?, &mut terms);
        }
        Ok(self.selects(&terms))
    }

    /// Returns whether every conjunct of `other` is also one of this query.
    pub fn implies(&self, other: &TermQuery) -> bool {
        other.conjuncts().iter().all(|conjunct| self.conjuncts().contains(conjunct))
    }

    fn conjuncts(&self) -> &[TermQuery] {
        match self {
            TermQuery::AtLeast(count, operands) if *count == operands.len() => operands,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns key prefixes such that every selected row has an index entry with one of them. Where
    /// there is a choice, it minimizes the sum of `frequency`, which estimates the entries with a
    /// prefix.
    pub fn cover(&self, frequency: &dyn Fn(&[u8]) -> usize) -> Vec<&[u8]> {
        match self {
            TermQuery::Term(start) | TermQuery::Prefix(start) => vec![start],
            TermQuery::AtLeast(count, operands) => {
                let mut covers: Vec<_> = operands.iter().map(|of| of.cover(frequency)).collect();
                if *count > 1 {
                    let total = |cover: &Vec<&[u8]>| cover.iter().map(|of| frequency(of)).sum();
                    covers.sort_by_cached_key::<usize, _>(total);
                }
                covers.truncate((operands.len() + 1).saturating_sub(*count));
                covers.concat()
            }
        }
    }

    /// Returns the term that all rows have which can have a term with the given [`Prefix`]. A
    /// search uses it if too many terms have that prefix.
    ///
    /// [`Prefix`]: TermQuery::Prefix
    pub fn fallback_term(prefix: &[u8]) -> Vec<u8> {
        prefix.iter().copied().take(1).chain([0]).collect()
    }

    fn read_at(r: &mut Reader, depth: usize) -> CodecResult<TermQuery> {
        Ok(match r.u8()? {
            0 => TermQuery::Term(r.bytes()?.to_vec()),
            1 => TermQuery::Prefix(r.bytes()?.to_vec()),
            2 if depth < DEPTH_MAX => match r.varint_as::<usize>()? {
                0 => return r.invalid("term query requires no operand"),
                count => TermQuery::AtLeast(count, r.list(|r| TermQuery::read_at(r, depth + 1))?),
            },
            tag => return r.unknown_tag(tag),
        })
    }
}

impl Wire for TermQuery {
    fn write(&self, w: &mut Writer) {
        match self {
            TermQuery::Term(bytes) | TermQuery::Prefix(bytes) => {
                w.u8(u8::from(matches!(self, TermQuery::Prefix(_))));
                w.bytes(bytes);
            }
            TermQuery::AtLeast(count, operands) => {
                w.u8(2);
                w.varint(*count as u64);
                w.list(operands, |w, operand| operand.write(w));
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<TermQuery> {
        TermQuery::read_at(r, 0)
    }
}
