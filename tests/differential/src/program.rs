//! Runs generated programs on both servers in lockstep, and shrinks those that show a difference.
//!
//! A program ends at its first unexplained difference, and also at an explained one after which the
//! two databases may hold different data. Every run has a namespace of its own, so it does not
//! matter what an earlier run failed to remove.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use basalt_sqlgen::program::audit::{self, Audience};
use basalt_sqlgen::program::{
    self, Comparison, Difference, Kind, Namespace, Program, Purpose, Reply, Request, Requests,
    Transaction,
};

use crate::compare;
use crate::connection::{Connection, Failure, QueryResponse};
use crate::report::Report;

/// The number of transactions per program.
const LENGTH: usize = 80;
/// The number of namespaces that one process of the tester may use.
const NAMESPACES_PER_PROCESS: u64 = 1_000_000;
const INT4_ARRAY: u32 = 1007;
const FIRST_USER_OID: u32 = 16384;
const SETTINGS: &str = "set statement_timeout = '10s'; set jit = off";
/// The query that lists the statements that remove a program's objects, schemas first.
const CLEANUP: &str = "\
    select 'drop schema ' || nspname || ' cascade' as text, 1 from pg_namespace \
    where starts_with(nspname, 'app_') or nspname = 'harness_app_' union all \
    select 'drop role ' || rolname, 2 from pg_roles where starts_with(rolname, 'app_') order by 2";

/// The runner of programs.
pub struct Programs {
    /// The URLs of PostgreSQL and Basalt, in that order.
    urls: [String; 2],
    omitted: BTreeSet<Kind>,
    shrink_runs: usize,
    last_namespace: u64,
}

/// The first difference in a run of a program.
struct Divergence {
    request: Request,
    /// The replies of PostgreSQL and Basalt, in that order.
    replies: [Reply; 2],
    difference: Difference,
}

/// The record of one run of a program.
#[derive(Default)]
struct Transcript {
    /// The requests, without audits, with PostgreSQL's errors in comments.
    script: String,
    /// The kind of each request.
    kinds: Vec<&'static str>,
    postgres_errors: Vec<Failure>,
    /// The reason and Basalt's response for each difference that did not end the run.
    explained: Vec<(&'static str, QueryResponse)>,
    divergence: Option<Divergence>,
}

impl Programs {
    /// Creates a runner for the servers at `urls`, PostgreSQL first. Programs leave out the `omitted`
    /// kinds, and shrinking one takes at most `shrink_runs` runs.
    pub fn new(urls: [&str; 2], omitted: BTreeSet<Kind>, shrink_runs: usize) -> Programs {
        let last_namespace = u64::from(std::process::id()) * NAMESPACES_PER_PROCESS;
        Programs { urls: urls.map(str::to_owned), omitted, shrink_runs, last_namespace }
    }

    /// Runs the program of each seed, and records the differences in `report`.
    pub fn run(&mut self, seeds: Range<u64>, report: &mut Report) -> Result<()> {
        for seed in seeds {
            if report.is_finished() {
                break;
            }
            let program = program::generate(seed, LENGTH, &self.omitted);
            let transcript = self.run_once(&program).with_context(|| format!("program {seed}"))?;
            transcript.kinds.iter().for_each(|kind| report.record_statements(kind, 1));
            transcript.postgres_errors.iter().for_each(|error| report.record_postgres_error(error));
            for (reason, basalt) in &transcript.explained {
                report.record_explained(reason, basalt);
            }
            let Some(divergence) = &transcript.divergence else { continue };
            let key = divergence.key();
            match divergence.explanation() {
                Some(reason) => report.record_explained(reason, &response(&divergence.replies[1])),
                None => report.add_program(&key, || {
                    // Shrinking can take minutes, and a run that is killed prints no report.
                    eprintln!("difference in program {seed}, shrinking it: {key}");
                    self.shrink(&program, transcript)
                })?,
            }
        }
        Ok(())
    }

    /// Returns the script of the smallest variant of `program` that differs as in `transcript`.
    fn shrink(&mut self, program: &Program, transcript: Transcript) -> Result<String> {
        let symptom = transcript.divergence.as_ref().map(Divergence::symptom);
        let (mut best, mut runs) = (Ok(transcript), 0);
        program::shrink(program, &mut |candidate| {
            runs += 1;
            if runs > self.shrink_runs || best.is_err() {
                return false;
            }
            match self.run_once(candidate) {
                Ok(other) if other.divergence.as_ref().map(Divergence::symptom) != symptom => false,
                result => {
                    best = result;
                    best.is_ok()
                }
            }
        });
        let Transcript { mut script, divergence, .. } = best?;
        if let Some(Divergence { request, difference, .. }) = divergence {
            let Difference { aspect, expected, actual } = difference;
            writeln!(script, "-- differs in {aspect}: {request}")?;
            writeln!(script, "-- PostgreSQL: {expected}\n-- Basalt:     {actual}")?;
        }
        Ok(script)
    }

    fn run_once(&mut self, program: &Program) -> Result<Transcript> {
        self.last_namespace += 1;
        let namespace = Namespace::numbered(self.last_namespace);
        let connections = connect(&self.urls, &namespace)?;
        let mut run =
            Run { urls: &self.urls, namespace, connections, transcript: Transcript::default() };
        for request in run.namespace.database_setup() {
            for reply in run.exchange(&request)? {
                ensure!(reply.error.is_none(), "{request} failed: {reply}");
            }
        }
        let setup = (&run.namespace.database_setup()[0], run.namespace.session_setup());
        writeln!(run.transcript.script, "{}\n{}", setup.0, setup.1)?;
        for transaction in
            program.transactions.iter().chain([&Transaction::Reconnect, &Transaction::Audit])
        {
            if run.transcript.divergence.is_none() {
                run.transaction(transaction)?;
            }
        }
        run.clean_up()?;
        Ok(run.transcript)
    }
}

/// Opens a session for the program in `namespace` on each server.
fn connect(urls: &[String; 2], namespace: &Namespace) -> Result<[Connection; 2]> {
    let open = |url: &str| -> Result<Connection> {
        let mut connection = Connection::open(url)?;
        connection.rows(&format!("{SETTINGS}; {}", namespace.session_setup().text))?;
        Ok(connection)
    };
    Ok([open(&urls[0])?, open(&urls[1])?])
}

/// A run of one program in progress.
struct Run<'a> {
    urls: &'a [String; 2],
    namespace: Namespace,
    /// The sessions on PostgreSQL and Basalt, in that order.
    connections: [Connection; 2],
    transcript: Transcript,
}

impl Run<'_> {
    fn transaction(&mut self, transaction: &Transaction) -> Result<()> {
        if *transaction == Transaction::Audit {
            return self.audit();
        }
        let (mut requests, mut status) = (Requests::new(transaction, &self.namespace, None), b'I');
        while let Some(request) = requests.next(status) {
            self.transcript.kinds.push(kind_name(request.purpose));
            writeln!(self.transcript.script, "{request}")?;
            let Some(reply) = self.compare(request)? else { return Ok(()) };
            if let Some(failure) = response(&reply).failure {
                writeln!(self.transcript.script, "-- {reply}")?;
                self.transcript.postgres_errors.push(failure);
            }
            status = reply.status;
        }
        if transaction.ends_session() {
            self.connections = connect(self.urls, &self.namespace)?;
            writeln!(self.transcript.script, "\\connect\n{}", self.namespace.session_setup())?;
        }
        Ok(())
    }

    fn audit(&mut self) -> Result<()> {
        let mut queries = audit::catalog_queries(&self.namespace, Audience::BasaltAndPostgres);
        let mut position = 0;
        while let Some(query) = queries.get(position) {
            let Some(reply) = self.compare(query.clone())? else { break };
            if position == 0 {
                queries.extend(audit::table_queries(&self.namespace, &reply));
            }
            position += 1;
        }
        Ok(())
    }

    /// Sends `request` to both servers, and returns their replies.
    fn exchange(&mut self, request: &Request) -> Result<[Reply; 2]> {
        let [postgres, basalt] = &mut self.connections;
        postgres.send_request(&request.for_postgres())?;
        basalt.send_request(request).context("Basalt")?;
        let postgres = postgres.read_reply().with_context(|| format!("PostgreSQL: {request}"))?;
        let script = &self.transcript.script;
        Ok([postgres, basalt.read_reply().with_context(|| format!("Basalt, after:\n{script}"))?])
    }

    /// Runs `request` on both servers. Returns PostgreSQL's reply if they agree, and otherwise
    /// records the difference and returns `None`.
    fn compare(&mut self, request: Request) -> Result<Option<Reply>> {
        let mut replies = self.exchange(&request)?;
        // Basalt gives an array of a domain the type of an array of its base type.
        let results = replies.iter_mut().flat_map(|reply| &mut reply.results);
        for (_, oid) in results.flat_map(|result| &mut result.columns) {
            *oid = if *oid == INT4_ARRAY { FIRST_USER_OID } else { *oid };
        }
        // Nothing interrupts this client, so its sequences have no gaps.
        let is_sequence = request.comparison == Comparison::SequenceValue;
        let comparison = if is_sequence { Comparison::Unordered } else { request.comparison };
        let Some(difference) = replies[0].difference(&replies[1], comparison) else {
            return Ok(replies.into_iter().next());
        };
        let divergence = Divergence { request, replies, difference };
        if let Some(reason) = divergence.explanation().filter(|_| divergence.is_harmless()) {
            let [postgres, basalt] = divergence.replies;
            self.transcript.explained.push((reason, response(&basalt)));
            return Ok(Some(postgres));
        }
        self.transcript.divergence = Some(divergence);
        Ok(None)
    }

    /// Drops the program's objects as far as the servers allow, so that their catalogs stay small.
    fn clean_up(&mut self) -> Result<()> {
        self.connections = connect(self.urls, &self.namespace)?;
        for connection in &mut self.connections {
            for row in connection.rows(&self.namespace.request(CLEANUP).text)? {
                connection.run(&row[0])?;
            }
        }
        Ok(())
    }
}

/// Returns the name under which the report counts a request of a program.
fn kind_name(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Statement(kind) => kind.group().name(),
        Purpose::MultiStatement => "multi-statement",
        _ => "transaction control",
    }
}

/// Returns the error of `reply` in the form that the rules for known differences take.
fn response(reply: &Reply) -> QueryResponse {
    let failure = reply.error.clone().map(|e| Failure { sqlstate: e.sqlstate, message: e.message });
    QueryResponse { failure, ..QueryResponse::default() }
}

impl Divergence {
    /// Returns the properties that shrinking must preserve: the aspect and the two SQLSTATEs.
    fn symptom(&self) -> (&'static str, [Option<String>; 2]) {
        let states = self.replies.each_ref().map(|reply| reply.sqlstate().map(str::to_owned));
        (self.difference.aspect, states)
    }

    /// Returns whether the two databases are still in the same state.
    fn is_harmless(&self) -> bool {
        let [postgres, basalt] = &self.replies;
        let is_query = self.request.purpose == Purpose::Statement(Kind::Query);
        postgres.status == basalt.status
            && (is_query || postgres.error.is_some() && basalt.error.is_some())
    }

    /// Returns the text by which similar differences are grouped.
    fn key(&self) -> String {
        match (&self.replies, self.request.purpose) {
            ([_, basalt], _) if basalt.error.is_some() => format!("Basalt: {basalt}"),
            ([postgres, _], _) if postgres.error.is_some() => format!("PostgreSQL: {postgres}"),
            (_, Purpose::Statement(kind)) => {
                format!("{} of {}", self.difference.aspect, kind.name())
            }
            _ => {
                let start: String = self.request.text.chars().take(40).collect();
                format!("{} of {start}", self.difference.aspect)
            }
        }
    }

    /// Returns the reason why the difference is acceptable, or `None` if no known reason applies.
    fn explanation(&self) -> Option<&'static str> {
        let ("outcome", [postgres, basalt]) = self.symptom() else { return None };
        let responses = self.replies.each_ref().map(response);
        let difference = compare::Difference::Failure { postgres, basalt };
        let mut statements = self.request.text.split("; ");
        statements.find_map(|text| compare::explanation(text, responses.each_ref(), &difference))
    }
}
