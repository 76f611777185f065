//! The sessions of the shared workload, which send each transaction once and record its replies.
//!
//! The oracle tries both outcomes of a commit whose reply was lost, which doubles its work. After
//! the first such commit of a run, transactions therefore also insert a marker row, from which
//! their client can learn the outcome. Until then, a single statement stays a single statement.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::concurrent::{self, TENANT_PASSWORD, tenant_role};
use basalt_sqlgen::program::{
    Ending, Kind, Purpose, Reply, Request, Requests, Statement, Step, Transaction,
};

use super::{Effect, Execution, contents, namespace};
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{Client, Problem, Retries, Session};

/// The SQLSTATEs with which a maintenance statement may fail: its object is missing or already
/// exists, or a property of its table forbids the change.
const REFUSALS: [&str; 9] =
    ["42P01", "42P07", "42704", "42710", "42809", "42P16", "0A000", "23503", "2BP01"];

/// Returns the client that creates the schema, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let setup = plan.shared.as_ref()?.setup.clone();
    Some(Client::new(plan, Feature::Shared, rng, async move |mut session| {
        session.setup = namespace().session_setup();
        for request in namespace().database_setup() {
            session.require(&request).await?;
        }
        for Statement { text, kind, .. } in &setup {
            let reply = session.insist(session.request(&namespace().request(text).text)).await?;
            if reply.error.is_some() && kind.is_concurrent() {
                return Err(Problem::Wrong(format!("{text} returned {reply}")));
            }
        }
        Ok(())
    }))
}

/// Returns the clients of the fault phase, which append to `history`.
pub fn clients(plan: &Plan, history: &Rc<RefCell<Vec<Execution>>>, rng: &Rng) -> Vec<Client> {
    let Some(workload) = &plan.shared else { return Vec::new() };
    let start = |(number, client): (usize, &concurrent::Client)| {
        Client::new(plan, Feature::Shared, rng.fork(&number.to_string()), |mut session| {
            session.think_ns =
                plan.chaos_ms * 1_000_000 / if plan.is_dense() { 1_200 } else { 300 };
            session.prepared = (session.rng.below(3) != 0).then(Default::default);
            let level = if client.is_read_committed { "read committed" } else { "serializable" };
            let role = if client.is_tenant { tenant_role(number) } else { "admin" };
            session.login =
                client.is_tenant.then(|| (namespace().request(role).text, TENANT_PASSWORD));
            let setup = namespace().request(&format!(
                "set search_path = app_main; set default_transaction_isolation = '{level}'; \
                 set application_name = {role}"
            ));
            session.setup = session.request(&setup.text);
            // A snapshot that exists on only one follower cannot serve the function of a policy.
            let is_unsupported = client.is_tenant && plan.has(Feature::FollowerReads);
            let query = |text| Step::Statement(Statement::new(Kind::LedgerQuery, text));
            let audit = Transaction::Block {
                begin: if is_unsupported { "begin" } else { "begin read only" }.to_owned(),
                steps: contents(workload).into_iter().map(query).collect(),
                ending: Ending::Commit,
            };
            let setup = workload.setup.iter().filter(|_| client.is_tenant);
            let forbidden_details = setup.filter_map(|statement| {
                let rest = statement.text.strip_suffix(" enable row level security")?;
                Some(format!(") of relation \"{}\"", rest.strip_prefix("alter table ")?))
            });
            let (client, history) = (client.clone(), history.clone());
            Runner {
                session,
                number,
                client,
                history,
                forbidden_details: forbidden_details.collect(),
            }
            .run(audit)
        })
    };
    workload.clients.iter().enumerate().map(start).collect()
}

struct Runner {
    session: Session,
    number: usize,
    client: concurrent::Client,
    history: Rc<RefCell<Vec<Execution>>>,
    /// For each table whose policy applies, the text that would follow a leaked key in an error.
    forbidden_details: Vec<String>,
}

impl Runner {
    async fn run(mut self, audit: Transaction) -> Result<(), Problem> {
        for (k, transaction) in std::mem::take(&mut self.client.transactions).iter().enumerate() {
            if self.session.view().is_after_faults {
                break;
            }
            let transaction = if *transaction == Transaction::Audit { &audit } else { transaction };
            let needs_marker = transaction.writes()
                && !matches!(transaction, Transaction::Probe(_))
                && self.history.borrow().iter().any(|earlier| earlier.effect == Effect::Unknown);
            let marker = needs_marker.then_some((self.number * 1_000_000 + k) as u64);
            self.execute(transaction, marker).await?;
        }
        self.session.wait_until(|view| view.healthy_since_ns.is_some()).await?;
        let mut retries = Retries::default();
        while let Some(reason) = self.execute(&audit, None).await? {
            self.session.back_off(&mut retries, &format!("an audit with: {reason}")).await?;
        }
        Ok(())
    }

    /// Runs and records `transaction`. Returns the reason if it is interrupted.
    async fn execute(
        &mut self,
        transaction: &Transaction,
        marker: Option<u64>,
    ) -> Result<Option<String>, Problem> {
        self.session.connect().await?;
        let (client, is_tenant, effect) = (self.number, self.client.is_tenant, Effect::None);
        let empty =
            Execution { client, is_tenant, from_ns: u64::MAX, until_ns: 0, steps: vec![], effect };
        let (mut execution, mut status, mut interruption) = (empty.clone(), b'I', None);
        let mut requests = Requests::new(transaction, &namespace(), marker);
        while let Some(request) = requests.next(status).filter(|_| interruption.is_none()) {
            let commits = transaction.writes()
                && match request.purpose {
                    Purpose::Statement(Kind::Maintenance) => false,
                    Purpose::Statement(_) | Purpose::MultiStatement => status == b'I',
                    purpose => purpose == Purpose::Commit && status == b'T',
                };
            self.session.think().await?;
            execution.from_ns = execution.from_ns.min(self.session.now_ns());
            let reply = self.session.send(&request).await?;
            execution.effect = match &reply {
                Ok(reply) if !is_plausible(&request, reply) => {
                    return Err(Problem::Violation(format!("{request} returned {reply}")));
                }
                Err(lost) if self.forbidden_details.iter().any(|row| lost.reason.contains(row)) => {
                    let problem = format!("an error shows a row despite its policy: {lost:?}");
                    return Err(Problem::Violation(problem));
                }
                Ok(reply) if commits && reply.error.is_none() => Effect::Committed,
                Err(lost) if commits && lost.is_ambiguous => self.resolve(marker).await?,
                _ => Effect::None,
            };
            status = reply.as_ref().map_or(status, |reply| reply.status);
            let reply = reply.map_err(|lost| lost.reason);
            interruption = reply.as_ref().err().cloned();
            execution.until_ns = self.session.now_ns();
            execution.steps.push((request, reply));
            if self.client.is_read_committed && !transaction.writes() {
                // Each query has its own snapshot.
                let mut query = std::mem::replace(&mut execution, empty.clone());
                query.steps.retain(|(request, _)| matches!(request.purpose, Purpose::Statement(_)));
                self.record(query);
            }
        }
        self.record(execution);
        if interruption.is_some()
            && status != b'I'
            && self.session.send(&self.session.request("rollback")).await?.is_err()
        {
            self.session.close();
        }
        Ok(interruption)
    }

    fn record(&self, execution: Execution) {
        if !execution.steps.is_empty() {
            self.history.borrow_mut().push(execution);
        }
    }

    /// Finds out whether the transaction with `marker` has committed, and keeps it from doing so
    /// later.
    async fn resolve(&mut self, marker: Option<u64>) -> Result<Effect, Problem> {
        let Some(marker) = marker else { return Ok(Effect::Unknown) };
        let [fence, read] = namespace().marker_resolution(marker);
        self.session.require(&fence).await?;
        let reply = self.session.require(&read).await?;
        Ok(if reply.value() == Some("t") { Effect::Committed } else { Effect::None })
    }
}

/// Returns whether `reply` has the properties that hold in any order of the transactions.
fn is_plausible(request: &Request, reply: &Reply) -> bool {
    match (request.purpose, reply.sqlstate()) {
        (_, None) if request.text.contains(" as holds") => {
            // The insert of a marker can follow the query in the same message.
            let query = reply.results.iter().rfind(|result| !result.columns.is_empty());
            query.is_some_and(|result| result.rows == [[Some("t".to_owned())]])
        }
        (_, None) => true,
        (Purpose::Statement(Kind::Maintenance), Some(state)) => REFUSALS.contains(&state),
        // The reference would agree with an error such as 0A000, and leave a feature untested.
        (Purpose::Statement(kind), Some(state)) if kind.is_concurrent() => {
            state.starts_with('2') || ["42501", "55006", "P0002"].contains(&state)
        }
        (_, Some(state)) => !state.starts_with("XX"),
    }
}
