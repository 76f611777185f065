//! The columns whose values a statement depends on.
//!
//! Read validation ignores a concurrent update that changes only other columns:
//!
//! ```text
//!   A: SELECT tax FROM warehouse WHERE id = 1               depends on tax
//!   B: UPDATE warehouse SET ytd = ytd + 1 WHERE id = 1      does not invalidate A's read
//! ```
//!
//! A write replaces the whole row, so a statement depends on every column of the tables that it
//! writes.
//!
//! A scan for the children of a few removed keys depends only on the rows that reference those
//! keys.

use std::collections::BTreeMap;
use std::ops::BitOr;
use std::sync::Arc;

use basalt_base::{TableId, wire_struct};
use basalt_types::schema::{ColumnIndex, TableDef};
use bytes::Bytes;

use super::foreign_key::{FkConstraint, ForeignKeyPlan};
use super::physical::{Physical, TableScan};
use super::{Plan, Prepared, RowLock};

/// A set of column positions. The columns from position 63 on share one bit, so the set contains
/// either all or none of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ColumnSet {
    bits: u64,
}

wire_struct!(ColumnSet { bits });

impl ColumnSet {
    /// The least set in sort order.
    pub const NONE: ColumnSet = ColumnSet { bits: 0 };
    /// The greatest set in sort order. It also covers columns that are added later.
    pub const ALL: ColumnSet = ColumnSet { bits: u64::MAX };

    pub fn new(columns: impl IntoIterator<Item = ColumnIndex>) -> ColumnSet {
        let bit = |column: ColumnIndex| ColumnSet::bit(column.into());
        ColumnSet { bits: columns.into_iter().map(bit).fold(0, u64::bitor) }
    }

    pub fn contains(self, column: usize) -> bool {
        self.bits & ColumnSet::bit(column) != 0
    }

    fn bit(column: usize) -> u64 {
        1 << column.min(u64::BITS as usize - 1)
    }
}

impl BitOr for ColumnSet {
    type Output = ColumnSet;

    fn bitor(self, other: ColumnSet) -> ColumnSet {
        ColumnSet { bits: self.bits | other.bits }
    }
}

/// The columns that a statement depends on, by table. It depends on all columns of a table that is
/// not listed, so the default value is always safe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColumnsRead {
    tables: BTreeMap<TableId, ColumnSet>,
    /// The purpose of all scans of one table by its primary key, if they search for children.
    pub child_search: Option<Arc<ChildSearch>>,
}

/// A search for the rows of `table` that reference one of `keys` through `columns`.
#[derive(Debug, PartialEq, Eq)]
pub struct ChildSearch {
    pub table: TableId,
    pub columns: Vec<ColumnIndex>,
    /// The keys, in the encoding of the executor's constraint locks.
    pub keys: Vec<Bytes>,
}

wire_struct!(ChildSearch { table, columns, keys });

wire_struct!(ColumnsRead {
    tables,
    #[since(4)]
    child_search
});

impl ColumnsRead {
    /// Collects the columns that the plans and foreign key checks of `prepared` use.
    pub fn for_statement(prepared: &Prepared) -> ColumnsRead {
        let (mut read, access) = (ColumnsRead::default(), &prepared.access);
        // A function's reads need not appear in the plan, and most row locks cover the whole row.
        if !access.relations.calls.is_empty()
            || access.locking.strongest_lock > Some(RowLock::KeyShare)
        {
            return read;
        }
        let subqueries = prepared.subqueries.iter().map(|subquery| &subquery.plan);
        for plan in subqueries.chain([&prepared.plan]) {
            match plan {
                Plan::Point(point) => read.add(&point.table, point.columns.iter().copied()),
                plan => {
                    let trees = plan.source().into_iter().chain(plan.row_queries());
                    trees.for_each(|tree| read.add_scans(tree));
                }
            }
        }
        for plan in prepared.foreign_keys.iter() {
            for key in &plan.keys {
                read.add(&plan.tables[key.child].table, key.columns.iter().copied());
                key.add_parents_to(plan, &mut read);
            }
        }
        read.tables.retain(|table, _| !access.relations.writes.contains(table));
        read
    }

    /// Returns the columns of `table` that the statement depends on.
    pub fn of(&self, table: TableId) -> ColumnSet {
        self.tables.get(&table).copied().unwrap_or(ColumnSet::ALL)
    }

    /// Lists `table`, and adds `columns` to its set.
    pub fn add(&mut self, table: &TableDef, columns: impl IntoIterator<Item = ColumnIndex>) {
        let set = self.tables.entry(table.id).or_insert(ColumnSet::NONE);
        *set = *set | ColumnSet::new(columns);
        if (0..table.columns.len()).all(|column| set.contains(column)) {
            *set = ColumnSet::ALL;
        }
    }

    /// Adds the columns that `scan` outputs or filters by. The columns of the scanned index are
    /// added when the read is recorded.
    pub fn add_scan(&mut self, scan: &TableScan) {
        let filtered = scan.filter.iter().flat_map(|filter| filter.columns());
        let filtered = filtered.map(|column| column as ColumnIndex);
        self.add(&scan.table, scan.columns.iter().copied().chain(filtered));
    }

    fn add_scans(&mut self, plan: &Physical) {
        if let Physical::DependentJoin(join) = plan
            && let Some(fallback) = &join.fallback
        {
            self.add_scans(&fallback.join);
        }
        if let Some(alternative) = plan.alternative() {
            self.add_scans(&alternative.plan);
        }
        match plan {
            Physical::Scan(scan) => self.add_scan(scan),
            plan => plan.inputs().into_iter().for_each(|input| self.add_scans(input)),
        }
    }
}

impl FkConstraint {
    /// Adds the referenced columns of this key of `plan` to `read`.
    pub fn add_parents_to(&self, plan: &ForeignKeyPlan, read: &mut ColumnsRead) {
        read.add(&plan.tables[self.parent].table, self.referenced.iter().copied());
        for (leaf, columns) in self.partitions.iter().flat_map(|partitions| &partitions.leaves) {
            read.add(&plan.tables[*leaf].table, columns.iter().copied());
        }
    }
}
