//! Recovery of Raft groups that have permanently lost their quorum, on an operator's request.
//!
//! ```text
//!   basalt recover                survey every instance ─► plan, with an ID
//!   basalt recover --apply ID     survey again ─► same plan? ─► force the ring, if necessary
//!                                 ─► expel the lost instances ─► record the unfinished commits
//!                                 ─► force each replica set
//! ```
//!
//! Forcing a group makes its most up-to-date survivor the only voter, and commits that replica's
//! whole log. The governor then restores the replication factor as usual. No step keeps state of
//! its own, so an interrupted recovery is finished by planning again.
//!
//! [`survey`] collects the facts, [`plan`] decides without side effects, and [`command`] acts.
//! A replica set without any survivor cannot be forced, but the operator may [`give_up`] its rows.

pub mod command;
pub mod give_up;
pub(crate) mod message;
pub mod plan;
pub mod state;
pub mod survey;
