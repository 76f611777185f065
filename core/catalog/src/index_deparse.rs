//! Deparses index keys and generated columns to SQL text for definitions, plans and error messages.
//! An expression key is stored as a hidden column and is shown as its expression.

use basalt_expr::Expr;
use basalt_expr::deparse::{Deparser, Style};
use basalt_types::quote_identifier;
use basalt_types::schema::{ColumnIndex, TableDef};

use crate::ddl::generation_of;

/// Deparses an expression over a table's columns, using their current names.
pub fn over_columns(table: &TableDef, expr: &Expr, style: Style) -> String {
    let column = |at: usize| match table.columns.get(at) {
        Some(column) => quote_identifier(&column.name),
        None => format!("#{at}"),
    };
    Deparser { column: &column, style }.text(expr)
}

/// Deparses a column's generation expression. Returns `None` if the column is not generated.
pub fn generation(table: &TableDef, column: ColumnIndex, style: Style) -> Option<String> {
    match generation_of(&table.columns[usize::from(column)]) {
        Ok(value) => value.map(|value| over_columns(table, &value, style)),
        Err(error) => Some(error.message),
    }
}

/// Deparses an index key, such as `a`, `lower(a)` or `((a + b))`.
pub fn key(table: &TableDef, column: ColumnIndex, style: Style) -> String {
    let shown = generation(table, column, style).filter(|_| table.is_expression(column));
    match shown {
        None => quote_identifier(&table.columns[usize::from(column)].name),
        Some(text) if called(table, column).is_some() => text,
        Some(text) => format!("({text})"),
    }
}

/// Returns the names of an index's own columns in `pg_attribute`. A function call is named after
/// the function, and any other expression is named `expr`.
pub fn names(table: &TableDef, columns: impl Iterator<Item = ColumnIndex>) -> Vec<String> {
    numbered(columns.map(|column| match table.is_expression(column) {
        false => table.columns[usize::from(column)].name.clone(),
        true => called(table, column).unwrap_or_else(|| "expr".to_owned()),
    }))
}

/// Makes names unique by appending a number to each repeated one.
pub fn numbered(all: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for name in all {
        let numbered = (1..).map(|number| format!("{name}{number}"));
        let free = std::iter::once(name.clone()).chain(numbered).find(|name| !names.contains(name));
        names.extend(free);
    }
    names
}

/// Returns the function name if a column's generation expression deparses to a function call.
fn called(table: &TableDef, column: ColumnIndex) -> Option<String> {
    let text = generation(table, column, Style::Definition)?;
    let (name, _) = text.split_once('(')?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    (is_name && text.ends_with(')')).then(|| name.to_ascii_lowercase())
}
