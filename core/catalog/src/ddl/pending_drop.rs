//! Deferred drops, which make `DROP` inside a transaction block reversible.
//!
//! Dropped relations and types are *pending drop*: they move to a system schema until the
//! transaction ends.
//!
//! ```text
//!   BEGIN   DROP TABLE t                    COMMIT: DROP SCHEMA pg_dropped_7_0 CASCADE
//!           public.t ─► pg_dropped_7_0.t    ROLLBACK: move t back to public
//! ```
//! If the drop must also remove dependents that cannot be restored, such as another table's default
//! or foreign key, the objects are dropped immediately and permanently.
//!
//! A dropped column is hidden but keeps its values. The rows are rewritten after the transaction
//! commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{IndexId, NamespaceId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef, TableRef};
use basalt_types::user_type::TypeDef;

use super::constraints::{dependent_generated_columns, disable_unused_expression_columns};
use super::namespaces::Namespace;
use super::resolve::undefined_table_column;
use super::table_builder::TableBuilder;
use super::tables::names;
use super::{DropRequest, Resolver, SchemaOp, sequences};
use crate::roles::ADMIN;

/// The name prefix of the schemas and hidden columns that hold objects dropped by an open
/// transaction, so that a rollback can restore them.
pub const DROPPED_PREFIX: &str = "pg_dropped_";

impl Resolver<'_> {
    /// Returns the schema change for a `DROP` in a transaction block, or `None` if there is nothing
    /// to drop. The change moves the objects to the holding schema `schema`, from which
    /// [`Resolver::undo_drop`] can restore them on rollback. Falls back to a permanent drop if they
    /// could not be restored.
    pub(super) fn defer_drop(
        &mut self,
        request: &DropRequest,
        schema: &str,
    ) -> SqlResult<Option<SchemaOp>> {
        let Some(drop) = self.drop(request)? else { return Ok(None) };
        let (mut tables, mut types, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        for op in drop.ops() {
            match op {
                SchemaOp::DropTable(id) => tables.extend(self.catalog.tables.get(*id)),
                SchemaOp::DropType(oid) => types.extend(self.catalog.types.by_oid(*oid)),
                other => changes.push(other.clone()),
            }
        }
        // Tables that are already pending drop are listed only because they use a dropped type.
        // They stay in place, because a rollback restores the type before them.
        tables.retain(|table| !is_pending_drop(table));
        let is_restorable = changes.iter().all(|op| self.only_removes_back_references(op))
            && have_distinct_names(&tables, &types)
            && tables.iter().all(|table| is_dropped_with_owner(table, &tables));
        if !is_restorable {
            return Ok(Some(drop));
        }
        let moved = |table: &&TableRef| {
            let moved = TableDef::clone(table);
            let moved = TableDef { schema: schema.into(), version: self.version, ..moved };
            SchemaOp::AlterTable(moved.into())
        };
        let types = types.iter().map(|def| self.moved_type(def, schema));
        let moved: Vec<SchemaOp> = tables.iter().map(moved).chain(types).collect();
        let id = NamespaceId(self.allocate_oid());
        let namespace = Namespace { id, name: schema.into(), owner: ADMIN };
        Ok(SchemaOp::batch([vec![SchemaOp::PutNamespace(namespace)], changes, moved].concat()))
    }

    fn moved_type(&self, def: &TypeDef, schema: &str) -> SchemaOp {
        let moved = TypeDef { schema: schema.into(), version: self.version, ..def.clone() };
        SchemaOp::PutType(moved.into())
    }

    /// Returns whether `op` alters a table without changing its columns or foreign keys, that is,
    /// only removes back-references to dropped tables.
    fn only_removes_back_references(&self, op: &SchemaOp) -> bool {
        let SchemaOp::AlterTable(changed) = op else { return false };
        self.catalog.tables.get(changed.id).is_some_and(|existing| {
            changed.columns == existing.columns
                && changed.constraints.foreign_keys == existing.constraints.foreign_keys
        })
    }

    /// Rolls back a deferred `DROP` by moving the objects in the pending-drop schema `schema` back
    /// to their original schemas, which `origins` lists by object ID. Foreign keys that reference
    /// tables outside `schema` become `NOT VALID`, because those tables may have changed in the
    /// meantime.
    ///
    /// If `schema` does not exist, this is a no-op when all the objects still exist, and fails when
    /// one was dropped permanently.
    pub(super) fn undo_drop(
        &self,
        schema: &str,
        origins: &[(TableId, String)],
    ) -> SqlResult<Option<SchemaOp>> {
        let tables = &self.catalog.tables;
        let Some(namespace) = self.catalog.namespaces.get(schema) else {
            let exists =
                |id: TableId| tables.get(id).is_some() || self.catalog.types.by_oid(id.0).is_some();
            return match origins.iter().all(|(id, _)| exists(*id)) {
                true => Ok(None),
                false => {
                    let message = "a table was dropped permanently and cannot be restored";
                    Err(SqlError::new(SqlState::UndefinedTable, message))
                }
            };
        };
        let mut changed: BTreeMap<TableId, TableDef> = BTreeMap::new();
        let origin_of = |object: TableId| origins.iter().find(|(id, _)| *id == object);
        let unrestorable = self.unrestorable_views(schema, |view| origin_of(view).is_some());
        let mut others: Vec<SchemaOp> =
            unrestorable.iter().copied().map(SchemaOp::DropTable).collect();
        for def in self.catalog.types.in_schema(schema) {
            let Some((_, origin)) = origin_of(TableId(def.oid())) else { continue };
            self.catalog.namespaces.require(origin)?;
            self.check_new_type(origin, def.name())?;
            others.push(self.moved_type(def, origin));
        }
        for table in tables.in_schema(schema).filter(|table| !unrestorable.contains(&table.id)) {
            let owner = table.sequence().and_then(|sequence| sequence.owner);
            let owner_table = owner.map_or(table.id, |owner| owner.table);
            let Some((_, origin)) = origin_of(owner_table) else { continue };
            self.catalog.namespaces.require(origin)?;
            if tables.relation(origin, &table.name).is_some() {
                let message = format!("relation \"{}\" already exists", table.name);
                return Err(SqlError::new(SqlState::DuplicateTable, message));
            }
            let mut restored = TableDef { schema: origin.clone(), ..TableDef::clone(table) };
            restored.constraints.foreign_keys.retain_mut(|key| {
                let parent = tables.get(key.references);
                key.is_validated &= parent.is_some_and(|parent| parent.schema == schema);
                parent.is_some_and(|parent| has_index(parent, key.index))
            });
            changed.insert(table.id, restored);
        }
        let keys = changed.values().flat_map(|table| {
            table.constraints.foreign_keys.iter().map(|key| (key.references, table.id))
        });
        for (parent, child) in keys.collect::<BTreeSet<(TableId, TableId)>>() {
            let Some(existing) = tables.get(parent) else { continue };
            let parent = changed.entry(parent).or_insert_with(|| TableDef::clone(existing));
            if !parent.constraints.referenced_by.contains(&child) {
                parent.constraints.referenced_by.push(child);
            }
        }
        let restored = changed.into_values().map(|table| {
            SchemaOp::AlterTable(Arc::new(TableDef { version: self.version, ..table }))
        });
        others.push(SchemaOp::DropNamespace(namespace.id));
        Ok(SchemaOp::batch(restored.chain(others).collect()))
    }

    /// Returns the views that a rollback cannot restore from `schema`, which holds the objects that
    /// a transaction dropped. A view cannot be restored if a dependency no longer exists, or if
    /// `has_origin` reports that it has no original schema to return to.
    fn unrestorable_views(
        &self,
        schema: &str,
        has_origin: impl Fn(TableId) -> bool,
    ) -> BTreeSet<TableId> {
        let catalog = self.catalog;
        let mut unrestorable = BTreeSet::new();
        loop {
            let exists = |id: &TableId| {
                catalog.tables.get(*id).is_some() && !unrestorable.contains(id)
                    || catalog.functions.by_oid(id.0).is_some()
            };
            let is_unrestorable = |view: &&TableRef| {
                view.query()
                    .is_some_and(|def| !has_origin(view.id) || !def.sources.iter().all(exists))
            };
            let found = catalog.tables.in_schema(schema).filter(is_unrestorable);
            let found: BTreeSet<TableId> = found.map(|view| view.id).collect();
            if found.len() == unrestorable.len() {
                return unrestorable;
            }
            unrestorable = found;
        }
    }

    /// Implements `DROP COLUMN` in a transaction block: drops the objects that depend on `column`,
    /// but only hides the column itself under `hidden_name`, so that a rollback can restore it. New
    /// rows have NULL in the column.
    pub(super) fn defer_drop_column(
        &mut self,
        builder: &mut TableBuilder,
        column: &str,
        hidden_name: &str,
    ) -> SqlResult<()> {
        let position = builder
            .table
            .column(column)
            .ok_or_else(|| undefined_table_column(column, &builder.table))?;
        if !can_defer_drop_column(&builder.table, position) {
            return Err(
                SqlError::table_changed().with_table(&builder.table.schema, &builder.table.name)
            );
        }
        self.drop_dependents(builder, position, false)?;
        disable_unused_expression_columns(&mut builder.table);
        let def = &mut builder.table.columns[usize::from(position)];
        (def.name, def.hidden, def.nullable, def.default) = (hidden_name.into(), true, true, None);
        Ok(())
    }

    /// Rolls back a `DROP COLUMN` that ran in a transaction block: makes the column hidden as
    /// `hidden_name` visible again under its original name, `column`. Fails if that name is now
    /// taken.
    pub(super) fn undo_drop_column(
        &self,
        table: &mut TableDef,
        hidden_name: &str,
        column: &str,
    ) -> SqlResult<()> {
        let position =
            table.column(hidden_name).ok_or_else(|| undefined_table_column(column, table))?;
        if table.column(column).is_some() {
            return Err(super::alter::duplicate_column(column, table));
        }
        let def = &mut table.columns[usize::from(position)];
        (def.name, def.hidden) = (column.into(), false);
        self.refresh_column_type(def)
    }
}

/// Returns whether `DROP COLUMN` in a transaction block can be made reversible by hiding the column
/// until commit. It cannot if the column is hidden, generated, of a domain type, filled from a
/// sequence, part of the primary key or of a unique key that may be referenced, or an input of a
/// generated column.
pub fn can_defer_drop_column(table: &TableDef, position: ColumnIndex) -> bool {
    let column = &table.columns[usize::from(position)];
    let has_sequence =
        column.default.iter().flat_map(|text| sequences::referenced_sequences(text)).count() > 0;
    let is_declared = |other: &ColumnIndex| !table.columns[usize::from(*other)].hidden;
    let mut unique = table.indexes.iter().filter(|index| index.unique);
    let may_be_referenced = !table.constraints.referenced_by.is_empty()
        && unique.any(|index| index.columns.iter().any(|key| key.column == position));
    !(column.hidden
        || column.generated.is_some()
        || column.domain.is_some()
        || has_sequence
        || may_be_referenced
        || table.primary_key.contains(&position)
        || dependent_generated_columns(table, position).iter().any(is_declared))
}

/// Returns whether an open transaction has dropped this column.
pub(super) fn is_column_pending_drop(column: &ColumnDef) -> bool {
    column.hidden && column.name.starts_with(DROPPED_PREFIX)
}

/// Returns whether dropping `relation` leaves no surviving table without a sequence that it owns:
/// either `relation` is not an owned sequence, or its owning table is also in `dropped`.
fn is_dropped_with_owner(relation: &TableDef, dropped: &[&TableRef]) -> bool {
    let owner = relation.sequence().and_then(|sequence| sequence.owner);
    owner.is_none_or(|owner| dropped.iter().any(|table| table.id == owner.table))
}

/// Returns whether an open transaction has dropped this relation.
pub(super) fn is_pending_drop(table: &TableDef) -> bool {
    table.schema.starts_with(DROPPED_PREFIX)
}

fn has_index(table: &TableDef, index: IndexId) -> bool {
    table.primary_key_id == index || table.indexes.iter().any(|existing| existing.id == index)
}

/// Returns whether the tables, their indexes and the types have distinct names, so that they can
/// share one schema.
fn have_distinct_names(tables: &[&TableRef], types: &[&Arc<TypeDef>]) -> bool {
    let (mut relations, mut type_names) = (BTreeSet::new(), BTreeSet::new());
    tables.iter().flat_map(|table| names(table)).all(|(name, _)| relations.insert(name))
        && types.iter().all(|def| type_names.insert(def.name()))
}
