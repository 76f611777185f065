//! A simulated client, and its interface to the host that drives it.
//!
//! The work of a client is an `async` function of a [`Session`], so that its logic reads in the
//! order in which it runs. There is no executor: the host puts one [`Input`] into the shared
//! [`Link`], polls the function and performs the resulting [`ClientAction`]s.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::Namespace;
use bytes::Bytes;

use super::op::Op;
use super::program::ProgramHistory;
use super::session::Session;
use crate::feature::Feature;
use crate::plan::Plan;

/// An event that the host delivers to a client.
#[derive(Debug)]
pub enum Input {
    /// The timer has fired, or something that the client may be waiting for has changed.
    Timer,
    Opened,
    Bytes(Bytes),
    /// The encoded response to the HTTP request with this number.
    Http(u32, Bytes),
    Closed,
}

/// An action that a client asks its host to perform.
#[derive(Debug)]
pub enum ClientAction {
    /// Connects to `node`: over TCP if `has_password` is set, and otherwise over the admin socket.
    Connect {
        node: u16,
        has_password: bool,
    },
    Send(Bytes),
    Close,
    /// Delivers [`Input::Timer`] at this time, in nanoseconds. Replaces any earlier timer.
    WakeAt(u64),
    /// Delivers [`Input::Timer`] to the client with this ID now.
    Notify(u16),
    /// Sends an encoded HTTP request to an instance. `number` counts the client's requests.
    Http {
        node: u16,
        number: u32,
        message: Vec<u8>,
    },
}

/// The facts about the simulation that a client may use.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    pub now_ns: u64,
    /// The instances that the client may connect to.
    pub reachable: Vec<u16>,
    pub is_before_faults: bool,
    pub is_after_faults: bool,
    /// The time since which every instance has been healthy, once the fault phase is over.
    pub healthy_since_ns: Option<u64>,
    /// Whether the cluster is healthy, and all clients but those that copy it have finished.
    pub is_quiet: bool,
    /// Whether exactly one replica set is down, and the others have had time to notice.
    pub is_outage: bool,
    /// The last time at which a fault may have invalidated replication slots, if there is one.
    pub slots_at_risk_ns: Option<u64>,
    /// The number of operations that a worker may still start, or `None` if there is no limit yet.
    pub operations_left: Option<usize>,
}

/// A failure that a client can detect without the oracle.
#[derive(Debug)]
pub enum Problem {
    /// The cluster did not serve a request that it had to serve.
    Unavailable(String),
    /// The cluster sent something that is wrong whatever its state.
    Wrong(String),
    /// An invariant of the workload is broken.
    Violation(String),
    /// An instance has acted on something whose revocation was acknowledged.
    Revoked(String),
    /// A subscriber received something other than the committed transactions.
    Feed(String),
    /// A transaction ID or a snapshot contradicts the rows or the order of requests.
    Visibility(String),
}

/// A completed request or operation, as the checks of errors need it.
#[derive(Clone, Debug)]
pub struct RequestRecord {
    pub workload: Feature,
    /// The ID of the client, which is set when the run ends.
    pub client: u16,
    /// The instance to which the client was connected.
    pub node: u16,
    /// The fixed operation, or `None` for a request whose SQL is `text`.
    pub op: Option<Op>,
    pub text: String,
    /// The time at which the request's transaction began.
    pub from_ns: u64,
    /// The time at which the request itself was sent.
    pub sent_ns: u64,
    pub until_ns: u64,
    /// The time at which the last answered request was sent. A connection can break unnoticed.
    pub last_answered_ns: u64,
    /// The transient error, starting with its SQLSTATE, or the reason for the loss of the reply.
    pub error: Option<String>,
    /// Whether the server may still be executing the request.
    pub is_abandoned: bool,
    /// Whether the request counts toward the success rate of its workload.
    pub ends_transaction: bool,
}

impl std::fmt::Display for RequestRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.op.iter().try_for_each(|op| write!(f, "{op:?}"))?;
        write!(f, "{} on n{}", self.text, self.node + 1)
    }
}

/// A client's wait for a reply.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub since_ns: u64,
    /// The operation whose reply is due next, if the request is one.
    pub op: Option<Op>,
}

/// The state that the host shares with a client's `async` function.
pub(super) struct Link {
    pub view: ClusterView,
    pub input: Option<Input>,
    pub actions: Vec<ClientAction>,
    pub wait: Option<Wait>,
    pub history: ProgramHistory,
    pub requests: Vec<RequestRecord>,
}

type Task = Pin<Box<dyn Future<Output = Result<(), Problem>>>>;

/// A simulated client. Any input starts it.
pub struct Client {
    pub workload: Feature,
    link: Rc<RefCell<Link>>,
    /// The client's work, or `None` once it has ended.
    task: Option<Task>,
}

impl Client {
    /// Creates a client that runs `work` with a session that has the options of `plan`.
    pub fn new<F: Future<Output = Result<(), Problem>> + 'static>(
        plan: &Plan,
        workload: Feature,
        rng: Rng,
        work: impl FnOnce(Session) -> F,
    ) -> Client {
        let link = Rc::new(RefCell::new(Link {
            view: ClusterView::default(),
            input: None,
            actions: Vec::new(),
            wait: None,
            history: ProgramHistory {
                namespace: Namespace::numbered(0),
                has_homes: plan.has(Feature::Homes),
                events: Vec::new(),
            },
            requests: Vec::new(),
        }));
        let task = work(Session::new(link.clone(), plan, workload, rng));
        Client { workload, link, task: Some(Box::pin(task)) }
    }

    pub fn is_done(&self) -> bool {
        self.task.is_none()
    }

    /// Handles `input`, and returns the actions that the host must perform. A client closes its
    /// connection when its work ends.
    ///
    /// # Errors
    ///
    /// Fails if the cluster violated the protocol or refused work that it had to do.
    pub fn handle(
        &mut self,
        view: ClusterView,
        input: Input,
    ) -> Result<Vec<ClientAction>, Problem> {
        let Some(task) = &mut self.task else { return Ok(Vec::new()) };
        self.link.borrow_mut().view = view;
        self.link.borrow_mut().input = Some(input);
        if let Poll::Ready(result) = task.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            self.task = None;
            result?;
            self.link.borrow_mut().actions.push(ClientAction::Close);
        }
        Ok(std::mem::take(&mut self.link.borrow_mut().actions))
    }

    /// Returns the client's wait for a reply, or `None` if it has no request in flight.
    pub fn wait(&self) -> Option<Wait> {
        self.link.borrow().wait
    }

    /// Describes what the client is doing, for the message of a liveness failure.
    pub fn describe(&self) -> String {
        let link = self.link.borrow();
        let state = link.wait.map_or("is idle".to_owned(), |wait| format!("is at {wait:?}"));
        let last = link.requests.last().map_or("nothing".to_owned(), |request| {
            format!("{request} ({})", request.error.as_deref().unwrap_or("answered"))
        });
        format!("a client of {} {state} after {last}", self.workload.name())
    }

    /// Takes the records of the requests of this client, whose ID is `client`.
    pub fn take_requests(&self, client: u16) -> Vec<RequestRecord> {
        let requests = std::mem::take(&mut self.link.borrow_mut().requests);
        requests.into_iter().map(|request| RequestRecord { client, ..request }).collect()
    }

    pub fn history(&self) -> ProgramHistory {
        self.link.borrow().history.clone()
    }
}
