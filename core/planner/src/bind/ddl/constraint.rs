//! Binding of table constraints: primary keys, `UNIQUE`, foreign keys and `CHECK`.

use basalt_ast::{self as ast, Ident};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::CreateIndexRequest;
use basalt_catalog::ddl::{CheckRequest, CreateTableRequest, UniqueRequest};
use basalt_expr::Expr;
use basalt_parser::{ColumnOption, Constraint, ConstraintKind};
use basalt_types::exclusion::{Exclusion, ExclusionKind};
use basalt_types::schema::{ColumnIndex, Deferral};

use super::DdlBinder;
use super::exclusion::deferrable_key;
use crate::bind::Binder;
use crate::bind::stored_expression::ExpressionLabel;

impl DdlBinder<'_, '_> {
    /// Adds a table-level primary key, unique or foreign key constraint to `table`. `CHECK`
    /// constraints are skipped and bound later by [`Binder::check_constraints`].
    pub(super) fn constraint(
        &mut self,
        constraint: &Constraint,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        match &constraint.kind {
            ConstraintKind::PrimaryKey(key) => {
                let named = self.key_without_bucket(&key.columns, &table.columns)?;
                let columns = self.key_columns(named, "primary key", table)?;
                set_primary_key(table, constraint, columns, &key.include)
            }
            ConstraintKind::Unique { key, .. } => {
                let columns = self.key_columns(&key.columns, "unique", table)?;
                add_unique(table, constraint, columns, &key.include)
            }
            ConstraintKind::ForeignKey(key) => {
                let columns = self.referencing_columns(&key.columns, table)?;
                self.foreign_key(constraint, key, columns, table)
            }
            // Checks are bound last, because they can read any column.
            ConstraintKind::Check { .. } => Ok(()),
            ConstraintKind::Exclude(exclude) => {
                self.exclusion_constraint(constraint, exclude, table)
            }
            ConstraintKind::UsingIndex { .. } => {
                let message = "cannot use an existing index in CREATE TABLE";
                Err(SqlError::new(SqlState::FeatureNotSupported, message))
            }
        }
    }

    fn referencing_columns(
        &self,
        idents: &[ast::Ident],
        table: &CreateTableRequest,
    ) -> SqlResult<Vec<ColumnIndex>> {
        let position = |ident: &ast::Ident| {
            let name = ident.value.clone();
            let at = table.columns.iter().position(|column| column.name == name);
            at.map(|at| at as ColumnIndex).ok_or_else(|| {
                let message = format!(
                    "column \"{name}\" referenced in foreign key constraint does not exist"
                );
                SqlError::new(SqlState::UndefinedColumn, message)
            })
        };
        idents.iter().map(position).collect()
    }

    fn key_columns(
        &self,
        columns: &[Ident],
        kind: &str,
        table: &CreateTableRequest,
    ) -> SqlResult<Vec<ColumnIndex>> {
        let mut keys = Vec::with_capacity(columns.len());
        for ident in columns {
            let index = self.table_column(ident, table)?;
            if keys.contains(&index) {
                let message =
                    format!("column \"{}\" appears twice in {kind} constraint", ident.value);
                return Err(self.error_at(SqlState::DuplicateColumn, message, ident.span));
            }
            keys.push(index);
        }
        Ok(keys)
    }

    /// Binds the column-level and table-level `CHECK` constraints and adds them to `table`. All
    /// columns must have been added first.
    pub(super) fn check_constraints(
        &mut self,
        columns: &[basalt_parser::ColumnDef],
        constraints: &[Constraint],
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let mut implied = Vec::new();
        for column in columns {
            implied.extend(self.unsigned_check(column)?.map(|condition| Constraint {
                name: None,
                kind: ConstraintKind::Check { condition, no_inherit: false },
                deferral: Deferral::NotDeferrable,
            }));
        }
        let options = columns.iter().flat_map(|column| &column.options);
        let of_columns = options.filter_map(|option| match option {
            ColumnOption::Constraint(constraint) => Some(&**constraint),
            _ => None,
        });
        for Constraint { name, kind, .. } in implied.iter().chain(of_columns).chain(constraints) {
            let ConstraintKind::Check { condition, no_inherit } = kind else { continue };
            if *no_inherit {
                return Err(SqlError::unsupported("CHECK with NO INHERIT")
                    .with_hint("Omit NO INHERIT, which only affects table inheritance."));
            }
            let condition =
                |binder: &mut Binder<'_>| DdlBinder(binder).check_condition(condition, table);
            let (condition, calls) = self.collect_function_calls(condition)?;
            let name = name.clone();
            if name.is_some() && table.checks.iter().any(|other| other.name == name) {
                let name = name.unwrap_or_default();
                let message = format!("check constraint \"{name}\" already exists");
                return Err(SqlError::new(SqlState::DuplicateObject, message));
            }
            table.checks.push(CheckRequest { name, condition: condition.to_bytes(), calls });
        }
        Ok(())
    }

    /// Binds a `CHECK` condition against the columns of `table` and coerces it to boolean.
    pub(super) fn check_condition(
        &mut self,
        expr: &ast::Expr,
        table: &CreateTableRequest,
    ) -> SqlResult<Expr> {
        let label = ExpressionLabel { singular: "check constraint", plural: "check constraints" };
        let bound = self.printed(|binder| binder.row_expression(expr, table, label))?;
        self.exprs.condition("CHECK", bound).map_err(|error| self.with_position(error, expr.span()))
    }
}

fn set_primary_key(
    table: &mut CreateTableRequest,
    constraint: &Constraint,
    columns: Vec<ColumnIndex>,
    included: &[String],
) -> SqlResult<()> {
    if !table.primary_key.is_empty() {
        return Err(multiple_keys(&table.name));
    }
    let include =
        included.iter().map(|name| included_column(table, name)).collect::<SqlResult<_>>()?;
    let (name, deferral) = (constraint.name.clone(), constraint.deferral);
    if deferral != Deferral::NotDeferrable {
        let key = Exclusion::key(ExclusionKind::PrimaryKey, deferral, columns.len());
        let index = deferrable_key(table, name, &columns, key);
        table.indexes.push(CreateIndexRequest { include: included.to_vec(), ..index });
        return Ok(());
    }
    (table.primary_key, table.key_include) = (columns, include);
    table.primary_key_name = name;
    Ok(())
}

pub(super) fn multiple_keys(table: &str) -> SqlError {
    let message = format!("multiple primary keys for table \"{table}\" are not allowed");
    SqlError::new(SqlState::InvalidTableDefinition, message)
}

/// Adds the unique `constraint` to the table being defined, on the already resolved `columns`.
/// `included` names the columns of its `INCLUDE` clause.
fn add_unique(
    table: &mut CreateTableRequest,
    constraint: &Constraint,
    columns: Vec<ColumnIndex>,
    included: &[String],
) -> SqlResult<()> {
    let (name, deferral) = (constraint.name.clone(), constraint.deferral);
    let include =
        included.iter().map(|name| included_column(table, name)).collect::<SqlResult<_>>()?;
    let nulls_not_distinct =
        matches!(constraint.kind, ConstraintKind::Unique { nulls_not_distinct: true, .. });
    if deferral == Deferral::NotDeferrable {
        table.uniques.push(UniqueRequest { name, columns, include, nulls_not_distinct });
    } else {
        let key = Exclusion::key(ExclusionKind::Unique, deferral, columns.len());
        let index = deferrable_key(table, name, &columns, key);
        table.indexes.push(CreateIndexRequest {
            nulls_not_distinct,
            include: included.to_vec(),
            ..index
        });
    }
    Ok(())
}

/// Removes `UNIQUE` constraints that duplicate the primary key or an earlier `UNIQUE` constraint,
/// as PostgreSQL does. An unnamed constraint takes the name of its removed duplicate.
pub(super) fn dedup_unique_constraints(table: &mut CreateTableRequest) {
    let mut retained: Vec<UniqueRequest> = Vec::with_capacity(table.uniques.len());
    for unique in std::mem::take(&mut table.uniques) {
        let same = retained.iter_mut().find(|other| {
            other.columns == unique.columns
                && other.include == unique.include
                && other.nulls_not_distinct == unique.nulls_not_distinct
        });
        let is_plain = unique.include == table.key_include && !unique.nulls_not_distinct;
        let surviving_name = if unique.columns == table.primary_key && is_plain {
            &mut table.primary_key_name
        } else if let Some(other) = same {
            &mut other.name
        } else {
            retained.push(unique);
            continue;
        };
        if surviving_name.is_none() {
            *surviving_name = unique.name;
        }
    }
    table.uniques = retained;
}

/// Returns the position of the column `name`, which a key lists in `INCLUDE`.
fn included_column(table: &CreateTableRequest, name: &str) -> SqlResult<ColumnIndex> {
    let position = table.columns.iter().position(|column| !column.hidden && column.name == name);
    position.map(|at| at as ColumnIndex).ok_or_else(|| {
        let message = format!("column \"{name}\" named in key does not exist");
        SqlError::new(SqlState::UndefinedColumn, message)
    })
}
