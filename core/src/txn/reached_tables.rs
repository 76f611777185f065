//! The partitions that a statement has reached, which it could not wait for before it started.

use std::collections::BTreeSet;

use basalt_base::TableId;
use basalt_plan::TableAccess;

/// The tables that a statement with [conditional](basalt_plan::UnconditionalTables) partitions has
/// been found to use. Empty for any other statement.
#[derive(Clone, Debug, Default)]
pub struct ReachedTables {
    pub reads: BTreeSet<TableId>,
    /// The partitions that rows have been routed to, and their index tables.
    pub writes: BTreeSet<TableId>,
}

impl ReachedTables {
    /// Adds tables, and returns whether any is new.
    pub fn add(&mut self, reads: &BTreeSet<TableId>, writes: &[TableId]) -> bool {
        let count = self.reads.len() + self.writes.len();
        self.reads.extend(reads);
        self.writes.extend(writes);
        self.reads.len() + self.writes.len() > count
    }

    /// Returns the tables that a statement with `access` is known to read, possibly twice.
    pub fn all_reads<'a>(
        &'a self,
        access: &'a TableAccess,
    ) -> impl Iterator<Item = TableId> + Clone + 'a {
        access.relations.unconditional_reads().iter().chain(&self.reads).copied()
    }

    /// Returns the tables that a statement with `access` is known to write, possibly twice.
    pub fn all_writes<'a>(
        &'a self,
        access: &'a TableAccess,
    ) -> impl Iterator<Item = TableId> + Clone + 'a {
        access.relations.unconditional_writes().iter().chain(&self.writes).copied()
    }
}
