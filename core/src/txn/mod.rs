//! Transactions: their state on a replica set's leader, lock waits and write admission, and
//! two-phase commit across replica sets.

pub mod commit;
pub mod coordinator;
pub mod deadlocks;
pub mod deferred_fk;
pub mod global_snapshot;
pub mod in_doubt;
pub mod large_commit;
pub mod leader_state;
pub mod lock_wait;
pub mod message;
pub mod own_ddl;
pub mod participant;
pub mod registry;
pub mod remote_read;
pub mod write_admission;
