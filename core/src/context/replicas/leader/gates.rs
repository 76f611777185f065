//! The state of the [gates](crate::transactions::txn::commit::gates) that large commits close on a
//! leader.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{TableId, TransactionId};

/// The gates of a leader. An entry counts only while its transaction is open on that leader.
#[derive(Debug, Default)]
pub struct Gates {
    /// The gate of each transaction that prepares on one replica set after another.
    pub by_owner: BTreeMap<TransactionId, Gate>,
    /// The transactions whose prepare has had to wait for a large commit.
    pub waiters: BTreeSet<TransactionId>,
}

/// A barrier to the prepares that write to the tables of a large commit.
#[derive(Debug, Default)]
pub struct Gate {
    /// The tables that the commit will lock. There are none if its part on this leader is small.
    pub tables: BTreeSet<TableId>,
    /// The transactions that were waiting when the gate was closed. They go first, so that a series
    /// of large commits cannot starve them.
    pub earlier: BTreeSet<TransactionId>,
    /// The transactions that the owner waits for on any replica set.
    pub admitted: BTreeSet<TransactionId>,
}
