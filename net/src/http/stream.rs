//! A connection of the [`Platform`] as a stream for hyper.
//!
//! hyper works for as long as its stream is ready, and then asks to be polled again at once. A
//! client that keeps the socket full would therefore keep the instance's other sockets from being
//! polled. To prevent that, the stream is ready for only a few operations, and then waits until the
//! runtime has polled all sockets.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use hyper::rt::{Read, ReadBufCursor, Write};

use crate::platform::{Platform, Reader, Writer};

/// The maximum number of bytes per read.
const READ_BYTES: usize = 8 << 10;
/// The number of reads and writes after which a connection yields. Each response needs a write.
const OPERATIONS_PER_SLICE: u32 = 4;

/// Both halves of a connection. Only one task may poll it.
pub struct Stream<P: Platform> {
    platform: P,
    reader: P::Reader,
    writer: P::Writer,
    /// The operations that remain in this time slice. At zero, a task is about to reset it.
    operations_left: Rc<Cell<u32>>,
    is_shut_down: bool,
}

impl<P: Platform> Stream<P> {
    pub fn new(platform: P, reader: P::Reader, writer: P::Writer) -> Stream<P> {
        let operations_left = Rc::new(Cell::new(OPERATIONS_PER_SLICE));
        Stream { platform, reader, writer, operations_left, is_shut_down: false }
    }

    /// Polls a read or write, unless the time slice is used up.
    fn poll_in_slice(
        &mut self,
        context: &mut Context<'_>,
        operation: impl FnOnce(&mut Self, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Some(left) = self.operations_left.get().checked_sub(1) else { return Poll::Pending };
        let result = ready!(operation(self, context));
        self.operations_left.set(left);
        if left == 0 {
            // A yield ends at its next poll, which hyper would cause early in this task.
            let (platform, waker) = (self.platform.clone(), context.waker().clone());
            let operations_left = self.operations_left.clone();
            self.platform.spawn(async move {
                platform.yield_now().await;
                operations_left.set(OPERATIONS_PER_SLICE);
                waker.wake();
            });
        }
        Poll::Ready(result)
    }

    fn poll_read_into(
        &mut self,
        context: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_in_slice(context, |stream, context| stream.reader.poll_read(context, bytes))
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
        let len = ready!(self.poll_read_into(context, bytes))?;
        buffer.put_slice(&bytes[..len]);
        Poll::Ready(Ok(()))
    }
}

impl<P: Platform> Write for Stream<P> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_in_slice(context, |stream, context| stream.writer.poll_write(context, chunks))
    }

    /// Returns true, because hyper would otherwise copy each response to a buffer that it keeps.
    fn is_write_vectored(&self) -> bool {
        true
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
        while ready!(self.poll_read_into(context, &mut [0; READ_BYTES]))? > 0 {}
        Poll::Ready(Ok(()))
    }
}
