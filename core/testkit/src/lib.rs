//! Test support and tests for the parser, planner and executor together, including the golden SQL
//! scripts in `golden/`.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`database`] | an in-memory catalog and row store that runs SQL statements |
//! | `tests` | golden scripts, and tests of the executor and of distributed plans |
//!
//! # Invariants
//!
//! - Only tests use this crate.
//! - Statements run through the production parser, planner and executor.
//!
//! # Boundaries
//!
//! This crate must not know about sessions, Raft or the instance. Tests that need them belong in
//! `basalt-core`.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

pub mod database;
#[cfg(test)]
mod tests;
