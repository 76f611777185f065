//! Reachability gossip and message relaying around partial network partitions.
//!
//! A link can fail in one direction only, or between two instances that a third can still reach.
//! Raft may or may not elect a leader around such a failure, but clients of the affected instance
//! would wait for as long as it lasts. Every instance therefore periodically tells every other
//! which peers it hears, and forwards what its peers have reported:
//!
//! ```text
//!     n1 ◄────► n2      n3 reports "I hear n2" and learns that n1 reports "I hear n2, not n3",
//!      ▲  ╲      ▲      so n3 wraps its messages for n1 in an envelope, and n2 relays them
//!      │   ✗     │
//!      ▼    ╲    ▼      (n3 cannot reach n1 directly, whether or not n1 reaches n3)
//!            n3 ─┘
//! ```
//! An envelope is relayed at most once. Gossip expires after a few report intervals on the
//! receiver's clock, and messages to a peer with no current gossip (a new or down peer) are sent
//! directly. The gossip also carries addresses, for peer discovery. Delayed or lost gossip costs
//! only an unnecessary relay or a retry, because Raft and RPCs do not depend on the route or order
//! of messages.
//!
//! Without such a layer, partial connectivity can stall leader-based replication. See Ng, Haridi
//! and Carbone, "Omni-Paxos: Breaking the Barriers of Partial Connectivity" (2023).

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::InstanceId;
use basalt_runtime::{Effect, Lane, Mono, PeerAddr};

use super::inflight_requests::KEEPALIVE_INTERVAL;
use super::message::{Body, Envelope, Hello, Msg};
use crate::state::State;

/// The number of report intervals after which reachability gossip expires.
const GOSSIP_EXPIRY_PERIODS: u32 = 4;
/// The timeout for a pending request to a relayed peer, because either side may have sent a message
/// before it switched to the relay. A peer that is working on the request sends keepalives more
/// often than this.
const RELAYED_REQUEST_TIMEOUT: Duration = KEEPALIVE_INTERVAL.saturating_mul(3);

impl State {
    /// Broadcasts this instance's reachability gossip when it is due, and recomputes the relay
    /// routes.
    pub fn advance_reachability(&mut self) {
        let (own_id, now) = (self.instance_id(), self.now.mono);
        if now < self.rpc.reachability.next_hello || own_id == InstanceId(0) {
            return;
        }
        let period: Duration = self.config.times.report;
        self.rpc.reachability.next_hello = now + period;
        let window = (period * GOSSIP_EXPIRY_PERIODS).as_nanos() as u64;
        self.rpc.reachability.expire_before(Mono(now.0.saturating_sub(window)));
        self.rpc.requests.abandon_followers(|id| !self.rpc.reachability.has_gossip_from(id), now);
        self.warn_if_leaderless();
        let others = self.other_members();
        if others.is_empty() {
            return;
        }
        let hello = self.rpc.reachability.hello(own_id, &self.config.address, now);
        for (_, address) in &others {
            let msg = Msg { cluster: self.cluster_tag(), body: Body::Hello(hello.clone()) };
            self.effects.push(Effect::Send { to: address.clone(), lane: Lane::Fast, msg });
        }
        let relay_route = |(id, address): &(InstanceId, PeerAddr)| {
            let relay = self.rpc.reachability.find_relay(own_id, *id)?;
            let (_, via) = others.iter().find(|(other, _)| *other == relay)?;
            Some((address.clone(), via.clone()))
        };
        let relays: BTreeMap<_, _> = others.iter().filter_map(relay_route).collect();
        for (id, address) in &others {
            if relays.contains_key(address) || self.rpc.reachability.relays.contains_key(address) {
                self.rpc.requests.link_down(*id, now + RELAYED_REQUEST_TIMEOUT);
            }
        }
        if relays != self.rpc.reachability.relays {
            if relays.is_empty() {
                tracing::info!("no instances need a relay anymore");
            } else {
                tracing::info!(?relays, "relaying messages to instances without a direct link");
            }
            self.rpc.reachability.relays = relays;
        }
    }

    /// Returns the IDs and addresses of the other cluster members.
    fn other_members(&self) -> Vec<(InstanceId, PeerAddr)> {
        let Some(ring) = &self.ring else { return Vec::new() };
        let members =
            ring.state.instances.values().filter(|i| i.is_member() && i.id != self.instance_id());
        members.filter_map(|i| Some((i.id, self.address_of(i.id)?))).collect()
    }

    pub fn on_hello(&mut self, from: PeerAddr, hello: Hello) {
        if !self.is_member(hello.from, &from) {
            return;
        }
        self.learn_address(hello.from, &from);
        let (own_id, now) = (self.instance_id(), self.now.mono);
        for (id, address) in self.rpc.reachability.merge_gossip(own_id, now, hello) {
            let known = self.ring.as_ref().and_then(|ring| ring.state.instances.get(&id));
            if known.is_some_and(|instance| instance.is_member()) {
                self.learn_address(id, &address);
            }
        }
    }

    /// Unwraps an envelope that is addressed to this instance, and returns the original sender and
    /// message. Relays any other envelope to its destination, if that is a member, and returns
    /// `None`.
    pub fn on_envelope(&mut self, envelope: Envelope) -> Option<(PeerAddr, Msg)> {
        if envelope.to != self.config.address {
            let to = PeerAddr::new(envelope.to.as_str());
            if self.instance_at(&to).is_some() {
                basalt_runtime::sometimes!("relay: envelope forwarded");
                let lane = envelope.lane;
                let msg = Msg { cluster: self.cluster_tag(), body: Body::Envelope(envelope) };
                self.effects.push(Effect::Send { to, lane, msg });
            }
            return None;
        }
        match Msg::decode(envelope.message) {
            Ok(Msg { body: Body::Envelope(_) | Body::Hello(_), .. }) => None,
            Ok(msg) => Some((PeerAddr::new(envelope.from.as_str()), msg)),
            Err(error) => {
                tracing::warn!(%error, from = envelope.from, "dropped a malformed relayed message");
                None
            }
        }
    }
}
