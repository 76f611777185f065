//! The test report, which groups similar differences.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::time::Instant;

use crate::compare::Difference;
use crate::connection::{Answer, Failure};

/// The number of most frequent PostgreSQL errors to list. Statements that fail provide little
/// coverage.
const REFUSED_SHOWN: usize = 25;
/// The number of result rows to print per response.
const ROWS_SHOWN: usize = 3;

/// An unexplained difference, with the smallest script that reproduces it.
pub struct Found {
    pub difference: Difference,
    /// The responses of PostgreSQL and Basalt, in that order.
    pub answers: [Answer; 2],
    pub statement: String,
    /// A standalone script, including the definitions and rows of the tables that it uses.
    pub script: String,
}

pub struct Report {
    pub statements: u64,
    /// The number of cases that failed in PostgreSQL, by SQLSTATE and normalized message.
    refused: BTreeMap<String, u64>,
    statements_max: u64,
    seconds_max: u64,
    begun: Instant,
    groups: BTreeMap<String, (u64, Found)>,
    /// The number of explained differences, by reason and normalized Basalt error message.
    explained: BTreeMap<(&'static str, String), u64>,
}

impl Report {
    pub fn new(statements_max: u64, seconds_max: u64) -> Report {
        Report {
            statements: 0,
            refused: BTreeMap::new(),
            statements_max,
            seconds_max,
            begun: Instant::now(),
            groups: BTreeMap::new(),
            explained: BTreeMap::new(),
        }
    }

    pub fn refuse(&mut self, failure: &Failure) {
        let group = format!("{} {}", failure.sqlstate, shape(&failure.message));
        *self.refused.entry(group).or_default() += 1;
    }

    pub fn explain(&mut self, reason: &'static str, basalt: &Answer) {
        let message =
            basalt.failure.as_ref().map_or(String::new(), |failure| shape(&failure.message));
        *self.explained.entry((reason, message)).or_default() += 1;
    }

    /// If an error difference with the same message was already reported, counts this one in its
    /// group and returns true.
    pub fn is_known(&mut self, difference: &Difference, answers: &[Answer; 2]) -> bool {
        let group = error_key(difference, answers).and_then(|key| self.groups.get_mut(&key));
        group.map(|(count, _)| *count += 1).is_some()
    }

    pub fn add(&mut self, found: Found) {
        let key = error_key(&found.difference, &found.answers);
        let key =
            key.unwrap_or_else(|| format!("{}: {}", found.difference, shape(&found.statement)));
        self.groups.entry(key).or_insert((0, found)).0 += 1;
    }

    /// Returns whether the statement limit or the time limit has been reached.
    pub fn is_over(&self) -> bool {
        self.statements >= self.statements_max || self.begun.elapsed().as_secs() >= self.seconds_max
    }

    pub fn is_clean(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn progress(&self, seed: u64) {
        let different: u64 = self.groups.values().map(|(count, _)| count).sum();
        eprintln!(
            "seed {seed}: {} statements in {:.0} s, {} cases rejected by PostgreSQL, {different} differences in {} groups",
            self.statements,
            self.begun.elapsed().as_secs_f64(),
            self.refused.values().sum::<u64>(),
            self.groups.len(),
        );
    }
}

/// Returns the grouping key for a difference in errors, which is the normalized message. Returns
/// `None` for other differences.
fn error_key(difference: &Difference, [postgres, basalt]: &[Answer; 2]) -> Option<String> {
    let Difference::Failure { .. } = difference else { return None };
    // Prefer Basalt's error, because a missing feature is the same finding whatever else is wrong
    // with the statement.
    let (name, failure) = match (&basalt.failure, &postgres.failure) {
        (Some(basalt), _) => ("Basalt", basalt),
        (None, postgres) => ("PostgreSQL", postgres.as_ref()?),
    };
    Some(format!("{name}: {}", shape(&failure.message)))
}

/// Normalizes text by removing the contents of string literals and replacing numbers with 0.
fn shape(text: &str) -> String {
    let mut shape = String::new();
    let mut is_quoted = false;
    for c in text.chars() {
        match c {
            '\'' => {
                is_quoted = !is_quoted;
                shape.push(c);
            }
            _ if is_quoted => {}
            '0'..='9' => {
                if !shape.ends_with('0') {
                    shape.push('0');
                }
            }
            _ => shape.push(c),
        }
    }
    shape
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut groups: Vec<_> = self.groups.values().collect();
        groups.sort_by_key(|(count, found)| (std::cmp::Reverse(*count), found.script.len()));
        for (count, found) in &groups {
            writeln!(f, "== {count} x {}", found.difference)?;
            write!(f, "{}", found.script)?;
            for (name, answer) in ["PostgreSQL", "Basalt"].iter().zip(&found.answers) {
                writeln!(f, "-- {name}: {}", shown(answer))?;
            }
            writeln!(f)?;
        }
        for ((reason, message), count) in &self.explained {
            writeln!(f, "explained: {count} x {reason} {message}")?;
        }
        let mut refused: Vec<_> = self.refused.iter().collect();
        refused.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (message, count) in refused.into_iter().take(REFUSED_SHOWN) {
            writeln!(f, "rejected by PostgreSQL: {count} x {message}")?;
        }
        let different: u64 = groups.iter().map(|(count, _)| count).sum();
        writeln!(
            f,
            "{} statements, {different} unexplained differences in {} groups",
            self.statements,
            groups.len()
        )
    }
}

fn shown(answer: &Answer) -> String {
    if let Some(failure) = &answer.failure {
        return format!("{} {}", failure.sqlstate, failure.message);
    }
    let columns: Vec<String> = answer
        .columns
        .iter()
        .map(|column| format!("{} {}({})", column.name, column.type_oid, column.type_modifier))
        .collect();
    let value = |value: Option<String>| value.map_or("NULL".into(), |value| format!("{value:?}"));
    let row = |row: &bytes::Bytes| {
        Answer::values(row).into_iter().map(value).collect::<Vec<_>>().join(", ")
    };
    let rows: Vec<String> = answer.rows.iter().take(ROWS_SHOWN).map(row).collect();
    format!("{} [{}] {}", answer.tag, columns.join(", "), rows.join(" | "))
}
