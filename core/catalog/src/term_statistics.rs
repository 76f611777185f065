//! The frequencies of the parts of arrays, `jsonb` values, `tsvector` values and `hstore` values.
//!
//! Such values are rarely equal, so a list of common values says nothing about `tags @> '{7}'`.
//! They are instead split into the [terms](basalt_types::inverted) of an inverted index, whether or
//! not the column has one. A condition is estimated from the terms that the index would search for.
//!
//! Only hashes of the terms are kept, which bounds their size.
//!
//! Source: J. Misra and D. Gries, "Finding Repeated Elements", 1982.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basalt_types::inverted::{InvertedColumn, OperatorClass, TermQuery};
use basalt_types::{Datum, SqlType};
use xxhash_rust::xxh3::xxh3_64;

/// The number of terms whose counts are part of the statistics.
const COMMON_TERMS_MAX: usize = 256;
/// The number of terms that are counted at a time.
const COUNTERS_MAX: usize = 4_096;
/// The size in bytes of the largest value that is split, and of all such values of one column.
const VALUE_BYTES_MAX: usize = 32 << 10;
const SAMPLE_BYTES_MAX: usize = 4 << 20;
/// The number of bytes of a value that are split for the cost of scanning one row.
const BYTES_PER_ROW: usize = 16;
/// The assumed fraction of the values that have a term with a given prefix.
const PREFIX_FRACTION: f64 = 0.01;
/// The factor by which a term must be more frequent than a rare one to be worth a plan of its own.
const SKEW_MIN: u32 = 4;

/// Returns the ways in which values of type `ty` are split into terms. There are none for a scalar.
pub fn term_columns(ty: SqlType) -> impl Iterator<Item = InvertedColumn> {
    use OperatorClass::{Elements, Jsonb, JsonbPaths, Lexemes};
    let hstore = (ty == SqlType::Hstore).then(|| OperatorClass::all().find(|of| of.accepts(ty)));
    // Paths come first, because they tell more about a containment than keys and values do.
    let classes = [JsonbPaths, Jsonb, Elements, Lexemes].into_iter().chain(hstore.flatten());
    let accepted = (0_u8..).zip(classes).filter(move |(_, class)| class.accepts(ty));
    accepted.map(move |(position, class)| InvertedColumn { position, ty, class })
}

/// The numbers of sampled values of one column that have each term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermStatistics {
    /// The number of values that were split, or 0 if the column has no such statistics.
    values: u32,
    /// The hashes of the most common terms with their counts, most common first.
    common: Vec<(u64, u32)>,
    /// An upper bound for the count of any other term.
    rare: u32,
}

basalt_base::wire_struct!(TermStatistics { values, common, rare });

impl TermStatistics {
    fn new(values: u32, counts: BTreeMap<u64, u32>, rare: u32) -> TermStatistics {
        let mut common: Vec<_> = counts.into_iter().collect();
        common.sort_by_key(|(_, count)| Reverse(*count));
        let rare = common.get(COMMON_TERMS_MAX).map_or(rare, |(_, count)| rare.max(*count));
        common.truncate(COMMON_TERMS_MAX);
        common.shrink_to_fit();
        TermStatistics { values, common, rare }
    }

    /// Returns the statistics of these values together with the `other` ones.
    #[must_use]
    pub fn merge(&self, other: &TermStatistics) -> TermStatistics {
        let mut counts = BTreeMap::<u64, u32>::new();
        for (hash, count) in self.common.iter().chain(&other.common) {
            let total = counts.entry(*hash).or_default();
            *total = total.saturating_add(*count);
        }
        let values = self.values.saturating_add(other.values);
        TermStatistics::new(values, counts, self.rare.max(other.rare))
    }

    /// Returns whether some terms are much more frequent than others.
    pub fn is_skewed(&self) -> bool {
        self.common.first().is_some_and(|(_, most)| *most / SKEW_MIN >= self.rare.max(1))
    }

    /// Returns the fraction of the values that `query` selects if its terms are independent, or
    /// `None` without statistics. The terms must be those of [`term_columns`].
    pub fn fraction(&self, query: &TermQuery) -> Option<f64> {
        (self.values > 0).then(|| self.estimate(query))
    }

    fn estimate(&self, query: &TermQuery) -> f64 {
        let fraction = match query {
            TermQuery::Term(term) => {
                let hash = xxh3_64(term);
                let count = match self.common.iter().find(|(known, _)| *known == hash) {
                    Some((_, count)) => f64::from(*count),
                    None => f64::from(self.rare.max(1)) / 2.0,
                };
                count / f64::from(self.values)
            }
            TermQuery::Prefix(_) => PREFIX_FRACTION,
            TermQuery::AtLeast(count, operands) => {
                let fractions = operands.iter().map(|operand| self.estimate(operand));
                match *count {
                    all if all == operands.len() => fractions.product(),
                    1 => 1.0 - fractions.map(|fraction| 1.0 - fraction).product::<f64>(),
                    some => fractions.sum::<f64>() / some as f64,
                }
            }
        };
        fraction.clamp(0.0, 1.0)
    }
}

/// A counter of the frequent terms in the values of one column, whose memory is bounded.
pub struct TermCounter {
    columns: Vec<InvertedColumn>,
    counts: BTreeMap<u64, u32>,
    /// The number of times that all counts were decremented to make room. No count is too low by
    /// more.
    decrements: u32,
    values: u32,
    bytes: usize,
}

impl TermCounter {
    pub fn new(ty: SqlType) -> TermCounter {
        let columns = term_columns(ty).collect();
        TermCounter { columns, counts: BTreeMap::new(), decrements: 0, values: 0, bytes: 0 }
    }

    /// Counts the terms of `value`. Returns the work that this took, in units of scanned rows.
    pub fn add(&mut self, value: &Datum) -> usize {
        if self.columns.is_empty() || value.is_null() || self.bytes > SAMPLE_BYTES_MAX {
            return 0;
        }
        let bytes = value.data_bytes();
        if bytes > VALUE_BYTES_MAX {
            return 0;
        }
        let mut terms = Vec::new();
        for column in &self.columns {
            column.add_terms(value, &mut terms);
        }
        let mut hashes: Vec<u64> = terms.iter().map(|term| xxh3_64(term)).collect();
        hashes.sort_unstable();
        hashes.dedup();
        for hash in hashes {
            *self.counts.entry(hash).or_default() += 1;
        }
        while self.counts.len() > COUNTERS_MAX {
            self.decrements += 1;
            self.counts.retain(|_, count| {
                *count -= 1;
                *count > 0
            });
        }
        (self.values, self.bytes) = (self.values + 1, self.bytes + bytes);
        terms.len() + bytes / BYTES_PER_ROW
    }

    pub fn finish(mut self) -> TermStatistics {
        for count in self.counts.values_mut() {
            *count += self.decrements / 2;
        }
        TermStatistics::new(self.values, self.counts, self.decrements)
    }
}
