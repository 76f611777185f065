//! The `explore` command, which reports on the exploration of scenario files.

use std::collections::BTreeSet;
use std::io::Write;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use basalt_core::runtime::probe::Canary;

use super::{Bounds, Coverage, Run, Selection, explore};
use crate::plan::Plan;
use crate::plan::scenario::Scenario;

const FOR_DEVELOPERS: &str = "Options for testing Basalt itself";

#[derive(clap::Args, Debug)]
pub struct Options {
    /// Scenario files, or directories with files named *.scenario.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Maximum number of times that a run interrupts a session between two statements.
    #[arg(long, default_value_t = 2)]
    switches: u32,
    /// Maximum number of faults, or interruptions within a statement, in one run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=2))]
    faults: u32,
    /// Occurrences of each kind of message or disk operation at which faults are tried.
    #[arg(long, value_enum, default_value_t = Selection::Every)]
    points: Selection,
    /// Number of processes. The default is one per CPU.
    #[arg(long)]
    jobs: Option<usize>,
    /// Seed for the jitter of latencies and timers.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Print every run.
    #[arg(long, short)]
    verbose: bool,
    /// Continue after a failure, and print each different one.
    #[arg(long)]
    keep_going: bool,
    /// Try faults only at points whose names start with one of these, separated by commas.
    #[arg(long, value_delimiter = ',', help_heading = FOR_DEVELOPERS)]
    at: Vec<String>,
    /// Fail unless every kind of request meets every deviation, or is listed in this file. With
    /// --faults 0, it only has to be sent.
    #[arg(long, value_name = "FILE", help_heading = FOR_DEVELOPERS)]
    coverage: Option<PathBuf>,
    /// Write the plan of each printed failure to this directory, for `basalt-sim run --plan`.
    #[arg(long, value_name = "DIR", help_heading = FOR_DEVELOPERS)]
    plans: Option<PathBuf>,
    /// Enable the canary (planted bug) with this name. May be repeated.
    #[arg(long, value_parser = canary, help_heading = FOR_DEVELOPERS)]
    canary: Vec<String>,
}

fn canary(name: &str) -> Result<String, &'static str> {
    Canary::by_name(name).map(|_| name.to_owned()).ok_or("see basalt-sim list")
}

/// Prints a line to standard output, ignoring errors such as a closed pipe.
fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn in_file<E: std::fmt::Display>(path: &Path) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Explores the scenarios, and returns the exit status. See [`explore`] for the use of threads.
pub fn run(options: &Options) -> Result<u8, String> {
    let cpus = || std::thread::available_parallelism().map_or(1, usize::from);
    let bounds = Bounds {
        switches: options.switches,
        deviations: options.faults,
        points: options.points,
        prefixes: options.at.clone(),
        jobs: options.jobs.unwrap_or_else(cpus),
    };
    let (mut coverage, mut status) = (Coverage::default(), 0);
    for (path, scenario) in read_scenarios(&options.files)? {
        let plan = Plan { canaries: options.canary.clone(), ..scenario.plan(options.seed) };
        let mut report = Report {
            options,
            path: &path,
            runs: 0,
            failures: 0,
            status: 0,
            shown: BTreeSet::new(),
        };
        explore(plan, &bounds, &mut coverage, &mut |plan, run| report.add(plan, run))
            .map_err(in_file(&path))?;
        let Report { runs, failures, .. } = report;
        match failures {
            0 => print(&format!("{}: passed, runs: {runs}", path.display())),
            _ if options.keep_going => {
                print(&format!("{}: failed in {failures} of {runs} runs", path.display()));
            }
            _ => return Ok(report.status),
        }
        status = status.max(report.status);
    }
    if let Some(path) = &options.coverage {
        let exemptions = std::fs::read_to_string(path).map_err(in_file(path))?;
        let gaps = coverage.gaps(&exemptions, options.faults > 0);
        print(&[&gaps[..], &[coverage.summary()]].concat().join("\n"));
        status = status.max((!gaps.is_empty()).into());
    }
    Ok(status)
}

/// Parses all files first, so that a mistake in the last one is reported at once.
fn read_scenarios(paths: &[PathBuf]) -> Result<Vec<(PathBuf, Scenario)>, String> {
    let mut scenarios = Vec::new();
    for path in paths {
        let mut files = vec![path.clone()];
        if path.is_dir() {
            let entries = std::fs::read_dir(path).map_err(in_file(path))?;
            files = entries.flatten().map(|entry| entry.path()).collect();
            files.retain(|file| file.extension().is_some_and(|extension| extension == "scenario"));
            files.sort();
        }
        if files.is_empty() {
            return Err(in_file(path)("the directory has no file named *.scenario"));
        }
        for file in files {
            let text = std::fs::read_to_string(&file).map_err(in_file(&file))?;
            let scenario = Scenario::parse(&text).map_err(in_file(&file))?;
            if scenario.sessions.is_empty() {
                return Err(in_file(&file)("the scenario has no [session NAME]"));
            }
            scenarios.push((file, scenario));
        }
    }
    Ok(scenarios)
}

/// The output for one scenario.
struct Report<'a> {
    options: &'a Options,
    path: &'a Path,
    runs: u32,
    failures: u32,
    status: u8,
    /// The marks that have been printed, and the failures without their digits.
    shown: BTreeSet<String>,
}

impl Report<'_> {
    fn add(&mut self, plan: &Plan, run: &Run) -> ControlFlow<()> {
        self.runs += 1;
        let steps: String = run.transcript.iter().map(|line| format!("\n  {line}")).collect();
        let heading = format!("{}: run {}", self.path.display(), self.runs);
        let Some((status, message)) = &run.failure else {
            if self.options.verbose {
                print(&format!("{heading} passed:{steps}"));
                self.print_news(run);
            }
            return ControlFlow::Continue(());
        };
        (self.failures, self.status) = (self.failures + 1, self.status.max(*status));
        let letters = message.chars().filter(|character| !character.is_ascii_digit());
        if self.shown.insert(letters.take(120).collect()) || self.options.verbose {
            print(&format!("{heading} failed:{steps}\n{message}"));
            self.write_plan(plan);
        }
        if self.options.keep_going { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Prints the kinds of point and the coverage marks that `run` is the first to reach.
    fn print_news(&mut self, run: &Run) {
        let points = run.points.iter().map(|point| &point.name).collect::<Vec<_>>();
        for (label, names) in [("points", points), ("marks", run.marks.iter().collect())] {
            let new = names.into_iter().filter(|name| self.shown.insert(String::clone(name)));
            let new: Vec<&str> = new.map(String::as_str).collect();
            if !new.is_empty() {
                print(&format!("  new {label}: {}", new.join("; ")));
            }
        }
    }

    fn write_plan(&self, plan: &Plan) {
        let Some(dir) = &self.options.plans else { return };
        let name = self.path.file_stem().unwrap_or_default().display();
        let file = dir.join(format!("{name}-{}.json", self.runs));
        match std::fs::create_dir_all(dir).and_then(|()| std::fs::write(&file, plan.to_json())) {
            Ok(()) => print(&format!("replay: basalt-sim run --plan {}", file.display())),
            Err(error) => print(&format!("could not write {}: {error}", file.display())),
        }
    }
}
