//! A Basalt instance as a deterministic state machine.
//!
//! An [`Instance`] receives events (client bytes, peer messages, disk completions and timer ticks)
//! and emits effects. A *host* performs the I/O: `basalt-net` in production and `basalt-sim` in
//! simulation. This crate connects the crates under `core/` into an instance, and re-exports them
//! under short names such as [`storage`] and [`planner`].
//!
//! `docs/internals/architecture.md` describes the crates and follows a statement through them.
//!
//! # Layers
//!
//! A module uses only those that follow it in this table.
//!
//! | layer | modules | contents |
//! |---|---|---|
//! | entry points | `internals`, [`offline`], [`replay`], [`views`], `instance`, `turn`, `dispatch`, `diagnostics`, `inspect`, `clients` | events, the end of a turn, requests from peers, status, client connections and stopped data directories |
//! | user code | `migrations`, `expiry`, `call` | the migrations of old formats, the deletion of expired rows, and the statements that enter routines, plugins and subscriptions, which are crates |
//! | statements | `engine`, `backup_service`, `verify`, `ddl`, `follower`, `remote`, `query` | the entry point of sessions, backups, the comparison of replicas, catalog changes, follower reads, statements on other instances, and planning, routing and execution |
//! | cluster | `quorum_loss`, `governor`, `membership`, `publisher`, `feed`, `rebalance` | recovery from a lost quorum, the governor's steps, joining and shutdown, logical replication, the change feed and bucket migration |
//! | transactions | `txn`, `advisory`, `monitor`, `analyze` | commits, lock waits and snapshots, advisory locks, session activity and table statistics |
//! | persistence | `replication`, `cold` | Raft snapshots, log compaction and tables on disk |
//! | services | `notify`, `memory`, `readiness`, `rpc`, [`security`], `catalog_lease`, `disk_space`, `outbound`, `fiber`, `wait` | notifications, admission control, catalog freshness, requests, logins and waiting |
//! | state | `state`, `transport`, `read_only`, `replicas`, `env` | the data of every subsystem, links to peers, the Raft replicas, and time, randomness and effects |
//! | foundations | `metrics`, [`message`], `cluster_clock`, `housekeeping`, `identity`, `atomic_file`, `term_scoped`, `scheduler`, `deadline`, `timers`, `phase`, [`config`], `errors` | the messages between instances, and types that depend on no state |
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
mod background;
mod backup_service;
mod call;
mod catalog_lease;
mod clients;
mod cluster_clock;
mod cold;
pub mod config;
mod cron;
mod ddl;
mod deadline;
mod diagnostics;
mod disk_space;
mod dispatch;
mod engine;
mod env;
mod errors;
mod expiry;
mod feed;
mod fiber;
mod follower;
mod governor;
mod housekeeping;
mod identity;
mod inspect;
mod instance;
#[cfg(feature = "testing")]
pub mod internals;
mod membership;
mod memory;
pub mod message;
mod metrics;
mod migrations;
mod monitor;
mod notify;
pub mod offline;
mod outbound;
mod phase;
mod publisher;
mod query;
mod quorum_loss;
mod read_only;
mod readiness;
mod rebalance;
mod remote;
pub mod replay;
mod replicas;
mod replication;
mod rpc;
mod scheduler;
pub mod security;
mod state;
mod term_scoped;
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
pub use basalt_plugin_runtime as plugin;
pub use basalt_runtime as runtime;
pub use basalt_session as session;
pub use basalt_shard as shard;
pub use basalt_storage as storage;
pub use basalt_sysviews as sysviews;
pub use basalt_types as types;

pub use crate::backup_service::stream::Message as StreamMessage;
pub use crate::clients::assignment::ProcessClients;
pub use crate::membership::message::{Control, DiagnosisScope, MoveSubject};
pub use crate::message::Msg;
pub use config::{ColdLimits, Config, Limits, Times};
pub use identity::{FILE as IDENTITY_FILE, is_from_release_0_1};
pub use instance::Instance;
pub use membership::memory_file::FILE as MEMORY_FILE;
pub use membership::shutdown_file::FILE as SHUTDOWN_FILE;
