//! TBD

pub mod bucket_map;
pub mod migration;
