//! Raft snapshots: their creation, files and transfer to lagging followers.
//!
//! A replica writes a snapshot [`file`](mod@file) in time slices ([`create`]). A follower that
//! needs compacted entries pulls the leader's file in chunks ([`send`], [`install`]), while the
//! leader tracks its [progress](super::state::snapshot_progress).
//! [`log_compaction`](super::log_compaction) describes the protocol and which snapshots are
//! retained.

pub mod cold_files;
pub mod cold_transfer;
pub mod create;
pub mod file;
pub mod install;
pub mod send;
