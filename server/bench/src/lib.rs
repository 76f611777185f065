//! `basalt bench`: load generation for Basalt and PostgreSQL, through the shard-aware client.
//!
//! A benchmark has three steps, which can also run separately:
//!
//! ```text
//!   load    creates the workload's tables and fills them with COPY
//!   run     runs operations from many clients without pauses, and measures their latency
//!   check   verifies the workload's consistency conditions
//! ```
//!
//! This crate is only a client, and must not depend on the server's crates.

mod arguments;
mod kv;
mod loader;
mod money;
pub mod progress;
mod report;
mod runner;
mod tpcb;
mod tpcc;
mod workload;

use anyhow::{Context, Result};
use basalt_client::{Client, Config};

pub use arguments::{Arguments, CommonArguments};
pub use report::Report;

use arguments::Step;
use report::CheckReport;
use workload::Workload;

/// Runs the benchmark that `arguments` describe on the server of `config`.
///
/// # Errors
/// Fails on any error that the client does not retry, except for an unknown outcome. Violated
/// consistency conditions are not errors but part of the report.
pub fn run(arguments: &Arguments, config: Config) -> Result<Report> {
    match arguments {
        Arguments::Tpcc { common, options } => run_steps::<tpcc::Tpcc>(common, options, config),
        Arguments::Tpcb { common, options } => run_steps::<tpcb::Tpcb>(common, options, config),
        Arguments::Kv { common, options } => run_steps::<kv::KeyValue>(common, options, config),
    }
}

fn run_steps<W: Workload>(
    common: &CommonArguments,
    options: &W::Options,
    config: Config,
) -> Result<Report> {
    let runtime = runner::new_runtime()?;
    let client = runtime.block_on(Client::connect(config.clone())).context("cannot connect")?;
    let server = runtime.block_on(client.query_one("SELECT version()", &[]))?.try_get(0)?;
    let seed = common.seed.unwrap_or_else(|| fastrand::u32(..).into());
    let mut report = Report::new(W::NAME, server, seed);
    if common.steps.contains(&Step::Load) {
        let loading = W::load(&client, options, seed);
        report.load = Some(runtime.block_on(loading).context("cannot load the tables")?);
    }
    let workload = runtime.block_on(W::open(&client, options));
    let workload = workload.context("cannot use the tables; run the load step first")?;
    if common.steps.contains(&Step::Run) {
        let observer = runner::Observer { runtime: &runtime, client: &client };
        report.run = Some(runner::run(&workload, common, &config, seed, observer)?);
    }
    if common.steps.contains(&Step::Check) {
        report.checks = runtime.block_on(check(&client, &workload))?;
    }
    Ok(report)
}

async fn check(client: &Client, workload: &impl Workload) -> Result<Vec<CheckReport>> {
    let checks = workload.checks();
    let bar = progress::bar("checking", checks.len() as u64);
    let mut reports = Vec::new();
    for check in checks {
        let row = client.query_one(&check.query, &[]).await;
        let row = row.with_context(|| format!("cannot check that {}", check.condition))?;
        reports.push(CheckReport { condition: check.condition, violations: row.try_get(0)? });
        bar.inc(1);
    }
    Ok(reports)
}
