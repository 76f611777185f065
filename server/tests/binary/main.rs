//! Black-box tests of the `basalt` binary: its command line, clusters and real clients. They form
//! one test executable so that it is linked only once.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

mod advise;
mod bench;
mod client_failover;
mod client_routing;
mod client_transactions;
mod cluster;
mod command_line;
mod demo;
mod nested_definitions;
mod process;
mod process_cluster;
mod recording;
mod retries;
mod shell;
mod terminal;
mod tokio_client;
mod wire_values;
