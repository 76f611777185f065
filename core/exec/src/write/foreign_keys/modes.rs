//! The times at which constraints are checked (PostgreSQL manual, "SET CONSTRAINTS").

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;

use basalt_base::TableId;
use basalt_plan::foreign_key::{FkConstraint, ForeignKeyPlan};
use basalt_types::schema::{Deferral, TableDef};

/// The `SET CONSTRAINTS` state, which determines when each foreign key is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConstraintModes {
    pub all: ConstraintMode,
    /// The modes of the constraints named since the last `SET CONSTRAINTS ALL`, most recent last.
    pub named: Vec<(ConstraintName, ConstraintMode)>,
    /// Whether the statement inserts a batch of a `COPY`, whose later batches may bring parent
    /// rows.
    pub is_copy_batch: bool,
    pub pending_children: PendingChildren,
}

/// The rows for which earlier statements have left checks for the commit or for the end of a
/// `COPY`. Clones share one set, which has the number of checks for each table and primary key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingChildren(Option<Rc<RefCell<CheckCounts>>>);

type CheckCounts = BTreeMap<(TableId, Vec<u8>), usize>;

impl PendingChildren {
    /// The key that stands for any row of its table.
    pub(super) const ANY_KEY: Vec<u8> = Vec::new();

    /// Adds a check of `child`, which is a table and an encoded primary key.
    pub(super) fn add(&mut self, child: (TableId, Vec<u8>)) {
        *self.0.get_or_insert_default().borrow_mut().entry(child).or_default() += 1;
    }

    /// Removes a check of `child` that has been added.
    pub(super) fn remove(&mut self, child: (TableId, Vec<u8>)) {
        let mut counts = self.0.get_or_insert_default().borrow_mut();
        let Entry::Occupied(mut entry) = counts.entry(child) else {
            unreachable!("the check was added");
        };
        *entry.get_mut() -= 1;
        if *entry.get() == 0 {
            entry.remove();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|counts| counts.borrow().is_empty())
    }

    /// Returns whether the row of `table` with the encoded primary `key` may have a check.
    pub(crate) fn contains(&self, table: TableId, key: Vec<u8>) -> bool {
        let Some(counts) = &self.0 else { return false };
        [key, Self::ANY_KEY].into_iter().any(|key| counts.borrow().contains_key(&(table, key)))
    }
}

/// The time at which a foreign key is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConstraintMode {
    /// Check at the end of the statement, because it runs in autocommit mode or after
    /// `SET CONSTRAINTS … IMMEDIATE`.
    #[default]
    Immediate,
    /// Follow the constraint's `INITIALLY` clause.
    AsDeclared,
    /// Check deferrable constraints at commit, after `SET CONSTRAINTS … DEFERRED`.
    Deferred,
}

/// A constraint name in `SET CONSTRAINTS`. It matches all constraints with that name in `schema`,
/// or in any schema for `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConstraintName {
    pub schema: Option<String>,
    pub name: String,
}

impl ConstraintName {
    /// Returns whether this matches the constraint `name` of `table`.
    pub fn matches(&self, table: &TableDef, name: &str) -> bool {
        self.name == name && self.schema.as_ref().is_none_or(|schema| *schema == table.schema)
    }
}

impl ConstraintModes {
    /// Creates a state with the same mode for all constraints.
    pub fn all(all: ConstraintMode) -> ConstraintModes {
        ConstraintModes { all, ..ConstraintModes::default() }
    }

    /// Applies `SET CONSTRAINTS`. An empty `names` means `ALL`.
    #[must_use]
    pub fn set(self, names: Vec<ConstraintName>, mode: ConstraintMode) -> ConstraintModes {
        if names.is_empty() {
            return ConstraintModes::all(mode);
        }
        let mut named = self.named;
        named.retain(|(known, _)| !names.contains(known));
        named.extend(names.into_iter().map(|name| (name, mode)));
        ConstraintModes { named, ..self }
    }

    /// Returns whether the constraint `name` of `table`, declared with `deferral`, waits for the
    /// commit.
    pub fn is_deferred(&self, table: &TableDef, name: &str, deferral: Deferral) -> bool {
        match self.mode_for(table, name) {
            ConstraintMode::Immediate => false,
            ConstraintMode::AsDeclared => deferral == Deferral::InitiallyDeferred,
            ConstraintMode::Deferred => deferral != Deferral::NotDeferrable,
        }
    }

    /// Returns whether a missing parent for `key` of `plan` is looked up again at the end of a
    /// `COPY`, because the key is immediate and references its own table.
    pub fn waits_for_copy(&self, plan: &ForeignKeyPlan, key: &FkConstraint) -> bool {
        self.is_copy_batch
            && key.referenced_in(key.child).is_some()
            && !self.is_deferred(&plan.tables[key.child].table, &key.name, key.deferral)
    }

    fn mode_for(&self, table: &TableDef, name: &str) -> ConstraintMode {
        let named = self.named.iter().rev().find(|(of, _)| of.matches(table, name));
        named.map_or(self.all, |(_, mode)| *mode)
    }
}
