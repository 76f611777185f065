//! Execution of the governor on the ring leader.
//!
//! [`basalt_cluster::governor`] plans the steps that move the cluster toward its desired state.
//! This module gathers the planner's inputs from status reports ([`state`](self::state))
//! and executes its steps ([`driver`]). Nothing in it is durable, because a new ring leader plans
//! again from the ring's state and fresh reports.

pub mod driver;
pub mod state;
