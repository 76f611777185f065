//! Logical replication with PostgreSQL's protocol, as a subscriber.
//!
//! A subscription has one worker in the cluster, which copies the subscribed tables and then
//! applies the publisher's transactions:
//!
//! ```text
//!   publisher ─► upstream ─► pgoutput ─► a batch of transactions ─► a few statements per table
//!       ▲                                                         + the progress row ─► COMMIT
//!       └──────────────────────── confirm the position ◄─────────────────────────────────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`upstream`], `connection_options` | a connection to a publisher, and its TCP and TLS options |
//! | [`subscription_statement`] | the statements that must talk to a publisher |
//! | `publisher_locale` | the warning about a publisher that sorts text differently |
//! | [`supervisor`] | the start, stop and restart of workers, and their statistics |
//! | `worker_session` | the worker's SQL session, and the progress row that fences other workers |
//! | `table_copy`, `apply` | the initial copy, and the stream of transactions |
//! | `copy_snapshot` | the snapshot and the lock under which a table is copied |
//! | `slot_position` | the check that the slot still has all changes that the tables lack |
//! | [`cluster_source`] | the requests of a subscription to a whole Basalt cluster |
//! | `target_table` | the statements that apply changes to one table |
//! | `engine`, `state` | the services of the instance, and the workers that it runs |
//!
//! # Invariants
//!
//! - Applied changes commit together with the position from which to resume.
//! - A position is confirmed to the publisher only after the progress row durably has it.
//!
//! # Boundaries
//!
//! This crate reaches its instance only through a [routine context](basalt_routine::RoutineContext)
//! and [`SubscriberEngine`]. It must not know about Raft or the messages between instances.

mod apply;
pub mod cluster_source;
mod connection_options;
mod copy_snapshot;
mod engine;
mod publisher_locale;
mod slot_position;
mod state;
pub mod subscription_statement;
pub mod supervisor;
mod table_copy;
mod target_table;
pub mod upstream;
mod worker_session;

pub use engine::SubscriberEngine;
pub use state::{Subscriptions, Worker};
