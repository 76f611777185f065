//! TBD

pub mod group;
pub mod raft;
