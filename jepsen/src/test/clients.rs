//! The client tasks of a test run and the history that they record.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use basalt_jepsen::history::{History, Outcome};
use basalt_jepsen::workload::{Reply, Request, Requests, Workload, outcome_of_error};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::session::{Failure, Session};

/// Delay before a client retries a connection.
const RECONNECT: Duration = Duration::from_millis(50);
/// Delay between a client's operations in the set workload, which limits how fast the set grows.
const SET_PAUSE: Duration = Duration::from_millis(5);
/// Time within which each node must serve reads again after all faults are healed.
pub const HEALED_WITHIN: Duration = Duration::from_secs(30);

/// Error counts, keyed by SQLSTATE or, for errors without one, by a short description.
pub type Errors = BTreeMap<String, usize>;

/// The state shared by all clients of a test run. The clients run on one thread, so the history
/// records their events in real-time order.
pub struct Run {
    workload: Workload,
    began: Instant,
    requests: RefCell<Requests>,
    history: RefCell<History>,
    errors: RefCell<Errors>,
    is_over: Cell<bool>,
    next_process: Cell<i64>,
    clients: RefCell<Vec<JoinHandle<()>>>,
}

impl Run {
    /// Creates a run whose clock starts now.
    pub fn new(workload: Workload, seed: u64) -> Rc<Run> {
        Rc::new(Run {
            workload,
            began: Instant::now(),
            requests: RefCell::new(Requests::new(workload, seed)),
            history: RefCell::new(History::new()),
            errors: RefCell::default(),
            is_over: Cell::new(false),
            next_process: Cell::new(0),
            clients: RefCell::default(),
        })
    }

    /// Returns the time elapsed since the start of the run.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn now_ns(&self) -> i64 {
        self.now().as_nanos() as i64
    }

    /// Spawns `count` clients that run until [`Run::end`]. Each connects to one node, assigned
    /// round-robin.
    pub fn start_clients(self: &Rc<Run>, count: usize, cluster: &Cluster) {
        let nodes = cluster.nodes.iter().map(|node| node.pg).cycle();
        let clients = nodes.take(count).map(|node| spawn_local(self.clone().work(node)));
        self.clients.borrow_mut().extend(clients);
    }

    async fn work(self: Rc<Run>, node: SocketAddr) {
        let mut process = self.new_process();
        let mut session = None;
        while !self.is_over.get() {
            let Some(open) = session.take().filter(Session::is_usable) else {
                session = Session::open(node).await.ok();
                if session.is_none() {
                    sleep(RECONNECT).await;
                }
                continue;
            };
            let request = self.requests.borrow_mut().draw();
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

    /// Executes a request, records its invocation and completion in the history, and returns its
    /// outcome.
    async fn perform(&self, session: &Session, process: i64, request: &Request) -> Outcome {
        let id = request.invoke(&mut self.history.borrow_mut(), process, self.now_ns());
        let (outcome, reply) = match session.ask(request).await {
            Ok(reply) => (Outcome::Ok, reply),
            Err(failure) => {
                let may_be_done = session.may_be_done() && !request.is_read();
                (self.failed(&failure, may_be_done), Reply::Done)
            }
        };
        request.complete(&mut self.history.borrow_mut(), id, self.now_ns(), outcome, &reply);
        outcome
    }

    /// Counts an error and returns the outcome that it implies: `Fail` if the operation definitely
    /// had no effect, otherwise `Info`.
    fn failed(&self, failure: &Failure, may_be_done: bool) -> Outcome {
        let (state, words) = match failure {
            Failure::Refused => return Outcome::Fail,
            Failure::Silence => (None, "timeout"),
            Failure::Sql(error) => match error.code() {
                Some(state) => (Some(state.code()), state.code()),
                None => (None, "connection lost"),
            },
        };
        *self.errors.borrow_mut().entry(words.to_owned()).or_default() += 1;
        outcome_of_error(state, may_be_done)
    }

    /// Heals the cluster, waits for the clients to stop, and performs the final reads on every
    /// node. Returns a message for each recovery failure or unresponsive node.
    pub async fn end(&self, cluster: &mut Cluster) -> Vec<String> {
        let healed = cluster.heal();
        self.is_over.set(true);
        for client in self.clients.take() {
            // This wait is bounded by the timeout of one operation.
            let _ = client.await;
        }
        let mut silent: Vec<String> = healed.err().into_iter().collect();
        for node in &cluster.nodes {
            if let Err(last) = self.read_all(node.pg).await {
                let seconds = HEALED_WITHIN.as_secs();
                silent.push(format!(
                    "{} is still unavailable {seconds} s after the last fault: {last}",
                    node.name
                ));
            }
        }
        silent
    }

    /// Performs the workload's final reads on `node`, retrying failed ones. Returns the last error
    /// if they have not all succeeded after `RECOVERY_TIMEOUT`.
    async fn read_all(&self, node: SocketAddr) -> Result<(), String> {
        let begun = Instant::now();
        let mut reads = self.requests.borrow().last_reads();
        let mut last = String::new();
        while !reads.is_empty() {
            if begun.elapsed() > HEALED_WITHIN {
                return Err(last);
            }
            match Session::open(node).await {
                Err(error) => last = error,
                Ok(session) => {
                    while let Some(read) = reads.last().filter(|_| session.is_usable()) {
                        if self.perform(&session, self.new_process(), read).await != Outcome::Ok {
                            last = format!("{read:?} failed");
                            break;
                        }
                        reads.pop();
                    }
                }
            }
            sleep(RECONNECT).await;
        }
        Ok(())
    }

    /// Takes the recorded history and error counts. Call this after the clients have stopped.
    pub fn take_history(&self) -> (History, Errors) {
        (self.history.take(), self.errors.take())
    }
}
