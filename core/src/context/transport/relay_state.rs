//! The state of the links to the peers that this instance watches, and the relays derived from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_base::InstanceId;
use basalt_runtime::{Mono, PeerAddr};

use super::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::foundations::message::Hello;
use crate::topology::membership::message::ReplicaMemory;

/// The age of a peer's last probe, in half periods, at which its link counts as broken.
const BROKEN_HALF_PERIODS: u32 = 5;
/// The number of periods without any sign of a peer after which it counts as silent.
const SILENT_PERIODS: u32 = 5;
/// The number of periods for which a peer stays watched after the last message to it.
const ACTIVE_PERIODS: u32 = 40;
/// The minimum time for which such a peer stays watched. A response is lost if it is sent before a
/// relay is found, so the route must last until the peer retries its request.
const ACTIVE_TIME_MIN: Duration = KEEPALIVE_TIMEOUT.saturating_mul(2);

/// The reason that a peer is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// This instance exchanges messages with the peer, or may have to at any time.
    Active,
    /// The peer is needed only as a relay, or by another instance. No relay is sought for it, so
    /// that the search for one does not spread.
    Indirect,
}

/// A peer that this instance watches, or that watches this instance.
#[derive(Debug)]
struct Peer {
    /// When this entry was created.
    since: Mono,
    /// When the peer was last of each kind of interest, and when it last asked for probes.
    active_at: Option<Mono>,
    indirect_at: Option<Mono>,
    watching_at: Option<Mono>,
    /// The last probe that arrived from the peer, and its time.
    last: Option<(Mono, Hello)>,
}

/// This instance's view of its links.
#[derive(Debug, Default)]
pub struct Reachability {
    peers: BTreeMap<InstanceId, Peer>,
    /// The time of the last [`Reachability::advance`], and the interval between those calls.
    now: Mono,
    period: Duration,
    /// The relay of each suspect that has one.
    routes: BTreeMap<InstanceId, InstanceId>,
    /// The entries of `routes`, keyed by address.
    pub(super) relays: BTreeMap<PeerAddr, PeerAddr>,
    /// The memory that this instance describes in the probes of its replica set.
    pub(super) own_memory: Option<ReplicaMemory>,
}

impl Reachability {
    /// Returns the relay for messages to `to`, or `None` if they are sent directly.
    pub fn relay_for(&self, to: &PeerAddr) -> Option<&PeerAddr> {
        if self.relays.is_empty() { None } else { self.relays.get(to) }
    }

    /// Returns the time at which the next probes are due.
    pub fn next_wake(&self) -> Mono {
        self.now + self.period
    }

    /// Starts or continues to probe the link to `id`.
    pub fn watch(&mut self, id: InstanceId, interest: Interest, now: Mono) {
        let peer = self.peer(id, now);
        match interest {
            Interest::Active => peer.active_at = Some(now),
            Interest::Indirect => peer.indirect_at = Some(now),
        }
    }

    /// Records a probe that has arrived directly from its sender.
    pub fn record_hello(&mut self, now: Mono, hello: Hello) {
        let peer = self.peer(hello.from, now);
        peer.watching_at = hello.is_watching.then_some(now).or(peer.watching_at);
        peer.last = Some((now, hello));
    }

    /// Records that the connection to `id` has closed, so that the link counts as broken until the
    /// next probe from `id`. Returns whether `id` was in use as a relay.
    pub fn link_down(&mut self, id: InstanceId) -> bool {
        if let Some((_, hello)) = self.peers.get_mut(&id).and_then(|peer| peer.last.as_mut()) {
            hello.hears_recipient = false;
        }
        let count = self.routes.len();
        self.routes.retain(|_, relay| *relay != id);
        self.routes.len() < count
    }

    fn peer(&mut self, id: InstanceId, since: Mono) -> &mut Peer {
        let new =
            || Peer { since, active_at: None, indirect_at: None, watching_at: None, last: None };
        self.peers.entry(id).or_insert_with(new)
    }

    /// Starts the period that begins at `now`: forgets the peers that are no longer of interest or
    /// fail `exists`, and chooses the relays.
    pub fn advance(&mut self, now: Mono, period: Duration, exists: impl Fn(InstanceId) -> bool) {
        (self.now, self.period) = (now, period);
        let expire = |at: &mut Option<Mono>, age_max| at.take_if(|at| now.since(*at) > age_max);
        self.peers.retain(|id, peer| {
            expire(&mut peer.active_at, ACTIVE_TIME_MIN.max(period * ACTIVE_PERIODS));
            expire(&mut peer.indirect_at, period * SILENT_PERIODS);
            expire(&mut peer.watching_at, period * SILENT_PERIODS);
            peer.active_at.or(peer.indirect_at).or(peer.watching_at).is_some() && exists(*id)
        });
        let suspects = self.suspects();
        let mut routes = BTreeMap::new();
        for (relay, hello) in self.peers.keys().filter_map(|id| Some((*id, self.working(*id)?))) {
            for (id, _) in hello.reached.iter().filter(|(id, _)| suspects.contains(id)) {
                // Keep the current relay while it works, because a change can reorder messages.
                if !routes.contains_key(id) || self.routes.get(id) == Some(&relay) {
                    routes.insert(*id, relay);
                }
            }
        }
        self.routes = routes;
    }

    /// Returns the recent probe of `id`, if there is one.
    fn recent(&self, id: InstanceId) -> Option<&Hello> {
        let (at, hello) = self.peers.get(&id)?.last.as_ref()?;
        (self.now.since(*at) <= self.period * BROKEN_HALF_PERIODS / 2).then_some(hello)
    }

    /// Returns the recent probe of `id` if the link works in both directions.
    fn working(&self, id: InstanceId) -> Option<&Hello> {
        self.recent(id).filter(|hello| hello.hears_recipient)
    }

    /// Returns whether the link to `id` works with a process other than `boot`, if that is known.
    pub fn works_with_other_process(&self, id: InstanceId, boot: Option<u64>) -> bool {
        let holder = self.working(id).and_then(|hello| hello.boot);
        holder.zip(boot).is_some_and(|(holder, boot)| holder != boot)
    }

    /// Returns the memory that the last probe of `id` has described, however long ago.
    pub fn memory_of(&self, id: InstanceId) -> Option<ReplicaMemory> {
        self.peers.get(&id)?.last.as_ref()?.1.memory
    }

    /// Returns whether a probe of `id` has recently arrived.
    pub fn hears(&self, id: InstanceId) -> bool {
        self.recent(id).is_some()
    }

    /// Returns whether `id` has been watched for a while, and neither it nor a relay has responded.
    pub fn is_silent(&self, id: InstanceId) -> bool {
        let Some(peer) = self.peers.get(&id) else { return false };
        let last_sign = peer.last.as_ref().map_or(peer.since, |(at, _)| *at);
        self.now.since(last_sign) > self.period * SILENT_PERIODS && !self.routes.contains_key(&id)
    }

    /// Returns the peers that need a relay: their messages matter, and their links do not work.
    ///
    /// A peer that only watches this instance is not a suspect, because its probes end without
    /// notice. The search for a relay would then create more such peers, and never end.
    pub fn suspects(&self) -> BTreeSet<InstanceId> {
        self.peers.keys().copied().filter(|id| self.is_suspect(*id)).collect()
    }

    fn is_suspect(&self, id: InstanceId) -> bool {
        let is_watched = |peer: &Peer| {
            peer.active_at.is_some()
                && self.now.since(peer.since) > self.period * BROKEN_HALF_PERIODS / 2
        };
        self.peers.get(&id).is_some_and(is_watched) && self.working(id).is_none()
    }

    /// Returns whether the link to `id` fails in at least one direction, and no relay replaces it.
    pub fn is_cut_off_from(&self, id: InstanceId) -> bool {
        self.is_suspect(id) && !self.routes.contains_key(&id)
    }

    /// Returns the relay of the suspect `id`, if it has one.
    pub fn route_to(&self, id: InstanceId) -> Option<InstanceId> {
        self.routes.get(&id).copied()
    }

    /// Returns each suspect that has a relay, with that relay.
    pub fn routes(&self) -> impl Iterator<Item = (InstanceId, InstanceId)> {
        self.routes.iter().map(|(id, relay)| (*id, *relay))
    }

    /// Returns this period's probes from `own_id`, without its own suspects. `address_of` returns
    /// the address of an instance.
    pub fn hellos(
        &self,
        own_id: InstanceId,
        address_of: impl Fn(InstanceId) -> Option<PeerAddr>,
    ) -> Vec<Hello> {
        let reached = |id: &InstanceId| {
            self.working(*id).and_then(|_| Some((*id, address_of(*id)?.0.to_string())))
        };
        let hello = |(id, peer): (&InstanceId, &Peer)| {
            let asked = self.recent(*id).into_iter().flat_map(|theirs| &theirs.suspects);
            Hello {
                from: own_id,
                to: *id,
                is_watching: peer.active_at.or(peer.indirect_at).is_some(),
                hears_recipient: self.hears(*id),
                suspects: Vec::new(),
                reached: asked.filter_map(reached).collect(),
                boot: None,
                memory: None,
            }
        };
        self.peers.iter().map(hello).collect()
    }

    /// Sets the memory that this replica reports to the others in its probes.
    pub fn announce_memory(&mut self, memory: ReplicaMemory) {
        self.own_memory = Some(memory);
    }
}
