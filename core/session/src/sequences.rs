//! Per-session sequence state for `currval` and `lastval`, and the values that a session has
//! fetched ahead.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState, TableId, Wire};

/// The most recent value of each sequence that the session has used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionSequences {
    /// The values, which a clone shares until either copy changes. The map is never empty.
    values: Option<Arc<BTreeMap<TableId, i64>>>,
    /// The sequence of the most recent `nextval` call, which `lastval` refers to.
    last: Option<TableId>,
}

impl SessionSequences {
    /// Records a value returned by `nextval`.
    pub fn record_nextval(&mut self, sequence: TableId, value: i64) {
        self.last = Some(sequence);
        self.set(sequence, value);
    }

    /// Records a value assigned by `setval`.
    pub fn set(&mut self, sequence: TableId, value: i64) {
        Arc::make_mut(self.values.get_or_insert_default()).insert(sequence, value);
    }

    pub fn current_value(&self, sequence: TableId) -> Option<i64> {
        self.values.as_ref()?.get(&sequence).copied()
    }

    /// Iterates over the sequences and their current values, in the order of their IDs.
    pub fn values(&self) -> impl Iterator<Item = (TableId, i64)> {
        self.values.as_deref().into_iter().flatten().map(|(sequence, value)| (*sequence, *value))
    }

    /// Returns `lastval`. Fails with SQLSTATE 55000 before the first `nextval`.
    pub fn last_value(&self) -> SqlResult<i64> {
        self.last.and_then(|last| self.current_value(last)).ok_or_else(|| {
            let message = "lastval is not yet defined in this session";
            SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        })
    }

    /// Returns the sequence whose value `lastval` returns, if any.
    pub fn last_sequence(&self) -> Option<TableId> {
        self.last
    }
}

impl Wire for SessionSequences {
    fn write(&self, w: &mut Writer) {
        self.values.as_deref().unwrap_or(&BTreeMap::new()).write(w);
        self.last.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<SessionSequences> {
        let values: BTreeMap<TableId, i64> = Wire::read(r)?;
        let values = (!values.is_empty()).then(|| Arc::new(values));
        Ok(SessionSequences { values, last: Wire::read(r)? })
    }
}

/// The values of other replica sets' sequences that a session has fetched for later statements.
///
/// Unlike [`SessionSequences`], they never leave the session's instance, and no retry restores
/// them, so each is used at most once.
#[derive(Debug, Default)]
pub struct CachedValues(BTreeMap<TableId, Cached>);

#[derive(Debug)]
struct Cached {
    /// The catalog version before the values were fetched.
    version: CatalogVersion,
    /// The value that precedes `values`, which was the last one to be taken.
    previous: i64,
    values: VecDeque<i64>,
}

impl CachedValues {
    /// Takes up to `count` values of `sequence`, or returns `None` if there is none.
    ///
    /// The values are discarded if the catalog `version` has changed, or if the session's `current`
    /// value of the sequence has come from elsewhere, because they would then be out of order.
    pub fn take(
        &mut self,
        sequence: TableId,
        count: usize,
        version: CatalogVersion,
        current: Option<i64>,
    ) -> Option<Vec<i64>> {
        let mut cached = self.0.remove(&sequence)?;
        if (cached.version, Some(cached.previous)) != (version, current) {
            return None;
        }
        let taken: Vec<i64> = cached.values.drain(..count.min(cached.values.len())).collect();
        cached.previous = *taken.last()?;
        if !cached.values.is_empty() {
            self.0.insert(sequence, cached);
        }
        Some(taken)
    }

    /// Returns the first `count` of the `values` that were fetched from `sequence` in the catalog
    /// `version`, and keeps the others.
    pub fn keep(
        &mut self,
        sequence: TableId,
        mut values: Vec<i64>,
        count: usize,
        version: CatalogVersion,
    ) -> Vec<i64> {
        let rest = values.split_off(count.min(values.len()));
        if let (Some(&previous), false) = (values.last(), rest.is_empty()) {
            self.0.retain(|_, cached| cached.version == version);
            self.0.insert(sequence, Cached { version, previous, values: rest.into() });
        }
        values
    }

    /// Discards the values of `sequence`.
    pub fn discard(&mut self, sequence: TableId) {
        self.0.remove(&sequence);
    }
}
