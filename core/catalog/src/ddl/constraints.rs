//! Constraints: their names, the order they are kept in, and how they come and go with `ALTER TABLE`.
//!
//! As in PostgreSQL, an explicit name is unique among the constraints of its table, and a chosen one among those of
//! the schema: `t_a_check` where the condition names one column, else `t_check`, then with 1, 2, … behind it.

use std::collections::BTreeSet;

use basalt_base::{ConstraintId, IndexId, SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_types::SqlType;
use basalt_types::schema::{CheckDef, ColumnDef, ColumnIndex, IndexDef, TableDef};

use super::names::{Names, choose_name};
use super::resolve::check_index_count;
use super::table_builder::Draft;
use super::{CheckRequest, ConstraintRequest, Resolver, check_name};

/// The prefix of the names of `CHECK` constraints that stand in for `NOT NULL`.
const NOT_NULL_PREFIX: &str = "pg_not_null_";

impl Resolver<'_> {
    /// Gives a table more `CHECK` constraints.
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
                // No replica set can tell alone.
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

    /// Replaces an index by a primary key on its columns.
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

    /// `false` if there is none, and that is no error.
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

    /// Renames a constraint, and its index if it has one.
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

/// The columns of indexes that are gone have no values in new rows. They go when the rows are written anew.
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

/// A `CHECK` that stands in for `NOT NULL` of the column at this position: unlike that, it can be `NOT VALID`.
pub fn not_null_check(at: usize, ty: SqlType) -> CheckRequest {
    let condition = Expr::IsNull { input: Box::new(Expr::column(at, ty)), negated: true };
    let name = Some(format!("{NOT_NULL_PREFIX}{}", at + 1));
    CheckRequest { name, condition: condition.to_bytes(), calls: Vec::new() }
}

/// The column for whose `NOT NULL` the constraint of this name [stands in](not_null_check).
pub fn not_null_column(table: &TableDef, name: &str) -> Option<ColumnIndex> {
    name.strip_prefix(NOT_NULL_PREFIX)?;
    let check = table.constraints.checks.iter().find(|check| check.name == name)?;
    let Expr::IsNull { input, negated: true } = condition_of(check).ok()? else { return None };
    match *input {
        Expr::Column { index, .. } if index < table.columns.len() => Some(index as ColumnIndex),
        _ => None,
    }
}

/// The position of an index that can become that of a key.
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

/// What goes with a column: the names of constraints, and those of the indexes that are none.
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

/// The indexes that have a column, or something that is computed from it.
pub(super) fn indexes_of_column(table: &TableDef, at: ColumnIndex) -> Vec<&IndexDef> {
    let generated = generated_from(table, at);
    let is_about = |index: &&IndexDef| {
        let mut columns = index.columns.iter().map(|c| &c.column).chain(&index.include);
        columns.any(|column| *column == at || generated.contains(column))
    };
    table.indexes.iter().filter(is_about).collect()
}

/// A name the user chose for a constraint, or `42710`.
pub(super) fn free_name(table: &TableDef, name: &str) -> SqlResult<String> {
    check_name(name)?;
    if table.constraint_names().any(|taken| taken == name) {
        let message =
            format!("constraint \"{name}\" for relation \"{}\" already exists", table.name);
        return Err(SqlError::new(SqlState::DuplicateObject, message));
    }
    Ok(name.to_owned())
}

/// `42704`.
pub(super) fn no_constraint(name: &str, table: &TableDef) -> SqlError {
    let message = format!("constraint \"{name}\" of relation \"{}\" does not exist", table.name);
    SqlError::new(SqlState::UndefinedObject, message)
}

fn ids_of_checks(table: &TableDef) -> impl Iterator<Item = ConstraintId> {
    table.constraints.checks.iter().map(|check| check.id)
}

/// The condition of a `CHECK` over the columns of its table.
pub fn condition_of(check: &CheckDef) -> SqlResult<Expr> {
    let condition = Expr::from_bytes(check.condition.clone());
    condition.map_err(|error| SqlError::internal(format!("constraint \"{}\": {error}", check.name)))
}

/// What generates a column, if it is generated.
pub fn generation_of(column: &ColumnDef) -> SqlResult<Option<Expr>> {
    let value = column.generated.clone().map(Expr::from_bytes).transpose();
    value.map_err(|error| {
        SqlError::internal(format!("generated column \"{}\": {error}", column.name))
    })
}

/// The generated columns that are computed from this one.
pub fn generated_from(table: &TableDef, column: ColumnIndex) -> Vec<ColumnIndex> {
    let reads = |of: &ColumnDef| {
        let value = generation_of(of).ok().flatten();
        value.is_some_and(|value| columns_of(&value).contains(&usize::from(column)))
    };
    let columns = table.columns.iter().enumerate().filter(|(_, of)| reads(of));
    columns.map(|(at, _)| at as ColumnIndex).collect()
}

/// The expression with its columns at other positions.
pub fn with_columns(mut expr: Expr, position: impl Fn(usize) -> usize) -> Expr {
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *index = position(*index);
        }
    });
    expr
}

/// Whether the condition of a `CHECK` is about a column, as far as it can be read.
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

/// The name of the only column that a condition is about; empty for none and for several.
fn column_of(table: &TableDef, condition: &Expr) -> SqlResult<String> {
    let columns = columns_of(condition);
    let mut columns = columns.into_iter().map(|at| table.columns.get(at));
    match (columns.next(), columns.next()) {
        (Some(Some(column)), None) => Ok(column.name.clone()),
        (Some(None), _) | (_, Some(None)) => {
            Err(SqlError::internal("a condition names a column that is not there"))
        }
        _ => Ok(String::new()),
    }
}
