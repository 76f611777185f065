//! The client that runs one program: it retries transactions, resolves unknown outcomes, and
//! finally audits the database through every instance.

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::audit::{self, Audience};
use basalt_sqlgen::program::{Namespace, Program, Purpose, Request, Requests, Transaction};

use super::history::{Attempt, AttemptOutcome, Exchange, ProgramEvent};
use super::{Markers, outage};
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{Client, ClusterView, Problem, RESPONSE_NS_MAX, Retries, SECOND_NS, Session};

/// How long the cluster must have been healthy before an unmarked transaction counts as finished.
const SETTLE_NS: u64 = RESPONSE_NS_MAX + 2 * SECOND_NS;
/// The shortest wait before a client hangs up. The wait is drawn from a logarithmic scale with
/// `HANG_UP_DOUBLINGS` steps, so that it ends in every phase of both fast and slow statements.
const HANG_UP_NS_MIN: u64 = 50_000;
const HANG_UP_DOUBLINGS: u64 = 12;

/// The number of transactions after the faults at which a program ends. The comparison of programs
/// tests SQL without faults at a far lower cost.
const TRANSACTIONS_AFTER_FAULTS: usize = 4;

/// Returns a client for each program of `plan`.
pub fn clients(plan: &Plan, root: &Rng) -> Vec<Client> {
    let Some(sql) = &plan.sql else { return Vec::new() };
    let start = |(number, program): (u64, &Program)| {
        Client::new(
            plan,
            Feature::Programs,
            root.fork(&format!("program/{number}")),
            |mut session| {
                session.enter(Namespace::numbered(number));
                session.think_ns = sql.think_us * 1_000;
                if !plan.faults.is_empty() {
                    session.reply_timeout_ns = sql.reply_timeout_ms * 1_000_000;
                }
                let (markers, hang_up_percent) = (sql.markers, sql.hang_up_percent);
                let transactions_after_faults =
                    if plan.faults.is_empty() { usize::MAX } else { TRANSACTIONS_AFTER_FAULTS };
                let runner = Runner {
                    session,
                    markers,
                    hang_up_percent,
                    last_marker: 0,
                    transactions_after_faults,
                };
                runner.run(program.clone(), sql.checks_outage && number == 0)
            },
        )
    };
    (0..).zip(&sql.programs).map(start).collect()
}

struct Runner {
    session: Session,
    markers: Markers,
    hang_up_percent: u64,
    last_marker: u64,
    /// The number of transactions that the client still starts once the faults have ended.
    transactions_after_faults: usize,
}

impl Runner {
    /// Runs `program`, after the check of an outage if `checks_outage` is set.
    async fn run(mut self, program: Program, checks_outage: bool) -> Result<(), Problem> {
        for request in self.session.namespace.database_setup() {
            self.session.require(&request).await?;
        }
        if checks_outage {
            outage::check(&mut self.session).await?;
        }
        let mut left_after_faults = self.transactions_after_faults;
        for transaction in &program.transactions {
            if self.session.is_after_faults() {
                let Some(left) = left_after_faults.checked_sub(1) else { break };
                left_after_faults = left;
            }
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
        while let Some(request) = queries.get(reads.len()).cloned() {
            let reply = Ok(self.session.insist(request.clone()).await?);
            let read = Exchange { time_ns: self.session.last_answered_ns, request, reply };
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
