//! A deterministic generator of SQL, shared by the simulator and the fuzzers.
//!
//! The generator does not predict results. Its users run the same SQL on two databases and compare
//! the replies, so it only has to produce statements whose results SQL defines completely.
//!
//! | module | contents |
//! |---|---|
//! | [`types`], [`grammar`] | sample values, and typed expression rules |
//! | [`expression`], [`query`], [`dml`] | single statements over given tables |
//! | [`schema`] | the description of a table, and the types that all tables may use |
//! | [`tree`](mod@tree) | statement text in a form that can be shrunk |
//! | [`program`] | tables with their surroundings, and the sessions that use and change them |
//!
//! # Invariants
//!
//! - The output depends only on the seed, or on the input of a fuzzer.
//! - This crate performs no I/O and does not depend on the database that it tests.

pub mod dml;
pub mod expression;
pub mod grammar;
mod plain;
pub mod program;
pub mod query;
pub mod rng;
pub mod schema;
pub mod tree;
pub mod types;
