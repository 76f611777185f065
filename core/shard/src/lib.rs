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
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`replica`] | [`ShardReplica`], which applies the log to the store |
//! | [`reader`] | a statement's view of the rows |
//! | [`transactions`], [`row_locks`] | open transactions and their row locks |
//! | [`txn`] | the clock, log entries, read sets, two-phase commit records and bucket ownership |
//! | [`sequences`] | allocation of sequence values |
//! | [`bucket_copy`] | the rows that a migration sends |
//! | [`table_capture`] | the snapshots and changed keys that an online schema change reads |
//! | [`bucket_load`] | the sampled accesses to each bucket |
//! | [`feed`] | the committed changes that replication slots need |
//! | [`index_build`] | incremental index builds |
//!
//! # Invariants
//!
//! - Log entries contain row-level effects, never SQL, and applying one cannot fail.
//! - Only the leader applies writes before they commit. It rolls them back when it steps down.
//! - Buffered writes, row locks and cached sequence values exist only on the leader, for one term.
//!   A follower holds only read-only transactions. Prepared transactions and bucket ownership are
//!   in the log.
//! - The log of a replica set is authoritative for the buckets that it owns.
//!
//! # Boundaries
//!
//! This crate must not know about sessions, RPCs or routing.

pub mod bucket_copy;
pub mod bucket_load;
pub mod captured_snapshot;
pub mod feed;
mod fill_history;
pub mod index_build;
pub mod reader;
pub mod recent_writers;
pub mod replica;
pub mod row_locks;
pub mod schema_change;
pub mod sequences;
pub mod table_capture;
pub mod table_locks;
pub mod transactions;
pub mod txn;
pub mod write_buffer;
pub mod write_orders;

pub use replica::{
    MirrorLog, PreparedOutcome, ShardReplica, ShardSnapshotState, TURN_BYTES, TURN_ROWS,
};
