//! TBD

pub mod local_shard;
pub mod log_compaction;
pub mod persist;
pub mod ring_replica;
pub mod snapshot;
pub mod state;
