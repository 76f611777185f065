//! Outbound peer connections: one per peer and lane, opened by the sender.
//!
//! Each lane has its own connection, so that a snapshot cannot delay a heartbeat. The bulk
//! connection is opened on first use. A connection carries messages only from the side that opened
//! it, and the opposite direction has its own. The exception is responses to requesters (peers
//! without an address), which use the requester's inbound connection.
//!
//! ```text
//!            send                  connected                  closed, failed
//!   absent ────────▶ dialing ──────────────────▶ up ───────────────────────────▶ dialing
//!                     │     ▲  backoff 10 ms … 500 ms, with jitter
//!                     └─────┘  on failure: drop the queue        unused for a minute: absent
//! ```
//!
//! An inbound connection from a peer shows that it is reachable, so it ends the backoff early.
//! `LinkUp` and `LinkDown` report the state of the fast lane.
//!
//! Each queue is bounded. Messages are dropped once it reaches [`QUEUE_BYTES_MAX`], and the whole
//! queue is dropped when the connection closes. TCP preserves order within a connection, and no
//! message is ever retransmitted. A connection whose secret has been revoked is closed and
//! reopened.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use basalt_core::runtime::{Event, Lane, Mono, PeerAddr, Rng};
use bytes::Bytes;

use crate::flow_control::FlowControl;
use crate::frame::{self, FrameKind};
use crate::handshake::AuthenticatedPeer;
use crate::inbox::{Inbox, ReactorInput, WriteBufferId};
use crate::metrics::add;
use crate::peer_auth::{PeerAuthError, PeerAuthenticator};
use crate::platform::{Platform, with_timeout};
use crate::state_machine::Wire;
use crate::write_buffer::WriteBuffer;

/// The number of queued bytes per connection at which further messages are dropped.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The lifetime of a connection to an instance that advertises another address than the dialed one.
/// The dialed address may be a valid alias, so the connection is used. However, a stale DNS record
/// may also have led to the wrong instance, and only a new connection resolves the name again.
const ALIAS_LIFETIME: Duration = Duration::from_secs(5);
/// Dialing an unreachable peer stops once no message has been sent to it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LinkState {
    Dialing,
    Up,
}

/// The state of the outbound connection for one peer and lane.
struct PeerLink<W> {
    state: LinkState,
    /// The ID of the current connection, used to ignore late notifications from earlier ones.
    dial: u64,
    buffer: WriteBuffer<W>,
    wakeup: Rc<BackoffWakeup>,
    /// The frames encoded during this turn.
    frames: Vec<u8>,
    last_used: Mono,
    dirty: bool,
}

/// The inbound connection of a peer without an address, on which responses are sent.
struct Requester<W> {
    buffer: WriteBuffer<W>,
    frames: Vec<u8>,
    dirty: bool,
}

/// All connections on which this reactor sends to peers.
pub struct OutboundLinks<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    authenticator: Rc<PeerAuthenticator>,
    links: BTreeMap<(PeerAddr, Lane), PeerLink<P::Writer>>,
    requesters: BTreeMap<PeerAddr, Requester<P::Writer>>,
    dirty: Vec<(PeerAddr, Lane)>,
    dirty_requesters: Vec<PeerAddr>,
    jitter: Rng,
    next_dial: u64,
}

impl<P: Platform, M: Wire> OutboundLinks<P, M> {
    pub fn new(
        platform: P,
        inbox: Rc<Inbox<P, M>>,
        authenticator: Rc<PeerAuthenticator>,
    ) -> OutboundLinks<P, M> {
        let jitter = Rng::from_seed(platform.seed()).fork("net/jitter");
        OutboundLinks {
            platform,
            inbox,
            authenticator,
            links: BTreeMap::new(),
            requesters: BTreeMap::new(),
            dirty: Vec::new(),
            dirty_requesters: Vec::new(),
            jitter,
            next_dial: 1,
        }
    }

    /// Queues `msg` for the peer `to` on the connection for `lane`, connecting if necessary. It is
    /// written at the end of the turn, or dropped if the queue is full. `now` is recorded as the
    /// link's last use.
    pub fn send(&mut self, to: PeerAddr, lane: Lane, msg: &M, now: Mono) {
        if to.is_reply_only() {
            return self.send_to_requester(to, lane, msg);
        }
        let key = (to, lane);
        if !self.links.contains_key(&key) {
            self.open(key.clone(), now);
        }
        let Some(link) = self.links.get_mut(&key) else { return };
        link.last_used = now;
        let queued_bytes = link.buffer.queued_bytes() + link.frames.len();
        if !queue(&mut link.frames, queued_bytes, lane, msg) {
            return add(&self.inbox.counters.peer_messages_dropped, 1);
        }
        add(&self.inbox.counters.peer_messages_sent, 1);
        if !link.dirty {
            link.dirty = true;
            self.dirty.push(key);
        }
    }

    fn send_to_requester(&mut self, to: PeerAddr, lane: Lane, msg: &M) {
        let sent = self.requesters.get_mut(&to).is_some_and(|requester| {
            let queued_bytes = requester.buffer.queued_bytes() + requester.frames.len();
            queue(&mut requester.frames, queued_bytes, lane, msg)
        });
        if !sent {
            return add(&self.inbox.counters.peer_messages_dropped, 1);
        }
        add(&self.inbox.counters.peer_messages_sent, 1);
        if let Some(requester) = self.requesters.get_mut(&to).filter(|requester| !requester.dirty) {
            requester.dirty = true;
            self.dirty_requesters.push(to);
        }
    }

    /// Creates the outbound link for the peer and lane in `key`, marked as last used at `now`, and
    /// spawns the task that connects it.
    fn open(&mut self, key: (PeerAddr, Lane), now: Mono) {
        let flow_control = Rc::new(FlowControl::default());
        let buffer = WriteBuffer::new(None, flow_control.clone());
        let wakeup = Rc::new(BackoffWakeup::default());
        let link = PeerLink {
            state: LinkState::Dialing,
            dial: 0,
            buffer,
            wakeup: wakeup.clone(),
            frames: Vec::new(),
            last_used: now,
            dirty: false,
        };
        self.links.insert(key.clone(), link);
        let dialer = Dialer {
            platform: self.platform.clone(),
            inbox: self.inbox.clone(),
            authenticator: self.authenticator.clone(),
            peer: key.0,
            lane: key.1,
            flow_control,
            wakeup,
            jitter: Rng::from_u64(self.jitter.next_u64()),
            // Each link numbers its connections in its own range, so IDs are unique across links.
            dial: self.next_dial << 32,
        };
        self.next_dial += 1;
        self.platform.spawn(dialer.run());
    }

    pub fn on_connected(
        &mut self,
        peer: PeerAddr,
        lane: Lane,
        dial: u64,
        writer: P::Writer,
    ) -> Option<Event<M>> {
        let link = self.links.get_mut(&(peer.clone(), lane))?;
        link.state = LinkState::Up;
        link.dial = dial;
        link.buffer.set_writer(writer);
        if !link.dirty {
            link.dirty = true;
            self.dirty.push((peer.clone(), lane));
        }
        tracing::debug!(peer = %peer.0, ?lane, "connected to peer");
        (lane == Lane::Fast).then_some(Event::LinkUp { peer })
    }

    /// Drops the messages queued for `peer` on `lane` after a failed connection attempt, because
    /// they would be stale on reconnect. Stops redialing if the link has been unused for
    /// `IDLE_TIMEOUT`.
    pub fn on_dial_failed(&mut self, peer: PeerAddr, lane: Lane, now: Mono) {
        add(&self.inbox.counters.peer_dials_failed, 1);
        let key = (peer, lane);
        let Some(link) = self.links.get_mut(&key) else { return };
        link.buffer.reset();
        link.frames.clear();
        if now.since(link.last_used) >= IDLE_TIMEOUT {
            link.buffer.flow_control().shut_down();
            self.links.remove(&key);
        }
    }

    /// Ends the dial backoff for `peer`, which has just connected to this instance and so is
    /// reachable.
    pub fn on_peer_seen(&self, peer: &PeerAddr) {
        let lanes = [Lane::Fast, Lane::Bulk].map(|lane| self.links.get(&(peer.clone(), lane)));
        let dialing = lanes.into_iter().flatten().filter(|link| link.state == LinkState::Dialing);
        dialing.for_each(|link| link.wakeup.signal());
    }

    /// Handles the close of the connection to `peer` with the ID `dial`, and drops its queued
    /// messages. Returns a `LinkDown` event if the connection carried the fast lane. Reconnection
    /// is automatic.
    pub fn on_closed(&mut self, peer: PeerAddr, lane: Lane, dial: u64) -> Option<Event<M>> {
        let link = self.links.get_mut(&(peer.clone(), lane))?;
        if link.dial != dial || link.state != LinkState::Up {
            return None;
        }
        link.state = LinkState::Dialing;
        link.buffer.reset();
        link.frames.clear();
        tracing::debug!(peer = %peer.0, ?lane, "lost connection to peer");
        (lane == Lane::Fast).then_some(Event::LinkDown { peer })
    }

    /// Takes back the socket's `writer` for `peer` and `lane` after a background task has written
    /// the blocked output, and schedules a flush. Does nothing if `dial` is not the ID of the
    /// current connection.
    pub fn on_drained(&mut self, peer: PeerAddr, lane: Lane, dial: u64, writer: P::Writer) {
        let Some(link) = self.links.get_mut(&(peer.clone(), lane)) else { return };
        if link.dial == dial && link.state == LinkState::Up {
            link.buffer.set_writer(writer);
            if !link.dirty {
                link.dirty = true;
                self.dirty.push((peer, lane));
            }
        }
    }

    pub fn on_requester_connected(
        &mut self,
        requester: PeerAddr,
        writer: P::Writer,
        flow_control: Rc<FlowControl>,
    ) -> Event<M> {
        let buffer = WriteBuffer::new(Some(writer), flow_control);
        self.requesters
            .insert(requester.clone(), Requester { buffer, frames: Vec::new(), dirty: false });
        Event::LinkUp { peer: requester }
    }

    pub fn on_requester_disconnected(&mut self, requester: PeerAddr) -> Option<Event<M>> {
        let gone = self.requesters.remove(&requester)?;
        gone.buffer.flow_control().shut_down();
        Some(Event::LinkDown { peer: requester })
    }

    pub fn on_requester_drained(&mut self, requester: PeerAddr, writer: P::Writer) {
        let Some(connection) = self.requesters.get_mut(&requester) else { return };
        connection.buffer.set_writer(writer);
        if !connection.dirty {
            connection.dirty = true;
            self.dirty_requesters.push(requester);
        }
    }

    /// Flushes each connection used in this turn with one write, and appends `LinkDown` events for
    /// links that fail.
    pub fn flush(&mut self, events: &mut Vec<Event<M>>) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for (peer, lane) in dirty.drain(..) {
            let Some(link) = self.links.get_mut(&(peer.clone(), lane)) else { continue };
            link.dirty = false;
            link.buffer.push(Bytes::from(std::mem::take(&mut link.frames)));
            let dial = link.dial;
            let id = || WriteBufferId::Peer { peer: peer.clone(), lane, dial };
            if link.buffer.flush(&self.platform, &self.inbox, id).is_err() {
                // The dialer sees the same failure on its read half and reconnects.
                events.extend(self.on_closed(peer, lane, dial));
            }
        }
        self.dirty = dirty;
        for requester in std::mem::take(&mut self.dirty_requesters) {
            let Some(connection) = self.requesters.get_mut(&requester) else { continue };
            connection.dirty = false;
            connection.buffer.push(Bytes::from(std::mem::take(&mut connection.frames)));
            let id = || WriteBufferId::Requester(requester.clone());
            if connection.buffer.flush(&self.platform, &self.inbox, id).is_err() {
                events.extend(self.on_requester_disconnected(requester));
            }
        }
    }
}

/// Appends `msg` to `frames` as a frame for `lane`. Returns false and drops the message if it is
/// too large or if `queued_bytes`, the connection's backlog, has reached [`QUEUE_BYTES_MAX`].
fn queue<M: Wire>(frames: &mut Vec<u8>, queued_bytes: usize, lane: Lane, msg: &M) -> bool {
    if queued_bytes >= QUEUE_BYTES_MAX {
        return false;
    }
    match frame::append(frames, FrameKind::Message(lane), |out| msg.encode(out)) {
        Ok(()) => true,
        Err(error) => {
            tracing::error!(%error, "could not encode peer message; dropping it");
            false
        }
    }
}

/// A signal that ends a dialer's backoff early.
#[derive(Debug, Default)]
struct BackoffWakeup {
    signaled: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl BackoffWakeup {
    fn signal(&self) {
        self.signaled.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Waits until `sleep` completes or the signal arrives. Returns whether the signal arrived.
    async fn interrupts(&self, sleep: impl Future<Output = ()>) -> bool {
        let mut sleep = pin!(sleep);
        poll_fn(|context| {
            if self.signaled.take() {
                return Poll::Ready(true);
            }
            self.waker.replace(Some(context.waker().clone()));
            sleep.as_mut().poll(context).map(|()| false)
        })
        .await
    }
}

/// The task that keeps one link connected, redialing with exponential backoff.
struct Dialer<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    authenticator: Rc<PeerAuthenticator>,
    peer: PeerAddr,
    lane: Lane,
    flow_control: Rc<FlowControl>,
    wakeup: Rc<BackoffWakeup>,
    jitter: Rng,
    dial: u64,
}

impl<P: Platform, M: Wire> Dialer<P, M> {
    async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        while !self.flow_control.is_shut_down() {
            self.dial += 1;
            let (peer, lane, dial) = (self.peer.clone(), self.lane, self.dial);
            let mut connected = false;
            match self.connect().await {
                Ok((mut reader, writer, authenticated)) => {
                    connected = true;
                    self.inbox.push(ReactorInput::Connected {
                        peer: peer.clone(),
                        lane,
                        dial,
                        writer,
                    });
                    if self.wait_until_closed(&mut reader, &authenticated).await {
                        backoff = BACKOFF_MIN;
                    }
                    self.inbox.push(ReactorInput::PeerClosed { peer, lane, dial });
                }
                Err(error) => {
                    self.log_failure(&error);
                    self.inbox.push(ReactorInput::DialFailed { peer, lane });
                }
            }
            // The minimum delay cannot be interrupted, because another host may claim the peer's
            // address any number of times.
            let min_delay = self.jittered(BACKOFF_MIN);
            self.platform.sleep(min_delay).await;
            let remaining_delay = self.jittered(backoff - BACKOFF_MIN);
            if connected {
                // Ignore the signal, or two peers that keep disconnecting each other would never
                // back off.
                self.platform.sleep(remaining_delay).await;
                self.wakeup.signaled.set(false);
            } else if self.wakeup.interrupts(self.platform.sleep(remaining_delay)).await {
                backoff = BACKOFF_MIN;
                continue;
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Returns a random duration between half of `time` and `time`.
    fn jittered(&mut self, time: Duration) -> Duration {
        let half = time.as_nanos() as u64 / 2;
        Duration::from_nanos(half + self.jitter.below(half + 1))
    }

    async fn connect(&self) -> Result<(P::Reader, P::Writer, AuthenticatedPeer), PeerAuthError> {
        let (mut reader, mut writer) = self.platform.connect(&self.peer.0).await?;
        let handshake = self
            .authenticator
            .initiate(&self.platform, &self.inbox, &mut reader, &mut writer)
            .await;
        Ok((reader, writer, handshake?))
    }

    /// Logs a failed dial. An authentication failure is a rate-limited warning, because it needs an
    /// operator. An unreachable peer is logged at debug level, because higher layers report it.
    fn log_failure(&self, error: &PeerAuthError) {
        let peer = &self.peer.0;
        let now = self.platform.now().mono;
        if error.is_rejection() && self.authenticator.should_log(peer, now) {
            tracing::warn!(%peer, "peer authentication failed: {error}");
        } else {
            tracing::debug!(%peer, %error, "could not connect to peer");
        }
    }

    /// Waits until the connection that `reader` belongs to closes, or the secret with which the
    /// peer `authenticated` is revoked. Returns whether the connection lasted long enough to reset
    /// the reconnect backoff.
    async fn wait_until_closed(
        &self,
        reader: &mut P::Reader,
        authenticated: &AuthenticatedPeer,
    ) -> bool {
        let start = self.platform.now().mono;
        let mut revoked = pin!(self.authenticator.watch_secret(authenticated.secret).revoked());
        let closed = poll_fn(|context| {
            let is_shut = matches!(self.flow_control.poll_may_read(context), Poll::Ready(Err(_)));
            if is_shut || revoked.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            // A peer sends nothing on its inbound connections, so any read result means the end.
            self.inbox.poll_read(reader, context, |_| ()).map(|_| ())
        });
        if authenticated.address.as_ref() == Some(&self.peer) {
            closed.await;
        } else {
            with_timeout(&self.platform, ALIAS_LIFETIME, closed).await;
        }
        self.platform.now().mono.since(start) >= BACKOFF_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::task::Context;

    use super::*;

    #[test]
    fn a_wakeup_interrupts_one_wait_and_is_never_lost() {
        let wakeup = BackoffWakeup::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = |wakeup: &BackoffWakeup| {
            let mut wait = Box::pin(wakeup.interrupts(std::future::pending()));
            let first = wait.as_mut().poll(&mut context);
            wakeup.signal();
            (first, wait.as_mut().poll(&mut context))
        };
        assert_eq!(waits(&wakeup), (Poll::Pending, Poll::Ready(true)));
        assert_eq!(waits(&wakeup), (Poll::Pending, Poll::Ready(true)));
        wakeup.signal();
        assert_eq!(pin!(wakeup.interrupts(async {})).poll(&mut context), Poll::Ready(true));
        assert_eq!(pin!(wakeup.interrupts(async {})).poll(&mut context), Poll::Ready(false));
    }
}
