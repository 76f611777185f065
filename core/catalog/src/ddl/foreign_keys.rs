//! Foreign keys: resolving the referenced key, and the dependencies that block dropping it.
//!
//! A referenced table lists the tables that reference it, so adding a foreign key also gives the
//! referenced table a new definition. This invalidates older plans, which could otherwise delete
//! its rows without checking the new key.

use std::collections::BTreeSet;

use basalt_base::{ConstraintId, IndexId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::SqlType;
use basalt_types::schema::{
    ColumnDef, ColumnIndex, ForeignKeyDef, RelationKind, TableDef, TableRef,
};

use super::constraints::check_constraint_name;
use super::drop::describe_relation;
use super::table_builder::TableBuilder;
use super::{ForeignKeyRequest, ObjectName, Resolver};
use crate::catalog::Access;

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
        if parent.constraints.deferrable.contains(&index) {
            let is_primary = index == parent.primary_key_id;
            let description = if is_primary { "primary key" } else { "unique constraint" };
            let message = format!(
                "cannot use a deferrable {description} for referenced table \"{}\"",
                parent.name
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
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
        self.catalog.check(self.requester, Access::Read(table))?;
        Ok(TableDef { version: self.version, ..TableDef::clone(table) })
    }

    /// Returns the foreign keys of other tables that reference the unique `index` of `table`, each
    /// with its own table.
    pub(super) fn dependent_foreign_keys<'t>(
        &'t self,
        table: &'t TableDef,
        index: IndexId,
    ) -> impl Iterator<Item = (&'t TableDef, &'t ForeignKeyDef)> {
        let children = table.constraints.referenced_by.iter();
        let children = children.filter(|child| **child != table.id);
        let children = children.filter_map(|child| self.catalog.tables.get(*child));
        children.flat_map(move |child| {
            let keys = child.constraints.foreign_keys.iter();
            let needs =
                move |key: &&ForeignKeyDef| (key.references, key.index) == (table.id, index);
            keys.filter(needs).map(move |key| (&**child, key))
        })
    }

    /// Drops the foreign keys that depend on a unique index that is being dropped. Without
    /// `cascade`, fails with 2BP01 if another table has such a key. The two strings describe the
    /// dropped object and its index in that error.
    pub(super) fn drop_dependent_foreign_keys(
        &mut self,
        builder: &mut TableBuilder,
        index: IndexId,
        description: &str,
        on: &str,
        cascade: bool,
    ) -> SqlResult<()> {
        let table = &builder.table;
        let needed: Vec<(TableId, ConstraintId, String)> = self
            .dependent_foreign_keys(table, index)
            .map(|(child, key)| {
                (
                    child.id,
                    key.id,
                    format!("constraint {} on {}", key.name, describe_relation(child)),
                )
            })
            .collect();
        if !cascade && let Some((_, _, key)) = needed.first() {
            let message = format!("cannot drop {description} because other objects depend on it");
            return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(format!("{key} depends on {on}"))
                .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        for (child, key, key_description) in needed {
            let message = format!("drop cascades to {key_description}");
            self.notices.push(SqlError::new(SqlState::SuccessfulCompletion, message));
            let Some(existing) = self.catalog.tables.get(child) else { continue };
            let existing =
                builder.related_table(child).cloned().unwrap_or_else(|| TableDef::clone(existing));
            let mut without = TableDef { version: self.version, ..existing };
            without.constraints.foreign_keys.retain(|other| other.id != key);
            let refers = |key: &ForeignKeyDef| key.references == builder.table.id;
            if !without.constraints.foreign_keys.iter().any(refers) {
                builder.table.constraints.referenced_by.retain(|other| *other != child);
            }
            builder.alter_related_table(Some(without));
        }
        let before = builder.table.constraints.foreign_keys.clone();
        let id = builder.table.id;
        let own = &mut builder.table.constraints.foreign_keys;
        own.retain(|key| (key.references, key.index) != (id, index));
        self.remove_back_references(builder, &before);
        Ok(())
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
/// columns.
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
        if !parent.has_primary_key() {
            let message =
                format!("there is no primary key for referenced table \"{}\"", parent.name);
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        }
        referenced.clone_from(&parent.primary_key);
    }
    if referenced.len() != request.columns.len() {
        let message = "number of referencing and referenced columns for foreign key disagree";
        return Err(invalid(message.into()));
    }
    let wanted: BTreeSet<ColumnIndex> = referenced.iter().copied().collect();
    let is_key = |columns: &mut dyn Iterator<Item = ColumnIndex>| {
        columns.collect::<BTreeSet<ColumnIndex>>() == wanted && wanted.len() == referenced.len()
    };
    if parent.has_primary_key() && is_key(&mut parent.primary_key.iter().copied()) {
        return Ok((referenced, parent.primary_key_id));
    }
    let mut unique = parent.indexes.iter().filter(|index| index.unique);
    let found = unique.find(|index| is_key(&mut index.columns.iter().map(|c| c.column)));
    let found = found.map(|index| index.id);
    match found {
        Some(index) => Ok((referenced, index)),
        None => Err(invalid(format!(
            "there is no unique constraint matching given keys for referenced table \"{}\"",
            parent.name
        ))),
    }
}

/// Maps a type to its key encoding class. Types in the same class encode equal values as identical
/// keys.
fn key_class(ty: SqlType) -> SqlType {
    match ty {
        SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => SqlType::Int8,
        SqlType::Text | SqlType::Varchar => SqlType::Text,
        other => other,
    }
}

/// Fails with 42804 unless the referencing column `own` and the referenced `parent_column` encode
/// equal values as identical keys. `key` is the foreign key's name, for the error message.
pub(super) fn check_types(key: &str, own: &ColumnDef, parent_column: &ColumnDef) -> SqlResult<()> {
    if key_class(own.ty) == key_class(parent_column.ty) {
        return Ok(());
    }
    let message = format!("foreign key constraint \"{key}\" cannot be implemented");
    Err(SqlError::new(SqlState::DatatypeMismatch, message).with_detail(format!(
        "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
        own.name,
        parent_column.name,
        own.ty.info().sql_name,
        parent_column.ty.info().sql_name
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
    let mut children = table.constraints.referenced_by.iter().filter_map(|child| find(*child));
    let Some(remaining) = children.find(is_not_truncated) else { return Ok(()) };
    let (child, parent) = (&remaining.name, &table.name);
    let message = "cannot truncate a table referenced in a foreign key constraint";
    Err(SqlError::new(SqlState::FeatureNotSupported, message)
        .with_detail(format!("Table \"{child}\" references \"{parent}\"."))
        .with_hint(format!(
            "Truncate table \"{child}\" at the same time, or use TRUNCATE ... CASCADE."
        )))
}
