//! Session activity and statement statistics, across the cluster.
//!
//! [`activity`] supplies `pg_stat_activity` and `pg_locks`, and [`signals`] cancels or terminates
//! the sessions listed there. [`statistics`] supplies `pg_stat_statements` and the hot buckets.
//! [`inspect`](crate::entry::inspect) reports an instance's status, health and metrics.

pub mod activity;
pub mod conflicts;
pub mod health;
pub mod signals;
pub mod state;
pub mod statistics;
