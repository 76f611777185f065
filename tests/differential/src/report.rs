//! The test report, which groups similar differences.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::time::Instant;

use crate::compare::Difference;
use crate::connection::{Failure, QueryResponse};

/// The number of most frequent PostgreSQL errors to list. Statements that fail provide little
/// coverage.
const ERRORS_SHOWN: usize = 25;
/// The number of result rows to print per response.
const ROWS_SHOWN: usize = 3;

/// An unexplained difference, with the smallest script that reproduces it.
pub struct Finding {
    pub difference: Difference,
    /// The responses of PostgreSQL and Basalt, in that order.
    pub responses: [QueryResponse; 2],
    pub statement: String,
    /// A standalone script, including the definitions and rows of the tables that it uses.
    pub script: String,
}

pub struct Report {
    /// The number of statements of each kind that both servers ran.
    statements: BTreeMap<&'static str, u64>,
    /// The number of cases that failed in PostgreSQL, by SQLSTATE and normalized message.
    postgres_errors: BTreeMap<String, u64>,
    statements_max: u64,
    seconds_max: u64,
    started: Instant,
    groups: BTreeMap<String, (u64, Finding)>,
    /// The number of explained differences, by reason and normalized Basalt error message.
    explained: BTreeMap<(&'static str, String), u64>,
}

impl Report {
    pub fn new(statements_max: u64, seconds_max: u64) -> Report {
        Report {
            statements: BTreeMap::new(),
            postgres_errors: BTreeMap::new(),
            statements_max,
            seconds_max,
            started: Instant::now(),
            groups: BTreeMap::new(),
            explained: BTreeMap::new(),
        }
    }

    pub fn record_statements(&mut self, kind: &'static str, count: usize) {
        *self.statements.entry(kind).or_default() += count as u64;
    }

    pub fn statement_count(&self) -> u64 {
        self.statements.values().sum()
    }

    pub fn record_postgres_error(&mut self, failure: &Failure) {
        let group = format!("{} {}", failure.sqlstate, normalize(&failure.message));
        *self.postgres_errors.entry(group).or_default() += 1;
    }

    pub fn record_explained(&mut self, reason: &'static str, basalt: &QueryResponse) {
        let message =
            basalt.failure.as_ref().map_or(String::new(), |failure| normalize(&failure.message));
        *self.explained.entry((reason, message)).or_default() += 1;
    }

    /// Returns whether `difference` involves an error whose normalized message, taken from the
    /// PostgreSQL and Basalt `responses`, was already reported. If so, increments that finding's
    /// count.
    pub fn count_if_duplicate(
        &mut self,
        difference: &Difference,
        responses: &[QueryResponse; 2],
    ) -> bool {
        let group = error_key(difference, responses).and_then(|key| self.groups.get_mut(&key));
        group.map(|(count, _)| *count += 1).is_some()
    }

    pub fn add(&mut self, finding: Finding) {
        let key = error_key(&finding.difference, &finding.responses);
        let key = key.unwrap_or_else(|| {
            format!("{}: {}", finding.difference, normalize(&finding.statement))
        });
        if !self.groups.contains_key(&key) {
            // A run that is killed prints no report.
            eprintln!("difference in {}: {}", finding.difference, finding.statement);
        }
        self.groups.entry(key).or_insert((0, finding)).0 += 1;
    }

    /// Returns the number of unexplained differences, and the number of their groups.
    fn totals(&self) -> (u64, usize) {
        (self.groups.values().map(|(count, _)| count).sum(), self.groups.len())
    }

    /// Returns whether the statement limit or the time limit has been reached.
    pub fn is_finished(&self) -> bool {
        self.statement_count() >= self.statements_max
            || self.started.elapsed().as_secs() >= self.seconds_max
    }

    pub fn is_clean(&self) -> bool {
        self.totals() == (0, 0)
    }

    pub fn progress(&self, seed: u64) {
        let (different, groups) = self.totals();
        eprintln!(
            "seed {seed}: {} statements in {:.0} s, {} cases rejected by PostgreSQL, {different} differences in {groups} groups",
            self.statement_count(),
            self.started.elapsed().as_secs_f64(),
            self.postgres_errors.values().sum::<u64>(),
        );
    }
}

/// Returns the grouping key for a difference in errors, which is the normalized message. Returns
/// `None` for other differences.
fn error_key(difference: &Difference, [postgres, basalt]: &[QueryResponse; 2]) -> Option<String> {
    let Difference::Failure { .. } = difference else { return None };
    // Prefer Basalt's error, because a missing feature is the same finding whatever else is wrong
    // with the statement.
    let (name, failure) = match (&basalt.failure, &postgres.failure) {
        (Some(basalt), _) => ("Basalt", basalt),
        (None, postgres) => ("PostgreSQL", postgres.as_ref()?),
    };
    Some(format!("{name}: {}", normalize(&failure.message)))
}

/// Normalizes text by removing the contents of string literals and replacing numbers with 0.
fn normalize(text: &str) -> String {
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
        groups.sort_by_key(|(count, finding)| (std::cmp::Reverse(*count), finding.script.len()));
        for (count, finding) in &groups {
            writeln!(f, "== {count} x {}", finding.difference)?;
            write!(f, "{}", finding.script)?;
            for (name, response) in ["PostgreSQL", "Basalt"].iter().zip(&finding.responses) {
                writeln!(f, "-- {name}: {}", format_response(response))?;
            }
            writeln!(f)?;
        }
        for ((reason, message), count) in &self.explained {
            writeln!(f, "explained: {count} x {reason} {message}")?;
        }
        let mut errors: Vec<_> = self.postgres_errors.iter().collect();
        errors.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (message, count) in errors.into_iter().take(ERRORS_SHOWN) {
            writeln!(f, "rejected by PostgreSQL: {count} x {message}")?;
        }
        let (different, groups) = self.totals();
        let kinds: Vec<_> =
            self.statements.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        writeln!(f, "statements by kind: {}", kinds.join(", "))?;
        let statements = self.statement_count();
        writeln!(
            f,
            "{statements} statements, {different} unexplained differences in {groups} groups"
        )
    }
}

fn format_response(response: &QueryResponse) -> String {
    if let Some(failure) = &response.failure {
        return format!("{} {}", failure.sqlstate, failure.message);
    }
    let columns: Vec<String> = response
        .columns
        .iter()
        .map(|column| format!("{} {}({})", column.name, column.type_oid, column.type_modifier))
        .collect();
    let value = |value: Option<String>| value.map_or("NULL".into(), |value| format!("{value:?}"));
    let row = |row: &bytes::Bytes| {
        QueryResponse::values(row).into_iter().map(value).collect::<Vec<_>>().join(", ")
    };
    let rows: Vec<String> = response.rows.iter().take(ROWS_SHOWN).map(row).collect();
    format!("{} [{}] {}", response.tag, columns.join(", "), rows.join(" | "))
}
