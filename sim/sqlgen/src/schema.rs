//! Generation of random tables with keys, constraints, indexes and rows.

use crate::expression::{Column, Generator, Grammars, Scope, Source};
use crate::rng::SeededRng;
use crate::types::{self, TYPES, Type, TypeInfo};

#[derive(Clone, Debug)]
pub struct TableColumn {
    pub name: String,
    pub ty: Type,
    /// The type as declared in `CREATE TABLE`, such as `numeric(8,2)`.
    pub declared: &'static str,
}

pub struct Table {
    pub name: String,
    pub columns: Vec<TableColumn>,
    /// Whether the first column is a unique integer key named `id`, which DML requires.
    pub has_key: bool,
    /// The DDL statements that create the table and its indexes.
    pub definition: Vec<String>,
    /// One `INSERT` statement per row.
    pub rows: Vec<String>,
}

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The distribution clauses, repeated according to their frequency. All sharded tables are
/// co-located by `id`.
const DISTRIBUTIONS: [&str; 4] = ["", "", " distributed by (id)", " distributed globally"];
/// The clause that creates a cold table.
pub const COLD_ENGINE: &str = " using vinyl";
const ROWS_MAX: usize = 14;
/// The largest key that a program inserts. It bounds the size of the tables.
pub const STATEFUL_ID_MAX: usize = 48;
/// The number of rows in the `edge` table.
pub const EDGE_ROWS: usize = 36;

/// Statements that install the extensions in use for all schemas. Each is safe to repeat.
pub const EXTENSIONS: [&str; 3] = [
    "create extension if not exists citext schema pg_catalog",
    "create extension if not exists hstore schema pg_catalog",
    "create extension if not exists pg_trgm schema pg_catalog",
];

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
        }
    }

    /// Generates a parenthesized `VALUES` row with a random constant, `NULL` or `DEFAULT` for each
    /// of `columns`.
    pub fn row(&self, columns: &[TableColumn], generator: &mut Generator<'_>) -> String {
        let id_max = if generator.is_stateful { STATEFUL_ID_MAX } else { 20 };
        let value = |column: &TableColumn| match generator.rng.below(20) {
            0 if column.name != "id" => "default".into(),
            1 | 2 if column.name != "id" => "null".into(),
            _ if column.name == "id" => (generator.rng.below(id_max) + 1).to_string(),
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

/// Generates the tables for the round with this `seed`.
pub fn tables(grammars: &Grammars, seed: u64) -> Vec<Table> {
    let generator = |at: usize| Generator::new(SeededRng::new(seed, at as u64), grammars, &[]);
    NAMES
        .iter()
        .enumerate()
        .map(|(at, name)| table(name, &NAMES[..at], &mut generator(at)))
        .collect()
}

/// Returns the `edge` table, which has a column of each type and is filled with boundary values.
pub fn edge() -> Table {
    let mut columns = vec![TableColumn { name: "id".into(), ty: "int4", declared: "int4" }];
    columns.extend(TYPES.iter().enumerate().map(|(at, row)| TableColumn {
        name: format!("c{}", at + 2),
        ty: row.name,
        declared: row.name,
    }));
    let declared: Vec<String> =
        columns[1..].iter().map(|column| format!("{} {}", column.name, column.declared)).collect();
    let row = |id: usize| {
        let value =
            |row: &TypeInfo| format!("'{}'", row.edge[id % row.edge.len()].replace('\'', "''"));
        let values: Vec<String> = TYPES.iter().map(value).collect();
        format!("insert into edge values ({id}, {})", values.join(", "))
    };
    let definition =
        vec![format!("create table edge (id int4 primary key, {})", declared.join(", "))];
    let rows = (0..EDGE_ROWS).map(row).collect();
    Table { name: "edge".into(), columns, has_key: true, definition, rows }
}

fn table(name: &str, earlier: &[&str], generator: &mut Generator<'_>) -> Table {
    let mut columns = vec![TableColumn { name: "id".into(), ty: "int4", declared: "int4" }];
    for at in 2..=generator.rng.between(3, 8) {
        // Make about a third of the columns `int4` or `text`, so that tables have columns to join
        // on.
        let row = if generator.rng.percent(35) {
            let common = ["int4", "text"];
            types::find(common[generator.rng.below(common.len())]).unwrap_or(&TYPES[0])
        } else {
            generator.rng.pick(TYPES)
        };
        let declared = row.columns[generator.rng.below(row.columns.len())];
        columns.push(TableColumn { name: format!("c{at}"), ty: row.name, declared });
    }
    let mut table = Table {
        name: name.into(),
        columns,
        has_key: true,
        definition: Vec::new(),
        rows: Vec::new(),
    };
    let mut parts = vec!["id int4 primary key".to_string()];
    parts.extend(
        table.columns[1..].iter().map(|column| column_definition(column, earlier, generator)),
    );
    if generator.rng.percent(25) {
        parts.push(check(&table, generator));
    }
    let distribution = *generator.rng.pick(&DISTRIBUTIONS);
    let parts = parts.join(", ");
    // Choose by the text's length, because drawing a number would shift the seed's later choices.
    let engine = if parts.len().is_multiple_of(3) { COLD_ENGINE } else { "" };
    table.definition.push(format!("create table {name} ({parts}){engine}{distribution}"));
    for _ in 0..generator.rng.below(3) {
        table.definition.push(index(&table, generator));
    }
    table.definition.extend(inverted_index(&table));
    for at in 0..generator.rng.below(ROWS_MAX) {
        let row = table.row(&table.columns, generator);
        let row =
            row.split_once(',').map_or(row.clone(), |(_, rest)| format!("({},{rest}", at + 1));
        table.rows.push(format!("insert into {name} values {row}"));
    }
    table
}

fn column_definition(
    column: &TableColumn,
    earlier: &[&str],
    generator: &mut Generator<'_>,
) -> String {
    let mut text = format!("{} {}", column.name, column.declared);
    match generator.rng.below(20) {
        0 | 1 => text.push_str(" not null"),
        2 if types::is_ordered(column.ty) => text.push_str(" unique"),
        3 | 4 => text.push_str(&format!(
            " default {}",
            types::constant(column.ty, false, &mut generator.rng)
        )),
        5..9 if column.ty == "int4" && !earlier.is_empty() => {
            let action = generator.rng.pick(&[
                "",
                " on delete cascade",
                " on delete set null",
                " on update cascade",
                " deferrable initially deferred",
            ]);
            text.push_str(&format!(" references {}{action}", generator.rng.pick(earlier)));
        }
        _ => {}
    }
    text
}

/// Generates the SQL text of a `CHECK` constraint with a random condition over the columns of
/// `table`.
fn check(table: &Table, generator: &mut Generator<'_>) -> String {
    let columns = table
        .columns
        .iter()
        .map(|column| Column { text: column.name.clone(), ty: column.ty })
        .collect();
    let source = Source { alias: table.name.clone(), columns, has_key: true };
    generator.scopes.push(Scope { sources: vec![source], ..Scope::default() });
    let rule = generator.rng.pick(generator.grammars.total.rules("bool"));
    let condition = generator.fill(rule, 0);
    generator.scopes.pop();
    format!("check ({condition})")
}

fn index(table: &Table, generator: &mut Generator<'_>) -> String {
    let ordered: Vec<&TableColumn> =
        table.columns.iter().filter(|column| types::is_ordered(column.ty)).collect();
    let count = generator.rng.between(1, 2);
    let keys = (0..count)
        .map(|_| format!("{}{}", generator.rng.pick(&ordered).name, generator.direction()));
    let keys = keys.collect::<Vec<_>>().join(", ");
    format!("create index on {} ({keys})", table.name)
}

/// Returns a GIN index on all columns of `table` that can have one, if there are any.
fn inverted_index(table: &Table) -> Option<String> {
    let keys = table.columns.iter().enumerate().filter_map(|(at, column)| {
        let class = match column.declared {
            "text" => " gin_trgm_ops",
            "jsonb" if at % 2 == 0 => " jsonb_path_ops",
            "jsonb" | "tsvector" | "int4[]" | "text[]" | "numeric[]" => "",
            _ => return None,
        };
        Some(format!("{}{class}", column.name))
    });
    let keys = keys.collect::<Vec<_>>().join(", ");
    (!keys.is_empty()).then(|| format!("create index on {} using gin ({keys})", table.name))
}
