//! Cluster metadata: the topology, the catalog, and the governor that reconciles them with the
//! running cluster.
//!
//! The *ring* is the cluster-wide Raft group that every instance belongs to. Its log holds
//! [`RingEntry`] values, and applying them yields the same [`RingState`] on every instance:
//!
//! ```text
//!   join, DDL, GRANT …          plan(view) on the ring leader
//!          │                            │ steps: propose, change membership, push schema
//!          ▼                            ▼
//!   RingEntry ──── ring log ───► RingState::apply ───► catalog, placement, system tables
//! ```
//!
//! - [`model`]: the topology records for the cluster, tiers, replica sets, instances and buckets
//! - [`entry`], [`ring`]: the log entries and the replicated state machine
//! - [`ddl`]: two-phase schema changes and the entries that shards receive
//! - [`users`], [`password`], [`config`], [`catalog`]: roles and privileges, the password policy,
//!   configuration parameters and name lookup
//! - [`placement`]: assigning joining instances to replica sets, and choosing the ring's voters
//! - [`governor`]: the loop that moves the actual state toward the desired state
//! - [`activity`]: sessions and lock waits across the cluster
//! - [`virtual_table`], [`system_tables`], [`pg_catalog`]: all of this state as SQL tables
//!
//! This module is deterministic. It does no I/O and uses no clock or randomness: timestamps and
//! UUIDs are carried in log entries.

pub mod activity;
pub mod admin;
pub mod entry;
pub mod governor;
pub mod parameters;
pub mod password;
pub mod placement;
pub mod ring;
pub mod topology;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use entry::RingEntry;
pub use ring::{Applied, ApplyOutcome, RingState};
