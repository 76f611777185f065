//! Tests of single types and functions of the large crates, which need no running instance.
//!
//! They are not next to the code, because a test target in the library would compile the whole
//! crate a second time. They reach the private modules of `basalt-core` through its `internals`.

mod advisory;
mod atomic_file;
mod backup_service;
mod catalog;
mod config;
mod engine;
mod exec;
mod follower;
mod governor;
mod hba;
mod identity;
mod lockout;
mod membership;
mod message;
mod metrics;
mod monitor;
mod planner;
mod plpgsql;
mod plugin;
mod rebalance;
mod replicas;
mod replication;
mod routine;
mod rpc;
mod sysviews;
mod timers;
mod transport;
mod txn;
