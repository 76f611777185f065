//! Shows why each rule of the commit protocol is needed.
//!
//! ```text
//! cargo run --release -p basalt-model -- --seeds 3000
//! ```

use std::process::ExitCode;

use basalt_model::{Figures, Rule, Rules, run};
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
    let mut figures = Figures::default();
    let mut is_sound = true;
    for seed in 0..seeds {
        match run(seed, Rules::default()) {
            Ok(of) => {
                figures.committed += of.committed;
                figures.over_several_sets += of.over_several_sets;
                figures.moves += of.moves;
                figures.elections += of.elections;
            }
            Err(why) => {
                is_sound = false;
                println!("seed {seed}, all rules: {why}");
            }
        }
    }
    let Figures { committed, over_several_sets, moves, elections } = figures;
    println!(
        "{committed} transactions committed, {over_several_sets} of them distributed; \
         {moves} buckets moved, {elections} leaders elected"
    );
    println!("\nfailed of {seeds}  without the rule that");
    for rule in Rule::ALL {
        let rules = Rules { without: Some(rule) };
        let mut broken =
            (0..seeds).filter_map(|seed| run(seed, rules).err().map(|why| (seed, why)));
        let first = broken.next();
        let count = broken.count() + usize::from(first.is_some());
        println!("{count:>15}  {}", rule.text());
        if let Some((seed, why)) = first.filter(|_| stories) {
            println!("                 seed {seed}: {why}\n");
        }
    }
    if is_sound { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
