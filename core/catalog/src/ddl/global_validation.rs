//! Constraints that only all replica sets together can judge: whether values are unique among them, and whether rows have a
//! parent that may lie elsewhere.
//!
//! They are in force before anybody has looked at the rows that there were: new rows obey them from then on, so one look
//! is enough. Nobody else changes the schema meanwhile.
//!
//! ```text
//!   ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p     the key, NOT VALID ──► CheckRows ──► the key, valid
//!                                                                             └ a row has no parent: the key goes, 23503
//! ```
//! The ring's leader looks. If it dies, the next one does.

use std::sync::Arc;

use basalt_base::{CatalogVersion, ConstraintId, IndexId, TableId, wire_struct};
use basalt_types::schema::{ForeignKeyDef, TableDef, TableRef};

use super::constraints::forget_expressions;
use super::{SchemaOp, Tables};

/// What the rows of a table have to satisfy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowCheck {
    pub table: TableId,
    /// Unique indexes. They go if a row violates anything of all this.
    pub indexes: Vec<IndexId>,
    /// Foreign keys that go with them.
    pub new_keys: Vec<ConstraintId>,
    /// Those that were there before, and stay `NOT VALID`.
    pub old_keys: Vec<ConstraintId>,
}

wire_struct!(RowCheck { table, indexes, new_keys, old_keys });

impl RowCheck {
    /// Whether it may end in an index or a key that goes again.
    pub(super) fn judges_new(&self) -> bool {
        !self.indexes.is_empty() || !self.new_keys.is_empty()
    }

    pub fn is_about(&self, key: &ForeignKeyDef) -> bool {
        self.new_keys.contains(&key.id) || self.old_keys.contains(&key.id)
    }

    /// This check, and what follows if the rows pass it; nothing if there is nothing to check.
    pub(super) fn stages(self, table: &TableRef) -> Vec<SchemaOp> {
        if !self.judges_new() && self.old_keys.is_empty() {
            return Vec::new();
        }
        let mut valid = TableDef::clone(table);
        let mut is_changed = false;
        for key in valid.constraints.foreign_keys.iter_mut().filter(|key| self.is_about(key)) {
            (key.is_validated, is_changed) = (true, true);
        }
        let valid = is_changed.then(|| SchemaOp::AlterTable(Arc::new(valid)));
        [SchemaOp::CheckRows(self.into())].into_iter().chain(valid).collect()
    }

    /// The definitions that tables get under this version where a row violates something.
    pub fn without(&self, tables: &Tables, version: CatalogVersion) -> Vec<TableRef> {
        let Some(known) = tables.get(self.table) else { return Vec::new() };
        if !self.judges_new() {
            return Vec::new();
        }
        let (id, fresh) = (self.table, |table: &TableDef| TableDef { version, ..table.clone() });
        let mut table = fresh(known);
        table.indexes.retain(|index| !self.indexes.contains(&index.id));
        forget_expressions(&mut table);
        let constraints = &mut table.constraints;
        constraints.deferrable.retain(|index| !self.indexes.contains(index));
        let needs_one =
            |key: &ForeignKeyDef| key.references == id && self.indexes.contains(&key.index);
        constraints.foreign_keys.retain(|key| !self.new_keys.contains(&key.id) && !needs_one(key));
        let is_left = |parent| constraints.foreign_keys.iter().any(|key| key.references == parent);
        let gone = known.constraints.foreign_keys.iter().map(|key| key.references);
        let mut gone: Vec<TableId> = gone.filter(|parent| !is_left(*parent)).collect();
        gone.sort_unstable();
        gone.dedup();
        if gone.contains(&id) {
            constraints.referenced_by.retain(|child| *child != id);
        }
        let parents = gone.into_iter().filter(|parent| *parent != id);
        let parents = parents.filter_map(|parent| tables.get(parent)).map(|parent| {
            let mut parent = fresh(parent);
            parent.constraints.referenced_by.retain(|child| *child != id);
            parent
        });
        parents.chain([table]).map(Arc::new).collect()
    }
}
