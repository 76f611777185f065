//! The port on which all instances of a process accept clients.
//!
//! An application has one URL, but a session costs least on the instance that has its rows. The
//! first instance of a process therefore reads each client's startup message, asks its
//! [machine](crate::Machine::assign_session) who should serve that database, and hands the socket
//! over before any session exists:
//!
//! ```text
//!   instance 0   accept ─► TLS ─► startup message ─► assign ─┬► its own session
//!                                                            └► mailbox ─► session on instance k
//! ```
//! The client notices nothing. The receiving instance gets the startup message again, and
//! authenticates the client itself.

use std::any::Any;
use std::future::poll_fn;
use std::io;

use basalt_core::pgwire::{Connection, ConnectionEvent, Startup};
use bytes::{Buf, Bytes, BytesMut};

use crate::inbox::Inbox;
use crate::platform::{Platform, write_all};

/// The size of an `SSLRequest` or `GSSENCRequest`, each of which is answered with one byte.
const ENCRYPTION_REQUEST_BYTES: usize = 8;

/// A connection that no thread is polling, in a form that only its [`Platform`] understands.
pub type DetachedSocket = Box<dyn Any + Send>;

/// A client on its way to another instance of the process.
pub struct Handover {
    pub socket: DetachedSocket,
    /// The client's address.
    pub remote: String,
    /// The bytes that have been read from `socket`.
    pub received: Bytes,
}

/// The start of a client's input.
#[derive(Debug, Default)]
pub struct Greeting {
    /// The bytes that the client's instance has yet to process.
    pub received: Bytes,
    /// The startup message in `received`, or `None` if they are anything else or were not examined.
    pub startup: Option<Box<Startup>>,
}

/// Reads the first message of a client, after declining its requests for encryption.
///
/// # Errors
/// The errors of the socket, or `UnexpectedEof` if the client disconnects first.
pub async fn read_greeting<P: Platform, M: 'static>(
    inbox: &Inbox<P, M>,
    reader: &mut P::Reader,
    writer: &mut P::Writer,
) -> io::Result<Greeting> {
    // The parser limits the size of the message, and with it that of `received`.
    let (mut parser, mut received) = (Connection::new(0), BytesMut::new());
    loop {
        let read = poll_fn(|context| inbox.poll_read(reader, context, Bytes::copy_from_slice));
        let bytes = read.await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        received.extend_from_slice(&bytes);
        parser.push(bytes);
        let mut replies = Vec::new();
        let startup = match parser.next(&mut replies) {
            ConnectionEvent::Wait => {
                received.advance(replies.len() * ENCRYPTION_REQUEST_BYTES);
                write_all(writer, replies.into()).await?;
                continue;
            }
            ConnectionEvent::Startup(startup) => Some(Box::new(startup)),
            // The instance cancels the statement or reports the error.
            _ => None,
        };
        return Ok(Greeting { received: received.freeze(), startup });
    }
}
