//! The sessions of the shared workload, which send each transaction once and record its replies.
//!
//! The oracle tries both outcomes of a commit whose reply was lost, which doubles its work. After
//! the first such commit of a run, transactions therefore also insert a marker row, from which
//! their client can learn the outcome. Until then, a single statement stays a single statement.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::{Reply, Request};

use super::generate::audit;
use super::{Effect, Execution, SharedClient, Statement};
use crate::feature::Feature;
use crate::plan::Plan;
use crate::workload::{Client, Interruption, Problem, Retries, Session};

/// The errors of a schema change whose object already exists, or does not.
const NOT_DUE: [&str; 4] = ["42P01", "42P07", "42704", "42710"];

/// Returns the client that creates the schema, if `plan` has this workload.
pub fn installer(plan: &Plan, rng: Rng) -> Option<Client> {
    let schema = plan.shared.as_ref()?.schema.clone();
    Some(Client::new(plan, Feature::Shared, rng, async move |mut session| {
        for Statement { text, .. } in &schema {
            if let Some(error) = session.insist(session.request(text)).await?.error {
                return Err(Problem::Wrong(format!("{text} failed with: {error:?}")));
            }
        }
        Ok(())
    }))
}

/// Returns the clients of the fault phase, which append to `history`.
pub fn clients(plan: &Plan, history: &Rc<RefCell<Vec<Execution>>>, rng: &Rng) -> Vec<Client> {
    let start = |(number, client): (usize, &SharedClient)| {
        Client::new(plan, Feature::Shared, rng.fork(&number.to_string()), |mut session| {
            session.think_ns =
                plan.chaos_ms * 1_000_000 / if plan.is_dense() { 1_200 } else { 300 };
            session.prepared = (session.rng.below(3) != 0).then(Default::default);
            let level = if client.is_read_committed { "read committed" } else { "serializable" };
            let role = if client.is_tenant { "sim_tenant" } else { "none" };
            session.setup = session.request(&format!(
                "set search_path = shared; set default_transaction_isolation = '{level}'; \
                 set role {role}"
            ));
            Runner { session, number, client: client.clone(), history: history.clone() }
                .run(audit(&plan.features))
        })
    };
    plan.shared.iter().flat_map(|shared| &shared.clients).enumerate().map(start).collect()
}

struct Runner {
    session: Session,
    number: usize,
    client: SharedClient,
    history: Rc<RefCell<Vec<Execution>>>,
}

impl Runner {
    async fn run(mut self, audit: Vec<Statement>) -> Result<(), Problem> {
        for (k, transaction) in std::mem::take(&mut self.client.transactions).iter().enumerate() {
            if self.session.view().is_after_faults {
                break;
            }
            let needs_marker =
                self.history.borrow().iter().any(|execution| execution.effect == Effect::Unknown);
            // A procedure cannot commit in a query that has another statement.
            let needs_marker = needs_marker && !transaction[0].text.starts_with("call commit_");
            self.execute(transaction, needs_marker.then_some(self.number * 1_000_000 + k)).await?;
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
        transaction: &[Statement],
        marker: Option<usize>,
    ) -> Result<Option<String>, Problem> {
        self.session.connect().await?;
        let writes = transaction.iter().any(|statement| !statement.writes.is_empty());
        let (client, is_tenant) = (self.number, self.client.is_tenant);
        let empty = Execution {
            client,
            is_tenant,
            from_ns: u64::MAX,
            until_ns: 0,
            steps: Vec::new(),
            effect: Effect::None,
        };
        let (mut execution, mut status, mut interruption) = (empty.clone(), b'I', None);
        for (statement, position) in transaction.iter().zip(1..) {
            let statement = match (status, &*statement.text) {
                (b'E', "release s") => Statement::of("rollback to s"),
                (b'E', text) if !text.starts_with("rollback") && text != "commit" => continue,
                _ => statement.clone(),
            };
            let commits = writes
                && position == transaction.len()
                && status != b'E'
                && statement.text != "rollback";
            self.session.think().await?;
            execution.from_ns = execution.from_ns.min(self.session.now_ns());
            let reply = self.send(&statement, marker.filter(|_| commits)).await?;
            execution.effect = match &reply {
                Ok(reply) if commits && reply.error.is_none() => Effect::Committed,
                Err(lost) if commits && lost.is_ambiguous => self.resolve(marker).await?,
                _ => Effect::None,
            };
            status = reply.as_ref().map_or(status, |reply| reply.status);
            let reply = reply.map_err(|lost| lost.reason);
            interruption = reply.as_ref().err().cloned();
            execution.until_ns = self.session.now_ns();
            execution.steps.push((statement, reply));
            if interruption.is_some() {
                break;
            }
            if self.client.is_read_committed && !writes {
                // Each query has its own snapshot.
                let mut query = std::mem::replace(&mut execution, empty.clone());
                query.steps.retain(|(statement, _)| statement.text.starts_with("select"));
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

    /// Sends `statement`, after the insertion of `marker` if one is given, and checks the
    /// properties of its reply that hold in any order of the transactions.
    async fn send(
        &mut self,
        statement: &Statement,
        marker: Option<usize>,
    ) -> Result<Result<Reply, Interruption>, Problem> {
        let insertion = marker.map(|id| format!("insert into marker values ({id}, true); "));
        let text = insertion.unwrap_or_default() + &statement.text;
        let copy_data = text.split_once(" -- ").map(|(_, rows)| rows.replace(' ', "\n") + "\n");
        let request = Request { copy_data, ..self.session.request(&text) };
        let mut sent = self.session.send(&request).await?;
        let Ok(reply) = &mut sent else { return Ok(sent) };
        reply.results.drain(..reply.results.len().saturating_sub(1));
        for result in reply.results.iter_mut().filter(|_| statement.plain != statement.text) {
            // The reference inserts the rows, and selects the value that a setting must have.
            result.tag = result.tag.replace("COPY", "INSERT 0").replace("SHOW", "SELECT 1");
        }
        let is_plausible = match reply.sqlstate() {
            None => !text.contains(" as holds") || reply.value() == Some("t"),
            Some(state) if statement.plain.is_empty() => NOT_DUE.contains(&state),
            // The reference would agree with an error such as 0A000, and leave a feature untested.
            Some(state) => state.starts_with("23") || ["22012", "42501", "3B001"].contains(&state),
        };
        if is_plausible {
            Ok(sent)
        } else {
            Err(Problem::Violation(format!("{text} returned {reply}")))
        }
    }

    /// Finds out whether the transaction with `marker` has committed, and keeps it from doing so
    /// later.
    async fn resolve(&mut self, marker: Option<usize>) -> Result<Effect, Problem> {
        let Some(id) = marker else { return Ok(Effect::Unknown) };
        let fence = format!(
            "insert into marker values ({id}, false) on conflict (id) do update set is_committed = marker.is_committed returning is_committed"
        );
        let reply = self.session.require(&self.session.request(&fence)).await?;
        Ok(if reply.value() == Some("t") { Effect::Committed } else { Effect::None })
    }
}
