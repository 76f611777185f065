//! Transactions: their state on a replica set's leader, lock waits and write admission, and
//! two-phase commit across replica sets.
//!
//! | role | modules |
//! |---|---|
//! | the session's instance | [`commit`], [`coordinator`], [`one_round`], [`outcomes`], [`global_snapshot`], [`shared_snapshot`], [`pending_snapshot`], [`exported_snapshot`], [`definitions`], [`table_owners`], [`global_copies`] |
//! | a replica set's leader | [`participant`], [`open_transactions`], [`remote_read`], [`apply`], [`local_commit`], [`large_commit`], [`history`] |
//! | waiting | [`write_admission`], [`table_admission`], [`freeze`], [`migration_gate`], [`lock_wait`], [`deadlocks`] |
//! | reads on [followers](crate::follower) | [`follower_client`], [`follower_read_index`] |
//! | recovery | [`in_doubt`], [`forwarded_write`] |
//!
//! State that is valid for one leader term lives in [`leader`](crate::replicas::leader) and is
//! dropped when the term ends. [`basalt_shard::transactions`] implements concurrency control within
//! one replica set, and `docs/sql/transactions.md` describes the guarantees.

pub mod apply;
pub mod apply_batches;
pub mod commit;
pub mod coordinator;
pub mod deadlocks;
pub mod definitions;
pub mod exported_snapshot;
pub mod fill;
pub mod follower_client;
pub mod follower_read_index;
pub mod forwarded_write;
pub mod freeze;
pub mod global_copies;
pub mod global_snapshot;
pub mod history;
pub mod in_doubt;
pub mod large_commit;
pub mod local_commit;
pub mod lock_wait;
pub mod migration_gate;
pub mod one_round;
pub mod open_transactions;
pub mod outcomes;
pub mod participant;
pub mod pending_snapshot;
pub mod reached_tables;
pub mod read_age;
pub mod remote_read;
pub mod ring_reads;
pub mod shared_snapshot;
pub mod table_admission;
pub mod table_owners;
pub mod unsent_writes;
pub mod write_admission;
