//! Runs many seeds in parallel. Each simulation runs entirely on one worker thread.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::Builder;
use std::time::{Duration, Instant};

use basalt_core::base::limits::STACK_BYTES;

use crate::check::{Check, Failure, INVENTED, OFFERS, SuccessRates, Waiver};
use crate::determinism::{ChildCommand, compare};
use crate::faults::{FaultCounts, FaultKind};
use crate::feature::Features;
use crate::plan::Plan;
use crate::run::{MARKS, Verdict, run};

/// The real time after which a seed is considered to hang, in seconds.
const SEED_SECONDS_MAX: u32 = 1_800;

/// The result of one run in a sweep, without its history.
#[derive(Clone, Debug)]
pub struct RunResult {
    pub seed: u64,
    pub features: Features,
    pub trace_hash: u64,
    pub failure: Option<Failure>,
    pub acknowledged: u64,
}

/// The aggregated results of a sweep.
#[derive(Debug, Default)]
pub struct SweepSummary {
    pub runs: Vec<RunResult>,
    pub simulated_ns: u128,
    pub events: u64,
    pub acknowledged: u64,
    /// The number of runs that were rerun for the determinism check.
    pub repeated: u64,
    pub wall_s: f64,
    /// The outage of each run that measures the loss of a site.
    pub outages_ns: Vec<u64>,
    pub marks: BTreeMap<&'static str, u64>,
    /// The number of runs that reached each coverage mark.
    pub runs_per_mark: BTreeMap<&'static str, u64>,
    /// The number of faults of each kind in the plans. `coverage` counts how often they took
    /// effect.
    pub planned: FaultCounts,
    pub coverage: FaultCounts,
    pub success_rates: SuccessRates,
}

impl SweepSummary {
    pub fn failures(&self) -> impl Iterator<Item = &RunResult> {
        self.runs.iter().filter(|done| done.failure.is_some())
    }

    /// Returns the fault kinds that were planned but never took effect.
    pub fn ineffective_faults(&self) -> Vec<FaultKind> {
        let is_idle =
            |kind: &FaultKind| self.planned.count(*kind) > 0 && self.coverage.count(*kind) == 0;
        FaultKind::ALL.iter().copied().filter(is_idle).collect()
    }

    /// Returns a line for each coverage gap: marks that were reached fewer than `hits_min` times,
    /// faults that never took effect, overused waivers, and workloads that complete too little.
    pub fn coverage_gaps(&self, hits_min: u64) -> Vec<String> {
        let rare = MARKS.iter().filter_map(|mark| match self.marks.get(mark) {
            None => Some(format!("never reached: {mark}")),
            Some(hits) if *hits < hits_min => Some(format!("reached only {hits} times: {mark}")),
            Some(_) => None,
        });
        let idle = self.ineffective_faults().into_iter();
        let idle = idle.map(|kind| format!("fault never took effect: {}", kind.name()));
        let overused = Waiver::ALL.into_iter().filter_map(|waiver| {
            let (runs, percent_max) = (self.runs_using(waiver), waiver.runs_percent_max());
            let is_overused = runs * 100 > percent_max * self.runs.len() as u64;
            is_overused
                .then(|| format!("used in over {percent_max}% of the seeds: {}", waiver.mark()))
        });
        rare.chain(idle).chain(overused).chain(self.success_rates.shortfalls()).collect()
    }

    /// Returns a line for each waiver, with the number of times that it was used and the number of
    /// runs that used it.
    pub fn waiver_lines(&self) -> Vec<String> {
        let line = |waiver: Waiver| {
            let uses = self.marks.get(waiver.mark()).copied().unwrap_or(0);
            format!("{:<56} {uses:>7} times, in {} seeds", waiver.mark(), self.runs_using(waiver))
        };
        Waiver::ALL.into_iter().map(line).collect()
    }

    /// Returns a line for each invented error, with the share of the requests for which the checks
    /// would have accepted it.
    pub fn excuse_lines(&self) -> Vec<String> {
        let count = |mark: &str| self.marks.get(mark).copied().unwrap_or(0) as f64;
        let line = |(error, marks): (&str, [&str; 2])| {
            let [calm, faulty] =
                [0, 1].map(|at| 100.0 * count(marks[at]) / count(OFFERS[at]).max(1.0));
            format!(
                "excused: {faulty:>5.1}% with faults, {calm:>5.1}% without: an invented {error}"
            )
        };
        INVENTED.into_iter().map(line).collect()
    }

    fn runs_using(&self, waiver: Waiver) -> u64 {
        self.runs_per_mark.get(waiver.mark()).copied().unwrap_or(0)
    }

    /// Returns a line of bucket migration statistics, or `None` if there were no migrations.
    pub fn migrations_line(&self) -> Option<String> {
        const MOVED: &str = "buckets: migrated to another replica set";
        let (moves, runs) = (self.marks.get(MOVED)?, self.runs_per_mark.get(MOVED)?);
        let average = *moves as f64 / *runs as f64;
        Some(format!("bucket migrations {moves}, in {runs} seeds: {average:.1} each"))
    }

    /// Returns a line about the runs that lose a site, or `None` if there were none.
    pub fn outages_line(&self) -> Option<String> {
        let mut outages = self.outages_ns.clone();
        outages.sort_unstable();
        let last = outages.len().checked_sub(1)?;
        let [median, p99, max] =
            [50, 99, 100].map(|p| outages[(last * p).div_ceil(100)] / 1_000_000);
        let is_loss =
            |run: &&RunResult| run.failure.as_ref().is_some_and(|f| f.check == Check::Acks);
        Some(format!(
            "site outages {}: median {median} ms, p99 {p99} ms, max {max} ms; \
             seeds that lost an acknowledged write: {}",
            outages.len(),
            self.runs.iter().filter(is_loss).count(),
        ))
    }

    /// Returns a line with the number of acknowledged operations and the simulation speed.
    pub fn rates_line(&self) -> String {
        format!(
            "operations acknowledged {}, per second: {:.0} simulated s, {:.0} events",
            self.acknowledged,
            self.simulated_s() / self.wall_s,
            self.events as f64 / self.wall_s,
        )
    }

    /// Returns the final line of a sweep's output. Its format is fixed, because scripts parse it.
    pub fn last_line(&self) -> String {
        format!(
            "seeds {}, failures {}, simulated {:.2} h, wall {:.1} s, events {}, determinism checked {}",
            self.runs.len(),
            self.failures().count(),
            self.simulated_s() / 3600.0,
            self.wall_s,
            self.events,
            self.repeated,
        )
    }

    fn simulated_s(&self) -> f64 {
        self.simulated_ns as f64 / 1e9
    }

    /// Returns the exit status of the most severe failure, or 0. A crash outranks a safety
    /// violation, which outranks a liveness failure.
    pub fn exit_status(&self) -> u8 {
        let statuses = self.failures().filter_map(|done| done.failure.as_ref());
        let status = |failure: &Failure| failure.check.exit_status();
        statuses.map(status).max_by_key(|status| [0, 2, 1, 3][usize::from(*status)]).unwrap_or(0)
    }
}

/// Runs the plan for each of `seeds` on `jobs` threads, and calls `on_result` as each
/// run ends.
///
/// If `child_command` is given, every failing seed and every tenth seed is rerun in another process
/// to check determinism.
pub fn sweep(
    seeds: std::ops::Range<u64>,
    make: &(dyn Fn(u64) -> Plan + Sync),
    jobs: usize,
    child_command: Option<ChildCommand<'_>>,
    on_result: &(dyn Fn(&Plan, &Verdict) + Sync),
) -> SweepSummary {
    let started = Instant::now();
    let summary: Mutex<SweepSummary> = Mutex::default();
    let mut runs = map_in_parallel(seeds, jobs, |seed| {
        let _watchdog = start_watchdog(seed);
        let plan = make(seed);
        let (verdict, repeated) = run_and_compare(&plan, child_command);
        on_result(&plan, &verdict);
        add(&mut summary.lock().expect("no worker panics"), &plan, &verdict, repeated);
        let Verdict { trace_hash, failure, acknowledged, .. } = verdict;
        RunResult { seed, features: plan.features, trace_hash, failure, acknowledged }
    });
    runs.sort_by_key(|run| run.seed);
    let summary = summary.into_inner().expect("no worker panics");
    SweepSummary { runs, wall_s: started.elapsed().as_secs_f64(), ..summary }
}

/// Ends the process unless the result is dropped in time. A loop within one turn stops simulated
/// time, so no check can report it.
fn start_watchdog(seed: u64) -> Sender<()> {
    let (guard, dropped) = channel::<()>();
    std::thread::spawn(move || {
        // Count single seconds, so that the suspension of the process is not taken for a hang.
        let is_running =
            || dropped.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout);
        if (0..SEED_SECONDS_MAX).all(|_| is_running()) {
            eprintln!("seed {seed}: check liveness failed: no verdict in {SEED_SECONDS_MAX} s");
            std::process::exit(Check::Liveness.exit_status().into());
        }
    });
    guard
}

/// Applies `work` to `items` on `jobs` threads, and returns the results in any order.
pub fn map_in_parallel<T, R: Send>(
    items: impl Iterator<Item = T> + Send,
    jobs: usize,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let queue = Mutex::new(items);
    let next = || queue.lock().expect("no worker panics").next();
    let drain = || std::iter::from_fn(next).map(&work).collect::<Vec<R>>();
    std::thread::scope(|scope| {
        let spawn = |_| Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, drain);
        let workers: Result<Vec<_>, _> = (0..jobs.max(1)).map(spawn).collect();
        let workers = workers.expect("a worker thread can be spawned").into_iter();
        workers.flat_map(|worker| worker.join().expect("no worker panics")).collect()
    })
}

/// Runs a plan, and returns its verdict and whether it was rerun for the determinism check. The
/// rerun uses a fresh process, which exposes state leaked by earlier simulations on this thread.
fn run_and_compare(plan: &Plan, child_command: Option<ChildCommand<'_>>) -> (Verdict, bool) {
    let mut verdict = run(plan);
    let wanted = verdict.failure.is_some() || plan.seed.is_multiple_of(10);
    let Some(child_command) = child_command.filter(|_| wanted) else { return (verdict, false) };
    if let Err(message) = compare(plan, &verdict, child_command) {
        verdict.event_log.push(format!("FAILED determinism: {message}"));
        verdict.failure = Some(Failure::new(Check::Determinism, message));
    }
    (verdict, true)
}

fn add(summary: &mut SweepSummary, plan: &Plan, verdict: &Verdict, repeated: bool) {
    plan.faults.iter().for_each(|fault| summary.planned.record(fault.kind));
    summary.coverage.add(&verdict.coverage);
    summary.simulated_ns += u128::from(verdict.simulated_ns);
    summary.success_rates.add(&verdict.success_rates);
    summary.events += verdict.events;
    summary.outages_ns.extend(verdict.outage_ns);
    summary.acknowledged += verdict.acknowledged;
    summary.repeated += u64::from(repeated);
    for (mark, count) in &verdict.marks {
        *summary.marks.entry(mark).or_default() += count;
        *summary.runs_per_mark.entry(mark).or_default() += 1;
    }
}
