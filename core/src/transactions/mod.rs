//! Commits, lock waits, snapshots, advisory locks, session activity and table statistics. This
//! layer runs no statements.

pub(crate) mod advisory;
pub(crate) mod analyze;
pub(crate) mod monitor;
pub(crate) mod txn;
