//! Raft consensus. This is the only module that depends on raft-rs.
//!
//! [`Node`] is one member of a Raft group. Its inputs are messages, ticks and proposals. Its output
//! is one [`Ready`] per turn, with entries to persist, messages to send and committed entries to
//! apply. The interface uses our own types ([`Entry`], [`HardState`], [`Membership`], [`Message`])
//! and our own wire format ([`message`]).
//!
//! The wrapper accounts for these behaviors of raft-rs 0.7:
//!
//! * It draws election timeouts from a thread-local random generator. For determinism, every call
//!   that can reset the timer then sets the timeout to a hash of (seed, group, id, term, attempt).
//! * Followers forward proposals to the leader. [`Node::propose`] fails on a follower instead.
//! * `committed_entries` stops at the *locally* persisted index, although a quorum of other members
//!   may be ahead. [`Node::committed`] is the true commit index, which releases client replies.
//! * `read_index` is silently dropped before the first commit of a term, so [`Node::read_index`]
//!   may never complete.
//! * If a leader steps down before it applies the entry that enters a joint configuration, the
//!   configuration is never left automatically. The next leader must call [`Node::leave_joint`].

// Protobuf messages have private fields, so they cannot be built with struct literals.
#![allow(clippy::field_reassign_with_default)]

mod forced_membership;
mod log;
pub mod message;
mod node;
mod types;

pub use log::RecoveredLog;
pub use message::Message;
pub use node::{Node, NodeConfig, Progress, ProposeError, Ready, Role, WalDemand};
pub use types::{Entry, EntryKind, HardState, MemberChange, Membership, SnapshotMeta};
