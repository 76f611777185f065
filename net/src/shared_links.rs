//! Links that carry the messages of several instances to the instances of another process.
//!
//! With a connection per pair of instances, three processes of 64 cores would have 24,576, and each
//! write would carry about one message. A group of eight instances therefore sends through one link
//! per remote process. The sender encodes a message and the recipient decodes it, so the cores at
//! the ends of the link only move bytes:
//!
//! ```text
//!   sender ── mailbox ──► carrier ══ TCP ══► entry ── mailbox ──► recipient
//! ```
//! Any [outbound link](crate::outbound) can be shared. Its peer sends the [`Roster`] of its
//! process, and its owner then makes an [`Offer`] to its group, unless it knows one of a higher
//! [`Rank`]. Links that are outranked and not *dedicated* close, so the group settles on one
//! without an election. A link is dedicated while it has messages that must not wait for another
//! core, such as Raft's, or that are large enough to delay those of others. All messages for its
//! peer then use it.
//!
//! | event | the users of the link |
//! |---|---|
//! | it is outranked, or one of its ends shuts down | change their routes without an event |
//! | it closes, or its carrier or a recipient exits | get `LinkDown`, and dial their peers |
//!
//! A peer that advertises another address than the dialed one is not believed, so its link is never
//! shared.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_core::runtime::PeerAddr;
use bytes::Bytes;

use crate::roster::{Position, Roster};

/// The identity of one connection of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkId {
    /// The instance that owns the connection.
    pub carrier: Position,
    /// The carrier's number for the connection.
    pub dial: u64,
    pub peer: PeerAddr,
}

/// The order of preference among the links of a group to one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// A dedicated link stays open anyway, so sharing it saves a connection.
    is_dedicated: bool,
    /// A hash of both ends, which gives the links to different processes different carriers.
    hash: u32,
    carrier: Position,
    dial: u64,
}

impl Rank {
    pub fn of(link: &LinkId, is_dedicated: bool) -> Rank {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(link.peer.0.as_bytes());
        hasher.update(&link.carrier.to_le_bytes());
        Rank { is_dedicated, hash: hasher.finalize(), carrier: link.carrier, dial: link.dial }
    }
}

/// A carrier's announcement that `link` reaches the running instances in `roster`. It replaces any
/// earlier offer of that link.
#[derive(Debug)]
pub struct Offer {
    pub link: LinkId,
    pub rank: Rank,
    pub roster: Arc<Roster>,
}

/// A [mailbox](crate::mailbox) item about a shared link.
#[derive(Clone, Debug)]
pub enum LinkMail {
    Offer(Arc<Offer>),
    /// The end of an offer. Unless the link `is_lost`, it still delivers the frames on their way.
    Withdrawal {
        link: LinkId,
        is_lost: bool,
    },
    /// A complete frame for the carrier to write to `link`.
    Outbound {
        link: LinkId,
        frame: Bytes,
    },
    /// An encoded message that the entry has received for this instance.
    Inbound {
        from: PeerAddr,
        message: Bytes,
    },
}

impl LinkMail {
    /// Returns the size in bytes of the message in this item, or `None` if it has none.
    pub fn message_bytes(&self) -> Option<usize> {
        match self {
            LinkMail::Outbound { frame: bytes, .. } | LinkMail::Inbound { message: bytes, .. } => {
                Some(bytes.len())
            }
            LinkMail::Offer(_) | LinkMail::Withdrawal { .. } => None,
        }
    }
}

/// The way to one peer through a shared link.
#[derive(Clone, Debug)]
pub struct Route {
    pub offer: Arc<Offer>,
    /// The position of the peer in its process.
    pub to: Position,
}

/// The offers that an instance knows, and the routes that it uses.
#[derive(Debug, Default)]
pub struct Routes {
    /// The routes to each peer that an offer covers. No list is empty.
    offered: BTreeMap<PeerAddr, Vec<Route>>,
    /// The route on which messages are sent to each peer. It lasts as long as its offer, because a
    /// change can reorder messages.
    used: BTreeMap<PeerAddr, Route>,
}

impl Routes {
    /// Records `offer`. Returns the peers whose routes have ended, because they have exited.
    pub fn insert(&mut self, offer: &Arc<Offer>) -> Vec<PeerAddr> {
        self.forget_offers(|link| *link == offer.link);
        for (to, peer) in offer.roster.running() {
            self.offered.entry(peer.clone()).or_default().push(Route { offer: offer.clone(), to });
        }
        self.end_routes(|route| {
            route.offer.link == offer.link && offer.roster.address(route.to).is_none()
        })
    }

    /// Forgets the offers of the links that `matches` selects. Returns the peers whose routes have
    /// ended.
    pub fn withdraw(&mut self, matches: impl Fn(&LinkId) -> bool) -> Vec<PeerAddr> {
        self.forget_offers(&matches);
        self.end_routes(|route| matches(&route.offer.link))
    }

    fn forget_offers(&mut self, matches: impl Fn(&LinkId) -> bool) {
        self.offered.retain(|_, routes| {
            routes.retain(|route| !matches(&route.offer.link));
            !routes.is_empty()
        });
    }

    fn end_routes(&mut self, matches: impl Fn(&Route) -> bool) -> Vec<PeerAddr> {
        let mut ended = Vec::new();
        self.used.retain(|peer, route| {
            let ends = matches(route);
            ended.extend(ends.then(|| peer.clone()));
            !ends
        });
        ended
    }

    /// Returns the highest rank among the offers that reach `peer`, other than that of `own`.
    pub fn rival(&self, peer: &PeerAddr, own: &LinkId) -> Option<Rank> {
        let offers = self.offered.get(peer)?.iter().map(|route| &route.offer);
        offers.filter(|offer| offer.link != *own).map(|offer| offer.rank).max()
    }

    /// Returns the route in use for `peer`.
    pub fn get(&self, peer: &PeerAddr) -> Option<&Route> {
        self.used.get(peer)
    }

    /// Starts to use the best offer for `peer`, unless it has a route. Returns whether it has one
    /// now.
    pub fn choose(&mut self, peer: &PeerAddr) -> bool {
        let offered = self.offered.get(peer).into_iter().flatten();
        let Some(best) = offered.max_by_key(|route| route.offer.rank) else { return false };
        self.used.entry(peer.clone()).or_insert_with(|| best.clone());
        true
    }

    /// Stops using a shared link for `peer`.
    pub fn remove(&mut self, peer: &PeerAddr) {
        self.used.remove(peer);
    }
}
