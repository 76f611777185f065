//! Scenarios: short text files with a schema, a few sessions and invariants in SQL.
//!
//! ```text
//! replicas = 3
//!
//! [setup]
//! CREATE TABLE account AS SELECT generate_series(1, 2) AS id, 100 AS balance;
//!
//! [session transfer on n2]
//! UPDATE account SET balance = balance + CASE id WHEN 1 THEN -10 ELSE 10 END;
//!
//! [invariant]
//! SELECT sum(balance) = 200 FROM account;
//! ```
//!
//! `docs/testing-applications.md` describes the format, and `docs/internals/testing.md` the parts
//! that control the cluster. `parse` reads a file, and the world has the clients that execute it.
//! A scenario is part of an ordinary [plan](super), whose faults are its deviations.

mod parse;

use serde::{Deserialize, Serialize};

use crate::feature::{Feature, Features};
use crate::plan::{Fault, LimitOverrides, NodeTier, Topology};

/// The shortened leader wait timeout of a scenario's instances. `IN_DOUBT_MS` is another timeout.
pub const LEADER_WAIT_MS: u64 = 1_300;
pub const IN_DOUBT_MS: u64 = 200;
/// The time over which a workload that accompanies a scenario spreads its requests.
pub const WORKLOAD_MS: u64 = 500;
/// The time within which a scenario must end, including the cluster's recovery.
pub const DEADLINE_MS: u64 = 180_000;

/// The contents of a scenario file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    pub replica_sets: u16,
    pub replicas: u8,
    /// The workloads and observers that run beside the sessions.
    pub features: Features,
    pub limits: LimitOverrides,
    /// The SQLSTATEs that a session may get in any run.
    pub errors: Vec<String>,
    /// The further SQLSTATEs that a session may get once a fault has struck.
    pub fault_errors: Vec<String>,
    /// The SQLSTATEs after which a session starts again.
    pub retry: Vec<String>,
    /// Whether the statements of a step are sent as a pipeline, instead of one query string.
    pub is_pipelined: bool,
    /// Whether the scenario asserts something that holds only without further deviations.
    pub runs_once: bool,
    /// The coverage marks that the run without further deviations must reach.
    pub reaches: Vec<String>,
    /// The faults of every run: deviations, and the faults that a step starts.
    pub faults: Vec<Fault>,
    pub setups: Vec<Script>,
    pub sessions: Vec<Script>,
    pub invariants: Vec<Invariant>,
    /// The steps that run once the cluster has recovered.
    pub finally: Vec<Step>,
}

/// The steps of one connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Script {
    pub name: String,
    /// The instance of the first connection.
    pub node: u16,
    pub steps: Vec<Step>,
}

/// A query that returns one boolean.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Invariant {
    pub query: Step,
    /// The session whose commit makes the query true, or `None` if it must always be true.
    pub effect_of: Option<usize>,
}

/// A request or a command of a script.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The line of the file on which the step starts, counted from 1.
    pub line: usize,
    /// The SQL, or the whole command.
    pub text: String,
    pub action: Action,
}

/// The meaning of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Execute,
    /// Stores the columns of the query's only row as variables, as psql's `\gset` does.
    Store,
    /// Requires that the query returns true.
    Assert,
    /// Repeats the query until it returns true.
    Await,
    /// Evaluates the invariants.
    Check,
    Sleep {
        ms: u64,
    },
    /// Starts the fault with this index in the plan.
    Fault {
        index: u32,
    },
    /// Gives `node` an operator's command, whose argument is the last word of the text.
    Command {
        command: Command,
        node: u16,
    },
}

/// An operator's command to one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Command {
    Promote,
    /// Sets the weight of the instance's replica set.
    Weight,
    /// Moves a bucket, or the home of a database, to the instance's replica set.
    Move,
    Verify,
    Status,
}

impl Default for Scenario {
    fn default() -> Scenario {
        let codes = |codes: &[&str]| codes.iter().map(|code| (*code).to_owned()).collect();
        Scenario {
            replica_sets: 1,
            replicas: 3,
            features: Features::new(),
            limits: LimitOverrides::new(),
            errors: codes(&["40001", "40P01"]),
            fault_errors: codes(&["08006", "08007", "40001", "55P03", "57P03"]),
            retry: Vec::new(),
            is_pipelined: false,
            runs_once: false,
            reaches: Vec::new(),
            faults: Vec::new(),
            setups: Vec::new(),
            sessions: Vec::new(),
            invariants: Vec::new(),
            finally: Vec::new(),
        }
    }
}

impl Scenario {
    /// Returns the cluster. Consecutive instances form a replica set, and an arbiter comes last.
    pub fn topology(&self) -> Topology {
        let count = usize::from(self.replica_sets) * usize::from(self.replicas);
        let mut topology = Topology::local(count, self.replicas);
        if self.features.contains(&Feature::Arbiter) {
            topology.nodes = (0..count).map(|node| (node % 2) as u8).chain([2]).collect();
            topology.tiers = [vec![NodeTier::Default; count], vec![NodeTier::Arbiter]].concat();
            topology.latency_us = vec![vec![100; 3]; 3];
        }
        topology
    }
}
