//! Clients that run [generated transactions](basalt_sqlgen::program::concurrent) on shared tables.
//!
//! The [oracle](crate::oracle::serial) searches for a serial order of the recorded executions.

mod client;

use basalt_sqlgen::program::concurrent::Workload;
use basalt_sqlgen::program::{Kind, Namespace, Purpose, Reply, Request};

pub use client::{clients, installer};

/// The view that some clients replace, which has one row.
pub const VIEW: &str = "setting";
/// The number under which reports show the read of a copy, which no client has.
const COPY_CLIENT: usize = 99;

/// Returns the namespace of the workload, which differs from that of every program.
pub fn namespace() -> Namespace {
    Namespace::numbered(99)
}

/// Returns the name of each table of `workload`, with its schema.
pub fn tables(workload: &Workload) -> Vec<String> {
    let qualify = |table| namespace().request(&format!("app_main.{table}")).text;
    workload.tables.iter().map(qualify).collect()
}

/// Returns a query for the rows of each table of `workload`, followed by one for the [`VIEW`].
pub fn contents(workload: &Workload) -> Vec<String> {
    let view = namespace().request(&format!("app_main.{VIEW}")).text;
    tables(workload).iter().chain([&view]).map(|name| format!("select * from {name}")).collect()
}

/// Returns a query that returns true in every committed state of `workload`.
pub fn invariant(workload: &Workload) -> String {
    let condition = "sum(balance) = 0 and not exists (table app_main.open_commands)";
    namespace().request(&format!("select {condition} from app_main.{}", workload.tables[0])).text
}

/// One execution of a transaction, which must appear to happen at one instant between its times.
#[derive(Clone, Debug)]
pub struct Execution {
    pub client: usize,
    pub is_tenant: bool,
    pub from_ns: u64,
    pub until_ns: u64,
    /// The requests that were sent. Only the last can have an interruption instead of a reply.
    pub steps: Vec<(Request, Result<Reply, String>)>,
    pub effect: Effect,
}

impl Execution {
    /// Returns whether this is a schema change that must not change any result.
    pub fn is_maintenance(&self) -> bool {
        self.steps[0].0.purpose == Purpose::Statement(Kind::Maintenance)
    }
}

/// Reads all tables of a copy of the database with `query`. The copy was taken between the two
/// times, so it must look like a transaction that ran then.
pub fn read_copy(
    workload: &Workload,
    from_ns: u64,
    until_ns: u64,
    query: impl FnOnce(&str) -> Result<Reply, String>,
) -> Result<Execution, String> {
    // One message is one transaction. A live copy could commit between separate ones.
    let request = namespace().request(&contents(workload).join("; "));
    let reply = Ok(query(&request.text)?);
    let (steps, effect) = (vec![(request, reply)], Effect::None);
    Ok(Execution { client: COPY_CLIENT, is_tenant: false, from_ns, until_ns, steps, effect })
}

/// The effect of an [`Execution`] on the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The transaction only read, or was rolled back.
    None,
    Committed,
    /// The transaction may have committed, at any time after its start.
    Unknown,
}

/// Formats the execution as an SQL script, with the replies in comments.
impl std::fmt::Display for Execution {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [from, until] = [self.from_ns, self.until_ns].map(|ns| ns as f64 / 1e9);
        let (client, effect) = (self.client, self.effect);
        let role = if self.is_tenant { " as tenant" } else { "" };
        writeln!(f, "-- client {client}{role}, {from:.4} to {until:.4} s, effect: {effect:?}")?;
        for (request, reply) in &self.steps {
            let reply = reply.as_ref().map_or_else(String::clone, Reply::to_string);
            writeln!(f, "{request} -- {reply}")?;
        }
        Ok(())
    }
}
