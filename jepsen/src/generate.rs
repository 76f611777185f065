//! `basalt-jepsen generate`: runs a toy database and writes its history.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use basalt_jepsen::generator::{Engine, GeneratorOptions, Workload, generate};
use basalt_jepsen::history::read::Format;
use basalt_jepsen::history::write::{write_history, write_history_file};
use clap::{Args, ValueEnum, value_parser};

#[derive(Clone, Copy, ValueEnum)]
enum Model {
    /// Transactions that append unique elements to lists and read whole lists.
    ListAppend,
    /// Single-key reads, writes and compare-and-set operations.
    Register,
}

/// Command-line options of `basalt-jepsen generate`.
#[derive(Args)]
pub struct Arguments {
    /// Concurrency control of the toy database: serial, ssi (serializable snapshot isolation), si
    /// (snapshot isolation), non-repeatable, read-committed, read-uncommitted, stale-replica
    /// (read-only transactions see old snapshots), lost-write (some commits are dropped) or crashed
    /// (serial, with many unknown outcomes).
    #[arg(long, default_value = "serial")]
    engine: String,
    /// Workload to generate.
    #[arg(long, value_enum, default_value = "list-append")]
    model: Model,
    /// Random seed. The same seed and options produce the same history.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of operations (transactions) to generate.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(..1 << 30))]
    operations: u32,
    /// Number of concurrent client processes.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1_000_000))]
    processes: u32,
    /// Number of keys in use at any time.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Number of writes after which a key is replaced by a new one.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u32).range(1..))]
    writes_per_key: u32,
    /// Maximum number of reads and writes per transaction, from 1 to 1000.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..=1000))]
    steps: u32,
    /// Give every transaction exactly --steps steps instead of a random number.
    #[arg(long)]
    steps_fixed: bool,
    /// Probability, from 0 to 1, that a step is a read.
    #[arg(long, default_value_t = 0.5, value_parser = probability)]
    reads: f64,
    /// Probability, from 0 to 1, that an operation's outcome is unknown. Defaults to 0.2 for the
    /// crashed engine and to 0 otherwise.
    #[arg(long, value_parser = probability)]
    info: Option<f64>,
    /// Probability, from 0 to 1, that a transaction aborts without a conflict. Defaults to 0.02.
    #[arg(long, value_parser = probability)]
    abort: Option<f64>,
    /// Output file, written as EDN if its name ends in .edn and as JSON Lines otherwise. `-` writes
    /// EDN to standard output.
    file: PathBuf,
}

/// Generates a history and writes it to the output file. Returns a one-line message if the engine
/// is unknown or the write fails.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let engine = Engine::from_name(&arguments.engine).ok_or_else(|| {
        let known = Engine::ALL.map(Engine::name).join(", ");
        format!("unknown engine {}; expected one of {known}", arguments.engine)
    })?;
    let defaults = GeneratorOptions::new(engine);
    let options = GeneratorOptions {
        workload: match arguments.model {
            Model::ListAppend => Workload::ListAppend,
            Model::Register => Workload::Register,
        },
        seed: arguments.seed,
        operations: arguments.operations as usize,
        processes: arguments.processes as usize,
        keys: arguments.keys as usize,
        writes_per_key: arguments.writes_per_key as usize,
        steps_max: arguments.steps as usize,
        steps_fixed: arguments.steps_fixed,
        reads: arguments.reads,
        info: arguments.info.unwrap_or(defaults.info),
        abort: arguments.abort.unwrap_or(defaults.abort),
        ..defaults
    };
    let history = generate(&options);
    let path = arguments.file.as_path();
    let result = if path == Path::new("-") {
        write_history(&history, Format::Edn, &mut std::io::stdout().lock())
    } else {
        write_history_file(&history, path)
    };
    match result {
        // A broken pipe is not an error, because a reader such as `head` may exit early.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write {}: {error}", path.display()))
        }
        _ => Ok(()),
    }
}

fn probability(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(probability) if (0.0..=1.0).contains(&probability) => Ok(probability),
        _ => Err("expected a probability from 0 to 1".into()),
    }
}
