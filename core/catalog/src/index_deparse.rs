//! What an index is on, as definitions, plans and errors say it: a column, or the expression that a hidden column is for.

use basalt_expr::Expr;
use basalt_expr::deparse::{Deparser, Style};
use basalt_types::quote_identifier;
use basalt_types::schema::{ColumnIndex, TableDef};

use crate::ddl::generation_of;

/// An expression over the columns of a table, by the names that they have now.
pub fn over_columns(table: &TableDef, expr: &Expr, style: Style) -> String {
    let column = |at: usize| match table.columns.get(at) {
        Some(column) => quote_identifier(&column.name),
        None => format!("#{at}"),
    };
    Deparser { column: &column, style }.text(expr)
}

/// What generates a column; `None` if it is not generated.
pub fn generation(table: &TableDef, column: ColumnIndex, style: Style) -> Option<String> {
    match generation_of(&table.columns[usize::from(column)]) {
        Ok(value) => value.map(|value| over_columns(table, &value, style)),
        Err(error) => Some(error.message),
    }
}

/// A key of an index: `a`, `lower(a)` or `((a + b))`.
pub fn key(table: &TableDef, column: ColumnIndex, style: Style) -> String {
    let shown = generation(table, column, style).filter(|_| table.is_expression(column));
    match shown {
        None => quote_identifier(&table.columns[usize::from(column)].name),
        Some(text) if called(table, column).is_some() => text,
        Some(text) => format!("({text})"),
    }
}

/// The names of the columns that an index itself has: those of the functions it is on, others are `expr`.
pub fn names(table: &TableDef, columns: impl Iterator<Item = ColumnIndex>) -> Vec<String> {
    numbered(columns.map(|column| match table.is_expression(column) {
        false => table.columns[usize::from(column)].name.clone(),
        true => called(table, column).unwrap_or_else(|| "expr".to_owned()),
    }))
}

/// Names that differ: of those that are equal the later ones get a number.
pub fn numbered(all: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for name in all {
        let numbered = (1..).map(|number| format!("{name}{number}"));
        let free = std::iter::once(name.clone()).chain(numbered).find(|name| !names.contains(name));
        names.extend(free);
    }
    names
}

/// The function that an expression is a call of, if it looks like one.
fn called(table: &TableDef, column: ColumnIndex) -> Option<String> {
    let text = generation(table, column, Style::Definition)?;
    let (name, _) = text.split_once('(')?;
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    (is_name && text.ends_with(')')).then(|| name.to_ascii_lowercase())
}
