//! The exchange of [messages](crate::foundations::message) with peers, without any waiting.
//!
//! The host delivers each message on a best-effort basis, so it may be lost, delayed or duplicated.
//! `send` batches outgoing messages, requests and responses into [`frames`], and tracks links. If
//! the link between two instances is down, a third can `relay` their messages.
//! [`pending_requests`] retransmits requests and detects duplicates. A forwarded statement names
//! its text and settings by a handle ([`statement_handles`]). A response that depends on an
//! uncommitted log entry waits in [`held_responses`].
//!
//! Tasks use all of this through [`rpc`](crate::services::rpc).

pub mod address_book;
pub mod address_claims;
pub mod claim_state;
pub mod frames;
pub mod held_responses;
pub mod inflight_requests;
mod leader_hints;
pub mod outcome_queues;
pub mod pending_requests;
mod relay;
pub mod relay_state;
pub mod request_table;
mod send;
pub mod state;
pub mod statement_handles;
pub mod streams;
