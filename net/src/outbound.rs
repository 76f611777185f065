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

use crate::counters::add;
use crate::flow_control::Gate;
use crate::frame::{self, Kind};
use crate::handshake::Met;
use crate::inbox::{Inbox, Input, OutletId};
use crate::machine::Wire;
use crate::peer_auth::{GreetingError, Membership};
use crate::platform::Platform;
use crate::write_buffer::Outlet;

/// The number of queued bytes per connection at which further messages are dropped.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Dialing an unreachable peer stops once no message has been sent to it for this long.
const UNUSED_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Dialling,
    Up,
}

/// The state of the outbound connection for one peer and lane.
struct Path<W> {
    state: State,
    /// The ID of the current connection, used to ignore late notifications from earlier ones.
    dial: u64,
    outlet: Outlet<W>,
    nudge: Rc<Nudge>,
    /// The frames encoded during this turn.
    frames: Vec<u8>,
    used: Mono,
    dirty: bool,
}

/// The inbound connection of a peer without an address, on which responses are sent.
struct Asker<W> {
    outlet: Outlet<W>,
    frames: Vec<u8>,
    dirty: bool,
}

/// All connections on which this reactor sends to peers.
pub struct Links<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    membership: Rc<Membership>,
    paths: BTreeMap<(PeerAddr, Lane), Path<P::Writer>>,
    askers: BTreeMap<PeerAddr, Asker<P::Writer>>,
    dirty: Vec<(PeerAddr, Lane)>,
    dirty_askers: Vec<PeerAddr>,
    jitter: Rng,
    next_dial: u64,
}

impl<P: Platform, M: Wire> Links<P, M> {
    pub fn new(platform: P, inbox: Rc<Inbox<P, M>>, membership: Rc<Membership>) -> Links<P, M> {
        let jitter = Rng::from_seed(platform.seed()).fork("net/jitter");
        Links {
            platform,
            inbox,
            membership,
            paths: BTreeMap::new(),
            askers: BTreeMap::new(),
            dirty: Vec::new(),
            dirty_askers: Vec::new(),
            jitter,
            next_dial: 1,
        }
    }

    /// Queues a message to be written at the end of the turn, dialing the peer if necessary. The
    /// message is dropped if the queue is full.
    pub fn send(&mut self, to: PeerAddr, lane: Lane, msg: &M, now: Mono) {
        if to.is_only_for_answers() {
            return self.answer(to, lane, msg);
        }
        let key = (to, lane);
        if !self.paths.contains_key(&key) {
            self.open(key.clone(), now);
        }
        let Some(path) = self.paths.get_mut(&key) else { return };
        path.used = now;
        let queued_bytes = path.outlet.queued_bytes() + path.frames.len();
        if !queue(&mut path.frames, queued_bytes, lane, msg) {
            return add(&self.inbox.counters.peer_messages_dropped, 1);
        }
        add(&self.inbox.counters.peer_messages_sent, 1);
        if !path.dirty {
            path.dirty = true;
            self.dirty.push(key);
        }
    }

    fn answer(&mut self, to: PeerAddr, lane: Lane, msg: &M) {
        let sent = self.askers.get_mut(&to).is_some_and(|asker| {
            let queued_bytes = asker.outlet.queued_bytes() + asker.frames.len();
            queue(&mut asker.frames, queued_bytes, lane, msg)
        });
        if !sent {
            return add(&self.inbox.counters.peer_messages_dropped, 1);
        }
        add(&self.inbox.counters.peer_messages_sent, 1);
        if let Some(asker) = self.askers.get_mut(&to).filter(|asker| !asker.dirty) {
            asker.dirty = true;
            self.dirty_askers.push(to);
        }
    }

    /// Creates the link for a peer and lane, and spawns the task that dials it.
    fn open(&mut self, key: (PeerAddr, Lane), now: Mono) {
        let gate = Rc::new(Gate::default());
        let outlet = Outlet::new(None, gate.clone());
        let nudge = Rc::new(Nudge::default());
        let path = Path {
            state: State::Dialling,
            dial: 0,
            outlet,
            nudge: nudge.clone(),
            frames: Vec::new(),
            used: now,
            dirty: false,
        };
        self.paths.insert(key.clone(), path);
        let dialler = Dialler {
            platform: self.platform.clone(),
            inbox: self.inbox.clone(),
            membership: self.membership.clone(),
            peer: key.0,
            lane: key.1,
            gate,
            nudge,
            jitter: Rng::from_u64(self.jitter.next_u64()),
            // Each link numbers its connections in its own range, so IDs are unique across links.
            dial: self.next_dial << 32,
        };
        self.next_dial += 1;
        self.platform.spawn(dialler.run());
    }

    pub fn dialled(
        &mut self,
        peer: PeerAddr,
        lane: Lane,
        dial: u64,
        writer: P::Writer,
    ) -> Option<Event<M>> {
        let path = self.paths.get_mut(&(peer.clone(), lane))?;
        path.state = State::Up;
        path.dial = dial;
        path.outlet.put_back(writer);
        if !path.dirty {
            path.dirty = true;
            self.dirty.push((peer.clone(), lane));
        }
        tracing::debug!(peer = %peer.0, ?lane, "connected to peer");
        (lane == Lane::Fast).then_some(Event::LinkUp { peer })
    }

    /// Drops queued messages after a failed dial, because they would be stale on reconnect. Removes
    /// the link if it has been idle for too long.
    pub fn dial_failed(&mut self, peer: PeerAddr, lane: Lane, now: Mono) {
        add(&self.inbox.counters.peer_dials_failed, 1);
        let key = (peer, lane);
        let Some(path) = self.paths.get_mut(&key) else { return };
        path.outlet.reset();
        path.frames.clear();
        if now.since(path.used) >= UNUSED_MAX {
            path.outlet.gate().shut();
            self.paths.remove(&key);
        }
    }

    /// Ends the dial backoff for `peer`, which has just connected to this instance and so is
    /// reachable.
    pub fn peer_came(&self, peer: &PeerAddr) {
        let lanes = [Lane::Fast, Lane::Bulk].map(|lane| self.paths.get(&(peer.clone(), lane)));
        let dialling = lanes.into_iter().flatten().filter(|path| path.state == State::Dialling);
        dialling.for_each(|path| path.nudge.give());
    }

    /// Handles the close of connection `dial`: drops its queue and, for the fast lane, returns
    /// `LinkDown`. The dialer reconnects by itself.
    pub fn hung(&mut self, peer: PeerAddr, lane: Lane, dial: u64) -> Option<Event<M>> {
        let path = self.paths.get_mut(&(peer.clone(), lane))?;
        if path.dial != dial || path.state != State::Up {
            return None;
        }
        path.state = State::Dialling;
        path.outlet.reset();
        path.frames.clear();
        tracing::debug!(peer = %peer.0, ?lane, "lost connection to peer");
        (lane == Lane::Fast).then_some(Event::LinkDown { peer })
    }

    /// Takes back the writer of a blocked connection after its buffer has drained.
    pub fn drained(&mut self, peer: PeerAddr, lane: Lane, dial: u64, writer: P::Writer) {
        let Some(path) = self.paths.get_mut(&(peer.clone(), lane)) else { return };
        if path.dial == dial && path.state == State::Up {
            path.outlet.put_back(writer);
            if !path.dirty {
                path.dirty = true;
                self.dirty.push((peer, lane));
            }
        }
    }

    pub fn asker_came(&mut self, asker: PeerAddr, writer: P::Writer, gate: Rc<Gate>) -> Event<M> {
        let outlet = Outlet::new(Some(writer), gate);
        self.askers.insert(asker.clone(), Asker { outlet, frames: Vec::new(), dirty: false });
        Event::LinkUp { peer: asker }
    }

    pub fn asker_gone(&mut self, asker: PeerAddr) -> Option<Event<M>> {
        let gone = self.askers.remove(&asker)?;
        gone.outlet.gate().shut();
        Some(Event::LinkDown { peer: asker })
    }

    pub fn asker_drained(&mut self, asker: PeerAddr, writer: P::Writer) {
        let Some(held) = self.askers.get_mut(&asker) else { return };
        held.outlet.put_back(writer);
        if !held.dirty {
            held.dirty = true;
            self.dirty_askers.push(asker);
        }
    }

    /// Flushes each connection used in this turn with one write, and appends `LinkDown` events for
    /// links that fail.
    pub fn flush(&mut self, events: &mut Vec<Event<M>>) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for (peer, lane) in dirty.drain(..) {
            let Some(path) = self.paths.get_mut(&(peer.clone(), lane)) else { continue };
            path.dirty = false;
            path.outlet.push(Bytes::from(std::mem::take(&mut path.frames)));
            let dial = path.dial;
            let id = || OutletId::Peer { peer: peer.clone(), lane, dial };
            if path.outlet.flush(&self.platform, &self.inbox, id).is_err() {
                // The dialer sees the same failure on its read half and reconnects.
                events.extend(self.hung(peer, lane, dial));
            }
        }
        self.dirty = dirty;
        for asker in std::mem::take(&mut self.dirty_askers) {
            let Some(held) = self.askers.get_mut(&asker) else { continue };
            held.dirty = false;
            held.outlet.push(Bytes::from(std::mem::take(&mut held.frames)));
            let id = || OutletId::Asker(asker.clone());
            if held.outlet.flush(&self.platform, &self.inbox, id).is_err() {
                events.extend(self.asker_gone(asker));
            }
        }
    }
}

/// Appends the frame for `msg`. Returns false if the queue is full or the message is too large.
fn queue<M: Wire>(frames: &mut Vec<u8>, queued_bytes: usize, lane: Lane, msg: &M) -> bool {
    if queued_bytes >= QUEUE_BYTES_MAX {
        return false;
    }
    match frame::append(frames, Kind::Message(lane), |out| msg.encode(out)) {
        Ok(()) => true,
        Err(error) => {
            tracing::error!(%error, "could not encode peer message; dropping it");
            false
        }
    }
}

/// A signal that ends a dialer's backoff early.
#[derive(Debug, Default)]
struct Nudge {
    given: Cell<bool>,
    waiting: RefCell<Option<Waker>>,
}

impl Nudge {
    fn give(&self) {
        self.given.set(true);
        if let Some(waiting) = self.waiting.take() {
            waiting.wake();
        }
    }

    /// Waits until `sleep` completes or the signal arrives. Returns whether the signal arrived.
    async fn cuts_short(&self, sleep: impl Future<Output = ()>) -> bool {
        let mut sleep = pin!(sleep);
        poll_fn(|context| {
            if self.given.take() {
                return Poll::Ready(true);
            }
            self.waiting.replace(Some(context.waker().clone()));
            sleep.as_mut().poll(context).map(|()| false)
        })
        .await
    }
}

/// The task that keeps one link connected, redialing with exponential backoff.
struct Dialler<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    membership: Rc<Membership>,
    peer: PeerAddr,
    lane: Lane,
    gate: Rc<Gate>,
    nudge: Rc<Nudge>,
    jitter: Rng,
    dial: u64,
}

impl<P: Platform, M: Wire> Dialler<P, M> {
    async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        while !self.gate.is_shut() {
            self.dial += 1;
            let (peer, lane, dial) = (self.peer.clone(), self.lane, self.dial);
            let mut connected = false;
            match self.connect().await {
                Ok((mut reader, writer, met)) => {
                    connected = true;
                    self.inbox.push(Input::Dialled { peer: peer.clone(), lane, dial, writer });
                    if self.hold(&mut reader, &met).await {
                        backoff = BACKOFF_MIN;
                    }
                    self.inbox.push(Input::Hung { peer, lane, dial });
                }
                Err(error) => {
                    self.complain(&error);
                    self.inbox.push(Input::DialFailed { peer, lane });
                }
            }
            // The minimum delay cannot be interrupted, because another host may claim the peer's
            // address any number of times.
            let least = self.jittered(BACKOFF_MIN);
            self.platform.sleep(least).await;
            let rest = self.jittered(backoff - BACKOFF_MIN);
            if connected {
                // Ignore the signal, or two peers that keep disconnecting each other would never
                // back off.
                self.platform.sleep(rest).await;
                self.nudge.given.set(false);
            } else if self.nudge.cuts_short(self.platform.sleep(rest)).await {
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

    async fn connect(&self) -> Result<(P::Reader, P::Writer, Met), GreetingError> {
        let (mut reader, mut writer) = self.platform.connect(&self.peer.0).await?;
        let greeting =
            self.membership.call(&self.platform, &self.inbox, &mut reader, &mut writer).await;
        Ok((reader, writer, greeting?))
    }

    /// Logs a failed dial. An authentication failure is a rate-limited warning, because it needs an
    /// operator. An unreachable peer is logged at debug level, because higher layers report it.
    fn complain(&self, error: &GreetingError) {
        let peer = &self.peer.0;
        let now = self.platform.now().mono;
        if error.is_distrust() && self.membership.is_worth_a_line(peer, now) {
            tracing::warn!(%peer, "peer authentication failed: {error}");
        } else {
            tracing::debug!(%peer, %error, "could not connect to peer");
        }
    }

    /// Waits until the connection closes or its secret is revoked. Returns whether it lasted long
    /// enough to reset the backoff.
    async fn hold(&self, reader: &mut P::Reader, met: &Met) -> bool {
        let start = self.platform.now().mono;
        let mut revoked = pin!(self.membership.accepted(met.secret).revoked());
        poll_fn(|context| {
            let is_shut = matches!(self.gate.poll_may_read(context), Poll::Ready(Err(_)));
            if is_shut || revoked.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            // A peer sends nothing on its inbound connections, so any read result means the end.
            self.inbox.poll_read(reader, context, |_| ()).map(|_| ())
        })
        .await;
        self.platform.now().mono.since(start) >= BACKOFF_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::task::Context;

    use super::*;

    #[test]
    fn a_nudge_ends_a_wait_once_and_is_not_missed_before_it() {
        let nudge = Nudge::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = |nudge: &Nudge| {
            let mut wait = Box::pin(nudge.cuts_short(std::future::pending()));
            let first = wait.as_mut().poll(&mut context);
            nudge.give();
            (first, wait.as_mut().poll(&mut context))
        };
        assert_eq!(waits(&nudge), (Poll::Pending, Poll::Ready(true)));
        assert_eq!(waits(&nudge), (Poll::Pending, Poll::Ready(true)));
        nudge.give();
        assert_eq!(pin!(nudge.cuts_short(async {})).poll(&mut context), Poll::Ready(true));
        assert_eq!(pin!(nudge.cuts_short(async {})).poll(&mut context), Poll::Ready(false));
    }
}
