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

use super::history::{Entry, History, Outcome};
use super::message::Message;
use super::op::Op;
use super::transaction::ATTEMPTS_MAX;
use super::wire::{Answer, Manner, Request, Said, Wire};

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
pub enum Move {
    /// Connect to `node`: over TCP if `has_password` is set, and otherwise over the admin socket.
    Connect {
        node: u16,
        has_password: bool,
    },
    Send(Vec<u8>),
    Close,
    /// Call [`Client::on_timer`] at this time, in nanoseconds. Replaces any earlier timer.
    WakeAt(u64),
}

/// The simulator state that is visible to a client.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub now_ns: u64,
    /// The instances that the client may connect to.
    pub reachable: &'a [u16],
    /// Whether the fault phase is over, so that the client skips its think time.
    pub hurry: bool,
    /// Whether the cluster is fully healthy. The client then waits long enough for a slow response
    /// to fail the response time check.
    pub is_whole: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Away,
    Connecting,
    Greeting,
    Idle,
    Waiting,
    Done,
}

const CONNECT_TIMEOUT_NS: u64 = 2_000_000_000;
const ANSWER_TIMEOUT_NS: u64 = 5_000_000_000;
/// The maximum response time in a fully healed cluster, in nanoseconds.
pub const ANSWER_NS_MAX: u64 = 10_000_000_000;
const RETRIES: u32 = 6;
const _: () = assert!(RETRIES < ATTEMPTS_MAX, "each attempt needs its own list elements");
/// The number of retries after a resource limit error, before the client moves on.
const ROOM_RETRIES: u32 = 1;
/// The maximum pipeline depth. A pipelining client starts a pipeline for one in `PIPELINES_EVERY`
/// requests, and sends the additional requests either at once or at most `PIPELINE_PAUSE_NS` apart.
const PIPELINE_MAX: u64 = 4;
const PIPELINES_EVERY: u64 = 4;
const PIPELINE_PAUSE_NS: u64 = 250_000_000;
/// The maximum delay between a write and a follower client's read, in nanoseconds.
const FOLLOWS_WITHIN_NS: u64 = 16 << 20;

/// A simulated client that uses the protocol `W`.
pub struct Client<W> {
    pub id: u16,
    pub dc: u8,
    pub role: Role,
    requests: Vec<Request>,
    /// The index of the oldest request in flight, or of the next request to send if none is.
    at: usize,
    /// The requests that are awaiting a response, oldest first.
    in_flight: VecDeque<InFlight>,
    /// Whether the latest request was part of a pipeline.
    pipelined: bool,
    /// The number of additional requests to pipeline. The next one is due at `next_send_ns`.
    more: u64,
    more_at_ns: u64,
    /// The time at which the transaction's next statement is due, or `u64::MAX` if none is.
    goes_on_ns: u64,
    /// The time at which the wait for a response times out.
    give_up_ns: u64,
    /// The time at which the current wait for a response began.
    asked_ns: u64,
    attempt: u32,
    process: u32,
    think_ns: u64,
    state: State,
    /// The time at which the current state times out or the next step is due.
    deadline_ns: u64,
    wire: Option<W>,
    connection_failures: u32,
    /// The number of connection attempts, which makes each connection's authentication nonce
    /// unique.
    connections: u32,
    manner: Manner,
    /// The write that was most recently started, until [`Client::take_started_write`] takes it.
    begun: Option<Op>,
    /// Whether this follower client should disconnect once its pending response arrives.
    leaves: bool,
    rng: Rng,
}

impl<W: Wire> Client<W> {
    /// Creates a disconnected client. The setup client always uses the admin socket, and only
    /// workers use the timeouts in the session options.
    pub fn new(
        id: u16,
        dc: u8,
        role: Role,
        requests: Vec<Request>,
        (think_us, manner): (u64, Manner),
        rng: Rng,
    ) -> Self {
        let has_password = manner.has_password && role != Role::Setup;
        let timeout_ms = manner.timeout_ms.filter(|_| role == Role::Worker);
        let follows = matches!(role, Role::Follower { .. });
        let state = if requests.is_empty() && !follows { State::Done } else { State::Away };
        Client {
            id,
            dc,
            role,
            requests,
            at: 0,
            in_flight: VecDeque::new(),
            pipelined: false,
            more: 0,
            more_at_ns: u64::MAX,
            goes_on_ns: u64::MAX,
            give_up_ns: 0,
            asked_ns: 0,
            attempt: 0,
            process: u32::from(id),
            think_ns: think_us * 1_000,
            state,
            deadline_ns: 0,
            wire: None,
            connection_failures: 0,
            connections: 0,
            manner: Manner { has_password, timeout_ms, ..manner },
            begun: None,
            leaves: false,
            rng,
        }
    }

    /// Returns the time at which the client began waiting for a response, or `None` if it is not
    /// waiting.
    pub fn waits_since(&self) -> Option<u64> {
        (self.state == State::Waiting && self.goes_on_ns == u64::MAX).then_some(self.asked_ns)
    }

    /// Returns whether the client has no work left. A follower client also counts as done between
    /// reads.
    pub fn is_done(&self) -> bool {
        self.state == State::Done || (self.follows() && self.at == self.requests.len())
    }

    pub fn has_left(&self) -> bool {
        self.state == State::Done
    }

    fn follows(&self) -> bool {
        matches!(self.role, Role::Follower { .. })
    }

    /// Takes the write that the client has started since the last call, if any.
    pub fn take_begun(&mut self) -> Option<Op> {
        self.begun.take()
    }

    /// Notifies a follower client that the client it follows has started `write`. If both are on
    /// the same instance, this schedules a read of the written row. Otherwise the follower
    /// reconnects.
    pub fn cue(&mut self, now_ns: u64, write: Op, beside: bool, moves: &mut Vec<Move>) {
        if self.state != State::Idle || self.at < self.requests.len() {
            return;
        }
        if !beside {
            moves.push(Move::Close);
            self.away();
            self.due_in(now_ns, 0, moves);
        } else if let Some(read) = write.shown_by() {
            self.requests = vec![Request::Op(read)];
            self.at = 0;
            self.attempt = 0;
            // Choose the delay on a logarithmic scale, so that very short delays are as likely as
            // long ones.
            let doublings = self.rng.below(u64::from(FOLLOWS_WITHIN_NS.ilog2()));
            let pause_ns = self.rng.below(2 << doublings);
            self.due_in(now_ns, pause_ns, moves);
        }
    }

    /// Limits a worker to `more` requests beyond those in flight.
    pub fn shorten(&mut self, more: usize) {
        if self.role == Role::Worker {
            self.requests.truncate(self.at + self.in_flight.len() + more);
        }
    }

    /// Tells a follower client to disconnect, because the client that it follows has finished.
    pub fn leave(&mut self, moves: &mut Vec<Move>) {
        self.leaves = true;
        if self.state != State::Waiting {
            self.finish(moves);
        }
    }

    fn finish(&mut self, moves: &mut Vec<Move>) {
        moves.push(Move::Close);
        self.wire = None;
        self.state = State::Done;
    }

    /// Describes the client's state and current request, for liveness failure messages.
    pub fn describe(&self) -> String {
        let request = self.requests.get(self.at);
        format!("client c{} ({:?}) is {:?} at {request:?}", self.id, self.role, self.state)
    }

    /// Schedules a wakeup in 1 ms if the client is disconnected or idle. Called at startup and when
    /// the fault phase ends.
    pub fn start(&mut self, now_ns: u64, moves: &mut Vec<Move>) {
        if matches!(self.state, State::Away | State::Idle) {
            self.due_in(now_ns, 1_000_000, moves);
        }
    }

    /// Handles the timer: connects, sends the next request or times out, depending on the state.
    pub fn on_timer(&mut self, s: Situation<'_>, history: &mut History, moves: &mut Vec<Move>) {
        if s.now_ns < self.deadline_ns {
            return;
        }
        match self.state {
            State::Away => self.connect(s, moves),
            State::Idle => self.ask(s, history, moves),
            State::Waiting if s.now_ns < self.give_up_ns => {
                let mut bytes = Vec::new();
                self.go_on_within(s.now_ns, &mut bytes);
                self.send_more(s.now_ns, history, &mut bytes);
                if !bytes.is_empty() {
                    moves.push(Move::Send(bytes));
                }
                self.wait(s.now_ns, moves);
            }
            State::Connecting | State::Greeting | State::Waiting => {
                moves.push(Move::Close);
                self.lost(s.now_ns, "timed out", history, moves);
            }
            State::Done => {}
        }
    }

    pub fn on_open(&mut self, now_ns: u64, moves: &mut Vec<Move>) {
        let mut wire = W::new(&format!("c{}x{}", self.id, self.connections), self.manner);
        let mut bytes = Vec::new();
        wire.greet(&mut bytes);
        self.wire = Some(wire);
        self.state = State::Greeting;
        moves.push(Move::Send(bytes));
        self.due_in(now_ns, CONNECT_TIMEOUT_NS, moves);
    }

    pub fn on_closed(&mut self, now_ns: u64, history: &mut History, moves: &mut Vec<Move>) {
        self.lost(now_ns, "connection closed", history, moves);
    }

    /// Handles bytes received from the server.
    ///
    /// # Errors
    ///
    /// Fails if the server violated the protocol or sent a response that the request cannot have.
    pub fn on_bytes(
        &mut self,
        s: Situation<'_>,
        bytes: &[u8],
        history: &mut History,
        moves: &mut Vec<Move>,
    ) -> Result<(), String> {
        let Some(wire) = &mut self.wire else { return Ok(()) };
        let mut out = Vec::new();
        let said = wire.feed(bytes, &mut out)?;
        if let (Some(reads), Some(request)) = (wire.block_reads(), self.in_flight.front()) {
            history.record_block_reads(request.process, reads);
        }
        if !out.is_empty() {
            moves.push(Move::Send(out));
        }
        for said in said {
            match said {
                Said::Ready { warned: true } if self.role == Role::Auditor => {
                    moves.push(Move::Close);
                    self.lost(s.now_ns, "the instance may be stale", history, moves);
                    return Ok(());
                }
                Said::Ready { .. } if self.state == State::Greeting => {
                    self.state = State::Idle;
                    self.connection_failures = 0;
                    self.pause(s, moves);
                }
                Said::Ready { .. } => {}
                Said::Answer(answer) if self.state == State::Waiting => {
                    self.answered(s, answer, history, moves)?;
                }
                Said::Answer(answer) => {
                    return Err(format!("unsolicited response: {answer:?}"));
                }
                Said::Pausing { us } => self.pause_within(s, u64::from(us) * 1_000, moves),
                Said::Goodbye { why, undone } => {
                    moves.push(Move::Close);
                    // None of the pipelined requests was executed either.
                    while undone && let Some(of) = self.in_flight.pop_front() {
                        self.ended(s.now_ns, of, Outcome::Fail(why.clone()), history);
                        self.go_on();
                    }
                    self.lost(s.now_ns, &why, history, moves);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn connect(&mut self, s: Situation<'_>, moves: &mut Vec<Move>) {
        let Some(node) = self.rng.choose(s.reachable).copied() else {
            self.due_in(s.now_ns, 500_000_000, moves);
            return;
        };
        self.state = State::Connecting;
        self.connections += 1;
        moves.push(Move::Connect { node, has_password: self.manner.has_password });
        self.due_in(s.now_ns, CONNECT_TIMEOUT_NS, moves);
    }

    fn ask(&mut self, s: Situation<'_>, history: &mut History, moves: &mut Vec<Move>) {
        let Some(request) = self.requests.get(self.at).copied() else {
            if self.follows() {
                return;
            }
            self.finish(moves);
            return;
        };
        let mut bytes = Vec::new();
        self.send(s.now_ns, request, history, &mut bytes);
        self.pipelined = false;
        self.more = 0;
        let is_talk = matches!(request, Request::Op(op) if op.is_talk());
        let pipelines = W::pipelines(self.id) && !is_talk;
        if pipelines && self.role == Role::Worker && self.attempt == 0 {
            self.draw_pipeline(s.now_ns, history, &mut bytes);
        }
        moves.push(Move::Send(bytes));
        self.state = State::Waiting;
        self.waits_from(s.now_ns, s);
        self.wait(s.now_ns, moves);
    }

    /// Starts the response timeout at `at_ns`.
    fn waits_from(&mut self, at_ns: u64, s: Situation<'_>) {
        // Follower clients keep the short timeout, because their connection may have died unnoticed
        // while it was idle.
        let is_answered = s.is_whole && !self.follows();
        let patience_ns = if is_answered { 2 * ANSWER_NS_MAX } else { ANSWER_TIMEOUT_NS };
        self.asked_ns = at_ns;
        self.give_up_ns = at_ns + patience_ns;
    }

    /// Starts a random think time between two statements of a transaction.
    fn pause_within(&mut self, s: Situation<'_>, average_ns: u64, moves: &mut Vec<Move>) {
        let pause_ns = if s.hurry { 0 } else { self.rng.below(average_ns * 2 + 1) };
        self.goes_on_ns = s.now_ns + pause_ns;
        self.waits_from(self.goes_on_ns, s);
        self.wait(s.now_ns, moves);
    }

    fn go_on_within(&mut self, now_ns: u64, bytes: &mut Vec<u8>) {
        if now_ns >= self.goes_on_ns
            && let Some(wire) = &mut self.wire
        {
            self.goes_on_ns = u64::MAX;
            wire.go_on(bytes);
        }
    }

    /// Sets the timer for the next pipelined request, the next statement or the response timeout,
    /// whichever is first.
    fn wait(&mut self, now_ns: u64, moves: &mut Vec<Move>) {
        let more_at_ns = if self.more > 0 { self.more_at_ns } else { u64::MAX };
        let until_ns = more_at_ns.min(self.goes_on_ns).min(self.give_up_ns);
        // The deadline may have passed already, because slow turns delay responses.
        self.due_in(now_ns, until_ns.saturating_sub(now_ns), moves);
    }

    fn send(&mut self, now_ns: u64, request: Request, history: &mut History, bytes: &mut Vec<u8>) {
        let request = match request {
            Request::Op(op) => {
                let op = op.attempt(self.attempt);
                self.record(now_ns, (self.process, op), Outcome::Invoked, history);
                if !op.is_read() {
                    self.begun = Some(op);
                }
                Request::Op(op)
            }
            setup @ Request::Setup(_) => setup,
        };
        let wire = self.wire.as_mut().expect("an idle client is connected");
        wire.ask(self.id, request, bytes);
        self.in_flight.push_back(InFlight { request, process: self.process });
    }

    /// Randomly decides whether to pipeline further requests after the current one, how many, and
    /// when.
    fn draw_pipeline(&mut self, now_ns: u64, history: &mut History, bytes: &mut Vec<u8>) {
        if self.rng.below(PIPELINES_EVERY) != 0 {
            return;
        }
        self.more = self.rng.range(1, PIPELINE_MAX - 1);
        if self.rng.below(2) == 0 {
            self.more_at_ns = now_ns + 1 + self.rng.below(PIPELINE_PAUSE_NS);
            return;
        }
        while self.more > 0 {
            self.send_more(now_ns, history, bytes);
        }
    }

    /// Sends the next pipelined request, or ends the pipeline if that request cannot be pipelined.
    fn send_more(&mut self, now_ns: u64, history: &mut History, bytes: &mut Vec<u8>) {
        let next = self.requests.get(self.at + self.in_flight.len()).copied();
        let is_one_request = |next: &Request| matches!(next, Request::Op(op) if !op.is_talk());
        let is_free = self.in_flight.back().is_none_or(|last| !leaves_block(last.request));
        let Some(next) = next.filter(|next| self.more > 0 && is_free && is_one_request(next))
        else {
            self.more = 0;
            return;
        };
        self.more -= 1;
        self.more_at_ns = now_ns + 1 + self.rng.below(PIPELINE_PAUSE_NS);
        self.pipelined = true;
        self.process += 1_000;
        self.send(now_ns, next, history, bytes);
    }

    /// Records the outcome of a request. After an unknown outcome, the client switches to a new
    /// process ID.
    fn ended(&mut self, now_ns: u64, of: InFlight, outcome: Outcome, history: &mut History) {
        if matches!(outcome, Outcome::Info(_)) {
            self.process += 1_000;
        }
        if let Request::Op(op) = of.request {
            self.record(now_ns, (of.process, op), outcome, history);
        }
    }

    fn answered(
        &mut self,
        s: Situation<'_>,
        answer: Answer,
        history: &mut History,
        moves: &mut Vec<Move>,
    ) -> Result<(), String> {
        let of = self.in_flight.pop_front().ok_or("response without a request")?;
        let request = of.request;
        let refused = match &answer {
            Answer::Refused { retry, .. } => Some(*retry),
            _ => None,
        };
        let unknown = matches!(answer, Answer::Unknown { .. });
        let no_room = answer.has_no_room();
        if let Request::Op(op) = request {
            let outcome = outcome(op, answer)?;
            self.ended(s.now_ns, of, outcome, history);
        } else if refused == Some(false) {
            return Err(format!("setup failed: {answer:?}"));
        }
        let gives_up = no_room && self.may_lack_room(request);
        let must_succeed = self.must_succeed() && !gives_up;
        let retry = match refused {
            // A follower's read would come too late, and pipelined requests are never retried.
            Some(_) if self.follows() || self.pipelined => false,
            Some(_) if no_room && self.role == Role::Worker => self.attempt < ROOM_RETRIES,
            // Do not retry permanent errors, which an earlier attempt with an unknown outcome can
            // cause.
            Some(retry) => retry && (must_succeed || self.attempt < RETRIES),
            None => unknown && must_succeed,
        };
        if self.leaves {
            self.finish(moves);
            return Ok(());
        }
        if !self.in_flight.is_empty() {
            self.next_request();
            self.waits_from(s.now_ns, s);
            self.wait(s.now_ns, moves);
            return Ok(());
        }
        self.state = State::Idle;
        // Reconnect after some schema operations, to check that other instances have the same
        // catalog.
        let elsewhere = match request {
            Request::Op(Op::CatalogRead) => true,
            Request::Op(Op::Schema { .. }) => self.at.is_multiple_of(2),
            _ => false,
        };
        // Often keep the connection, to test that it remains usable after an error.
        let leaves =
            if unknown { self.at.is_multiple_of(2) } else { retry && self.attempt % 3 == 2 };
        let is_in_block = (unknown || refused.is_some()) && !retry && leaves_block(request);
        if leaves || elsewhere || is_in_block {
            moves.push(Move::Close);
            self.away();
        }
        if retry {
            self.attempt += 1;
            let pause_ns = 20_000_000 << self.attempt.min(5);
            let jitter = self.rng.below(pause_ns);
            self.due_in(s.now_ns, pause_ns / 2 + jitter, moves);
        } else {
            self.next_request();
            if elsewhere {
                self.due_in(s.now_ns, 0, moves);
            } else {
                self.pause(s, moves);
            }
        }
        Ok(())
    }

    /// Handles a lost connection: records the outcome of the requests in flight, which is usually
    /// unknown, and reconnects with exponential backoff.
    fn lost(&mut self, now_ns: u64, why: &str, history: &mut History, moves: &mut Vec<Move>) {
        if self.state == State::Done {
            return;
        }
        let leaves_nothing = self.wire.as_ref().is_some_and(W::leaves_nothing);
        let outcome = if leaves_nothing { Outcome::Fail } else { Outcome::Info };
        self.goes_on_ns = u64::MAX;
        while let Some(of) = self.in_flight.pop_front() {
            self.ended(now_ns, of, outcome(why.to_owned()), history);
            self.go_on();
        }
        if self.leaves {
            self.finish(moves);
            return;
        }
        if self.follows() {
            self.requests.clear();
            self.at = 0;
        }
        self.connection_failures += 1;
        self.away();
        let pause_ns = 10_000_000 << self.connection_failures.min(6);
        let jitter = self.rng.below(pause_ns);
        self.due_in(now_ns, pause_ns / 2 + jitter, moves);
    }

    /// Handles a failed or indeterminate request, by retrying it if it must succeed and skipping it
    /// otherwise.
    fn go_on(&mut self) {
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
    fn may_lack_room(&self, request: Request) -> bool {
        let Request::Op(op) = request else { return false };
        self.manner.tight.is_some_and(|tight| tight.lasts(op))
    }

    fn away(&mut self) {
        self.state = State::Away;
        self.wire = None;
    }

    fn next_request(&mut self) {
        self.at += 1;
        self.attempt = 0;
    }

    fn pause(&mut self, s: Situation<'_>, moves: &mut Vec<Move>) {
        let think_ns = if s.hurry { 0 } else { self.think_ns };
        let pause_ns = if think_ns == 0 { 0 } else { self.rng.below(think_ns * 2) };
        self.due_in(s.now_ns, pause_ns, moves);
    }

    fn due_in(&mut self, now_ns: u64, in_ns: u64, moves: &mut Vec<Move>) {
        self.deadline_ns = now_ns + in_ns;
        moves.push(Move::WakeAt(self.deadline_ns));
    }

    fn record(
        &self,
        time_ns: u64,
        (process, op): (u32, Op),
        outcome: Outcome,
        history: &mut History,
    ) {
        history.push(Entry { time_ns, process, client: self.id, op, outcome });
    }
}

/// Converts the response to `op` into a history outcome. Fails if `op` cannot have such a response.
fn outcome(op: Op, answer: Answer) -> Result<Outcome, String> {
    match answer {
        Answer::Rows(rows) if op.gives_rows() => Ok(Outcome::Ok(rows)),
        Answer::Done { rows } if !op.is_read() && op.rows_written().contains(&rows) => {
            let varies = op.rows_written().start() < op.rows_written().end();
            Ok(Outcome::Ok(if varies { vec![(rows as i64, None)] } else { Vec::new() }))
        }
        Answer::Refused { code, message, .. } => Ok(Outcome::Fail(format!("{code} {message}"))),
        Answer::Unknown { code, message } => Ok(Outcome::Info(format!("{code} {message}"))),
        other => Err(format!("unexpected response to {op:?}: {other:?}")),
    }
}
/// Returns whether `request` can leave the session in an aborted transaction block, in which later
/// statements fail.
fn leaves_block(request: Request) -> bool {
    let message = Message::FailsBehindCommit;
    matches!(request, Request::Op(Op::Message { message: said, .. }) if said == message)
}
