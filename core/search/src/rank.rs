//! `ts_rank` and `ts_rank_cd` (PostgreSQL manual, "Ranking Search Results").
//!
//! Applications sort by these numbers and compare them with thresholds, so each step is computed in
//! the same precision as in PostgreSQL.

use std::ops::Range;

use crate::error::{Budget, Error, Result};
use crate::matching::{Excerpt, Occurrence, satisfies};
use crate::query::{Node, Operator, Query, Term};
use crate::vector::{Entry, POSITION_MAX, Position, Vector, Weight};

/// The sum of `1 / n²` over all `n`, which is the most that repetitions of a lexeme can add up to.
const REPETITIONS_LIMIT: f64 = 1.644_934_066_85;
/// The distance in words beyond which two occurrences are unrelated.
const RELATED_DISTANCE_MAX: u16 = 100;
/// The cost of weighing one pair of occurrences.
const STEPS_PER_PAIR: usize = 8;

/// The values of the weights `D`, `C`, `B` and `A`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Weights([f32; 4]);

impl Default for Weights {
    fn default() -> Weights {
        Weights([0.1, 0.2, 0.4, 1.0])
    }
}

impl Weights {
    /// Takes the default for each negative value. Fails with `22023` for a value above 1.
    pub fn new(given: [f32; 4]) -> Result<Weights> {
        if given.iter().any(|value| *value > 1.0) {
            return Err(Error::invalid_parameter("weight out of range"));
        }
        let value = |at: usize| if given[at] >= 0.0 { given[at] } else { Weights::default().0[at] };
        Ok(Weights(std::array::from_fn(value)))
    }

    fn of(self, weight: Weight) -> f32 {
        self.0[weight.index()]
    }
}

/// The parameters of a ranking function.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ranking {
    pub weights: Weights,
    /// The sum of the flags that select how the rank is scaled.
    pub normalization: i32,
}

const LOG_LENGTH: i32 = 1;
const LENGTH: i32 = 2;
const COVER_DISTANCE: i32 = 4;
const LEXEMES: i32 = 8;
const LOG_LEXEMES: i32 = 16;
const BELOW_ONE: i32 = 32;

fn log2(count: usize) -> f64 {
    libm::log(count as f64) / std::f64::consts::LN_2
}

impl Ranking {
    fn has(self, flag: i32) -> bool {
        self.normalization & flag != 0
    }

    /// Returns `ts_rank`, which grows with the frequency of the terms or, if all are required, with
    /// their proximity.
    pub fn rank(self, vector: Vector<'_>, query: &Query<'_>, budget: &dyn Budget) -> Result<f32> {
        let Some(root) = query.0.as_ref().filter(|_| !vector.is_empty()) else { return Ok(0.0) };
        let mut terms = root.terms();
        terms.sort_by(|a, b| a.lexeme.cmp(&b.lexeme));
        terms.dedup_by(|a, b| a.lexeme == b.lexeme);
        let needs_all = matches!(root, Node::Binary(binary) if binary.operator != Operator::Or);
        let mut rank = match needs_all && terms.len() > 1 {
            true => self.proximity(vector, &terms, budget)?.unwrap_or(1e-20),
            false => self.frequency(vector, &terms, budget)?,
        };
        if self.has(LOG_LENGTH) {
            rank = (f64::from(rank) / log2(vector.word_count() + 1)) as f32;
        }
        if self.has(LENGTH) {
            rank /= vector.word_count() as f32;
        }
        if self.has(LEXEMES) {
            rank /= vector.len() as f32;
        }
        if self.has(LOG_LEXEMES) {
            rank = (f64::from(rank) / log2(vector.len() + 1)) as f32;
        }
        Ok(if self.has(BELOW_ONE) { rank / (rank + 1.0) } else { rank })
    }

    /// Sums the weights of each lexeme's occurrences, of which the `n`th counts `1 / n²`, except
    /// that the heaviest one counts fully.
    fn frequency(
        self,
        vector: Vector<'_>,
        terms: &[&Term<'_>],
        budget: &dyn Budget,
    ) -> Result<f32> {
        let mut rank = 0_f32;
        for entry in terms.iter().flat_map(|t| vector.find(t.lexeme.as_bytes(), t.is_prefix)) {
            budget.charge(STEPS_PER_PAIR * (1 + entry.positions().len()))?;
            let (mut sum, mut heaviest, mut its_share) = (0_f32, -1_f32, 0_f32);
            for (position, number) in positions_or_last(entry).zip(1_u32..) {
                let weight = self.weights.of(position.weight);
                let share = weight / (number * number) as f32;
                sum += share;
                if weight > heaviest {
                    (heaviest, its_share) = (weight, share);
                }
            }
            let total = f64::from(heaviest + sum - its_share) / REPETITIONS_LIMIT;
            rank = (f64::from(rank) + total) as f32;
        }
        Ok(rank / terms.len() as f32)
    }

    /// Combines the scores of all pairs of occurrences of different terms, as if they were
    /// probabilities. Returns `None` if there is no such pair.
    fn proximity(
        self,
        vector: Vector<'_>,
        terms: &[&Term<'_>],
        budget: &dyn Budget,
    ) -> Result<Option<f32>> {
        let (mut rank, mut earlier) = (None::<f32>, Vec::<Entry<'_>>::new());
        for term in terms {
            let mut last = None;
            for entry in vector.find(term.lexeme.as_bytes(), term.is_prefix) {
                budget.charge(STEPS_PER_PAIR)?;
                for other in &earlier {
                    let pairs = (1 + entry.positions().len()) * (1 + other.positions().len());
                    budget.charge(STEPS_PER_PAIR * pairs)?;
                    for score in self.pair_scores(entry, *other) {
                        let miss = |p: f32| 1.0 - f64::from(p);
                        rank = Some(rank.map_or(score, |r| (1.0 - miss(r) * miss(score)) as f32));
                    }
                }
                last = Some(entry);
            }
            earlier.extend(last);
        }
        Ok(rank)
    }

    fn pair_scores(self, first: Entry<'_>, second: Entry<'_>) -> impl Iterator<Item = f32> {
        let is_stripped = !first.has_positions() || !second.has_positions();
        let score = move |a: Position, b: Position| {
            let closeness = match a.word.abs_diff(b.word) {
                0 if !is_stripped => return None,
                distance @ 1..=RELATED_DISTANCE_MAX => {
                    (1.0 / (1.005 + 0.05 * libm::exp(f64::from(distance) / 1.5 - 2.0))) as f32
                }
                _ => 1e-30,
            };
            Some((self.weights.of(a.weight) * self.weights.of(b.weight) * closeness).sqrt())
        };
        positions_or_last(first)
            .flat_map(move |a| positions_or_last(second).filter_map(move |b| score(a, b)))
    }

    /// Returns `ts_rank_cd`, which grows with the number and density of the document's *covers*,
    /// the shortest excerpts that satisfy the query (Clarke, Cormack and Tudhope, "Relevance
    /// Ranking for One to Three Term Queries").
    pub fn cover_density(
        self,
        vector: Vector<'_>,
        query: &Query<'_>,
        budget: &dyn Budget,
    ) -> Result<f32> {
        let Some(root) = &query.0 else { return Ok(0.0) };
        let hits = Hits::find(vector, root, budget)?;
        if hits.words.is_empty() {
            return Ok(0.0);
        }
        let (mut rank, mut covers, mut closeness, mut previous) = (0_f64, 0, 0_f64, None);
        let mut from = 0;
        while let Some(cover) = hits.next_cover(root, from, budget)? {
            from = cover.start + 1;
            let words = &hits.words[cover];
            let (first, last) = (words[0].0.word, words[words.len() - 1].0.word);
            let inverse = |(at, _): &(Position, _)| 1.0 / f64::from(self.weights.of(at.weight));
            let mean_weight = words.len() as f64 / words.iter().map(inverse).sum::<f64>();
            // Words can share a position, which hides how many others are between them.
            let others = usize::from(last - first).checked_sub(words.len() - 1);
            rank += mean_weight / (1 + others.unwrap_or((words.len() - 1) / 2)) as f64;
            let middle = f64::from(first + last) / 2.0;
            closeness += previous.filter(|p| middle > *p).map_or(0.0, |p: f64| 1.0 / (middle - p));
            (previous, covers) = (Some(middle), covers + 1);
        }
        let divisors: [(i32, &dyn Fn() -> f64); 5] = [
            (LOG_LENGTH, &|| libm::log((vector.word_count() + 1) as f64)),
            (LENGTH, &|| vector.word_count() as f64),
            (COVER_DISTANCE, &|| if closeness > 0.0 { f64::from(covers) / closeness } else { 1.0 }),
            (LEXEMES, &|| vector.len() as f64),
            (LOG_LEXEMES, &|| log2(vector.len() + 1)),
        ];
        divisors.iter().filter(|(flag, _)| self.has(*flag)).for_each(|(_, by)| rank /= by());
        Ok((if self.has(BELOW_ONE) { rank / (rank + 1.0) } else { rank }) as f32)
    }
}

/// Returns the positions of `entry`, or the last possible position if it has none.
fn positions_or_last(entry: Entry<'_>) -> impl Iterator<Item = Position> {
    entry.positions().chain((!entry.has_positions()).then(|| Position::new(POSITION_MAX.into())))
}

/// The words of a document that match terms of a query.
struct Hits<'q> {
    /// The words in order, each with its part of `occurrences`.
    words: Vec<(Position, Range<usize>)>,
    occurrences: Vec<Occurrence<'q>>,
}

impl<'q> Hits<'q> {
    fn find(vector: Vector<'_>, root: &'q Node<'q>, budget: &dyn Budget) -> Result<Hits<'q>> {
        let mut found = Vec::new();
        for term in root.terms() {
            for entry in vector.find(term.lexeme.as_bytes(), term.is_prefix) {
                // The charge also bounds the memory of the list.
                budget.charge(50 * (1 + entry.positions().len()))?;
                let accepted = entry.positions().filter(|at| term.accepts(at.weight));
                found.extend(accepted.map(|at| (at, entry.bytes, term)));
            }
        }
        found.sort_by_key(|(at, lexeme, _)| (*at, *lexeme));
        let mut hits = Hits { words: Vec::new(), occurrences: Vec::new() };
        for word in found.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
            let (start, position) = (hits.occurrences.len(), u32::from(word[0].0.word));
            hits.occurrences.extend(word.iter().map(|(.., term)| Occurrence { term, position }));
            hits.words.push((word[0].0, start..hits.occurrences.len()));
        }
        Ok(hits)
    }

    /// Returns the words of the first cover that starts at the word `from` or later.
    fn next_cover(
        &self,
        root: &Node<'_>,
        from: usize,
        budget: &dyn Budget,
    ) -> Result<Option<Range<usize>>> {
        let covers = |first: usize, last: usize| {
            let part = &self.occurrences[self.words[first].1.start..self.words[last].1.end];
            satisfies(&Excerpt(part), root, budget)
        };
        for last in from..self.words.len() {
            if covers(from, last)? {
                let mut first = last;
                while !covers(first, last)? {
                    first -= 1;
                }
                return Ok(Some(first..last + 1));
            }
        }
        Ok(None)
    }
}
