//! The verification of stored data, on demand with `basalt verify` and periodically as a *scrub*.
//!
//! A [`coordinator`] compares the replicas of a replica set, a range of one table's buckets at a
//! time. Writes continue meanwhile, because each [`replica`] reads the same MVCC snapshot:
//!
//! ```text
//!   1  pin     each replica keeps its row versions, and reports the last entry that it has applied
//!   2  digest  each waits for the latest of those entries, and hashes each bucket as of that entry
//! ```
//! The second step also looks up each row in the indexes in memory. A range that migrates, or whose
//! table is altered, between the steps is compared again. Then [`global_indexes`] are compared with
//! their tables, and [`global_tables`] with their copy on another replica set. Finally, each
//! replica reads its [`files`], which validates their checksums.

pub mod coordinator;
mod files;
mod global_indexes;
mod global_tables;
pub(crate) mod message;
pub mod replica;
pub mod scrub;
pub mod state;
