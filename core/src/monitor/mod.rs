//! Monitoring: cluster status, health, metrics and session activity.
//!
//! [`inspect`] serves the host's HTTP endpoints, including the [metrics](crate::metrics), and
//! `basalt status`. [`activity`] and [`wait_events`] supply `pg_stat_activity` and `pg_locks`, and
//! [`signals`] cancels or terminates the sessions listed there. [`statements`] and [`statistics`]
//! supply `pg_stat_statements` and the hot buckets. [`sim_view`], [`handover_view`] and
//! [`outcome_view`] expose internal state to the simulator's checks.

pub(crate) mod activity;
pub(crate) mod signals;
pub(crate) mod statistics;
