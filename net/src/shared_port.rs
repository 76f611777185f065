//! The port on which all instances of a process accept clients.
//!
//! An application has one URL, but a session costs least on the instance that has its rows. The
//! first instance of a process therefore reads each client's startup message, asks its
//! [machine](crate::Machine::assign_session) who should serve that database, and hands the socket
//! over before any session exists:
//!
//! ```text
//!   instance 0   accept ─┐                         ┌► assign ─┬► its own session
//!   any instance         └► TLS ─► startup message ┘          └► mailbox ─► session on instance k
//! ```
//! The client notices nothing. The receiving instance gets the startup message again, and
//! authenticates the client itself. A TLS handshake costs as much as dozens of statements, so the
//! instances take turns at it. They return the socket afterward, because the assignment is even
//! only if one instance makes it.
//!
//! The first instance can be expelled while the process keeps running. The next one then takes over
//! this port and the first HTTP and peer ports, because applications, load balancers, commands and
//! joining instances know only those.

use std::any::Any;
use std::sync::Arc;

use basalt_core::pgwire::Startup;
use basalt_core::runtime::PeerAddr;
use bytes::Bytes;

/// The ports of a process with several instances that its first running instance serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedPorts {
    /// The `host:port` for PostgreSQL clients.
    pub pg: String,
    pub http: String,
    pub peer: String,
    /// The instances that precede this one. If there are none, the ports are its own.
    pub predecessors: Vec<PeerAddr>,
}

/// A connection that no thread is polling, in a form that only its
/// [platform](crate::platform::Platform) understands.
pub type DetachedSocket = Box<dyn Any + Send>;

/// A client on its way to another instance of the process.
pub struct Handover {
    pub socket: DetachedSocket,
    /// The client's address.
    pub remote: String,
    pub next: HandoverStep,
}

/// A token that counts a connection toward its port's limit on handshakes, until it is dropped.
pub type HandshakePermit = Arc<()>;

/// The work that the recipient of a [`Handover`] does.
pub enum HandoverStep {
    /// Negotiate TLS, read the startup message, and return the client to the sender.
    Negotiate(HandshakePermit),
    /// Choose the instance that serves the client.
    Assign(Greeting),
    /// Serve the client, from which these bytes have been read.
    Serve(Bytes),
}

impl Handover {
    /// Returns whether the client stays with the recipient.
    pub fn is_final(&self) -> bool {
        matches!(self.next, HandoverStep::Serve(_))
    }
}

/// The start of a client's input.
#[derive(Debug, Default)]
pub struct Greeting {
    /// The bytes that the client's instance has yet to process.
    pub received: Bytes,
    /// The startup message in `received`, or `None` if they are anything else or were not examined.
    pub startup: Option<Box<Startup>>,
}
