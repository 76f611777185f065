//! `basalt-jepsen test`: runs a workload against a real local cluster while a nemesis injects
//! faults.
//!
//! ```text
//!   clients ───────────▶ nodes ◀── network ──▶ nodes     one process per node
//!      │                   ▲ kill, pause, fill   ▲ partition
//!      │                   └────── nemesis ──────┘
//!      ▼
//!   history ─▶ verdict, statistics, HTML report
//! ```
//! [`basalt_jepsen::workload`] and [`basalt_jepsen::nemesis`] derive the requests and faults from a
//! seed. Process scheduling is not deterministic, so a seed reproduces the faults but not the
//! history.

mod clients;
mod cluster;
mod disks;
mod faults;
pub mod measure;
mod mirrors;
mod namespaces;
mod network;
mod node;
mod report;
mod schema_changes;
mod session;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_jepsen::nemesis::{FaultKind, plan};
use basalt_jepsen::workload::Workload;
use clap::{Args, ValueEnum, value_parser};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;

use clients::Run;
use cluster::{Cluster, ClusterConfig};
use network::{NetworkKind, instance_address};
use node::Executables;
use report::Report;
use session::{Isolation, Placement, ReadPreference, SqlOptions};

/// Command-line options of `basalt-jepsen test`.
#[derive(Args)]
pub struct Arguments {
    /// Client workload: register (checked for linearizability), list-append (strict
    /// serializability), bank (constant total) or set (no lost elements).
    #[arg(long, value_parser = workload)]
    workload: Workload,
    /// Isolation level of the workload. With read-committed, list-append is checked against
    /// strong-read-committed, and the other workloads keep their checks.
    #[arg(long, value_enum, value_name = "LEVEL", default_value_t = Isolation::Serializable)]
    isolation: Isolation,
    /// Replicas that serve queries and read-only transactions. Reads on followers are strict, so
    /// the checks are the same.
    #[arg(long, value_enum, value_name = "REPLICAS", default_value_t = ReadPreference::Leader)]
    read_preference: ReadPreference,
    /// Store every third key in a table that is DISTRIBUTED GLOBALLY, so that transactions use
    /// global and sharded tables together.
    #[arg(long)]
    global_tables: bool,
    /// Placement of the workload's table.
    #[arg(long, value_enum, default_value_t = Placement::Sharded)]
    placement: Placement,
    /// Number of server processes, from 1 to 30, distributed across three simulated data centers.
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = value_parser!(u8).range(1..=30))]
    nodes: u8,
    /// Number of instances in each process, from 1 to 64. Several are pinned to the first cores of
    /// the machine, and share the port to which the clients connect.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=64))]
    cores: u16,
    /// Make most requests read, and have idle instances serve them from mirrors. Buckets then move
    /// only in the last quarter of the run, because that ends a mirror. The run fails if mirrors
    /// serve less than a third of the queries. Needs --cores of at least 2.
    #[arg(long, conflicts_with = "read_preference")]
    mirrors: bool,
    /// Number of replicas of each row, from 1 to 9. Defaults to 3, or to --nodes if that is
    /// smaller.
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=9))]
    replication_factor: Option<u8>,
    /// Make the nodes of the third data center arbiters, and keep one replica in each of the
    /// others.
    /// --nodes must be a multiple of 3.
    #[arg(long, conflicts_with = "replication_factor")]
    arbiter: bool,
    /// Run each node in its own network namespace, and make partitions drop IP packets. Requires
    /// /dev/net/tun, the programs `ip` and `unshare`, and either root or user namespaces.
    #[arg(long)]
    namespaces: bool,
    /// Round-trip time between data centers with --namespaces, in milliseconds from 0 to 1000.
    #[arg(long, value_name = "MS", default_value_t = 20, requires = "namespaces", value_parser = value_parser!(u64).range(..=1000))]
    round_trip_ms: u64,
    /// Comma-separated faults to inject: kill, pause, partition, dc (isolate a data center), loss
    /// (drop packets at random; requires --namespaces), disk (fill a node's disk and restart it),
    /// member (replace a node; requires a replication factor of at least 3) or upgrade (upgrade,
    /// roll back, upgrade again and finalize, with concurrent schema changes). By default no faults
    /// are injected.
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',', value_parser = fault)]
    nemesis: Vec<FaultKind>,
    /// Duration of the workload in seconds, from 5 to 86400.
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = value_parser!(u64).range(5..=86_400))]
    seconds: u64,
    /// Write the history to this file, as EDN if its name ends in .edn and as JSON Lines otherwise.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write an HTML report with throughput and latency charts, the faults and the verdict to this
    /// file.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Random seed for the fault schedule and the requests. By default it is derived from the
    /// clock.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Number of runs, with consecutive seeds. Stops at the first run that fails.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Keep the logs, data, history and HTML report of a successful run. They are always kept after
    /// a failed check.
    #[arg(long)]
    keep: bool,
    /// Number of concurrent clients, from 1 to 1000. Defaults to two per instance.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1000))]
    clients: Option<u16>,
    /// Path of the `basalt` executable. Defaults to the one in the same directory as this program.
    #[arg(long, value_name = "PATH")]
    basalt: Option<PathBuf>,
    /// Path of the `basalt` executable that the upgrade fault upgrades to. By default, the old one
    /// acts as the next release, which only the build of `cargo test` can do.
    #[arg(long, value_name = "PATH")]
    upgrade_to: Option<PathBuf>,
}

impl Arguments {
    /// Returns the kind of network. Fails if it cannot inject the selected faults.
    fn network(&self) -> Result<NetworkKind, String> {
        if self.namespaces {
            Ok(NetworkKind::Namespaces { round_trip: Duration::from_millis(self.round_trip_ms) })
        } else if self.nemesis.contains(&FaultKind::Loss) {
            Err("--nemesis loss requires --namespaces".to_owned())
        } else {
            Ok(NetworkKind::Loopback)
        }
    }

    fn sql_options(&self) -> SqlOptions {
        let Arguments { isolation, read_preference, global_tables, placement, mirrors, .. } = *self;
        SqlOptions { isolation, read_preference, global_tables, placement, mirrors }
    }
}

fn workload(name: &str) -> Result<Workload, String> {
    let known = || Workload::ALL.map(Workload::name).join(", ");
    let workload = Workload::ALL.into_iter().find(|workload| workload.name() == name);
    workload.ok_or_else(|| format!("expected one of {}", known()))
}

fn fault(name: &str) -> Result<FaultKind, String> {
    if name == "clock" {
        return Err("clock faults are not supported, because they would affect the whole \
                    machine; `basalt-sim run --with clocks` simulates clocks that jump, \
                    drift and stop"
            .into());
    }
    let known = || FaultKind::ALL.map(FaultKind::name).join(", ");
    let kind = FaultKind::ALL.into_iter().find(|kind| kind.name() == name);
    kind.ok_or_else(|| format!("expected one of {}", known()))
}

/// Runs the test and prints a report for each run. Returns whether every history was valid and the
/// cluster recovered each time.
pub fn run(arguments: &Arguments) -> Result<bool, String> {
    if arguments.mirrors && arguments.cores == 1 {
        return Err("--mirrors requires --cores of at least 2".to_owned());
    }
    let network = arguments.network()?;
    let old = find_basalt(arguments.basalt.as_deref())?;
    let basalt = Executables { old, new: arguments.upgrade_to.clone() };
    let replicas = replication_factor(arguments)?;
    let has_disks = arguments.nemesis.contains(&FaultKind::Disk);
    let flags = [has_disks.then_some("--mount"), arguments.namespaces.then_some("--net")];
    namespaces::enter(&flags.into_iter().flatten().collect::<Vec<_>>())?;
    let runtime = runtime()?;
    let first = arguments.seed.unwrap_or_else(clock_seed);
    for seed in (0..arguments.runs).map(|run| first.wrapping_add(run.into())) {
        let plan = ClusterConfig {
            basalt: basalt.clone(),
            nodes: arguments.nodes.into(),
            instances: arguments.cores,
            replication_factor: replicas,
            has_arbiters: arguments.arbiter,
            has_disks,
            network,
        };
        let report = LocalSet::new().block_on(&runtime, run_once(arguments, plan, seed))?;
        let is_interrupted = report.is_interrupted;
        let (history, html) = (arguments.history.as_deref(), arguments.html.as_deref());
        if !report.finish(history, html, arguments.keep)? {
            return Ok(false);
        }
        if is_interrupted {
            break;
        }
    }
    Ok(true)
}

fn runtime() -> Result<Runtime, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| format!("cannot start the runtime: {error}"))
}

/// Returns the replication factor. Fails if there are too few nodes for it, or if it is too low for
/// the `member` fault.
fn replication_factor(arguments: &Arguments) -> Result<u8, String> {
    let nodes = arguments.nodes;
    if arguments.arbiter && !nodes.is_multiple_of(3) {
        return Err(format!("--arbiter requires a multiple of 3 nodes, but --nodes is {nodes}"));
    }
    let default = if arguments.arbiter { 2 } else { nodes.min(3) };
    let replicas = arguments.replication_factor.unwrap_or(default);
    if replicas > nodes {
        return Err(format!(
            "replication factor {replicas} requires at least {replicas} nodes, but --nodes is {nodes}"
        ));
    }
    if arguments.nemesis.contains(&FaultKind::Member) && replicas < 3 {
        return Err(format!(
            "--nemesis member removes a replica and the rest must form a quorum, so it \
             requires a --replication-factor of at least 3, not {replicas}"
        ));
    }
    Ok(replicas)
}

/// Returns the path of the `basalt` executable, which is `given` or else beside this program. Fails
/// if that file does not exist.
fn find_basalt(given: Option<&Path>) -> Result<PathBuf, String> {
    const NAME: &str = "basalt";
    let sibling = || std::env::current_exe().map(|path| path.with_file_name(NAME));
    let path = match given {
        Some(path) => path.to_owned(),
        None => {
            sibling().map_err(|error| format!("cannot find {NAME}: {error}; use --basalt PATH"))?
        }
    };
    match path.is_file() {
        true => Ok(path),
        false => Err(format!(
            "{} does not exist; build it with `cargo build --release -p basalt-server`, or use \
             --basalt PATH",
            path.display()
        )),
    }
}

/// Performs one test run with the random `seed`: starts a cluster, runs the workload and the
/// faults, does the final reads and stops the cluster. Returns a report whose history has not yet
/// been checked for anomalies.
async fn run_once(
    arguments: &Arguments,
    cluster: ClusterConfig,
    seed: u64,
) -> Result<Report, String> {
    let mut signals = Signals::listen()?;
    let length = Duration::from_secs(arguments.seconds);
    let (nodes, has_disks) = (cluster.nodes, cluster.has_disks);
    let mut episodes = plan(seed, &arguments.nemesis, nodes, length);

    eprintln!("seed {seed}: starting {nodes} nodes");
    let mut cluster = tokio::select! {
        biased;
        () = signals.next() => return Err("interrupted".into()),
        cluster = prepare(cluster, arguments) => cluster?,
    };
    eprintln!("cluster is ready; logs: {}", cluster.folder().display());
    // A browser cannot reach a node in a private network namespace.
    if !arguments.namespaces {
        eprintln!("web UI: http://{}/", cluster.nodes[0].http);
    }

    let run = Run::new(arguments.workload, arguments.sql_options(), seed);
    let clients = arguments.clients.map_or(2 * nodes * usize::from(arguments.cores), usize::from);
    run.start_clients(clients, &cluster);
    let node_dirs = cluster.nodes.iter().map(|node| node.folder.clone()).collect();
    let server_dirs = cluster.servers().map(|node| node.folder.clone()).collect();
    let (changes_schema, ddl_round) =
        (arguments.nemesis.contains(&FaultKind::Upgrade), Cell::new(0));
    let still_time = if arguments.mirrors { length * 3 / 4 } else { Duration::ZERO };
    let (may_mirror, mirror_reads) = (arguments.cores > 1, Cell::new(0));
    let ports = |first| (0..arguments.cores).map(move |number| instance_address(first, number));
    let metrics = cluster.servers().flat_map(|node| ports(node.http)).collect();
    let is_interrupted = tokio::select! {
        biased;
        () = signals.next() => {
            eprintln!("interrupted; stopping early");
            true
        }
        never = faults::rebalance_in_bursts(node_dirs, still_time, length) => match never {},
        never = mirrors::count_reads(metrics, &mirror_reads), if may_mirror => match never {},
        never = schema_changes::run(server_dirs, &ddl_round), if changes_schema => match never {},
        () = faults::run_schedule(&mut episodes, &mut cluster, &run, length) => false,
    };
    let (length, queries) = (run.now(), run.queries.get());
    let unavailable = tokio::select! {
        biased;
        () = signals.next() => return Err("interrupted".into()),
        unavailable = run.end(&mut cluster) => unavailable,
    };
    let buckets = cluster.buckets().await.unwrap_or_else(|error| error);
    let mut failures = [cluster.crashes(), unavailable].concat();
    if changes_schema {
        failures.extend(schema_changes::check(&cluster, ddl_round.get()).await.err());
    }
    if arguments.mirrors && mirror_reads.get() < queries / 3 {
        failures.push("mirrors have served less than a third of the queries".to_owned());
    }
    let (history, errors) = run.take_history();
    episodes.retain(|episode| episode.begins < length);
    failures.extend(faults::check_injected(&episodes).err());
    Ok(Report {
        workload: arguments.workload,
        isolation: arguments.isolation,
        seed,
        repeat_command: repeat_command(arguments, seed),
        length,
        is_interrupted,
        episodes,
        history,
        observed: run.take_observed(),
        errors,
        buckets,
        mirror_reads: may_mirror.then_some((mirror_reads.get(), queries)),
        packets: cluster.network.packets(),
        failures,
        has_disks,
        folder: cluster.stop(),
    })
}

/// Starts a cluster with the configuration `plan`, creates the tables that the workload uses, and
/// returns the running cluster.
async fn prepare(plan: ClusterConfig, arguments: &Arguments) -> Result<Cluster, String> {
    let cluster = Cluster::start(plan).await?;
    session::create_tables(&cluster, arguments.workload, arguments.sql_options()).await?;
    Ok(cluster)
}

/// Returns the command line that repeats this run's requests and faults.
fn repeat_command(arguments: &Arguments, seed: u64) -> String {
    let Arguments { workload, nodes, replication_factor, nemesis, seconds, clients, .. } =
        arguments;
    let mut command = format!("basalt-jepsen test --workload {} --nodes {nodes}", workload.name());
    if arguments.isolation == Isolation::ReadCommitted {
        command += " --isolation read-committed";
    }
    if arguments.read_preference != ReadPreference::Leader {
        command += &format!(" --read-preference {}", arguments.read_preference.name());
    }
    if arguments.cores > 1 {
        command += &format!(" --cores {}", arguments.cores);
    }
    let placement = arguments.placement.to_possible_value();
    if let Some(placement) = placement.filter(|_| arguments.placement != Placement::Sharded) {
        command += &format!(" --placement {}", placement.get_name());
    }
    if arguments.mirrors {
        command += " --mirrors";
    }
    if arguments.global_tables {
        command += " --global-tables";
    }
    if arguments.arbiter {
        command += " --arbiter";
    }
    if arguments.namespaces {
        command += &format!(" --namespaces --round-trip-ms {}", arguments.round_trip_ms);
    }
    if let Some(replicas) = replication_factor {
        command += &format!(" --replication-factor {replicas}");
    }
    if !nemesis.is_empty() {
        let kinds: Vec<&str> = nemesis.iter().map(|kind| kind.name()).collect();
        command += &format!(" --nemesis {}", kinds.join(","));
    }
    if let Some(path) = &arguments.upgrade_to {
        command += &format!(" --upgrade-to {}", path.display());
    }
    if let Some(clients) = clients {
        command += &format!(" --clients {clients}");
    }
    command + &format!(" --seconds {seconds} --seed {seed}")
}

/// Returns a seed derived from the system clock.
fn clock_seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |now| u64::from(now.subsec_micros()))
}

/// Listeners for SIGINT and SIGTERM.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn listen() -> Result<Signals, String> {
        let listen =
            |kind| signal(kind).map_err(|error| format!("cannot install signal handler: {error}"));
        Ok(Signals {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
