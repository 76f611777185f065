//! Table constraints: naming, ordering, and the `ALTER TABLE` actions that add, drop and rename
//! them.
//!
//! As in PostgreSQL, an explicit name must be unique among the constraints of its table, and a
//! generated name is unique within the schema. A `CHECK` is named `t_a_check` if its condition
//! references exactly one column and `t_check` otherwise, with 1, 2, … appended on a conflict.

use std::collections::BTreeSet;

use basalt_base::{ConstraintId, IndexId, SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::schema::{CheckDef, ColumnDef, ColumnIndex, IndexDef, TableDef};

use super::names::{Names, choose_name};
use super::resolve::check_index_count;
use super::table_builder::Draft;
use super::{CheckRequest, ConstraintRequest, Resolver, check_name};

/// The name prefix of `CHECK` constraints that substitute for `NOT NULL`.
const NOT_NULL_PREFIX: &str = "pg_not_null_";

impl Resolver<'_> {
    /// Adds `CHECK` constraints to a table, keeping its checks sorted by name.
    pub(super) fn add_checks(
        &mut self,
        table: &mut TableDef,
        requests: &[CheckRequest],
    ) -> SqlResult<()> {
        for CheckRequest { name, condition, calls } in requests {
            let mut check = CheckDef {
                id: ConstraintId(self.draw_oid()),
                name: name.clone().unwrap_or_default(),
                condition: condition.clone(),
                calls: calls.clone(),
                is_validated: true,
            };
            let columns = column_of(table, &condition_of(&check)?)?;
            check.name = match name {
                Some(name) => free_name(table, name)?,
                None => self.choose_constraint_name(table, &columns, "check"),
            };
            table.constraints.checks.push(check);
        }
        table.constraints.checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    pub(super) fn add_constraint(
        &mut self,
        draft: &mut Draft,
        request: &ConstraintRequest,
    ) -> SqlResult<()> {
        match request {
            ConstraintRequest::PrimaryKey { name, columns, is_deferrable } => {
                self.set_primary_key(draft, columns, name.as_deref())?;
                let key = is_deferrable.then_some(draft.table.primary_key_id);
                draft.table.constraints.deferrable.extend(key);
                Ok(())
            }
            ConstraintRequest::Unique(unique) => {
                let schema = draft.table.schema.clone();
                let mut names = Names::new(&self.catalog.tables, &schema);
                draft.table.indexes.iter().for_each(|index| names.reserve(&index.name));
                let index = self.unique_constraint(&draft.table, unique, &mut names)?;
                if let Some(name) = &unique.name {
                    free_name(&draft.table, name)?;
                }
                let deferrable = unique.is_deferrable.then_some(index.id);
                draft.table.constraints.deferrable.extend(deferrable);
                draft.new_indexes.push(index.id);
                draft.table.indexes.push(index);
                check_index_count(&draft.table)
            }
            ConstraintRequest::Check { check, is_validated } => {
                let known: BTreeSet<ConstraintId> = ids_of_checks(&draft.table).collect();
                self.add_checks(&mut draft.table, std::slice::from_ref(check))?;
                let checks = &mut draft.table.constraints.checks;
                for new in checks.iter_mut().filter(|check| !known.contains(&check.id)) {
                    new.is_validated = *is_validated;
                }
                draft.checks_rows |= is_validated;
                Ok(())
            }
            ConstraintRequest::ForeignKey { key, is_validated } => {
                let parent = self.add_foreign_key(&mut draft.table, key)?;
                // With multiple replica sets, the referenced row may be in another one, so the key
                // needs global validation.
                let is_judged = *is_validated && !self.has_several_sets;
                if let Some(new) = draft.table.constraints.foreign_keys.last_mut() {
                    new.is_validated = is_judged;
                    draft.new_foreign_keys.extend(is_judged.then_some(new.id));
                    let is_late = *is_validated && !is_judged;
                    draft.late_check.new_keys.extend(is_late.then_some(new.id));
                }
                draft.checks_rows |= is_judged;
                draft.change_other(parent);
                Ok(())
            }
            ConstraintRequest::UsingIndex { name, index, is_primary, is_deferrable } => {
                let at = index_for_key(&draft.table, index)?;
                if name != index {
                    Names::new(&self.catalog.tables, &draft.table.schema).take(name)?;
                    let message = format!(
                        "ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index \"{index}\" to \"{name}\""
                    );
                    self.notices.push(SqlError::new(SqlState::SuccessfulCompletion, message));
                }
                let name = free_name(&draft.table, name)?;
                let key = match is_primary {
                    true => self.make_primary(draft, at, name)?,
                    false => {
                        let index = &mut draft.table.indexes[at];
                        (index.name, index.is_constraint) = (name, true);
                        index.id
                    }
                };
                draft.table.constraints.deferrable.extend(is_deferrable.then_some(key));
                Ok(())
            }
        }
    }

    /// Replaces the index at `position` with a primary key on the same columns, and returns the
    /// primary key's index ID.
    fn make_primary(&mut self, draft: &mut Draft, at: usize, name: String) -> SqlResult<IndexId> {
        let index = draft.table.indexes[at].clone();
        let what = format!("index {}", index.name);
        self.free_index(draft, index.id, (&what, &what), false)?;
        draft.table.indexes.remove(at);
        let columns: Vec<ColumnIndex> = index.columns.iter().map(|key| key.column).collect();
        self.set_primary_key(draft, &columns, None)?;
        draft.table.primary_key_name = name;
        Ok(draft.table.primary_key_id)
    }

    /// Drops the constraint `name`. Returns `false` if it does not exist and `if_exists` is set.
    pub(super) fn drop_constraint(
        &mut self,
        draft: &mut Draft,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<bool> {
        let table = &mut draft.table;
        let (what, on) =
            (format!("constraint {name} on table {}", table.name), format!("index {name}"));
        if table.has_primary_key() && table.primary_key_name == name {
            let index = table.primary_key_id;
            self.free_index(draft, index, (&what, &on), cascade)?;
            self.drop_primary_key(draft)?;
            return Ok(true);
        }
        let mut indexes = table.indexes.iter().filter(|index| index.is_constraint);
        if let Some(index) = indexes.find(|index| index.name == name).map(|index| index.id) {
            self.free_index(draft, index, (&what, &on), cascade)?;
            draft.table.indexes.retain(|known| known.id != index);
            draft.table.constraints.deferrable.retain(|deferrable| *deferrable != index);
            return Ok(true);
        }
        let before = table.constraints.foreign_keys.clone();
        let count = before.len() + table.constraints.checks.len();
        table.constraints.foreign_keys.retain(|key| key.name != name);
        table.constraints.checks.retain(|check| check.name != name);
        if table.constraints.foreign_keys.len() + table.constraints.checks.len() < count {
            self.forget_references(draft, &before);
            return Ok(true);
        }
        let error = no_constraint(name, table);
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
        let mut names = Names::new(&self.catalog.tables, &table.schema);
        if table.has_primary_key() && table.primary_key_name == from {
            table.primary_key_name = names.take(to)?;
            return Ok(());
        }
        let mut indexes = table.indexes.iter_mut().filter(|index| index.is_constraint);
        if let Some(index) = indexes.find(|index| index.name == from) {
            index.name = names.take(to)?;
            return Ok(());
        }
        if let Some(at) = table.constraints.foreign_keys.iter().position(|key| key.name == from) {
            table.constraints.foreign_keys[at].name = free_name(table, to)?;
            return Ok(());
        }
        let Some(at) = table.constraints.checks.iter().position(|check| check.name == from) else {
            return Err(no_constraint(from, table));
        };
        let name = free_name(table, to)?;
        let checks = &mut table.constraints.checks;
        checks[at].name = name;
        checks.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    pub(super) fn choose_constraint_name(
        &self,
        table: &TableDef,
        columns: &str,
        label: &str,
    ) -> String {
        let others = self.catalog.tables.in_schema(&table.schema).filter(|t| t.id != table.id);
        let taken: BTreeSet<&str> =
            others.flat_map(|t| t.constraint_names()).chain(table.constraint_names()).collect();
        choose_name(&table.name, columns, label, |name| !taken.contains(name))
    }
}

/// Stops computing the hidden expression columns that no index uses any longer. New rows have no
/// value in these columns, and the next table rewrite removes them.
pub(super) fn forget_expressions(table: &mut TableDef) {
    let used: BTreeSet<ColumnIndex> =
        table.indexes.iter().flat_map(|index| &index.columns).map(|c| c.column).collect();
    for (at, column) in table.columns.iter_mut().enumerate() {
        if column.hidden && !used.contains(&(at as ColumnIndex)) {
            column.generated = None;
            column.calls.clear();
        }
    }
}

/// Returns a `CHECK` constraint equivalent to `NOT NULL` on the column at `position`. Unlike
/// `NOT NULL`, a `CHECK` can be added as `NOT VALID`.
pub fn not_null_check(at: usize, ty: SqlType) -> CheckRequest {
    let condition = Expr::IsNull { input: Box::new(Expr::column(at, ty)), negated: true };
    let name = Some(format!("{NOT_NULL_PREFIX}{}", at + 1));
    CheckRequest { name, condition: condition.to_bytes(), calls: Vec::new() }
}

/// Returns the constrained column if the constraint `name` was created by [`not_null_check`], and
/// `None` otherwise.
pub fn not_null_column(table: &TableDef, name: &str) -> Option<ColumnIndex> {
    name.strip_prefix(NOT_NULL_PREFIX)?;
    let check = table.constraints.checks.iter().find(|check| check.name == name)?;
    let Expr::IsNull { input, negated: true } = condition_of(check).ok()? else { return None };
    match *input {
        Expr::Column { index, .. } if index < table.columns.len() => Some(index as ColumnIndex),
        _ => None,
    }
}

/// Returns the position of the index `name` for `ADD CONSTRAINT … USING INDEX`. Fails if the index
/// cannot back a primary key or unique constraint.
fn index_for_key(table: &TableDef, name: &str) -> SqlResult<usize> {
    let Some(at) = table.indexes.iter().position(|index| index.name == name) else {
        let message = format!("index \"{name}\" does not exist");
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    };
    let index = &table.indexes[at];
    let mut columns = index.columns.iter();
    let message = if index.is_constraint {
        let message = format!("index \"{name}\" is already associated with a constraint");
        return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
    } else if !index.unique {
        format!("\"{name}\" is not a unique index")
    } else if index.is_partial {
        format!("\"{name}\" is a partial index")
    } else if columns.clone().any(|key| table.columns[usize::from(key.column)].hidden) {
        format!("index \"{name}\" contains expressions")
    } else if let Some(nth) = columns.position(|key| key.descending || key.nulls_first) {
        format!("index \"{name}\" column number {} does not have default sorting behavior", nth + 1)
    } else if !index.include.is_empty() {
        return Err(SqlError::unsupported("INCLUDE in a key"));
    } else {
        return Ok(at);
    };
    Err(SqlError::new(SqlState::WrongObjectType, message)
        .with_detail("Cannot create a primary key or unique constraint using such an index."))
}

/// Returns the names of the objects that are dropped with a column: first its constraints, then its
/// indexes that do not back a constraint.
pub fn parts_of_column(table: &TableDef, at: ColumnIndex) -> (Vec<&str>, Vec<&str>) {
    let (mut constraints, mut indexes) = (Vec::new(), Vec::new());
    for index in indexes_of_column(table, at) {
        let names = if index.is_constraint { &mut constraints } else { &mut indexes };
        names.push(index.name.as_str());
    }
    let checks = table.constraints.checks.iter().filter(|check| reads_column(check, at));
    constraints.extend(checks.map(|check| check.name.as_str()));
    let keys = table.constraints.foreign_keys.iter().filter(|key| key.columns.contains(&at));
    constraints.extend(keys.map(|key| key.name.as_str()));
    (constraints, indexes)
}

/// Returns the indexes that contain a column or an expression computed from it.
pub(super) fn indexes_of_column(table: &TableDef, at: ColumnIndex) -> Vec<&IndexDef> {
    let generated = generated_from(table, at);
    let is_about = |index: &&IndexDef| {
        let mut columns = index.columns.iter().map(|c| &c.column).chain(&index.include);
        columns.any(|column| *column == at || generated.contains(column))
    };
    table.indexes.iter().filter(is_about).collect()
}

/// Validates an explicit constraint name and returns it. Fails with 42710 if the table already has
/// a constraint with that name.
pub(super) fn free_name(table: &TableDef, name: &str) -> SqlResult<String> {
    check_name(name)?;
    if table.constraint_names().any(|taken| taken == name) {
        let message =
            format!("constraint \"{name}\" for relation \"{}\" already exists", table.name);
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    Ok(name.to_owned())
}

/// Returns the 42704 error for a constraint that does not exist.
pub(super) fn no_constraint(name: &str, table: &TableDef) -> SqlError {
    let message = format!("constraint \"{name}\" of relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UndefinedObject, message)
}

fn ids_of_checks(table: &TableDef) -> impl Iterator<Item = ConstraintId> {
    table.constraints.checks.iter().map(|check| check.id)
}

/// Decodes the condition of a `CHECK` constraint into an expression over the table's columns.
pub fn condition_of(check: &CheckDef) -> SqlResult<Expr> {
    let condition = Expr::from_bytes(check.condition.clone());
    condition.map_err(|error| SqlError::internal(format!("constraint \"{}\": {error}", check.name)))
}

/// Decodes a column's generation expression. Returns `None` if the column is not generated.
pub fn generation_of(column: &ColumnDef) -> SqlResult<Option<Expr>> {
    let value = column.generated.clone().map(Expr::from_bytes).transpose();
    value.map_err(|error| {
        SqlError::internal(format!("generated column \"{}\": {error}", column.name))
    })
}

/// Returns the generated columns whose expressions reference `column`.
pub fn generated_from(table: &TableDef, column: ColumnIndex) -> Vec<ColumnIndex> {
    let reads = |of: &ColumnDef| {
        let value = generation_of(of).ok().flatten();
        value.is_some_and(|value| columns_of(&value).contains(&usize::from(column)))
    };
    let columns = table.columns.iter().enumerate().filter(|(_, of)| reads(of));
    columns.map(|(at, _)| at as ColumnIndex).collect()
}

/// Rewrites every column reference in an expression by mapping its index through `position`.
pub fn with_columns(mut expr: Expr, position: impl Fn(usize) -> usize) -> Expr {
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *index = position(*index);
        }
    });
    expr
}

/// Returns whether a `CHECK` condition references `column`. Returns `false` if the condition cannot
/// be decoded.
pub(super) fn reads_column(check: &CheckDef, column: ColumnIndex) -> bool {
    condition_of(check).is_ok_and(|condition| columns_of(&condition).contains(&usize::from(column)))
}

fn columns_of(condition: &Expr) -> BTreeSet<usize> {
    let mut columns = BTreeSet::new();
    condition.walk(&mut |part| {
        if let Expr::Column { index, .. } = part {
            columns.insert(*index);
        }
    });
    columns
}

/// Returns the name of the only column that a condition references, or an empty string if it
/// references none or several.
fn column_of(table: &TableDef, condition: &Expr) -> SqlResult<String> {
    let columns = columns_of(condition);
    let mut columns = columns.into_iter().map(|at| table.columns.get(at));
    match (columns.next(), columns.next()) {
        (Some(Some(column)), None) => Ok(column.name.clone()),
        (Some(None), _) | (_, Some(None)) => {
            Err(SqlError::internal("check condition references a nonexistent column"))
        }
        _ => Ok(String::new()),
    }
}
