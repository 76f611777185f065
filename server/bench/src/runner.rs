//! The run step: terminals that perform operations in a closed loop, on one or more threads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_client::{Client, Config, Error, TransactionOptions};
use fastrand::Rng;
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Runtime;

use crate::arguments::CommonArguments;
use crate::progress;
use crate::report::{ClusterCounters, Measurements, RunReport};
use crate::workload::{Terminal, Workload};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// The number of conflicts after which one transaction ends the run. It is high because an
/// overloaded row should show in the report instead.
const RETRIES_MAX: u32 = 10_000;

pub fn new_runtime() -> Result<Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// A connection that is not part of the load, for reading settings and counters.
#[derive(Clone, Copy)]
pub struct Observer<'a> {
    pub runtime: &'a Runtime,
    pub client: &'a Client,
}

/// The counters of `basalt_stat_routing` by instance.
type CounterSnapshot = BTreeMap<String, [i64; 5]>;

impl Observer<'_> {
    fn default_isolation(self) -> Result<String> {
        let query = self.client.query_one("SHOW default_transaction_isolation", &[]);
        Ok(self.runtime.block_on(query)?.try_get(0)?)
    }

    /// Returns the cluster's counters, or `None` if the server has none or cannot be reached.
    fn counters(self) -> Option<CounterSnapshot> {
        let sql = "SELECT instance_name, local_statements, forwarded_statements, \
                   distributed_statements, request_messages, request_bytes FROM basalt_stat_routing";
        let query = self.client.is_basalt().then(|| self.client.query(sql, &[]))?;
        let rows = self.runtime.block_on(query).ok()?;
        Some(rows.iter().map(|row| (row.get(0), std::array::from_fn(|k| row.get(k + 1)))).collect())
    }
}

/// Returns the growth of the counters, or `None` if an instance has stopped or visibly restarted.
fn growth(before: &CounterSnapshot, after: &CounterSnapshot) -> Option<ClusterCounters> {
    let mut sums = [0; 5];
    for (name, new) in after {
        let old = before.get(name).unwrap_or(&[0; 5]);
        for (k, sum) in sums.iter_mut().enumerate() {
            *sum += Some(new[k] - old[k]).filter(|growth| *growth >= 0)?;
        }
    }
    before.keys().all(|name| after.contains_key(name)).then_some(ClusterCounters {
        local_statements: sums[0],
        forwarded_statements: sums[1],
        distributed_statements: sums[2],
        request_messages: sums[3],
        request_bytes: sums[4],
    })
}

/// The extent of a phase.
#[derive(Clone, Copy)]
enum Limit {
    Time(Duration),
    Operations(u64),
}

/// The warm-up or the measurement, as shared by all threads.
struct Phase {
    limit: Limit,
    began: Instant,
    started_operations: AtomicU64,
    has_failed: AtomicBool,
}

impl Phase {
    /// Claims the right to start an operation at `now`. Returns `false` if the phase is over.
    fn try_start(&self, now: Instant) -> bool {
        let earlier = self.started_operations.fetch_add(1, Relaxed);
        !self.has_failed.load(Relaxed)
            && match self.limit {
                Limit::Time(duration) => now - self.began < duration,
                Limit::Operations(count) => earlier < count,
            }
    }

    /// Shows a progress bar until `is_done` returns true.
    fn show_progress(&self, label: &'static str, is_done: impl Fn() -> bool) {
        let bar = progress::bar(label, 1_000);
        while !is_done() {
            std::thread::sleep(PROGRESS_INTERVAL);
            let operations = self.started_operations.load(Relaxed) as f64;
            let seconds = self.began.elapsed().as_secs_f64();
            let fraction = match self.limit {
                Limit::Time(duration) => seconds / duration.as_secs_f64(),
                Limit::Operations(count) => operations / count as f64,
            };
            bar.set_position((fraction.min(1.0) * 1_000.0) as u64);
            bar.set_message(format!("{:.0} operations per second", operations / seconds));
        }
    }
}

/// The state of one thread, which it keeps from the warm-up to the measurement.
struct Worker {
    client: Client,
    /// The indexes of the thread's terminals.
    terminals: Vec<i32>,
    terminal_count: i32,
    options: TransactionOptions,
    rng: Rng,
    runtime: Runtime,
}

/// The measurements of a phase for each kind of operation, and its duration.
struct PhaseResult {
    measurements: Vec<Measurements>,
    elapsed: Duration,
}

impl Worker {
    fn run<W: Workload>(&mut self, workload: &W, phase: &Phase) -> Result<PhaseResult> {
        let measurements = RefCell::new(vec![Measurements::new(); W::OPERATIONS.len()]);
        let start = |index: &i32| {
            let (client, count, options) = (self.client.clone(), self.terminal_count, self.options);
            let terminal =
                Terminal { client, index: *index, count, options, retries: Cell::new(0) };
            run_terminal(workload, terminal, self.rng.fork(), phase, &measurements)
        };
        let terminals: FuturesUnordered<_> = self.terminals.iter().map(start).collect();
        let result = self.runtime.block_on(terminals.try_collect::<()>());
        phase.has_failed.fetch_or(result.is_err(), Relaxed);
        result.map(|()| PhaseResult {
            measurements: measurements.take(),
            elapsed: phase.began.elapsed(),
        })
    }
}

async fn run_terminal<W: Workload>(
    workload: &W,
    terminal: Terminal,
    mut rng: Rng,
    phase: &Phase,
    measurements: &RefCell<Vec<Measurements>>,
) -> Result<()> {
    let mut began = Instant::now();
    while phase.try_start(began) {
        let kind = workload.choose(&mut rng);
        let result = workload.perform(kind, &terminal, &mut rng).await;
        let ended = Instant::now();
        let measurements = &mut measurements.borrow_mut()[kind];
        measurements.retries += u64::from(terminal.retries.take());
        match result {
            Ok(()) => measurements.record(ended - began),
            Err(Error::OutcomeUnknown(_)) => measurements.unknown_outcomes += 1,
            Err(error) => return Err(error).context(format!("{} failed", W::OPERATIONS[kind])),
        }
        began = ended;
    }
    Ok(())
}

fn run_phase<W: Workload>(
    workload: &W,
    workers: &mut [Worker],
    label: &'static str,
    limit: Limit,
) -> Result<PhaseResult> {
    let (started_operations, has_failed) = Default::default();
    let phase = &Phase { limit, began: Instant::now(), started_operations, has_failed };
    let measurements = vec![Measurements::new(); W::OPERATIONS.len()];
    let mut all = PhaseResult { measurements, elapsed: Duration::ZERO };
    std::thread::scope(|scope| {
        let threads =
            workers.iter_mut().map(|worker| scope.spawn(move || worker.run(workload, phase)));
        let threads: Vec<_> = threads.collect();
        phase.show_progress(label, || threads.iter().all(|thread| thread.is_finished()));
        for thread in threads {
            let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            all.elapsed = all.elapsed.max(result.elapsed);
            all.measurements
                .iter_mut()
                .zip(&result.measurements)
                .for_each(|(all, one)| all.merge(one));
        }
        Ok(all)
    })
}

fn connect_workers(common: &CommonArguments, config: &Config, seed: u64) -> Result<Vec<Worker>> {
    let (count, threads) = (i32::from(common.clients), common.threads.min(common.clients));
    let options = TransactionOptions::default();
    let options =
        common.isolation.map_or(options, |isolation| options.isolation(isolation.level()));
    // The complement keeps the operations independent of the loaded data.
    let mut rng = Rng::with_seed(!seed);
    let connect = |thread: u16| {
        let terminals: Vec<i32> = (thread.into()..count).step_by(threads.into()).collect();
        let config = (config.clone().pool_size(terminals.len()).max_retries(RETRIES_MAX))
            .routing(!common.no_routing)
            .read_preference(common.read_preference.preference());
        let runtime = new_runtime()?;
        let client = runtime.block_on(Client::connect(config)).context("cannot connect")?;
        Ok(Worker { client, terminals, terminal_count: count, options, rng: rng.fork(), runtime })
    };
    (0..threads).map(connect).collect()
}

/// Warms up and measures `workload`.
pub fn run<W: Workload>(
    workload: &W,
    common: &CommonArguments,
    config: &Config,
    seed: u64,
    observer: Observer<'_>,
) -> Result<RunReport> {
    let isolation = match common.isolation {
        Some(isolation) => isolation.name().to_owned(),
        None => observer.default_isolation()?,
    };
    let mut workers = connect_workers(common, config, seed)?;
    if !common.warmup.is_zero() {
        run_phase(workload, &mut workers, "warming up", Limit::Time(common.warmup))?;
    }
    let before = observer.counters();
    let limit = common.operations.map_or(Limit::Time(common.duration), Limit::Operations);
    let PhaseResult { measurements, elapsed } =
        run_phase(workload, &mut workers, "running", limit)?;
    let cluster = before.and_then(|before| growth(&before, &observer.counters()?));
    let mut total = Measurements::new();
    measurements.iter().for_each(|one| total.merge(one));
    let occurred = W::OPERATIONS.iter().zip(&measurements).filter(|(_, one)| !one.is_empty());
    Ok(RunReport {
        clients: common.clients,
        routing: observer.client.is_basalt() && !common.no_routing,
        isolation,
        seconds: elapsed.as_secs_f64(),
        operations: occurred.map(|(name, one)| one.report(name, elapsed)).collect(),
        total: total.report("total", elapsed),
        cluster,
    })
}
