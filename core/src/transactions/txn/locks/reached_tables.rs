//! The partitions that a statement has reached, which it could not wait for before it started.

use std::collections::BTreeSet;

use basalt_base::TableId;
use basalt_plan::TableAccess;

/// The tables that a statement with [conditional](basalt_plan::UnconditionalTables) partitions has
/// been found to use, in ascending order. Empty for any other statement.
#[derive(Clone, Debug, Default)]
pub struct ReachedTables {
    reads: Vec<TableId>,
    /// The partitions that rows have been routed to, and their index tables.
    pub writes: Vec<TableId>,
}

impl ReachedTables {
    /// Adds tables, and returns whether any is new.
    pub fn add(&mut self, reads: &BTreeSet<TableId>, writes: &[TableId]) -> bool {
        let count = self.reads.len() + self.writes.len();
        let insert = |known: &mut Vec<TableId>, table: &TableId| {
            if let Err(at) = known.binary_search(table) {
                known.insert(at, *table);
            }
        };
        reads.iter().for_each(|table| insert(&mut self.reads, table));
        writes.iter().for_each(|table| insert(&mut self.writes, table));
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
