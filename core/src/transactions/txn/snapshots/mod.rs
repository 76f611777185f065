//! Snapshots that span replica sets or are shared between transactions. The snapshot of one replica
//! set is part of [`basalt_shard::transactions`].

pub mod exported_snapshot;
pub mod global_snapshot;
pub mod one_set;
pub mod past_snapshot;
pub mod pending_snapshot;
pub mod shared_snapshot;
