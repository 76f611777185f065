//! What a session remembers of sequences: `currval` and `lastval`.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, wire_struct};

/// The values that `nextval` gave this session last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionSequences {
    values: BTreeMap<TableId, i64>,
    /// Whose value `lastval` is.
    last: Option<TableId>,
}

impl SessionSequences {
    /// `nextval` gave a value.
    pub fn given(&mut self, sequence: TableId, value: i64) {
        self.last = Some(sequence);
        self.set(sequence, value);
    }

    /// `setval` set it.
    pub fn set(&mut self, sequence: TableId, value: i64) {
        self.values.insert(sequence, value);
    }

    pub fn current_value(&self, sequence: TableId) -> Option<i64> {
        self.values.get(&sequence).copied()
    }

    /// `55000` before the first `nextval`.
    pub fn last_value(&self) -> SqlResult<i64> {
        self.last.and_then(|last| self.current_value(last)).ok_or_else(|| {
            let message = "lastval is not yet defined in this session";
            SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        })
    }
}

wire_struct!(SessionSequences { values, last });
