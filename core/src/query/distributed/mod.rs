//! TBD

pub mod coordinator;
pub mod explain;
pub mod fetch;
pub mod fragment;
pub mod row_cache;
