//! Everything an instance is made of, and what the tasks inside it borrow.
//!
//! Tasks hold a [`Shared`] and borrow it between two waits, never across one.

pub use crate::membership::catalog_lag::CatalogLag;
pub use crate::membership::phase::Phase;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;

use basalt_base::{CatalogVersion, GroupId, InstanceId, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_cluster::topology::Presence;
use basalt_consensus::group::Group;
use basalt_consensus::raft;
use basalt_runtime::{
    Completion, Effect, Effects, Lane, Mono, Now, PeerAddr, Resolver, Rng, Spawner, StopReason,
    WorkMeter,
};
use basalt_shard::ShardMember;
use basalt_shard::sequences::Sequences;
use basalt_shard::transactions::Transactions;
use basalt_storage::disk::DiskHandle;
use basalt_storage::{Store, TemporarySpace};

use crate::advisory::held_locks::AdvisoryClaims;
use crate::advisory::lock_table::AdvisoryTable;
use crate::clients::state::Clients;
use crate::config::Config;
use crate::deadlines::Dues;
use crate::governor::state::Governing;
use crate::membership::discovery_state::Discovery;
use crate::membership::identity::Identity;
use crate::membership::peer_file::Remembered;
use crate::monitor::metrics::Counting;
use crate::monitor::wait_events::{Waiting, Waits};
use crate::query::resources::{Measured, Workbench};
use crate::query::scheduler::Slices;
use crate::rebalance::bucket_map::Routes;
use crate::replication::persist::Durability;
use crate::replication::ring_replica::RingMember;
use crate::replication::snapshot::state::Snapshots;
use crate::rpc::inflight::Serving;
use crate::rpc::message::{Body, BootId, Envelope, JoinReply, Msg, RequestKind, ResponseKind};
use crate::rpc::pending::{Arrived, Requests};
use crate::rpc::relay_state::Reach;
use crate::timers::Timers;
use crate::txn::leader_state::{Deadlocks, Frozen, LockedTables, Moving, TwoPhase};

/// What a task holds.
pub type Shared = Rc<RefCell<State>>;

/// Carries out a request here that this instance has for itself. What asks is below what answers.
pub type Handler =
    for<'a> fn(&'a Shared, RequestKind) -> Pin<Box<dyn Future<Output = ResponseKind> + 'a>>;

/// One instance.
pub struct State {
    pub config: Config,
    pub handler: Handler,
    pub rng: Rng,
    /// The time of this turn.
    pub now: Now,
    pub effects: Effects<Msg>,
    /// Raft messages of this turn.
    raft_batches: Vec<RaftBatch>,
    /// The wake-up that was asked for and has not come.
    pub asked_wake: Mono,
    pub dues: Dues,
    pub spawner: Spawner,
    pub disk: DiskHandle,
    /// For what statements have no room for in memory.
    pub temporary: TemporarySpace,
    /// Counts what this turn does.
    pub work: WorkMeter,
    pub phase: Phase,
    /// The ring's state here was once as new as the leader's: a catalog older than that must not
    /// answer anybody.
    pub caught_up: bool,
    /// This instance once had all rows of its replica set, and could take the place of another since.
    pub has_rows: bool,
    /// The cluster has told this instance that it is no member any more.
    pub is_expelled: bool,
    /// Whether the rows led here have a newer schema than the catalog here.
    pub catalog_lag: CatalogLag,
    pub identity: Option<Identity>,
    pub durability: Durability,
    pub workbench: Workbench,
    pub measured: Measured,
    /// What `/metrics` counts.
    pub counting: Counting,
    pub ring: Option<RingMember>,
    pub shard: Option<ShardMember>,
    /// Where instances are reached; the ring's word, and who spoke to us.
    pub addresses: BTreeMap<InstanceId, PeerAddr>,
    /// The replica sets that hold the rows, as of the end of the last turn.
    pub routes: Rc<Routes>,
    /// Who led each group when this instance last looked.
    pub leaders: BTreeMap<GroupId, InstanceId>,
    /// Who leads which replica set of others, while the ring cannot tell.
    pub redirects: BTreeMap<GroupId, InstanceId>,
    /// Who waits until somebody leads a group.
    pub waiting_for_leader: Vec<(GroupId, Resolver<()>)>,
    /// Where messages are known not to arrive now.
    pub broken_links: BTreeSet<PeerAddr>,
    pub reach: Reach,
    pub discovery: Discovery,
    pub requests: Requests,
    pub serving: Serving,
    pub slices: Slices,
    pub sequences: RefCell<Sequences>,
    pub transactions: Transactions,
    pub large: LockedTables,
    pub two_phase: TwoPhase,
    pub deadlocks: Deadlocks,
    pub frozen: Frozen,
    pub moving: Moving,
    /// What a transaction has written that has written nothing.
    pub no_writes: Store,
    /// The schema change whose rows are being changed here.
    pub changing_rows: Option<CatalogVersion>,
    pub waits: Waits,
    /// Advisory locks of the sessions of this instance.
    pub advisory: AdvisoryClaims,
    /// Advisory locks of all instances, while this one leads the ring.
    pub advisory_table: AdvisoryTable,
    pub arrived: Arrived,
    pub timers: Timers,
    pub clients: Clients,
    pub snapshots: Snapshots,
    pub members: Remembered,
    pub governing: Governing,
    /// Answers to our `Join` messages, by arrival.
    pub join_replies: Vec<JoinReply>,
}

/// Raft messages of one turn for one peer.
struct RaftBatch {
    to: InstanceId,
    entry_bytes: usize,
    messages: Vec<(GroupId, raft::Message)>,
}

/// A batch with so many bytes of entries is full.
const RAFT_BATCH_BYTES: usize = 256 << 10;

impl State {
    pub fn new(config: Config, rng: Rng, spawner: Spawner, handler: Handler) -> State {
        let memory = config.limits.statements_memory;
        let drawn = match rng.fork("statements") {
            _ if basalt_runtime::canary!(SameRandomNumbers) => Rng::from_u64(0),
            drawn => drawn,
        };
        let workbench = Workbench::new(drawn, memory);
        let disk = DiskHandle::new(spawner.clone());
        let temporary = TemporarySpace::new(&disk, config.limits.temporary);
        let work = WorkMeter::default();
        let boot = BootId(rng.fork("requests").next_u64());
        let requests = Requests::new(boot.0);
        let transactions = Transactions::new(rng.fork("transactions").next_u64(), &work);
        State {
            workbench,
            measured: Measured::default(),
            counting: Counting::default(),
            config,
            handler,
            rng,
            now: Now::default(),
            effects: Vec::new(),
            raft_batches: Vec::new(),
            asked_wake: Mono::NEVER,
            dues: Dues::default(),
            disk,
            temporary,
            work,
            spawner,
            phase: Phase::Booting,
            caught_up: false,
            has_rows: false,
            is_expelled: false,
            catalog_lag: CatalogLag::default(),
            identity: None,
            durability: Durability::default(),
            ring: None,
            shard: None,
            addresses: BTreeMap::new(),
            routes: Rc::default(),
            leaders: BTreeMap::new(),
            redirects: BTreeMap::new(),
            waiting_for_leader: Vec::new(),
            broken_links: BTreeSet::new(),
            reach: Reach::default(),
            discovery: Discovery::default(),
            requests,
            serving: Serving::default(),
            slices: Slices::default(),
            sequences: RefCell::default(),
            transactions,
            large: LockedTables::default(),
            two_phase: TwoPhase::default(),
            deadlocks: Deadlocks::default(),
            frozen: Frozen::default(),
            moving: Moving::default(),
            no_writes: Store::new(),
            changing_rows: None,
            waits: Waits::default(),
            advisory: AdvisoryClaims::default(),
            advisory_table: AdvisoryTable::default(),
            arrived: Arrived::new(boot),
            timers: Timers::default(),
            clients: Clients::default(),
            snapshots: Snapshots::default(),
            members: Remembered::default(),
            governing: Governing::default(),
            join_replies: Vec::new(),
        }
    }

    /// This instance's id; 0 before it has one.
    pub fn me(&self) -> InstanceId {
        self.identity.as_ref().map_or(InstanceId(0), |i| i.id)
    }

    /// The tag of this instance's cluster in messages; 0 before it has one.
    pub fn cluster_tag(&self) -> u64 {
        self.identity.as_ref().map_or(0, |i| Msg::cluster_tag(i.cluster))
    }

    /// The member of `group` on this instance.
    pub fn group(&self, group: GroupId) -> Option<&Group> {
        if group == GroupId::RING {
            return self.ring.as_ref().map(|r| &r.group);
        }
        self.shard.as_ref().map(|s| &s.group).filter(|g| g.id() == group)
    }

    pub fn group_mut(&mut self, group: GroupId) -> Option<&mut Group> {
        if group == GroupId::RING {
            return self.ring.as_mut().map(|r| &mut r.group);
        }
        self.shard.as_mut().map(|s| &mut s.group).filter(|g| g.id() == group)
    }

    /// Who leads `group`, as far as this instance knows.
    pub fn leader_of(&self, group: GroupId) -> Option<InstanceId> {
        if let Some(member) = self.group(group) {
            return member.leader();
        }
        self.ring.as_ref()?.state.replicasets.get(&group)?.current_master
    }

    pub fn catalog_version(&self) -> CatalogVersion {
        self.ring.as_ref().map_or(CatalogVersion(0), |ring| ring.state.catalog.version)
    }

    /// Ends this instance: nothing is acknowledged from here on.
    pub fn stop(&mut self, reason: StopReason) {
        if self.phase != Phase::Stopped {
            tracing::info!(?reason, "stopping");
            self.phase = Phase::Stopped;
            self.effects.push(Effect::Stop(reason));
        }
    }

    /// Ends when this instance knows a leader of `group`.
    pub fn wait_for_leader(&mut self, group: GroupId) -> Completion<()> {
        let (completion, resolver) = self.spawner.completion();
        self.waiting_for_leader.push((group, resolver));
        completion
    }

    // --- peers --------------------------------------------------------------------------------

    pub fn send(&mut self, to: PeerAddr, lane: Lane, body: Body) {
        let msg = Msg { cluster: self.cluster_tag(), body };
        let leaving = self.on_its_way(to, lane, msg);
        self.effects.push(leaving);
    }

    /// `msg` for `to` as it leaves: straight, or in an envelope by way of another.
    fn on_its_way(&self, to: PeerAddr, lane: Lane, msg: Msg) -> Effect<Msg> {
        let Some(via) = self.reach.detour(&to) else { return Effect::Send { to, lane, msg } };
        let mut message = Vec::new();
        msg.encode(&mut message);
        let envelope = Envelope {
            from: self.config.address.clone(),
            to: to.0.to_string(),
            lane,
            message: message.into(),
        };
        let msg = Msg { cluster: msg.cluster, body: Body::Envelope(envelope) };
        Effect::Send { to: via.clone(), lane, msg }
    }

    /// Sends to an instance by id; `false` if nobody knows where it is.
    pub fn send_to(&mut self, to: InstanceId, lane: Lane, body: Body) -> bool {
        let Some(address) = self.address_of(to) else { return false };
        self.send(address, lane, body);
        true
    }

    pub fn address_of(&self, id: InstanceId) -> Option<PeerAddr> {
        if let Some(address) = self.addresses.get(&id) {
            return Some(address.clone());
        }
        let known = self.ring.as_ref()?.state.instances.get(&id)?;
        Some(PeerAddr::new(known.endpoints.peer.as_str()))
    }

    /// Whether an instance belongs to the cluster, as far as this one knows. One that was expelled and
    /// still speaks is told.
    pub fn is_member(&mut self, id: InstanceId, at: &PeerAddr) -> bool {
        let ring = self.ring.as_ref().map(|ring| &ring.state);
        let Some(instance) = ring.and_then(|ring| ring.instances.get(&id)) else { return false };
        let expelled = instance.current.presence == Presence::Expelled;
        if expelled {
            self.send(at.clone(), Lane::Fast, Body::Expelled(id));
        }
        !expelled
    }

    /// Instance `id` is reached at `address`, unless a newer one is heard there: then its data was lost, the
    /// instance came back as that one, and this is an old word.
    pub fn learned(&mut self, id: InstanceId, address: &PeerAddr) {
        if self.addresses.get(&id) == Some(address) {
            return;
        }
        let is_newer = |other: &InstanceId| *other > id && self.reach.hears(*other);
        if self.addresses.iter().any(|(other, at)| at == address && is_newer(other)) {
            return;
        }
        self.addresses.retain(|_, at| at != address);
        self.addresses.insert(id, address.clone());
    }

    /// The instance behind an address, if it is known.
    pub fn instance_at(&self, address: &PeerAddr) -> Option<InstanceId> {
        if let Some((id, _)) = self.addresses.iter().find(|(_, a)| *a == address) {
            return Some(*id);
        }
        let ring = &self.ring.as_ref()?.state;
        let mut members = ring.instances.values().filter(|i| i.is_member());
        members.find(|i| *i.endpoints.peer == *address.0).map(|i| i.id)
    }

    /// Takes messages of a group for the end of the turn: what all groups have for one peer leaves
    /// together.
    pub fn send_raft(&mut self, group: GroupId, messages: Vec<raft::Message>) {
        if messages.is_empty() {
            return;
        }
        for message in messages {
            let (to, bytes) = (message.to(), message.entry_bytes());
            match self.raft_batches.iter_mut().rev().find(|batch| batch.to == to) {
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

    pub fn flush_raft(&mut self) {
        let mut batches = std::mem::take(&mut self.raft_batches);
        for batch in batches.drain(..) {
            self.send_to(batch.to, Lane::Fast, Body::Raft(batch.messages));
        }
        self.raft_batches = batches;
    }

    // --- time ---------------------------------------------------------------------------------

    pub fn sleep_until(&mut self, at: Mono) -> Completion<()> {
        self.timers.sleep_until(&self.spawner, at)
    }

    /// As [`State::sleep_until`], for a task that waits for something else too.
    pub fn deadline(&mut self, at: Mono) -> Completion<()> {
        self.timers.deadline(&self.spawner, at)
    }

    /// Until when a statement that asks for something now looks for whoever can answer it.
    pub fn patience_ends(&self) -> Mono {
        self.now.mono + self.config.times.statement_patience
    }

    /// A statement of the session `pid` begins to wait; `transaction`: for a lock, under this id.
    pub fn begin_wait(&mut self, pid: i32, event: WaitEvent, transaction: Option<TransactionId>) {
        let since = self.now.wall.since_2000();
        self.waits.0.insert(pid, Waiting { event, since, transaction });
    }

    /// Asks for bytes of randomness from the instance's own stream.
    pub fn random<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.rng.fill(&mut bytes);
        bytes
    }

    /// A fresh version 4 uuid from the seeded stream.
    pub fn random_uuid(&mut self) -> uuid::Uuid {
        uuid::Builder::from_random_bytes(self.random()).into_uuid()
    }
}
