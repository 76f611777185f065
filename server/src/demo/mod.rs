//! `basalt demo`: a local cluster in one process, with sample data and an SQL shell.
//!
//! The main thread watches the instances and the signals. Setup and the shell block, so they run on
//! another thread, which is abandoned if an instance fails or a signal arrives first.

mod cluster;
mod instances;
mod topology;

use std::fmt::Write as _;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use basalt_net::BoundAddresses;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

use crate::arguments::DemoArguments;
use crate::process::{Signals, runtime};
use crate::settings::LogFormat;
use crate::shell::{self, Connection, Shell, Target, TerminalGuard};
use crate::{logging, print_stdout, secret};
use cluster::Directory;
use instances::Instances;
use topology::Member;
pub use topology::Topology;

const LOG_FILE: &str = "demo.log";

const SAMPLE_DATA: &str = include_str!("sample.sql");
const SAMPLE_EXISTS: &str = "SELECT count(*) = 3 FROM pg_catalog.pg_class \
                             WHERE relname IN ('warehouse', 'customer', 'orders')";
const SAMPLE_QUERIES: &str = "
The sample tables are warehouse, customer and orders. Try:

  SELECT * FROM orders WHERE o_w_id = 1;

  SELECT w_city, c_name, sum(o_total) FROM orders
    JOIN customer ON c_w_id = o_w_id AND c_id = o_c_id
    JOIN warehouse ON w_id = o_w_id
    GROUP BY w_city, c_name ORDER BY 3 DESC;

  SELECT name, replicaset_name, current_state FROM _pico_instance;
";

/// The demo's activity once the cluster is ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// Runs the shell on the terminal until the user quits.
    Interactive,
    /// Runs the `--command` statements and prints only their results.
    Commands,
    /// Serves clients until a signal arrives.
    Serve,
}

impl Mode {
    fn of(arguments: &DemoArguments) -> Mode {
        if !arguments.shell.command.is_empty() {
            Mode::Commands
        } else if !arguments.no_shell && shell::is_foreground_terminal() {
            Mode::Interactive
        } else {
            Mode::Serve
        }
    }
}

/// Runs `basalt demo`: starts a local cluster, runs the shell or waits for a signal, and stops the
/// cluster. Returns the process's exit status.
pub fn run(arguments: &DemoArguments) -> Result<ExitCode> {
    run_topology(arguments, Topology::of(arguments)?, Vec::new())
}

/// Runs a demo with `topology` in place of the one in `arguments`. `statements` run once the
/// cluster is ready.
pub fn run_topology(
    arguments: &DemoArguments,
    topology: Topology,
    statements: Vec<String>,
) -> Result<ExitCode> {
    let mode = Mode::of(arguments);
    let directory = Directory::open(arguments.data_dir.as_deref())?;
    if mode == Mode::Serve {
        drop(logging::start(&arguments.log_level, LogFormat::Plain)?);
    } else {
        // Log lines on stderr would be interleaved with the prompt and the results.
        logging::start_in_file(&arguments.log_level, &directory.path.join(LOG_FILE))?;
    }
    let runtime = runtime()?;
    let signals = Signals::listen(&runtime)?;
    let options = cluster::instances(&topology, &directory.path, &arguments.share_dir)?;
    let plan = SetupPlan { waits_for_voters: directory.is_new && topology.is_built_in, statements };
    let instances = Instances::start(topology.members, options)?;
    if mode == Mode::Interactive {
        print_stdout("Starting the cluster...\n");
    }
    let status = runtime.block_on(async {
        tokio::select! {
            biased;
            outcome = instances.watch() => outcome.map(|()| ExitCode::SUCCESS),
            status = session(arguments, mode, &instances, &directory, signals, plan) => status,
        }
    });
    if mode != Mode::Commands {
        print_stdout("\nStopping the cluster.\n");
    }
    let stopped = stop(instances, &runtime);
    // Setup or the shell may still be blocked, so do not wait for their thread.
    runtime.shutdown_background();
    status.and_then(|status| stopped.map(|()| status))
}

/// Waits for `instances` to be ready, loads the sample data if needed, and
/// then runs the shell or serves clients according to `mode`. Returns the exit status once that
/// ends or a signal arrives.
async fn session(
    arguments: &DemoArguments,
    mode: Mode,
    instances: &Instances,
    directory: &Directory,
    mut signals: Signals,
    plan: SetupPlan,
) -> Result<ExitCode> {
    // A signal is the normal way to stop a server, but it leaves `--command` unfinished.
    let interrupted = if mode == Mode::Commands { ExitCode::FAILURE } else { ExitCode::SUCCESS };
    let running = instances.running();
    let socket = PathBuf::from(running[0].1.admin.clone().unwrap_or_default());
    let http: Vec<_> = running.iter().filter_map(|(_, bound)| bound.http.clone()).collect();
    let load_sample = directory.is_new && !arguments.empty;
    let setup = spawn_blocking(move || {
        cluster::wait_until_ready(&http)?;
        if plan.waits_for_voters {
            cluster::wait_for_voters(&http)?;
        }
        set_up(&socket, load_sample, &plan.statements)
    });
    let setup = tokio::select! {
        biased;
        () = signals.next() => return Ok(interrupted),
        setup = setup => setup??,
    };
    if mode != Mode::Commands {
        print_stdout(&welcome(mode, &running, directory, &setup)?);
    }
    let shell = Shell::new(setup.connection, &arguments.shell).with_cluster(instances.clone());
    let _terminal = (mode == Mode::Interactive).then(TerminalGuard::new);
    let work = async {
        match mode {
            Mode::Serve => pending().await,
            Mode::Interactive | Mode::Commands => spawn_blocking(|| shell.run()).await?,
        }
    };
    let stop_requested = async {
        match mode {
            Mode::Serve | Mode::Commands => tokio::select! {
                biased;
                () = signals.next() => {}
                result = terminated() => result?,
            },
            // SIGINT belongs to the shell, where it cancels the running statement.
            Mode::Interactive => terminated().await?,
        }
        Ok(interrupted)
    };
    tokio::select! {
        biased;
        status = stop_requested => status,
        status = work => status,
    }
}

/// Waits for SIGTERM, or for the SIGHUP of a closed terminal.
async fn terminated() -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        biased;
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    }
}

/// Stops `instances` gracefully and blocks on `runtime` until they exit. A SIGINT or
/// SIGTERM ends the wait early without an error.
fn stop(instances: Instances, runtime: &Runtime) -> Result<()> {
    let mut signals = Signals::listen(runtime)?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            stopped = instances.stop() => stopped,
            () = signals.next() => Ok(()),
        }
    })
}

/// The steps between the readiness of all instances and the start of the shell.
struct SetupPlan {
    waits_for_voters: bool,
    statements: Vec<String>,
}

/// The result of setting up a cluster.
struct Setup {
    /// A superuser session on the first instance.
    connection: Connection,
    /// The superuser's password, which changes at every start.
    password: String,
    has_sample: bool,
}

fn set_up(socket: &Path, load_sample: bool, statements: &[String]) -> Result<Setup> {
    let mut connection = Connection::open(Target::admin(socket))?;
    // The superuser can only connect over TCP once it has a password. The prefix satisfies the
    // password policy, which requires both cases and a digit.
    let password = format!("Demo1-{}", shell::random_token()?);
    connection
        .execute(&format!("ALTER USER admin WITH PASSWORD '{password}'"))
        .context("cannot set the superuser's password")?;
    if load_sample {
        connection.execute(SAMPLE_DATA).context("cannot load the sample data")?;
    }
    for statement in statements {
        // The rest of a statement may contain secrets.
        let start = || statement.split('=').next().unwrap_or_default().trim_end().to_owned();
        connection.execute(statement).with_context(start)?;
    }
    let has_sample = connection.execute(SAMPLE_EXISTS)?.single_value() == Some("t");
    Ok(Setup { connection, password, has_sample })
}

fn welcome(
    mode: Mode,
    running: &[(Member, BoundAddresses)],
    directory: &Directory,
    setup: &Setup,
) -> Result<String> {
    let (version, first) = (env!("CARGO_PKG_VERSION"), &running[0].1);
    let mut out = format!("\nWelcome to Basalt {version}. ");
    writeln!(out, "This {}-instance cluster runs on your machine.\n", running.len())?;
    writeln!(out, "Connect to any instance with basalt sql, psql or a PostgreSQL driver:")?;
    let open = running.iter().filter(|(member, _)| !member.is_arbiter);
    for address in open.filter_map(|(_, bound)| bound.pg.as_ref()) {
        writeln!(out, "  \"postgres://admin:{}@{address}/basalt\"", setup.password)?;
    }
    writeln!(out, "\nCluster page:  http://{}/", first.http.as_deref().unwrap_or_default())?;
    writeln!(out, "Admin shell:   basalt admin {}", first.admin.as_deref().unwrap_or_default())?;
    let (peer, secret) = (&first.advertise.0, directory.path.join(secret::FILE));
    writeln!(out, "Join flags:    --peer {peer} --cluster-secret-file {}", secret.display())?;
    if mode == Mode::Interactive {
        writeln!(out, "Server log:    {}", directory.path.join(LOG_FILE).display())?;
    }
    match directory.temporary {
        Some(_) => writeln!(out, "Data:          deleted on exit; use --data-dir to keep it")?,
        None => writeln!(out, "Data:          {}", directory.path.display())?,
    }
    if setup.has_sample {
        out.push_str(SAMPLE_QUERIES);
    }
    if mode == Mode::Interactive && running.len() > 2 {
        let name = running[0].0.data_center.unwrap_or(&running[0].0.name);
        writeln!(out, "\nTo watch a failover, try \\instances, \\stop {name} and \\start {name}.")?;
        // The cluster page above belongs to the instance that the user is about to stop.
        let page = running[1].1.http.as_deref().unwrap_or_default();
        writeln!(out, "While {name} is stopped, the cluster page is at http://{page}/")?;
    }
    out.push_str(match mode {
        Mode::Interactive => "\nType \\? for help, or \\q to quit and stop the cluster.\n\n",
        Mode::Commands | Mode::Serve => "\nCtrl-C stops the cluster.\n",
    });
    Ok(out)
}
