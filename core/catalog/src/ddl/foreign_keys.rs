//! Foreign keys: resolving the referenced key, and the dependencies that block dropping it.
//!
//! A referenced table lists the tables that reference it, so adding a foreign key also gives the
//! referenced table a new definition. This invalidates older plans, which could otherwise delete
//! its rows without checking the new key.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{ConstraintId, IndexId, SqlError, SqlResult, SqlState, TableId};
use basalt_expr::foreign_key_types::comparison_type;
use basalt_types::privilege::Privileges;
use basalt_types::schema::{
    ColumnDef, ColumnIndex, ForeignKeyDef, RelationKind, TableDef, TableRef,
};

use super::constraints::check_constraint_name;
use super::drop::describe_relation;
use super::table_builder::TableBuilder;
use super::{ForeignKeyRequest, ObjectName, Resolver};
use crate::catalog::Access;

/// A foreign key that depends on an index that is being dropped.
struct DependentKey {
    child: TableDef,
    description: String,
}

impl DependentKey {
    /// Returns the error (2BP01) for dropping the object `dropped`, whose index is described by
    /// `on`.
    fn error(&self, dropped: &str, on: &str) -> SqlError {
        let message = format!("cannot drop {dropped} because other objects depend on it");
        SqlError::new(SqlState::DependentObjectsStillExist, message)
            .with_detail(format!("{} depends on {on}", self.description))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too.")
    }
}

impl Resolver<'_> {
    /// Adds a foreign key to a table. Returns the new definition of the referenced table, or `None`
    /// if the key is self-referencing.
    pub(super) fn add_foreign_key(
        &mut self,
        table: &mut TableDef,
        request: &ForeignKeyRequest,
    ) -> SqlResult<Option<TableDef>> {
        let name = match &request.name {
            Some(name) => check_constraint_name(table, name)?,
            None => {
                let columns: Vec<&str> =
                    request.columns.iter().map(|c| &*table.columns[usize::from(*c)].name).collect();
                self.choose_constraint_name(table, &columns.join("_"), "fkey")
            }
        };
        let refers_to_itself =
            (&request.references.schema, &request.references.name) == (&table.schema, &table.name);
        let mut other = match refers_to_itself {
            true => None,
            false => Some(self.referenced_table(request)?),
        };
        let parent = other.as_ref().unwrap_or(table);
        let (referenced, index) = referenced_key(parent, request)?;
        let rights = self.catalog.rights(self.requester);
        let may_reference =
            |at: &ColumnIndex| rights.on_column(parent, *at).contains(Privileges::REFERENCES);
        if !referenced.iter().all(may_reference) {
            rights.check(Access::Relation(parent, Privileges::REFERENCES))?;
        }
        if is_deferrable(parent, index) {
            let is_primary = request.referenced.is_empty();
            let description = if is_primary { "primary key" } else { "unique constraint" };
            let message = format!(
                "cannot use a deferrable {description} for referenced table \"{}\"",
                parent.name
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        // A new partition copies a key to its own tree before the catalog has its copy of the
        // index.
        let children = parent.constraints.referenced_by.iter();
        let children = children.filter_map(|id| self.catalog.tables.get(*id));
        let is_in_use =
            children.flat_map(|of| &of.constraints.foreign_keys).any(|key| key.index == index);
        if !is_in_use && !self.catalog.tables.is_valid_index(parent, index.0) {
            let message = format!(
                "there is no unique constraint matching given keys for referenced table \"{}\"",
                parent.name
            );
            return Err(SqlError::new(SqlState::InvalidForeignKey, message));
        }
        let columns = request.columns.iter().zip(&referenced);
        for (own, parent_column) in columns {
            let column = |table: &TableDef, position: ColumnIndex| {
                table.columns[usize::from(position)].clone()
            };
            check_types(&name, &column(table, *own), &column(parent, *parent_column))?;
        }
        let key = ForeignKeyDef {
            id: ConstraintId(self.allocate_oid()),
            name,
            columns: request.columns.clone(),
            references: parent.id,
            referenced,
            index,
            on_delete: request.on_delete,
            delete_sets: request.delete_sets.clone(),
            on_update: request.on_update,
            match_full: request.match_full,
            deferral: request.deferral,
            is_validated: true,
        };
        table.constraints.foreign_keys.push(key);
        let id = table.id;
        let parent = other.as_mut().unwrap_or(table);
        if !parent.constraints.referenced_by.contains(&id) {
            parent.constraints.referenced_by.push(id);
        }
        Ok(other)
    }

    fn referenced_table(&self, request: &ForeignKeyRequest) -> SqlResult<TableDef> {
        let name = &request.references;
        let table = self.table(&name.schema, &name.name)?;
        if table.kind != RelationKind::Table {
            let message = format!("referenced relation \"{}\" is not a table", table.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        Ok(TableDef { version: self.version, ..TableDef::clone(table) })
    }

    /// Returns the foreign keys that reference the unique `index` of `table`, each with its own
    /// table. `changed` returns the tables that the statement has already changed.
    fn dependent_foreign_keys<'t>(
        &'t self,
        table: &'t TableDef,
        index: IndexId,
        changed: impl Fn(TableId) -> Option<&'t TableDef>,
    ) -> Vec<DependentKey> {
        let mut found = Vec::new();
        for id in &table.constraints.referenced_by {
            let child = if *id == table.id { Some(table) } else { changed(*id) };
            let Some(child) = child.or_else(|| self.catalog.tables.get(*id).map(|t| &**t)) else {
                continue;
            };
            let keys = child.constraints.foreign_keys.iter();
            for key in keys.filter(|key| (key.references, key.index) == (table.id, index)) {
                let description =
                    format!("constraint {} on {}", key.name, describe_relation(child));
                found.push(DependentKey { child: child.clone(), description });
            }
        }
        found
    }

    /// Removes the `dependents` of `index`, and returns the new definitions of the tables other
    /// than `table` that had one.
    fn cascade_to_foreign_keys(
        &mut self,
        table: &mut TableDef,
        index: IndexId,
        dependents: Vec<DependentKey>,
    ) -> Vec<TableDef> {
        let (parent, mut others) = (table.id, BTreeMap::new());
        for DependentKey { child, description } in dependents {
            let message = format!("drop cascades to {description}");
            self.notices.push(SqlError::new(SqlState::SuccessfulCompletion, message));
            let id = child.id;
            let child = match id == parent {
                true => &mut *table,
                false => others.entry(id).or_insert(TableDef { version: self.version, ..child }),
            };
            let keys = &mut child.constraints.foreign_keys;
            keys.retain(|key| (key.references, key.index) != (parent, index));
            if keys.iter().all(|key| key.references != parent) {
                table.constraints.referenced_by.retain(|other| *other != id);
            }
        }
        others.into_values().collect()
    }

    /// Drops the foreign keys that depend on a unique index that `ALTER TABLE` drops. Without
    /// `cascade`, fails with 2BP01 if there is such a key. The two strings describe the dropped
    /// object and its index in that error.
    pub(super) fn drop_dependent_foreign_keys(
        &mut self,
        builder: &mut TableBuilder,
        index: IndexId,
        description: &str,
        on: &str,
        cascade: bool,
    ) -> SqlResult<()> {
        let dependents =
            self.dependent_foreign_keys(&builder.table, index, |id| builder.related_table(id));
        if !cascade && let Some(dependent) = dependents.first() {
            return Err(dependent.error(description, on));
        }
        for child in self.cascade_to_foreign_keys(&mut builder.table, index, dependents) {
            builder.alter_related_table(Some(child));
        }
        Ok(())
    }

    /// Drops the foreign keys that depend on the `index` of `table` for `DROP INDEX`, and returns
    /// `table`. `changed` has the statement's new definitions of other tables. Without `cascade`,
    /// fails with 2BP01 if there is such a key.
    pub(super) fn without_foreign_keys_on(
        &mut self,
        mut table: TableDef,
        index: IndexId,
        changed: &mut BTreeMap<TableId, TableDef>,
        cascade: bool,
    ) -> SqlResult<TableDef> {
        let dependents = self.dependent_foreign_keys(&table, index, |id| changed.get(&id));
        if !cascade
            && let Some(dependent) = dependents.first()
            && let Some(index) = table.indexes.iter().find(|known| known.id == index)
        {
            let description = format!("index {}", index.name);
            return Err(dependent.error(&description, &description));
        }
        let children = self.cascade_to_foreign_keys(&mut table, index, dependents);
        changed.extend(children.into_iter().map(|child| (child.id, child)));
        Ok(table)
    }

    /// Removes the table being altered from the `referenced_by` list of every table that its
    /// foreign keys no longer reference. `before` holds its foreign keys from before the
    /// alteration.
    pub(super) fn remove_back_references(
        &self,
        builder: &mut TableBuilder,
        before: &[ForeignKeyDef],
    ) {
        let id = builder.table.id;
        let now = builder.table.constraints.foreign_keys.clone();
        if now.iter().all(|key| key.references != id) {
            builder.table.constraints.referenced_by.retain(|other| *other != id);
        }
        self.parents_without_back_reference(id, before, &now).into_iter().for_each(|parent| {
            builder.alter_related_table(Some(parent));
        });
    }

    /// Returns updated definitions of the parent tables that `child` stops referencing when its
    /// foreign keys change from `before` to `now`. Each definition has `child` removed from its
    /// `referenced_by` list.
    pub(super) fn parents_without_back_reference(
        &self,
        child: TableId,
        before: &[ForeignKeyDef],
        now: &[ForeignKeyDef],
    ) -> Vec<TableDef> {
        let remaining: BTreeSet<TableId> = now.iter().map(|key| key.references).collect();
        let unreferenced: BTreeSet<TableId> = before.iter().map(|key| key.references).collect();
        let unreferenced = unreferenced
            .into_iter()
            .filter(|parent| !remaining.contains(parent) && *parent != child);
        let parents = unreferenced.filter_map(|parent| self.catalog.tables.get(parent));
        let without = parents.map(|parent| {
            let mut parent = TableDef { version: self.version, ..TableDef::clone(parent) };
            parent.constraints.referenced_by.retain(|other| *other != child);
            parent
        });
        without.collect()
    }
}

/// Returns the columns that a foreign key references and the unique index that covers exactly those
/// columns. Without a column list, that is the primary key. Otherwise it is the oldest index that
/// is not deferrable, if there is one.
fn referenced_key(
    parent: &TableDef,
    request: &ForeignKeyRequest,
) -> SqlResult<(Vec<ColumnIndex>, IndexId)> {
    let invalid = |message: String| SqlError::new(SqlState::InvalidForeignKey, message);
    let mut referenced = Vec::with_capacity(request.columns.len());
    for name in &request.referenced {
        referenced.push(parent.column(name).filter(|_| !name.is_empty()).ok_or_else(|| {
            let message =
                format!("column \"{name}\" referenced in foreign key constraint does not exist");
            SqlError::new(SqlState::UndefinedColumn, message)
        })?);
    }
    if referenced.is_empty() {
        if let Some(key) = parent.indexes.iter().find(|index| index.is_deferrable_primary_key()) {
            return Ok((key.columns.iter().map(|key| key.column).collect(), key.id));
        }
        if !parent.has_primary_key() {
            let message =
                format!("there is no primary key for referenced table \"{}\"", parent.name);
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        }
        referenced = parent.declared_key().to_vec();
    }
    if referenced.len() != request.columns.len() {
        let message = "number of referencing and referenced columns for foreign key disagree";
        return Err(invalid(message.into()));
    }
    let wanted: BTreeSet<ColumnIndex> = referenced.iter().copied().collect();
    let is_key = |columns: &mut dyn Iterator<Item = ColumnIndex>| {
        columns.collect::<BTreeSet<ColumnIndex>>() == wanted && wanted.len() == referenced.len()
    };
    let is_primary = parent.has_primary_key() && is_key(&mut parent.declared_key().iter().copied());
    let unique = parent.valid_indexes().filter(|index| {
        (index.unique || index.is_deferrable_key())
            && !request.referenced.is_empty()
            && is_key(&mut index.columns.iter().map(|c| c.column))
    });
    let found = unique.map(|index| index.id).chain(is_primary.then_some(parent.primary_key_id));
    let found = found.min_by_key(|index| (is_deferrable(parent, *index), *index));
    match found {
        Some(index) => Ok((referenced, index)),
        None => Err(invalid(format!(
            "there is no unique constraint matching given keys for referenced table \"{}\"",
            parent.name
        ))),
    }
}

fn is_deferrable(table: &TableDef, id: IndexId) -> bool {
    table.indexes.iter().any(|index| index.id == id && index.is_deferrable_key())
}

/// Fails with 42804 unless the referencing column `own` can be compared with the referenced
/// `parent_column`. `key` is the foreign key's name, for the error message.
pub(super) fn check_types(key: &str, own: &ColumnDef, parent_column: &ColumnDef) -> SqlResult<()> {
    if comparison_type(own.ty, parent_column.ty).is_some() {
        return Ok(());
    }
    if comparison_type(own.ty.uncollated(), parent_column.ty.uncollated()).is_some() {
        let feature = "a foreign key between a nondeterministic collation and another collation";
        return Err(
            SqlError::unsupported(feature).with_hint("Give both columns the same collation.")
        );
    }
    let message = format!("foreign key constraint \"{key}\" cannot be implemented");
    Err(SqlError::new(SqlState::DatatypeMismatch, message).with_detail(format!(
        "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
        own.name,
        parent_column.name,
        own.ty.sql_name(),
        parent_column.ty.sql_name()
    )))
}

/// Checks that `TRUNCATE` of `table` leaves no dangling references. Fails with 0A000 if a table
/// that is not among the truncated `tables` has a foreign key to it. `find` looks up a table by ID.
pub fn check_truncated(
    table: &TableDef,
    tables: &[ObjectName],
    find: impl Fn(TableId) -> Option<TableRef>,
) -> SqlResult<()> {
    let is_not_truncated = |child: &TableRef| {
        !tables.iter().any(|t| (&t.schema, &t.name) == (&child.schema, &child.name))
    };
    let references =
        |of: &TableRef| of.constraints.foreign_keys.iter().any(|key| table.is_referenced_by(key));
    let mut children = table.referencing_tables().into_iter().filter_map(find).filter(references);
    let Some(remaining) = children.find(is_not_truncated) else { return Ok(()) };
    let (child, parent) = (&remaining.name, &table.name);
    let message = "cannot truncate a table referenced in a foreign key constraint";
    Err(SqlError::new(SqlState::FeatureNotSupported, message)
        .with_detail(format!("Table \"{child}\" references \"{parent}\"."))
        .with_hint(format!(
            "Truncate table \"{child}\" at the same time, or use TRUNCATE ... CASCADE."
        )))
}
