//! The reads, locks and writes that the coordinator of a distributed statement sends to the replica
//! sets, on both sides of each request.

pub mod apply;
pub mod apply_batches;
pub mod fill;
pub mod global_copies;
pub mod point_insert;
pub mod remote_read;
