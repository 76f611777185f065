//! Outbound peer connections: at most one per peer and lane, opened by the sender.
//!
//! Each lane has its own connection, so that a snapshot cannot delay a heartbeat. The bulk
//! connection is open only while it is in use, and the fast lane can use a [shared
//! link](crate::shared_links) instead of its own. A connection carries messages only from the side
//! that opened it, and the opposite direction has its own. The exception is responses to requesters
//! (peers without an address), which use the requester's inbound connection.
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

mod dialer;
mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_core::runtime::{Event, Lane, Mono, PeerAddr, Rng};
use bytes::Bytes;

use self::dialer::{BackoffWakeup, Dialer};
use crate::flow_control::FlowControl;
use crate::frame::{self, FrameKind};
use crate::inbox::{Inbox, WriteBufferId};
use crate::metrics::add;
use crate::peer_auth::PeerAuthenticator;
use crate::platform::Platform;
use crate::roster::{Position, Roster};
use crate::shared_links::{LinkMail, Offer, Routes};
use crate::state_machine::Wire;
use crate::write_buffer::WriteBuffer;

/// The number of queued bytes per connection at which further messages are dropped.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Dialing an unreachable peer stops once no message has been sent to it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which a link stays open after the last message that needs it.
const DEDICATION_TIME: Duration = Duration::from_secs(5);
/// The size in bytes above which a message needs a link of its own.
const SHARED_MESSAGE_BYTES_MAX: usize = 256 << 10;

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
    /// The time until which no shared link may replace this one.
    dedicated_until: Mono,
    /// The time until which other instances may still send frames for a withdrawn offer.
    draining_until: Mono,
    /// The instances of the peer's process, if it has sent them on the current connection.
    roster: Option<Arc<Roster>>,
    /// The current offer of this link to its group.
    offer: Option<Arc<Offer>>,
}

impl<W: crate::platform::Writer> PeerLink<W> {
    fn queued_bytes(&self) -> usize {
        self.buffer.queued_bytes() + self.frames.len()
    }

    /// Adds this link, which has `key`, to the `dirty` ones that are flushed in this turn.
    fn schedule_flush(&mut self, key: LinkKey, dirty: &mut Vec<LinkKey>) {
        if !std::mem::replace(&mut self.dirty, true) {
            dirty.push(key);
        }
    }
}

/// The peer and lane of a link.
pub type LinkKey = (PeerAddr, Lane);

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
    links: BTreeMap<LinkKey, PeerLink<P::Writer>>,
    requesters: BTreeMap<PeerAddr, Requester<P::Writer>>,
    dirty: Vec<LinkKey>,
    dirty_requesters: Vec<PeerAddr>,
    jitter: Rng,
    next_dial: u64,
    /// The shared links. A peer has no route while the own fast link to it is up.
    routes: Routes,
    next_review: Mono,
    /// The peers whose last link event was `LinkUp`.
    reported_up: BTreeSet<PeerAddr>,
    /// The items for other instances of the process, which the reactor passes to their mailboxes.
    pub mail: Vec<(Position, LinkMail)>,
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
            routes: Routes::default(),
            next_review: Mono::default(),
            reported_up: BTreeSet::new(),
            mail: Vec::new(),
        }
    }

    /// Queues `msg` for the peer `to` on a connection for `lane`, connecting if necessary. It is
    /// written at the end of the turn, or dropped if the queue is full. Appends `LinkUp` to
    /// `events` if a shared link already reaches a new peer.
    pub fn send(
        &mut self,
        to: PeerAddr,
        lane: Lane,
        msg: &M,
        now: Mono,
        events: &mut Vec<Event<M>>,
    ) {
        if to.is_reply_only() {
            return self.send_to_requester(to, lane, msg);
        }
        let key = (to, lane);
        // A message that needs its own link still takes the shared one while that is being dialed,
        // so that an election does not wait for a handshake.
        let is_sent = lane == Lane::Fast && self.send_shared(&key, msg, events);
        let mut is_dedicated = lane == Lane::Bulk || msg.needs_own_link();
        if is_sent && !is_dedicated {
            return;
        }
        self.open(&key, now);
        let Some(link) = self.links.get_mut(&key) else { return };
        link.last_used = now;
        if !is_sent {
            let queued_bytes = link.queued_bytes();
            if !queue(&mut link.frames, queued_bytes, lane, msg) {
                return add(&self.inbox.counters.peer_messages_dropped, 1);
            }
            add(&self.inbox.counters.peer_messages_sent, 1);
            is_dedicated |= link.queued_bytes() - queued_bytes > SHARED_MESSAGE_BYTES_MAX;
            link.schedule_flush(key, &mut self.dirty);
        }
        if is_dedicated {
            link.dedicated_until = now + DEDICATION_TIME;
        }
    }

    /// Appends the event for the new state of the fast lane to `peer`, if that is a change.
    fn report(&mut self, peer: &PeerAddr, is_up: bool, events: &mut Vec<Event<M>>) {
        if is_up && self.reported_up.insert(peer.clone()) {
            events.push(Event::LinkUp { peer: peer.clone() });
        } else if !is_up && self.reported_up.remove(peer) {
            events.push(Event::LinkDown { peer: peer.clone() });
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
    /// spawns the task that connects it. Does nothing if the link exists.
    fn open(&mut self, key: &LinkKey, now: Mono) {
        if self.links.contains_key(key) {
            return;
        }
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
            dedicated_until: now,
            draining_until: now,
            roster: None,
            offer: None,
        };
        self.links.insert(key.clone(), link);
        let dialer = Dialer {
            platform: self.platform.clone(),
            inbox: self.inbox.clone(),
            authenticator: self.authenticator.clone(),
            peer: key.0.clone(),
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

    /// Removes the link with `key`, and stops its dialer.
    fn close(&mut self, key: &LinkKey) {
        if let Some(link) = self.links.remove(key) {
            assert!(link.offer.is_none(), "a link that is on offer is being closed");
            link.buffer.flow_control().shut_down();
        }
    }

    /// Starts to use the new connection `dial` for the peer and lane in `key`.
    pub fn on_connected(
        &mut self,
        key: LinkKey,
        dial: u64,
        writer: P::Writer,
        events: &mut Vec<Event<M>>,
    ) {
        let Some(link) = self.links.get_mut(&key) else { return };
        link.state = LinkState::Up;
        link.dial = dial;
        link.buffer.set_writer(writer);
        link.schedule_flush(key.clone(), &mut self.dirty);
        let (peer, lane) = key;
        tracing::debug!(peer = %peer.0, ?lane, "connected to peer");
        if lane == Lane::Fast {
            self.routes.remove(&peer);
            self.report(&peer, true, events);
        }
    }

    /// Drops the messages queued for the peer and lane in `key` after a failed connection attempt,
    /// because they would be stale on reconnect. Stops redialing if the link has been unused for
    /// `IDLE_TIMEOUT`.
    pub fn on_dial_failed(&mut self, key: LinkKey, now: Mono, events: &mut Vec<Event<M>>) {
        add(&self.inbox.counters.peer_dials_failed, 1);
        let Some(link) = self.links.get_mut(&key) else { return };
        link.buffer.reset();
        link.frames.clear();
        if now.since(link.last_used) >= IDLE_TIMEOUT {
            self.close(&key);
        }
        if key.1 == Lane::Fast {
            let has_route = self.routes.choose(&key.0);
            self.report(&key.0, has_route, events);
        }
    }

    /// Ends the dial backoff for `peer`, which has just connected to this instance and so is
    /// reachable.
    pub fn on_peer_seen(&self, peer: &PeerAddr) {
        let lanes = [Lane::Fast, Lane::Bulk].map(|lane| self.links.get(&(peer.clone(), lane)));
        let dialing = lanes.into_iter().flatten().filter(|link| link.state == LinkState::Dialing);
        dialing.for_each(|link| link.wakeup.signal());
    }

    /// Handles the close of the connection `dial` for the peer and lane in `key`, and drops its
    /// queued messages. Appends `LinkDown` for each peer whose fast lane it carried. Reconnection
    /// is automatic.
    pub fn on_closed(&mut self, key: LinkKey, dial: u64, events: &mut Vec<Event<M>>) {
        let Some(link) = self.links.get_mut(&key) else { return };
        if link.dial != dial || link.state != LinkState::Up {
            return;
        }
        link.state = LinkState::Dialing;
        link.buffer.reset();
        link.frames.clear();
        link.roster = None;
        let (offer, (peer, lane)) = (link.offer.take(), key);
        tracing::debug!(peer = %peer.0, ?lane, "lost connection to peer");
        if lane == Lane::Fast {
            self.report(&peer, false, events);
        }
        if let Some(offer) = offer {
            self.announce(LinkMail::Withdrawal { link: offer.link.clone(), is_lost: true }, events);
        }
    }

    /// Takes back the socket's `writer` for `peer` and `lane` after a background task has written
    /// the blocked output, and schedules a flush. Does nothing if `dial` is not the ID of the
    /// current connection.
    pub fn on_drained(&mut self, peer: PeerAddr, lane: Lane, dial: u64, writer: P::Writer) {
        let Some(link) = self.links.get_mut(&(peer.clone(), lane)) else { return };
        if link.dial == dial && link.state == LinkState::Up {
            link.buffer.set_writer(writer);
            link.schedule_flush((peer, lane), &mut self.dirty);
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

    /// Returns whether there is output to flush, or mail to pass on.
    #[inline]
    pub fn has_output(&self) -> bool {
        !(self.dirty.is_empty() && self.dirty_requesters.is_empty() && self.mail.is_empty())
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
                self.on_closed((peer, lane), dial, events);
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
