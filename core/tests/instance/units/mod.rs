//! Tests of single types and functions of `basalt-core`, which need no running instance.
//!
//! They are not next to the code, because a test target in the library would compile the whole
//! crate a second time. They reach private modules through `basalt_core::internals`.

mod advisory;
mod atomic_file;
mod backup_service;
mod config;
mod engine;
mod follower;
mod governor;
mod hba;
mod identity;
mod lockout;
mod membership;
mod message;
mod metrics;
mod monitor;
mod plugin;
mod rebalance;
mod replicas;
mod replication;
mod routine;
mod rpc;
mod timers;
mod transport;
mod txn;
