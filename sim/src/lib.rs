//! A deterministic simulator for testing whole Basalt clusters.
//!
//! A seed goes through these stages:
//!
//! 1. [`generator`] draws [`feature`]s, and then a plan: the topology, limits, clients and
//!    [`faults`].
//! 2. [`world`] executes the plan in simulated time. Each machine has a [`disk`] and a [`clock`], a
//!    [`network`] connects the machines, and the clients ([`workload`]) use the real wire protocol.
//! 3. [`check`] monitors the run and then verifies its history. The [`oracle`] verifies the replies
//!    to generated SQL.
//! 4. [`run`] combines these into a verdict and a trace hash, which are the same on any machine.
//! 5. [`sweep`] runs many seeds in parallel, [`shrink`] minimizes a failing plan, [`mutants`]
//!    plants bugs to verify that the checks detect them, and [`failure_report`] describes a
//!    failure.
//!
//! [`explore`] needs no generator: it repeats a [scenario](plan::scenario) with every deviation at
//! every step.
//! [`serve`] lets real clients use a simulated cluster.
//! [`comparison`] runs generated SQL without faults, and compares the replies with PostgreSQL's.
//! [`scale`] runs one fixed scenario on thousands of instances, on the much lighter scripted host.
//! [`replay`] needs no seed: it replays the recorded inputs of a real instance.
//!
//! A running simulation never reads a real clock, a file or unseeded randomness, except that it
//! loads the files of a [`plugin`] under test.

pub mod basalt;
pub mod check;
pub mod clock;
pub mod comparison;
pub mod copies;
pub mod determinism;
pub mod disk;
pub mod explore;
pub mod failure_report;
pub mod faults;
pub mod feature;
pub mod generator;
pub mod heap;
pub mod light_cluster;
pub mod mutants;
pub mod network;
pub mod node;
pub mod oracle;
pub mod plan;
pub mod plugin;
pub mod queue;
pub mod replay;
pub mod run;
pub mod scale;
pub mod serve;
pub mod shrink;
pub mod sweep;
mod timeline;
pub mod workload;
pub mod world;
