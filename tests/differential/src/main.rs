//! Differential testing: runs random statements on PostgreSQL and Basalt and reports differences in
//! rows, column names, types or SQLSTATEs.
//!
//! ```text
//! tests/python -m tests.differential.run --queries 1000000 --seed 1
//! ```
//!
//! Each [`round`] creates random tables on both servers and runs a few thousand test cases against
//! them: queries, expressions over boundary values, and DML transactions. A case with a
//! difference is shrunk for as long as it shows the same difference, and cases that shrink to the
//! same shape are grouped. All SQL comes from [`basalt_sqlgen`] and is determined by the seed.
//!
//! Whole programs with DDL, routines, privileges and a second client are compared by
//! `basalt-sim sql`.

mod compare;
mod connection;
mod report;
mod round;

use std::process::ExitCode;

use anyhow::Result;
use basalt_sqlgen::expression::Grammars;
use basalt_sqlgen::grammar::Grammar;
use clap::Parser;

use report::Report;
use round::{CaseKind, Servers};

#[derive(Parser)]
struct Options {
    /// URL of a PostgreSQL 15 server, as postgresql://user:password@host:port/database
    #[arg(long)]
    postgres: String,
    /// URL of a Basalt instance, with a superuser
    #[arg(long)]
    basalt: String,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Stop after this many statements
    #[arg(long, default_value_t = 100_000)]
    queries: u64,
    /// Stop after this many seconds
    #[arg(long, default_value_t = u64::MAX)]
    seconds: u64,
    /// Generate only this kind of test case
    #[arg(long)]
    only: Option<CaseKind>,
    /// Number of test cases per round, which share one set of tables
    #[arg(long, default_value_t = 2000)]
    round: u64,
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let mut servers = Servers::open(&options.postgres, &options.basalt)?;
    let function_oids = servers.basalt.rows("select oid from pg_proc")?.concat();
    let catalog = servers.postgres.rows(&Grammar::catalog_query(&function_oids))?;
    let grammars = Grammars {
        total: Grammar::total(),
        aggregates: Grammar::aggregates(),
        window: Grammar::window(),
        catalog: Grammar::from_catalog(&catalog),
    };
    let mut report = Report::new(options.queries, options.seconds);
    let mut seed = options.seed;
    let mut outcome = Ok(());
    while outcome.is_ok() && !report.is_finished() {
        let kinds = options.only.map_or(CaseKind::MIX.to_vec(), |kind| vec![kind]);
        outcome = round::run(&mut servers, &grammars, seed, &kinds, options.round, &mut report);
        report.progress(seed);
        seed += 1;
    }
    print!("{report}");
    // If a server stopped responding, fail only after printing the report.
    outcome?;
    Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
