//! A test round: creates tables on both servers, runs test cases against them, and shrinks
//! differences.

use std::fmt::Write;

use anyhow::{Context, Result};
use basalt_sqlgen::expression::{Generator, Grammars, Scope};
use basalt_sqlgen::program;
use basalt_sqlgen::rng::SeededRng;
use basalt_sqlgen::schema::{self, EDGE_ROWS, EXTENSIONS, PRELUDE, Table};
use basalt_sqlgen::tree;
use basalt_sqlgen::tree::Tree;
use basalt_sqlgen::types::TYPES;
use clap::ValueEnum;

use crate::compare::{self, Difference};
use crate::connection::{Connection, QueryResponse};
use crate::report::{Finding, Report};

/// The number of test cases that are pipelined before reading responses.
const BATCH: u64 = 32;
/// The maximum number of shrink candidates to try per difference.
const ATTEMPTS_MAX: usize = 160;
const SHRINK_BATCH: usize = 16;
/// Disables JIT, because PostgreSQL would spend longer compiling these queries than running them.
const SETTINGS: [&str; 1] = ["set jit = off"];
/// The statements that replace the schema in which a round creates its tables.
const NEW_SCHEMA: [&str; 3] = [
    "drop schema if exists generated cascade",
    "create schema generated",
    "set search_path = generated, public",
];
/// The statement timeouts for PostgreSQL and Basalt, in that order.
const TIMEOUTS: [&str; 2] = ["set statement_timeout = '1s'", "set statement_timeout = '10s'"];

#[derive(Clone, Copy, PartialEq, Debug, ValueEnum)]
pub enum CaseKind {
    Query,
    Expression,
    Change,
}

impl CaseKind {
    /// The kinds of test case, repeated according to their relative frequency.
    pub const MIX: [CaseKind; 6] = [
        CaseKind::Query,
        CaseKind::Query,
        CaseKind::Query,
        CaseKind::Expression,
        CaseKind::Expression,
        CaseKind::Change,
    ];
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
        let setup = [
            "drop schema if exists generated cascade",
            "drop table if exists edge",
            "drop domain if exists small_number",
            "drop type if exists mood, pair",
            "drop collation if exists nocase",
        ];
        let texts = setup.iter().chain(&SETTINGS).chain(&EXTENSIONS).chain(&PRELUDE);
        let texts = texts.map(|text| text.to_string());
        for text in texts.chain(edge.definition) {
            for response in servers.run(std::slice::from_ref(&text))?.remove(0) {
                anyhow::ensure!(
                    response.failure.is_none(),
                    "{}: {text}",
                    response.failure.map_or(String::new(), |f| f.message)
                );
            }
        }
        servers.postgres.send_queries(&[TIMEOUTS[0].into()])?;
        servers.basalt.send_queries(&[TIMEOUTS[1].into()])?;
        servers.postgres.read_response()?;
        servers.basalt.read_response()?;
        Ok(servers)
    }

    /// Runs the statements on both servers and returns `[PostgreSQL, Basalt]` responses for each.
    fn run(&mut self, statements: &[String]) -> Result<Vec<[QueryResponse; 2]>> {
        let plain: Vec<String> =
            statements.iter().map(|text| schema::without_distribution(text)).collect();
        self.postgres.send_queries(&plain)?;
        self.basalt.send_queries(statements).context("Basalt")?;
        let both = |_: &String| {
            Ok([
                self.postgres.read_response().context("PostgreSQL")?,
                self.basalt.read_response().context("Basalt")?,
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

    /// Compares PostgreSQL's and Basalt's responses to each statement, and classifies the first
    /// difference. If `is_transaction` is set, the first pair of responses belongs to `BEGIN` and
    /// is skipped.
    fn compare(&self, responses: &[[QueryResponse; 2]], is_transaction: bool) -> Verdict {
        let responses = if is_transaction { &responses[1..] } else { responses };
        for (statement, [postgres, basalt]) in self.statements().iter().zip(responses) {
            let Some(difference) = compare::difference(postgres, basalt, statement.is_ordered())
            else {
                continue;
            };
            let text = statement.to_string();
            return match compare::explanation(&text, [postgres, basalt], &difference) {
                Some(reason) => Verdict::Explained(reason, basalt.clone()),
                None => {
                    Verdict::Different(difference, Box::new([postgres.clone(), basalt.clone()]))
                }
            };
        }
        Verdict::Same
    }
}

enum Verdict {
    Same,
    Explained(&'static str, QueryResponse),
    Different(Difference, Box<[QueryResponse; 2]>),
}

/// Creates the tables for `seed` on both servers, runs `cases` random test cases of the given
/// `kinds`, and records the differences in `report`.
pub fn run(
    servers: &mut Servers,
    grammars: &Grammars,
    seed: u64,
    kinds: &[CaseKind],
    cases: u64,
    report: &mut Report,
) -> Result<()> {
    let tables = program::tables(seed);
    let edge = [schema::edge()];
    let mut setup = Vec::from(NEW_SCHEMA.map(str::to_owned));
    setup.extend(tables.iter().flat_map(|table| table.definition.clone()));
    let setup = Case(Tree::list(";\n", setup.into_iter().map(Tree::from).collect()));
    check(servers, &setup, false, &[], report)?;
    let known: Vec<&Table> = tables.iter().chain(&edge).collect();
    for first in (0..cases).step_by(BATCH as usize) {
        if report.is_finished() {
            break;
        }
        let write = |number: u64| {
            let mut rng = SeededRng::new(seed, 1000 + number);
            let kind = *rng.pick(kinds);
            let tables = if kind == CaseKind::Expression { &edge[..] } else { &tables };
            (generate_case(kind, Generator::new(rng, grammars, tables)), kind == CaseKind::Change)
        };
        let batch: Vec<(Case, bool)> = (first..first + BATCH).map(write).collect();
        let texts: Vec<String> =
            batch.iter().flat_map(|(case, is_transaction)| case.texts(*is_transaction)).collect();
        let responses = servers
            .run(&texts)
            .with_context(|| format!("seed {seed}, one of these:\n{}", texts.join(";\n")))?;
        report.record_statements("in cases", texts.len());
        let mut rest = responses.as_slice();
        for (case, is_transaction) in &batch {
            let (case_responses, after) = rest.split_at(case.texts(*is_transaction).len());
            rest = after;
            if let Some(failure) =
                case_responses.iter().find_map(|[postgres, _]| postgres.failure.as_ref())
            {
                report.record_postgres_error(failure);
            }
            let verdict = case.compare(case_responses, *is_transaction);
            record_verdict(servers, case, *is_transaction, verdict, &known, report)?;
        }
    }
    Ok(())
}

fn generate_case(kind: CaseKind, mut generator: Generator<'_>) -> Case {
    let statement = match kind {
        CaseKind::Query => generator.statement(),
        CaseKind::Expression => expression(&mut generator),
        CaseKind::Change => return Case(generator.transaction()),
    };
    Case(Tree::list(";\n", vec![statement]))
}

/// Generates a `SELECT` of one expression, over constants or over one row of the `edge` table.
fn expression(generator: &mut Generator<'_>) -> Tree {
    generator.is_edge = true;
    let (ty, depth) = (generator.rng.pick(TYPES).name, generator.rng.between(1, 3));
    if generator.rng.percent(50) {
        return tree!["select ", generator.value(ty, depth)];
    }
    let row = generator.rng.below(EDGE_ROWS);
    generator
        .scopes
        .push(Scope { sources: vec![generator.tables[0].source("e")], ..Scope::default() });
    tree!["select ", generator.value(ty, depth), format!(" from edge as e where e.id = {row}")]
}

fn check(
    servers: &mut Servers,
    case: &Case,
    is_transaction: bool,
    tables: &[&Table],
    report: &mut Report,
) -> Result<()> {
    let responses = servers.run(&case.texts(is_transaction))?;
    let verdict = case.compare(&responses, is_transaction);
    record_verdict(servers, case, is_transaction, verdict, tables, report)
}

/// Records the `verdict` of `case` in `report`. A new, unexplained difference is first shrunk by
/// rerunning the case on `servers`, in a transaction if `is_transaction` is set. `tables` are the
/// tables that the case may use, and are empty for a setup script, which is not shrunk.
fn record_verdict(
    servers: &mut Servers,
    case: &Case,
    is_transaction: bool,
    verdict: Verdict,
    tables: &[&Table],
    report: &mut Report,
) -> Result<()> {
    let (difference, responses) = match verdict {
        Verdict::Same => return Ok(()),
        Verdict::Explained(reason, basalt) => {
            report.record_explained(reason, &basalt);
            return Ok(());
        }
        Verdict::Different(difference, responses) => (difference, responses),
    };
    if report.count_if_duplicate(&difference, &responses) {
        return Ok(());
    }
    let (case, responses) = if tables.is_empty() {
        (Case(case.0.clone()), responses)
    } else {
        shrink(servers, case, is_transaction, &difference, responses)?
    };
    if is_error_order_difference(servers, &case, &difference)? {
        report.record_explained(
            "the statement has several errors, and evaluation order is unspecified",
            &responses[1],
        );
        return Ok(());
    }
    if is_rounding_difference(servers, &case, &difference)? {
        report.record_explained("the last digit of a float depends on the math library, and the results match given PostgreSQL's value", &responses[1]);
        return Ok(());
    }
    let text = case.texts(is_transaction).join(";\n");
    let mut script = String::new();
    for table in tables.iter().filter(|table| mentions(&text, &table.name)) {
        for line in &table.definition {
            writeln!(script, "{line};")?;
        }
    }
    writeln!(script, "{text};")?;
    report.add(Finding { difference, responses: *responses, statement: text, script });
    Ok(())
}

/// A `SELECT` of a single expression, split into the expression and the text around it.
struct SingleExpressionQuery<'a> {
    select: &'a str,
    value: &'a Tree,
    suffix: String,
}

impl<'a> SingleExpressionQuery<'a> {
    fn from_case(case: &'a Case) -> Option<SingleExpressionQuery<'a>> {
        let Tree::Node(_, parts) = case.statements().last()? else { return None };
        let [Tree::Text(select), value, suffix @ ..] = parts.as_slice() else { return None };
        Some(SingleExpressionQuery {
            select,
            value,
            suffix: suffix.iter().map(Tree::to_string).collect(),
        })
    }

    /// Returns the statement text with `value` as the selected expression.
    fn with(&self, value: &Tree) -> String {
        format!("{}{value}{}", self.select, self.suffix)
    }

    /// Evaluates each proper subexpression of the selected expression on both servers, and returns
    /// it paired with PostgreSQL's and Basalt's responses.
    fn evaluate_subexpressions(
        &self,
        servers: &mut Servers,
    ) -> Result<Vec<(&'a Tree, [QueryResponse; 2])>> {
        let parts: Vec<&Tree> = self.value.values().into_iter().skip(1).collect();
        let texts: Vec<String> = parts.iter().map(|part| self.with(part)).collect();
        Ok(parts.into_iter().zip(servers.run(&texts)?).collect())
    }
}

/// Returns whether PostgreSQL and Basalt report different errors only because they evaluate
/// subexpressions in a different order. That is the case if each error is also raised by a
/// subexpression that fails on both servers. If both servers fail, one error may instead come from
/// the whole expression once the other failing subexpressions are removed.
fn is_error_order_difference(
    servers: &mut Servers,
    case: &Case,
    difference: &Difference,
) -> Result<bool> {
    let states = compare::order_dependent_errors(difference);
    let Some(selection) = SingleExpressionQuery::from_case(case).filter(|_| !states.is_empty())
    else {
        return Ok(false);
    };
    let parts = selection.evaluate_subexpressions(servers)?;
    let is_of_part =
        |state: &str| parts.iter().any(|(_, both)| compare::both_fail_with(both, state));
    let mut missing: Vec<&str> =
        states.iter().copied().filter(|state| !is_of_part(state)).collect();
    if states.len() == 2 && missing.len() == 1 {
        let failing = parts.iter().filter(|(_, [postgres, _])| postgres.failure.is_some());
        let nulls: Vec<(&Tree, String)> =
            failing.filter_map(|(part, _)| Some((*part, part.null()?))).collect();
        let smaller =
            (0..ATTEMPTS_MAX).map_while(|at| selection.value.shrink_candidate(&mut at.clone()));
        let smaller = smaller.chain([selection.value.replaced(&nulls)]);
        let smaller: Vec<String> = smaller.map(|value| selection.with(&value)).collect();
        for batch in smaller.chunks(SHRINK_BATCH) {
            let responses = servers.run(batch)?;
            missing
                .retain(|state| !responses.iter().any(|both| compare::both_fail_with(both, state)));
        }
    }
    Ok(missing.is_empty())
}

/// Returns whether the servers agree after each float subexpression that differs only in its last
/// digits is replaced by PostgreSQL's value.
fn is_rounding_difference(
    servers: &mut Servers,
    case: &Case,
    difference: &Difference,
) -> Result<bool> {
    let Some(selection) =
        SingleExpressionQuery::from_case(case).filter(|_| *difference == Difference::Rows)
    else {
        return Ok(false);
    };
    let parts = selection.evaluate_subexpressions(servers)?;
    let floats: Vec<(&Tree, String)> = parts
        .iter()
        .filter(|(part, _)| compare::calls_math_library(&selection.with(part)))
        .filter_map(|(part, both)| Some((*part, compare::nearby_float(both)?)))
        .collect();
    if floats.is_empty() {
        return Ok(false);
    }
    let responses = servers.run(&[selection.with(&selection.value.replaced(&floats))])?;
    Ok(responses.iter().all(|[postgres, basalt]| {
        postgres.failure.is_none() && compare::difference(postgres, basalt, true).is_none()
    }))
}

/// Returns whether `text` contains `word` as a whole identifier.
fn mentions(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|part| part == word)
}

/// Greedily simplifies `case` while it still shows `difference`, running candidates in a
/// transaction if `is_transaction` is set. Returns the smallest case and its responses, or the
/// original case and `responses` if none is smaller.
fn shrink(
    servers: &mut Servers,
    case: &Case,
    is_transaction: bool,
    difference: &Difference,
    responses: Box<[QueryResponse; 2]>,
) -> Result<(Case, Box<[QueryResponse; 2]>)> {
    let (mut best, mut best_answers) = (Case(case.0.clone()), responses);
    let (mut attempts, mut found) = (0, true);
    while found && attempts < ATTEMPTS_MAX {
        found = false;
        let mut at = 0;
        while attempts < ATTEMPTS_MAX {
            // Try candidates in batches, because round trips dominate the cost.
            let smaller =
                (at..at + SHRINK_BATCH).map_while(|at| best.0.shrink_candidate(&mut at.clone()));
            let smaller: Vec<Case> = smaller.map(Case).collect();
            if smaller.is_empty() {
                break;
            }
            attempts += smaller.len();
            let texts: Vec<String> =
                smaller.iter().flat_map(|case| case.texts(is_transaction)).collect();
            let responses = servers.run(&texts)?;
            let mut rest = responses.as_slice();
            let same = smaller.into_iter().enumerate().find_map(|(position, case)| {
                let (case_responses, after) = rest.split_at(case.texts(is_transaction).len());
                rest = after;
                match case.compare(case_responses, is_transaction) {
                    Verdict::Different(other, responses) if other == *difference => {
                        Some((position, case, responses))
                    }
                    _ => None,
                }
            });
            match same {
                Some((position, case, responses)) => {
                    (best, best_answers, found) = (case, responses, true);
                    at += position;
                }
                None => at += SHRINK_BATCH,
            }
        }
    }
    Ok((best, best_answers))
}
