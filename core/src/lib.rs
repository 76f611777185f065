//! A Basalt instance as a deterministic state machine.
//!
//! An [`Instance`] receives events (client bytes, peer messages, disk completions and timer ticks)
//! and emits effects. A *host* performs the I/O: `basalt-net` in production and `basalt-sim` in
//! simulation. This crate connects the crates under `core/` into an instance, and re-exports them
//! under short names such as [`storage`] and [`planner`].
//!
//! `docs/internals/architecture.md` describes the crates and follows a statement through them.
//!
//! # Subsystems
//!
//! | module | contents |
//! |---|---|
//! | `clients` | admission of client connections, and their input and output |
//! | [`security`] | limits on failed logins, the passwords of HTTP clients, and the audit log |
//! | `query` | planning, routing, and local, forwarded or distributed execution |
//! | `txn` | commits, lock waits, two-phase commit and global snapshots |
//! | `follower` | reads on followers: read indexes, the choice of a replica, and fallback |
//! | `ddl` | catalog changes, table rewrites and constraint validation |
//! | `routine` | `CALL`, and SQL execution for procedural code |
//! | [`plugin`] | the lifecycle of plugins, and their services |
//! | `logical` | PostgreSQL's logical replication protocol, as a publisher and as a subscriber |
//! | `advisory` | cluster-wide advisory locks |
//! | `notify` | delivery of `NOTIFY` to the listeners of all instances |
//! | `analyze` | sampled statistics of tables, for the planner |
//! | `feed` | replication slots, the merged feed of committed changes, and the server side of backups |
//! | `replicas` | the local Raft replicas, and the queries about metadata, leadership and buckets |
//! | `replication` | the persistence of the replicas, their snapshots and log compaction |
//! | `cold` | tables on disk: waiting for blocks, flushes, compaction, throttling and repair |
//! | `rebalance` | bucket migration and the copies of global tables |
//! | `membership` | startup, recovery, joining, status reports and shutdown |
//! | `quorum_loss` | recovery of a group that has permanently lost its quorum |
//! | `verify` | the comparison of replicas, and checks of their indexes and files |
//! | `governor` | execution of the governor's steps on the ring leader |
//! | [`rpc`] | messages, requests and relaying between instances |
//! | [`monitor`] | status, metrics, session activity and the simulator's view |
//! | `memory`, `disk_space` | admission control for memory and for the disk |
//! | `instance`, `dispatch`, `turn` | the entry points, the handlers of requests and the end of a turn |
//! | `state`, `env` | the parts of the instance's state, and the facilities that they share |
//! | `timers`, `housekeeping`, `scheduler`, `wait`, `fiber` | timers, time slices and waits |
//! | `identity`, `phase`, `read_only` | the instance's identity, its lifecycle and the read-only mode |
//! | `metrics`, `outbound` | counters, and outbound network operations |
//! | [`config`], `errors` | configuration and common errors |
//! | [`replay`] | deterministic replay of a recording |
//!
//! # Invariants
//!
//! - The same configuration, seed and events always produce the same effects. No code under `core/`
//!   reads a clock, opens a file or socket, starts a thread, uses unseeded randomness or iterates
//!   in hash order.
//! - Nothing blocks. Work that grows with the data runs in time slices, so every turn is short.
//! - Tasks share the instance's state through a `RefCell`, and never hold a borrow across an
//!   `await` or a wait on a fiber.
//! - A write is acknowledged only after it is durable on a quorum of its replica set.
//! - Table rows are read on a leader that holds its lease, or on a follower that has reached such a
//!   leader's commit index. Only `max_staleness` lets a read use an older commit index.
//!
//! # Boundaries
//!
//! This crate must not know which host is running it, and shares no memory with other instances,
//! even in the same process.

mod advisory;
mod analyze;
mod atomic_file;
mod backup_service;
mod call;
mod clients;
mod cold;
pub mod config;
mod ddl;
mod disk_space;
mod dispatch;
mod engine;
mod env;
mod errors;
mod feed;
mod fiber;
mod follower;
mod governor;
mod housekeeping;
mod identity;
mod inspect;
mod instance;
mod membership;
mod memory;
pub mod message;
mod metrics;
pub mod monitor;
mod notify;
mod outbound;
mod phase;
pub mod plugin;
mod publisher;
mod query;
mod quorum_loss;
mod read_only;
mod readiness;
mod rebalance;
pub mod replay;
mod replicas;
mod replication;
mod routine;
pub mod rpc;
mod scheduler;
pub mod security;
mod state;
mod subscriber;
mod term_scoped;
#[cfg(test)]
mod tests;
mod timers;
mod transport;
mod turn;
mod txn;
mod verify;
pub mod views;
mod wait;

pub use basalt_backup as backup;
pub use basalt_base as base;
pub use basalt_catalog as catalog;
pub use basalt_cluster as cluster;
pub use basalt_consensus as consensus;
pub use basalt_exec as exec;
pub use basalt_expr as expr;
pub use basalt_parser as parser;
pub use basalt_pgwire as pgwire;
pub use basalt_plan as plan;
pub use basalt_planner as planner;
pub use basalt_runtime as runtime;
pub use basalt_session as session;
pub use basalt_shard as shard;
pub use basalt_storage as storage;
pub use basalt_sysviews as sysviews;
pub use basalt_types as types;

pub use crate::backup_service::stream::Message as StreamMessage;
pub use crate::message::Msg;
pub use crate::message::membership::Control;
pub use config::{ColdLimits, Config, Limits, Times};
pub use identity::FILE as IDENTITY_FILE;
pub use instance::Instance;
