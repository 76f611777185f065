//! The state of the RPC layer: requests in both directions, and routes to peers and leaders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{CatalogVersion, GroupId, InstanceId};
use basalt_consensus::raft;
use basalt_runtime::{Mono, PeerAddr, Resolver};

use super::address_book::AddressBook;
use super::claim_state::AddressClaims;
use super::frames::Frames;
use super::held_responses::HeldResponses;
use super::inflight_requests::InflightRequests;
use super::outcome_queues::OutcomeQueues;
use super::pending_requests::{PendingRequests, RequestDedup};
use super::relay_state::Reachability;
use super::statement_handles::{ReceivedTemplates, SentTemplates};
use super::streams::Streams;
use crate::foundations::message::{BootId, Request};

/// How long a replica set that has confirmed its schema version is presumed to be available.
const CONFIRMATION_LIFETIME: Duration = Duration::from_millis(50);
/// The number of arrivals for which the queue keeps room between turns.
const QUEUE_CAPACITY_KEPT: usize = 256;

/// An instance's outstanding requests and its knowledge of peers.
pub struct RpcState {
    pub requests: PendingRequests,
    pub request_dedup: RequestDedup,
    /// The requests that have arrived in this turn and have not started, with their senders.
    pub(super) arrived: VecDeque<(PeerAddr, Request)>,
    pub inflight: InflightRequests,
    pub held_responses: HeldResponses,
    pub streams: Rc<Streams>,
    pub sent_templates: SentTemplates,
    pub received_templates: ReceivedTemplates,
    /// The peer addresses learned from incoming messages and gossip. They take precedence over
    /// those in the ring.
    pub addresses: AddressBook,
    pub claims: AddressClaims,
    /// The last observed leader of each group, for detecting leader changes.
    pub(super) leaders: BTreeMap<GroupId, InstanceId>,
    /// The presumed leaders of other replica sets, used while the ring has no leader to track them.
    pub(super) leader_hints: BTreeMap<GroupId, InstanceId>,
    /// The schema version that each replica set's leader last confirmed, and the time of that.
    pub(super) confirmed_schemas: BTreeMap<GroupId, (CatalogVersion, Mono)>,
    pub(super) frames: Frames,
    /// The Raft messages produced in this turn, batched by recipient.
    pub(super) raft_batches: Vec<RaftBatch>,
    /// The tasks waiting for a group to have a known leader.
    pub(super) waiting_for_leader: Vec<(GroupId, Resolver<()>)>,
    /// The peers whose direct link is known to be down.
    pub(super) broken_links: BTreeSet<PeerAddr>,
    /// The time at which each disconnected peer's transactions are aborted unless it reconnects.
    pub(super) reconnect_deadlines: BTreeMap<PeerAddr, Mono>,
    pub reachability: Reachability,
    pub outcomes: OutcomeQueues,
}

/// A batch of Raft messages for one peer.
pub(super) struct RaftBatch {
    pub(super) to: InstanceId,
    pub(super) entry_bytes: usize,
    pub(super) messages: Vec<(GroupId, raft::Message)>,
}

impl RpcState {
    /// Creates the state of the process that `boot` identifies.
    pub fn new(boot: BootId) -> RpcState {
        RpcState {
            requests: PendingRequests::new(boot.0),
            request_dedup: RequestDedup::new(boot),
            arrived: VecDeque::new(),
            inflight: InflightRequests::default(),
            held_responses: HeldResponses::default(),
            streams: Rc::new(Streams::new(boot.0)),
            sent_templates: SentTemplates::new(boot.0),
            received_templates: ReceivedTemplates::default(),
            addresses: AddressBook::default(),
            claims: AddressClaims::default(),
            leaders: BTreeMap::new(),
            leader_hints: BTreeMap::new(),
            confirmed_schemas: BTreeMap::new(),
            raft_batches: Vec::new(),
            frames: Frames::default(),
            waiting_for_leader: Vec::new(),
            broken_links: BTreeSet::new(),
            reconnect_deadlines: BTreeMap::new(),
            reachability: Reachability::default(),
            outcomes: OutcomeQueues::default(),
        }
    }

    /// Queues a `request` of the peer `from`, which starts later in this turn.
    #[inline]
    pub fn queue_arrival(&mut self, from: PeerAddr, request: Request) {
        self.arrived.push_back((from, request));
    }

    /// Takes the oldest request that has not started, with its sender.
    #[inline]
    pub fn next_arrival(&mut self) -> Option<(PeerAddr, Request)> {
        if self.arrived.is_empty() {
            self.arrived.shrink_to(QUEUE_CAPACITY_KEPT);
        }
        self.arrived.pop_front()
    }

    /// Returns whether the direct link to `peer` is known to be down.
    #[inline]
    pub fn is_link_broken(&self, peer: &PeerAddr) -> bool {
        self.broken_links.contains(peer)
    }

    /// Returns each disconnected peer that has missed its deadline to reconnect by `now`, once.
    pub fn take_lost_peers(&mut self, now: Mono) -> Vec<PeerAddr> {
        let overdue = self.reconnect_deadlines.iter().filter(|(_, deadline)| **deadline <= now);
        let lost = overdue.map(|(peer, _)| peer.clone()).collect();
        self.reconnect_deadlines.retain(|_, deadline| *deadline > now);
        lost
    }

    /// Records that the leader of `group` has confirmed the schema `version` at `now`.
    pub fn record_confirmation(&mut self, group: GroupId, version: CatalogVersion, now: Mono) {
        self.confirmed_schemas.insert(group, (version, now));
    }

    /// Returns whether the leader of `group` has confirmed just before `now` that it has reached
    /// the schema `version`, as it has between the statements of a migration.
    pub fn has_confirmed(&self, group: GroupId, version: CatalogVersion, now: Mono) -> bool {
        self.confirmed_schemas.get(&group).is_some_and(|(confirmed, at)| {
            *confirmed >= version && now.since(*at) < CONFIRMATION_LIFETIME
        })
    }
}
