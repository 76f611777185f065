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
//! Each folder is a layer, and uses only those that follow it in this table.
//!
//! | folder | contents |
//! |---|---|
//! | `entry` | events, the end of a turn, requests from peers, client connections and status |
//! | `user_code` | routines, plugins, subscriptions, row expiry and migrations |
//! | `statements` | planning, routing and execution, catalog changes and backups |
//! | `topology` | membership, the governor's steps, bucket migration and the change feed |
//! | `transactions` | commits, locks, snapshots, session activity and table statistics |
//! | `persistence` | Raft snapshots, log compaction and tables on disk |
//! | `services` | waiting, requests, logins, admission control and notifications |
//! | `context` | the state of every subsystem, the Raft replicas, and links to peers |
//! | `foundations` | the messages between instances, and types that depend on no state |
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

mod context;
mod entry;
mod foundations;
#[cfg(feature = "testing")]
pub mod internals;
mod persistence;
mod services;
mod statements;
mod topology;
mod transactions;
mod user_code;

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

pub use crate::entry::clients::assignment::ProcessClients;
pub use crate::entry::instance::Instance;
pub use crate::entry::{offline, replay, views};
pub use crate::foundations::config::{ColdLimits, Config, Limits, Times};
pub use crate::foundations::identity::{FILE as IDENTITY_FILE, is_from_release_0_1};
pub use crate::foundations::message::Msg;
pub use crate::foundations::{config, message};
pub use crate::services::security;
pub use crate::statements::backup_service::stream::Message as StreamMessage;
pub use crate::topology::membership::memory_file::FILE as MEMORY_FILE;
pub use crate::topology::membership::message::{Control, DiagnosisScope, MoveSubject};
pub use crate::topology::membership::shutdown_file::FILE as SHUTDOWN_FILE;
