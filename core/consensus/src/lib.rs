//! Raft consensus for one member of one group, with leader leases. The ring and every replica set
//! use it.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`raft`] | a deterministic wrapper around raft-rs, with its own types and wire format |
//! | [`group`] | ticks, the leader lease, leadership transfer, witnesses and replies that wait for a commit |
//!
//! # Invariants
//!
//! - A vote or an acknowledgment of entries is sent only after the state that it promises is
//!   durable.
//! - At most one member of a group holds the lease at any time, provided that clock rates stay
//!   within the bound given in [`group::lease`].
//! - Election timeouts derive from the seed. No other crate uses raft-rs directly.
//!
//! # Boundaries
//!
//! This crate must not know what log entries mean. It neither writes to disk nor sends messages:
//! the caller does both and reports completed syncs.

pub mod group;
pub mod raft;
