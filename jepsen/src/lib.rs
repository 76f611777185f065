//! A checker for recorded database histories, modeled on Jepsen's Elle. It reports the anomalies in
//! a history and the consistency models that they rule out. It does not depend on Basalt.
//!
//! ```text
//!   EDN, JSON Lines ─▶ history ─▶ transaction ─▶ graph ─▶ verdict ─▶ render
//!   or API calls       │           ww, wr, rw…    cycles   anomalies   DOT, SVG, HTML
//!                      ├─▶ register    (linearizability, per key)
//!                      └─▶ invariant   (sets, banks)
//!   generator ─▶ history          toy databases with known guarantees, to test the checker
//!   workload, nemesis ─▶ history  requests and fault schedules for a real database
//! ```
//!
//! Record operations with [`history::History::invoke`] and [`history::History::complete`] in the
//! order in which the events occur, then call one of the `check_*` functions. Checks are
//! deterministic, and the number of threads never affects a verdict. With the default
//! [`CheckOptions::threads`] of 1, no thread is spawned.

pub mod generator;
mod graph;
pub mod history;
mod invariant;
pub mod nemesis;
mod parallel;
mod register;
pub mod render;
mod rng;
pub mod stats;
mod transaction;
mod verdict;
pub mod workload;

pub use invariant::{BankOptions, check_bank, check_set};
pub use register::check_register;
pub use rng::SeededRng;
pub use transaction::check_list_append;
pub use verdict::{
    Anomaly, AnomalyKind, CheckError, CheckOptions, CycleClass, CycleEdge, CycleFamily, EdgeReason,
    Model, Statistics, Verdict,
};
