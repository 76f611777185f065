//! Link probing, and message relaying around partial network partitions.
//!
//! A link can fail in one direction only, or between two instances that a third can still reach.
//! Raft may or may not elect a leader around such a failure, but clients of the affected instance
//! would wait for as long as it lasts. Each instance therefore probes the links that it uses, and
//! asks others for help with those that do not work:
//!
//! ```text
//!     n1 ◄────► n2      n3 tells n2 "I suspect n1", and n2 answers "I reach n1", so n3 wraps its
//!      ▲  ╲      ▲      messages for n1 in an envelope, and n2 relays them
//!      │   ✗     │
//!      ▼    ╲    ▼
//!            n3 ─┘
//! ```
//! An idle instance probes only its replica set and the ring leader, and a voter also the other
//! voters, so its traffic does not depend on the size of the cluster. Relays are sought among the
//! suspect's replica set, the instance's own and the ring's voters, and then among all other
//! instances, a few at a time.
//!
//! An envelope is relayed at most once. The answers also carry addresses, for peer discovery. A
//! lost probe costs only an unnecessary relay or a retry, because Raft and RPCs do not depend on
//! the route or order of messages.
//!
//! Without such a layer, partial connectivity can stall leader-based replication. See Ng, Haridi
//! and Carbone, "Omni-Paxos: Breaking the Barriers of Partial Connectivity" (2023). The indirect
//! probes follow Das, Gupta and Motivala, "SWIM" (2002).

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{GroupId, InstanceId};
use basalt_cluster::RingState;
use basalt_cluster::topology::InstanceState;
use basalt_runtime::{Effect, Lane, PeerAddr};

use super::inflight_requests::KEEPALIVE_TIMEOUT;
use super::message::{Body, Envelope, Hello, Msg};
use super::relay_state::Interest;
use crate::membership::admit::DIRECT_JOIN_TIMEOUT;
use crate::state::State;

/// The number of unrelated instances that are asked for a route at a time, and for how many
/// periods.
const SEARCH_WIDTH: u64 = 4;
const SEARCH_PERIODS: u32 = 4;

impl State {
    /// Probes the watched links when that is due, and recomputes the relay routes.
    pub fn advance_reachability(&mut self) {
        let (own_id, now) = (self.instance_id(), self.now.mono);
        if now < self.rpc.reachability.next_wake() || own_id == InstanceId(0) {
            return;
        }
        for id in self.permanent_peers() {
            self.rpc.reachability.watch(id, Interest::Active, now);
        }
        // Otherwise a lost request could outlast the route that its retry needs.
        for id in self.rpc.requests.recipients() {
            self.rpc.reachability.watch(id, Interest::Active, now);
        }
        let instances = self.ring.as_ref().map(|ring| &ring.state.instances);
        let is_expelled = |id: InstanceId| {
            let known = instances.and_then(|instances| instances.get(&id));
            known.is_some_and(|known| known.current.state == InstanceState::Expelled)
        };
        let exists = |id| id != own_id && !is_expelled(id);
        self.rpc.reachability.advance(now, self.config.times.report, exists);
        self.rpc.requests.abandon_followers(|id| self.rpc.reachability.is_silent(id), now);
        self.warn_if_leaderless();
        self.greet_new_instances();
        self.send_hellos();
        self.update_relays();
    }

    /// Returns the instances that may be needed at any time: those of this replica set, the ring
    /// leader and, for an election, the ring's voters.
    fn permanent_peers(&self) -> Vec<InstanceId> {
        let Some(ring) = &self.ring else { return Vec::new() };
        let (leader, membership) = (ring.group.leader(), ring.group.membership());
        let needs_voters = leader.is_none() || membership.is_voter(self.instance_id());
        let voters = membership.voters.iter().copied().filter(|_| needs_voters);
        let own_set = self.replica_set_hosts(self.own_group());
        own_set.chain(leader).chain(voters).chain(self.initial_peers()).collect()
    }

    /// Returns whether the local ring replica still lacks this instance's admission
    /// `DIRECT_JOIN_TIMEOUT` after startup.
    fn is_admission_overdue(&self) -> bool {
        let own_id = self.instance_id();
        self.ring.as_ref().is_some_and(|ring| !ring.state.instances.contains_key(&own_id))
            && self.monitor.collector.uptime_seconds(self.now.mono) >= DIRECT_JOIN_TIMEOUT.as_secs()
    }

    /// Returns every instance with a known address while the admission is overdue. Any of them
    /// may be the ring leader, or the relay through which the ring's log must arrive.
    fn initial_peers(&self) -> Vec<InstanceId> {
        if !self.is_admission_overdue() {
            return Vec::new();
        }
        let addresses = &self.rpc.addresses;
        addresses.all().filter_map(|address| addresses.instance_at(address)).collect()
    }

    /// Returns the members of the replica set `group`, and its arbiter.
    fn replica_set_hosts(&self, group: GroupId) -> impl Iterator<Item = InstanceId> {
        let ring = self.ring.iter().map(|ring| &ring.state);
        ring.flat_map(move |ring| ring.members(group).chain(ring.arbiter_of(group))).map(|i| i.id)
    }

    fn send_hellos(&mut self) {
        let (own_id, now) = (self.instance_id(), self.now.mono);
        let mut asked: BTreeMap<InstanceId, Vec<InstanceId>> = BTreeMap::new();
        for suspect in self.rpc.reachability.suspects() {
            for relay in self.relay_candidates(suspect) {
                self.rpc.reachability.watch(relay, Interest::Indirect, now);
                asked.entry(relay).or_default().push(suspect);
            }
        }
        for hello in self.rpc.reachability.hellos(own_id, |id| self.address_of(id)) {
            let Some(to) = self.address_of(hello.to) else { continue };
            let hello = Hello { suspects: asked.remove(&hello.to).unwrap_or_default(), ..hello };
            let msg = Msg::new(self.cluster_tag(), Body::Hello(hello));
            self.effects.push(Effect::Send { to, lane: Lane::Fast, msg });
        }
    }

    /// Returns the instances to ask for a route to `suspect`. The configured peers are among them
    /// while the ring has no leader, because all other addresses may have changed.
    fn relay_candidates(&self, suspect: InstanceId) -> BTreeSet<InstanceId> {
        let Some(ring) = &self.ring else { return BTreeSet::new() };
        let theirs = ring.state.instances.get(&suspect).map(|suspect| suspect.replicaset);
        let sets = theirs.into_iter().chain([self.own_group()]);
        let mut all: BTreeSet<_> = sets.flat_map(|set| self.replica_set_hosts(set)).collect();
        all.extend(&ring.group.membership().voters);
        all.extend(self.initial_peers());
        let configured = self.config.peers.iter().filter(|_| ring.group.leader().is_none());
        let known = |peer: &String| self.rpc.addresses.instance_at(&PeerAddr::new(peer.as_str()));
        all.extend(configured.filter_map(known));
        match self.rpc.reachability.route_to(suspect) {
            Some(relay) => all.extend([relay]),
            None => all.extend(self.search_window(&ring.state)),
        }
        all.retain(|id| *id != suspect && *id != self.instance_id());
        all
    }

    /// Returns the instances whose turn it is to be asked for routes. Every member gets its turn,
    /// because any one of them may be the only bridge across a partition.
    fn search_window(&self, ring: &RingState) -> Vec<InstanceId> {
        let turn_ns = (self.config.times.report * SEARCH_PERIODS).as_nanos() as u64;
        let position = self.instance_id().0 + self.now.mono.0 / turn_ns * SEARCH_WIDTH;
        let first = InstanceId(position % ring.next_instance_id().0);
        let in_turn = ring.instances.range(first..).chain(ring.instances.range(..first));
        let members = in_turn.filter(|(_, instance)| instance.is_member());
        members.map(|(id, _)| *id).take(SEARCH_WIDTH as usize).collect()
    }

    /// Directs outgoing messages according to the current routes.
    pub fn update_relays(&mut self) {
        let by_address = |(id, relay)| Some((self.address_of(id)?, self.address_of(relay)?));
        let relays: BTreeMap<_, _> =
            self.rpc.reachability.routes().filter_map(by_address).collect();
        // Either side may have lost a message before it switched to or from the relay.
        for address in relays.keys().chain(self.rpc.reachability.relays.keys()) {
            if let Some(id) = self.instance_at(address) {
                self.rpc.requests.link_down(id, self.now.mono + KEEPALIVE_TIMEOUT);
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

    pub fn on_hello(&mut self, from: PeerAddr, hello: Hello) {
        let may_be_member = self.is_member(hello.from, &from) || self.is_admission_overdue();
        if !may_be_member || hello.to != self.instance_id() {
            // A new instance does not know the members yet, and the sender may be the ring leader.
            if hello.to == self.instance_id()
                && self.ring.as_ref().is_some_and(|ring| ring.state.instances.is_empty())
            {
                self.learn_address(hello.from, &from);
            }
            return;
        }
        self.learn_address(hello.from, &from);
        let now = self.now.mono;
        for (id, address) in &hello.reached {
            let known = self.ring.as_ref().and_then(|ring| ring.state.instances.get(id));
            if known.is_some_and(|instance| instance.is_member()) {
                self.learn_address(*id, &PeerAddr::new(address.as_str()));
            }
        }
        hello
            .suspects
            .iter()
            .for_each(|id| self.rpc.reachability.watch(*id, Interest::Indirect, now));
        self.rpc.reachability.record_hello(now, hello);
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
                let msg = Msg::new(self.cluster_tag(), Body::Envelope(envelope));
                self.effects.push(Effect::Send { to, lane, msg });
            }
            return None;
        }
        match Msg::decode(envelope.message) {
            Ok(Msg { body: Body::Envelope(_) | Body::Hello(_), .. }) => None,
            Ok(msg) => {
                let from = PeerAddr::new(envelope.from.as_str());
                if let Some(id) = self.instance_at(&from) {
                    // Responses probably need a relay too.
                    self.rpc.reachability.watch(id, Interest::Active, self.now.mono);
                }
                Some((from, msg))
            }
            Err(error) => {
                tracing::warn!(%error, from = envelope.from, "dropped a malformed relayed message");
                None
            }
        }
    }
}
