//! The description of a table for the generators of statements, and the types that it may use.

use crate::expression::{Column, Generator, Source};
use crate::types::{self, Type};

#[derive(Clone, Debug)]
pub struct TableColumn {
    pub name: String,
    pub ty: Type,
}

#[derive(Default)]
pub struct Table {
    pub name: String,
    pub columns: Vec<TableColumn>,
    /// Whether the first column is a unique integer key named `id`, which DML requires.
    pub has_key: bool,
    /// Whether a statement may read a row as a whole, because no column's value depends on the
    /// order of rows.
    pub has_whole_row: bool,
    /// The targets of `ON CONFLICT` that name a unique index other than the key.
    pub conflict_targets: Vec<String>,
    /// The statements that create and fill the table.
    pub definition: Vec<String>,
}

/// The clause that creates a cold table.
pub const COLD_ENGINE: &str = " using vinyl";
/// The largest key that a program inserts. It bounds the size of the tables.
pub const STATEFUL_ID_MAX: usize = 48;

/// Statements that install the extensions in use for all schemas. Each is safe to repeat.
pub const EXTENSIONS: [&str; 3] = [
    "create extension if not exists citext schema pg_catalog",
    "create extension if not exists hstore schema pg_catalog",
    "create extension if not exists pg_trgm schema pg_catalog",
];

/// The name of the domain that [`PRELUDE`] creates.
pub const DOMAIN: &str = "small_number";

/// Statements that create the types and collations in use. They run once at startup.
pub const PRELUDE: [&str; 4] = [
    "create type mood as enum ('sad', 'ok', 'happy')",
    "create domain small_number as int4 check (value < 1000000)",
    "create type pair as (n int4, s text)",
    "create collation nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
];

impl Table {
    /// Returns the table as a `FROM` item with the given alias.
    pub fn source(&self, alias: &str) -> Source {
        let column = |column: &TableColumn| Column {
            text: format!("{alias}.{}", column.name),
            ty: column.ty,
        };
        Source {
            alias: alias.into(),
            columns: self.columns.iter().map(column).collect(),
            has_key: self.has_key,
            has_whole_row: self.has_whole_row,
        }
    }

    /// Generates a parenthesized `VALUES` row with a random constant, `NULL` or `DEFAULT` for each
    /// of `columns`.
    pub fn row(&self, columns: &[TableColumn], generator: &mut Generator<'_>) -> String {
        let id_max = if generator.is_stateful { STATEFUL_ID_MAX } else { 20 };
        let value = |column: &TableColumn| match generator.rng.below(20) {
            0 if column.name != "id" => "default".into(),
            1 | 2 if column.name != "id" => "null".into(),
            3..12 if generator.parameter == Some(column.ty) => "$1".into(),
            // A negative key is rarely a duplicate, even in a large table.
            12..17 if column.name == "id" && generator.is_stateful => {
                format!("-{}", generator.rng.between(1, id_max))
            }
            12..18 if column.name == "id" && generator.rng.percent(60) => {
                generator.hot_key.to_string()
            }
            _ if column.name == "id" => (generator.rng.below(id_max) + 1).to_string(),
            // A unique column is loaded with values from 11 on, so these values cause conflicts.
            3..9 if column.ty == "int4" => generator.rng.between(11, 13).to_string(),
            _ => types::constant(column.ty, false, &mut generator.rng),
        };
        format!("({})", columns.iter().map(value).collect::<Vec<_>>().join(", "))
    }
}

/// Returns the SQL `text` without Basalt's distribution clauses and engines, which PostgreSQL does
/// not have.
pub fn without_distribution(text: &str) -> String {
    let mut text = text.replace(" distributed globally", "").replace(COLD_ENGINE, "");
    text = text.replace(" access method vinyl", " access method heap");
    while let Some(start) = text.find(" distributed by (") {
        let length = text[start..].find(')').map_or(text.len() - start, |end| end + 1);
        text.replace_range(start..start + length, "");
    }
    text
}
