//! What the cluster is and should become: the catalog and the topology, and who decides about them.
//!
//! The *ring* is the one Raft group every instance follows. Its log holds [`RingEntry`]s; applying
//! them gives the [`RingState`], the same on every instance:
//!
//! ```text
//!   join, DDL, GRANT …          plan(view) on the ring's leader
//!          │                            │ steps: propose, change members, push schema
//!          ▼                            ▼
//!   RingEntry ──── ring log ───► RingState::apply ───► catalog, placement, system tables
//! ```
//!
//! - [`model`] the rows: cluster, tiers, replica sets, instances, buckets
//! - [`entry`], [`ring`] the log entries and the state machine
//! - [`ddl`] schema changes in two phases, and what the shards are told
//! - [`users`], [`password`], [`config`], [`catalog`] rights, parameters and look-ups
//! - [`placement`] where a joining instance goes and who votes in the ring
//! - [`governor`] the loop that moves the actual state towards the desired one
//! - [`activity`] who is connected to the cluster and who waits for whom
//! - [`virtual_table`], [`system_tables`], [`pg_catalog`] the same state as SQL tables
//!
//! Nothing here does I/O, reads a clock or draws a random number: times and uuids come with entries.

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
