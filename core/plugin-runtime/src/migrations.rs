//! The migration files of plugins.
//!
//! ```sql
//! -- pico.UP
//! CREATE TABLE account (id bigint PRIMARY KEY) DISTRIBUTED BY (id) IN TIER @_plugin_config.tier;
//! -- pico.DOWN
//! DROP TABLE account;
//! ```
//!
//! Their statements run as the plugin's role, in the transaction of the lifecycle statement.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::plugins::AppliedMigration;
use basalt_parser::split::lexemes;
use basalt_session::SessionContext;
use xxhash_rust::xxh3::xxh3_128;

const UP_MARKER: &str = "-- pico.UP";
const DOWN_MARKER: &str = "-- pico.DOWN";
/// The lexemes that precede the name of a migration parameter.
const PARAMETER_PREFIX: [&str; 3] = ["@", "_plugin_config", "."];

/// A parsed migration file.
#[derive(Debug, Default)]
pub struct Migration {
    pub file: String,
    hash: String,
    pub up: Vec<MigrationStatement>,
    pub down: Vec<MigrationStatement>,
}

/// A statement in a migration file.
#[derive(Debug)]
pub struct MigrationStatement {
    /// The line on which the statement starts, counting from 1.
    pub line: usize,
    text: String,
}

impl Migration {
    /// Parses the contents `text` of `file`.
    ///
    /// # Errors
    /// `22023` if a statement precedes the first marker, or there is no `UP` marker.
    pub fn parse(file: &str, text: &str) -> SqlResult<Migration> {
        let hash = format!("{:032x}", xxh3_128(text.as_bytes()));
        let mut migration = Migration { file: file.to_owned(), hash, ..Migration::default() };
        let invalid = |problem: &str| {
            SqlError::new(
                SqlState::InvalidParameterValue,
                format!("migration \"{file}\" {problem} \"{UP_MARKER}\""),
            )
        };
        let markers = markers(text);
        if !markers.iter().any(|(_, is_up)| *is_up) {
            return Err(invalid("has no line"));
        }
        if basalt_parser::split_statements(&text[..markers[0].0])?.next().is_some() {
            return Err(invalid("has a statement before"));
        }
        let ends = markers.iter().skip(1).map(|(start, _)| *start).chain([text.len()]);
        let (mut line, mut counted) = (1, 0);
        for ((start, is_up), end) in markers.iter().zip(ends) {
            let section = if *is_up { &mut migration.up } else { &mut migration.down };
            for span in basalt_parser::split_statements(&text[*start..end])? {
                let range = start + span.range.start..start + span.range.end;
                line += text[std::mem::replace(&mut counted, range.start)..range.start]
                    .matches('\n')
                    .count();
                section.push(MigrationStatement { line, text: text[range].to_owned() });
            }
        }
        Ok(migration)
    }

    /// Returns the journal entry for this file.
    pub(crate) fn entry(&self) -> AppliedMigration {
        AppliedMigration { file: self.file.clone(), hash: self.hash.clone() }
    }

    /// Checks that the file is the one that was `applied`.
    ///
    /// # Errors
    /// `55000` if it is not.
    pub(crate) fn check_unchanged(&self, applied: &AppliedMigration) -> SqlResult<()> {
        if self.entry() == *applied {
            return Ok(());
        }
        let message = match self.file == applied.file {
            true => format!("migration \"{}\" has changed since it was applied", self.file),
            false => format!(
                "migration \"{}\" takes the place of the applied \"{}\"",
                self.file, applied.file
            ),
        };
        Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Restore the applied files, and put the change in a new one after them."))
    }
}

/// Returns the offset of each marker that is a line of its own, and whether it is `UP`.
fn markers(text: &str) -> Vec<(usize, bool)> {
    let (mut found, mut offset) = (Vec::new(), 0);
    for lexeme in lexemes(text) {
        let starts_line =
            || text[..offset].rsplit('\n').next().is_none_or(|before| before.trim().is_empty());
        if [UP_MARKER, DOWN_MARKER].contains(&lexeme.trim_end()) && starts_line() {
            found.push((offset, lexeme.trim_end() == UP_MARKER));
        }
        offset += lexeme.len();
    }
    found
}

impl MigrationStatement {
    /// Returns the statement in PostgreSQL's dialect, with the values of the migration parameters
    /// `context` in place of their names.
    ///
    /// # Errors
    /// `42704` for a parameter that has not been set.
    pub fn to_sql(
        &self,
        context: &BTreeMap<String, String>,
        is_postgresql: bool,
    ) -> SqlResult<String> {
        let text = basalt_parser::translate_plugin_sql(&self.text, is_postgresql, false);
        let all: Vec<&str> = lexemes(&text).collect();
        let (mut sql, mut rest) = (String::new(), &all[..]);
        while let [first, others @ ..] = rest {
            let Some([key, after @ ..]) = rest.strip_prefix(&PARAMETER_PREFIX[..]) else {
                sql += first;
                rest = others;
                continue;
            };
            sql += context.get(*key).ok_or_else(|| {
                SqlError::new(
                    SqlState::UndefinedObject,
                    format!("migration parameter \"{key}\" is not set"),
                )
                .with_hint(format!("Use ALTER PLUGIN ... SET migration_context.{key} = '...'."))
            })?;
            rest = after;
        }
        Ok(sql)
    }
}

/// Checks that `sql`, if it is a `CREATE … IF NOT EXISTS`, does not name an object of a role other
/// than that of `context`. That role could have created it to read or forge the plugin's data.
///
/// # Errors
/// `42P07` for such a relation or index, or `42P06` for such a schema.
pub(crate) fn check_not_adopted(
    sql: &str,
    catalog: &Catalog,
    context: &SessionContext,
) -> SqlResult<()> {
    let is_blank =
        |word: &&str| word.trim().is_empty() || word.starts_with("--") || word.starts_with("/*");
    let words: Vec<&str> = lexemes(sql).filter(|word| !is_blank(word)).collect();
    let has = |at: usize, expected: &[&str]| {
        let found = words.get(at..at + expected.len());
        found
            .is_some_and(|found| found.iter().zip(expected).all(|(a, b)| a.eq_ignore_ascii_case(b)))
    };
    // The longest start is CREATE MATERIALIZED VIEW.
    let start = (2..=3).find(|at| has(0, &["CREATE"]) && has(*at, &["IF", "NOT", "EXISTS"]));
    let text = match start.map(|at| &words[at + 3..]) {
        Some([schema, ".", name, ..]) => format!("{schema}.{name}"),
        Some([name, ..]) => (*name).to_owned(),
        _ => return Ok(()),
    };
    let Ok(name) = basalt_parser::parse_name(&text) else { return Ok(()) };
    let (state, owner) = if has(1, &["SCHEMA"]) {
        (SqlState::DuplicateSchema, catalog.namespaces.get(&name.name).map(|schema| schema.owner))
    } else {
        let schema = name.schema.as_ref().or(context.search_path.first()).map(String::as_str);
        let indexed = || catalog.index(schema, &name.name).map(|(table, _)| table);
        let table = catalog.lookup(schema, &name.name).or_else(indexed);
        (SqlState::DuplicateTable, table.map(|table| table.owner))
    };
    if owner.is_none_or(|owner| owner == context.user) {
        return Ok(());
    }
    let message = format!("\"{}\" already exists and does not belong to the plugin", name.name);
    Err(SqlError::new(state, message))
}
