//! The waits of statements and commits: for row locks, table locks, global snapshots, bucket
//! migrations and room in the log, and the detection of deadlocks among them.

pub mod deadlocks;
pub mod freeze;
pub mod lock_wait;
pub mod migration_gate;
pub mod reached_tables;
pub mod table_admission;
pub mod table_owners;
pub mod write_admission;
