//! A test round: creates tables on both servers, runs test cases against them, and shrinks
//! differences.

use std::fmt::Write;

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::compare::{self, Difference};
use crate::connection::{Answer, Connection};
use crate::expression::{Grammars, Level, Writer};
use crate::report::{Found, Report};
use crate::rng::Dice;
use crate::schema::{self, EDGE_ROWS, PRELUDE, Table};
use crate::tree;
use crate::tree::Tree;
use crate::types::TYPES;

/// The number of test cases that are pipelined before reading responses.
const BATCH: u64 = 32;
/// The maximum number of shrink candidates to try per difference.
const ATTEMPTS_MAX: usize = 160;
const SMALLER_BATCH: usize = 16;
/// Disables JIT, because PostgreSQL would spend longer compiling these queries than running them.
const SETTINGS: [&str; 1] = ["set jit = off"];
/// The statement timeouts for PostgreSQL and Basalt, in that order.
const TIMEOUTS: [&str; 2] = ["set statement_timeout = '1s'", "set statement_timeout = '10s'"];

#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
pub enum Kind {
    Query,
    Expression,
    Change,
}

impl Kind {
    /// The kinds of test case, repeated according to their relative frequency.
    pub const MIX: [Kind; 6] =
        [Kind::Query, Kind::Query, Kind::Query, Kind::Expression, Kind::Expression, Kind::Change];
}

pub struct Servers {
    pub postgres: Connection,
    pub basalt: Connection,
}

impl Servers {
    pub fn open(postgres: &str, basalt: &str) -> Result<Servers> {
        let mut servers =
            Servers { postgres: Connection::open(postgres)?, basalt: Connection::open(basalt)? };
        let edge = schema::edge();
        let made = [
            "drop table if exists a, b, c, edge",
            "drop domain if exists small_number",
            "drop type if exists mood",
        ];
        let texts = made.iter().chain(&SETTINGS).chain(&PRELUDE).map(|text| text.to_string());
        for text in texts.chain(edge.definition).chain(edge.rows) {
            for answer in servers.run(std::slice::from_ref(&text))?.remove(0) {
                anyhow::ensure!(
                    answer.failure.is_none(),
                    "{}: {text}",
                    answer.failure.map_or(String::new(), |f| f.message)
                );
            }
        }
        servers.postgres.ask(&[TIMEOUTS[0].into()])?;
        servers.basalt.ask(&[TIMEOUTS[1].into()])?;
        servers.postgres.answer()?;
        servers.basalt.answer()?;
        Ok(servers)
    }

    /// Runs the statements on both servers and returns `[PostgreSQL, Basalt]` responses for each.
    fn run(&mut self, statements: &[String]) -> Result<Vec<[Answer; 2]>> {
        self.postgres.ask(statements)?;
        self.basalt.ask(statements).context("Basalt")?;
        let both = |_: &String| {
            Ok([
                self.postgres.answer().context("PostgreSQL")?,
                self.basalt.answer().context("Basalt")?,
            ])
        };
        statements.iter().map(both).collect()
    }
}

/// A test case: either a single query, or statements that run in a transaction that is rolled back.
struct Case(Tree);

impl Case {
    fn statements(&self) -> &[Tree] {
        match &self.0 {
            Tree::Node(_, statements) => statements,
            Tree::Text(_) => &[],
        }
    }

    fn texts(&self, is_transaction: bool) -> Vec<String> {
        let texts = self.statements().iter().map(Tree::to_string);
        if !is_transaction {
            return texts.collect();
        }
        ["begin".to_string()].into_iter().chain(texts).chain(["rollback".to_string()]).collect()
    }

    /// Compares the responses statement by statement and classifies the first difference.
    fn judge(&self, answers: &[[Answer; 2]], is_transaction: bool) -> Judgement {
        let answers = if is_transaction { &answers[1..] } else { answers };
        for (statement, [postgres, basalt]) in self.statements().iter().zip(answers) {
            let Some(difference) = compare::difference(postgres, basalt, statement.is_ordered())
            else {
                continue;
            };
            let text = statement.to_string();
            return match compare::explanation(&text, [postgres, basalt], &difference) {
                Some(reason) => Judgement::Explained(reason, basalt.clone()),
                None => {
                    Judgement::Different(difference, Box::new([postgres.clone(), basalt.clone()]))
                }
            };
        }
        Judgement::Same
    }
}

enum Judgement {
    Same,
    Explained(&'static str, Answer),
    Different(Difference, Box<[Answer; 2]>),
}

/// Creates the tables for `seed`, then runs and compares `cases` test cases.
pub fn run(
    servers: &mut Servers,
    grammars: &Grammars,
    seed: u64,
    kinds: &[Kind],
    cases: u64,
    report: &mut Report,
) -> Result<()> {
    let tables = schema::tables(grammars, seed);
    let edge = [schema::edge()];
    let mut made = vec!["drop table if exists a, b, c".to_string()];
    made.extend(
        tables.iter().flat_map(|table| table.definition.iter().chain(&table.rows).cloned()),
    );
    let made = Case(Tree::list(";\n", made.into_iter().map(Tree::from).collect()));
    check(servers, &made, false, &[], report)?;
    let known: Vec<&Table> = tables.iter().chain(&edge).collect();
    for first in (0..cases).step_by(BATCH as usize) {
        if report.is_over() {
            break;
        }
        let write = |number: u64| {
            let mut dice = Dice::new(seed, 1000 + number);
            let kind = *dice.pick(kinds);
            let tables = if kind == Kind::Expression { &edge[..] } else { &tables };
            (write(kind, Writer::new(dice, grammars, tables)), kind == Kind::Change)
        };
        let batch: Vec<(Case, bool)> = (first..first + BATCH).map(write).collect();
        let texts: Vec<String> =
            batch.iter().flat_map(|(case, is_transaction)| case.texts(*is_transaction)).collect();
        let answers = servers
            .run(&texts)
            .with_context(|| format!("seed {seed}, one of these:\n{}", texts.join(";\n")))?;
        report.statements += texts.len() as u64;
        let mut rest = answers.as_slice();
        for (case, is_transaction) in &batch {
            let (own, after) = rest.split_at(case.texts(*is_transaction).len());
            rest = after;
            if let Some(failure) = own.iter().find_map(|[postgres, _]| postgres.failure.as_ref()) {
                report.refuse(failure);
            }
            let judgement = case.judge(own, *is_transaction);
            note(servers, case, *is_transaction, judgement, &known, report)?;
        }
    }
    Ok(())
}

fn write(kind: Kind, mut writer: Writer<'_>) -> Case {
    let statement = match kind {
        Kind::Query => writer.statement(),
        Kind::Expression => expression(&mut writer),
        Kind::Change => return Case(writer.transaction()),
    };
    Case(Tree::list(";\n", vec![statement]))
}

/// Generates a `SELECT` of one expression, over constants or over one row of the `edge` table.
fn expression(writer: &mut Writer<'_>) -> Tree {
    writer.is_edge = true;
    let (ty, depth) = (writer.dice.pick(TYPES).name, writer.dice.between(1, 3));
    if writer.dice.percent(50) {
        return tree!["select ", writer.value(ty, depth)];
    }
    let row = writer.dice.below(EDGE_ROWS);
    writer.levels.push(Level { sources: vec![writer.tables[0].source("e")], ..Level::default() });
    tree!["select ", writer.value(ty, depth), format!(" from edge as e where e.id = {row}")]
}

fn check(
    servers: &mut Servers,
    case: &Case,
    is_transaction: bool,
    tables: &[&Table],
    report: &mut Report,
) -> Result<()> {
    let answers = servers.run(&case.texts(is_transaction))?;
    let judgement = case.judge(&answers, is_transaction);
    note(servers, case, is_transaction, judgement, tables, report)
}

/// Records the verdict for a case. An unexplained difference is shrunk first, unless it duplicates
/// a known one.
fn note(
    servers: &mut Servers,
    case: &Case,
    is_transaction: bool,
    judgement: Judgement,
    tables: &[&Table],
    report: &mut Report,
) -> Result<()> {
    let (difference, answers) = match judgement {
        Judgement::Same => return Ok(()),
        Judgement::Explained(reason, basalt) => {
            report.explain(reason, &basalt);
            return Ok(());
        }
        Judgement::Different(difference, answers) => (difference, answers),
    };
    if report.is_known(&difference, &answers) {
        return Ok(());
    }
    let (case, answers) = if tables.is_empty() {
        (Case(case.0.clone()), answers)
    } else {
        smallest(servers, case, is_transaction, &difference, answers)?
    };
    if is_order_of_errors(servers, &case, &difference)? {
        report.explain(
            "the statement has several errors, and evaluation order is unspecified",
            &answers[1],
        );
        return Ok(());
    }
    if is_by_last_digit(servers, &case, &difference)? {
        report.explain("the last digit of a float depends on the math library, and the results match given PostgreSQL's value", &answers[1]);
        return Ok(());
    }
    let text = case.texts(is_transaction).join(";\n");
    let mut script = String::new();
    for table in tables.iter().filter(|table| names(&text, table.name)) {
        for line in table.definition.iter().chain(&table.rows) {
            writeln!(script, "{line};")?;
        }
    }
    writeln!(script, "{text};")?;
    report.add(Found { difference, answers: *answers, statement: text, script });
    Ok(())
}

/// A `SELECT` of a single expression, split into the expression and the text around it.
struct Selection<'a> {
    select: &'a str,
    value: &'a Tree,
    behind: String,
}

impl<'a> Selection<'a> {
    fn of(case: &'a Case) -> Option<Selection<'a>> {
        let Tree::Node(_, parts) = case.statements().last()? else { return None };
        let [Tree::Text(select), value, behind @ ..] = parts.as_slice() else { return None };
        Some(Selection { select, value, behind: behind.iter().map(Tree::to_string).collect() })
    }

    /// Returns the statement text with `value` as the selected expression.
    fn with(&self, value: &Tree) -> String {
        format!("{}{value}{}", self.select, self.behind)
    }

    /// Evaluates each subexpression on both servers and returns it with the responses.
    fn ask_parts(&self, servers: &mut Servers) -> Result<Vec<(&'a Tree, [Answer; 2])>> {
        let parts: Vec<&Tree> = self.value.values().into_iter().skip(1).collect();
        let texts: Vec<String> = parts.iter().map(|part| self.with(part)).collect();
        Ok(parts.into_iter().zip(servers.run(&texts)?).collect())
    }
}

/// Returns whether a difference in errors is explained by evaluation order, because each error is
/// raised by a subexpression on which the servers agree. If both servers fail, one error may
/// instead come from the whole expression once the other failing subexpressions are removed.
fn is_order_of_errors(servers: &mut Servers, case: &Case, difference: &Difference) -> Result<bool> {
    let states = compare::may_be_order_of_errors(difference);
    let Some(selection) = Selection::of(case).filter(|_| !states.is_empty()) else {
        return Ok(false);
    };
    let parts = selection.ask_parts(servers)?;
    let is_of_part = |state: &str| parts.iter().any(|(_, both)| compare::both_refuse(both, state));
    let mut missing: Vec<&str> =
        states.iter().copied().filter(|state| !is_of_part(state)).collect();
    if states.len() == 2 && missing.len() == 1 {
        let failing = parts.iter().filter(|(_, [postgres, _])| postgres.failure.is_some());
        let nulls: Vec<(&Tree, String)> =
            failing.filter_map(|(part, _)| Some((*part, part.null()?))).collect();
        let smaller = (0..ATTEMPTS_MAX).map_while(|at| selection.value.smaller(&mut at.clone()));
        let smaller = smaller.chain([selection.value.replaced(&nulls)]);
        let smaller: Vec<String> = smaller.map(|value| selection.with(&value)).collect();
        for batch in smaller.chunks(SMALLER_BATCH) {
            let answers = servers.run(batch)?;
            missing.retain(|state| !answers.iter().any(|both| compare::both_refuse(both, state)));
        }
    }
    Ok(missing.is_empty())
}

/// Returns whether the servers agree after each float subexpression that differs only in its last
/// digits is replaced by PostgreSQL's value.
fn is_by_last_digit(servers: &mut Servers, case: &Case, difference: &Difference) -> Result<bool> {
    let Some(selection) = Selection::of(case).filter(|_| *difference == Difference::Rows) else {
        return Ok(false);
    };
    let parts = selection.ask_parts(servers)?;
    let floats: Vec<(&Tree, String)> = parts
        .iter()
        .filter(|(part, _)| compare::calls_math_library(&selection.with(part)))
        .filter_map(|(part, both)| Some((*part, compare::nearby_float(both)?)))
        .collect();
    if floats.is_empty() {
        return Ok(false);
    }
    let answers = servers.run(&[selection.with(&selection.value.replaced(&floats))])?;
    Ok(answers.iter().all(|[postgres, basalt]| {
        postgres.failure.is_none() && compare::difference(postgres, basalt, true).is_none()
    }))
}

/// Returns whether `text` contains `word` as a whole identifier.
fn names(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|part| part == word)
}

/// Greedily shrinks `case` while it shows the same difference, and returns the result with its
/// responses.
fn smallest(
    servers: &mut Servers,
    case: &Case,
    is_transaction: bool,
    difference: &Difference,
    answers: Box<[Answer; 2]>,
) -> Result<(Case, Box<[Answer; 2]>)> {
    let (mut best, mut best_answers) = (Case(case.0.clone()), answers);
    let (mut attempts, mut found) = (0, true);
    while found && attempts < ATTEMPTS_MAX {
        found = false;
        let mut at = 0;
        while attempts < ATTEMPTS_MAX {
            // Try candidates in batches, because round trips dominate the cost.
            let smaller = (at..at + SMALLER_BATCH).map_while(|at| best.0.smaller(&mut at.clone()));
            let smaller: Vec<Case> = smaller.map(Case).collect();
            if smaller.is_empty() {
                break;
            }
            attempts += smaller.len();
            let texts: Vec<String> =
                smaller.iter().flat_map(|case| case.texts(is_transaction)).collect();
            let answers = servers.run(&texts)?;
            let mut rest = answers.as_slice();
            let same = smaller.into_iter().enumerate().find_map(|(place, case)| {
                let (own, after) = rest.split_at(case.texts(is_transaction).len());
                rest = after;
                match case.judge(own, is_transaction) {
                    Judgement::Different(other, answers) if other == *difference => {
                        Some((place, case, answers))
                    }
                    _ => None,
                }
            });
            match same {
                Some((place, case, answers)) => {
                    (best, best_answers, found) = (case, answers, true);
                    at += place;
                }
                None => at += SMALLER_BATCH,
            }
        }
    }
    Ok((best, best_answers))
}
