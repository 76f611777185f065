//! A small deterministic host for whole instances.
//!
//! [`World`] delivers every message after a fixed latency and completes every disk operation,
//! unless its user injects a specific fault. The instance tests run on it, and so do the clusters
//! that the simulator needs without random faults: references, targets of copies and large ones.
//!
//! # Invariants
//!
//! - Only tests and the simulator use this crate.
//! - The same calls give the same events at the same simulated times.
//!
//! # Boundaries
//!
//! This crate must not know about the simulator, so that an instance test builds without it.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

mod clients;
mod inspection;
mod unlikely_paths;
mod world;

pub use unlikely_paths::is_disruptive;
pub use world::{EPOCH_US, MS, Node, NodeInput, World, disable_replays, reserve_new_queries};
