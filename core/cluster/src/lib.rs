//! Cluster metadata: the topology, the replicated catalog, and the governor that reconciles them
//! with the running cluster.
//!
//! The *ring* is the cluster-wide Raft group that every instance belongs to. Its log holds
//! [`RingEntry`] values, and applying them yields the same [`RingState`] on every instance:
//!
//! ```text
//!   join, DDL, GRANT …          plan(view) on the ring leader
//!          │                            │ steps: propose, change membership
//!          ▼                            ▼
//!   RingEntry ──── ring log ───► RingState::apply ───► catalog, placement, system tables
//! ```
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`topology`] | records for the cluster, tiers, replica sets, instances and buckets |
//! | [`ring_entry`], [`ring`] | the log entries and the replicated state machine |
//! | [`draft`], [`draft_registry`] | uncommitted catalog changes, and the ring's record of them |
//! | [`slots`], [`catalog_history`] | replication slots, and the history of the catalog that they need |
//! | `live_copy`, `detachment` | the protection of a live copy, and the separation of a clone from its origin |
//! | [`feed_position`] | the positions in the change feed that clients see |
//! | [`parameters`], [`password`] | cluster-wide parameters and the password policy |
//! | [`tiers`] | the definitions of tiers in the configuration, and their addition to the ring |
//! | `replication_factor` | the only change of an existing tier |
//! | `redundancy` | the operator's choices without which rows never have a single copy |
//! | `lost_replicasets` | giving up a replica set with its rows |
//! | [`homes`] | the buckets that keep the tables of a database together |
//! | [`bucket_moves`], `pins`, [`load`] | the moves of chosen buckets, and the load that causes some of them |
//! | [`placement`] | assignment of instances to replica sets, and the ring's voters |
//! | [`governor`] | the planner that moves the actual state toward the desired state |
//! | [`activity`] | sessions and lock waits across the cluster |
//! | [`history`] | how far back the past of a table can be read |
//! | [`expiry_activity`], [`job_activity`], [`background_pause`] | the progress of row expiry and of scheduled jobs, and their pause |
//! | [`statistics`] | the statistics of statements and of hot buckets |
//! | [`admin`] | the status report, the cluster as JSON, and Prometheus metrics |
//! | `testing` | test fixtures |
//!
//! # Invariants
//!
//! - Applying an entry depends only on the entry and the previous state. Timestamps and UUIDs are
//!   carried in the entries.
//! - The governor's plan is a pure function of its view, and every step is idempotent.
//! - A transaction changes the catalog with one entry, and never after its draft has been closed.
//!
//! # Boundaries
//!
//! This crate must not know about Raft, RPCs or table rows. It returns entries and steps, which
//! `basalt-core` proposes and executes.

pub mod activity;
pub mod admin;
pub mod background_pause;
pub mod bucket_moves;
pub mod bucket_owners;
pub mod catalog_history;
pub mod conflicts;
mod detachment;
pub mod draft;
pub mod draft_registry;
pub mod expiry_activity;
pub mod feed_position;
pub mod governor;
pub mod health;
pub mod history;
pub mod homes;
pub mod job_activity;
mod live_copy;
pub mod load;
pub mod lock_wait_news;
mod lost_replicasets;
pub mod parameters;
pub mod password;
mod pins;
pub mod placement;
mod redundancy;
pub mod replication_activity;
mod replication_factor;
pub mod rewrite_progress;
pub mod ring;
pub mod ring_entry;
mod slot_entry;
pub mod slots;
mod statement_key;
pub mod statistics;
pub mod tiers;
pub mod topology;
mod upgrade;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use ring::{Applied, ApplyOutcome, RingState};
pub use ring_entry::RingEntry;
