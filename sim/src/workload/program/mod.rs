//! Clients that run generated SQL programs and record what happens, for the oracle to judge.
//!
//! The oracle must know exactly which transactions committed. When a commit has an unknown outcome,
//! the client finds out in one of two ways before it continues:
//!
//! - A *marked* transaction also inserts a row with a unique key. The client inserts the same key
//!   from a new session, after which the transaction can no longer commit, and reads whose row it
//!   is.
//! - A marker turns every transaction into one that writes rows, so some plans use none. The client
//!   then waits until the cluster has been healthy for longer than any statement can take, and
//!   reads the whole database. It must equal the state either before or after the transaction.

mod client;
mod history;
mod outage;

use basalt_sqlgen::program::Program;
use serde::{Deserialize, Serialize};

pub use client::clients;
pub use history::{Attempt, AttemptOutcome, Exchange, ProgramEvent, ProgramHistory};

/// The generated programs of a plan, and the way in which their clients run them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SqlPlan {
    pub markers: Markers,
    /// Whether the first client tests the service during the outage of a replica set, which must be
    /// the plan's only fault, before it runs its program.
    pub checks_outage: bool,
    /// The average pause before each request during the fault phase.
    pub think_us: u64,
    /// How long a client waits for a reply before it closes its connection, while faults are
    /// active.
    pub reply_timeout_ms: u64,
    /// The share of the requests of marked transactions, in percent, after which the client closes
    /// its connection early. This loses far more replies in the middle of a commit than faults do.
    pub hang_up_percent: u64,
    /// One program per client. Each has its own schemas and roles, so the clients share only the
    /// catalog, and each history can be judged alone.
    pub programs: Vec<Program>,
}

/// The transactions that insert a marker row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Markers {
    None,
    /// Those that write rows and have no DDL.
    Dml,
    /// Those that write rows or have DDL.
    All,
}
