//! The streams that this instance holds until their receivers have pulled them, and the inboxes in
//! which it awaits the rows of forwarded queries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState, TransactionProgress};
use basalt_exec::{Flow, Spool};
use basalt_runtime::{Completion, Mono, Resolver, Spawner};
use bytes::Bytes;

use crate::foundations::message::stream::{Shipment, StreamBatch};

/// The maximum size of a batch, in bytes. Only a block that ends with a large row exceeds it.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// The rule that discards a stream if its receiver neither finishes nor closes it.
#[derive(Clone, Copy, Debug)]
pub enum Lifetime {
    /// The stream lasts while this attempt is the latest of a transaction that is open here.
    Attempt(TransactionProgress),
    /// The stream lasts while its receiver keeps fetching.
    WhileFetched,
    /// A statement on this instance closes the stream when it ends.
    Local,
}

/// The blocks of a stream that have not been fetched.
#[derive(Debug)]
pub struct Stream {
    spool: Spool,
    /// The unsent part of a block that takes several batches.
    partial: Bytes,
    /// The number of the next batch.
    number: u64,
    pub lifetime: Lifetime,
    pub last_used: Mono,
}

/// Rows that have arrived for an inbox, and the means to report the demand for more.
#[derive(Debug)]
pub struct Delivery {
    pub rows: Shipment,
    pub reply: Resolver<Flow>,
}

/// An instance's streams by ID. They are not part of its borrowed state, so that a destructor can
/// close them.
#[derive(Debug)]
pub struct Streams {
    open: RefCell<BTreeMap<u64, Stream>>,
    /// The inboxes that are ready for a delivery.
    inboxes: RefCell<BTreeMap<u64, Resolver<Delivery>>>,
    last_id: Cell<u64>,
}

impl Streams {
    /// Creates an empty set. `seed` must be random, so that a restarted instance does not reuse
    /// IDs.
    pub fn new(seed: u64) -> Streams {
        Streams {
            open: RefCell::default(),
            inboxes: RefCell::default(),
            last_id: Cell::new(seed >> 1),
        }
    }

    pub fn count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Returns an unused ID for a stream or an inbox.
    pub fn next_id(&self) -> u64 {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    /// Returns the next delivery to the inbox `id`.
    pub fn listen(&self, id: u64, spawner: &Spawner) -> Completion<Delivery> {
        let (delivery, resolver) = spawner.completion();
        self.inboxes.borrow_mut().insert(id, resolver);
        delivery
    }

    pub fn stop_listening(&self, id: u64) {
        self.inboxes.borrow_mut().remove(&id);
    }

    /// Passes `rows` to the inbox `id`, and returns its reply, which is `None` if it is not
    /// listening or cannot read them.
    pub fn deliver(&self, id: u64, rows: Shipment, spawner: &Spawner) -> Completion<Flow> {
        let (flow, reply) = spawner.completion();
        if let Some(inbox) = self.inboxes.borrow_mut().remove(&id) {
            inbox.resolve(Delivery { rows, reply });
        }
        flow
    }

    /// Makes the blocks of `spool` a stream, and returns its ID.
    pub fn open(&self, spool: Spool, lifetime: Lifetime, now: Mono) -> u64 {
        let id = self.next_id();
        let stream = Stream { spool, partial: Bytes::new(), number: 0, lifetime, last_used: now };
        self.open.borrow_mut().insert(id, stream);
        id
    }

    /// Removes and returns batch `number` of the stream `id`, and the stream with its last batch.
    /// After `Pending`, the task is woken when the batch has been read from disk.
    ///
    /// # Errors
    /// [`stream_lost`] if the stream or that batch is gone, or the errors of [`Spool::poll_pop`].
    pub fn poll_fetch(&self, id: u64, number: u64, now: Mono) -> Poll<SqlResult<StreamBatch>> {
        let open = &mut *self.open.borrow_mut();
        let stream = open.get_mut(&id).filter(|stream| stream.number == number);
        let stream = stream.ok_or_else(stream_lost)?;
        stream.last_used = now;
        if stream.partial.is_empty() {
            stream.partial = ready!(stream.spool.poll_pop())?.unwrap_or_default();
        }
        let is_split = basalt_runtime::buggify!("stream: a small block is split");
        let limit = if is_split { stream.partial.len().div_ceil(2) } else { usize::MAX };
        let bytes = stream.partial.split_to(stream.partial.len().min(limit).min(BATCH_BYTES_MAX));
        let ends_block = stream.partial.is_empty();
        let ends_stream = ends_block && stream.spool.is_empty();
        stream.number += 1;
        if ends_stream {
            open.remove(&id);
        }
        Poll::Ready(Ok(StreamBatch { bytes, ends_block, ends_stream }))
    }

    /// Discards the stream `id`, if it exists.
    pub fn close(&self, id: u64) {
        self.open.borrow_mut().remove(&id);
    }

    /// Discards the streams that are not `is_needed`.
    pub fn retain(&self, is_needed: impl Fn(&Stream) -> bool) {
        self.open.borrow_mut().retain(|_, stream| {
            is_needed(stream) || {
                basalt_runtime::sometimes!("stream: abandoned by its receiver");
                false
            }
        });
    }
}

/// Returns the `40001` error for rows that did not reach their receiver.
pub fn stream_lost() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "rows were lost between two instances")
        .with_hint("Retry the transaction.")
}
