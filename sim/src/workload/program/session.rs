//! A program's connection to the cluster, with reconnection, timeouts and retries.
//!
//! The client is an `async` function, so that its logic reads in the order in which it runs. There
//! is no executor: the simulator puts one [`Input`] into the shared [`Link`] and polls the function.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use basalt_core::pgwire::client::{Client as PgClient, ClientEvent, CopyEvent, Login};
use basalt_core::runtime::Rng;
use basalt_sqlgen::program::{Namespace, Purpose, Reply, Request};
use bytes::{Bytes, BytesMut};

use super::history::{Exchange, ProgramEvent, ProgramHistory};
use super::wire;
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::multi_statement::{AMBIGUOUS_SQLSTATES, TRANSIENT_SQLSTATES};
use crate::workload::{ClientAction, TIMED_OUT};

pub const SECOND_NS: u64 = 1_000_000_000;
const CONNECT_TIMEOUT_NS: u64 = 2 * SECOND_NS;
/// How long a healthy cluster may take to reply. It is long because simulated time passes after each
/// time slice, and a join of three tables can need thousands of small slices.
const HEALTHY_REPLY_TIMEOUT_NS: u64 = 120 * SECOND_NS;
/// How long a healthy cluster may keep failing the same request, while it still rebalances buckets
/// or other clients change the catalog.
const HEALTHY_RETRIES_NS: u64 = 30 * SECOND_NS;
/// The interval at which a waiting client looks at the state of the cluster.
const WATCH_NS: u64 = SECOND_NS / 4;

/// An event that the simulator delivers to a client.
#[derive(Debug)]
pub enum Input {
    Timer,
    Opened,
    Bytes(Bytes),
    /// The encoded response to the HTTP request with this number.
    Http(u32, Bytes),
    Closed,
}

/// The facts about the simulation that a client may use.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    pub now_ns: u64,
    /// The instances that the client may connect to.
    pub reachable: Vec<u16>,
    pub is_after_faults: bool,
    /// The time since which every instance has been healthy, once the fault phase is over.
    pub healthy_since_ns: Option<u64>,
    /// Whether exactly one replica set is down, and the others have had time to notice.
    pub is_outage: bool,
}

/// A failure that a client can detect without the oracle.
#[derive(Debug)]
pub enum Problem {
    /// The cluster did not serve a request that it had to serve.
    Unavailable(String),
    /// The cluster sent something that is wrong whatever its state.
    Wrong(String),
    /// A plugin broke an invariant of its test.
    Violation(String),
    /// A subscriber received something other than the committed transactions.
    Feed(String),
}

/// The next thing that happens on a replication connection.
#[derive(Debug)]
pub enum StreamEvent {
    Copy(CopyEvent),
    /// The end of the command, or `None` if the connection has been lost.
    Other(Option<ClientEvent>),
    Timeout,
}

/// The reason why a request has no reply that the oracle could judge.
#[derive(Clone, Debug)]
pub struct Interruption {
    pub reason: String,
    /// Whether the request may have taken effect. If so, the connection has been closed.
    pub is_ambiguous: bool,
}

/// The state that the simulator shares with a client's `async` function.
pub struct Link {
    pub view: ClusterView,
    pub input: Option<Input>,
    pub actions: Vec<ClientAction>,
    pub history: ProgramHistory,
    pub requests: Vec<RequestRecord>,
}

/// A request of a session, as the checks of errors need it.
#[derive(Clone, Debug)]
pub struct RequestRecord {
    pub workload: Feature,
    /// The ID of the client, which is set when the run ends.
    pub client: u16,
    pub text: String,
    /// The time at which the request's transaction began.
    pub from_ns: u64,
    pub until_ns: u64,
    /// The time at which the last answered request was sent. A connection can break unnoticed.
    pub last_answered_ns: u64,
    /// The transient error, starting with its SQLSTATE, or the reason for the loss of the reply.
    pub error: Option<String>,
    /// Whether the server may still be executing the request.
    pub is_abandoned: bool,
    pub ends_transaction: bool,
}

/// The retries of one request or transaction.
#[derive(Default)]
pub struct Retries {
    count: u32,
    /// The time of the first failure that was noticed while the cluster was healthy.
    healthy_failure_ns: Option<u64>,
}

/// One client's current connection, if any.
pub struct Session {
    link: Rc<RefCell<Link>>,
    pub namespace: Namespace,
    /// The statement that runs first on each connection.
    pub setup: Request,
    /// The number of the HTTP request whose response is awaited. Other responses are late.
    awaited_http: u32,
    /// The only instance to connect to, or `None` for any.
    pub pinned_node: Option<u16>,
    connection: Option<PgClient>,
    /// The random stream for the choice of instances. It is separate, so that removing statements
    /// from a program does not change the instances.
    nodes: Rng,
    pub rng: Rng,
    workload: Feature,
    /// The time at which the open transaction block began, if there is one.
    block_start_ns: Option<u64>,
    last_answered_ns: u64,
    /// The average pause of [`Session::think`].
    pub think_ns: u64,
    /// How long the client waits for a reply until the cluster has healed.
    pub reply_timeout_ns: u64,
    uses_extended_protocol: bool,
    /// The settings of the startup packet.
    pub settings: &'static [(&'static str, &'static str)],
}

impl Session {
    pub fn new(link: Rc<RefCell<Link>>, plan: &Plan, workload: Feature, mut rng: Rng) -> Session {
        let namespace = link.borrow().history.namespace.clone();
        Session {
            link,
            setup: namespace.request(match workload {
                Feature::Feed => "set search_path = feed",
                Feature::Shared => "set search_path = shared",
                _ => "reset search_path",
            }),
            workload,
            block_start_ns: None,
            last_answered_ns: 0,
            awaited_http: 0,
            namespace,
            pinned_node: None,
            connection: None,
            nodes: rng.fork("nodes"),
            think_ns: SECOND_NS / 100,
            reply_timeout_ns: match (plan.faults.is_empty(), plan.is_dense()) {
                (true, _) => HEALTHY_REPLY_TIMEOUT_NS,
                (false, true) => SECOND_NS * 5 / 2,
                (false, false) => 5 * SECOND_NS,
            },
            uses_extended_protocol: rng.below(2) == 0,
            rng,
            settings: if plan.has(Feature::FollowerReads) {
                &[("read_preference", "replica")]
            } else {
                &[]
            },
        }
    }

    /// Makes the session that of the program in `namespace`.
    pub fn enter(&mut self, namespace: Namespace) {
        self.link.borrow_mut().history.namespace = namespace.clone();
        (self.setup, self.namespace) = (namespace.session_setup(), namespace);
    }

    /// Returns the request for `text`, which may have several statements.
    pub fn request(&self, text: &str) -> Request {
        let purpose = if text.contains(';') { Purpose::MultiStatement } else { Purpose::Other };
        Request { text: text.to_owned(), purpose, ..self.namespace.request("") }
    }

    pub fn view(&self) -> ClusterView {
        self.link.borrow().view.clone()
    }

    pub fn now_ns(&self) -> u64 {
        self.link.borrow().view.now_ns
    }

    /// Appends `event` to the history, and returns its index.
    pub fn record(&self, event: ProgramEvent) -> usize {
        let events = &mut self.link.borrow_mut().history.events;
        events.push(event);
        events.len() - 1
    }

    /// Replaces the event at `index` in the history.
    pub fn amend(&self, index: usize, event: ProgramEvent) {
        self.link.borrow_mut().history.events[index] = event;
    }

    fn act(&self, action: ClientAction) {
        self.link.borrow_mut().actions.push(action);
    }

    pub fn close(&mut self) {
        self.connection = None;
        self.act(ClientAction::Close);
    }

    /// Returns the next input other than a timer, or `None` at `deadline_ns`. The caller must have
    /// set the timer.
    async fn input(&self, deadline_ns: u64) -> Option<Input> {
        poll_fn(|_| {
            let mut link = self.link.borrow_mut();
            match link.input.take() {
                Some(Input::Timer) if link.view.now_ns >= deadline_ns => Poll::Ready(None),
                Some(Input::Http(number, _)) if number != self.awaited_http => Poll::Pending,
                Some(Input::Timer) | None => Poll::Pending,
                input => Poll::Ready(input),
            }
        })
        .await
    }

    /// Sets the timer to fire after `after_ns`, and returns that time.
    pub fn set_timer(&self, after_ns: u64) -> u64 {
        let deadline_ns = self.now_ns() + after_ns;
        self.act(ClientAction::WakeAt(deadline_ns));
        deadline_ns
    }

    /// Passes bytes from the server to the protocol state.
    fn receive(&mut self, bytes: Bytes) -> Result<(), Problem> {
        let Some(connection) = &mut self.connection else { return Ok(()) };
        let received = connection.receive(bytes, &mut BytesMut::new());
        received.map_err(|error| Problem::Wrong(format!("protocol violation: {error}")))
    }

    /// Waits for `duration_ns`. If the connection breaks meanwhile, the next request reports it.
    pub async fn sleep(&mut self, duration_ns: u64) -> Result<(), Problem> {
        let deadline_ns = self.set_timer(duration_ns);
        while let Some(input) = self.input(deadline_ns).await {
            match input {
                Input::Bytes(bytes) => self.receive(bytes)?,
                _ => self.connection = None,
            }
        }
        Ok(())
    }

    /// Sends an encoded HTTP request to a random instance. Returns the response, unless it is late.
    pub async fn http(&mut self, message: Vec<u8>) -> Result<Option<Bytes>, Problem> {
        let node = self.nodes.choose(&self.view().reachable).copied().unwrap_or_default();
        self.act(ClientAction::Http { node, number: self.awaited_http, message });
        let (deadline_ns, mut response) = (self.set_timer(self.reply_timeout_ns), None);
        while response.is_none()
            && let Some(input) = self.input(deadline_ns).await
        {
            match input {
                Input::Http(_, message) => response = Some(message),
                Input::Bytes(bytes) => self.receive(bytes)?,
                _ => self.connection = None,
            }
        }
        self.awaited_http += 1;
        Ok(response)
    }

    /// Waits for a random think time, unless the fault phase is over.
    pub async fn think(&mut self) -> Result<(), Problem> {
        let pause_ns = self.rng.below(2 * self.think_ns + 1);
        if pause_ns == 0 || self.view().is_after_faults {
            Ok(())
        } else {
            self.sleep(pause_ns).await
        }
    }

    /// Waits until the cluster's state satisfies `is_ready`.
    pub async fn wait_until(
        &mut self,
        is_ready: impl Fn(&ClusterView) -> bool,
    ) -> Result<(), Problem> {
        while !is_ready(&self.view()) {
            self.sleep(WATCH_NS).await?;
        }
        Ok(())
    }

    /// Pauses before the next retry, with exponential backoff.
    ///
    /// # Errors
    ///
    /// Fails with `describe` as the message if the attempts keep failing in a healthy cluster.
    pub async fn back_off(&mut self, retries: &mut Retries, describe: &str) -> Result<(), Problem> {
        let view = self.view();
        if view.healthy_since_ns.is_some()
            && view.now_ns
                > *retries.healthy_failure_ns.get_or_insert(view.now_ns) + HEALTHY_RETRIES_NS
        {
            return Err(Problem::Unavailable(format!(
                "a healthy cluster keeps failing {describe}"
            )));
        }
        retries.count += 1;
        let pause_ns = 10_000_000 << retries.count.min(7);
        let jitter_ns = self.rng.below(pause_ns);
        self.sleep(pause_ns / 2 + jitter_ns).await
    }

    /// Returns the next event of the connection, or else why the connection is lost. Closes the
    /// connection if there is no event within `timeout_ns`.
    async fn event(&mut self, timeout_ns: u64) -> Result<Result<ClientEvent, String>, Problem> {
        let deadline_ns = self.set_timer(timeout_ns);
        let reason = loop {
            match self.connection.as_mut().and_then(PgClient::event) {
                Some(ClientEvent::Closed(error)) => {
                    break format!("{} {}", error.code(), error.message());
                }
                Some(event) => return Ok(Ok(event)),
                None => {}
            }
            match self.input(deadline_ns).await {
                Some(Input::Bytes(bytes)) => self.receive(bytes)?,
                Some(_) => break "the connection was closed".to_owned(),
                None => break TIMED_OUT.to_owned(),
            }
        };
        self.close();
        Ok(Err(reason))
    }

    /// Sends the messages that `write` produces.
    pub fn send_bytes(&self, write: impl FnOnce(&mut BytesMut)) {
        let mut bytes = BytesMut::new();
        write(&mut bytes);
        self.act(ClientAction::Send(bytes.into()));
    }

    /// Returns the next event of a replication stream. The caller must have set the timer to
    /// `deadline_ns`.
    pub async fn stream_event(&mut self, deadline_ns: u64) -> Result<StreamEvent, Problem> {
        while let Some(connection) = &mut self.connection {
            if let Some(event) = connection.copy_event() {
                return Ok(StreamEvent::Copy(event));
            }
            if let Some(event) = connection.event() {
                return Ok(StreamEvent::Other(Some(event)));
            }
            match self.input(deadline_ns).await {
                Some(Input::Bytes(bytes)) => self.receive(bytes)?,
                Some(_) => self.connection = None,
                None => return Ok(StreamEvent::Timeout),
            }
        }
        Ok(StreamEvent::Other(None))
    }

    /// Opens a session unless one is open, trying random instances until one accepts.
    pub async fn connect(&mut self) -> Result<(), Problem> {
        let mut retries = Retries::default();
        while self.connection.is_none() {
            let drawn = self.nodes.choose(&self.view().reachable).copied();
            if let Some(node) = self.pinned_node.or(drawn)
                && self.try_connect(node).await?
            {
                self.record(ProgramEvent::Connected { node });
                break;
            }
            self.close();
            self.back_off(&mut retries, "to open a session").await?;
        }
        Ok(())
    }

    async fn try_connect(&mut self, node: u16) -> Result<bool, Problem> {
        self.act(ClientAction::Connect { node, has_password: false });
        let deadline_ns = self.set_timer(CONNECT_TIMEOUT_NS);
        let Some(Input::Opened) = self.input(deadline_ns).await else { return Ok(false) };
        let (connection, startup) = wire::start_connection(self.settings);
        let is_replication = self.settings.iter().any(|(name, _)| *name == "replication");
        self.connection =
            Some(if is_replication { connection.streaming_copies() } else { connection });
        self.act(ClientAction::Send(startup.to_vec()));
        let is_ready = matches!(self.event(CONNECT_TIMEOUT_NS).await?, Ok(ClientEvent::Ready));
        // An instance that cannot confirm that its catalog is current says so in a notice.
        let is_current = self.connection.as_ref().is_some_and(|c| c.startup_notices().is_empty());
        self.block_start_ns = None;
        let setup = self.setup.clone();
        Ok(is_ready && is_current && self.send(&setup).await?.is_ok_and(|r| r.error.is_none()))
    }

    /// Logs in to `node` as the superuser with `password`, and closes the connection. Returns the
    /// SQLSTATE of a refusal, or `None` if there is no answer.
    pub async fn try_password(
        &mut self,
        node: u16,
        password: &str,
    ) -> Result<Option<Result<(), String>>, Problem> {
        let login =
            Login { user: "admin", database: "basalt", password: Some(password), nonce: "n" };
        let (mut client, mut out) = (PgClient::new(login), BytesMut::new());
        self.act(ClientAction::Connect { node, has_password: true });
        let deadline_ns = self.set_timer(CONNECT_TIMEOUT_NS);
        let answer = loop {
            match self.input(deadline_ns).await {
                Some(Input::Opened) => client.startup(&mut out),
                Some(Input::Bytes(bytes)) => client
                    .receive(bytes, &mut out)
                    .map_err(|error| Problem::Wrong(format!("protocol violation: {error}")))?,
                _ => break None,
            }
            match client.event() {
                Some(ClientEvent::Closed(error)) => break Some(Err(error.code().to_owned())),
                Some(_) => break Some(Ok(())),
                None if out.is_empty() => {}
                None => self.act(ClientAction::Send(out.split().into())),
            }
        };
        self.close();
        Ok(answer)
    }

    /// Sends `request` on the current connection, and returns the reply unless it is a transient
    /// error or never arrives.
    pub async fn send(
        &mut self,
        request: &Request,
    ) -> Result<Result<Reply, Interruption>, Problem> {
        let is_healthy = self.view().healthy_since_ns.is_some();
        let timeout_ns = if is_healthy { HEALTHY_REPLY_TIMEOUT_NS } else { self.reply_timeout_ns };
        self.send_with_timeout(request, timeout_ns).await
    }

    /// Sends `request` as [`Session::send`] does, but closes the connection after `timeout_ns`.
    pub async fn send_with_timeout(
        &mut self,
        request: &Request,
        timeout_ns: u64,
    ) -> Result<Result<Reply, Interruption>, Problem> {
        if self.connection.is_none() {
            let reason = "the connection was closed earlier".to_owned();
            return Ok(Err(Interruption { reason, is_ambiguous: false }));
        }
        let sent_ns = self.now_ns();
        let result = self.exchange(request, timeout_ns).await?;
        let (from_ns, lost) = (self.block_start_ns.unwrap_or(sent_ns), result.as_ref().err());
        self.block_start_ns =
            result.as_ref().is_ok_and(|reply| reply.status != b'I').then_some(from_ns);
        // A client that hangs up early is itself the cause of the lost reply.
        let error = lost
            .map(|lost| lost.reason.clone())
            .filter(|reason| reason != TIMED_OUT || timeout_ns >= self.reply_timeout_ns);
        let record = RequestRecord {
            workload: self.workload,
            client: 0,
            text: request.text.clone(),
            from_ns,
            until_ns: self.now_ns(),
            last_answered_ns: self.last_answered_ns,
            error,
            is_abandoned: lost.is_some_and(|lost| lost.is_ambiguous),
            // A rollback outside a block only cleans up after an interruption.
            ends_transaction: self.block_start_ns.is_none()
                && *request != self.setup
                && (from_ns < sent_ns || request.text != "rollback"),
        };
        self.link.borrow_mut().requests.push(record);
        if result.is_ok() {
            self.last_answered_ns = sent_ns;
        }
        Ok(result)
    }

    async fn exchange(
        &mut self,
        request: &Request,
        timeout_ns: u64,
    ) -> Result<Result<Reply, Interruption>, Problem> {
        self.act(ClientAction::Send(wire::encode(request, self.uses_extended_protocol).to_vec()));
        let reply = match self.event(timeout_ns).await? {
            Ok(ClientEvent::Reply(mut reply)) => {
                wire::annotate(&mut reply, &request.text);
                wire::decode(reply)
            }
            Ok(event) => return Err(Problem::Wrong(format!("unexpected {event:?}"))),
            Err(reason) => return Ok(Err(Interruption { reason, is_ambiguous: true })),
        };
        let Some(error) = &reply.error else { return Ok(Ok(reply)) };
        let state = error.sqlstate.as_str();
        let is_ambiguous = AMBIGUOUS_SQLSTATES.contains(&state);
        if is_ambiguous {
            self.close();
        }
        if is_ambiguous || TRANSIENT_SQLSTATES.contains(&state) {
            return Ok(Err(Interruption {
                reason: format!("{state} {}", error.message),
                is_ambiguous,
            }));
        }
        Ok(Ok(reply))
    }

    /// Sends `request`, which must be safe to repeat, until the cluster gives a definite reply.
    pub async fn insist(&mut self, request: Request) -> Result<Exchange, Problem> {
        let mut retries = Retries::default();
        loop {
            self.connect().await?;
            let time_ns = self.now_ns();
            match self.send(&request).await? {
                Ok(reply) => return Ok(Exchange { time_ns, request, reply: Ok(reply) }),
                Err(Interruption { reason, .. }) => {
                    self.back_off(&mut retries, &format!("{request} with: {reason}")).await?;
                }
            }
        }
    }

    /// Sends `request`, which must be safe to repeat, until it succeeds, and returns the reply.
    ///
    /// All errors are retried, because an earlier attempt can still be creating the same object.
    pub async fn require(&mut self, request: &Request) -> Result<Reply, Problem> {
        let mut retries = Retries::default();
        loop {
            let reason = match self.insist(request.clone()).await?.reply {
                Ok(reply) if reply.error.is_none() => return Ok(reply),
                Ok(reply) => reply.to_string(),
                Err(reason) => reason,
            };
            self.back_off(&mut retries, &format!("{request} with: {reason}")).await?;
        }
    }
}
