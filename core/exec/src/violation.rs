//! Rows that violate a constraint, as PostgreSQL words it.

use basalt_base::{SqlError, SqlState};
use basalt_catalog::ddl::not_null_column;
use basalt_catalog::index_deparse;
use basalt_expr::deparse::Style;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, text_format};

/// `23502`: a column that must not be NULL is, in this row.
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

/// `23514`: the row does not satisfy this `CHECK`; `23502` if that stands in for `NOT NULL`.
pub fn check(table: &TableDef, constraint: &str, row: &[Datum]) -> SqlError {
    if let Some(column) = not_null_column(table, constraint) {
        return not_null(table, &table.columns[usize::from(column)].name, row);
    }
    let relation = &table.name;
    let message =
        format!("new row for relation \"{relation}\" violates check constraint \"{constraint}\"");
    SqlError::new(SqlState::CheckViolation, message)
        .with_detail(failing_row(table, row))
        .with_table(&table.schema, relation)
        .with_constraint(constraint)
}

/// `23505`: there is a row with the same values in these columns.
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

/// `23505`: the rows there are have the same values in these columns, so they cannot become unique.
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

/// `23503`: the row refers to one that is not there.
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

/// `23503`: this row of `child` still refers to one that was to go. `columns` are the child's, then the parent's.
pub fn still_referenced(
    child: &TableDef,
    parent: &TableDef,
    constraint: &str,
    (columns, referenced): (&[ColumnIndex], &[ColumnIndex]),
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

/// `22003`: a key does not fit the type of the column that refers to it.
pub fn out_of_range(table: &TableDef, column: usize) -> SqlError {
    let ty = table.columns[column].ty.info().sql_name;
    SqlError::new(SqlState::NumericValueOutOfRange, format!("{ty} out of range"))
}

/// The violation of a new row, as it is told of one that was there before the constraint.
pub fn of_row_there(error: SqlError) -> SqlError {
    let fields = &error.fields;
    // That of a domain is about the value, whoever has it.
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

/// `(a, b)=(1, x)`.
fn key(table: &TableDef, columns: &[ColumnIndex], row: &[Datum]) -> String {
    let positions = || columns.iter().map(|column| usize::from(*column));
    let names: Vec<String> = columns
        .iter()
        .map(|column| match table.is_expression(*column) {
            true => index_deparse::key(table, *column, Style::Pretty),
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
