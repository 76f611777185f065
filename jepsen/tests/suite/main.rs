//! Tests the checkers with handwritten histories, brute-force search, toy databases with known
//! guarantees, and metamorphic transformations.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

mod brute_force;
mod command_line;
mod golden;
mod handwritten;
mod metamorphic;
mod resource_bounds;
mod toy_databases;
