//! Sending messages to peers, and tracking their addresses and links.

use basalt_base::{GroupId, InstanceId};
use basalt_cluster::topology::InstanceState;
use basalt_consensus::raft;
use basalt_runtime::{Completion, Effect, Lane, Mono, PeerAddr};

use super::frames::{FRAME_BYTES_MAX, Frame, Urgency};
use super::relay_state::Interest;
use super::state::{RaftBatch, RpcState};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::foundations::message::{Body, Envelope, Msg, Request, Response, ResponseKind};
use crate::foundations::phase::Phase;

/// The size of log entries, in bytes, at which a Raft batch is full.
const RAFT_BATCH_BYTES: usize = 256 << 10;
/// The number of recent batches that a message can join. A ring leader has thousands per turn.
const RAFT_BATCHES_SEARCHED: usize = 16;

impl RpcState {
    /// Returns a completion that ends once a leader of `group` is known.
    pub fn wait_for_leader(&mut self, env: &Env, group: GroupId) -> Completion<()> {
        let (completion, resolver) = env.spawner.completion();
        self.waiting_for_leader.push((group, resolver));
        completion
    }

    /// Wakes the tasks that wait for a group whose leader is now known.
    #[inline]
    pub fn wake_leader_waiters(&mut self, replicas: &Replicas) {
        if !self.waiting_for_leader.is_empty() {
            self.waiting_for_leader.retain(|(group, waiter)| {
                replicas.leader_of(*group).is_none() && !waiter.is_abandoned()
            });
        }
    }

    /// Records that `leader` leads `group`. On a change, the requests to the deposed leader expire
    /// at `soon`, or at `later` if they are proposals.
    #[inline]
    pub fn observe_leader(&mut self, group: GroupId, leader: InstanceId, soon: Mono, later: Mono) {
        if self.leaders.insert(group, leader) != Some(leader) {
            self.requests.leader_changed(group, leader, soon, later);
        }
    }

    /// Expires overdue requests, and sends the retransmissions, boot ID requests and keepalives
    /// that are due.
    pub fn advance(&mut self, env: &mut Env, replicas: &Replicas) {
        let now = env.now.mono;
        self.requests.expire(now);
        for (to, request) in self.requests.due_resends(now) {
            self.send_to(env, replicas, to, Lane::Fast, Body::Request(request));
        }
        for (caller, id) in self.inflight.due_keepalives(now) {
            let keepalive = Response { id, kind: ResponseKind::StillRunning };
            self.send(env, replicas, caller, Lane::Fast, Body::Response(keepalive));
        }
    }

    /// Returns the time at which [`RpcState::advance`] must be called next.
    #[inline]
    pub fn next_wake(&self) -> Mono {
        self.requests.next_wake().min(self.inflight.next_wake()).min(self.frames.next_wake())
    }

    /// Sends `body` to the peer at `to`. A request or response on the fast lane leaves with the
    /// peer's [frame](super::frames).
    pub fn send(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        to: PeerAddr,
        lane: Lane,
        body: Body,
    ) {
        if lane == Lane::Fast && body.is_rpc() {
            return self.add_to_frame(env, replicas, to, body, Urgency::EndOfTurn);
        }
        if matches!(body, Body::CancelRequest { .. }) {
            // A cancellation that overtook its request would find nothing to stop.
            self.flush_frame(env, replicas, &to);
        }
        env.collector.record_bytes(&body);
        let msg = Msg::new(env.cluster_tag(), body);
        self.transmit(env, replicas, to, lane, msg);
    }

    /// Adds `body`, a request or a response, to the [frame](super::frames) for the peer at `to`.
    #[inline]
    pub fn add_to_frame(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        to: PeerAddr,
        body: Body,
        urgency: Urgency,
    ) {
        // An item that is not measured may be large, so it ends its frame.
        let bytes = env.collector.record_bytes(&body).unwrap_or(FRAME_BYTES_MAX);
        if self.frames.push(&to, body, bytes, urgency, env.now.mono) {
            self.flush_frame(env, replicas, &to);
        }
    }

    /// Sends the frames that are due. It must be called at the end of each turn.
    pub fn flush_frames(&mut self, env: &mut Env, replicas: &Replicas) {
        while let Some((to, frame)) = self.frames.take_due(env.now.mono) {
            self.send_frame(env, replicas, to, frame);
        }
    }

    fn flush_frame(&mut self, env: &mut Env, replicas: &Replicas, to: &PeerAddr) {
        if let Some(frame) = self.frames.take(to) {
            self.send_frame(env, replicas, to.clone(), frame);
        }
    }

    fn send_frame(&self, env: &mut Env, replicas: &Replicas, to: PeerAddr, frame: Frame) {
        let msg = Msg::with_items(env.cluster_tag(), frame.items);
        self.transmit(env, replicas, to, Lane::Fast, msg);
    }

    /// Hands `msg` to the host.
    fn transmit(&self, env: &mut Env, replicas: &Replicas, to: PeerAddr, lane: Lane, mut msg: Msg) {
        if msg.body().is_rpc() {
            msg.catalog = replicas.known_catalog_version();
            msg.sequence_stamp = replicas.known_sequence_stamp();
        }
        env.collector.record_message(&msg);
        let effect = self.route_message(env, to, lane, msg);
        env.effects.push(effect);
    }

    /// Returns the effect that sends `msg` to `to`, either directly or in an envelope through a
    /// relay.
    fn route_message(&self, env: &Env, to: PeerAddr, lane: Lane, msg: Msg) -> Effect<Msg> {
        let Some(via) = self.reachability.relay_for(&to) else {
            return Effect::Send { to, lane, msg };
        };
        let mut message = Vec::new();
        msg.encode(&mut message);
        let envelope = Envelope {
            from: env.config.address.clone(),
            to: to.0.to_string(),
            lane,
            message: message.into(),
        };
        let msg = Msg::new(msg.cluster, Body::Envelope(envelope));
        Effect::Send { to: via.clone(), lane, msg }
    }

    /// Sends a message to the instance `to`. Returns `false` if its address is unknown.
    pub fn send_to(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        to: InstanceId,
        lane: Lane,
        body: Body,
    ) -> bool {
        let Some(address) = self.address_of(replicas, to) else { return false };
        self.reachability.watch(to, Interest::Active, env.now.mono);
        self.send(env, replicas, address, lane, body);
        true
    }

    /// Returns the address of the instance `id`, or `None` if it is unknown.
    pub fn address_of(&self, replicas: &Replicas, id: InstanceId) -> Option<PeerAddr> {
        if let Some(address) = self.addresses.get(id) {
            return Some(address.clone());
        }
        let known = replicas.ring.as_ref()?.state.instances.get(&id)?;
        Some(PeerAddr::new(known.endpoints.peer.as_str()))
    }

    /// Returns whether the instance `id` is a known member of the cluster. If it was expelled, also
    /// notifies it at the address `at`.
    pub fn is_member(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        id: InstanceId,
        at: &PeerAddr,
    ) -> bool {
        let ring = replicas.ring.as_ref().map(|ring| &ring.state);
        let Some(instance) = ring.and_then(|ring| ring.instances.get(&id)) else { return false };
        let expelled = instance.current.state == InstanceState::Expelled;
        if expelled {
            self.send(env, replicas, at.clone(), Lane::Fast, Body::Expelled(id));
        }
        !expelled
    }

    /// Records that the instance `id` is at `address`, unless a newer instance is live there. In
    /// that case `id` lost its data and rejoined as the newer instance, so the information is
    /// stale.
    pub fn learn_address(&mut self, id: InstanceId, address: &PeerAddr) {
        self.claims.remove(address);
        match self.addresses.instance_at(address) {
            Some(other) if other == id || other > id && self.reachability.hears(other) => {}
            _ => self.addresses.insert(id, address.clone()),
        }
    }

    /// Returns the ID of the instance at `address`, if it is known.
    pub fn instance_at(&self, replicas: &Replicas, address: &PeerAddr) -> Option<InstanceId> {
        if let Some(id) = self.addresses.instance_at(address) {
            return Some(id);
        }
        let ring = &replicas.ring.as_ref()?.state;
        let mut members = ring.instances.values().filter(|i| i.is_member());
        members.find(|i| *i.endpoints.peer == *address.0).map(|i| i.id)
    }

    /// Queues a group's Raft messages until the end of the turn, so that the messages of all groups
    /// for one peer are sent together.
    pub fn send_raft(&mut self, group: GroupId, messages: Vec<raft::Message>) {
        if messages.is_empty() {
            return;
        }
        for message in messages {
            let (to, bytes) = (message.to().host(), message.entry_bytes());
            let mut recent = self.raft_batches.iter_mut().rev().take(RAFT_BATCHES_SEARCHED);
            match recent.find(|batch| batch.to == to) {
                Some(batch) if batch.entry_bytes < RAFT_BATCH_BYTES => {
                    batch.entry_bytes += bytes;
                    batch.messages.push((group, message));
                }
                _ => {
                    let messages = vec![(group, message)];
                    self.raft_batches.push(RaftBatch { to, entry_bytes: bytes, messages });
                }
            }
        }
    }

    /// Sends the queued Raft messages.
    pub fn flush_raft(&mut self, env: &mut Env, replicas: &Replicas) {
        let mut batches = std::mem::take(&mut self.raft_batches);
        if env.phase == Phase::Booting {
            // The instance may yet turn out to be a copy of a running one.
            batches.clear();
        }
        for batch in batches.drain(..) {
            self.send_to(env, replicas, batch.to, Lane::Fast, Body::Raft(batch.messages));
        }
        self.raft_batches = batches;
    }

    /// Returns whether `request` is to be executed, and if so completes it from its template. A
    /// duplicate gets the earlier response if that was kept, and is otherwise ignored. A request
    /// for an earlier process, or with an unknown template, gets a response that makes the sender
    /// repeat it.
    #[inline]
    pub fn admit_request(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        from: &PeerAddr,
        request: &mut Request,
    ) -> bool {
        let kind = if request.boot != Some(self.request_dedup.boot) {
            ResponseKind::WrongBootId(self.request_dedup.boot)
        } else if let Some(forwarded) = request.kind.forwarded_mut()
            && !self.received_templates.complete(from, forwarded)
        {
            // The sender repeats the request under the same ID, so it must not count as seen.
            ResponseKind::UnknownHandle
        } else if self.request_dedup.is_new(from, request.id) {
            return true;
        } else {
            let Some(kind) = self.request_dedup.kept_response(from, request.id) else {
                return false;
            };
            kind
        };
        let response = Body::Response(Response { id: request.id, kind });
        self.send(env, replicas, from.clone(), Lane::Fast, response);
        false
    }

    /// Completes, extends or repeats the request that a response from `from` belongs to.
    pub fn on_response(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        from: PeerAddr,
        Response { id, kind }: Response,
    ) {
        let Some(sender) = self.instance_at(replicas, &from) else { return };
        match kind {
            ResponseKind::StillRunning => {
                let deadline = env.now.mono + env.config.times.leader_wait_timeout;
                self.requests.extend_deadline(id, sender, deadline);
            }
            ResponseKind::WrongBootId(boot) => {
                if let Some(request) = self.requests.readdress(id, sender, boot) {
                    self.send(env, replicas, from, Lane::Fast, Body::Request(request));
                }
            }
            ResponseKind::UnknownHandle => {
                if let Some(request) = self.requests.with_templates(id, sender) {
                    basalt_runtime::sometimes!("requests: resent with a template");
                    self.send(env, replicas, from.clone(), Lane::Fast, Body::Request(request));
                    // The first cancellation has found nothing to stop.
                    if self.requests.is_interrupted(id) {
                        let cancel = Body::CancelRequest { request: id };
                        self.send(env, replicas, from, Lane::Fast, cancel);
                    }
                }
            }
            kind => self.requests.complete(id, sender, kind),
        }
    }

    /// Records that the direct link to `peer` works, so its transactions are not aborted.
    pub fn on_link_up(&mut self, peer: &PeerAddr) {
        self.broken_links.remove(peer);
        self.reconnect_deadlines.remove(peer);
    }

    /// Shortens the deadlines of the requests to `peer`, and reports it to Raft as unreachable.
    pub fn on_link_down(&mut self, env: &Env, replicas: &mut Replicas, peer: &PeerAddr) {
        if !peer.is_reply_only() {
            self.broken_links.insert(peer.clone());
        }
        if self.reachability.relay_for(peer).is_none() {
            self.inflight.link_down(peer);
        }
        let Some(id) = self.instance_at(replicas, peer) else { return };
        self.requests.forget_boot(id);
        if self.reachability.link_down(id) {
            self.update_relays(env, replicas);
        }
        if self.reachability.relay_for(peer).is_none() {
            let deadline = env.now.mono + env.config.times.group.heartbeat();
            self.requests.link_down(id, deadline);
            // The peer may have crashed, and its sessions would then never end their transactions.
            // If it restarts before the deadline, liveness probes find them instead.
            let deadline = env.now.mono + 2 * env.config.times.group.election_timeout();
            self.reconnect_deadlines.entry(peer.clone()).or_insert(deadline);
        }
        for group in [
            replicas.ring.as_mut().map(|r| &mut r.group),
            replicas.shard.as_mut().map(|s| &mut s.group),
        ]
        .into_iter()
        .flatten()
        {
            group.report_unreachable(id);
            group.report_unreachable(id.as_witness());
        }
    }
}
