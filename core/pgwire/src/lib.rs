//! PostgreSQL's frontend/backend protocol, version 3, implemented without I/O.
//!
//! ```text
//!   bytes in ──► framing ──► connection ──► frontend ──► session
//!                (frames)    (startup,      (message     (message
//!                             login,         parsing)     handling)
//!                             skip to Sync)                  │
//!   bytes out ◄────────────────── backend ◄──────────────────┘
//!                                 (replies)
//! ```
//!
//! * `framing` splits the byte stream into frames and rejects invalid lengths.
//! * [`connection`] is the connection state machine: negotiation, startup and authentication.
//! * [`frontend`] parses a frame into a message whose fields borrow from the frame.
//! * [`backend`] appends server messages to a buffer.
//! * [`scram`] implements both sides of SCRAM-SHA-256 and the stored password verifier.
//! * [`transcript`] formats server messages as readable text.
//! * [`client`] is the client side of the protocol, used by the simulator and by tests.
//!
//! No other part of the server uses the third-party `pgwire` crate. The client uses its encoders,
//! so the two ends of a connection are independent implementations. Its decoders are not used on
//! client input, because they panic on truncated messages and copy every string. Our decoders check
//! every length and borrow.
//!
//! Source: PostgreSQL 15 manual, chapter 55, and the PostgreSQL 18 manual for minor version 2.

pub mod backend;
pub mod client;
pub mod connection;
mod encoding;
pub mod framing;
pub mod frontend;
pub mod scram;
pub mod transcript;

pub use connection::{CancelKey, Connection, ConnectionEvent, Startup};
pub use encoding::Encoding;
pub use frontend::{Bind, Format, Formats, Frame, Message, Target};

use basalt_base::{SqlError, SqlState};

/// The severity of an error, sent in field `S` of an `ErrorResponse`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    /// The statement failed, and the connection stays open.
    Error,
    /// The connection is closed after this message.
    Fatal,
}

/// Returns a protocol violation error (SQLSTATE 08P01).
pub fn protocol_violation(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::ProtocolViolation, message)
}
