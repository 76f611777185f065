//! Runs random statements on PostgreSQL and on Basalt, and shows where rows, names, types or SQLSTATEs differ.
//!
//! ```text
//! tests/differential/run.py --queries 1000000 --seed 1
//! ```
//!
//! A round makes [tables](schema) on both servers and asks some thousand cases about them: [queries](query),
//! [expressions](expression) over values at the borders of their types, and [transactions that change rows](change). A
//! case that differs is made [smaller](tree) as long as it differs in the same way; those that end up alike are one group.
//! Everything follows from the seed.

mod change;
mod compare;
mod connection;
mod expression;
mod grammar;
mod query;
mod report;
mod rng;
mod round;
mod schema;
mod tree;
mod types;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use expression::Grammars;
use grammar::Grammar;
use report::Report;
use round::{Kind, Servers};

#[derive(Parser)]
struct Options {
    /// The address of a PostgreSQL 15 as postgresql://user:password@host:port/database
    #[arg(long)]
    postgres: String,
    /// The address of a Basalt
    #[arg(long)]
    basalt: String,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Ends after so many statements
    #[arg(long, default_value_t = 100_000)]
    queries: u64,
    /// Ends after so many seconds
    #[arg(long, default_value_t = u64::MAX)]
    seconds: u64,
    /// Cases of one kind only
    #[arg(long)]
    only: Option<Kind>,
    /// Cases about the same tables
    #[arg(long, default_value_t = 2000)]
    round: u64,
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let mut servers = Servers::open(&options.postgres, &options.basalt)?;
    let grammars = Grammars {
        total: Grammar::total(),
        aggregates: Grammar::aggregates(),
        window: Grammar::window(),
        catalog: Grammar::of_catalog(&mut servers.postgres, &mut servers.basalt)?,
    };
    let mut report = Report::new(options.queries, options.seconds);
    let mut seed = options.seed;
    let mut outcome = Ok(());
    while outcome.is_ok() && !report.is_over() {
        let kinds = options.only.map_or(Kind::MIX.to_vec(), |kind| vec![kind]);
        outcome = round::run(&mut servers, &grammars, seed, &kinds, options.round, &mut report);
        report.progress(seed);
        seed += 1;
    }
    print!("{report}");
    // A server that does not answer any more.
    outcome?;
    Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
