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
use basalt_runtime::{Effect, Lane, PeerAddr};

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::relay_state::Interest;
use crate::context::transport::state::RpcState;
use crate::foundations::message::{Body, Envelope, Hello, Msg};
use crate::topology::membership::message::DIRECT_JOIN_TIMEOUT;

/// The number of unrelated instances that are asked for a route at a time, and for how many
/// periods.
const SEARCH_WIDTH: u64 = 4;
const SEARCH_PERIODS: u32 = 4;

impl RpcState {
    /// Returns whether no member of the replica set `group` responds to probes, either directly or
    /// through a relay. A request to an unreachable leader starts the probes of all members.
    pub fn is_replica_set_silent(&self, replicas: &Replicas, group: GroupId) -> bool {
        replicas.ring.as_ref().is_some_and(|ring| {
            ring.state.members(group).all(|member| self.reachability.is_silent(member.id))
        })
    }

    /// Returns the instances that may be needed at any time: those of this replica set, the ring
    /// leader and, for an election, the ring's voters.
    pub fn permanent_peers(&self, env: &Env, replicas: &Replicas) -> Vec<InstanceId> {
        let Some(ring) = &replicas.ring else { return Vec::new() };
        let (leader, membership) = (ring.group.leader(), ring.group.membership());
        let needs_voters = leader.is_none() || membership.is_voter(env.instance_id());
        let voters = membership.voters.iter().copied().filter(|_| needs_voters);
        let own_set = replica_set_hosts(replicas, replicas.own_group());
        own_set.chain(leader).chain(voters).chain(self.initial_peers(env, replicas)).collect()
    }

    /// Returns every instance with a known address while the admission is overdue. Any of them
    /// may be the ring leader, or the relay through which the ring's log must arrive.
    fn initial_peers(&self, env: &Env, replicas: &Replicas) -> Vec<InstanceId> {
        if !is_admission_overdue(env, replicas) {
            return Vec::new();
        }
        let addresses = &self.addresses;
        addresses.all().filter_map(|address| addresses.instance_at(address)).collect()
    }

    pub fn send_hellos(&mut self, env: &mut Env, replicas: &Replicas) {
        let (own_id, now) = (env.instance_id(), env.now.mono);
        let mut asked: BTreeMap<InstanceId, Vec<InstanceId>> = BTreeMap::new();
        for suspect in self.reachability.suspects() {
            for relay in self.relay_candidates(env, replicas, suspect) {
                self.reachability.watch(relay, Interest::Indirect, now);
                asked.entry(relay).or_default().push(suspect);
            }
        }
        for hello in self.reachability.hellos(own_id, |id| self.address_of(replicas, id)) {
            let Some(to) = self.address_of(replicas, hello.to) else { continue };
            let suspects = asked.remove(&hello.to).unwrap_or_default();
            let known = replicas.ring.as_ref().and_then(|ring| ring.state.instances.get(&hello.to));
            let is_replica = known.is_some_and(|known| known.replicaset == replicas.own_group());
            let memory = self.reachability.own_memory.filter(|_| is_replica);
            let hello = Hello { suspects, boot: Some(self.own_boot()), memory, ..hello };
            let msg = Msg::new(env.cluster_tag(), Body::Hello(hello));
            env.effects.push(Effect::Send { to, lane: Lane::Fast, msg });
        }
    }

    /// Returns the instances to ask for a route to `suspect`. The configured peers are among them
    /// while the ring has no leader, because all other addresses may have changed.
    fn relay_candidates(
        &self,
        env: &Env,
        replicas: &Replicas,
        suspect: InstanceId,
    ) -> BTreeSet<InstanceId> {
        let Some(ring) = &replicas.ring else { return BTreeSet::new() };
        let theirs = ring.state.instances.get(&suspect).map(|suspect| suspect.replicaset);
        let sets = theirs.into_iter().chain([replicas.own_group()]);
        let mut all: BTreeSet<_> = sets.flat_map(|set| replica_set_hosts(replicas, set)).collect();
        all.extend(&ring.group.membership().voters);
        all.extend(self.initial_peers(env, replicas));
        let configured = env.config.peers.iter().filter(|_| ring.group.leader().is_none());
        let known = |peer: &String| self.addresses.instance_at(&PeerAddr::new(peer.as_str()));
        all.extend(configured.filter_map(known));
        match self.reachability.route_to(suspect) {
            Some(relay) => all.extend([relay]),
            None => all.extend(search_window(env, &ring.state)),
        }
        all.retain(|id| *id != suspect && *id != env.instance_id());
        all
    }

    /// Directs outgoing messages according to the current routes.
    pub fn update_relays(&mut self, env: &Env, replicas: &Replicas) {
        let by_address =
            |(id, relay)| Some((self.address_of(replicas, id)?, self.address_of(replicas, relay)?));
        let relays: BTreeMap<_, _> = self.reachability.routes().filter_map(by_address).collect();
        // Either side may have lost a message before it switched to or from the relay.
        for address in relays.keys().chain(self.reachability.relays.keys()) {
            if let Some(id) = self.instance_at(replicas, address) {
                self.requests.link_down(id, env.now.mono + KEEPALIVE_TIMEOUT);
            }
        }
        if relays != self.reachability.relays {
            if relays.is_empty() {
                tracing::info!("no instances need a relay anymore");
            } else {
                tracing::info!(?relays, "relaying messages to instances without a direct link");
            }
            self.reachability.relays = relays;
        }
    }

    pub fn on_hello(&mut self, env: &mut Env, replicas: &Replicas, from: PeerAddr, hello: Hello) {
        let may_be_member =
            self.is_member(env, replicas, hello.from, &from) || is_admission_overdue(env, replicas);
        if !may_be_member || hello.to != env.instance_id() {
            // A new instance does not know the members yet, and the sender may be the ring leader.
            if hello.to == env.instance_id()
                && replicas.ring.as_ref().is_some_and(|ring| ring.state.instances.is_empty())
            {
                self.accept_sender(env, replicas, hello.from, &from);
            }
            return;
        }
        let is_deaf_copy = !hello.hears_recipient
            && self.reachability.works_with_other_process(hello.from, hello.boot);
        if !self.accept_sender(env, replicas, hello.from, &from) {
            return;
        }
        if is_deaf_copy {
            return self.claims.record_copy(hello.from, &from);
        }
        if let Some((_, holder)) = hello.reached.iter().find(|(id, _)| *id == hello.to) {
            if *holder != env.config.address {
                self.claims.record_notice(PeerAddr::new(holder.as_str()));
            }
            return;
        }
        let now = env.now.mono;
        for (id, address) in &hello.reached {
            let known = replicas.ring.as_ref().and_then(|ring| ring.state.instances.get(id));
            if known.is_some_and(|instance| instance.is_member()) {
                self.accept_gossip(replicas, *id, &PeerAddr::new(address.as_str()));
            }
        }
        hello.suspects.iter().for_each(|id| self.reachability.watch(*id, Interest::Indirect, now));
        self.reachability.record_hello(now, hello);
    }

    /// Unwraps an envelope that is addressed to this instance, and returns the original sender and
    /// message. Relays any other envelope to its destination, if that is a member, and returns
    /// `None`.
    pub fn on_envelope(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        envelope: Envelope,
    ) -> Option<(PeerAddr, Msg)> {
        if envelope.to != env.config.address {
            let to = PeerAddr::new(envelope.to.as_str());
            if self.instance_at(replicas, &to).is_some() {
                basalt_runtime::sometimes!("relay: envelope forwarded");
                let lane = envelope.lane;
                let msg = Msg::new(env.cluster_tag(), Body::Envelope(envelope));
                env.effects.push(Effect::Send { to, lane, msg });
            }
            return None;
        }
        match Msg::decode(envelope.message) {
            Ok(msg) if matches!(msg.body(), Body::Envelope(_) | Body::Hello(_)) => None,
            Ok(msg) => {
                let from = PeerAddr::new(envelope.from.as_str());
                if let Some(id) = self.instance_at(replicas, &from) {
                    // Responses probably need a relay too.
                    self.reachability.watch(id, Interest::Active, env.now.mono);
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

/// Returns whether the local ring replica still lacks this instance's admission
/// `DIRECT_JOIN_TIMEOUT` after startup.
fn is_admission_overdue(env: &Env, replicas: &Replicas) -> bool {
    let own_id = env.instance_id();
    replicas.ring.as_ref().is_some_and(|ring| !ring.state.instances.contains_key(&own_id))
        && env.collector.uptime_seconds(env.now.mono) >= DIRECT_JOIN_TIMEOUT.as_secs()
}

/// Returns the members of the replica set `group`, and its arbiter.
fn replica_set_hosts(replicas: &Replicas, group: GroupId) -> impl Iterator<Item = InstanceId> {
    let ring = replicas.ring.iter().map(|ring| &ring.state);
    ring.flat_map(move |ring| ring.members(group).chain(ring.arbiter_of(group))).map(|i| i.id)
}

/// Returns the instances whose turn it is to be asked for routes. Every member gets its turn,
/// because any one of them may be the only bridge across a partition.
fn search_window(env: &Env, ring: &RingState) -> Vec<InstanceId> {
    let turn_ns = (env.config.times.report * SEARCH_PERIODS).as_nanos() as u64;
    let position = env.instance_id().0 + env.now.mono.0 / turn_ns * SEARCH_WIDTH;
    let first = InstanceId(position % ring.next_instance_id().0);
    let in_turn = ring.instances.range(first..).chain(ring.instances.range(..first));
    let members = in_turn.filter(|(_, instance)| instance.is_member());
    members.map(|(id, _)| *id).take(SEARCH_WIDTH as usize).collect()
}
