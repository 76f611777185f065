//! Constraint violation errors, with PostgreSQL's wording.

use basalt_base::{SqlError, SqlState};
use basalt_catalog::index_deparse;
use basalt_expr::deparse::DeparseStyle;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, text_format};

/// Returns the error (23502) for a NULL in a NOT NULL column of `row`.
pub fn not_null(table: &TableDef, column: &str, row: &[Datum]) -> SqlError {
    let message = format!(
        "null value in column \"{column}\" of relation \"{}\" violates not-null constraint",
        table.name
    );
    SqlError::new(SqlState::NotNullViolation, message)
        .with_detail(failing_row(table, row))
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
        .with_table(&table.schema, relation)
        .with_constraint(constraint)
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
        .with_table(&table.schema, &table.name)
        .with_constraint(index)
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
    let detail = match columns.iter().any(|column| row[usize::from(*column)].is_null()) {
        true => "MATCH FULL does not allow mixing of null and nonnull key values.".to_owned(),
        false => {
            let key = key(child, columns, row);
            format!("Key {key} is not present in table \"{}\".", parent.name)
        }
    };
    let message = format!(
        "insert or update on table \"{}\" violates foreign key constraint \"{constraint}\"",
        child.name
    );
    SqlError::new(SqlState::ForeignKeyViolation, message)
        .with_detail(detail)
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
    SqlError::new(SqlState::ForeignKeyViolation, message)
        .with_detail(format!(
            "Key ({names})=({values}) is still referenced from table \"{child_name}\"."
        ))
        .with_table(&child.schema, child_name)
        .with_constraint(constraint)
}

/// Returns the error (22003) for a cascaded foreign key value that is out of range for the
/// referencing column, which is at index `column` in `table`.
pub fn out_of_range(table: &TableDef, column: usize) -> SqlError {
    let ty = table.columns[column].ty.info().sql_name;
    SqlError::new(SqlState::NumericValueOutOfRange, format!("{ty} out of range"))
}

/// Rewords a NOT NULL or CHECK violation for a row that existed before the constraint was added.
/// Other errors are unchanged.
pub fn for_existing_row(error: SqlError) -> SqlError {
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
        _ => return error,
    };
    let mut error = SqlError { message, ..error };
    error.fields.detail = None;
    error
}

/// Formats key columns and their values as `(a, b)=(1, x)`.
fn key(table: &TableDef, columns: &[ColumnIndex], row: &[Datum]) -> String {
    let positions = || columns.iter().map(|column| usize::from(*column));
    let names: Vec<String> = columns
        .iter()
        .map(|column| match table.is_expression(*column) {
            true => index_deparse::deparse_key(table, *column, DeparseStyle::Pretty),
            false => table.columns[usize::from(*column)].name.clone(),
        })
        .collect();
    let values: Vec<String> = positions().map(|at| value(table, at, row)).collect();
    format!("({})=({})", names.join(", "), values.join(", "))
}

fn failing_row(table: &TableDef, row: &[Datum]) -> String {
    let declared = (0..row.len()).filter(|at| !table.columns[*at].hidden);
    let values: Vec<String> = declared.map(|at| value(table, at, row)).collect();
    format!("Failing row contains ({}).", values.join(", "))
}

fn value(table: &TableDef, column: usize, row: &[Datum]) -> String {
    match &row[column] {
        Datum::Null => "null".to_owned(),
        value => text_format::to_string(table.columns[column].ty, value),
    }
}
