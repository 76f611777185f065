//! Table constraints: naming, ordering, and the `ALTER TABLE` actions that add, drop and rename
//! them.
//!
//! As in PostgreSQL, an explicit name must be unique among the constraints of its table, and a
//! generated name is unique within the schema. A `CHECK` is named `t_a_check` if its condition
//! references exactly one column and `t_check` otherwise, with 1, 2, … appended on a conflict.

use std::collections::BTreeSet;

use basalt_base::{ConstraintId, IndexId, SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_expr::expansion::ExpansionKind;
use basalt_types::exclusion::{Exclusion, ExclusionKind};
use basalt_types::schema::{CheckDef, ColumnDef, ColumnIndex, Deferral, IndexDef, TableDef};

use super::relation_names::{NameAllocator, choose_name};
use super::resolve::{check_index_count, set_key_include};
use super::table_builder::TableBuilder;
use super::{CheckRequest, ConstraintRequest, DropOptions, Relation, Resolver, check_name};

impl Resolver<'_> {
    /// Adds `CHECK` constraints to a table, keeping its checks sorted by name.
    pub(super) fn add_checks(
        &mut self,
        table: &mut TableDef,
        requests: &[CheckRequest],
    ) -> SqlResult<()> {
        for CheckRequest { name, condition, calls } in requests {
            let mut check = CheckDef {
                id: ConstraintId(self.allocate_oid()),
                name: name.clone().unwrap_or_default(),
                condition: condition.clone(),
                calls: calls.clone(),
                is_validated: true,
            };
            let columns = sole_column_name(table, &check_condition(&check)?)?;
            check.name = match name {
                Some(name) => check_constraint_name(table, name)?,
                None => self.choose_constraint_name(table, &columns, "check"),
            };
            table.constraints.checks.push(check);
        }
        table.constraints.checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    pub(super) fn add_constraint(
        &mut self,
        builder: &mut TableBuilder,
        request: &ConstraintRequest,
    ) -> SqlResult<()> {
        if matches!(request, ConstraintRequest::PrimaryKey { .. } | ConstraintRequest::Unique(_)) {
            // The constraint's index is a new relation in the schema.
            self.check_create_in(&builder.table.schema)?;
        }
        match request {
            ConstraintRequest::PrimaryKey { name, columns, include } => {
                set_key_include(&mut builder.table, include)?;
                self.set_primary_key(builder, columns, name.as_deref())?;
                if let Some(name) = name {
                    check_key_name(&builder.table, name)?;
                }
                // OIDs order the indexes by age, which decides the one that a foreign key uses.
                builder.table.primary_key_id = IndexId(self.allocate_oid());
                Ok(())
            }
            ConstraintRequest::Unique(unique) => {
                let mut names = NameAllocator::for_indexes_of(&self.catalog.tables, &builder.table);
                let index = self.unique_constraint(&builder.table, unique, &mut names)?;
                if let Some(name) = &unique.name {
                    check_constraint_name(&builder.table, name)?;
                }
                builder.table.indexes.push(index);
                check_index_count(&builder.table)
            }
            ConstraintRequest::Exclusion(index) => self.add_exclusion(builder, index),
            ConstraintRequest::Check { check, is_validated } => {
                let existing: BTreeSet<ConstraintId> = check_ids(&builder.table).collect();
                self.add_checks(&mut builder.table, std::slice::from_ref(check))?;
                let checks = &mut builder.table.constraints.checks;
                for new in checks.iter_mut().filter(|check| !existing.contains(&check.id)) {
                    new.is_validated = *is_validated;
                }
                builder.needs_validation |= is_validated;
                Ok(())
            }
            ConstraintRequest::ForeignKey { key, is_validated } => {
                if !is_validated && builder.table.is_partitioned() {
                    return Err(not_valid_on_partitioned(&builder.table, key));
                }
                let parent = self.add_foreign_key(&mut builder.table, key)?;
                if let Some(new) = builder.table.constraints.foreign_keys.last_mut() {
                    new.is_validated = *is_validated;
                }
                builder.alter_related_table(parent);
                Ok(())
            }
            ConstraintRequest::UsingIndex { name, index, is_primary, deferral } => {
                let position = index_for_key(&builder.table, index)?;
                let adopted = &mut builder.table.indexes[position];
                if !std::mem::take(&mut adopted.options.parameters).is_empty() {
                    self.notices.push(parameters_not_recorded(index));
                }
                if name != index {
                    self.check_index_name(&builder.table, name)?;
                    let message = format!(
                        "ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index \"{index}\" to \"{name}\""
                    );
                    self.notices.push(SqlError::new(SqlState::SuccessfulCompletion, message));
                }
                // A hidden key has the name of the primary key, and is replaced by it.
                let replaces_key = *is_primary
                    && *deferral == Deferral::NotDeferrable
                    && *name == builder.table.primary_key_name;
                let name = match replaces_key {
                    true => name.clone(),
                    false => check_constraint_name(&builder.table, name)?,
                };
                match (is_primary, deferral) {
                    (true, Deferral::NotDeferrable) => self.make_primary(builder, position, name),
                    (false, Deferral::NotDeferrable) => {
                        let index = &mut builder.table.indexes[position];
                        (index.name, index.is_constraint) = (name, true);
                        Ok(())
                    }
                    (true, _) => self.make_deferrable(
                        builder,
                        position,
                        name,
                        ExclusionKind::PrimaryKey,
                        *deferral,
                    ),
                    (false, _) => self.make_deferrable(
                        builder,
                        position,
                        name,
                        ExclusionKind::Unique,
                        *deferral,
                    ),
                }
            }
        }
    }

    /// Checks that an index of `table`, as the statement has left it so far, can be called `name`.
    fn check_index_name(&self, table: &TableDef, name: &str) -> SqlResult<()> {
        let is_dropped = match self.catalog.tables.relation(&table.schema, name) {
            Some(Relation::Index(owner, index)) if owner == table.id => {
                !table.has_index(index)
                    && (index != table.primary_key_id || !table.has_primary_key())
            }
            _ => false,
        };
        if !is_dropped {
            NameAllocator::new(&self.catalog.tables, &table.schema).claim(name)?;
        }
        Ok(())
    }

    /// Replaces the table's unique index at `position` with a deferrable key called `name`. That
    /// needs a new index, because the entries of a unique one cannot have duplicates.
    fn make_deferrable(
        &mut self,
        builder: &mut TableBuilder,
        position: usize,
        name: String,
        kind: ExclusionKind,
        deferral: Deferral,
    ) -> SqlResult<()> {
        let old = builder.table.indexes.remove(position);
        let description = format!("index {}", old.name);
        self.drop_dependent_foreign_keys(builder, old.id, &description, &description, false)?;
        let (id, exclusion) =
            (IndexId(self.allocate_oid()), Exclusion::key(kind, deferral, old.columns.len()));
        let index = IndexDef {
            id,
            name,
            unique: false,
            is_constraint: true,
            exclusion: Some(exclusion),
            ..old
        };
        self.add_index(builder, index, Vec::new())
    }

    /// Replaces the table's secondary index at `position` with a primary key called `name` on the
    /// same columns. The index ID stays the same for the foreign keys that use it.
    fn make_primary(
        &self,
        builder: &mut TableBuilder,
        position: usize,
        name: String,
    ) -> SqlResult<()> {
        let index = builder.table.indexes.remove(position);
        let columns: Vec<ColumnIndex> = index.columns.iter().map(|key| key.column).collect();
        self.set_primary_key(builder, &columns, None)?;
        (builder.table.primary_key_name, builder.table.primary_key_id) = (name, index.id);
        set_key_include(&mut builder.table, &index.include)
    }

    /// Drops the constraint `name`. Returns `false` if it does not exist and `if_exists` is set.
    pub(super) fn drop_constraint(
        &mut self,
        builder: &mut TableBuilder,
        name: &str,
        options: DropOptions,
    ) -> SqlResult<bool> {
        let DropOptions { if_exists, cascade } = options;
        let table = &mut builder.table;
        let (description, on) =
            (format!("constraint {name} on table {}", table.name), format!("index {name}"));
        if table.has_primary_key() && table.primary_key_name == name {
            let index = table.primary_key_id;
            self.drop_dependent_foreign_keys(builder, index, &description, &on, cascade)?;
            self.drop_readers(builder, super::readers::TablePart::PrimaryKey, cascade)?;
            self.drop_primary_key(builder)?;
            return Ok(true);
        }
        let mut indexes = table.indexes.iter().filter(|index| index.is_constraint);
        if let Some(index) = indexes.find(|index| index.name == name).map(|index| index.id) {
            self.drop_dependent_foreign_keys(builder, index, &description, &on, cascade)?;
            for dropped in drop_indexes(&mut builder.table, |other| other.id == index) {
                super::exclusions::release_name(&mut builder.table, &dropped);
            }
            return Ok(true);
        }
        let before = table.constraints.foreign_keys.clone();
        let count = before.len() + table.constraints.checks.len();
        table.constraints.foreign_keys.retain(|key| key.name != name);
        table.constraints.checks.retain(|check| check.name != name);
        if table.constraints.foreign_keys.len() + table.constraints.checks.len() < count {
            self.remove_back_references(builder, &before);
            return Ok(true);
        }
        let error = undefined_constraint(name, table);
        if !if_exists {
            return Err(error);
        }
        self.skip(SqlState::SuccessfulCompletion, error.message);
        Ok(false)
    }

    /// Renames a constraint and, if it has one, its index.
    pub(super) fn rename_constraint(
        &self,
        table: &mut TableDef,
        from: &str,
        to: &str,
    ) -> SqlResult<()> {
        let mut names = NameAllocator::new(&self.catalog.tables, &table.schema);
        if table.has_primary_key() && table.primary_key_name == from {
            let name = names.claim(to)?;
            check_key_name(table, &name)?;
            table.primary_key_name = name;
            return Ok(());
        }
        let is_named = |index: &IndexDef| index.is_constraint && index.name == from;
        if let Some(position) = table.indexes.iter().position(is_named) {
            let name = names.claim(to)?;
            check_key_name(table, &name)?;
            table.indexes[position].name = name;
            return Ok(());
        }
        if let Some(position) =
            table.constraints.foreign_keys.iter().position(|key| key.name == from)
        {
            table.constraints.foreign_keys[position].name = check_constraint_name(table, to)?;
            return Ok(());
        }
        let Some(position) = table.constraints.checks.iter().position(|check| check.name == from)
        else {
            return Err(undefined_constraint(from, table));
        };
        let name = check_constraint_name(table, to)?;
        let checks = &mut table.constraints.checks;
        checks[position].name = name;
        checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    pub(super) fn choose_constraint_name(
        &self,
        table: &TableDef,
        columns: &str,
        label: &str,
    ) -> String {
        let is_neighbor = |other: &TableDef| other.schema == table.schema && other.id != table.id;
        choose_name(&table.name, columns, label, |name| {
            table.constraint_names().all(|own| own != name)
                && !self.catalog.tables.with_constraint(name).any(|other| is_neighbor(other))
        })
    }
}

/// Changes when the foreign key `name` is checked. Fails with 42809 for another kind of constraint.
pub(super) fn set_deferral(table: &mut TableDef, name: &str, deferral: Deferral) -> SqlResult<()> {
    if let Some(key) = table.constraints.foreign_keys.iter_mut().find(|key| key.name == name) {
        key.deferral = deferral;
        return Ok(());
    }
    if table.constraint_names().all(|existing| existing != name) {
        return Err(undefined_constraint(name, table));
    }
    let message = format!(
        "constraint \"{name}\" of relation \"{}\" is not a foreign key constraint",
        table.name
    );
    Err(SqlError::new(SqlState::WrongObjectType, message))
}

/// Removes the indexes of `table` for which `is_dropped` holds, and returns them.
///
/// The hidden expression columns that no index uses any longer stop being computed, because their
/// inputs may be dropped. New rows have no value in them, and the next table rewrite removes them.
pub(super) fn drop_indexes(
    table: &mut TableDef,
    is_dropped: impl Fn(&IndexDef) -> bool,
) -> Vec<IndexDef> {
    let dropped = table.indexes.extract_if(.., |index| is_dropped(index)).collect();
    let indexed = table.indexes.iter().flat_map(|index| &index.columns).map(|c| c.column);
    let used: BTreeSet<ColumnIndex> =
        indexed.chain(table.partition_columns().iter().copied()).collect();
    for (position, column) in table.columns.iter_mut().enumerate() {
        if column.hidden && !column.is_row_version() && !used.contains(&(position as ColumnIndex)) {
            column.generated = None;
            column.calls.clear();
        }
    }
    dropped
}

/// Returns the notice that the index `name` keeps no storage parameters, because it backs a
/// constraint, whose definition could not be restored with them.
pub(super) fn parameters_not_recorded(name: &str) -> SqlError {
    let message = format!(
        "storage parameters of index \"{name}\" are not recorded, because it backs a constraint"
    );
    SqlError::new(SqlState::SuccessfulCompletion, message)
}

/// Returns the position in `table.indexes` of the index that `ADD CONSTRAINT … USING INDEX name`
/// adopts. Fails if the index does not exist or cannot back a primary key or unique constraint.
fn index_for_key(table: &TableDef, name: &str) -> SqlResult<usize> {
    let Some(position) = table.indexes.iter().position(|index| index.name == name) else {
        let message = format!("index \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    };
    let index = &table.indexes[position];
    let mut columns = index.columns.iter();
    let message = if index.is_constraint {
        let message = format!("index \"{name}\" is already associated with a constraint");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    } else if index.is_invalid {
        let message = format!("index \"{name}\" is not valid");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    } else if !index.unique {
        format!("\"{name}\" is not a unique index")
    } else if index.is_partial {
        format!("\"{name}\" is a partial index")
    } else if columns.clone().any(|key| table.columns[usize::from(key.column)].hidden) {
        format!("index \"{name}\" contains expressions")
    } else if let Some(nth) = columns
        .position(|key| key.descending || key.nulls_first)
        .or_else(|| index.options.classes.iter().position(|class| *class != 0))
    {
        format!("index \"{name}\" column number {} does not have default sorting behavior", nth + 1)
    } else {
        return Ok(position);
    };
    Err(SqlError::new(SqlState::WrongObjectType, message)
        .with_detail("Cannot create a primary key or unique constraint using such an index."))
}

/// Returns the names of the objects that are dropped with a column: first its constraints, then its
/// indexes that do not back a constraint.
pub fn column_dependents(table: &TableDef, position: ColumnIndex) -> (Vec<&str>, Vec<&str>) {
    let (mut constraints, mut indexes) = (Vec::new(), Vec::new());
    for index in indexes_of_column(table, position) {
        let names = if index.is_constraint { &mut constraints } else { &mut indexes };
        names.push(index.name.as_str());
    }
    let checks = table.constraints.checks.iter().filter(|check| reads_column(check, position));
    constraints.extend(checks.map(|check| check.name.as_str()));
    let keys = table.constraints.foreign_keys.iter().filter(|key| key.columns.contains(&position));
    constraints.extend(keys.map(|key| key.name.as_str()));
    (constraints, indexes)
}

/// Returns the indexes that contain a column or an expression computed from it.
pub(super) fn indexes_of_column(table: &TableDef, position: ColumnIndex) -> Vec<&IndexDef> {
    let generated = dependent_generated_columns(table, position);
    let uses_column = |index: &&IndexDef| {
        let mut columns = index.columns.iter().map(|c| &c.column).chain(&index.include);
        columns.any(|column| *column == position || generated.contains(column))
    };
    table.indexes.iter().filter(uses_column).collect()
}

/// Validates an explicit constraint name and returns it. Fails with 42710 if the table already has
/// a constraint with that name.
pub(super) fn check_constraint_name(table: &TableDef, name: &str) -> SqlResult<String> {
    check_name(name)?;
    if table.constraint_names().any(|taken| taken == name) {
        let message =
            format!("constraint \"{name}\" for relation \"{}\" already exists", table.name);
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    Ok(name.to_owned())
}

/// Fails with 42710 if `name`, which the index of a constraint is about to get, is that of a
/// `CHECK` constraint or foreign key of `table`. Those have no index that would occupy the name.
pub(super) fn check_key_name(table: &TableDef, name: &str) -> SqlResult<()> {
    let constraints = &table.constraints;
    if constraints.checks.iter().any(|check| check.name == name)
        || constraints.foreign_keys.iter().any(|key| key.name == name)
    {
        check_constraint_name(table, name)?;
    }
    Ok(())
}

/// Returns the 42704 error for a constraint that does not exist.
pub(super) fn undefined_constraint(name: &str, table: &TableDef) -> SqlError {
    let message = format!("constraint \"{name}\" of relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UndefinedObject, message)
}

fn not_valid_on_partitioned(table: &TableDef, key: &super::ForeignKeyRequest) -> SqlError {
    let message = format!(
        "cannot add NOT VALID foreign key on partitioned table \"{}\" referencing relation \"{}\"",
        table.name, key.references.name
    );
    SqlError::new(SqlState::WrongObjectType, message)
        .with_detail("This feature is not yet supported on partitioned tables.")
}

fn check_ids(table: &TableDef) -> impl Iterator<Item = ConstraintId> {
    table.constraints.checks.iter().map(|check| check.id)
}

/// Decodes the condition of a `CHECK` constraint into an expression over the table's columns.
pub fn check_condition(check: &CheckDef) -> SqlResult<Expr> {
    let condition = Expr::from_bytes(check.condition.clone());
    condition.map_err(|error| SqlError::internal(format!("constraint \"{}\": {error}", check.name)))
}

/// Returns the OIDs of the objects that the literals of `check` refer to, such as `regclass` ones,
/// and of the domains that it casts to.
pub fn literal_objects(check: &CheckDef) -> Vec<u32> {
    let mut oids = Vec::new();
    if let Ok(condition) = check_condition(check) {
        condition.walk(&mut |node| {
            let cast = node.as_expansion().filter(|mark| mark.kind == ExpansionKind::DomainCast);
            oids.extend(node.object_literal().or(cast.map(|mark| mark.oid)));
        });
    }
    oids
}

/// Decodes a column's generation expression. Returns `None` if the column is not generated.
pub fn generation_expr(column: &ColumnDef) -> SqlResult<Option<Expr>> {
    let value = column.generated.clone().map(Expr::from_bytes).transpose();
    value.map_err(|error| {
        SqlError::internal(format!("generated column \"{}\": {error}", column.name))
    })
}

/// Returns the generated columns whose expressions reference `column`.
pub fn dependent_generated_columns(table: &TableDef, column: ColumnIndex) -> Vec<ColumnIndex> {
    let reads = |candidate: &ColumnDef| {
        let value = generation_expr(candidate).ok().flatten();
        value.is_some_and(|value| referenced_columns(&value).contains(&usize::from(column)))
    };
    let columns = table.columns.iter().enumerate().filter(|(_, candidate)| reads(candidate));
    columns.map(|(position, _)| position as ColumnIndex).collect()
}

/// Rewrites every column reference in an expression by mapping its index through `position`.
pub fn remap_columns(mut expr: Expr, position: impl Fn(usize) -> usize) -> Expr {
    expr.rewrite(&mut |node| {
        if let Expr::Column { index, .. } = node {
            *index = position(*index);
        }
    });
    expr
}

/// Returns whether a `CHECK` condition references `column`. Returns `false` if the condition cannot
/// be decoded.
pub(super) fn reads_column(check: &CheckDef, column: ColumnIndex) -> bool {
    check_condition(check)
        .is_ok_and(|condition| referenced_columns(&condition).contains(&usize::from(column)))
}

fn referenced_columns(condition: &Expr) -> BTreeSet<usize> {
    let mut columns = BTreeSet::new();
    condition.walk(&mut |node| {
        if let Expr::Column { index, .. } = node {
            columns.insert(*index);
        }
    });
    columns
}

/// Returns the name of the only column that a condition references, or an empty string if it
/// references none or several.
fn sole_column_name(table: &TableDef, condition: &Expr) -> SqlResult<String> {
    let columns = referenced_columns(condition);
    let mut columns = columns.into_iter().map(|position| table.columns.get(position));
    match (columns.next(), columns.next()) {
        (Some(Some(column)), None) => Ok(column.name.clone()),
        (Some(None), _) | (_, Some(None)) => {
            Err(SqlError::internal("check condition references a nonexistent column"))
        }
        _ => Ok(String::new()),
    }
}

/// Returns the OID and name of each constraint of `table`, including its constraint triggers.
pub fn named_constraints(table: &TableDef) -> impl Iterator<Item = (u32, &str)> {
    let constraints = &table.constraints;
    let indexes = table.indexes.iter().filter(|index| index.is_constraint);
    let triggers = constraints.triggers.iter().filter(|trigger| trigger.constraint.is_some());
    let primary_key = (table.primary_key_id.0, &*table.primary_key_name);
    indexes
        .map(|index| (index.id.0, &*index.name))
        .chain(table.has_primary_key().then_some(primary_key))
        .chain(constraints.checks.iter().map(|check| (check.id.0, &*check.name)))
        .chain(constraints.foreign_keys.iter().map(|key| (key.id.0, &*key.name)))
        .chain(triggers.map(|trigger| (trigger.oid, &*trigger.name)))
}
