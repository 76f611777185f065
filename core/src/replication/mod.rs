//! The persistence of the instance's two Raft [replicas](crate::replicas).
//!
//! Both groups write to one WAL ([`persist`](self::state::persist)).
//! [`log_compaction`] decides when a [`snapshot`] replaces a prefix of a log, and [`catch_up`]
//! serves lagging followers from the WAL, and [`log_replay`] a restarted replica itself.
//! [`cold_maintenance`] starts the background work on cold tables, and [`cold_repair`] replaces
//! their damaged files. [`memory_limits`] stops a follower whose memory cannot hold the rows.
//!
//! # Invariants
//!
//! The newest snapshot and the WAL after it always rebuild every entry that this instance has
//! acknowledged. [`basalt_consensus`] asserts the rules of the log itself: that it is contiguous,
//! that terms and the commit index never decrease, and that no committed entry is overwritten.
//!
//! | invariant | asserted |
//! |---|---|
//! | Records reach the WAL in the order of their terms, and responses wait for them in that order. | when the records are appended, and when a response is held |
//! | A snapshot covers only committed entries, and has the term of the last one. | when it is registered |
//! | The WAL is released only up to a snapshot that has a mark in it. | when the mark is appended, and when the start of the log moves |
//! | One task at a time writes, fetches or removes the snapshot files of a group. | when a task begins, and before a fetched file is installed |
//! | A snapshot replaces the rows only if it is ahead of them, and after the previous one is loaded. | when it is installed |
//! | Entries are applied once and in order, whether they come from Raft or from the WAL. | when they are read, and when they are applied |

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
