//! Per-session sequence state for `currval` and `lastval`.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, wire_struct};

/// The most recent value of each sequence that the session has used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionSequences {
    values: BTreeMap<TableId, i64>,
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
        self.values.insert(sequence, value);
    }

    pub fn current_value(&self, sequence: TableId) -> Option<i64> {
        self.values.get(&sequence).copied()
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

wire_struct!(SessionSequences { values, last });
