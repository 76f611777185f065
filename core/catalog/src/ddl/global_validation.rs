//! Validation of constraints that no replica set can check alone: uniqueness across replica sets,
//! and foreign keys whose referenced rows may be in another replica set.
//!
//! The constraints are enforced for new writes before existing rows are validated, so a single scan
//! is sufficient. No other schema change runs in the meantime.
//!
//! ```text
//!   ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p
//!
//!   add the key as NOT VALID ──► ValidateGlobally ──► mark the key valid
//!                                 └──► a row has no parent: drop the key, fail with 23503
//! ```
//! The ring leader runs the scan. If it fails, the next leader repeats the scan.

use std::sync::Arc;

use basalt_base::{CatalogVersion, ConstraintId, IndexId, TableId, wire_struct};
use basalt_types::schema::{ForeignKeyDef, TableDef, TableRef};

use super::constraints::disable_unused_expression_columns;
use super::{SchemaOp, Tables};

/// The constraints of one table that must be validated across all replica sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GlobalValidation {
    pub table: TableId,
    /// The new unique indexes. All of them are dropped if any part of the validation fails.
    pub indexes: Vec<IndexId>,
    /// The new foreign keys. All of them are dropped if any part of the validation fails.
    pub new_foreign_keys: Vec<ConstraintId>,
    /// The existing `NOT VALID` foreign keys. They remain `NOT VALID` if the validation fails.
    pub existing_foreign_keys: Vec<ConstraintId>,
}

wire_struct!(GlobalValidation { table, indexes, new_foreign_keys, existing_foreign_keys });

impl GlobalValidation {
    /// Returns whether the validation covers new indexes or foreign keys, which a failure would
    /// drop.
    pub(super) fn has_new_constraints(&self) -> bool {
        !self.indexes.is_empty() || !self.new_foreign_keys.is_empty()
    }

    /// Returns whether the validation covers the foreign key `key`.
    pub fn covers(&self, key: &ForeignKeyDef) -> bool {
        self.new_foreign_keys.contains(&key.id) || self.existing_foreign_keys.contains(&key.id)
    }

    /// Returns the schema changes that, run in order, validate these constraints of `table` across
    /// all replica sets and then mark the foreign keys among them as valid. The list is empty if
    /// there is nothing to validate.
    pub(super) fn stages(self, table: &TableRef) -> Vec<SchemaOp> {
        if !self.has_new_constraints() && self.existing_foreign_keys.is_empty() {
            return Vec::new();
        }
        let mut valid = TableDef::clone(table);
        let mut is_changed = false;
        for key in valid.constraints.foreign_keys.iter_mut().filter(|key| self.covers(key)) {
            (key.is_validated, is_changed) = (true, true);
        }
        let valid = is_changed.then(|| SchemaOp::AlterTable(Arc::new(valid)));
        [SchemaOp::ValidateGlobally(self.into())].into_iter().chain(valid).collect()
    }

    /// Returns the table definitions, at `version`, that drop the new constraints after a failed
    /// validation. They include referenced tables that lose a back-reference.
    pub fn rollback_definitions(&self, tables: &Tables, version: CatalogVersion) -> Vec<TableRef> {
        let Some(existing) = tables.get(self.table) else { return Vec::new() };
        if !self.has_new_constraints() {
            return Vec::new();
        }
        let (id, fresh) = (self.table, |table: &TableDef| TableDef { version, ..table.clone() });
        let mut table = fresh(existing);
        table.indexes.retain(|index| !self.indexes.contains(&index.id));
        disable_unused_expression_columns(&mut table);
        let constraints = &mut table.constraints;
        constraints.deferrable.retain(|index| !self.indexes.contains(index));
        let needs_dropped_index =
            |key: &ForeignKeyDef| key.references == id && self.indexes.contains(&key.index);
        constraints
            .foreign_keys
            .retain(|key| !self.new_foreign_keys.contains(&key.id) && !needs_dropped_index(key));
        let is_referenced =
            |parent| constraints.foreign_keys.iter().any(|key| key.references == parent);
        let unreferenced = existing.constraints.foreign_keys.iter().map(|key| key.references);
        let mut unreferenced: Vec<TableId> =
            unreferenced.filter(|parent| !is_referenced(*parent)).collect();
        unreferenced.sort_unstable();
        unreferenced.dedup();
        if unreferenced.contains(&id) {
            constraints.referenced_by.retain(|child| *child != id);
        }
        let parents = unreferenced.into_iter().filter(|parent| *parent != id);
        let parents = parents.filter_map(|parent| tables.get(parent)).map(|parent| {
            let mut parent = fresh(parent);
            parent.constraints.referenced_by.retain(|child| *child != id);
            parent
        });
        parents.chain([table]).map(Arc::new).collect()
    }
}
