//! A shard: the state of one replica and the operations that are local to it.
//!
//! A shard consists of the replica set's Raft group, the row store, the replies waiting for commit
//! and, on the leader, the open transactions. It accepts writes and returns log indexes. It knows
//! nothing about other instances, clients or tasks: the instance layer decides where a statement
//! runs and what happens when a row is locked.
//!
//! ```text
//!   statement ─ begin_statement ─> snapshot ─ reader ─> rows
//!             ─ record ──────────> the transaction's write set, read set and row locks
//!   commit    ─ validate ────────> write ─> Raft log ─> committed ─> replies released
//! ```
//! * [`ShardReplica`] applies the log. On the leader, it applies writes before they commit.
//! * [`reader`] gives statements their view of the rows, and [`index_build`] builds indexes
//!   incrementally.
//! * [`transactions`], [`row_locks`] and the cached values of [`sequences`] exist only on the
//!   leader and are lost when it steps down.

pub mod index_build;
pub mod reader;
pub mod replica;
pub mod row_locks;
pub mod sequences;
pub mod transactions;
pub mod txn;

pub use replica::{ShardReplica, ShardSnapshotState, TURN_BYTES, TURN_ROWS};
