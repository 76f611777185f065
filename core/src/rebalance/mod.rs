//! Rebalancing: the location of buckets, and their online migration between replica sets.
//!
//! The governor decides which buckets move, and the source's leader performs the [`migration`]. The
//! [`bucket_map`] is only a routing hint, because each replica set's log is authoritative for the
//! buckets that it owns.

pub mod bucket_map;
pub mod global_copies;
pub mod migration;
