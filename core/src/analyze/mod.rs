//! The optimizer's statistics: `ANALYZE`, and the automatic refresh.
//!
//! Every instance samples the rows of its own replica. Buckets are assigned by hash, so a replica
//! is itself a sample of a sharded table. Statistics therefore need no replication, and an instance
//! rebuilds them after a restart. The instances that have no rows of a table, because they are
//! outside its home or tier, are sent the statistics of one that does.

pub mod refresh;
mod sample;
pub mod state;
