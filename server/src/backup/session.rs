//! A job's connections to a cluster, and the threads that run its tasks.
//!
//! The main connection moves to the next given address after a failure. A task is delegated to the
//! cluster, and runs here only if its instance declines. It then connects directly to that instance
//! if the user has given a URL, and otherwise to one of the given addresses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_core::backup::environment::{Progress, Session, run_blocking};
use basalt_core::backup::protocol::{Description, Request, STATEMENT, decode};
use basalt_core::backup::tasks::{Outcome, Task, Workers};
use basalt_core::backup::worker::{delegation, is_declined};
use basalt_core::base::{SqlError, SqlResult, SqlState};
use bytes::Bytes;

use super::grant;
use super::report::Report;
use super::store::Store;
use crate::arguments::SessionArguments;
use crate::format_error_chain;
use crate::shell::{Address, Connection, Patience, Target};

/// How long an instance may take to respond before the next one is tried.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The time for which an instance gets no direct connection, or no task, after one has failed.
const DIRECT_RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// A superuser's session on one of several instances.
pub struct ClusterSession {
    /// The instances, starting with the one that is in use.
    targets: Vec<Target>,
    connection: Option<Connection>,
    /// The sessions of the threads that run tasks. They connect on first use.
    workers: Vec<ClusterSession>,
    /// Whether tasks are offered to the instances.
    delegates: bool,
    shared: Arc<Mutex<SharedState>>,
}

/// The state that a session shares with its workers.
#[derive(Default)]
struct SharedState {
    report: Report,
    /// The direct connections that no task is using, by address.
    idle: BTreeMap<String, Vec<Connection>>,
    /// The time of the last failed attempt to connect to each address.
    unreachable: BTreeMap<String, Instant>,
    /// The time at which a task was last declined, by the address of its place.
    declined: BTreeMap<String, Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ClusterSession {
    /// Connects to the first of the admin sockets or URLs in `arguments` that allows it.
    pub fn open(arguments: &SessionArguments, application: &str) -> Result<ClusterSession> {
        let mut targets = Vec::new();
        for address in &arguments.connect {
            let mut target = Target::from_socket_or_url(address)?;
            let settings = [("application_name", application), ("statement_timeout", "0")];
            target
                .parameters
                .splice(0..0, settings.map(|(name, value)| (name.into(), value.into())));
            targets.push(target);
        }
        let shared = Arc::default();
        let new_session = |number: usize| ClusterSession {
            targets: targets.iter().cycle().skip(number).take(targets.len()).cloned().collect(),
            connection: None,
            workers: Vec::new(),
            delegates: !arguments.through_command,
            shared: Arc::clone(&shared),
        };
        let workers = (0..arguments.jobs.into()).map(new_session).collect();
        let mut session = ClusterSession { workers, ..new_session(0) };
        session.connect()?;
        Ok(session)
    }

    /// Returns the open connection, after trying each instance once if there is none.
    fn connect(&mut self) -> Result<&mut Connection> {
        let mut connection = self.connection.take().context("there is no instance to connect to");
        for _ in 0..self.targets.len() {
            connection = connection.or_else(|_| {
                Connection::open(self.targets[0].clone())
                    .inspect_err(|_| self.targets.rotate_left(1))
            });
        }
        Ok(self.connection.insert(connection?))
    }

    /// Sends `request` on the main connection, and moves to the next instance if that one fails.
    fn send(&mut self, request: Bytes, patience: Patience) -> SqlResult<Bytes> {
        let reply = send(self.connect().map_err(connection_lost)?, request, patience);
        if reply.as_ref().is_err_and(is_unavailable) {
            self.connection = None;
            self.targets.rotate_left(1);
        }
        reply
    }

    /// Has an instance run `task`. Returns `None` if `store` cannot give it access.
    fn delegate(&mut self, store: &Store, task: &Task) -> SqlResult<Option<Outcome>> {
        let Some(grant) = grant::issue(store, task)? else { return Ok(None) };
        // On a slow link to the store, the task and those queued before it can take many minutes.
        let request = delegation(task, grant).encode();
        let outcome: Outcome = self.send(request, Patience::WhileActive).and_then(decode)?;
        // On the instance's machine, the same path or host name can lead to another store.
        if outcome.created_bytes.is_some() && store.size_of(&task.object)? != outcome.created_bytes
        {
            let message = "its objects do not appear at the location that this command sees";
            return Err(SqlError::new(SqlState::IoError, message));
        }
        Ok(Some(outcome))
    }

    /// Returns a connection to the instance at `address`, or `None` if that is not possible.
    async fn take_direct(&mut self, address: &str) -> Option<Connection> {
        {
            let mut shared = lock(&self.shared);
            let idle = shared.idle.get_mut(address).and_then(Vec::pop);
            let failed = shared.unreachable.get(address);
            if idle.is_some() || failed.is_some_and(|at| at.elapsed() < DIRECT_RETRY_INTERVAL) {
                return idle;
            }
        }
        let target = self.targets.iter().find_map(|target| redirect(target, address))?;
        let own = self.execute(Request::Describe.encode()).await.and_then(decode).ok()?;
        let report = |error: &anyhow::Error| {
            let mut shared = lock(&self.shared);
            shared.unreachable.insert(address.to_owned(), Instant::now());
            shared.report.print_event(format!(
                "Cannot use {address}, so its rows pass through another instance: {}",
                format_error_chain(error)
            ));
        };
        connect_to_member(target, &own).inspect_err(report).ok()
    }
}

/// Returns the settings of a URL's `target` with the `host:port` of `address`. Returns `None` for
/// an admin socket, which has no credentials for other instances.
fn redirect(target: &Target, address: &str) -> Option<Target> {
    let (mut target, (new_host, new_port)) = (target.clone(), address.rsplit_once(':')?);
    let Address::Tcp { host, port, .. } = &mut target.address else { return None };
    (*host, *port) = (new_host.trim_matches(['[', ']']).to_owned(), new_port.parse().ok()?);
    // With this parameter, a shared port does not hand the connection to another instance.
    target.parameters.push(("routing_notices".into(), "off".into()));
    Some(target)
}

/// Connects to `target`, and checks that it belongs to the `expected` cluster. From another
/// network, an advertised address can lead to any server.
fn connect_to_member(target: Target, expected: &Description) -> Result<Connection> {
    let mut connection = Connection::open(target)?;
    let found: Description =
        send(&mut connection, Request::Describe.encode(), Patience::Once).and_then(decode)?;
    ensure!(found.cluster == expected.cluster, "the address belongs to another cluster");
    Ok(connection)
}

fn send(connection: &mut Connection, request: Bytes, patience: Patience) -> SqlResult<Bytes> {
    let reply = connection.call(STATEMENT, request, RESPONSE_TIMEOUT, patience);
    let reply = reply.map_err(connection_lost)?;
    match &reply.error {
        Some(error) => Err(SqlError::from(error)),
        None => Ok(reply.rows().flatten().flatten().next().cloned().unwrap_or_default()),
    }
}

fn connection_lost(error: anyhow::Error) -> SqlError {
    SqlError::new(SqlState::ConnectionFailure, format_error_chain(&error))
}

/// Returns whether `error` shows that an instance is down or cut off from the others.
fn is_unavailable(error: &SqlError) -> bool {
    matches!(&error.state.code()[..2], "08" | "57")
}

impl Session for ClusterSession {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        self.send(request, Patience::Once)
    }

    async fn execute_at(&mut self, address: &str, request: Bytes) -> SqlResult<Bytes> {
        let Some(mut connection) = self.take_direct(address).await else {
            return self.execute(request).await;
        };
        let reply = send(&mut connection, request, Patience::Once);
        if !reply.as_ref().is_err_and(is_unavailable) {
            lock(&self.shared).idle.entry(address.to_owned()).or_default().push(connection);
        }
        reply
    }

    async fn sleep(&mut self, time: Duration) {
        std::thread::sleep(time);
    }

    fn report(&mut self, progress: Progress<'_>) {
        let mut shared = lock(&self.shared);
        if let Progress::Archived(_) = progress {
            // The copy is complete. Close its connections, which a continuous backup would
            // otherwise keep open indefinitely.
            shared.idle.clear();
            self.workers.iter_mut().for_each(|worker| worker.connection = None);
        }
        shared.report.show(progress);
    }
}

impl Workers<Store> for ClusterSession {
    async fn run(&mut self, store: &mut Store, task: Task) -> SqlResult<Outcome> {
        let address = task.place.address();
        let declined = lock(&self.shared).declined.get(address).copied();
        if self.delegates && declined.is_none_or(|at| at.elapsed() >= DIRECT_RETRY_INTERVAL) {
            match self.delegate(store, &task) {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(error) if is_declined(&error) => {
                    let mut shared = lock(&self.shared);
                    shared.declined.insert(address.to_owned(), Instant::now());
                    shared.report.print_event(format!(
                        "An instance cannot use the store, so data passes through this command: {}",
                        error.message
                    ));
                }
                Err(error) => return Err(error),
            }
        }
        task.run(self, store).await
    }

    async fn run_all(&mut self, store: &mut Store, tasks: Vec<Task>) -> Vec<SqlResult<Outcome>> {
        let (count, queue) = (tasks.len(), Mutex::new(tasks.into_iter().enumerate()));
        let results = Mutex::new(BTreeMap::new());
        let work = |session: &mut ClusterSession| {
            for (position, task) in std::iter::from_fn(|| lock(&queue).next()) {
                let result = run_blocking(session.run(&mut store.clone(), task));
                lock(&results).insert(position, result);
            }
        };
        std::thread::scope(|scope| {
            for session in self.workers.iter_mut().take(count) {
                scope.spawn(|| work(session));
            }
        });
        results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
    }
}
