//! Reads the startup message of a client of the [shared port](crate::shared_port).

use std::future::poll_fn;
use std::io;

use basalt_core::pgwire::{Connection, ConnectionEvent};
use bytes::{Buf, Bytes, BytesMut};

use crate::inbox::Inbox;
use crate::platform::{Platform, write_all};
use crate::shared_port::Greeting;

/// The size of an `SSLRequest` or `GSSENCRequest`, each of which is answered with one byte.
const ENCRYPTION_REQUEST_BYTES: usize = 8;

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
