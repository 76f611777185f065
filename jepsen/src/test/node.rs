//! One node of a test cluster: a `basalt run` process with its options and files.

#![allow(unsafe_code, reason = "child processes are configured before `exec`")]

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use basalt_jepsen::nemesis::Release;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

use super::network::Host;

/// A server process. It is killed when this is dropped, or by the kernel if the test process dies.
pub struct Node {
    /// The node's name: `n1`, `n2` and so on.
    pub name: String,
    /// The address for PostgreSQL clients.
    pub pg: SocketAddr,
    /// Whether the node serves `pg`, which an arbiter does not.
    pub accepts_clients: bool,
    /// Number of instances in the process.
    pub instances: u16,
    /// The address of the web UI.
    pub http: SocketAddr,
    /// The directory that holds the node's data directory and admin socket.
    pub folder: PathBuf,
    log: PathBuf,
    namespace: Option<Rc<File>>,
    executables: Executables,
    release: Release,
    flags: Vec<String>,
    /// The addresses passed as `--peer`. A new node without peers bootstraps a cluster.
    pub peers: Vec<SocketAddr>,
    process: Option<Child>,
    state: State,
}

/// The `basalt` executables of a test.
#[derive(Clone)]
pub struct Executables {
    pub old: PathBuf,
    /// The executable to upgrade to, or `None` to use the trial format of `old`.
    pub new: Option<PathBuf>,
}

impl Executables {
    pub fn command(&self, release: Release) -> Command {
        match (release, &self.new) {
            (Release::Old, _) => Command::new(&self.old),
            (Release::New, Some(new)) => Command::new(new),
            (Release::New, None) => {
                let mut command = Command::new(&self.old);
                command.env("BASALT_TRIAL_FORMAT", "1");
                command
            }
        }
    }
}

/// The fault last applied to a process, which determines how the node recovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The process is running or paused, so an exit is unexpected.
    Running,
    MayExit,
    Killed,
    /// The node is to be replaced: healing the fault deletes its data directory, so that its next
    /// process joins the cluster as a new node.
    Replacing,
}

/// The socket file name that PostgreSQL clients look for in a directory when connecting to port
/// 5432.
const ADMIN_SOCKET: &str = ".s.PGSQL.5432";
/// Name of the cluster secret file in the cluster's directory.
pub const SECRET: &str = "cluster.secret";
/// How long a process may take to exit after SIGTERM, before it is killed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Name of the data directory within the node's directory.
const DATA: &str = "data";

impl Node {
    /// Creates a node without starting it. `cluster` is the cluster's directory, and `flags` are
    /// additional options for `basalt run`.
    pub fn new(
        name: String,
        executables: &Executables,
        cluster: &Path,
        Host { addresses: [listen, pg, http], namespace }: Host,
        mut flags: Vec<String>,
    ) -> Node {
        let folder = cluster.join(&name);
        let own = [
            ("--data-dir", folder.join(DATA).display().to_string()),
            ("--admin-sock", folder.join(ADMIN_SOCKET).display().to_string()),
            ("--cluster-secret-file", cluster.join(SECRET).display().to_string()),
            ("--listen", listen.to_string()),
            ("--pg-listen", pg.to_string()),
            ("--http-listen", http.to_string()),
        ];
        flags.extend(own.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]));
        let log = cluster.join(format!("{name}.log"));
        Node {
            name,
            pg,
            accepts_clients: true,
            instances: 1,
            http,
            folder,
            log,
            namespace,
            executables: executables.clone(),
            release: Release::Old,
            flags,
            peers: Vec::new(),
            process: None,
            state: State::Running,
        }
    }

    /// Starts the process, killing the previous one first. Its output is appended to the node's
    /// log.
    pub fn start(&mut self) -> Result<(), String> {
        self.reap();
        let failed = |error: std::io::Error| format!("cannot start {}: {error}", self.name);
        std::fs::create_dir_all(&self.folder).map_err(failed)?;
        let log = OpenOptions::new().create(true).append(true).open(&self.log).map_err(failed)?;
        let errors: File = log.try_clone().map_err(failed)?;
        let mut command = self.executables.command(self.release);
        // A run must not depend on the language of its environment.
        command.env("BASALT_INIT_LOCALE", "C.UTF-8");
        command.arg("run").args(&self.flags).stdin(Stdio::null()).stdout(log).stderr(errors);
        if self.instances > 1 {
            command.arg(format!("--cores=0-{}", self.instances - 1));
            // Each instance appends its number to the name of the admin socket.
            let link = self.folder.join(ADMIN_SOCKET);
            if !link.is_symlink() {
                std::os::unix::fs::symlink(format!("{ADMIN_SOCKET}.0"), link).map_err(failed)?;
            }
        }
        if !self.peers.is_empty() {
            let peers: Vec<String> = self.peers.iter().map(SocketAddr::to_string).collect();
            command.arg("--peer").arg(peers.join(","));
        }
        // Use a separate process group so that Ctrl-C reaches only the test process.
        command.process_group(0);
        let namespace = self.namespace.as_ref().map(|namespace| namespace.as_raw_fd());
        // SAFETY: The closure runs between fork and exec. It only makes system calls and does not
        // allocate. The namespace's file stays open until `spawn` has returned.
        unsafe {
            command.pre_exec(move || {
                if namespace.is_some_and(|file| libc::setns(file, libc::CLONE_NEWNET) != 0) {
                    return Err(std::io::Error::last_os_error());
                }
                Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
            });
        }
        self.process = Some(command.spawn().map_err(failed)?);
        self.state = State::Running;
        Ok(())
    }

    /// Starts `release` in place of the process, which first gets time to shut down if
    /// `is_graceful`.
    pub async fn restart_with(
        &mut self,
        release: Release,
        is_graceful: bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        self.state = State::MayExit;
        self.signal(if is_graceful { Signal::TERM } else { Signal::KILL });
        let is_running = |process: &mut Child| matches!(process.try_wait(), Ok(None));
        while self.process.as_mut().is_some_and(is_running) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // The process has been reaped, so its ID must not get another signal.
        self.process.take_if(|process| !is_running(process));
        self.release = release;
        self.start()
    }

    /// Sends SIGKILL to simulate a crash, without waiting for the process to exit.
    pub fn kill(&mut self) {
        self.state = State::Killed;
        self.signal(Signal::KILL);
    }

    /// Kills the process and arranges for recovery to delete its data.
    pub fn lose_data(&mut self) {
        self.kill();
        self.state = State::Replacing;
    }

    /// Marks the node as expelled: the process is expected to exit, and recovery deletes its data.
    pub fn mark_expelled(&mut self) {
        self.state = State::Replacing;
    }

    /// Suspends the process with SIGSTOP until the node recovers.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Allows the process to exit before the next recovery without failing the test.
    pub fn allow_exit(&mut self) {
        self.state = State::MayExit;
    }

    /// Resumes the process if it is still alive and otherwise restarts it. Deletes the data first
    /// if the node is to be replaced.
    pub fn recover(&mut self) -> Result<(), String> {
        let end = self.process.as_mut().map(Child::try_wait);
        let has_exited = end.is_none_or(|end| end.is_ok_and(|status| status.is_some()));
        match self.state {
            State::Running | State::MayExit if !has_exited => {
                self.state = State::Running;
                self.signal(Signal::CONT);
                return Ok(());
            }
            State::Replacing => {
                self.reap();
                std::fs::remove_dir_all(self.data())
                    .map_err(|error| format!("cannot remove the data of {}: {error}", self.name))?;
            }
            _ => {}
        }
        self.start()
    }

    fn data(&self) -> PathBuf {
        self.folder.join(DATA)
    }

    fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            // The process may already have exited. Its PID cannot be reused until it has been
            // reaped.
            let _ = kill_process(Pid::from_child(process), signal);
        }
    }

    /// Returns the exit status if the process has exited although it should be running.
    pub fn unexpected_exit(&mut self) -> Option<ExitStatus> {
        let process = self.process.as_mut().filter(|_| self.state == State::Running)?;
        process.try_wait().ok().flatten()
    }

    /// Returns the node's log, or an empty string if it cannot be read.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Kills the process and waits for it to exit.
    fn reap(&mut self) {
        self.kill();
        if let Some(mut process) = self.process.take() {
            let _ = process.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.reap();
    }
}
