//! The clients that run fixed [operations](Op), with the retry logic of a typical application.
//!
//! A transient error is retried a few times with exponential backoff. A write that is in flight
//! when the connection is lost has an unknown outcome. A worker never retries such a write, and
//! continues under a new process ID, as in Jepsen. Some clients pipeline operations, each under its
//! own process ID, and do not retry them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use basalt_core::pgwire::client::{self, ClientEvent, Login};
use basalt_core::runtime::Rng;

use super::client::{Client, ClientAction, Problem, RequestRecord, Wait};
use super::databases::{self, DatabaseAction, UNDEFINED_DATABASE};
use super::history::{Entry, History, Outcome};
use super::op::Op;
use super::pg::{self, Codec, PASSWORD, QUERY_CANCELED};
use super::protocol::{ReadOptions, Response, SessionOptions, SetupOption, TightLimit};
use super::session::{Retries, SECOND_NS, Session, TIMED_OUT};
use super::transaction::ATTEMPTS_MAX;
use crate::feature::{Dimension, Feature};
use crate::plan::{ClientPlan, NodeTier, Plan};

const RESPONSE_TIMEOUT_NS: u64 = 5 * SECOND_NS;
/// The maximum response time in a fully healed cluster, in nanoseconds.
pub const RESPONSE_NS_MAX: u64 = 10 * SECOND_NS;
const RETRIES: u32 = 6;
const _: () = assert!(RETRIES < ATTEMPTS_MAX, "each attempt needs its own list elements");
/// The number of retries after a resource limit error, before the client moves on.
const LIMIT_RETRIES: u32 = 1;
/// The maximum pipeline depth. A pipelining client starts a pipeline for one in `PIPELINES_EVERY`
/// operations, and sends the additional ones either at once or at most `PIPELINE_PAUSE_NS` apart.
const PIPELINE_MAX: u64 = 4;
const PIPELINES_EVERY: u64 = 4;
const PIPELINE_PAUSE_NS: u64 = SECOND_NS / 4;
/// The binary logarithm of the maximum delay between a write and a follower's read, in nanoseconds.
const FOLLOW_DELAY_DOUBLINGS: u64 = 24;

/// The purpose of a client.
#[derive(Clone)]
pub enum Role {
    /// Executes its operations from the plan, and announces its writes to `followers`.
    Worker { followers: Vec<(u16, Mailbox)> },
    /// Reads each row that a worker has just started to write, on the same instance, because that
    /// is where a dirty read would be visible.
    Follower(Mailbox),
    /// Runs the final reads or writes, retrying each one until it succeeds.
    Auditor,
}

/// The latest announcement of a worker that its follower has not taken.
pub type Mailbox = Rc<Cell<Option<Announcement>>>;

#[derive(Clone, Copy)]
pub enum Announcement {
    /// The worker has sent a write to `node`, which `read` can observe.
    Write {
        node: u16,
        read: Op,
    },
    Finished,
}

/// Returns the client that creates the fixed tables for `options`.
pub fn installer(plan: &Plan, options: &[SetupOption], rng: Rng) -> Client {
    let steps = pg::setup_steps(options);
    Client::new(plan, Feature::Mixed, rng, async move |mut session| {
        session.settings = &[];
        for step in steps {
            let mut retries = Retries::default();
            while let Some(error) = session.insist(session.request(step)).await?.error
                // An earlier attempt can have inserted the rows.
                && error.sqlstate != "23505"
            {
                // An earlier step may still be replicating, or the instances of a tier joining.
                if error.sqlstate != "53200" && !error.message.starts_with("tier \"cold\"") {
                    return Err(Problem::Wrong(format!("{step} failed with: {error:?}")));
                }
                session.back_off(&mut retries, step).await?;
            }
        }
        // A cluster that is still forming may refuse any request.
        session.forget_requests();
        Ok(())
    })
}

/// Returns the client with the ID `id`, which runs the operations of `work` and appends them to
/// `history`.
pub fn client(
    plan: &Plan,
    id: u16,
    role: Role,
    work: ClientPlan,
    history: &Rc<RefCell<History>>,
    rng: Rng,
) -> Client {
    let mut options = plan.session_options();
    options.timeout_ms.take_if(|_| !matches!(role, Role::Worker { .. }));
    // An arbiter accepts clients only on its admin socket.
    let is_arbiter = |node| plan.topology.tier_of(node) == NodeTier::Arbiter;
    options.has_password &= !work.stays_on.is_some_and(is_arbiter);
    options.reads = options.reads.and_then(|_| ReadOptions::of_client(id, &work.ops));
    // The probes of an outage use the registers beside any workload.
    let workload =
        plan.features.iter().find(|feature| feature.dimension() == Dimension::Operations);
    Client::new(plan, workload.copied().unwrap_or(Feature::Registers), rng, |mut session| {
        (session.think_ns, session.pinned_node) = (work.think_us * 1_000, work.stays_on);
        let runner = Runner {
            session,
            id,
            role,
            options,
            is_calm: plan.faults.is_empty(),
            refusing_nodes: (0..plan.topology.tiers.len() as u16)
                .filter(|node| options.has_password && is_arbiter(*node))
                .collect(),
            history: history.clone(),
            codec: Codec::new(id, options),
            database: None,
            in_flight: VecDeque::new(),
            process: id.into(),
            logins: 0,
            last_answered_ns: 0,
        };
        runner.run(work.ops)
    })
}

/// An operation that is awaiting its response.
struct InFlight {
    op: Op,
    process: u32,
    since_ns: u64,
    /// The size of its first message.
    bytes: u64,
}

struct Runner {
    session: Session,
    id: u16,
    role: Role,
    options: SessionOptions,
    is_calm: bool,
    /// The nodes that are known to refuse this client.
    refusing_nodes: Vec<u16>,
    history: Rc<RefCell<History>>,
    codec: Codec,
    /// The number of the connection's database, or `None` for the default database.
    database: Option<usize>,
    /// The operations that are awaiting a response, oldest first.
    in_flight: VecDeque<InFlight>,
    process: u32,
    /// The number of logins, which makes each authentication nonce unique.
    logins: u32,
    /// The time at which the last successful operation was sent.
    last_answered_ns: u64,
}

impl Runner {
    async fn run(mut self, mut ops: Vec<Op>) -> Result<(), Problem> {
        if let Role::Follower(mailbox) = self.role.clone() {
            return self.follow(mailbox).await;
        }
        let (mut at, mut attempt) = (0, 0);
        loop {
            if let (Role::Worker { .. }, Some(left)) =
                (&self.role, self.session.view().operations_left)
            {
                ops.truncate(at + left);
            }
            let Some(&op) = ops.get(at) else { break };
            if !self.enter_database_of(op).await? {
                at += 1;
                continue;
            }
            let (sent, response) = self.exchange(&ops[at..], attempt).await?;
            at += sent - 1;
            let retries = sent == 1 && self.should_retry(op, response.as_ref(), attempt);
            if response.as_ref().is_some_and(|response| {
                reconnects(ops[at], at, response, retries.then_some(attempt))
            }) {
                self.session.close();
            }
            (at, attempt) = if retries { (at, attempt + 1) } else { (at + 1, 0) };
            if retries || response.is_none() {
                self.back_off(attempt + 1).await?;
            } else if self.session.is_connected() {
                self.think().await?;
            }
        }
        self.announce(Announcement::Finished);
        Ok(())
    }

    /// Reads the writes that are announced in `mailbox`, until their worker has finished.
    async fn follow(&mut self, mailbox: Mailbox) -> Result<(), Problem> {
        loop {
            self.idle(u64::MAX, |_| mailbox.get().is_some()).await?;
            match mailbox.take() {
                Some(Announcement::Write { node, read })
                    if self.session.is_connected() && self.session.node == node =>
                {
                    // On a logarithmic scale, very short delays are as likely as long ones.
                    let doublings = self.session.rng.below(FOLLOW_DELAY_DOUBLINGS);
                    let delay_ns = self.session.rng.below(2 << doublings);
                    self.idle(delay_ns, |_| false).await?;
                    if self.session.is_connected() {
                        self.exchange(&[read], 0).await?;
                    }
                }
                Some(Announcement::Write { node, .. }) => {
                    let is_open = self.session.dial(node, self.options.has_password).await;
                    if is_open {
                        self.log_in(None).await?.ok();
                    }
                }
                Some(Announcement::Finished) => return Ok(()),
                None => {}
            }
            // The writes that have started meanwhile are too old to be read in time.
            mailbox.set(mailbox.get().filter(|last| matches!(last, Announcement::Finished)));
        }
    }

    fn announce(&self, announcement: Announcement) {
        let Role::Worker { followers } = &self.role else { return };
        for (id, mailbox) in followers {
            mailbox.set(Some(announcement));
            self.session.act(ClientAction::Notify(*id));
        }
    }

    /// Returns whether to repeat `op` after its `attempt` has got `response`, or has lost the
    /// connection.
    fn should_retry(&self, op: Op, response: Option<&Response>, attempt: u32) -> bool {
        let is_auditor = matches!(self.role, Role::Auditor);
        let is_at_limit = response.is_some_and(Response::is_limit_error);
        // The plan's resource limit can reject some operations even in an idle cluster.
        let is_futile = is_at_limit
            && self.options.tight_limit.is_some_and(|tight| tight.persists_when_idle(op));
        match response {
            Some(Response::Failed { .. }) if is_at_limit && !is_auditor => attempt < LIMIT_RETRIES,
            Some(Response::Failed { retry, .. }) => {
                *retry && (is_auditor && !is_futile || attempt < RETRIES)
            }
            Some(Response::Unknown { .. }) | None => is_auditor,
            Some(Response::Done { .. } | Response::Rows(_)) => false,
        }
    }

    /// Waits for `duration_ns`, until `is_over` holds or until the connection is lost.
    async fn idle(
        &mut self,
        duration_ns: u64,
        is_over: impl Fn(&Session) -> bool,
    ) -> Result<(), Problem> {
        match self.session.next_event(duration_ns, is_over).await? {
            Some(Ok(event)) => Err(Problem::Wrong(format!("unsolicited {event:?}"))),
            _ => Ok(()),
        }
    }

    async fn think(&mut self) -> Result<(), Problem> {
        let pause_ns = self.session.rng.below(2 * self.session.think_ns + 1);
        self.idle(pause_ns, Session::is_after_faults).await
    }

    async fn back_off(&mut self, failures: u32) -> Result<(), Problem> {
        let pause_ns = 10_000_000 << failures.min(6);
        let jitter_ns = self.session.rng.below(pause_ns);
        self.idle(pause_ns / 2 + jitter_ns, |_| false).await
    }

    /// Connects to the database in which `op` runs. Returns `false` if there is nothing to send,
    /// because `op` was that login, or because the login before it has failed.
    async fn enter_database_of(&mut self, op: Op) -> Result<bool, Problem> {
        let (database, is_login) = match op {
            Op::Database { number, action } if action.is_inside() => {
                (Some(number), action == DatabaseAction::Connect)
            }
            _ => (None, false),
        };
        if database.is_some() && !is_login {
            return Ok(database == self.database && self.session.is_connected());
        } else if is_login || self.database.is_some() {
            self.session.close();
        }
        let mut failures = 0;
        while !self.session.is_connected() {
            let is_auditor = matches!(self.role, Role::Auditor);
            if self.session.is_after_faults() && !is_auditor {
                self.session.pinned_node = None;
            }
            if let Some(node) = self.session.choose_node()
                && !(is_login && self.refusing_nodes.contains(&node))
                && self.session.dial(node, self.options.has_password).await
            {
                if is_login {
                    return self.run_login(op, database).await.map(|()| false);
                }
                // An auditor must not read a catalog that may be stale.
                if self.log_in(None).await?.is_ok_and(|is_current| is_current || !is_auditor) {
                    self.think().await?;
                    continue;
                }
            }
            self.session.close();
            failures += 1;
            self.back_off(failures).await?;
        }
        Ok(true)
    }

    /// Runs `op`, which is the login to `database`.
    async fn run_login(&mut self, op: Op, database: Option<usize>) -> Result<(), Problem> {
        self.invoke(op, 0);
        match self.log_in(database).await? {
            Ok(_) => self.complete(Outcome::Ok(Vec::new())),
            Err(reason) => {
                self.lose_connection(&reason);
                self.back_off(1).await?;
            }
        }
        Ok(())
    }

    /// Logs in on a new connection and sets its timeouts. Returns as [`Session::log_in`] does.
    async fn log_in(&mut self, database: Option<usize>) -> Result<Result<bool, String>, Problem> {
        let options = self.options;
        (self.database, self.codec) = (database, Codec::new(self.id, options));
        self.logins += 1;
        let login = Login {
            user: "admin",
            database: databases::name(database),
            password: options.has_password.then_some(PASSWORD),
            nonce: &format!("c{}x{}", self.id, self.logins),
        };
        let staleness = options.reads.unwrap_or_default().max_staleness_ms.to_string();
        let settings = options.reads.map(|reads| {
            let preference = if reads.includes_leader { "any" } else { "replica" };
            [("read_preference", preference), ("max_staleness", &staleness)]
        });
        let opened = self.session.log_in(login, settings.as_slice().as_flattened()).await?;
        let (Ok(_), Some(ms)) = (&opened, options.timeout_ms) else { return Ok(opened) };
        let sql = format!(
            "SET statement_timeout = {ms}; SET lock_timeout = {ms}; \
             SET idle_in_transaction_session_timeout = {ms}"
        );
        self.session.send_bytes(|out| client::query(out, &sql));
        match self.session.event(RESPONSE_TIMEOUT_NS).await? {
            Ok(ClientEvent::Reply(client::Reply { error: Some(error), .. })) => {
                if error.code() != QUERY_CANCELED || !options.may_be_canceled {
                    return Err(Problem::Wrong(format!("could not set the timeouts: {error}")));
                }
                self.session.close();
                Ok(Err(error.to_string()))
            }
            event => Ok(event.and(opened)),
        }
    }

    /// Returns how many of `ops` to send without waiting for their responses.
    fn pipeline_depth(&mut self, ops: &[Op], attempt: u32) -> usize {
        let may_pipeline =
            matches!(self.role, Role::Worker { .. }) && self.id % 4 == 1 && attempt == 0;
        if !may_pipeline || self.session.rng.below(PIPELINES_EVERY) != 0 {
            return 1;
        }
        let is_one_message =
            |op: &Op| !op.is_multi_statement() && !matches!(op, Op::Database { .. });
        let can_follow = |pair: &&[Op]| pair.iter().all(is_one_message);
        let more = self.session.rng.range(1, PIPELINE_MAX - 1) as usize;
        1 + ops.windows(2).take_while(can_follow).take(more).count()
    }

    /// Runs the first of `ops`, and sometimes pipelines the next ones. Returns how many it has
    /// sent, and the last response unless the connection was lost.
    async fn exchange(
        &mut self,
        ops: &[Op],
        attempt: u32,
    ) -> Result<(usize, Option<Response>), Problem> {
        let depth = self.pipeline_depth(ops, attempt);
        let gap_ns = self.session.rng.below(2) * PIPELINE_PAUSE_NS;
        // `due_ns` is the time of the next pipelined operation, or of a transaction's next
        // statement.
        let (mut sent, mut due_ns) = (0, 0);
        let mut deadline_ns = self.start_wait(ops[0]);
        loop {
            let now_ns = self.session.now_ns();
            if now_ns >= due_ns && sent < depth {
                self.send(ops[sent].attempt(attempt));
                sent += 1;
                due_ns = if sent < depth {
                    now_ns + self.session.rng.below(gap_ns + 1)
                } else {
                    u64::MAX
                };
                continue;
            } else if now_ns >= due_ns {
                self.session.send_bytes(|out| self.codec.encode_next_statement(out));
                (due_ns, deadline_ns) = (u64::MAX, self.start_wait(ops[0]));
            }
            let timeout_ns = due_ns.min(deadline_ns).saturating_sub(now_ns);
            let reply = match self.session.next_event(timeout_ns, |_| false).await? {
                Some(Ok(ClientEvent::Reply(reply))) => reply,
                Some(Ok(event)) => return Err(Problem::Wrong(format!("unexpected {event:?}"))),
                None if self.session.now_ns() < deadline_ns => continue,
                lost => {
                    self.lose_connection(
                        &lost.and_then(Result::err).unwrap_or(TIMED_OUT.to_owned()),
                    );
                    return Ok((sent, None));
                }
            };
            self.session.set_wait(None);
            let Some(response) = self.receive(reply).map_err(Problem::Wrong)? else {
                let average_us =
                    if self.session.is_after_faults() { 0 } else { self.codec.pause_us() };
                due_ns = self.session.now_ns()
                    + self.session.rng.below(u64::from(average_us) * 2_000 + 1);
                deadline_ns = u64::MAX;
                continue;
            };
            match self.in_flight.front() {
                Some(next) => deadline_ns = self.start_wait(next.op),
                None => return Ok((sent, Some(response))),
            }
        }
    }

    /// Starts to wait for a reply to `op`, and returns the deadline. In a healthy cluster, that is
    /// late enough for a slow reply to fail the response time check.
    fn start_wait(&self, op: Op) -> u64 {
        let view = self.session.view();
        self.session.set_wait(Some(Wait { since_ns: view.now_ns, op: Some(op) }));
        // A follower's connection may have died unnoticed while it was idle.
        let expects_reply = (self.is_calm || view.healthy_since_ns.is_some())
            && !matches!(self.role, Role::Follower(_));
        let usual_ns =
            self.options.response_timeout_ms.map_or(RESPONSE_TIMEOUT_NS, |ms| ms * 1_000_000);
        view.now_ns + if expects_reply { 2 * RESPONSE_NS_MAX } else { usual_ns }
    }

    fn send(&mut self, op: Op) {
        let mut bytes = 0;
        self.session.send_bytes(|out| {
            self.codec.encode(op, out);
            bytes = out.len() as u64;
        });
        self.invoke(op, bytes);
        if let Some(read) = op.observing_read() {
            self.announce(Announcement::Write { node: self.session.node, read });
        }
    }

    /// Handles `reply` to the oldest operation. Returns its response, unless it has more
    /// statements.
    fn receive(&mut self, reply: client::Reply) -> Result<Option<Response>, String> {
        let InFlight { op, process, .. } = self.in_flight[0];
        let response = self.codec.interpret(op, reply)?;
        if let Some(reads) = self.codec.block_reads() {
            self.history.borrow_mut().record_block_reads(process, reads);
        }
        if let Some(response) = &response {
            self.complete(outcome(op, response.clone())?);
        }
        Ok(response)
    }

    /// Closes the connection, and records the outcome of the operations in flight.
    fn lose_connection(&mut self, reason: &str) {
        self.session.close();
        // The server executes neither a message that is too long nor any later one.
        let bytes_max = match self.options.tight_limit {
            Some(TightLimit::Message { bytes }) => bytes,
            _ => u64::MAX,
        };
        let has_no_effect = self.codec.aborts_on_disconnect()
            || ["40001", UNDEFINED_DATABASE].iter().any(|code| reason.starts_with(code))
            || reason.starts_with("08P01")
                && self.in_flight.iter().any(|sent| sent.bytes > bytes_max);
        let outcome = if has_no_effect { Outcome::Fail } else { Outcome::Info };
        while !self.in_flight.is_empty() {
            self.complete(outcome(reason.to_owned()));
        }
    }

    fn invoke(&mut self, op: Op, bytes: u64) {
        // A process has at most one operation in flight.
        self.process += if self.in_flight.is_empty() { 0 } else { 1_000 };
        let (time_ns, process) = (self.session.now_ns(), self.process);
        self.history.borrow_mut().push(Entry {
            time_ns,
            process,
            client: self.id,
            op,
            outcome: Outcome::Invoked,
        });
        self.in_flight.push_back(InFlight { op, process, since_ns: time_ns, bytes });
    }

    /// Records the `outcome` of the oldest operation.
    fn complete(&mut self, outcome: Outcome) {
        let InFlight { op, process, since_ns, .. } =
            self.in_flight.pop_front().expect("an operation is in flight");
        let is_abandoned = matches!(outcome, Outcome::Info(_));
        self.process += if is_abandoned { 1_000 } else { 0 };
        // The other checks verify the errors that follow from the rows or the schema.
        let is_transient = |error: &&String| {
            let code = error.split(' ').next().unwrap_or_default();
            code.starts_with("40") || !op.may_fail_with(code)
        };
        let error = match &outcome {
            Outcome::Fail(error) | Outcome::Info(error) => {
                Some(error).filter(is_transient).cloned()
            }
            _ => None,
        };
        self.session.record_request(RequestRecord {
            op: Some(op),
            last_answered_ns: self.last_answered_ns,
            is_abandoned,
            ends_transaction: true,
            ..self.session.request_record("", since_ns, error)
        });
        if matches!(outcome, Outcome::Ok(_)) {
            self.last_answered_ns = since_ns;
        }
        let time_ns = self.session.now_ns();
        self.history.borrow_mut().push(Entry { time_ns, process, client: self.id, op, outcome });
    }
}

/// Returns whether a client opens a new connection after `response` to `op`, which is at index
/// `at`. `retried` is the number of the attempt if another one follows.
fn reconnects(op: Op, at: usize, response: &Response, retried: Option<u32>) -> bool {
    // The other instances must have the same catalog.
    let switches = matches!(op, Op::Schema { .. }) && at.is_multiple_of(2);
    // The connection is often kept after an error, to test that it remains usable.
    let gives_up = match response {
        Response::Unknown { .. } => at.is_multiple_of(2),
        _ => retried.is_some_and(|attempt| attempt % 3 == 2),
    };
    switches || gives_up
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
