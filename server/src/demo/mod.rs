//! `basalt demo`: a local cluster in one process, with sample data or a workload, and an SQL shell.
//!
//! The main thread watches the instances and the signals, and runs the workload. Setup and the
//! shell block, so they run on another thread, which is abandoned if an instance fails or a signal
//! arrives first.

mod bank;
mod cluster;
mod directory;
mod instances;
mod topology;

use std::fmt::Write as _;
use std::future::pending;
use std::io::IsTerminal;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, Result};
use basalt_net::BoundAddresses;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;

use crate::arguments::{DemoArguments, DemoWorkload};
use crate::process::{Signals, runtime};
use crate::settings::LogFormat;
use crate::shell::{
    self, Availability, ClusterControl, Connection, InstanceAction, Shell, Target, TerminalGuard,
};
use crate::{logging, print_stderr, print_stdout, secret};
use bank::Bank;
use cluster::Layout;
use directory::Directory;
use instances::Instances;
use topology::Member;
pub use topology::{INSTANCES_MAX, Topology};

/// The interval at which the demo checks whether its parent process has exited.
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);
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
    /// Runs the `--command` statements or the script on stdin, and prints only their results.
    Script,
    /// Serves clients until a signal arrives.
    Serve,
}

impl Mode {
    fn of(arguments: &DemoArguments) -> Mode {
        if arguments.no_shell {
            Mode::Serve
        } else if !arguments.shell.command.is_empty() || !std::io::stdin().is_terminal() {
            Mode::Script
        } else if shell::is_foreground_terminal() {
            Mode::Interactive
        } else {
            Mode::Serve
        }
    }
}

/// Runs `basalt demo`: starts a local cluster, runs the shell or waits for a signal, and stops the
/// cluster. Returns the process's exit status.
pub fn run(arguments: &DemoArguments) -> Result<ExitCode> {
    let topology = Topology::of(arguments)?;
    // A program that captures the errors of a script must not find this line among them.
    let has_reader = Mode::of(arguments) != Mode::Script || std::io::stderr().is_terminal();
    if env!("BASALT_IS_OPTIMIZED") != "true" && has_reader {
        let flags = if arguments.workload.is_some() { " --workload bank" } else { "" };
        print_stderr(&format!(
            "Unoptimized build. For full speed: cargo run --release -p basalt-server -- demo{flags}\n"
        ));
    }
    run_topology(arguments, topology, Vec::new())
}

/// Runs a demo with `topology` in place of the one in `arguments`. `statements` run once the
/// cluster is ready.
pub fn run_topology(
    arguments: &DemoArguments,
    topology: Topology,
    statements: Vec<String>,
) -> Result<ExitCode> {
    let mode = Mode::of(arguments);
    let runtime = runtime()?;
    let requests = StopRequests::listen(&runtime)?;
    let directory = Directory::open(arguments.data_dir.as_deref())?;
    if mode == Mode::Serve {
        drop(logging::start(&arguments.log_level, LogFormat::Plain)?);
    } else {
        // Log lines on stderr would be interleaved with the prompt and the results.
        logging::start_in_file(&arguments.log_level, &directory.path.join(LOG_FILE))?;
    }
    let plan = SetupPlan {
        waits_for_voters: directory.is_new && topology.is_built_in,
        loads_sample: directory.is_new && !arguments.empty && arguments.workload.is_none(),
        statements,
    };
    let layout = Layout::open(topology, &directory.path, &arguments.share_dir)?;
    let instances = Instances::default();
    instances.add(layout.instances())?;
    if mode == Mode::Interactive {
        print_stdout("Starting the cluster...\n");
    } else if mode == Mode::Script && arguments.shell.command.is_empty() && is_stdin_a_device() {
        print_stderr("The standard input is empty. Use --no-shell to keep the cluster running.\n");
    }
    let control = Control { layout, instances: instances.clone(), bank: None };
    let status = runtime.block_on(async {
        tokio::select! {
            biased;
            outcome = instances.watch() => outcome.map(|()| ExitCode::SUCCESS),
            status = session(arguments, mode, control, &directory, requests, plan) => status,
        }
    });
    if mode != Mode::Script {
        print_stdout("\nStopping the cluster.\n");
    }
    let stopped = stop(instances, &runtime);
    // Setup or the shell may still be blocked, so do not wait for their thread.
    runtime.shutdown_background();
    status.and_then(|status| stopped.map(|()| status))
}

/// Returns whether stdin is a character device, such as the `/dev/null` of a service or a
/// container.
fn is_stdin_a_device() -> bool {
    std::fs::metadata("/dev/stdin").is_ok_and(|file| file.file_type().is_char_device())
}

/// Waits for the instances of `control` to be ready, loads the sample data or starts the workload,
/// and then runs the shell or serves clients according to `mode`. Returns the exit status once that
/// ends or one of `requests` arrives. Fails if a check of the workload has failed.
async fn session(
    arguments: &DemoArguments,
    mode: Mode,
    control: Control,
    directory: &Directory,
    mut requests: StopRequests,
    plan: SetupPlan,
) -> Result<ExitCode> {
    // A signal is the normal way to stop a server, but it leaves a script unfinished.
    let interrupted = if mode == Mode::Script { ExitCode::FAILURE } else { ExitCode::SUCCESS };
    let running = control.instances.running();
    let (setup, bank) = tokio::select! {
        biased;
        () = requests.next(true) => return Ok(interrupted),
        prepared = prepare(arguments, &running, plan) => prepared?,
    };
    if mode != Mode::Script {
        let rate = bank.as_ref().map(|_| arguments.rate);
        print_stdout(&welcome(mode, &running, directory, &setup, rate)?);
    }
    let control = Control { bank: bank.clone(), ..control };
    let shell = Shell::new(setup.connection, &arguments.shell).with_cluster(control);
    let terminal = (mode == Mode::Interactive).then(TerminalGuard::new);
    let work = async {
        match (mode, &bank) {
            (Mode::Serve, None) => pending().await,
            (Mode::Serve, Some(bank)) => Err(bank.print_reports().await),
            (Mode::Interactive | Mode::Script, _) => spawn_blocking(|| shell.run()).await?,
        }
    };
    let status = tokio::select! {
        biased;
        // In an interactive shell, SIGINT cancels the running statement instead.
        () = requests.next(mode != Mode::Interactive) => Ok(interrupted),
        status = work => status,
    };
    drop(terminal);
    if let Some(bank) = bank {
        print_stderr(&bank.finish().await?);
    }
    status
}

/// Sets up the cluster of the `running` instances, and starts the workload if there is one.
async fn prepare(
    arguments: &DemoArguments,
    running: &[(Member, BoundAddresses)],
    plan: SetupPlan,
) -> Result<(Setup, Option<Bank>)> {
    let socket = PathBuf::from(running[0].1.admin.clone().unwrap_or_default());
    let http: Vec<_> = running.iter().filter_map(|(_, bound)| bound.http.clone()).collect();
    // The first moves would be slowed down by the workload's settings, and mistaken for its effect.
    let waits_for_buckets = plan.waits_for_voters && arguments.workload.is_some();
    let setup = spawn_blocking(move || {
        cluster::wait_until_ready(&http)?;
        if plan.waits_for_voters {
            cluster::wait_for_voters(&http)?;
        }
        if waits_for_buckets {
            cluster::wait_until_balanced(&http)?;
        }
        set_up(&socket, plan.loads_sample, &plan.statements)
    });
    let setup = setup.await??;
    let Some(DemoWorkload::Bank) = arguments.workload else { return Ok((setup, None)) };
    let url = setup.url(&Vec::from_iter(client_addresses(running)).join(","));
    let bank = Bank::start(&url, arguments.rate).await.context("cannot start the workload")?;
    Ok((setup, Some(bank)))
}

/// Returns the PostgreSQL addresses of the `running` instances that accept clients.
fn client_addresses(running: &[(Member, BoundAddresses)]) -> impl Iterator<Item = &str> {
    let open = running.iter().filter(|(member, _)| !member.is_arbiter);
    open.filter_map(|(_, bound)| bound.pg.as_deref())
}

/// The parts of a demo that its shell controls.
struct Control {
    layout: Layout,
    instances: Instances,
    bank: Option<Bank>,
}

impl ClusterControl for Control {
    fn apply(&self, action: InstanceAction, name: &str) -> Result<Availability> {
        self.instances.apply(action, name)
    }

    fn add_replica_set(&mut self) -> Result<String> {
        let added = self.layout.add_replica_set()?;
        let name = added[0].0.replica_set.clone();
        self.instances.add(added)?;
        Ok(name)
    }

    fn check_bank(&self, interrupted: &AtomicBool) -> Result<String> {
        let bank = self.bank.as_ref().context("\\bank requires basalt demo --workload bank")?;
        bank.check_now(interrupted)
    }
}

/// The events that end a demo. One that occurs between two waits is not lost.
struct StopRequests {
    interrupt: Signal,
    terminate: Signal,
    /// The signal of a closed terminal.
    hangup: Signal,
    /// The ID of the process that started the demo. Nothing would stop an orphaned demo.
    parent: u32,
}

impl StopRequests {
    fn listen(runtime: &Runtime) -> Result<StopRequests> {
        let _inside = runtime.enter();
        Ok(StopRequests {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            parent: parent_id(),
        })
    }

    /// Waits for SIGTERM, SIGHUP or the exit of the parent process, and for SIGINT if
    /// `includes_interrupt` is set.
    async fn next(&mut self, includes_interrupt: bool) {
        // `PR_SET_PDEATHSIG` would also fire when only the thread that started the demo exits.
        let orphaned = async {
            while parent_id() == self.parent {
                tokio::time::sleep(PARENT_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.interrupt.recv(), if includes_interrupt => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
            () = orphaned => {}
        }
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
    loads_sample: bool,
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

impl Setup {
    /// Returns the superuser's URL for `addresses`, which are separated by commas.
    fn url(&self, addresses: &str) -> String {
        format!("postgres://admin:{}@{addresses}/basalt", self.password)
    }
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

/// Returns the text that introduces a ready cluster. `rate` is that of the bank workload, if it
/// runs.
fn welcome(
    mode: Mode,
    running: &[(Member, BoundAddresses)],
    directory: &Directory,
    setup: &Setup,
    rate: Option<u32>,
) -> Result<String> {
    let (version, first) = (env!("CARGO_PKG_VERSION"), &running[0].1);
    let mut out = format!("\nWelcome to Basalt {version}. ");
    writeln!(out, "This {}-instance cluster runs on your machine.\n", running.len())?;
    writeln!(out, "Connect to any instance with basalt sql, psql or a PostgreSQL driver:")?;
    for address in client_addresses(running) {
        writeln!(out, "  \"{}\"", setup.url(address))?;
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
    if let Some(rate) = rate {
        write!(out, "\n{}", bank::introduction(rate))?;
    } else if setup.has_sample {
        out.push_str(SAMPLE_QUERIES);
    }
    if mode == Mode::Interactive && running.len() > 2 {
        let name = running[0].0.data_center.unwrap_or(&running[0].0.name);
        let mut commands = vec![
            (format!("\\kill {name}"), "crash it; the other instances take over"),
            (format!("\\start {name}"), "restart it; it catches up"),
            ("\\add".to_owned(), "add a replica set; buckets move to it"),
        ];
        commands.extend(rate.map(|_| ("\\bank".to_owned(), "show the result of the checks")));
        writeln!(out, "\nTo watch a failover, open the cluster page and try these commands:\n")?;
        for (command, effect) in commands {
            writeln!(out, "  {command:20}{effect}")?;
        }
    }
    out.push_str(match mode {
        Mode::Interactive => "\nType \\? for help, or \\q to quit and stop the cluster.\n\n",
        Mode::Script | Mode::Serve => "\nCtrl-C stops the cluster.\n",
    });
    Ok(out)
}
