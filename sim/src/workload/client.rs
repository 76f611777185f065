//! A simulated client: a small state machine with the retry logic of a typical application.
//!
//! ```text
//!   Disconnected ──connect──► Handshake ──ready──► Idle ──request──► Waiting ──response──► Idle …
//!        ▲                        │                                     │
//!        └──── rejected, closed or timed out ◄──────────────────────────┘
//! ```
//!
//! A transient error is retried a few times with exponential backoff. A write that is in flight
//! when the connection is lost has an unknown outcome. A worker never retries such a write, and
//! continues under a new process ID, as in Jepsen. Some clients pipeline requests, each under its
//! own process ID, and do not retry them.

use std::collections::VecDeque;

use basalt_core::runtime::Rng;

use super::batched_statements::Message;
use super::databases::{DatabaseAction, UNDEFINED_DATABASE};
use super::history::{Entry, History, Outcome};
use super::op::Op;
use super::protocol::{
    ClientProtocol, ReadOptions, Request, Response, ServerEvent, SessionOptions,
};
use super::transaction::ATTEMPTS_MAX;

/// A request that is awaiting its response.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    request: Request,
    process: u32,
}

/// The purpose of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Creates the tables, retrying each step until it succeeds.
    Setup,
    /// Executes its operations from the plan.
    Worker,
    /// Reads each row that the client `of` has just started to write, on the same instance, because
    /// that is where a dirty read would be visible.
    Follower { of: u16 },
    /// Runs the final reads or writes, retrying each one until it succeeds.
    Auditor,
}

/// An action that a client asks its driver to perform.
#[derive(Debug)]
pub enum ClientAction {
    /// Connect to `node`: over TCP if `has_password` is set, and otherwise over the admin socket.
    Connect {
        node: u16,
        has_password: bool,
    },
    Send(Vec<u8>),
    Close,
    /// Call [`Client::on_timer`] at this time, in nanoseconds. Replaces any earlier timer.
    WakeAt(u64),
    /// Sends an encoded HTTP request to an instance. `number` counts the client's requests.
    Http {
        node: u16,
        number: u32,
        message: Vec<u8>,
    },
}

/// The simulator state that is visible to a client.
#[derive(Clone, Copy, Debug)]
pub struct ClientContext<'a> {
    pub now_ns: u64,
    /// The instances that the client may connect to.
    pub reachable: &'a [u16],
    /// Whether the fault phase is over, so that the client skips its think time.
    pub skip_think_time: bool,
    /// Whether the cluster is fully healthy. The client then waits long enough for a slow response
    /// to fail the response time check.
    pub is_healthy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClientState {
    Disconnected,
    Connecting,
    Handshake,
    Idle,
    Waiting,
    Done,
}

const CONNECT_TIMEOUT_NS: u64 = 2_000_000_000;
const RESPONSE_TIMEOUT_NS: u64 = 5_000_000_000;
/// The maximum response time in a fully healed cluster, in nanoseconds.
pub const RESPONSE_NS_MAX: u64 = 10_000_000_000;
/// The error that the history records when a client stops waiting for a response.
pub const TIMED_OUT: &str = "timed out";
const RETRIES: u32 = 6;
const _: () = assert!(RETRIES < ATTEMPTS_MAX, "each attempt needs its own list elements");
/// The number of retries after a resource limit error, before the client moves on.
const LIMIT_RETRIES: u32 = 1;
/// The maximum pipeline depth. A pipelining client starts a pipeline for one in `PIPELINES_EVERY`
/// requests, and sends the additional requests either at once or at most `PIPELINE_PAUSE_NS` apart.
const PIPELINE_MAX: u64 = 4;
const PIPELINES_EVERY: u64 = 4;
const PIPELINE_PAUSE_NS: u64 = 250_000_000;
/// The maximum delay between a write and a follower client's read, in nanoseconds.
const FOLLOW_DELAY_NS_MAX: u64 = 16 << 20;

/// A simulated client that uses the protocol `W`.
pub struct Client<W> {
    pub id: u16,
    pub dc: u8,
    pub role: Role,
    requests: Vec<Request>,
    /// The index of the oldest request in flight, or of the next request to send if none is.
    position: usize,
    /// The requests that are awaiting a response, oldest first.
    in_flight: VecDeque<InFlight>,
    /// Whether the latest request was part of a pipeline.
    pipelined: bool,
    /// The number of additional requests to pipeline. The next one is due at `next_send_ns`.
    pipeline_left: u64,
    next_send_ns: u64,
    /// The time at which the transaction's next statement is due, or `u64::MAX` if none is.
    resume_ns: u64,
    /// The time at which the wait for a response times out.
    timeout_ns: u64,
    /// The time at which the current wait for a response began.
    wait_start_ns: u64,
    attempt: u32,
    process: u32,
    think_ns: u64,
    state: ClientState,
    /// The time at which the current state times out or the next step is due.
    deadline_ns: u64,
    wire: Option<W>,
    connection_failures: u32,
    /// The number of connection attempts, which makes each connection's authentication nonce
    /// unique.
    connections: u32,
    options: SessionOptions,
    /// The write that this client started most recently, kept until the simulator passes it to the
    /// clients that try to read it before it commits.
    started_write: Option<Op>,
    /// Whether this client, which reads another client's writes, should disconnect once its pending
    /// response arrives.
    is_leaving: bool,
    rng: Rng,
}

impl<W: ClientProtocol> Client<W> {
    /// Creates a disconnected client. The setup client always uses the admin socket, and only
    /// workers use the timeouts in the session options.
    pub fn new(
        id: u16,
        dc: u8,
        role: Role,
        requests: Vec<Request>,
        think_us: u64,
        options: SessionOptions,
        rng: Rng,
    ) -> Self {
        let has_password = options.has_password && role != Role::Setup;
        let timeout_ms = options.timeout_ms.filter(|_| role == Role::Worker);
        let reads = options.reads.and_then(|_| ReadOptions::of_client(id, &requests));
        let follows = matches!(role, Role::Follower { .. });
        let state = if requests.is_empty() && !follows {
            ClientState::Done
        } else {
            ClientState::Disconnected
        };
        Client {
            id,
            dc,
            role,
            requests,
            position: 0,
            in_flight: VecDeque::new(),
            pipelined: false,
            pipeline_left: 0,
            next_send_ns: u64::MAX,
            resume_ns: u64::MAX,
            timeout_ns: 0,
            wait_start_ns: 0,
            attempt: 0,
            process: u32::from(id),
            think_ns: think_us * 1_000,
            state,
            deadline_ns: 0,
            wire: None,
            connection_failures: 0,
            connections: 0,
            options: SessionOptions { has_password, timeout_ms, reads, ..options },
            started_write: None,
            is_leaving: false,
            rng,
        }
    }

    /// Returns the time at which the client began waiting for a response, or `None` if it is not
    /// waiting.
    pub fn waiting_since(&self) -> Option<u64> {
        (self.state == ClientState::Waiting && self.resume_ns == u64::MAX)
            .then_some(self.wait_start_ns)
    }

    /// Returns the operation whose response is due next, if any.
    pub fn oldest_request(&self) -> Option<Op> {
        match self.in_flight.front()?.request {
            Request::Op(op) => Some(op),
            Request::Setup(_) => None,
        }
    }

    /// Returns whether the client has no work left. A follower client also counts as done between
    /// reads.
    pub fn is_done(&self) -> bool {
        self.state == ClientState::Done
            || (self.is_follower() && self.position == self.requests.len())
    }

    pub fn has_left(&self) -> bool {
        self.state == ClientState::Done
    }

    fn is_follower(&self) -> bool {
        matches!(self.role, Role::Follower { .. })
    }

    /// Takes the write that the client has started since the last call, if any.
    pub fn take_started_write(&mut self) -> Option<Op> {
        self.started_write.take()
    }

    /// Notifies a follower client that the client it follows has started `write`. If both are on
    /// the same instance, this schedules a read of the written row. Otherwise the follower
    /// reconnects.
    pub fn on_followed_write(
        &mut self,
        now_ns: u64,
        write: Op,
        same_instance: bool,
        actions: &mut Vec<ClientAction>,
    ) {
        if self.state != ClientState::Idle || self.position < self.requests.len() {
            return;
        }
        if !same_instance {
            actions.push(ClientAction::Close);
            self.disconnect();
            self.set_timer(now_ns, 0, actions);
        } else if let Some(read) = write.observing_read() {
            self.requests = vec![Request::Op(read)];
            self.position = 0;
            self.attempt = 0;
            // Choose the delay on a logarithmic scale, so that very short delays are as likely as
            // long ones.
            let doublings = self.rng.below(u64::from(FOLLOW_DELAY_NS_MAX.ilog2()));
            let pause_ns = self.rng.below(2 << doublings);
            self.set_timer(now_ns, pause_ns, actions);
        }
    }

    /// Shortens the workload to at most `more` requests beyond those in flight. Does nothing unless
    /// the client's role is `Worker`.
    pub fn limit_remaining(&mut self, more: usize) {
        if self.role == Role::Worker {
            self.requests.truncate(self.position + self.in_flight.len() + more);
        }
    }

    /// Makes a client that reads another client's writes disconnect, because the writer has
    /// finished. The disconnect is added to `actions` unless a response is still pending.
    pub fn leave(&mut self, actions: &mut Vec<ClientAction>) {
        self.is_leaving = true;
        if self.state != ClientState::Waiting {
            self.finish(actions);
        }
    }

    fn finish(&mut self, actions: &mut Vec<ClientAction>) {
        actions.push(ClientAction::Close);
        self.wire = None;
        self.state = ClientState::Done;
    }

    /// Describes the client's state and current request, for liveness failure messages.
    pub fn describe(&self) -> String {
        let request = self.requests.get(self.position);
        format!("client c{} ({:?}) is {:?} at {request:?}", self.id, self.role, self.state)
    }

    /// Adds a wakeup 1 ms after `now_ns` to `actions` if the client is disconnected or idle, so
    /// that it starts or resumes its work promptly.
    pub fn start(&mut self, now_ns: u64, actions: &mut Vec<ClientAction>) {
        if matches!(self.state, ClientState::Disconnected | ClientState::Idle) {
            self.set_timer(now_ns, 1_000_000, actions);
        }
    }

    /// Handles the timer: connects, sends the next request or times out, depending on the state.
    pub fn on_timer(
        &mut self,
        context: ClientContext<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) {
        if context.now_ns < self.deadline_ns {
            return;
        }
        match self.state {
            ClientState::Disconnected => self.connect(context, actions),
            ClientState::Idle => self.send_next(context, history, actions),
            ClientState::Waiting if context.now_ns < self.timeout_ns => {
                let mut bytes = Vec::new();
                self.resume_transaction(context.now_ns, &mut bytes);
                self.send_pipelined(context.now_ns, history, &mut bytes);
                if !bytes.is_empty() {
                    actions.push(ClientAction::Send(bytes));
                }
                self.wait(context.now_ns, actions);
            }
            ClientState::Connecting | ClientState::Handshake | ClientState::Waiting => {
                actions.push(ClientAction::Close);
                self.on_disconnect(context.now_ns, TIMED_OUT, history, actions);
            }
            ClientState::Done => {}
        }
    }

    /// Starts the handshake, which is an operation of its own if the plan selects a database.
    pub fn on_open(&mut self, now_ns: u64, history: &mut History, actions: &mut Vec<ClientAction>) {
        self.options.database = None;
        if let Some(request @ Request::Op(op)) = self.requests.get(self.position).copied()
            && let Op::Database { number, action: DatabaseAction::Connect } = op
        {
            self.options.database = Some(number);
            self.record(now_ns, self.process, op, Outcome::Invoked, history);
            self.in_flight.push_back(InFlight { request, process: self.process });
        }
        let mut wire = W::new(&format!("c{}x{}", self.id, self.connections), self.options);
        let mut bytes = Vec::new();
        wire.start_handshake(&mut bytes);
        self.wire = Some(wire);
        self.state = ClientState::Handshake;
        actions.push(ClientAction::Send(bytes));
        self.set_timer(now_ns, CONNECT_TIMEOUT_NS, actions);
    }

    pub fn on_closed(
        &mut self,
        now_ns: u64,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) {
        self.on_disconnect(now_ns, "connection closed", history, actions);
    }

    /// Handles bytes received from the server.
    ///
    /// # Errors
    ///
    /// Fails if the server violated the protocol or sent a response that the request cannot have.
    pub fn on_bytes(
        &mut self,
        context: ClientContext<'_>,
        bytes: &[u8],
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Result<(), String> {
        let Some(wire) = &mut self.wire else { return Ok(()) };
        let mut out = Vec::new();
        let server_events = wire.feed(bytes, &mut out)?;
        if let (Some(reads), Some(request)) = (wire.block_reads(), self.in_flight.front()) {
            history.record_block_reads(request.process, reads);
        }
        if !out.is_empty() {
            actions.push(ClientAction::Send(out));
        }
        for event in server_events {
            match event {
                ServerEvent::Ready { warned: true } if self.role == Role::Auditor => {
                    actions.push(ClientAction::Close);
                    self.on_disconnect(
                        context.now_ns,
                        "the instance may be stale",
                        history,
                        actions,
                    );
                    return Ok(());
                }
                ServerEvent::Ready { .. } if self.state == ClientState::Handshake => {
                    self.state = ClientState::Idle;
                    self.connection_failures = 0;
                    if let Some(login) = self.in_flight.pop_front() {
                        self.record_outcome(
                            context.now_ns,
                            login,
                            Outcome::Ok(Vec::new()),
                            history,
                        );
                        self.next_request();
                    }
                    self.pause(context, actions);
                }
                ServerEvent::Ready { .. } => {}
                ServerEvent::Response(response) if self.state == ClientState::Waiting => {
                    self.on_response(context, response, history, actions)?;
                }
                ServerEvent::Response(response) => {
                    return Err(format!("unsolicited response: {response:?}"));
                }
                ServerEvent::StatementDone { us } => {
                    self.pause_in_transaction(context, u64::from(us) * 1_000, actions)
                }
                ServerEvent::Closed { reason, undone } => {
                    actions.push(ClientAction::Close);
                    if reason.starts_with(UNDEFINED_DATABASE) {
                        self.connection_failures = 0;
                    }
                    // None of the pipelined requests was executed either.
                    while undone && let Some(in_flight) = self.in_flight.pop_front() {
                        self.record_outcome(
                            context.now_ns,
                            in_flight,
                            Outcome::Fail(reason.clone()),
                            history,
                        );
                        self.retry_or_skip();
                    }
                    self.on_disconnect(context.now_ns, &reason, history, actions);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn connect(&mut self, context: ClientContext<'_>, actions: &mut Vec<ClientAction>) {
        let Some(node) = self.rng.choose(context.reachable).copied() else {
            self.set_timer(context.now_ns, 500_000_000, actions);
            return;
        };
        self.state = ClientState::Connecting;
        self.connections += 1;
        actions.push(ClientAction::Connect { node, has_password: self.options.has_password });
        self.set_timer(context.now_ns, CONNECT_TIMEOUT_NS, actions);
    }

    fn send_next(
        &mut self,
        context: ClientContext<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) {
        let Some(request) = self.requests.get(self.position).copied() else {
            if self.is_follower() {
                return;
            }
            self.finish(actions);
            return;
        };
        if !self.enter_database_of(request, actions) {
            return self.set_timer(context.now_ns, 0, actions);
        }
        let mut bytes = Vec::new();
        self.send(context.now_ns, request, history, &mut bytes);
        self.pipelined = false;
        self.pipeline_left = 0;
        let pipelines = W::pipelines(self.id) && may_be_pipelined(request);
        if pipelines && self.role == Role::Worker && self.attempt == 0 {
            self.maybe_pipeline(context.now_ns, history, &mut bytes);
        }
        actions.push(ClientAction::Send(bytes));
        self.state = ClientState::Waiting;
        self.start_timeout(context.now_ns, context);
        self.wait(context.now_ns, actions);
    }

    /// Returns whether `request` can be sent on the current connection. Otherwise closes the
    /// connection, or skips the request if the attempt to connect to its database has failed.
    fn enter_database_of(&mut self, request: Request, actions: &mut Vec<ClientAction>) -> bool {
        let (database, connects) = match request {
            Request::Op(Op::Database { number, action }) if action.is_inside() => {
                (Some(number), action == DatabaseAction::Connect)
            }
            _ => (None, false),
        };
        if database == self.options.database && !connects {
            return true;
        } else if database.is_none() || connects {
            actions.push(ClientAction::Close);
            self.disconnect();
        } else {
            self.next_request();
        }
        false
    }

    /// Starts waiting for a response at `at_ns` and sets the deadline. If `context` reports a
    /// healthy cluster, the deadline is late enough for a slow response to fail the response time
    /// check.
    fn start_timeout(&mut self, at_ns: u64, context: ClientContext<'_>) {
        // Follower clients keep the short timeout, because their connection may have died unnoticed
        // while it was idle.
        let expects_response = context.is_healthy && !self.is_follower();
        let usual_ns =
            self.options.response_timeout_ms.map_or(RESPONSE_TIMEOUT_NS, |ms| ms * 1_000_000);
        let timeout_ns = if expects_response { 2 * RESPONSE_NS_MAX } else { usual_ns };
        self.wait_start_ns = at_ns;
        self.timeout_ns = at_ns + timeout_ns;
    }

    /// Starts a random think time between two statements of a transaction.
    fn pause_in_transaction(
        &mut self,
        context: ClientContext<'_>,
        average_ns: u64,
        actions: &mut Vec<ClientAction>,
    ) {
        let pause_ns = if context.skip_think_time { 0 } else { self.rng.below(average_ns * 2 + 1) };
        self.resume_ns = context.now_ns + pause_ns;
        self.start_timeout(self.resume_ns, context);
        self.wait(context.now_ns, actions);
    }

    fn resume_transaction(&mut self, now_ns: u64, bytes: &mut Vec<u8>) {
        if now_ns >= self.resume_ns
            && let Some(wire) = &mut self.wire
        {
            self.resume_ns = u64::MAX;
            wire.send_next_statement(bytes);
        }
    }

    /// Sets the timer for the next pipelined request, the next statement or the response timeout,
    /// whichever is first.
    fn wait(&mut self, now_ns: u64, actions: &mut Vec<ClientAction>) {
        let more_at_ns = if self.pipeline_left > 0 { self.next_send_ns } else { u64::MAX };
        let until_ns = more_at_ns.min(self.resume_ns).min(self.timeout_ns);
        // The deadline may have passed already, because slow turns delay responses.
        self.set_timer(now_ns, until_ns.saturating_sub(now_ns), actions);
    }

    fn send(&mut self, now_ns: u64, request: Request, history: &mut History, bytes: &mut Vec<u8>) {
        let request = match request {
            Request::Op(op) => {
                let op = op.attempt(self.attempt);
                self.record(now_ns, self.process, op, Outcome::Invoked, history);
                if !op.is_read() {
                    self.started_write = Some(op);
                }
                Request::Op(op)
            }
            setup @ Request::Setup(_) => setup,
        };
        let wire = self.wire.as_mut().expect("an idle client is connected");
        wire.send_request(self.id, request, bytes);
        self.in_flight.push_back(InFlight { request, process: self.process });
    }

    /// Randomly decides whether to pipeline further requests after the current one. They are either
    /// scheduled for later or encoded into `bytes` now and recorded in `history`.
    fn maybe_pipeline(&mut self, now_ns: u64, history: &mut History, bytes: &mut Vec<u8>) {
        if self.rng.below(PIPELINES_EVERY) != 0 {
            return;
        }
        self.pipeline_left = self.rng.range(1, PIPELINE_MAX - 1);
        if self.rng.below(2) == 0 {
            self.next_send_ns = now_ns + 1 + self.rng.below(PIPELINE_PAUSE_NS);
            return;
        }
        while self.pipeline_left > 0 {
            self.send_pipelined(now_ns, history, bytes);
        }
    }

    /// Encodes the next pipelined request into `bytes` and records it in `history`, or ends the
    /// pipeline if that request cannot be pipelined.
    fn send_pipelined(&mut self, now_ns: u64, history: &mut History, bytes: &mut Vec<u8>) {
        let next = self.requests.get(self.position + self.in_flight.len()).copied();
        let is_free =
            self.in_flight.back().is_none_or(|last| !may_leave_aborted_block(last.request));
        let Some(next) =
            next.filter(|next| self.pipeline_left > 0 && is_free && may_be_pipelined(*next))
        else {
            self.pipeline_left = 0;
            return;
        };
        self.pipeline_left -= 1;
        self.next_send_ns = now_ns + 1 + self.rng.below(PIPELINE_PAUSE_NS);
        self.pipelined = true;
        self.process += 1_000;
        self.send(now_ns, next, history, bytes);
    }

    /// Records the `outcome` of the request `in_flight` in `history`, unless it is a setup step.
    /// After an unknown outcome the client takes a new logical process ID, because the request may
    /// still be running.
    fn record_outcome(
        &mut self,
        now_ns: u64,
        in_flight: InFlight,
        outcome: Outcome,
        history: &mut History,
    ) {
        if matches!(outcome, Outcome::Info(_)) {
            self.process += 1_000;
        }
        if let Request::Op(op) = in_flight.request {
            self.record(now_ns, in_flight.process, op, outcome, history);
        }
    }

    fn on_response(
        &mut self,
        context: ClientContext<'_>,
        response: Response,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Result<(), String> {
        let in_flight = self.in_flight.pop_front().ok_or("response without a request")?;
        let request = in_flight.request;
        let refused = match &response {
            Response::Failed { retry, .. } => Some(*retry),
            _ => None,
        };
        let unknown = matches!(response, Response::Unknown { .. });
        let hit_limit = response.is_limit_error();
        if let Request::Op(op) = request {
            let outcome = outcome(op, response)?;
            self.record_outcome(context.now_ns, in_flight, outcome, history);
        } else if refused == Some(false) {
            return Err(format!("setup failed: {response:?}"));
        }
        let gives_up = hit_limit && self.may_hit_limit(request);
        let must_succeed = self.must_succeed() && !gives_up;
        let retry = match refused {
            // A follower's read would come too late, and pipelined requests are never retried.
            Some(_) if self.is_follower() || self.pipelined => false,
            Some(_) if hit_limit && self.role == Role::Worker => self.attempt < LIMIT_RETRIES,
            // Do not retry permanent errors, which an earlier attempt with an unknown outcome can
            // cause.
            Some(retry) => retry && (must_succeed || self.attempt < RETRIES),
            None => unknown && must_succeed,
        };
        if self.is_leaving {
            self.finish(actions);
            return Ok(());
        }
        if !self.in_flight.is_empty() {
            self.next_request();
            self.start_timeout(context.now_ns, context);
            self.wait(context.now_ns, actions);
            return Ok(());
        }
        self.state = ClientState::Idle;
        // Reconnect after some schema operations, to check that other instances have the same
        // catalog.
        let switch_instance = match request {
            Request::Op(Op::CatalogRead) => true,
            Request::Op(Op::Schema { .. }) => self.position.is_multiple_of(2),
            _ => false,
        };
        // Often keep the connection, to test that it remains usable after an error.
        let reconnects =
            if unknown { self.position.is_multiple_of(2) } else { retry && self.attempt % 3 == 2 };
        let is_in_block =
            (unknown || refused.is_some()) && !retry && may_leave_aborted_block(request);
        if reconnects || switch_instance || is_in_block {
            actions.push(ClientAction::Close);
            self.disconnect();
        }
        if retry {
            self.attempt += 1;
            let pause_ns = 20_000_000 << self.attempt.min(5);
            let jitter = self.rng.below(pause_ns);
            self.set_timer(context.now_ns, pause_ns / 2 + jitter, actions);
        } else {
            self.next_request();
            if switch_instance {
                self.set_timer(context.now_ns, 0, actions);
            } else {
                self.pause(context, actions);
            }
        }
        Ok(())
    }

    /// Handles a lost connection: records the outcome of the requests in flight, which is usually
    /// unknown, and reconnects with exponential backoff.
    fn on_disconnect(
        &mut self,
        now_ns: u64,
        reason: &str,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) {
        if self.state == ClientState::Done {
            return;
        }
        let leaves_nothing = self.wire.as_ref().is_some_and(W::aborts_on_disconnect);
        let outcome = if leaves_nothing { Outcome::Fail } else { Outcome::Info };
        self.resume_ns = u64::MAX;
        while let Some(in_flight) = self.in_flight.pop_front() {
            self.record_outcome(now_ns, in_flight, outcome(reason.to_owned()), history);
            self.retry_or_skip();
        }
        if self.is_leaving {
            self.finish(actions);
            return;
        }
        if self.is_follower() {
            self.requests.clear();
            self.position = 0;
        }
        self.connection_failures += 1;
        self.disconnect();
        let pause_ns = 10_000_000 << self.connection_failures.min(6);
        let jitter = self.rng.below(pause_ns);
        self.set_timer(now_ns, pause_ns / 2 + jitter, actions);
    }

    /// Handles a failed or indeterminate request, by retrying it if it must succeed and skipping it
    /// otherwise.
    fn retry_or_skip(&mut self) {
        if self.must_succeed() {
            self.attempt += 1;
        } else {
            self.next_request();
        }
    }

    fn must_succeed(&self) -> bool {
        matches!(self.role, Role::Setup | Role::Auditor)
    }

    /// Returns whether the plan's resource limit may reject `request` even in an idle cluster, so
    /// that retrying is futile.
    fn may_hit_limit(&self, request: Request) -> bool {
        let Request::Op(op) = request else { return false };
        self.options.tight_limit.is_some_and(|tight| tight.persists_when_idle(op))
    }

    fn disconnect(&mut self) {
        self.state = ClientState::Disconnected;
        self.wire = None;
    }

    fn next_request(&mut self) {
        self.position += 1;
        self.attempt = 0;
    }

    fn pause(&mut self, context: ClientContext<'_>, actions: &mut Vec<ClientAction>) {
        let think_ns = if context.skip_think_time { 0 } else { self.think_ns };
        let pause_ns = if think_ns == 0 { 0 } else { self.rng.below(think_ns * 2) };
        self.set_timer(context.now_ns, pause_ns, actions);
    }

    fn set_timer(&mut self, now_ns: u64, in_ns: u64, actions: &mut Vec<ClientAction>) {
        self.deadline_ns = now_ns + in_ns;
        actions.push(ClientAction::WakeAt(self.deadline_ns));
    }

    fn record(&self, time_ns: u64, process: u32, op: Op, outcome: Outcome, history: &mut History) {
        history.push(Entry { time_ns, process, client: self.id, op, outcome });
    }
}

/// Converts the response to `op` into a history outcome. Fails if `op` cannot have such a response.
fn outcome(op: Op, response: Response) -> Result<Outcome, String> {
    match response {
        Response::Rows(rows) if op.returns_rows() => Ok(Outcome::Ok(rows)),
        Response::Done { rows } if !op.is_read() && op.rows_written().contains(&rows) => {
            let varies = op.rows_written().start() < op.rows_written().end();
            Ok(Outcome::Ok(if varies { vec![(rows as i64, None)] } else { Vec::new() }))
        }
        Response::Failed { code, message, .. } => Ok(Outcome::Fail(format!("{code} {message}"))),
        Response::Unknown { code, message } => Ok(Outcome::Info(format!("{code} {message}"))),
        other => Err(format!("unexpected response to {op:?}: {other:?}")),
    }
}

/// Returns whether `request` is one message that does not depend on the session's database.
fn may_be_pipelined(request: Request) -> bool {
    let Request::Op(op) = request else { return false };
    !op.is_multi_statement() && !matches!(op, Op::Database { .. })
}

/// Returns whether `request` can leave the session in an aborted transaction block, in which later
/// statements fail.
fn may_leave_aborted_block(request: Request) -> bool {
    let message = Message::FailsAfterCommit;
    matches!(request, Request::Op(Op::Message { message: sent, .. }) if sent == message)
}
