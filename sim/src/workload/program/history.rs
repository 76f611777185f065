//! The record of one program's run, and its rendering as an SQL script.

use std::fmt::Write;

use basalt_sqlgen::program::{Namespace, Reply, Request};

/// A request and the cluster's reply.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// The simulated time at which the request was sent.
    pub time_ns: u64,
    pub request: Request,
    /// The reply, or else the transient error or lost connection that ended the attempt.
    pub reply: Result<Reply, String>,
}

/// One attempt at a transaction. Only its last exchange can lack a reply.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub exchanges: Vec<Exchange>,
    pub outcome: AttemptOutcome,
}

#[derive(Clone, Debug)]
pub enum AttemptOutcome {
    Committed,
    Aborted,
    /// The attempt was a probe, whose statements commit one by one.
    Probed,
    /// The attempt committed if this audit, taken in a later session, shows its effects.
    Audited(Vec<Exchange>),
    /// The run ended before the client found out.
    Unresolved,
}

#[derive(Clone, Debug)]
pub enum ProgramEvent {
    /// The client opened a new session on this instance.
    Connected {
        node: u16,
    },
    Attempt(Attempt),
    /// One query of an audit.
    Read(Exchange),
}

/// Everything that one client observed, in order.
#[derive(Clone, Debug)]
pub struct ProgramHistory {
    pub namespace: Namespace,
    /// Whether the cluster places tables in the home of their database by default.
    pub has_homes: bool,
    pub events: Vec<ProgramEvent>,
}

impl ProgramHistory {
    /// Returns the number of transactions that are known to have committed.
    pub fn committed_count(&self) -> u64 {
        let is_committed = |event: &&ProgramEvent| {
            matches!(
                event,
                ProgramEvent::Attempt(Attempt { outcome: AttemptOutcome::Committed, .. })
            )
        };
        self.events.iter().filter(is_committed).count() as u64
    }

    /// Renders the history as a psql script with the cluster's replies in comments. Audits are left
    /// out, except for one that is the last event.
    pub fn to_script(&self) -> String {
        let mut out = String::new();
        let mut connection = None;
        for (event, number) in self.events.iter().zip(1..) {
            let exchanges = match event {
                ProgramEvent::Connected { node } => {
                    connection = Some(node + 1);
                    continue;
                }
                ProgramEvent::Read(read) if number == self.events.len() => {
                    std::slice::from_ref(read)
                }
                ProgramEvent::Read(_) => continue,
                ProgramEvent::Attempt(attempt) => &attempt.exchanges,
            };
            if let Some(node) = connection.take() {
                let connect = if out.is_empty() { "" } else { "\\connect\n" };
                let _ = writeln!(out, "{connect}{} -- on n{node}", self.namespace.session_setup());
            }
            exchanges.iter().for_each(|exchange| exchange.write_to(&mut out));
            if let ProgramEvent::Attempt(attempt) = event {
                attempt.write_resolution_to(&mut out);
            }
        }
        out
    }
}

impl Exchange {
    fn write_to(&self, out: &mut String) {
        let reply = self.reply.as_ref().map_or_else(String::clone, Reply::to_string);
        // A comment cannot follow the line that ends the data of a COPY.
        let gap = if self.request.copy_data.is_some() { "\n" } else { " " };
        let seconds = self.time_ns as f64 / 1e9;
        let _ = writeln!(out, "{}{gap}-- {seconds:.3} s: {reply}", self.request);
    }
}

impl Attempt {
    /// Returns whether the attempt ended with a transient error or a lost connection.
    pub fn was_interrupted(&self) -> bool {
        self.exchanges.last().is_some_and(|exchange| exchange.reply.is_err())
    }

    fn write_resolution_to(&self, out: &mut String) {
        let resolution = match self.outcome {
            _ if !self.was_interrupted() => return,
            AttemptOutcome::Committed => "its marker shows that the transaction committed",
            AttemptOutcome::Aborted | AttemptOutcome::Probed => "the transaction did not commit",
            AttemptOutcome::Audited(_) => "an audit decides whether the transaction committed",
            AttemptOutcome::Unresolved => "the outcome of the transaction is unknown",
        };
        let _ = writeln!(out, "-- {resolution}");
    }
}
