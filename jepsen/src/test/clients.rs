//! The client tasks of a test run and the history that they record.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use basalt_jepsen::history::{History, Outcome};
use basalt_jepsen::workload::{Reply, Request, RequestGenerator, Workload, outcome_of_error};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::session::{Failure, Session, SqlOptions};

/// Delay before a client retries a connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Delay between a client's operations in the set workload, which limits how fast the set grows.
const SET_PAUSE: Duration = Duration::from_millis(5);
/// Time within which each node must serve reads again after all faults are healed.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Error counts, keyed by SQLSTATE or, for errors without one, by a short description.
pub type ErrorCounts = BTreeMap<String, usize>;

/// The state shared by all clients of a test run. The clients run on one thread, so the history
/// records their events in real-time order.
pub struct Run {
    workload: Workload,
    options: SqlOptions,
    started_at: Instant,
    requests: RefCell<RequestGenerator>,
    history: RefCell<History>,
    /// The list-append history again, with each transaction that read and then rolled back recorded
    /// as a successful read-only transaction.
    observed: RefCell<History>,
    errors: RefCell<ErrorCounts>,
    /// The number of queries in the requests that have succeeded.
    pub queries: Cell<u64>,
    is_stopping: Cell<bool>,
    next_process: Cell<i64>,
    clients: RefCell<Vec<JoinHandle<()>>>,
}

impl Run {
    /// Creates a run whose clock starts now.
    pub fn new(workload: Workload, options: SqlOptions, seed: u64) -> Rc<Run> {
        Rc::new(Run {
            workload,
            options,
            started_at: Instant::now(),
            requests: RefCell::new(RequestGenerator::new(workload, seed)),
            history: RefCell::new(History::new()),
            observed: RefCell::new(History::new()),
            errors: RefCell::default(),
            queries: Cell::new(0),
            is_stopping: Cell::new(false),
            next_process: Cell::new(0),
            clients: RefCell::default(),
        })
    }

    /// Returns the time elapsed since the start of the run.
    pub fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn now_ns(&self) -> i64 {
        self.now().as_nanos() as i64
    }

    /// Spawns `count` clients that run until [`Run::end`]. Each connects to one node, assigned
    /// round-robin.
    pub fn start_clients(self: &Rc<Run>, count: usize, cluster: &Cluster) {
        let nodes = cluster.servers().map(|node| node.pg).cycle();
        let clients = nodes.take(count).map(|node| spawn_local(self.clone().run_client(node)));
        self.clients.borrow_mut().extend(clients);
    }

    async fn run_client(self: Rc<Run>, node: SocketAddr) {
        let mut process = self.new_process();
        let mut session = None;
        while !self.is_stopping.get() {
            let Some(open) = session.take().filter(Session::is_usable) else {
                session = Session::open(node).await.ok();
                if session.is_none() {
                    sleep(RECONNECT_DELAY).await;
                }
                continue;
            };
            let request = if self.options.mirrors {
                self.requests.borrow_mut().next_of_mostly_reads()
            } else {
                self.requests.borrow_mut().next_request()
            };
            if self.perform(&open, process, &request).await == Outcome::Info {
                process = self.new_process();
            }
            session = Some(open);
            if self.workload == Workload::Set {
                sleep(SET_PAUSE).await;
            }
        }
    }

    /// Allocates a new process ID. A client needs one after an unknown outcome, because its
    /// previous operation may still be in progress.
    fn new_process(&self) -> i64 {
        self.next_process.replace(self.next_process.get() + 1)
    }

    /// Executes `request` on `session`, records its invocation and completion in the history under
    /// the client ID `process`, and returns its outcome.
    async fn perform(&self, session: &Session, process: i64, request: &Request) -> Outcome {
        let id = request.invoke(&mut self.history.borrow_mut(), process, self.now_ns());
        let observed_id = (self.workload == Workload::ListAppend)
            .then(|| request.invoke(&mut self.observed.borrow_mut(), process, self.now_ns()));
        let (outcome, reply) = match session.request(request, self.options).await {
            Ok(reply) => {
                self.queries.set(self.queries.get() + request.queries());
                (Outcome::Ok, reply)
            }
            Err(failure) => {
                let may_have_committed = session.may_have_committed() && !request.is_read();
                (self.record_failure(&failure, may_have_committed), Reply::Done)
            }
        };
        request.complete(&mut self.history.borrow_mut(), id, self.now_ns(), outcome, &reply);
        if let Some(id) = observed_id {
            let (observed, now_ns) = (&mut *self.observed.borrow_mut(), self.now_ns());
            match request.rolled_back_reads(&session.take_lists_read()) {
                Some((reads, lists)) if outcome == Outcome::Fail => {
                    reads.complete(observed, id, now_ns, Outcome::Ok, &lists);
                }
                _ => request.complete(observed, id, now_ns, outcome, &reply),
            }
        }
        outcome
    }

    /// Counts `failure` for the report and returns the outcome that it implies: `Fail` if the
    /// operation definitely had no effect, otherwise `Info` (unknown). `may_have_committed` is
    /// whether the failed statement could commit a change.
    fn record_failure(&self, failure: &Failure, may_have_committed: bool) -> Outcome {
        let (state, label) = match failure {
            Failure::PreconditionFailed => return Outcome::Fail,
            Failure::Timeout => (None, "timeout"),
            Failure::Sql(error) => match error.code() {
                Some(state) => (Some(state.code()), state.code()),
                None => (None, "connection lost"),
            },
        };
        *self.errors.borrow_mut().entry(label.to_owned()).or_default() += 1;
        outcome_of_error(state, may_have_committed)
    }

    /// Heals the cluster, waits for the clients to stop, and performs the final reads on every
    /// node. Returns a message for each recovery failure or unresponsive node.
    pub async fn end(&self, cluster: &mut Cluster) -> Vec<String> {
        let healed = cluster.heal();
        self.is_stopping.set(true);
        for client in self.clients.take() {
            // This wait is bounded by the timeout of one operation.
            let _ = client.await;
        }
        let mut failures: Vec<String> = healed.err().into_iter().collect();
        for node in cluster.servers() {
            if let Err(last_error) = self.read_all(node.pg).await {
                let seconds = RECOVERY_TIMEOUT.as_secs();
                failures.push(format!(
                    "{} is still unavailable {seconds} s after the last fault: {last_error}",
                    node.name
                ));
            }
        }
        failures
    }

    /// Performs the workload's final reads on `node`, retrying failed ones. Returns the last error
    /// if they have not all succeeded after `RECOVERY_TIMEOUT`.
    async fn read_all(&self, node: SocketAddr) -> Result<(), String> {
        let start = Instant::now();
        let mut reads = self.requests.borrow().final_reads();
        let mut last_error = String::new();
        while !reads.is_empty() {
            if start.elapsed() > RECOVERY_TIMEOUT {
                return Err(last_error);
            }
            match Session::open(node).await {
                Err(error) => last_error = error,
                Ok(session) => {
                    while let Some(read) = reads.last().filter(|_| session.is_usable()) {
                        if self.perform(&session, self.new_process(), read).await != Outcome::Ok {
                            last_error = format!("{read:?} failed");
                            break;
                        }
                        reads.pop();
                    }
                }
            }
            sleep(RECONNECT_DELAY).await;
        }
        Ok(())
    }

    /// Takes the recorded history and error counts. Call this after the clients have stopped.
    pub fn take_history(&self) -> (History, ErrorCounts) {
        (self.history.take(), self.errors.take())
    }

    /// Takes the list-append history that includes the reads of transactions that rolled back.
    pub fn take_observed(&self) -> History {
        self.observed.take()
    }
}
