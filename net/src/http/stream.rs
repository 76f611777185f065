//! A connection of the [`Platform`] as a stream for hyper.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::rt::{Read, ReadBufCursor, Write};

use crate::platform::{Platform, Reader, Writer};

/// The maximum number of bytes per read.
const READ_BYTES: usize = 8 << 10;

/// Both halves of a connection.
pub struct Stream<P: Platform> {
    reader: P::Reader,
    writer: P::Writer,
    is_shut_down: bool,
}

impl<P: Platform> Stream<P> {
    pub fn new(reader: P::Reader, writer: P::Writer) -> Stream<P> {
        Stream { reader, writer, is_shut_down: false }
    }
}

// The halves are polled through ordinary references, and never pinned.
impl<P: Platform> Unpin for Stream<P> {}

impl<P: Platform> Read for Stream<P> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = &mut [0; READ_BYTES][..buffer.remaining().min(READ_BYTES)];
        let len = ready!(self.reader.poll_read(context, bytes))?;
        buffer.put_slice(&bytes[..len]);
        Poll::Ready(Ok(()))
    }
}

impl<P: Platform> Write for Stream<P> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer.poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            ready!(self.writer.poll_shutdown(context))?;
            self.is_shut_down = true;
        }
        // Wait for the client to close, because a reset could discard part of the response.
        while ready!(self.reader.poll_read(context, &mut [0; READ_BYTES]))? > 0 {}
        Poll::Ready(Ok(()))
    }
}
