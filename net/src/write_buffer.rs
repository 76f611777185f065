//! The write buffer of a connection.
//!
//! The reactor collects a turn's output and writes it with one system call. Only if the socket is
//! full does it hand the writer and the remaining bytes to a draining task. When that task
//! finishes, it returns the writer and the byte count through the inbox. Output queued in the
//! meantime stays in the buffer.
//!
//! ```text
//!           write                 full                  Drained
//!   Idle ─────────▶ (written) ──────────▶ Draining ──────────────▶ Idle
//! ```

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};

use crate::flow_control::FlowControl;
use crate::inbox::{Inbox, ReactorInput, WriteBufferId};
use crate::platform::{Platform, Writer};

/// The maximum number of chunks per vectored write.
const CHUNKS_PER_WRITE: usize = 64;

/// The queued output of one connection.
#[derive(Debug)]
pub struct WriteBuffer<W> {
    /// The socket's write half. `None` before the socket is connected, and while a background task
    /// uses it to write output that did not fit in the socket.
    writer: Option<W>,
    queue: VecDeque<Bytes>,
    queued_bytes: usize,
    flow_control: Rc<FlowControl>,
}

/// A write error, after which the connection is unusable.
#[derive(Debug)]
pub struct WriteFailure(pub io::Error);

impl<W: Writer> WriteBuffer<W> {
    pub fn new(writer: Option<W>, flow_control: Rc<FlowControl>) -> WriteBuffer<W> {
        WriteBuffer { writer, queue: VecDeque::new(), queued_bytes: 0, flow_control }
    }

    pub fn flow_control(&self) -> &Rc<FlowControl> {
        &self.flow_control
    }

    pub fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.queued_bytes += bytes.len();
            self.queue.push_back(bytes);
        }
    }

    /// Returns the number of bytes queued in the buffer, excluding those already handed to the
    /// background task that writes to a full socket.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns whether all output has been written to the socket.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.writer.is_some()
    }

    pub fn set_writer(&mut self, writer: W) {
        self.writer = Some(writer);
    }

    /// Discards the queued output and the writer.
    pub fn reset(&mut self) {
        self.queue.clear();
        self.queued_bytes = 0;
        self.writer = None;
    }

    /// Shuts down the write side of the socket, on a best-effort basis.
    pub fn shut_down(&mut self) {
        if let Some(writer) = &mut self.writer {
            let _ = writer.poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Writes as much queued output as the socket accepts without blocking, and returns the number
    /// of bytes written. If the socket is full, spawns a task that writes the rest and then
    /// notifies `inbox`, identifying this buffer by the result of `id`.
    pub fn flush<P, M>(
        &mut self,
        platform: &P,
        inbox: &Rc<Inbox<P, M>>,
        id: impl FnOnce() -> WriteBufferId,
    ) -> Result<usize, WriteFailure>
    where
        P: Platform<Writer = W>,
        M: 'static,
    {
        let Some(writer) = &mut self.writer else { return Ok(0) };
        let mut context = Context::from_waker(Waker::noop());
        let mut written = 0;
        while !self.queue.is_empty() {
            match poll_write_front(writer, &mut self.queue, &mut context) {
                Poll::Ready(Ok(bytes)) => written += bytes,
                Poll::Ready(Err(error)) => return Err(WriteFailure(error)),
                Poll::Pending => {
                    let queue = std::mem::take(&mut self.queue);
                    self.queued_bytes = 0;
                    if let Some(writer) = self.writer.take() {
                        let flow_control = self.flow_control.clone();
                        platform.spawn(drain(writer, queue, flow_control, inbox.clone(), id()));
                    }
                    return Ok(written);
                }
            }
        }
        self.queued_bytes = 0;
        Ok(written)
    }
}

/// Writes all of `queue` to `writer`, then returns the writer to the reactor through `inbox` under
/// the ID `buffer`. On a write error, or a shutdown signaled by `flow_control`, the remaining
/// output is discarded and the connection is reported as failed.
async fn drain<P: Platform, M>(
    mut writer: P::Writer,
    mut queue: VecDeque<Bytes>,
    flow_control: Rc<FlowControl>,
    inbox: Rc<Inbox<P, M>>,
    buffer: WriteBufferId,
) {
    let bytes = queue.iter().map(Bytes::len).sum();
    let drained = poll_fn(|context| {
        while !queue.is_empty() {
            if flow_control.poll_may_write(context).is_err() {
                return Poll::Ready(false);
            }
            match poll_write_front(&mut writer, &mut queue, context) {
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(_)) => return Poll::Ready(false),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(true)
    })
    .await;
    inbox.push(match drained {
        true => ReactorInput::Drained { buffer, writer, bytes },
        false => ReactorInput::WriteFailed { buffer },
    });
}

/// Makes one vectored write from the front of `queue` to `writer`, removes the written bytes from
/// `queue`, and returns their number.
fn poll_write_front<W: Writer>(
    writer: &mut W,
    queue: &mut VecDeque<Bytes>,
    context: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let polled = match queue.as_slices() {
        ([only], []) => writer.poll_write(context, &[IoSlice::new(only)]),
        _ => {
            let mut slices = [IoSlice::new(&[]); CHUNKS_PER_WRITE];
            for (slice, chunk) in slices.iter_mut().zip(queue.iter()) {
                *slice = IoSlice::new(chunk);
            }
            writer.poll_write(context, &slices[..queue.len().min(CHUNKS_PER_WRITE)])
        }
    };
    let written = match polled {
        Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
        Poll::Ready(Ok(written)) => written,
        other => return other,
    };
    let mut remaining = written;
    while let Some(front) = queue.front_mut() {
        if front.len() > remaining {
            front.advance(remaining);
            break;
        }
        remaining -= front.len();
        queue.pop_front();
    }
    Poll::Ready(Ok(written))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A writer that accepts a scripted number of bytes per call, cycling through the script. 0
    /// means that the socket is full.
    struct PartialWriter {
        script: Vec<usize>,
        calls: usize,
        taken: Vec<u8>,
    }

    impl Writer for PartialWriter {
        fn poll_write(
            &mut self,
            _: &mut Context<'_>,
            chunks: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let capacity = self.script[self.calls % self.script.len()];
            self.calls += 1;
            if capacity == 0 {
                return Poll::Pending;
            }
            let bytes = chunks.iter().flat_map(|chunk| chunk.iter().copied()).take(capacity);
            let before = self.taken.len();
            self.taken.extend(bytes);
            Poll::Ready(Ok(self.taken.len() - before))
        }

        fn poll_shutdown(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    proptest! {
        #[test]
        fn partial_writes_preserve_all_bytes_in_order(
            chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..20), 0..100),
            mut script in prop::collection::vec(0usize..50, 0..10),
        ) {
            script.push(1);
            let mut writer = PartialWriter { script, calls: 0, taken: Vec::new() };
            let mut queue: VecDeque<Bytes> = chunks.iter().cloned().map(Bytes::from).collect();
            let mut context = Context::from_waker(Waker::noop());
            let mut written = 0;
            while !queue.is_empty() {
                if let Poll::Ready(bytes) = poll_write_front(&mut writer, &mut queue, &mut context) {
                    written += bytes.unwrap();
                }
            }
            prop_assert_eq!(&writer.taken, &chunks.concat());
            prop_assert_eq!(written, writer.taken.len());
        }
    }
}
