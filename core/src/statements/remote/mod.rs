//! The execution of a session's statements on another instance.
//!
//! There is one request, [`Execute`](crate::foundations::message::Execute), and one response,
//! [`Executed`](crate::foundations::message::Executed). They serve a single statement, a batch, a
//! statement with user code and a read on a follower alike:
//!
//! ```text
//!   session's instance                          leader or follower
//!   request ─► sender ── Execute ─────────────► handler ─► guest_session: session and plans
//!                     ◄─ rows ───────────────── streamed_rows ◄─┐
//!                                                          guest_statement, for each execution
//!                                                          commit or prepare, if requested
//!   rows, changes ◄──── Executed ◄───────────── held until its log entries have committed
//! ```
//! This module makes one attempt. The [engine](crate::statements::engine::dispatch) decides what
//! follows one that has not ended its statement.
//!
//! # Invariants
//!
//! - The route never affects the result. The recipient returns every change that it has made to its
//!   copy of the session, or else declines the execution and leaves no trace of it.
//! - A response is sent only after all log entries that it reflects have committed.

pub mod guest_row;
mod guest_session;
mod guest_statement;
pub mod handler;
pub mod request;
pub mod sender;
pub mod streamed_rows;

pub use self::guest_session::charge_statement;
