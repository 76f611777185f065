//! Shows why each rule of the commit protocol is needed.
//!
//! ```text
//! cargo run --release -p basalt-model -- --seeds 3000
//! ```

use std::process::ExitCode;

use basalt_model::{Rule, Rules, RunStats, run};
use clap::Parser;

/// Runs the commit protocol model with all rules enabled, then with each rule disabled in turn.
#[derive(Parser)]
struct Arguments {
    /// Number of seeds to run, starting at 0.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Also explain the first failing seed for each rule.
    #[arg(long)]
    stories: bool,
}

fn main() -> ExitCode {
    let Arguments { seeds, stories } = Arguments::parse();
    let mut total = RunStats::default();
    let mut passed = true;
    for seed in 0..seeds {
        match run(seed, Rules::default()) {
            Ok(stats) => {
                total.committed += stats.committed;
                total.distributed += stats.distributed;
                total.in_one_round += stats.in_one_round;
                total.moves += stats.moves;
                total.elections += stats.elections;
            }
            Err(error) => {
                passed = false;
                println!("seed {seed}, all rules: {error}");
            }
        }
    }
    let RunStats { committed, distributed, in_one_round, moves, elections } = total;
    println!(
        "{committed} transactions committed, {distributed} of them distributed and \
         {in_one_round} in one round; \
         {moves} buckets moved, {elections} leaders elected"
    );
    println!("\nfailed of {seeds}  without the rule that");
    for rule in Rule::ALL {
        let rules = Rules { without: Some(rule) };
        let mut failures =
            (0..seeds).filter_map(|seed| run(seed, rules).err().map(|error| (seed, error)));
        let first = failures.next();
        let count = failures.count() + usize::from(first.is_some());
        println!("{count:>15}  {}", rule.text());
        if let Some((seed, error)) = first.filter(|_| stories) {
            println!("                 seed {seed}: {error}\n");
        }
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
