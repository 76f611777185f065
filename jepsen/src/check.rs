//! `basalt-jepsen check`: reads a history file, checks it for anomalies and prints the verdict.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use basalt_jepsen::history::History;
use basalt_jepsen::history::read::{
    Format, guess_format, read_history, read_history_on_two_threads,
};
use basalt_jepsen::{
    BankOptions, CheckOptions, Model, Statistics, Verdict, check_bank, check_list_append,
    check_register, check_set, render,
};
use clap::{Args, ValueEnum};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Transactions that append unique elements to lists and read whole lists.
    ListAppend,
    /// Single-key reads, writes and compare-and-set operations, checked for linearizability.
    Register,
    /// Adds to and reads of grow-only sets.
    Set,
    /// Transfers between accounts and reads of all balances, whose total must stay constant.
    Bank,
}

/// Command-line options of `basalt-jepsen check`.
#[derive(Args)]
pub struct Arguments {
    /// Workload that produced the history, which selects the checker.
    #[arg(long, value_enum)]
    model: Workload,
    /// Consistency model that the history must satisfy. Defaults to linearizable for the register
    /// workload and to strict-serializable for transactional workloads.
    ///
    /// Transactional models are read-uncommitted, read-committed, read-atomic, cursor-stability,
    /// consistent-view, repeatable-read, snapshot-isolation, serializable and strict-serializable.
    /// read-uncommitted, read-committed, snapshot-isolation and serializable also accept the
    /// prefixes strong-session- (process order) and strong- (real-time order). The set and bank
    /// workloads do not accept this option.
    #[arg(long, value_name = "MODEL")]
    consistency: Option<String>,
    /// Format of the history file. By default it is detected from the file extension or, failing
    /// that, from the first bytes.
    #[arg(long, value_parser = ["edn", "json"])]
    format: Option<String>,
    /// Number of threads, from 1 to 256. Defaults to the number of CPU cores.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
    /// Maximum number of anomalies of each kind to explain. All anomalies are counted.
    #[arg(long, default_value_t = 4)]
    examples: usize,
    /// Write the dependency cycles to this file in Graphviz DOT format.
    #[arg(long, value_name = "FILE")]
    dot: Option<PathBuf>,
    /// Write the dependency cycles to this file as an SVG image.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Write an HTML report with the verdict, the cycles and a timeline to this file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Expected sum of all balances in the bank workload. Defaults to the sum in the first read.
    #[arg(long)]
    total: Option<i64>,
    /// Accept negative balances in the bank workload.
    #[arg(long)]
    allow_negative: bool,
    /// History file in EDN or JSON Lines format, or `-` for standard input.
    file: PathBuf,
}

/// Checks the history file, prints the verdict to stdout and prints timings to stderr. Returns
/// whether the history is valid.
///
/// # Errors
/// Returns a one-line message if the options conflict, the history cannot be read or checked, or an
/// output file cannot be written.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    let expected_model = required_model(arguments)?;
    let clock = Stopwatch::start();
    let (history, bytes) = read(arguments)?;
    let reading = clock.stop();
    let clock = Stopwatch::start();
    let verdict = check(arguments, &history)?;
    let checking = clock.stop();
    write_reports(arguments, &history, &verdict)?;
    let is_valid = match expected_model {
        Some(model) => verdict.satisfies(model),
        None => verdict.is_clean(),
    };
    print(&verdict, expected_model, is_valid)?;
    let megabytes = bytes as f64 / 1e6;
    let Statistics { operations, keys, edges, components } = verdict.statistics;
    eprintln!(
        "{}; read {megabytes:.1} MB in {} ({} MB/s); checked {operations} operations in {} \
         ({} k/s), {keys} keys, {edges} edges, {components} components; peak memory {} MB",
        cpu_description(),
        reading.seconds(),
        reading.rate(megabytes),
        checking.seconds(),
        checking.rate(operations as f64 / 1e3),
        peak_memory_bytes() / 1_000_000,
    );
    Ok(is_valid)
}

/// The wall-clock time and process CPU time at which a phase of the check started.
struct Stopwatch {
    wall: Instant,
    cpu_s: f64,
}

/// The duration of a phase, in seconds of wall-clock time and of CPU time. CPU time is the more
/// reliable measure on a busy machine.
struct Elapsed {
    wall_s: f64,
    cpu_s: f64,
}

impl Stopwatch {
    fn start() -> Stopwatch {
        Stopwatch { wall: Instant::now(), cpu_s: processor_s() }
    }

    fn stop(&self) -> Elapsed {
        Elapsed { wall_s: self.wall.elapsed().as_secs_f64(), cpu_s: processor_s() - self.cpu_s }
    }
}

impl Elapsed {
    fn seconds(&self) -> String {
        format!("{:.2} s, {:.2} s CPU", self.wall_s, self.cpu_s)
    }

    /// Formats `amount` per second of wall-clock time and per second of CPU time.
    fn rate(&self, amount: f64) -> String {
        const SHORTEST_S: f64 = 0.01;
        let rate = |seconds: f64| amount / seconds.max(SHORTEST_S);
        format!("{:.0} wall, {:.0} CPU", rate(self.wall_s), rate(self.cpu_s))
    }
}

/// Returns the CPU time used by all threads of this process, in seconds, or 0 if `/proc` is
/// unavailable.
fn processor_s() -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let text = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The parenthesized command name may contain spaces, so parsing starts after it. It is followed
    // by the state, ten numeric fields, and then the user and system times (see proc(5)).
    let fields = text.rsplit(") ").next().unwrap_or_default().split(' ').skip(11);
    let ticks: f64 = fields.take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    ticks / TICKS_PER_SECOND
}

/// Returns the peak resident set size of this process in bytes, or 0 if `/proc` is unavailable.
fn peak_memory_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Returns the consistency model to check against, or `None` for a workload that checks an
/// invariant instead. Fails if `--consistency` is unknown or does not apply to the workload.
fn required_model(arguments: &Arguments) -> Result<Option<Model>, String> {
    let applies = |model: Model| match arguments.model {
        Workload::Register => model == Model::Linearizable,
        Workload::ListAppend => model != Model::Linearizable,
        _ => false,
    };
    match (&arguments.consistency, arguments.model) {
        (Some(name), _) => {
            let known = Model::TRANSACTIONAL.map(|model| model.name()).join(", ");
            let model = Model::from_name(name).ok_or_else(|| {
                format!("unknown consistency model {name}; expected one of {known}, linearizable")
            })?;
            match applies(model) {
                true => Ok(Some(model)),
                false => Err(format!("consistency model {name} does not apply to this workload")),
            }
        }
        (None, Workload::Register) => Ok(Some(Model::Linearizable)),
        (None, Workload::ListAppend) => Ok(Some(Model::StrictSerializable)),
        (None, _) => Ok(None),
    }
}

/// A reader that counts the bytes read through it.
struct CountingReader<R> {
    source: R,
    bytes: u64,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.bytes += count as u64;
        Ok(count)
    }
}

/// Reads the history file. Returns the history and the size of the input in bytes.
fn read(arguments: &Arguments) -> Result<(History, u64), String> {
    let path = arguments.file.as_path();
    let name = path.display();
    let mut source: Box<dyn Read + Send> = if path == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(File::open(path).map_err(|error| format!("cannot open {name}: {error}"))?)
    };
    let mut head = Vec::new();
    const HEAD_BYTES: u64 = 4096;
    let taken = source.by_ref().take(HEAD_BYTES).read_to_end(&mut head);
    taken.map_err(|error| format!("cannot read {name}: {error}"))?;
    let format = match arguments.format.as_deref() {
        Some("edn") => Format::Edn,
        Some(_) => Format::JsonLines,
        None => guess_format(&path.to_string_lossy(), &head),
    };
    let mut counted = CountingReader { source: head.as_slice().chain(source), bytes: 0 };
    let history = match threads(arguments) {
        1 => read_history(&mut counted, format),
        _ => read_history_on_two_threads(&mut counted, format),
    };
    Ok((history.map_err(|error| format!("{name}: {error}"))?, counted.bytes))
}

/// Returns the value of `--threads`, or the number of CPU cores if it is not set.
fn threads(arguments: &Arguments) -> usize {
    arguments.threads.map_or_else(cores, usize::from)
}

/// Returns the number of CPU cores available to this process, at least 1.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn check(arguments: &Arguments, history: &History) -> Result<Verdict, String> {
    let options = CheckOptions { threads: threads(arguments), examples_max: arguments.examples };
    let bank = BankOptions { total: arguments.total, allow_negative: arguments.allow_negative };
    match arguments.model {
        Workload::ListAppend => check_list_append(history, &options),
        Workload::Register => check_register(history, &options),
        Workload::Set => check_set(history, &options),
        Workload::Bank => check_bank(history, &bank, &options),
    }
    .map_err(|error| format!("{}: {error}", arguments.file.display()))
}

fn write_reports(
    arguments: &Arguments,
    history: &History,
    verdict: &Verdict,
) -> Result<(), String> {
    let write = |path: &Option<PathBuf>, render: &dyn Fn() -> String| match path {
        None => Ok(()),
        Some(path) => std::fs::write(path, render())
            .map_err(|error| format!("cannot write {}: {error}", path.display())),
    };
    write(&arguments.dot, &|| render::dot(history, verdict))?;
    write(&arguments.svg, &|| render::svg(history, verdict))?;
    let title = arguments.file.display().to_string();
    write(&arguments.html, &|| render::html(history, verdict, &title))
}

/// Prints the verdict to stdout, followed by a `valid` or `invalid` line according to `is_valid`.
/// An `invalid` line lists the anomalies that `expected_model` forbids, or all anomalies if it is
/// `None`. Fails on a write error other than a broken pipe.
pub fn print(
    verdict: &Verdict,
    expected_model: Option<Model>,
    is_valid: bool,
) -> Result<(), String> {
    let mut text = verdict.to_string();
    let suffix =
        expected_model.map_or_else(String::new, |model| format!(" under {}", model.name()));
    if is_valid {
        text += &format!("valid{suffix}\n");
    } else {
        let forbidden = verdict
            .counts
            .iter()
            .map(|(kind, _)| *kind)
            .filter(|kind| expected_model.is_none_or(|model| model.forbids(*kind)));
        let names: Vec<&str> = forbidden.map(|kind| kind.name()).collect();
        text += &format!("invalid{suffix}: {}\n", names.join(", "));
    }
    match std::io::stdout().write_all(text.as_bytes()) {
        // A broken pipe is not an error, because a reader such as `head` may exit early.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Returns the core count and CPU model for the timing report.
fn cpu_description() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = text.lines().find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    format!("{} × {}", cores(), model.unwrap_or("unknown CPU"))
}
