//! The persistence of the instance's two Raft [replicas](crate::context::replicas).
//!
//! Raft itself is in [`basalt_consensus`]. Both groups write to one WAL.
//!
//! | module | contents |
//! |---|---|
//! | [`persist`](self::state::persist) | appending the Raft state of both groups to the WAL |
//! | [`snapshot`] | creating, sending and installing snapshots |
//! | [`log_compaction`] | the decision when a snapshot replaces a prefix of a log |
//! | [`checkpoint`] | `CHECKPOINT`, which makes every online replica write a snapshot |
//! | [`catch_up`] | serving lagging followers from the WAL |
//! | [`log_replay`] | replaying the WAL after a restart |
//! | [`copy_rate`] | the rate limit of snapshot transfers and bucket migrations |
//! | [`arbiter`] | running the witnesses of an arbiter |
//! | [`cold_maintenance`] | starting the background work on cold tables |
//! | [`cold_repair`] | replacing the damaged files of cold tables |
//! | [`memory_limits`] | stopping a follower whose memory cannot hold the rows |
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
