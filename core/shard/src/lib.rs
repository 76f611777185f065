//! One replica's rows, and everything that touches only them.
//!
//! A shard is what an instance has of its replica set: the Raft group, the rows, who waits for a position of the log, and,
//! on the leader, the transactions that are open on these rows. It takes writes and gives positions of the log. It knows
//! no other instance, no client and no task: who may run what, and what is done when a row is locked, is decided in
//! [`instance`](crate::instance).
//!
//! ```text
//!   statement ─ begin_statement ─> snapshot ─ reader ─> rows
//!             ─ record ──────────> writes and reads of its transaction, row locks
//!   commit    ─ validate ────────> write ─> Raft log ─> committed ─> gates open
//! ```
//! * [`member`] is the replica: it applies the log, and a leader's writes before they are committed;
//! * [`reader`] is what statements read; [`index_build`] builds an index beside them;
//! * [`transactions`] and [`row_locks`] are what only a leader has, and what dies with its lead; so are
//!   the values of [`sequences`] that it has in memory.

pub mod index_build;
pub mod reader;
pub mod replica;
pub mod row_locks;
pub mod sequences;
pub mod transactions;
pub mod txn;

pub use replica::{ShardMember, ShardPosition, TURN_BYTES, TURN_ROWS};
