//! The persistence of the instance's two Raft [replicas](crate::replicas).
//!
//! Both groups write to one WAL ([`persist`]). [`log_compaction`] decides when a [`snapshot`]
//! replaces a prefix of a log, and [`catch_up`] serves lagging followers from the WAL.

pub mod arbiter;
pub mod catch_up;
pub mod checkpoint;
pub mod cold_maintenance;
pub mod cold_repair;
pub mod copy_rate;
pub mod log_compaction;
pub mod snapshot;
