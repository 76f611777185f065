//! The implicit table locks that a transaction holds without a trace in its writes or row locks.
//!
//! In PostgreSQL, a query holds `ACCESS SHARE` on its tables and `nextval` holds `ROW EXCLUSIVE` on
//! its sequence until the transaction ends. Only a later [table lock](crate::table_locks) looks at
//! them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use basalt_base::{TableId, TransactionProgress};
use basalt_types::lock_tag::TableLockMode;

/// The tables that one transaction has used on this leader. A running statement can add one,
/// because the name of a sequence may be computed.
#[derive(Debug, Default)]
pub(super) struct TableUses {
    /// The number of the first statement that has used each table in each mode.
    first_statements: RefCell<BTreeMap<(TableId, TableLockMode), u64>>,
    /// An upper bound of those numbers.
    last_statement: Cell<u64>,
}

impl TableUses {
    /// Records that the statement of `progress` uses `table` in `mode`.
    pub fn add(&self, table: TableId, mode: TableLockMode, progress: TransactionProgress) {
        let statement = progress.completed_statements + 1;
        self.last_statement.update(|last| last.max(statement));
        self.first_statements.borrow_mut().entry((table, mode)).or_insert(statement);
    }

    /// Forgets the uses of the statements that `progress` no longer includes.
    pub fn roll_back(&mut self, progress: TransactionProgress) {
        if self.last_statement.get() > progress.completed_statements {
            self.last_statement.set(progress.completed_statements);
            self.first_statements
                .get_mut()
                .retain(|_, first| *first <= progress.completed_statements);
        }
    }

    /// Returns whether any of the tables satisfies `is_wanted`.
    pub fn has_any(&self, is_wanted: impl Fn(TableId) -> bool) -> bool {
        self.first_statements.borrow().keys().any(|(table, _)| is_wanted(*table))
    }

    pub fn contains(&self, table: TableId, mode: TableLockMode) -> bool {
        self.first_statements.borrow().contains_key(&(table, mode))
    }
}
