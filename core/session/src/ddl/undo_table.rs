//! Compensating statements that undo DDL on tables and indexes.
//!
//! | change | undone by |
//! |---|---|
//! | `RENAME`, `SET SCHEMA`, `SET NOT NULL`, `SET DEFAULT`, … | the inverse alteration |
//! | `ADD COLUMN`, `ADD CONSTRAINT`, `CREATE INDEX` | a `DROP` |
//! | `DROP CONSTRAINT`, `DROP INDEX` | recreating it from its old catalog definition |
//! | lossless `ALTER COLUMN … TYPE` | converting back to the old type |
//! | `DROP COLUMN` | restoring the hidden column, then its default, constraints and indexes |
//! | anything else | cannot be undone |

use basalt_catalog::ddl::{
    AlterTableRequest, ColumnTypeChange, ConstraintRequest, DdlRequest, DropRequest, ObjectName,
    TableAlteration, can_defer_drop_column, column_dependents,
};
use basalt_expr::Expr;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{ColumnDef, TableDef};
use basalt_types::typmod::format_type;
use basalt_types::{SqlType, quote_identifier, quote_literal};

/// One step in undoing a schema change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TableUndo {
    /// An SQL statement to execute.
    Statement(String),
    /// A query that returns the statement to execute. It must be run before the change is made.
    FromQuery(String),
    /// Drops the constraints and indexes that the table did not have before the change.
    DropNewConstraintsAndIndexes,
}

/// Returns the steps that undo the table or index change `request`, in execution order, or `None`
/// if it cannot be undone. `table` is the definition before the change, which only `ALTER TABLE`
/// needs.
pub(crate) fn undo_steps(request: &DdlRequest, table: Option<&TableDef>) -> Option<Vec<TableUndo>> {
    match request {
        DdlRequest::AlterTable(request) => {
            let table = table?;
            let changes = request.alterations.iter().rev();
            let steps = changes.map(|change| undo_alteration(request, change, table));
            Some(steps.collect::<Option<Vec<_>>>()?.concat())
        }
        DdlRequest::CreateIndex(_) => Some(vec![TableUndo::DropNewConstraintsAndIndexes]),
        DdlRequest::RenameIndex { schema, name, to } => {
            let renamed = qualified(schema, to);
            let inverse = format!("ALTER INDEX {renamed} RENAME TO {}", quote_identifier(name));
            Some(vec![TableUndo::Statement(inverse)])
        }
        DdlRequest::Drop(DropRequest { kind: ObjectKind::Index, names, .. }) => {
            let definition =
                |ObjectName { schema, name }: &ObjectName| recreate_index(schema, name);
            Some(names.iter().map(definition).collect())
        }
        _ => None,
    }
}

fn undo_alteration(
    request: &AlterTableRequest,
    change: &TableAlteration,
    table: &TableDef,
) -> Option<Vec<TableUndo>> {
    let AlterTableRequest { schema, name, .. } = request;
    let alter = |action: String| {
        TableUndo::Statement(format!("ALTER TABLE {} {action}", qualified(schema, name)))
    };
    let find_column = |name: &String| table.columns.iter().find(|column| column.name == *name);
    Some(match change {
        TableAlteration::RenameTo(to) => {
            let (renamed, name) = (qualified(schema, to), quote_identifier(name));
            vec![TableUndo::Statement(format!("ALTER TABLE {renamed} RENAME TO {name}"))]
        }
        TableAlteration::SetSchema(to) => {
            let (moved, schema) = (qualified(to, name), quote_identifier(schema));
            vec![TableUndo::Statement(format!("ALTER TABLE {moved} SET SCHEMA {schema}"))]
        }
        TableAlteration::RenameColumn { from, to } => {
            vec![alter(format!("RENAME {} TO {}", quote_identifier(to), quote_identifier(from)))]
        }
        TableAlteration::RenameConstraint { from, to } => {
            let (from, to) = (quote_identifier(from), quote_identifier(to));
            vec![alter(format!("RENAME CONSTRAINT {to} TO {from}"))]
        }
        TableAlteration::AddColumn(added) if find_column(&added.column.name).is_none() => {
            vec![alter(format!("DROP COLUMN {} CASCADE", quote_identifier(&added.column.name)))]
        }
        TableAlteration::SetDefault { column, .. } => {
            // A column added by the same statement needs no step, because it is dropped anyway.
            find_column(column).map_or(Vec::new(), |column| vec![alter(restore_default(column))])
        }
        TableAlteration::SetNotNull { column } => {
            let was_nullable = find_column(column).is_some_and(|column| column.nullable);
            let inverse = || alter(format!("ALTER {} DROP NOT NULL", quote_identifier(column)));
            was_nullable.then(inverse).into_iter().collect()
        }
        TableAlteration::DropNotNull { column } => {
            let was_not_null = find_column(column).is_some_and(|column| !column.nullable);
            let inverse = || alter(format!("ALTER {} SET NOT NULL", quote_identifier(column)));
            was_not_null.then(inverse).into_iter().collect()
        }
        TableAlteration::SetType(new) => {
            let old = find_column(&new.column)?;
            if !converts_back(table, old, new) {
                return None;
            }
            let (name, ty) = (quote_identifier(&old.name), format_type(old.ty, old.typmod));
            // An explicit cast would truncate longer strings committed in the meantime, whereas an
            // assignment cast rejects them.
            let has_length = matches!(old.ty, SqlType::Varchar | SqlType::Bpchar);
            let using = if has_length { String::new() } else { format!(" USING {name}::{ty}") };
            vec![alter(format!("ALTER {name} TYPE {ty}{using}")), alter(restore_default(old))]
        }
        TableAlteration::AddIdentity { column, .. } => {
            vec![alter(format!("ALTER {} DROP IDENTITY", quote_identifier(column)))]
        }
        TableAlteration::AddConstraint(ConstraintRequest::UsingIndex {
            name,
            index,
            is_primary: false,
            ..
        }) => {
            let drop = alter(format!("DROP CONSTRAINT {}", quote_identifier(name)));
            vec![drop, recreate_index(schema, index)]
        }
        TableAlteration::AddConstraint(ConstraintRequest::UsingIndex { .. }) => return None,
        TableAlteration::AddConstraint(_) => vec![TableUndo::DropNewConstraintsAndIndexes],
        TableAlteration::DropConstraint { name: constraint, .. }
            if table.constraints.referenced_by.is_empty() || !is_key(table, constraint) =>
        {
            vec![recreate_constraint(table, constraint)]
        }
        TableAlteration::DropColumn { column, .. } => {
            let at = table.column(column).filter(|at| can_defer_drop_column(table, *at))?;
            if request.views.iter().any(|view| view.required_columns.contains(column)) {
                return None;
            }
            let old = &table.columns[usize::from(at)];
            let not_null = format!("ALTER {} SET NOT NULL", quote_identifier(column));
            let (constraints, indexes) = column_dependents(table, at);
            let mut steps = Vec::new();
            steps.extend(old.default.is_some().then(|| alter(restore_default(old))));
            steps.extend((!old.nullable).then(|| alter(not_null)));
            steps.extend(indexes.into_iter().map(|index| recreate_index(schema, index)));
            steps.extend(constraints.into_iter().map(|name| recreate_constraint(table, name)));
            steps
        }
        TableAlteration::ValidateConstraint(_) => Vec::new(),
        TableAlteration::SetPopulated(_) => {
            // Only the catalog change of this statement is run, because the transaction's rollback
            // restores the rows.
            let data = if table.is_populated() { "DATA" } else { "NO DATA" };
            let inverse =
                format!("REFRESH MATERIALIZED VIEW {} WITH {data}", qualified(schema, name));
            vec![TableUndo::Statement(inverse)]
        }
        _ => return None,
    })
}

/// Returns whether `constraint` is a primary key or unique constraint, which foreign keys may
/// depend on.
fn is_key(table: &TableDef, constraint: &str) -> bool {
    table.primary_key_name == constraint
        || table.indexes.iter().any(|index| index.name == constraint)
}

/// Returns the step that recreates an index with its current definition.
fn recreate_index(schema: &str, name: &str) -> TableUndo {
    TableUndo::FromQuery(format!(
        "SELECT indexdef FROM pg_catalog.pg_indexes WHERE schemaname = {} AND indexname = {}",
        quote_literal(schema),
        quote_literal(name)
    ))
}

/// Returns the step that recreates a constraint with its current definition.
fn recreate_constraint(table: &TableDef, constraint: &str) -> TableUndo {
    TableUndo::FromQuery(format!(
        "SELECT 'ALTER TABLE ' || {} || ' ADD CONSTRAINT ' || quote_ident(conname) || ' ' \
         || pg_get_constraintdef(oid) FROM pg_catalog.pg_constraint \
         WHERE conrelid = {} AND conname = {}",
        quote_literal(&qualified(&table.schema, &table.name)),
        table.id,
        quote_literal(constraint)
    ))
}

fn restore_default(column: &ColumnDef) -> String {
    let name = quote_identifier(&column.name);
    match &column.default {
        Some(default) => format!("ALTER {name} SET DEFAULT {default}"),
        None => format!("ALTER {name} DROP DEFAULT"),
    }
}

/// Returns whether the type change `new` to the column `old` of `table` is reversible: casting the
/// values back to the old type restores them exactly.
fn converts_back(table: &TableDef, old: &ColumnDef, new: &ColumnTypeChange) -> bool {
    if old.domain.is_some() || old.identity.is_some() {
        return false;
    }
    let Some(value) = &new.value else { return true };
    let Ok(value) = Expr::from_bytes(value.clone()) else { return false };
    let Expr::Cast { input, .. } = value else { return false };
    let Expr::Column { index, .. } = *input else { return false };
    let is_itself = table.columns.get(index).is_some_and(|column| column.name == old.name);
    let is_integer = |ty| matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8);
    let is_text = |ty| matches!(ty, SqlType::Text | SqlType::Varchar);
    // In these conversions, a value that does not fit raises an error instead of being truncated.
    is_itself
        && (is_integer(old.ty)
            && (is_integer(new.ty) || new.ty == SqlType::Numeric && new.typmod < 0)
            || is_text(new.ty) && new.typmod < 0
            || old.ty == SqlType::Date && new.ty == SqlType::Timestamp)
}

/// Returns a quoted, schema-qualified name.
pub(crate) fn qualified(schema: &str, name: &str) -> String {
    format!("{}.{}", quote_identifier(schema), quote_identifier(name))
}
