//! The `basalt-jepsen` command. It exits with 0 if the history is valid, 1 if it has a forbidden
//! anomaly or the cluster did not recover, and 64 for a usage error, invalid input or an
//! undecidable history.

mod check;
mod generate;
mod test;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Test Basalt clusters under faults and check database histories for consistency anomalies.
///
/// Exit status: 0 if the history is valid, 1 if it has a forbidden anomaly or the cluster did not
/// recover, 64 for a usage error, invalid input or a history that is too complex to decide.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a local cluster, run a workload while injecting faults, and check the history.
    Test(test::Arguments),
    /// Measure commit latency and failover time across three data centers in network namespaces.
    Measure(test::measure::Arguments),
    /// Check a recorded history for anomalies and report which consistency models they rule out.
    Check(check::Arguments),
    /// Generate a history from a toy database with known isolation guarantees.
    Generate(generate::Arguments),
}

const EXIT_USAGE: u8 = 64;

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            let is_error = error.use_stderr();
            // There is no other way to report an error if printing fails.
            let _ = error.print();
            return if is_error { ExitCode::from(EXIT_USAGE) } else { ExitCode::SUCCESS };
        }
    };
    let result = match arguments.command {
        Command::Test(arguments) => test::run(&arguments),
        Command::Measure(arguments) => test::measure::run(&arguments).map(|()| true),
        Command::Check(arguments) => check::run(&arguments),
        Command::Generate(arguments) => generate::run(&arguments).map(|()| true),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(message) => {
            eprintln!("basalt-jepsen: {message}");
            ExitCode::from(EXIT_USAGE)
        }
    }
}
