//! The priority that work gains with each conflict, so that it finishes under any load.
//!
//! | conflicts so far | the next attempt |
//! |---|---|
//! | one | reserves what it reads of the table on which it conflicted |
//! | two | reserves all that it reads, each time for twice as long |
//! | six | also locks the tables on which it conflicted against other writers |

use basalt_base::{Reservation, SqlError, SqlState, TableFilter, TableId};

use crate::retry::RetryScope;

/// The number of conflicts after which tables are locked.
const LOCKING_CONFLICTS: u32 = 6;
/// The number of conflicts after which the work fails. Only work that may not lock its tables, or
/// that keeps causing deadlocks, gets this far.
const CONFLICTS_MAX: u32 = 100;
/// The time for which the first reservation holds.
const FIRST_HOLD_MS: u64 = 100;

/// The conflicts of one statement or transaction with other transactions.
#[derive(Clone, Debug, Default)]
pub struct Contention {
    conflicts: u32,
    /// The tables that the conflicts have named, in the order in which they are locked.
    tables: Vec<TableId>,
}

/// Returns the table of the row on which the serialization failure `error` arose, if it names one.
pub fn contested_table(error: &SqlError) -> Option<TableId> {
    let is_conflict = error.state == SqlState::SerializationFailure;
    error.fields.quoted.as_ref().filter(|_| is_conflict).map(|row| row.table)
}

impl Contention {
    /// Records that an attempt has failed with `error`. Returns whether another transaction has
    /// caused that, and the work is entitled to another attempt.
    pub fn record(&mut self, error: &SqlError) -> bool {
        let table = contested_table(error);
        let has_rival = table.is_some()
            || error.state == SqlState::DeadlockDetected
            || error.is_statement_outdated();
        if !has_rival || !RetryScope::Routine.cures(error) {
            return false;
        }
        self.conflicts += 1;
        if let Some(table) = table
            && let Err(at) = self.tables.binary_search(&table)
        {
            self.tables.insert(at, table);
        }
        self.conflicts <= CONFLICTS_MAX
    }

    /// Returns the reservation for the reads of the next attempt, if it needs one.
    #[inline]
    pub fn reservation(&self) -> Option<Reservation> {
        let tables = match self.conflicts {
            0 => return None,
            1 => Some(TableFilter::of(&self.tables)).filter(|tables| !tables.is_empty())?,
            _ => TableFilter::ALL,
        };
        Some(Reservation::new(tables, FIRST_HOLD_MS << (self.conflicts - 1).min(LOCKING_CONFLICTS)))
    }

    /// Returns the tables that the next attempt must lock before it begins.
    #[inline]
    pub fn tables_to_lock(&self) -> &[TableId] {
        if self.conflicts >= LOCKING_CONFLICTS { &self.tables } else { &[] }
    }
}
