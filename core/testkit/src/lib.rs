//! Test support and tests for the parser, planner and executor together. The test program
//! `scripts` of `basalt-core-tests` runs the SQL scripts in `golden/` on this database.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`database`] | an in-memory catalog and row store that runs SQL statements |
//! | `tests` | tests of the executor and of distributed plans |
//!
//! # Invariants
//!
//! - Only tests use this crate.
//! - Statements run through the production parser, planner and executor.
//!
//! # Boundaries
//!
//! This crate must not know about sessions, Raft or the instance. Tests that need them belong in
//! `basalt-core-tests`.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

pub mod database;
#[cfg(test)]
mod tests;
