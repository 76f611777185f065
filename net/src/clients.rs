//! Client connections: accepting, reading, writing, rejecting and closing them.
//!
//! ```text
//!   accept task ──Accepted──▶ reactor: id, flow control, write buffer
//!                                │ spawns
//!                                ▼
//!                             read task ──Bytes, EOF───▶ reactor
//! ```
//!
//! All read tasks share one buffer and copy out the bytes that they receive, so an idle connection
//! costs only a task and a socket. After a read that fills the buffer, the task yields to the
//! reactor, which limits a fast sender to two queued reads per turn.
//!
//! `Event::Flushed` is not sent for every reply, because each would cost a turn. Written bytes
//! accumulate and are reported when they reach [`FLUSHED_BYTES_MIN`], when a blocked connection
//! drains, and before every `Event::Tick`. The state machine therefore knows which clients have
//! accepted their output whenever it checks timeouts.

use std::future::poll_fn;
use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use basalt_core::base::ConnId;
use basalt_core::plugin::abi::network::Transport;
use basalt_core::runtime::{ConnKind, Event, Mono, PeerAddr};
use bytes::Bytes;

use crate::client_watchdog::{CHECK_INTERVAL, ClientWatchdog};
use crate::flow_control::FlowControl;
use crate::greeting::read_greeting;
use crate::inbox::{Inbox, READ_BYTES_MAX, ReactorInput, WriteBufferId, yield_once};
use crate::metrics::add;
use crate::platform::{Listener, Platform, Reader, TlsNegotiation, Writer, with_timeout};
use crate::shared_port::{Greeting, HandshakePermit};
use crate::slab::ConnSlab;
use crate::write_buffer::WriteBuffer;

/// The number of written bytes at which a connection reports `Event::Flushed` without waiting for a
/// tick.
pub const FLUSHED_BYTES_MIN: usize = 16 << 10;
/// The time that a closing connection has to receive its remaining output, and then to close its
/// side.
const LINGER: Duration = Duration::from_secs(2);
/// The delay before retrying a failed accept, for example when file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The time within which a client must send its first message and complete any TLS handshake.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of connections that a listener accepts before yielding to the reactor, which rejects
/// any over the limit.
const ACCEPTS_PER_TURN: usize = 32;
/// The maximum number of rejected connections that wait for their startup message before receiving
/// the error. Further ones get the error at once and are closed, which the client may see as a
/// reset.
const REFUSALS_MAX: usize = 64;

struct Client<W> {
    buffer: WriteBuffer<W>,
    transport: Transport,
    watchdog: Rc<ClientWatchdog>,
    /// The bytes written to the socket but not yet reported in `Event::Flushed`.
    unreported_bytes: usize,
    /// Whether the connection is in `Clients::report_pending`.
    is_report_pending: bool,
    dirty: bool,
    close_state: CloseState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CloseState {
    Open,
    /// The instance asked to close the connection once its write buffer is empty.
    Requested,
    /// The instance has been notified that the connection is closed.
    Reported,
}

/// The client connections of one reactor.
pub struct Clients<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    slots: ConnSlab<Client<P::Writer>>,
    /// The connections that need a flush at the end of this turn.
    dirty: Vec<ConnId>,
    /// The connections that have written bytes not yet reported in an `Event::Flushed`, without
    /// duplicates. An entry may refer to a connection that has since been reported or closed.
    report_pending: Vec<ConnId>,
    /// The connections closed by the client. They get one last flush at the end of the turn and are
    /// then removed.
    disconnected: Vec<ConnId>,
    connections_max: usize,
    refusals: Rc<()>,
    /// The time before which no watchdog is consulted.
    next_watch: Mono,
}

impl<P: Platform, M: 'static> Clients<P, M> {
    pub fn new(platform: P, inbox: Rc<Inbox<P, M>>, connections_max: usize) -> Clients<P, M> {
        Clients {
            platform,
            inbox,
            slots: ConnSlab::default(),
            dirty: Vec::new(),
            report_pending: Vec::new(),
            disconnected: Vec::new(),
            connections_max,
            refusals: Rc::new(()),
            next_watch: Mono(0),
        }
    }

    /// Registers a client connection from the address `remote`, from which `received` has already
    /// been read, and starts its read task. Appends the events that announce it to the instance,
    /// unless it is rejected because of the connection limit, which does not apply to the admin
    /// socket.
    pub fn accept(
        &mut self,
        kind: ConnKind,
        (reader, writer): (P::Reader, P::Writer),
        remote: String,
        received: Bytes,
        events: &mut Vec<Event<M>>,
    ) {
        if kind == ConnKind::Postgres && self.slots.len() >= self.connections_max {
            return self.refuse(reader, writer, !received.is_empty());
        }
        let flow_control = Rc::new(FlowControl::default());
        let buffer = WriteBuffer::new(Some(writer), flow_control.clone());
        let certificate_hash = reader.certificate_hash();
        let watchdog = Rc::new(ClientWatchdog::default());
        let client = Client {
            buffer,
            transport: reader.transport(),
            watchdog: watchdog.clone(),
            unreported_bytes: 0,
            is_report_pending: false,
            dirty: false,
            close_state: CloseState::Open,
        };
        let Some(conn) = self.slots.insert(client) else { return };
        add(&self.inbox.counters.connections_accepted, 1);
        self.platform.spawn(read(
            self.platform.clone(),
            self.inbox.clone(),
            conn,
            reader,
            flow_control,
            watchdog,
        ));
        events.push(Event::Accepted { conn, kind, remote: remote.into_boxed_str() });
        events.extend(
            certificate_hash.map(|certificate_hash| Event::Encrypted { conn, certificate_hash }),
        );
        if !received.is_empty() {
            add(&self.inbox.counters.client_bytes_received, received.len());
            events.push(Event::Bytes { conn, bytes: received });
        }
    }

    /// Rejects a client. Unless it `has_greeted`, the error waits for its startup message.
    fn refuse(&self, reader: P::Reader, mut writer: P::Writer, has_greeted: bool) {
        add(&self.inbox.counters.connections_refused, 1);
        if !has_greeted && Rc::strong_count(&self.refusals) <= REFUSALS_MAX {
            let permit = self.refusals.clone();
            let (platform, inbox) = (self.platform.clone(), self.inbox.clone());
            self.platform.spawn(async move {
                let _permit = permit;
                reject_too_many_clients(platform, inbox, reader, writer).await;
            });
        } else {
            let mut context = Context::from_waker(Waker::noop());
            let _ = writer.poll_write(&mut context, &[IoSlice::new(&too_many_clients())]);
            let _ = writer.poll_shutdown(&mut context);
        }
    }

    /// Returns the number of open connections.
    pub fn count(&self) -> usize {
        self.slots.len()
    }

    /// Returns the protection of the connection `conn`, or `None` if it has been closed.
    pub fn transport(&mut self, conn: ConnId) -> Option<&Transport> {
        self.slots.get_mut(conn).map(|client| &client.transport)
    }

    pub fn write(&mut self, conn: ConnId, bytes: Bytes) {
        let Some(client) = self.slots.get_mut(conn) else { return };
        client.buffer.push(bytes);
        if !client.dirty {
            client.dirty = true;
            self.dirty.push(conn);
        }
    }

    pub fn close(&mut self, conn: ConnId) {
        let Some(client) = self.slots.get_mut(conn) else { return };
        if client.close_state != CloseState::Open {
            return;
        }
        client.close_state = CloseState::Requested;
        if !client.dirty {
            client.dirty = true;
            self.dirty.push(conn);
        }
        // A client that stops reading must not hold its connection forever. Shutting it down ends
        // the draining task, which reports the close.
        let (platform, flow_control) =
            (self.platform.clone(), Rc::downgrade(client.buffer.flow_control()));
        if !client.buffer.is_idle() {
            self.platform.spawn(async move {
                platform.sleep(LINGER).await;
                if let Some(flow_control) = flow_control.upgrade() {
                    flow_control.shut_down();
                }
            });
        }
    }

    pub fn throttle(&mut self, conn: ConnId, paused: bool) {
        if let Some(client) = self.slots.get_mut(conn) {
            client.buffer.flow_control().set_paused(paused);
        }
    }

    /// Sets the silence after which the machine of `conn` counts as failed. Zero restores the
    /// default.
    pub fn set_ack_timeout(&mut self, conn: ConnId, timeout: Duration) {
        if let Some(client) = self.slots.get_mut(conn) {
            client.watchdog.set_timeout(timeout);
        }
    }

    /// Makes the read tasks of the connections that are due at `now` check their clients' machines.
    pub fn watch(&mut self, now: Mono) {
        if now < self.next_watch {
            return;
        }
        self.next_watch = now + CHECK_INTERVAL;
        for client in self.slots.values().filter(|client| client.watchdog.request_if_due(now)) {
            client.buffer.flow_control().wake_reader();
        }
    }

    /// Returns the event that delivers `bytes`, read from connection `conn`, to the instance.
    /// Returns `None` if the connection has been closed since the read.
    pub fn on_bytes(&mut self, conn: ConnId, bytes: Bytes) -> Option<Event<M>> {
        self.slots.get_mut(conn).filter(|client| client.close_state != CloseState::Reported)?;
        Some(Event::Bytes { conn, bytes })
    }

    /// Handles the client's disconnect from `conn`. Returns the `Closed` event for the instance, or
    /// `None` if the close was already reported. Output produced in this turn still gets one write
    /// attempt.
    pub fn on_disconnect(&mut self, conn: ConnId) -> Option<Event<M>> {
        let client =
            self.slots.get_mut(conn).filter(|client| client.close_state != CloseState::Reported)?;
        client.close_state = CloseState::Reported;
        self.disconnected.push(conn);
        Some(Event::Closed { conn })
    }

    /// Takes back the socket's `writer` for connection `conn`, after a background task has written
    /// the `bytes` bytes that did not fit in the socket at first. Returns the `Flushed` event for
    /// the instance, or `None` if the connection is closed.
    pub fn on_drained(
        &mut self,
        conn: ConnId,
        writer: P::Writer,
        bytes: usize,
    ) -> Option<Event<M>> {
        let client =
            self.slots.get_mut(conn).filter(|client| client.close_state != CloseState::Reported)?;
        client.buffer.set_writer(writer);
        if !client.dirty {
            client.dirty = true;
            self.dirty.push(conn);
        }
        add(&self.inbox.counters.client_bytes_sent, bytes);
        let bytes = bytes + std::mem::take(&mut client.unreported_bytes);
        Some(Event::Flushed { conn, bytes })
    }

    /// Appends an `Event::Flushed` to `events` for each open connection with written bytes that the
    /// instance has not been told about. It runs before a tick, so that the instance's timeout
    /// checks see that progress.
    pub fn report_flushed(&mut self, events: &mut Vec<Event<M>>) {
        for conn in self.report_pending.drain(..) {
            let Some(client) = self.slots.get_mut(conn) else { continue };
            client.is_report_pending = false;
            let bytes = std::mem::take(&mut client.unreported_bytes);
            if bytes > 0 && client.close_state != CloseState::Reported {
                events.push(Event::Flushed { conn, bytes });
            }
        }
    }

    /// Flushes each connection written to in this turn with one write, and appends the resulting
    /// `Flushed` and `Closed` events.
    pub fn flush(&mut self, events: &mut Vec<Event<M>>) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for conn in dirty.drain(..) {
            self.flush_one(conn, events);
        }
        self.dirty = dirty;
        for conn in std::mem::take(&mut self.disconnected) {
            if let Some(client) = self.slots.remove(conn) {
                client.buffer.flow_control().shut_down();
            }
        }
    }

    fn flush_one(&mut self, conn: ConnId, events: &mut Vec<Event<M>>) {
        let Some(client) = self.slots.get_mut(conn) else { return };
        client.dirty = false;
        match client.buffer.flush(&self.platform, &self.inbox, || WriteBufferId::Client(conn)) {
            Ok(bytes) => {
                add(&self.inbox.counters.client_bytes_sent, bytes);
                client.unreported_bytes += bytes;
                if client.unreported_bytes >= FLUSHED_BYTES_MIN
                    && client.close_state != CloseState::Reported
                {
                    let bytes = std::mem::take(&mut client.unreported_bytes);
                    events.push(Event::Flushed { conn, bytes });
                } else if client.unreported_bytes > 0 && !client.is_report_pending {
                    client.is_report_pending = true;
                    self.report_pending.push(conn);
                }
                if client.close_state == CloseState::Requested && client.buffer.is_idle() {
                    client.buffer.shut_down();
                    self.remove(conn, events);
                }
            }
            // Removing the connection also stops its read task, if that is still running.
            Err(_) => self.remove(conn, events),
        }
    }

    fn remove(&mut self, conn: ConnId, events: &mut Vec<Event<M>>) {
        if let Some(client) = self.slots.remove(conn) {
            client.buffer.flow_control().shut_down();
            if client.close_state != CloseState::Reported {
                events.push(Event::Closed { conn });
            }
        }
    }
}

/// A port for clients.
#[derive(Clone, Copy, Debug)]
pub struct ClientPort {
    pub kind: ConnKind,
    /// Whether it is the [shared port](crate::shared_port) of several instances.
    pub is_shared: bool,
    /// The maximum number of connections that have yet to negotiate encryption or, on a shared
    /// port, to send their startup message.
    pub handshakes_max: usize,
}

/// Accepts the client connections of `port` on `listener` and passes them to the reactor through
/// `inbox`, until the runtime stops. Beyond the limit on handshakes, they are dropped if they may
/// need TLS, and otherwise stay on this instance.
pub async fn accept<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    listener: P::Listener,
    port: ClientPort,
) {
    let ClientPort { kind, is_shared, handshakes_max } = port;
    let handshakes = HandshakePermit::default();
    accept_each(&platform, &listener, |reader, writer, remote| {
        let has_tls = kind == ConnKind::Postgres && platform.has_tls();
        let is_busy = Arc::strong_count(&handshakes) > handshakes_max;
        if !has_tls && (!is_shared || is_busy) {
            let (greeting, acceptor) = (Greeting::default(), None);
            let accepted =
                ReactorInput::Accepted { kind, reader, writer, remote, greeting, acceptor };
            return inbox.push(accepted);
        }
        if is_busy {
            return add(&inbox.counters.connections_refused, 1);
        }
        let permit = handshakes.clone();
        if has_tls && is_shared {
            return inbox.push(ReactorInput::Unencrypted { reader, writer, remote, permit });
        }
        let handshake = Handshake { remote, is_shared, acceptor: None, permit };
        platform.spawn(negotiate(platform.clone(), inbox.clone(), (reader, writer), handshake));
    })
    .await;
}

/// A PostgreSQL client that has yet to negotiate encryption.
pub struct Handshake {
    pub remote: String,
    /// Whether it has connected to the shared port, so that its startup message must be read too.
    pub is_shared: bool,
    /// The instance that has accepted the connection, unless this one has.
    pub acceptor: Option<PeerAddr>,
    pub permit: HandshakePermit,
}

/// Completes the `handshake` of a connection, and passes it to the reactor through `inbox`.
pub async fn negotiate<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    (reader, writer): (P::Reader, P::Writer),
    handshake: Handshake,
) {
    let Handshake { remote, is_shared, acceptor, permit: _permit } = handshake;
    let admitted = async {
        let (mut reader, mut writer) =
            platform.negotiate_tls(TlsNegotiation::SslRequest, reader, writer).await?;
        let greeting = match is_shared {
            true => read_greeting(&inbox, &mut reader, &mut writer).await?,
            false => Greeting::default(),
        };
        std::io::Result::Ok((reader, writer, greeting))
    };
    match with_timeout(&platform, NEGOTIATION_TIMEOUT, admitted).await {
        Some(Ok((reader, writer, greeting))) => {
            let kind = ConnKind::Postgres;
            inbox.push(ReactorInput::Accepted { kind, reader, writer, remote, greeting, acceptor });
        }
        Some(Err(error)) => {
            let is_refused = error.kind() == std::io::ErrorKind::PermissionDenied;
            add(&inbox.counters.connections_refused, usize::from(is_refused));
            tracing::debug!(remote, %error, "client failed before starting a session")
        }
        None => tracing::debug!(remote, "client timed out before starting a session"),
    }
}

/// Accepts connections on `listener` forever, and calls `take` with each one's read half, write
/// half and remote address. Waits before retrying a failed accept.
pub async fn accept_each<P: Platform>(
    platform: &P,
    listener: &P::Listener,
    mut take: impl FnMut(P::Reader, P::Writer, String),
) {
    let mut failing = false;
    let mut accepted = 0;
    loop {
        accepted += 1;
        if accepted % ACCEPTS_PER_TURN == 0 {
            yield_once().await;
        }
        match listener.accept().await {
            Ok((reader, writer, remote)) => {
                failing = false;
                take(reader, writer, remote);
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if !failing {
                    let address = listener.address();
                    tracing::warn!(%error, address, "could not accept connection; retrying");
                }
                failing = true;
                platform.sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

enum ReadOutcome {
    Bytes(Bytes),
    Disconnected,
    ShutDown,
}

async fn read<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    conn: ConnId,
    mut reader: P::Reader,
    flow_control: Rc<FlowControl>,
    watchdog: Rc<ClientWatchdog>,
) {
    let is_lost = |reader: &P::Reader| {
        reader.silence().is_some_and(|silence| watchdog.is_lost(platform.now().mono, silence))
    };
    loop {
        let read_outcome = poll_fn(|context| match flow_control.poll_may_read(context) {
            Poll::Ready(Err(_)) => Poll::Ready(ReadOutcome::ShutDown),
            _ if watchdog.take_request() && is_lost(&reader) => {
                tracing::info!("client's machine does not respond: closing its connection");
                Poll::Ready(ReadOutcome::Disconnected)
            }
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) => {
                inbox.poll_read(&mut reader, context, Bytes::copy_from_slice).map(|outcome| {
                    outcome.ok().flatten().map_or(ReadOutcome::Disconnected, ReadOutcome::Bytes)
                })
            }
        })
        .await;
        match read_outcome {
            ReadOutcome::Bytes(bytes) => {
                let full = bytes.len() == READ_BYTES_MAX;
                add(&inbox.counters.client_bytes_received, bytes.len());
                inbox.push(ReactorInput::Bytes { conn, bytes });
                if full {
                    inbox.yield_after_full_read().await;
                }
            }
            ReadOutcome::Disconnected => return inbox.push(ReactorInput::Disconnected { conn }),
            ReadOutcome::ShutDown => return linger(&platform, &inbox, &mut reader).await,
        }
    }
}

/// Reads and discards a closing connection's input from `reader` until the client closes or
/// `LINGER` expires. Closing a socket with unread data would reset the connection and could destroy
/// the final output, which is often an error message. `inbox` supplies the read buffer.
async fn linger<P: Platform, M: 'static>(
    platform: &P,
    inbox: &Inbox<P, M>,
    reader: &mut P::Reader,
) {
    let mut limit = std::pin::pin!(platform.sleep(LINGER));
    poll_fn(|context| {
        use std::future::Future;
        if limit.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        loop {
            match inbox.poll_read(reader, context, |_| ()) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(Some(()))) => {}
                Poll::Ready(Ok(None) | Err(_)) => return Poll::Ready(()),
            }
        }
    })
    .await;
}

/// The SSLRequest and GSSENCRequest messages, which a client sends before its startup message.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];

/// Rejects a client that is over the connection limit by answering its startup message with a
/// `FATAL` error. PostgreSQL uses SQLSTATE 53300, but 57P03 makes multi-host clients try the next
/// host.
async fn reject_too_many_clients<P: Platform, M: 'static>(
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    mut reader: P::Reader,
    mut writer: P::Writer,
) {
    let mut limit = std::pin::pin!(platform.sleep(LINGER));
    let mut response = Vec::new();
    poll_fn(|context| {
        use std::future::Future;
        if limit.as_mut().poll(context).is_ready() {
            return Poll::Ready(());
        }
        while response.is_empty() {
            let wants_encryption =
                |bytes: &[u8]| bytes == SSL_REQUEST.as_slice() || bytes == GSS_REQUEST.as_slice();
            match inbox.poll_read(&mut reader, context, wants_encryption) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(Some(true))) => {
                    let _ = writer.poll_write(context, &[IoSlice::new(b"N")]);
                }
                Poll::Ready(Ok(Some(false))) => response = too_many_clients(),
                Poll::Ready(Ok(None) | Err(_)) => return Poll::Ready(()),
            }
        }
        let _ = writer.poll_write(context, &[IoSlice::new(&response)]);
        let _ = writer.poll_shutdown(context);
        Poll::Ready(())
    })
    .await;
    linger(&platform, &inbox, &mut reader).await;
}

fn too_many_clients() -> Vec<u8> {
    let fields = b"SFATAL\0VFATAL\0C57P03\0Msorry, too many clients already\0\0";
    let mut message = vec![b'E'];
    message.extend_from_slice(&(fields.len() as u32 + 4).to_be_bytes());
    message.extend_from_slice(fields);
    message
}
