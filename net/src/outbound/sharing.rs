//! An instance's use of [shared links](crate::shared_links), and the offers of its own links.

use std::sync::Arc;
use std::time::Duration;

use basalt_core::runtime::{Event, Lane, Mono, PeerAddr};
use bytes::Bytes;

use super::{LinkKey, LinkState, OutboundLinks, QUEUE_BYTES_MAX, SHARED_MESSAGE_BYTES_MAX};
use crate::metrics::add;
use crate::platform::Platform;
use crate::roster::{Addressing, Position, Roster};
use crate::shared_links::{LinkId, LinkMail, Offer, Rank};
use crate::state_machine::Wire;

/// The interval at which all links are reviewed.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which a link stays open after its offer has been withdrawn.
const DRAIN_TIME: Duration = Duration::from_secs(2);

impl<P: Platform, M: Wire> OutboundLinks<P, M> {
    fn own_position(&self) -> Position {
        self.inbox.roster.borrow().own
    }

    /// Sends `msg` to the peer in `key` through a shared link. Returns false if it must take the
    /// own link instead.
    pub(super) fn send_shared(
        &mut self,
        key: &LinkKey,
        msg: &M,
        events: &mut Vec<Event<M>>,
    ) -> bool {
        let peer = &key.0;
        if self.routes.get(peer).is_none() {
            if self.links.contains_key(key) || !self.routes.choose(peer) {
                return false;
            }
            self.report(peer, true, events);
        }
        let route = self.routes.get(peer).expect("the peer has a route");
        let addressing = Addressing { from: self.own_position(), to: route.to };
        let link = route.offer.link.clone();
        let frame = addressing.to_frame(|out| msg.encode(out)).ok();
        let Some(frame) = frame.filter(|frame| frame.len() <= SHARED_MESSAGE_BYTES_MAX) else {
            // Later messages must not overtake this one.
            self.routes.remove(peer);
            return false;
        };
        add(&self.inbox.counters.peer_messages_sent, 1);
        if link.carrier == addressing.from {
            self.carry(link, &frame);
        } else {
            self.mail.push((link.carrier, LinkMail::Outbound { link, frame: frame.into() }));
        }
        true
    }

    /// Queues `frame` on this instance's shared link `id`. Half of the queue is reserved for the
    /// messages to the link's own peer.
    fn carry(&mut self, id: LinkId, frame: &[u8]) {
        let key = (id.peer, Lane::Fast);
        // The positions in the frame are those of the rosters of one connection.
        let link = self.links.get_mut(&key).filter(|link| {
            (link.dial, link.state) == (id.dial, LinkState::Up)
                && link.queued_bytes() < QUEUE_BYTES_MAX / 2
        });
        let Some(link) = link else { return add(&self.inbox.counters.peer_messages_dropped, 1) };
        link.frames.extend_from_slice(frame);
        link.schedule_flush(key, &mut self.dirty);
    }

    /// Passes the encoded `message` of the peer `from` to the instance `to` of this process.
    pub fn on_addressed(
        &mut self,
        from: PeerAddr,
        to: Position,
        message: Bytes,
        events: &mut Vec<Event<M>>,
    ) {
        let mail = LinkMail::Inbound { from, message };
        if to == self.own_position() {
            self.on_mail(mail, events);
        } else {
            self.mail.push((to, mail));
        }
    }

    /// Processes `mail` from an instance of this process, and appends the resulting `events`.
    pub fn on_mail(&mut self, mail: LinkMail, events: &mut Vec<Event<M>>) {
        match mail {
            LinkMail::Offer(offer) => {
                let exited = self.routes.insert(&offer);
                self.replace_routes(exited, true, events);
            }
            LinkMail::Withdrawal { link, is_lost } => {
                let peers = self.routes.withdraw(|offered| *offered == link);
                self.replace_routes(peers, is_lost, events);
            }
            LinkMail::Outbound { link, frame } => self.carry(link, &frame),
            LinkMail::Inbound { from, message } => match M::decode(message) {
                Ok(msg) => {
                    add(&self.inbox.counters.peer_messages_received, 1);
                    events.push(Event::Peer { from, msg });
                }
                Err(error) => {
                    add(&self.inbox.counters.peer_messages_dropped, 1);
                    if self.authenticator.should_log(&from.0, self.platform.now().mono) {
                        let peer = &*from.0;
                        tracing::warn!(peer, %error, "could not decode a message; dropping it");
                    }
                }
            },
        }
    }

    /// Finds new routes to `peers`. If the old ones were `lost`, the peers may be down too, so each
    /// is dialed directly.
    fn replace_routes(&mut self, peers: Vec<PeerAddr>, lost: bool, events: &mut Vec<Event<M>>) {
        for peer in peers {
            if lost {
                self.report(&peer, false, events);
            }
            if lost || !self.routes.choose(&peer) {
                self.open(&(peer, Lane::Fast), self.platform.now().mono);
            }
        }
    }

    /// Sends `mail` to the instances of this one's group, including itself.
    pub(super) fn announce(&mut self, mail: LinkMail, events: &mut Vec<Event<M>>) {
        let (inbox, own) = (self.inbox.clone(), self.own_position());
        for position in inbox.roster.borrow().group().filter(|position| *position != own) {
            self.mail.push((position, mail.clone()));
        }
        self.on_mail(mail, events);
    }

    /// Records the `roster` that `peer` has sent on the connection `dial`.
    pub fn on_roster(
        &mut self,
        peer: PeerAddr,
        dial: u64,
        roster: Arc<Roster>,
        events: &mut Vec<Event<M>>,
    ) {
        let key = (peer, Lane::Fast);
        let Some(link) = self.links.get_mut(&key) else { return };
        if (link.dial, link.state) != (dial, LinkState::Up) {
            return;
        }
        if link.roster.replace(roster).is_none() {
            // The peer needs this process's roster before the first message that refers to it.
            link.frames.extend_from_slice(&self.inbox.roster.borrow().to_frame());
            link.schedule_flush(key.clone(), &mut self.dirty);
        }
        self.review_link(&key, self.platform.now().mono, events);
    }

    /// Tells the peers that the instance `neighbor` of this process has exited, and ends the routes
    /// through its links.
    pub fn on_neighbor_exit(&mut self, neighbor: &PeerAddr, events: &mut Vec<Event<M>>) {
        let inbox = self.inbox.clone();
        let found = inbox.roster.borrow().running().find_map(|(position, address)| {
            (address == neighbor && position != self.own_position()).then_some(position)
        });
        let Some(position) = found else { return };
        inbox.roster.borrow_mut().addresses[usize::from(position)] = None;
        inbox.roster_changed.notify_waiters();
        let peers = self.routes.withdraw(|link| link.carrier == position);
        self.replace_routes(peers, true, events);
    }

    /// Has the other instances on both sides stop sending through this one, which is shutting down.
    /// Their requests then do not fail if it is the first to exit.
    pub fn stop_sharing(&mut self) {
        self.inbox.roster.borrow_mut().is_closing = true;
        self.inbox.roster_changed.notify_waiters();
        self.next_review = Mono::default();
    }

    /// Updates the offers and closes the links that are not needed, if that is due at `now`.
    #[inline]
    pub fn review(&mut self, now: Mono, events: &mut Vec<Event<M>>) {
        if now < self.next_review {
            return;
        }
        self.next_review = now + REVIEW_INTERVAL;
        for key in self.links.keys().cloned().collect::<Vec<_>>() {
            self.review_link(&key, now, events);
        }
    }

    fn review_link(&mut self, key: &LinkKey, now: Mono, events: &mut Vec<Event<M>>) {
        let carrier = self.own_position();
        let Some(link) = self.links.get_mut(key) else { return };
        let is_dedicated = now < link.dedicated_until;
        let is_flushed =
            link.queued_bytes() == 0 && (link.state == LinkState::Dialing || link.buffer.is_idle());
        let may_close = is_flushed && !is_dedicated && now >= link.draining_until;
        if key.1 == Lane::Bulk {
            if may_close {
                self.close(key);
            }
            return;
        }
        let id = LinkId { carrier, dial: link.dial, peer: key.0.clone() };
        let (rank, rival) = (Rank::of(&id, is_dedicated), self.routes.rival(&key.0, &id));
        let offered_roster = link.roster.clone().filter(|roster| {
            rival < Some(rank) && self.inbox.roster.borrow().may_share_link_to(roster)
        });
        match (offered_roster, link.offer.clone()) {
            (Some(roster), Some(old)) if old.rank == rank && Arc::ptr_eq(&old.roster, &roster) => {}
            (Some(roster), _) => {
                let offer = Arc::new(Offer { link: id, rank, roster });
                link.offer = Some(offer.clone());
                self.announce(LinkMail::Offer(offer), events);
            }
            (None, Some(_)) => {
                (link.offer, link.draining_until) = (None, now + DRAIN_TIME);
                self.announce(LinkMail::Withdrawal { link: id, is_lost: false }, events);
            }
            (None, None) if may_close && self.routes.choose(&key.0) => {
                self.close(key);
                self.report(&key.0, true, events);
            }
            (None, None) => {}
        }
    }
}
