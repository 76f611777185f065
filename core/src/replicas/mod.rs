//! The instance's two Raft replicas: one of the ring and one of its replica set.

pub mod bucket_map;
pub mod catalog_clock;
pub mod ring_replica;
