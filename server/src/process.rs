//! Starts, monitors and stops the instance threads of a server process.

use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, LazyLock, Once, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use basalt_core::runtime::{Mono, PeerAddr, StopReason, probe, stopwatch};
use basalt_core::session::audit::AuditLog;
use basalt_core::{Config, Instance};
use basalt_net::disk::DataDir;
use basalt_net::{
    BoundAddresses, FlightRecorder, InstanceThread, Neighbors, ProcessMemory, RecordingFile,
    StartError, ThreadConfig, Tls,
};
use basalt_plugin_host::ServerLoader;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc as channel, watch};

use crate::allocator;
use crate::audit::AuditFile;
use crate::instance_options::{InstanceOptions, record_expulsion};

/// Maximum time for the instances to transfer leadership and shut down, after their drain timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

static PREPARATION: Once = Once::new();
static MEMORY: LazyLock<Arc<ProcessMemory>> =
    LazyLock::new(|| ProcessMemory::new(allocator::measure));

/// The reason that an instance stopped, or the error that prevented it from starting.
pub type Outcome = Result<StopReason, StartError>;

/// The running threads of instances that exchange messages in memory.
pub struct Process {
    threads: Vec<InstanceThread>,
    running: usize,
    /// The time in which the instances must stop after a shutdown request.
    stop_timeout: Duration,
    outcomes: channel::UnboundedReceiver<Outcome>,
    /// The addresses that each instance listens on, in start order.
    pub bound: Vec<BoundAddresses>,
}

impl Process {
    /// Starts one thread for each instance in `all` after locking its data directory, and returns
    /// once all instances are listening. `tls` is their reloadable TLS configuration, or `None` to
    /// disable TLS, and `audit` is the audit log that they share, if any.
    pub fn start(
        all: Vec<InstanceOptions>,
        tls: Option<&watch::Receiver<Tls>>,
        audit: Option<&AuditFile>,
    ) -> Result<Process> {
        PREPARATION.call_once(prepare_process);
        let addresses: Vec<_> =
            all.iter().map(|options| PeerAddr::new(options.address.to_string())).collect();
        let drain_timeout = all.iter().map(|options| options.instance.times.drain_timeout).max();
        let stop_timeout = drain_timeout.unwrap_or_default() + STOP_TIMEOUT;
        let (sender, mut outcomes) = channel::unbounded_channel();
        let mut starting = Vec::new();
        for (mut options, neighbors) in all.into_iter().zip(Neighbors::connect(&addresses)) {
            let data_dir =
                DataDir::lock(&options.data_dir)?.with_wal_in(options.wal_dir.as_deref())?;
            allocator::raise_limit(options.instance.limits.memory);
            options.reactor.memory = Some(MEMORY.clone());
            let worker = crate::backup::start_worker(format!("backup-{}", options.number));
            options.reactor.backup_worker = Some(worker.map_err(StartError::Thread)?);
            let name = format!("basalt-{}", options.number);
            let recording = options.record.map(|directory| new_recording(&directory, &name));
            let recording = recording.transpose()?;
            let (send_bound, bound) = mpsc::channel();
            let (core, reactor, tls) = (options.core, options.reactor, tls.cloned());
            let config = ThreadConfig { name, core, data_dir, reactor, tls };
            let (audit, directory) = (audit.cloned(), options.data_dir.clone());
            let make = move |bound: &BoundAddresses, seed| {
                let _ = send_bound.send(bound.clone());
                let plugins = ServerLoader::new(options.share_dir, &options.data_dir);
                let mut config = with_bound_ports(options.instance, bound);
                // The reserved connections must be among those that the reactor accepts.
                config.limits.connections = bound.connections_max;
                let audit = audit.map(|file| file.for_instance(config.address.clone()));
                new_instance(config, seed, recording, plugins, audit)
            };
            let sender = sender.clone();
            let on_exit = move |outcome| {
                if matches!(outcome, Ok(StopReason::Expelled)) {
                    record_expulsion(&directory);
                }
                let _ = sender.send(outcome);
            };
            starting.push((InstanceThread::spawn(config, neighbors, make, on_exit)?, bound));
        }
        let (mut threads, mut all_bound) = (Vec::new(), Vec::new());
        for (thread, bound) in starting {
            match bound.recv() {
                Ok(bound) => all_bound.push(bound),
                Err(_) => bail!(stop_error(outcomes.blocking_recv())),
            }
            threads.push(thread);
        }
        Ok(Process { running: threads.len(), stop_timeout, threads, outcomes, bound: all_bound })
    }

    /// Waits for an instance to stop and returns its outcome, or `None` if no instance is left. An
    /// expelled instance is ignored while others are still running.
    pub async fn wait_for_exit(&mut self) -> Option<Outcome> {
        loop {
            let outcome = self.outcomes.recv().await;
            self.running = self.running.saturating_sub(1);
            match outcome {
                Some(Ok(StopReason::Expelled)) if self.running > 0 => {
                    tracing::info!("an instance was expelled from the cluster");
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns the outcome of an instance that has stopped, if there is one.
    pub fn take_outcome(&mut self) -> Option<Outcome> {
        self.outcomes.try_recv().ok()
    }

    /// Makes the instances stop at once, as if the process had been killed. [`Process::stop`] then
    /// waits for their threads.
    pub fn kill(&self) {
        self.threads.iter().for_each(InstanceThread::kill);
    }

    /// Shuts down the instances of `all` at the same time. Fails like [`Process::stop`].
    pub async fn stop_all(all: Vec<Process>) -> Result<()> {
        all.iter().flat_map(|process| &process.threads).for_each(InstanceThread::request_shutdown);
        let mut result = Ok(());
        for process in all {
            result = result.and(process.stop().await);
        }
        result
    }

    /// Shuts down all remaining instances. Fails if one of them reports an error or if they do not
    /// stop in time.
    pub async fn stop(mut self) -> Result<()> {
        for thread in &self.threads {
            thread.request_shutdown();
        }
        let mut first_error = None;
        let all_stopped = async {
            while let Some(outcome) = self.outcomes.recv().await {
                if let Err(error) = check_outcome(outcome) {
                    first_error.get_or_insert(error);
                }
            }
        };
        if tokio::time::timeout(self.stop_timeout, all_stopped).await.is_err() {
            bail!("instances did not stop within {} s", self.stop_timeout.as_secs());
        }
        for thread in self.threads {
            thread.join();
        }
        first_error.map_or(Ok(()), Err)
    }
}

/// Returns `Ok` if the instance was shut down or expelled, and otherwise an error that describes
/// why it stopped.
pub fn check_outcome(outcome: Outcome) -> Result<()> {
    match outcome {
        Ok(StopReason::Shutdown | StopReason::Expelled) => Ok(()),
        outcome => Err(stop_error(Some(outcome))),
    }
}

fn stop_error(outcome: Option<Outcome>) -> anyhow::Error {
    match outcome {
        Some(Err(error)) => error.into(),
        Some(Ok(StopReason::DiskFailed(error))) => anyhow!("the disk failed: {}", error.message),
        Some(Ok(StopReason::Unusable(text) | StopReason::NeedsPeer(text))) => {
            anyhow!("the data directory cannot be used: {text}")
        }
        Some(Ok(StopReason::LostEntries(text))) => {
            anyhow!(
                "acknowledged log entries were lost: {text}; restart this instance to move its data to \
                 damaged/ and recover from the other replicas"
            )
        }
        Some(Ok(StopReason::Rejected(text))) => {
            anyhow!("this instance was rejected: {text}")
        }
        Some(Ok(StopReason::IncompatibleRelease(text))) => anyhow!("{text}"),
        Some(Ok(StopReason::OutOfMemory)) => anyhow!(
            "the rows and the log in the data directory do not fit in --memory; the data is \
             intact, so start this instance with a higher limit"
        ),
        Some(Ok(StopReason::Shutdown)) => anyhow!("an instance stopped during startup"),
        Some(Ok(StopReason::Expelled)) => anyhow!("this instance was expelled from its cluster"),
        None => anyhow!("an instance stopped unexpectedly"),
    }
}

fn new_recording(directory: &Path, name: &str) -> Result<RecordingFile> {
    RecordingFile::create(directory, name)
        .with_context(|| format!("cannot record in directory {}", directory.display()))
}

fn read_clock() -> Mono {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    Mono(0) + ORIGIN.elapsed()
}

fn new_instance(
    config: Config,
    seed: [u8; 32],
    recording: Option<RecordingFile>,
    plugins: ServerLoader,
    audit: Option<Rc<dyn AuditLog>>,
) -> FlightRecorder<Instance> {
    let start =
        |config| Instance::new(config, seed).with_plugins(Rc::new(plugins)).with_audit_log(audit);
    let Some(file) = recording else {
        stopwatch::install(Some(read_clock));
        return FlightRecorder::off(start(config));
    };
    match config.begin_recording(seed) {
        Ok(writer) => {
            tracing::info!(file = %file.path().display(), "started flight recording");
            FlightRecorder::on(start(config), file, writer)
        }
        Err(error) => {
            tracing::error!(%error, "cannot start flight recording; continuing without it");
            FlightRecorder::off(start(config))
        }
    }
}

/// Replaces each address that has port 0 with the address that was bound. Other addresses are left
/// exactly as configured, because peers identify an instance by that text.
fn with_bound_ports(mut config: Config, bound: &BoundAddresses) -> Config {
    let choose = |address: &mut String, bound: Option<&str>| {
        if let Some(bound) = bound.filter(|_| address.ends_with(":0")) {
            bound.clone_into(address);
        }
    };
    choose(&mut config.address, Some(&*bound.advertise.0));
    choose(&mut config.pg_address, bound.pg.as_deref());
    choose(&mut config.http_address, bound.http.as_deref());
    config
}

fn prepare_process() {
    raise_open_files_limit();
    if probe::PRESENT {
        tracing::warn!(
            "this binary contains the simulator's planted bugs (disabled) because it was built with \
                 the simulator; use `cargo build --release -p basalt-server` for production"
        );
    }
}

/// Raises the soft limit on open files to the hard limit, because each client connection needs a
/// file descriptor.
fn raise_open_files_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// Listeners for SIGINT and SIGTERM. A signal that arrives between waits is not lost.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub fn listen(runtime: &Runtime) -> std::io::Result<Signals> {
        let _inside = runtime.enter();
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for the next SIGINT or SIGTERM.
    pub async fn next(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Builds the single-threaded Tokio runtime on which the main thread waits for signals and instance
/// exits.
pub fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
