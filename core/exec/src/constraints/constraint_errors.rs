//! Constraint violation errors, with PostgreSQL's wording.
//!
//! An error whose detail shows a row's values also lists them as [`QuotedValues`], so that the
//! session can remove those that its user may not read.

use basalt_base::error::QuotedValues;
use basalt_base::{SqlError, SqlState};
use basalt_catalog::ddl::generation_expr;
use basalt_catalog::index_deparse;
use basalt_expr::Expr;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, text_format};

const MIXED_NULLS: &str = "MATCH FULL does not allow mixing of null and nonnull key values.";

/// Returns the error (23502) for a NULL in a NOT NULL column of `row`.
pub fn not_null(table: &TableDef, column: &str, row: &[Datum]) -> SqlError {
    let message = format!(
        "null value in column \"{column}\" of relation \"{}\" violates not-null constraint",
        table.name
    );
    SqlError::new(SqlState::NotNullViolation, message)
        .with_detail(failing_row(table, row))
        .with_quoted_values(quoted_row(table, row))
        .with_table(&table.schema, &table.name)
        .with_column(column)
}

/// Returns the error (23514) for a row that violates a CHECK constraint.
pub fn check(table: &TableDef, constraint: &str, row: &[Datum]) -> SqlError {
    let relation = &table.name;
    let message =
        format!("new row for relation \"{relation}\" violates check constraint \"{constraint}\"");
    SqlError::new(SqlState::CheckViolation, message)
        .with_detail(failing_row(table, row))
        .with_quoted_values(quoted_row(table, row))
        .with_table(&table.schema, relation)
        .with_constraint(constraint)
}

/// Returns the error (23514) for a row outside the bound of the partition `table`.
pub fn partition(table: &TableDef, row: &[Datum]) -> SqlError {
    let message = format!("new row for relation \"{}\" violates partition constraint", table.name);
    SqlError::new(SqlState::CheckViolation, message)
        .with_detail(failing_row(table, row))
        .with_quoted_values(quoted_row(table, row))
        .with_table(&table.schema, &table.name)
}

/// Returns the error (23514) for a row whose partition `key` no partition of `table` takes.
pub fn no_partition(table: &TableDef, key: Vec<Datum>) -> SqlError {
    let (columns, mut row) = (table.partition_columns(), vec![Datum::Null; table.columns.len()]);
    columns.iter().zip(key).for_each(|(at, value)| row[usize::from(*at)] = value);
    let message = format!("no partition of relation \"{}\" found for row", table.name);
    let key = self::key(table, columns, &row).replacen(")=(", ") = (", 1);
    SqlError::new(SqlState::CheckViolation, message)
        .with_detail(format!("Partition key of the failing row contains {key}."))
        .with_quoted_values(quoted_key(table, columns, None))
        .with_table(&table.schema, &table.name)
}

/// Returns the error (23P01) for a new row that conflicts with an existing one. `rows` are the two,
/// in that order, and the detail shows their values in `columns`.
pub fn excluded(
    table: &TableDef,
    constraint: &str,
    columns: &[ColumnIndex],
    rows: [&[Datum]; 2],
) -> SqlError {
    let [new, existing] = rows.map(|row| key(table, columns, row));
    let message = format!("conflicting key value violates exclusion constraint \"{constraint}\"");
    SqlError::new(SqlState::ExclusionViolation, message)
        .with_detail(format!("Key {new} conflicts with existing key {existing}."))
        .with_quoted_values(quoted_key(
            table,
            columns,
            Some("Key conflicts with existing key.".into()),
        ))
        .with_table(&table.schema, &table.name)
        .with_constraint(constraint)
}

/// Like [`excluded`], for two existing rows that prevent the creation of the `constraint`.
pub fn conflicting(
    table: &TableDef,
    constraint: &str,
    columns: &[ColumnIndex],
    rows: [&[Datum]; 2],
) -> SqlError {
    let [first, second] = rows.map(|row| key(table, columns, row));
    let message = format!("could not create exclusion constraint \"{constraint}\"");
    SqlError::new(SqlState::ExclusionViolation, message)
        .with_detail(format!("Key {first} conflicts with key {second}."))
        .with_quoted_values(quoted_key(table, columns, Some("Key conflicts exist.".into())))
        .with_table(&table.schema, &table.name)
        .with_constraint(constraint)
}

/// Returns the error (42501) for a row that violates a row-level security policy.
pub fn policy(message: &str) -> SqlError {
    SqlError::new(SqlState::InsufficientPrivilege, message)
}

/// Returns the error (44000) for a `row` of `table` that violates the check option of a view.
pub fn check_option(message: &str, table: &TableDef, row: &[Datum]) -> SqlError {
    SqlError::new(SqlState::WithCheckOptionViolation, message)
        .with_detail(failing_row(table, row))
        .with_quoted_values(quoted_row(table, row))
}

/// Returns the error (23505) for a new `row` that violates the unique `constraint` of `table`. The
/// detail shows the row's values in the key `columns`.
pub fn unique(
    table: &TableDef,
    constraint: &str,
    columns: &[ColumnIndex],
    row: &[Datum],
) -> SqlError {
    let message = format!("duplicate key value violates unique constraint \"{constraint}\"");
    SqlError::new(SqlState::UniqueViolation, message)
        .with_detail(format!("Key {} already exists.", key(table, columns, row)))
        .with_quoted_values(quoted_key(table, columns, None))
        .with_table(&table.schema, &table.name)
        .with_constraint(constraint)
}

/// Returns the error (23505) for existing duplicates that prevent the creation of the unique
/// `index`. The detail shows the values of `row`, one of the duplicates, in the key `columns`.
pub fn duplicated(
    table: &TableDef,
    index: &str,
    columns: &[ColumnIndex],
    row: &[Datum],
) -> SqlError {
    let message = format!("could not create unique index \"{index}\"");
    SqlError::new(SqlState::UniqueViolation, message)
        .with_detail(format!("Key {} is duplicated.", key(table, columns, row)))
        .with_quoted_values(quoted_key(table, columns, Some("Duplicate keys exist.".to_owned())))
        .with_table(&table.schema, &table.name)
        .with_constraint(index)
}

/// Returns the error (23503) for detaching `partition` while the foreign key `constraint`, on
/// `columns` of `row` in table `child`, refers to one of its rows.
pub fn referenced_partition(
    child: &TableDef,
    partition: &TableDef,
    constraint: &str,
    columns: &[ColumnIndex],
    row: &[Datum],
) -> SqlError {
    let reference = format!("is still referenced from table \"{}\".", child.name);
    let message = format!(
        "removing partition \"{}\" violates foreign key constraint \"{constraint}\"",
        partition.name
    );
    SqlError::new(SqlState::ForeignKeyViolation, message)
        .with_detail(format!("Key {} {reference}", key(child, columns, row)))
        .with_quoted_values(quoted_key(child, columns, Some(format!("Key {reference}"))))
        .with_table(&child.schema, &child.name)
        .with_constraint(constraint)
}

/// Returns the error (23503) for a `row` of table `child` whose foreign key `columns` match no row
/// of table `parent`. `constraint` is the foreign key's name.
pub fn no_parent(
    child: &TableDef,
    parent: &TableDef,
    constraint: &str,
    columns: &[ColumnIndex],
    row: &[Datum],
) -> SqlError {
    let absence = format!("is not present in table \"{}\".", parent.name);
    let (detail, redacted) = match columns.iter().any(|at| row[usize::from(*at)].is_null()) {
        true => (MIXED_NULLS.to_owned(), MIXED_NULLS.to_owned()),
        false => (format!("Key {} {absence}", key(child, columns, row)), format!("Key {absence}")),
    };
    let message = format!(
        "insert or update on table \"{}\" violates foreign key constraint \"{constraint}\"",
        child.name
    );
    SqlError::new(SqlState::ForeignKeyViolation, message)
        .with_detail(detail)
        .with_quoted_values(quoted_key(child, columns, Some(redacted)))
        .with_table(&child.schema, &child.name)
        .with_constraint(constraint)
}

/// Returns the error (23503) for removing a parent key that the child `row` still references.
/// `columns` are in the child and `referenced` in the parent.
pub fn still_referenced(
    child: &TableDef,
    parent: &TableDef,
    constraint: &str,
    columns: &[ColumnIndex],
    referenced: &[ColumnIndex],
    row: &[Datum],
) -> SqlError {
    let names: Vec<&str> =
        referenced.iter().map(|at| &*parent.columns[usize::from(*at)].name).collect();
    let values: Vec<String> =
        columns.iter().map(|column| value(child, usize::from(*column), row)).collect();
    let (names, values, child_name) = (names.join(", "), values.join(", "), &child.name);
    let message = format!(
        "update or delete on table \"{}\" violates foreign key constraint \"{constraint}\" on table \"{child_name}\"",
        parent.name
    );
    let reference = format!("is still referenced from table \"{child_name}\".");
    SqlError::new(SqlState::ForeignKeyViolation, message)
        .with_detail(format!("Key ({names})=({values}) {reference}"))
        .with_quoted_values(quoted_key(parent, referenced, Some(format!("Key {reference}"))))
        .with_table(&child.schema, child_name)
        .with_constraint(constraint)
}

/// Rewords a NOT NULL, CHECK or partition violation for a row that existed before the constraint
/// was added. Other errors are unchanged. `is_attach` tells whether the table is becoming a
/// partition.
pub fn for_existing_row(error: SqlError, is_attach: bool) -> SqlError {
    let fields = &error.fields;
    // A domain violation names no table and keeps its wording.
    let Some(table) = fields.table.as_deref() else { return error };
    let message = match (error.state, &fields.column, &fields.constraint) {
        (SqlState::NotNullViolation, Some(column), _) => {
            format!("column \"{column}\" of relation \"{table}\" contains null values")
        }
        (SqlState::CheckViolation, _, Some(constraint)) => {
            format!(
                "check constraint \"{constraint}\" of relation \"{table}\" is violated by some row"
            )
        }
        (SqlState::CheckViolation, _, None) if is_attach => {
            format!("partition constraint of relation \"{table}\" is violated by some row")
        }
        (SqlState::CheckViolation, _, None) => format!(
            "updated partition constraint for default partition \"{table}\" would be violated by some row"
        ),
        _ => return error,
    };
    let mut error = SqlError { message, ..error };
    (error.fields.detail, error.fields.quoted) = (None, None);
    error
}

/// Formats key columns and their values as `(a, b)=(1, x)`.
fn key(table: &TableDef, columns: &[ColumnIndex], row: &[Datum]) -> String {
    let positions = || columns.iter().map(|column| usize::from(*column));
    let names: Vec<String> = columns
        .iter()
        .map(|column| match table.is_expression(*column) {
            true => {
                let key = index_deparse::deparse_key(table, *column, DeparseStyle::Pretty);
                basalt_types::stored_name::display(&key, |oid| routine_name(table, *column, oid))
            }
            false => table.columns[usize::from(*column)].name.clone(),
        })
        .collect();
    let values: Vec<String> = positions().map(|at| value(table, at, row)).collect();
    format!("({})=({})", names.join(", "), values.join(", "))
}

/// Returns the quoted name, without its schema, of the routine `oid` if `column` calls it.
fn routine_name(table: &TableDef, column: ColumnIndex, oid: u32) -> Option<String> {
    let value = generation_expr(&table.columns[usize::from(column)]).ok()??;
    let mut name = None;
    value.walk(&mut |part| {
        if let Expr::Call { function, .. } = part
            && function.oid == oid
        {
            let separator = if function.name.starts_with('"') { "\"." } else { "." };
            name = function.name.split_once(separator).map(|(_, name)| name.to_owned());
        }
    });
    name
}

fn quoted_key(
    table: &TableDef,
    columns: &[ColumnIndex],
    redacted_detail: Option<String>,
) -> QuotedValues {
    let columns = columns.iter().map(|at| table.columns[usize::from(*at)].name.clone()).collect();
    let (table, owner) = (table.id, table.owner);
    QuotedValues { table, owner, columns, values: Vec::new(), redacted_detail }
}

fn quoted_row(table: &TableDef, row: &[Datum]) -> QuotedValues {
    let declared = (0..row.len()).filter(|at| !table.columns[*at].hidden);
    let (columns, values) =
        declared.map(|at| (table.columns[at].name.clone(), short_value(table, at, row))).unzip();
    QuotedValues { table: table.id, owner: table.owner, columns, values, redacted_detail: None }
}

fn failing_row(table: &TableDef, row: &[Datum]) -> String {
    let declared = (0..row.len()).filter(|at| !table.columns[*at].hidden);
    let values: Vec<String> = declared.map(|at| short_value(table, at, row)).collect();
    format!("Failing row contains ({}).", values.join(", "))
}

/// Returns a value of a failing row, of which PostgreSQL shows only the start.
fn short_value(table: &TableDef, column: usize, row: &[Datum]) -> String {
    const SHOWN_BYTES: usize = 64;
    let text = value(table, column, row);
    if text.len() <= SHOWN_BYTES {
        return text;
    }
    format!("{}...", &text[..text.floor_char_boundary(SHOWN_BYTES)])
}

fn value(table: &TableDef, column: usize, row: &[Datum]) -> String {
    match &row[column] {
        Datum::Null => "null".to_owned(),
        value => text_format::to_string(table.columns[column].ty, value),
    }
}
