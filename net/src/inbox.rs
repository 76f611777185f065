//! The reactor's input queue. Connection tasks push inputs, and the next turn takes all of them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use basalt_core::base::ConnId;
use basalt_core::runtime::{ConnKind, Inspect, Lane, PeerAddr};
use bytes::Bytes;
use tokio::sync::{Notify, oneshot};

use crate::flow_control::FlowControl;
use crate::metrics::Counters;
use crate::platform::Platform;
use crate::roster::{Position, Roster};
use crate::shared_port::{Greeting, HandshakePermit};
use crate::wakeup::Doorbell;

/// The maximum number of bytes that a connection's task reads at once.
pub const READ_BYTES_MAX: usize = 64 << 10;
/// The number of full reads after which the tasks that make them wait for the next turn.
const FULL_READS_PER_TURN: usize = 16;

/// The identity of the connection that owns a write buffer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteBufferId {
    Client(ConnId),
    /// An outbound peer connection. `dial` distinguishes successive connections to the same peer.
    Peer {
        peer: PeerAddr,
        lane: Lane,
        dial: u64,
    },
    /// An inbound connection from a client of the peer port that has no address of its own.
    Requester(PeerAddr),
}

/// A notification from a connection task to the reactor.
pub enum ReactorInput<P: Platform, M> {
    Accepted {
        kind: ConnKind,
        reader: P::Reader,
        writer: P::Writer,
        remote: String,
        greeting: Greeting,
        /// The instance that has accepted the connection and waits for it, unless this one has.
        acceptor: Option<PeerAddr>,
    },
    /// A client of the shared port that may want TLS.
    Unencrypted {
        reader: P::Reader,
        writer: P::Writer,
        remote: String,
        permit: HandshakePermit,
    },
    Bytes {
        conn: ConnId,
        bytes: Bytes,
    },
    /// A client connection was closed by the client or failed.
    Disconnected {
        conn: ConnId,
    },
    /// A blocked write buffer has been written out completely, and its writer is returned.
    Drained {
        buffer: WriteBufferId,
        writer: P::Writer,
        bytes: usize,
    },
    /// A write failed, or the connection was shut down before its buffer was written out.
    WriteFailed {
        buffer: WriteBufferId,
    },
    /// An outbound peer connection was established and authenticated.
    Connected {
        peer: PeerAddr,
        lane: Lane,
        dial: u64,
        writer: P::Writer,
    },
    DialFailed {
        peer: PeerAddr,
        lane: Lane,
    },
    /// An outbound peer connection was closed.
    PeerClosed {
        peer: PeerAddr,
        lane: Lane,
        dial: u64,
    },
    /// The peer of the outbound fast-lane connection `dial` has described its process.
    Roster {
        peer: PeerAddr,
        dial: u64,
        roster: Arc<Roster>,
    },
    /// An encoded message for the instance `to` of this process has arrived on a shared link.
    Addressed {
        from: PeerAddr,
        to: Position,
        message: Bytes,
    },
    /// A peer with an address connected to this instance, so it is probably reachable.
    PeerSeen {
        peer: PeerAddr,
    },
    RequesterConnected {
        requester: PeerAddr,
        writer: P::Writer,
        flow_control: Rc<FlowControl>,
    },
    RequesterDisconnected {
        requester: PeerAddr,
    },
    Peer {
        from: PeerAddr,
        msg: M,
    },
    Inspect {
        subject: Inspect,
        reply: oneshot::Sender<String>,
    },
    /// An encoded HTTP request for a plugin. `reply` is dropped if the machine serves none.
    HttpRequest {
        message: Bytes,
        reply: oneshot::Sender<Bytes>,
    },
    /// An encoded request to check the credentials of an HTTP client.
    HttpAccess {
        message: Bytes,
        reply: oneshot::Sender<Bytes>,
    },
    /// The encoded result of the machine's network request `number`, made for a plugin.
    PluginResult {
        number: u64,
        message: Bytes,
    },
}

/// The reactor's input queue, and the other state that its tasks share.
pub struct Inbox<P: Platform, M> {
    queue: RefCell<Vec<ReactorInput<P, M>>>,
    doorbell: Arc<Doorbell>,
    /// The read buffer shared by all connections, so that an idle connection needs none.
    scratch: RefCell<Box<[u8]>>,
    /// The number of full reads from clients that are queued, and the tasks that wait for a turn.
    full_reads: Cell<usize>,
    waiting_readers: RefCell<Vec<std::task::Waker>>,
    next_requester: Cell<u64>,
    pub counters: Counters,
    /// The instances of this process, and the signal that wakes the tasks that send it to peers.
    pub roster: RefCell<Roster>,
    pub roster_changed: Notify,
}

impl<P: Platform, M> Inbox<P, M> {
    pub fn new(doorbell: Arc<Doorbell>) -> Inbox<P, M> {
        Inbox {
            queue: RefCell::new(Vec::new()),
            doorbell,
            scratch: RefCell::new(vec![0; READ_BYTES_MAX].into_boxed_slice()),
            full_reads: Cell::new(0),
            waiting_readers: RefCell::default(),
            next_requester: Cell::new(1),
            counters: Counters::default(),
            roster: RefCell::default(),
            roster_changed: Notify::new(),
        }
    }

    pub fn push(&self, input: ReactorInput<P, M>) {
        self.queue.borrow_mut().push(input);
        self.doorbell.ring();
    }

    pub fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    /// Takes all queued inputs by swapping the queue with `empty`, which reuses both allocations.
    pub fn take(&self, empty: &mut Vec<ReactorInput<P, M>>) {
        assert!(empty.is_empty());
        std::mem::swap(&mut *self.queue.borrow_mut(), empty);
        if self.full_reads.replace(0) >= FULL_READS_PER_TURN {
            self.waiting_readers.take().into_iter().for_each(std::task::Waker::wake);
        }
    }

    /// Lets other tasks run after a client's task has queued a full read. Only a turn can pause
    /// that client, so the task waits for one if many such reads are queued.
    pub async fn yield_after_full_read(&self) {
        self.full_reads.set(self.full_reads.get() + 1);
        if self.full_reads.get() < FULL_READS_PER_TURN {
            return yield_once().await;
        }
        let mut has_waited = false;
        std::future::poll_fn(|context| {
            if std::mem::replace(&mut has_waited, true) {
                return Poll::Ready(());
            }
            self.waiting_readers.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Allocates a synthetic address (`client:N`) for sending responses to a peer that has none.
    pub fn next_requester_address(&self) -> PeerAddr {
        let number = self.next_requester.get();
        self.next_requester.set(number + 1);
        PeerAddr::new(format!("client:{number}"))
    }

    /// Reads once from `reader` into the buffer that all connections share, and passes the bytes to
    /// `take`. Returns the result of `take`, or `None` at the end of the stream.
    pub fn poll_read<T>(
        &self,
        reader: &mut P::Reader,
        context: &mut Context<'_>,
        take: impl FnOnce(&[u8]) -> T,
    ) -> Poll<std::io::Result<Option<T>>> {
        use crate::platform::Reader;
        let mut scratch = self.scratch.borrow_mut();
        match reader.poll_read(context, &mut scratch) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(0)) => Poll::Ready(Ok(None)),
            Poll::Ready(Ok(len)) => Poll::Ready(Ok(Some(take(&scratch[..len])))),
        }
    }
}

/// Yields once, so that all tasks that are currently ready run first.
pub async fn yield_once() {
    let mut yielded = false;
    std::future::poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
