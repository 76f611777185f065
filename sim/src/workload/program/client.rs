//! The client that runs one program: it retries transactions, resolves unknown outcomes, and finally
//! audits the database through every instance.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::audit::{self, Audience};
use basalt_sqlgen::program::{Namespace, Program, Purpose, Request, Requests, Transaction};

use super::history::{Attempt, AttemptOutcome, Exchange, ProgramEvent, ProgramHistory};
use super::session::{
    ClusterView, Input, Link, Problem, RequestRecord, Retries, SECOND_NS, Session,
};
use super::{Markers, SqlPlan, outage};
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{ClientAction, RESPONSE_NS_MAX};

/// How long the cluster must have been healthy before an unmarked transaction counts as finished.
const SETTLE_NS: u64 = RESPONSE_NS_MAX + 2 * SECOND_NS;
/// The shortest wait before a client hangs up. The wait is drawn from a logarithmic scale with
/// `HANG_UP_DOUBLINGS` steps, so that it ends in every phase of both fast and slow statements.
const HANG_UP_NS_MIN: u64 = 50_000;
const HANG_UP_DOUBLINGS: u64 = 12;

type Task = Pin<Box<dyn Future<Output = Result<(), Problem>>>>;

/// A simulated client whose work is an `async` function of a [`Session`].
pub struct ProgramClient {
    pub workload: Feature,
    link: Rc<RefCell<Link>>,
    /// The client's work, or `None` once it has ended.
    task: Option<Task>,
}

impl ProgramClient {
    /// Creates the client for the program at index `number` in `sql`. Any input starts it.
    pub fn new(plan: &Plan, sql: &SqlPlan, number: usize, rng: Rng) -> ProgramClient {
        let SqlPlan { markers, hang_up_percent, .. } = *sql;
        ProgramClient::with_task(plan, Feature::Programs, rng, |mut session| {
            session.enter(Namespace::numbered(number as u64));
            session.think_ns = sql.think_us * 1_000;
            if !plan.faults.is_empty() {
                session.reply_timeout_ns = sql.reply_timeout_ms * 1_000_000;
            }
            let runner = Runner { session, markers, hang_up_percent, last_marker: 0 };
            runner.run(sql.programs[number].clone(), sql.checks_outage && number == 0)
        })
    }

    /// Creates a client that runs `work` with a session that has the options of `plan`.
    pub fn with_task<F: Future<Output = Result<(), Problem>> + 'static>(
        plan: &Plan,
        workload: Feature,
        rng: Rng,
        work: impl FnOnce(Session) -> F,
    ) -> ProgramClient {
        let namespace = Namespace::numbered(0);
        let history = ProgramHistory { namespace, events: Vec::new() };
        let link = Link {
            view: ClusterView::default(),
            input: None,
            actions: Vec::new(),
            history,
            requests: Vec::new(),
        };
        let link = Rc::new(RefCell::new(link));
        let task = work(Session::new(link.clone(), plan, workload, rng));
        ProgramClient { workload, link, task: Some(Box::pin(task)) }
    }

    pub fn is_done(&self) -> bool {
        self.task.is_none()
    }

    /// Handles `input`, and returns the actions that the simulator must perform.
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
        }
        Ok(std::mem::take(&mut self.link.borrow_mut().actions))
    }

    /// Takes the records of the requests of this client, whose ID is `client`.
    pub fn take_requests(&self, client: u16) -> Vec<RequestRecord> {
        self.link
            .borrow_mut()
            .requests
            .drain(..)
            .map(|request| RequestRecord { client, ..request })
            .collect()
    }

    pub fn history(&self) -> ProgramHistory {
        self.link.borrow().history.clone()
    }
}

struct Runner {
    session: Session,
    markers: Markers,
    hang_up_percent: u64,
    last_marker: u64,
}

impl Runner {
    async fn run(mut self, program: Program, checks_outage: bool) -> Result<(), Problem> {
        for request in self.session.namespace.database_setup() {
            self.session.require(&request).await?;
        }
        if checks_outage {
            outage::check(&mut self.session).await?;
        }
        for transaction in &program.transactions {
            match transaction {
                Transaction::Audit => self.recorded_audit().await?,
                Transaction::Reconnect => self.session.close(),
                _ => self.run_until_finished(transaction).await?,
            }
        }
        self.session.wait_until(|view| view.healthy_since_ns.is_some()).await?;
        for node in self.session.view().reachable {
            self.session.close();
            self.session.pinned_node = Some(node);
            self.recorded_audit().await?;
        }
        self.session.close();
        Ok(())
    }

    /// Repeats `transaction` until an attempt is not interrupted, or is known to have committed.
    async fn run_until_finished(&mut self, transaction: &Transaction) -> Result<(), Problem> {
        let mut retries = Retries::default();
        let mut hang_up_percent = self.hang_up_percent;
        while let Some(failure) = self.attempt(transaction, hang_up_percent).await? {
            self.session.back_off(&mut retries, &failure).await?;
            // A long transaction would otherwise rarely finish.
            hang_up_percent /= 2;
        }
        Ok(())
    }

    fn next_marker(&mut self, transaction: &Transaction) -> Option<u64> {
        let is_marked = match self.markers {
            Markers::None => false,
            Markers::Dml => transaction.writes() && !transaction.has_ddl(),
            Markers::All => transaction.writes(),
        };
        self.last_marker += 1;
        is_marked.then_some(self.last_marker)
    }

    /// Runs `transaction` once and records it. Returns a description of the interruption if the
    /// transaction should be repeated. If it is marked, `hang_up_percent` of its requests hardly
    /// wait for their reply.
    async fn attempt(
        &mut self,
        transaction: &Transaction,
        hang_up_percent: u64,
    ) -> Result<Option<String>, Problem> {
        self.session.connect().await?;
        let marker = self.next_marker(transaction);
        let mut requests = Requests::new(transaction, &self.session.namespace, marker);
        let (mut exchanges, mut status) = (Vec::new(), b'I');
        let mut interrupted = None;
        while let Some(request) = requests.next(status).filter(|_| interrupted.is_none()) {
            self.session.think().await?;
            let time_ns = self.session.now_ns();
            let reply = if marker.is_some() && self.session.rng.below(100) < hang_up_percent {
                let timeout_ns = HANG_UP_NS_MIN << self.session.rng.below(HANG_UP_DOUBLINGS);
                self.session.send_with_timeout(&request, timeout_ns).await?
            } else {
                self.session.send(&request).await?
            };
            let reply = reply.map_err(|interruption| {
                interrupted = Some((request.clone(), interruption.clone()));
                interruption.reason
            });
            status = reply.as_ref().map_or(status, |reply| reply.status);
            exchanges.push(Exchange { time_ns, request, reply });
        }
        let is_probe = matches!(transaction, Transaction::Probe(_));
        let Some((request, interruption)) = interrupted else {
            let outcome = if is_probe { AttemptOutcome::Probed } else { outcome_of(&exchanges) };
            self.session.record(ProgramEvent::Attempt(Attempt { exchanges, outcome }));
            if transaction.ends_session() {
                self.session.close();
            }
            return Ok(None);
        };
        let would_commit = status == b'I' || status == b'T' && request.purpose == Purpose::Commit;
        let mut attempt = Attempt { exchanges, outcome: AttemptOutcome::Unresolved };
        let index = self.session.record(ProgramEvent::Attempt(attempt.clone()));
        attempt.outcome = if is_probe {
            // The next attempt must not find the locks, cursors or temporary tables of this one.
            self.session.close();
            AttemptOutcome::Probed
        } else if interruption.is_ambiguous && would_commit && may_write(transaction, &request) {
            self.resolve(marker).await?
        } else {
            self.abandon_block(status).await?;
            AttemptOutcome::Aborted
        };
        let is_committed = matches!(attempt.outcome, AttemptOutcome::Committed);
        self.session.amend(index, ProgramEvent::Attempt(attempt));
        Ok((!is_committed).then(|| format!("{request} with: {}", interruption.reason)))
    }

    /// Ends the open block, if any, after a transient error. `status` is the transaction status
    /// before that error. The connection is usually kept, to test that its state is intact.
    async fn abandon_block(&mut self, status: u8) -> Result<(), Problem> {
        let rollback = self.session.namespace.request("rollback");
        let keeps_connection = self.session.rng.below(4) != 0
            && (status == b'I' || self.session.send(&rollback).await?.is_ok());
        if !keeps_connection {
            self.session.close();
        }
        Ok(())
    }

    /// Finds out whether the last transaction committed. `marker` is its marker, if it had one.
    async fn resolve(&mut self, marker: Option<u64>) -> Result<AttemptOutcome, Problem> {
        let Some(marker) = marker else {
            let lost_ns = self.session.now_ns();
            let is_settled = |view: &ClusterView| {
                view.healthy_since_ns.is_some_and(|ns| view.now_ns >= ns.max(lost_ns) + SETTLE_NS)
            };
            self.session.wait_until(is_settled).await?;
            return Ok(AttemptOutcome::Audited(self.audit(|_, _| {}).await?));
        };
        let [fence, read] = self.session.namespace.marker_resolution(marker);
        self.session.require(&fence).await?;
        let reply = self.session.require(&read).await?;
        // The session may be older than the commit, and an instance is only required to know the
        // catalog as of the start of a session.
        self.session.close();
        match reply.value() {
            Some("t") => Ok(AttemptOutcome::Committed),
            Some("f") => Ok(AttemptOutcome::Aborted),
            _ => Err(Problem::Wrong(format!("{fence} succeeded, but {read} returned {reply}"))),
        }
    }

    async fn recorded_audit(&mut self) -> Result<(), Problem> {
        let record = |session: &Session, read: &Exchange| {
            session.record(ProgramEvent::Read(read.clone()));
        };
        self.audit(record).await.map(drop)
    }

    /// Reads the program's catalog entries and tables, passing each exchange to `on_read`.
    async fn audit(&mut self, on_read: fn(&Session, &Exchange)) -> Result<Vec<Exchange>, Problem> {
        let namespace = self.session.namespace.clone();
        let mut queries = audit::catalog_queries(&namespace, Audience::BasaltOnly);
        let mut reads: Vec<Exchange> = Vec::new();
        while let Some(query) = queries.get(reads.len()) {
            let read = self.session.insist(query.clone()).await?;
            if let (true, Ok(relations)) = (reads.is_empty(), &read.reply) {
                queries.extend(audit::table_queries(&namespace, relations));
            }
            on_read(&self.session, &read);
            reads.push(read);
        }
        Ok(reads)
    }
}

/// Returns whether `request`, which would end `transaction`, can commit any change. The `BEGIN` of
/// a block is also sent while the session is idle, but cannot.
fn may_write(transaction: &Transaction, request: &Request) -> bool {
    transaction.writes() && request.purpose != Purpose::Other
}

/// Returns the outcome of an attempt whose requests all have a definite reply.
fn outcome_of(exchanges: &[Exchange]) -> AttemptOutcome {
    let last = exchanges.last().and_then(|exchange| exchange.reply.as_ref().ok());
    let is_committed = last.is_some_and(|reply| {
        let is_rollback = reply.results.last().is_some_and(|result| result.tag == "ROLLBACK");
        reply.error.is_none() && reply.status == b'I' && !is_rollback
    });
    if is_committed { AttemptOutcome::Committed } else { AttemptOutcome::Aborted }
}
