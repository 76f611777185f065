//! The persistence of the instance's two Raft [replicas](crate::replicas).
//!
//! Both groups write to one WAL ([`persist`](self::state::persist)).
//! [`log_compaction`] decides when a [`snapshot`] replaces a prefix of a log, and [`catch_up`]
//! serves lagging followers from the WAL, and [`log_replay`] a restarted replica itself.
//! [`cold_maintenance`] starts the background work on cold tables, and [`cold_repair`] replaces
//! their damaged files. [`memory_limits`] stops a follower whose memory cannot hold the rows.

pub mod arbiter;
pub mod catch_up;
pub mod checkpoint;
pub mod cold_maintenance;
pub mod cold_repair;
pub mod copy_rate;
pub mod log_compaction;
pub mod log_replay;
pub mod memory_limits;
pub mod snapshot;
pub mod state;
