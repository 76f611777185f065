//! The values that a statement draws from sequences, random numbers and the clock.
//!
//! The client may have seen them, as in `INSERT … RETURNING id`, so a [replay](crate::replay) must
//! draw the same ones. They are matched by position: the third call of a statement gets the third
//! recorded value if that has the same source, and otherwise a fresh one. No value is thus used
//! twice, whatever path the statement takes.
//!
//! The rows that `SKIP LOCKED` claims are a choice of the same kind. A replay passes over all others,
//! as it would if their writers had not committed yet.

use std::collections::BTreeSet;

use basalt_base::{TableId, wire_enum, wire_struct};

/// The number of a statement's draws that are recorded.
const DRAWS_MAX: usize = 10_000;

/// The origin of a value that differs between executions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrawSource {
    Sequence(TableId),
    Random,
    Clock,
    /// The hash of a claimed row, or 0 for the start of a search for such rows.
    Claim,
}

/// One value, which for `Random` has 64 random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Draw {
    pub source: DrawSource,
    pub value: i64,
}

wire_enum!(DrawSource { 1 = Sequence(sequence), 2 = Random, 3 = Clock, 4 = Claim, });
wire_struct!(Draw { source, value });

/// The draws of the running client statement of a transaction.
#[derive(Debug, Default)]
pub struct Draws {
    /// Whether the transaction may be replayed.
    pub is_recording: bool,
    /// The values so far, without those of abandoned attempts.
    pub(crate) drawn: Vec<Draw>,
    /// The values of the statement's first execution, while it is replayed.
    pub(crate) recorded: Vec<Draw>,
    /// The claims among them, if the client knows of those.
    claims: BTreeSet<i64>,
}

impl Draws {
    /// Begins to repeat the `recorded` values, with the claims if their answer `is_sent`.
    pub(crate) fn repeat(&mut self, recorded: &[Draw], is_sent: bool) {
        let is_binding = is_sent && recorded.len() < DRAWS_MAX;
        let claims = recorded.iter().filter(|draw| is_binding && draw.source == DrawSource::Claim);
        self.claims = claims.map(|draw| draw.value).collect();
        (self.drawn, self.recorded) = (Vec::new(), recorded.to_vec());
    }

    /// Ends the repetition, and returns the number of values that it has drawn.
    pub(crate) fn end_repetition(&mut self) -> usize {
        (self.recorded, self.claims) = Default::default();
        std::mem::take(&mut self.drawn).len()
    }

    /// Returns whether the statement may claim the row with the hash `row`.
    pub fn may_claim(&self, row: i64) -> bool {
        self.claims.is_empty() || self.claims.contains(&row)
    }

    /// Returns the value that the next draw from `source` must have, if there is one.
    #[inline]
    pub fn recorded(&self, source: DrawSource) -> Option<i64> {
        let next = self.recorded.get(self.drawn.len()).filter(|_| self.drawn.len() < DRAWS_MAX)?;
        (next.source == source).then_some(next.value)
    }

    /// Records that `value` has been drawn from `source`.
    pub fn add(&mut self, source: DrawSource, value: i64) {
        if self.is_recording && self.drawn.len() < DRAWS_MAX {
            self.drawn.push(Draw { source, value });
        }
    }
}
