//! Transactions: their state on a replica set's leader, lock waits and write admission, and
//! two-phase commit across replica sets.
//!
//! | module | contents |
//! |---|---|
//! | [`commit`] | commits on one replica set and on several, and their recovery |
//! | [`snapshots`] | snapshots that span replica sets |
//! | [`locks`] | lock waits, write admission and deadlock detection |
//! | [`remote`] | the reads and writes of a distributed statement |
//! | [`reads`] | the freshness of reads, also on [followers](crate::follower) |
//! | [`open_transactions`], [`history`] | the transactions that a leader holds, and their log entries |
//!
//! State that is valid for one leader term lives in [`leader`](crate::replicas::leader) and is
//! dropped when the term ends. [`basalt_shard::transactions`] implements concurrency control within
//! one replica set, and `docs/sql/transactions.md` describes the guarantees.

pub mod commit;
pub mod history;
pub mod locks;
pub(crate) mod message;
pub mod open_transactions;
pub mod reads;
pub mod remote;
pub mod snapshots;
