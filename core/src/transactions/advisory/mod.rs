//! Cluster-wide advisory locks.
//!
//! The ring leader grants locks from an in-memory table
//! ([`lock_table`](self::state::lock_table)). Each instance tracks the locks of its own
//! sessions ([`held_locks`](self::state::held_locks)) and renews a lease on them, so the
//! locks survive a change of leader and expire if the instance fails. [`service`] describes the
//! protocol, and [`functions`] implements the SQL interface.

pub mod functions;
pub(crate) mod message;
pub mod service;
pub mod state;
