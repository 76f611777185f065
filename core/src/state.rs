//! The mutable state of an instance, shared by its tasks.
//!
//! A task holds an [`InstanceHandle`] and borrows the state between await points, never across one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;

use basalt_base::{CatalogVersion, GroupId, InstanceId, Term, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_cluster::topology::InstanceState;
use basalt_consensus::group::Group;
use basalt_consensus::raft;
use basalt_exec::RowSink;
use basalt_runtime::{
    Completion, Effect, Effects, Lane, Mono, Now, PeerAddr, Rng, Spawner, StopReason, WorkMeter,
};
use basalt_session::{Call, Outcome};
use basalt_shard::ShardReplica;
use basalt_shard::transactions::Transactions;
use basalt_storage::SpillSpace;
use basalt_storage::disk::DiskHandle;

use crate::advisory::state::AdvisoryState;
use crate::analyze::state::AnalyzeState;
use crate::clients::state::Clients;
use crate::cold::state::ColdState;
use crate::config::Config;
use crate::ddl::state::DecisionState;
use crate::disk_space::state::DiskSpace;
use crate::feed::state::FeedState;
use crate::follower::state::FollowerState;
use crate::governor::state::GovernorState;
use crate::housekeeping::Deadlines;
use crate::logical::state::LogicalState;
use crate::membership::state::MembershipState;
use crate::memory::budgets::Budgets;
use crate::memory::state::MemorySample;
use crate::monitor::state::MonitorState;
use crate::monitor::wait_events::SessionWait;
use crate::phase::Phase;
use crate::plugin::state::PluginState;
use crate::query::shared_resources::StatementResources;
use crate::query::state::QueryState;
use crate::replicas::bucket_map::BucketMap;
use crate::replicas::ring_replica::RingReplica;
use crate::replication::state::ReplicationState;
use crate::replication::witness::Witness;
use crate::rpc::message::{Body, BootId, Envelope, Msg, RequestKind, ResponseKind};
use crate::rpc::relay_state::Interest;
use crate::rpc::state::RpcState;
use crate::security::state::SecurityState;
use crate::term_scoped::TermScoped;
use crate::timers::Timers;
use crate::txn::leader_state::LeaderState;
use crate::verify::state::VerifyState;

/// A task's shared handle to the instance's [`State`].
pub type InstanceHandle = Rc<RefCell<State>>;

/// The function that executes a request that the instance sends to itself. It is a function pointer
/// because the RPC client is layered below the RPC server.
pub type Handler =
    for<'a> fn(&'a InstanceHandle, RequestKind) -> Pin<Box<dyn Future<Output = ResponseKind> + 'a>>;

/// The function that executes a statement which runs further statements, such as `CALL`. It is a
/// function pointer because those statements go through the engine again.
pub type RoutineHandler = for<'a> fn(
    &'a InstanceHandle,
    &'a Call<'a>,
    &'a mut dyn RowSink,
) -> Pin<Box<dyn Future<Output = Outcome> + 'a>>;

/// All mutable state of one instance.
pub struct State {
    pub config: Config,
    pub handler: Handler,
    pub routine_handler: RoutineHandler,
    pub rng: Rng,
    /// The time of the current turn.
    pub now: Now,
    pub effects: Effects<Msg>,
    /// The Raft messages produced in this turn, batched by recipient.
    raft_batches: Vec<RaftBatch>,
    /// The time of the pending wakeup request, or `Mono::NEVER` if there is none.
    pub requested_wake: Mono,
    pub deadlines: Deadlines,
    pub spawner: Spawner,
    pub disk: DiskHandle,
    /// The temporary files to which statements spill.
    pub temporary: SpillSpace,
    /// The counters of the work done in this turn.
    pub work: WorkMeter,
    pub phase: Phase,
    pub memory_sample: MemorySample,
    pub budgets: Budgets,
    pub ring: Option<RingReplica>,
    pub shard: Option<ShardReplica>,
    /// The replica sets in which this instance, as an arbiter, is a witness.
    pub witnesses: BTreeMap<GroupId, Witness>,
    /// The bucket-to-replica-set map, as of the end of the last turn.
    pub bucket_map: Rc<BucketMap>,
    pub rpc: RpcState,
    pub membership: MembershipState,
    pub replication: ReplicationState,
    pub cold: ColdState,
    pub disk_space: DiskSpace,
    pub feed: FeedState,
    pub query: QueryState,
    pub analyze: AnalyzeState,
    pub followers: FollowerState,
    pub advisory: AdvisoryState,
    pub monitor: MonitorState,
    pub verify: VerifyState,
    pub plugins: PluginState,
    pub logical: LogicalState,
    pub transactions: Transactions,
    /// The state of the term in which this instance leads its replica set.
    pub leader: TermScoped<LeaderState>,
    pub timers: Timers,
    pub clients: Clients,
    pub security: SecurityState,
    /// The governor of the term in which this instance leads the ring.
    pub governor: TermScoped<GovernorState>,
    /// The commits and cleanups of drafts in the term in which this instance leads the ring.
    pub decisions: TermScoped<DecisionState>,
}

/// A batch of Raft messages for one peer.
struct RaftBatch {
    to: InstanceId,
    entry_bytes: usize,
    messages: Vec<(GroupId, raft::Message)>,
}

/// The size of log entries, in bytes, at which a Raft batch is full.
const RAFT_BATCH_BYTES: usize = 256 << 10;
/// The number of recent batches that a message can join. A ring leader has thousands per turn.
const RAFT_BATCHES_SEARCHED: usize = 16;

impl State {
    pub fn new(
        config: Config,
        rng: Rng,
        spawner: Spawner,
        handler: Handler,
        routine_handler: RoutineHandler,
    ) -> State {
        let statement_rng = rng.fork("statements");
        let resources = StatementResources::new(statement_rng, config.limits.memory);
        let disk = DiskHandle::new(spawner.clone());
        let temporary = SpillSpace::new(&disk, config.limits.temporary);
        let work = WorkMeter::default();
        let cold = ColdState::new(&disk, config.limits.cold, rng.fork("cold files"), &work);
        let boot = BootId(rng.fork("requests").next_u64());
        let transactions = Transactions::new(rng.fork("transactions").next_u64(), &work)
            .with_entry_rows(config.limits.entry_rows);
        State {
            memory_sample: MemorySample::default(),
            budgets: Budgets::new(config.limits.working_memory),
            config,
            handler,
            routine_handler,
            rng,
            now: Now::default(),
            effects: Vec::new(),
            raft_batches: Vec::new(),
            requested_wake: Mono::NEVER,
            deadlines: Deadlines::default(),
            disk,
            temporary,
            work,
            spawner,
            phase: Phase::Booting,
            ring: None,
            shard: None,
            witnesses: BTreeMap::new(),
            bucket_map: Rc::default(),
            rpc: RpcState::new(boot),
            membership: MembershipState::default(),
            replication: ReplicationState::default(),
            cold,
            disk_space: DiskSpace::default(),
            feed: FeedState::default(),
            query: QueryState::new(resources),
            analyze: AnalyzeState::default(),
            followers: FollowerState::default(),
            advisory: AdvisoryState::default(),
            monitor: MonitorState::default(),
            verify: VerifyState::default(),
            plugins: PluginState::default(),
            logical: LogicalState::default(),
            transactions,
            leader: TermScoped::default(),
            timers: Timers::default(),
            clients: Clients::default(),
            security: SecurityState::default(),
            governor: TermScoped::default(),
            decisions: TermScoped::default(),
        }
    }

    /// Returns this instance's ID, or 0 before it has an identity.
    pub fn instance_id(&self) -> InstanceId {
        self.membership.identity.as_ref().map_or(InstanceId(0), |i| i.id)
    }

    /// Returns the tag of this instance's cluster in peer messages, or 0 before it has an identity.
    pub fn cluster_tag(&self) -> u64 {
        self.membership.identity.as_ref().map_or(0, |i| Msg::cluster_tag(i.cluster))
    }

    /// Returns the local replica of `group`, or `None` if this instance is not a member.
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

    /// Returns the known leader of `group`: from the local replica if there is one, and otherwise
    /// from the ring.
    pub fn leader_of(&self, group: GroupId) -> Option<InstanceId> {
        if let Some(member) = self.group(group) {
            return member.leader();
        }
        self.ring.as_ref()?.state.replicasets.get(&group)?.current_master
    }

    /// Returns the term in which this instance leads the ring, or `None` if it does not.
    pub fn ring_leader_term(&self) -> Option<Term> {
        self.ring.as_ref().filter(|ring| ring.group.is_leader()).map(|ring| ring.group.term())
    }

    pub fn catalog_version(&self) -> CatalogVersion {
        self.ring.as_ref().map_or(CatalogVersion(0), |ring| ring.state.catalog.version)
    }

    /// Returns the highest catalog version that this instance has applied or heard of.
    pub fn known_catalog_version(&self) -> CatalogVersion {
        self.catalog_version().max(self.membership.catalog_clock.reported())
    }

    /// Returns whether another instance has reported a catalog that this one has yet to apply.
    #[inline]
    pub fn is_catalog_behind(&self) -> bool {
        self.membership.catalog_clock.reported() > self.catalog_version()
    }

    /// Stops this instance. Nothing is acknowledged afterward.
    pub fn stop(&mut self, reason: StopReason) {
        if self.phase != Phase::Stopped {
            if let StopReason::IncompatibleRelease(text) = &reason {
                tracing::error!(reason = %text, "incompatible release; stopping");
            } else {
                tracing::info!(?reason, "stopping");
            }
            self.phase = Phase::Stopped;
            self.effects.push(Effect::Stop(reason));
        }
    }

    /// Returns a completion that ends once a leader of `group` is known.
    pub fn wait_for_leader(&mut self, group: GroupId) -> Completion<()> {
        let (completion, resolver) = self.spawner.completion();
        self.rpc.waiting_for_leader.push((group, resolver));
        completion
    }

    // --- peers --------------------------------------------------------------------------------

    pub fn send(&mut self, to: PeerAddr, lane: Lane, body: Body) {
        let catalog = if body.is_rpc() { self.known_catalog_version() } else { CatalogVersion(0) };
        let takes_riders = lane == Lane::Fast && body.is_rpc();
        let riders = if takes_riders { self.rpc.riders.take(&to) } else { Vec::new() };
        let msg = Msg { cluster: self.cluster_tag(), catalog, body, riders };
        self.monitor.collector.record_message(&msg);
        let effect = self.route_message(to, lane, msg);
        self.effects.push(effect);
    }

    /// Returns the effect that sends `msg` to `to`, either directly or in an envelope through a
    /// relay.
    fn route_message(&self, to: PeerAddr, lane: Lane, msg: Msg) -> Effect<Msg> {
        let Some(via) = self.rpc.reachability.relay_for(&to) else {
            return Effect::Send { to, lane, msg };
        };
        let mut message = Vec::new();
        msg.encode(&mut message);
        let envelope = Envelope {
            from: self.config.address.clone(),
            to: to.0.to_string(),
            lane,
            message: message.into(),
        };
        let msg = Msg::new(msg.cluster, Body::Envelope(envelope));
        Effect::Send { to: via.clone(), lane, msg }
    }

    /// Sends a message to the instance `to`. Returns `false` if its address is unknown.
    pub fn send_to(&mut self, to: InstanceId, lane: Lane, body: Body) -> bool {
        let Some(address) = self.address_of(to) else { return false };
        self.rpc.reachability.watch(to, Interest::Active, self.now.mono);
        self.send(address, lane, body);
        true
    }

    pub fn address_of(&self, id: InstanceId) -> Option<PeerAddr> {
        if let Some(address) = self.rpc.addresses.get(id) {
            return Some(address.clone());
        }
        let known = self.ring.as_ref()?.state.instances.get(&id)?;
        Some(PeerAddr::new(known.endpoints.peer.as_str()))
    }

    /// Returns whether the instance `id` is a known member of the cluster. If it was expelled, also
    /// notifies it at the address `at`.
    pub fn is_member(&mut self, id: InstanceId, at: &PeerAddr) -> bool {
        let ring = self.ring.as_ref().map(|ring| &ring.state);
        let Some(instance) = ring.and_then(|ring| ring.instances.get(&id)) else { return false };
        let expelled = instance.current.state == InstanceState::Expelled;
        if expelled {
            self.send(at.clone(), Lane::Fast, Body::Expelled(id));
        }
        !expelled
    }

    /// Records that the instance `id` is at `address`, unless a newer instance is live there. In
    /// that case `id` lost its data and rejoined as the newer instance, so the information is
    /// stale.
    pub fn learn_address(&mut self, id: InstanceId, address: &PeerAddr) {
        match self.rpc.addresses.instance_at(address) {
            Some(other) if other == id || other > id && self.rpc.reachability.hears(other) => {}
            _ => self.rpc.addresses.insert(id, address.clone()),
        }
    }

    /// Returns the ID of the instance at `address`, if it is known.
    pub fn instance_at(&self, address: &PeerAddr) -> Option<InstanceId> {
        if let Some(id) = self.rpc.addresses.instance_at(address) {
            return Some(id);
        }
        let ring = &self.ring.as_ref()?.state;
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

    /// Returns a completion that resolves at `at`, for use as the timeout of another wait. Unlike
    /// with [`State::sleep_until`], the awaiting task does not count as asleep, so the simulator's
    /// leak check still reports it.
    pub fn deadline(&mut self, at: Mono) -> Completion<()> {
        self.timers.deadline(&self.spawner, at)
    }

    /// Returns whether the ring lists too few voters of `group` as online to elect a leader.
    pub fn is_down(&self, group: GroupId) -> bool {
        self.ring.as_ref().is_some_and(|ring| !ring.state.has_online_majority(group))
    }

    /// Returns the deadline for a wait for a leader that starts now.
    pub fn leader_wait_deadline(&self) -> Mono {
        self.now.mono + self.config.times.leader_wait_timeout
    }

    /// Records, for `pg_stat_activity`, that the session `pid` has started to wait for `event`. For
    /// a row lock wait, `transaction` is the waiting transaction.
    pub fn begin_wait(&mut self, pid: i32, event: WaitEvent, transaction: Option<TransactionId>) {
        let (since, began) = (self.now.wall.since_2000(), self.now.mono);
        self.monitor.wait_events.0.insert(pid, SessionWait { event, since, began, transaction });
    }

    /// Records that the session `pid` has stopped waiting.
    pub fn end_wait(&mut self, pid: i32) {
        let ended = self.monitor.wait_events.0.remove(&pid);
        if let Some(wait) = ended.filter(|wait| wait.event != WaitEvent::Sleep) {
            self.monitor.collector.metrics.lock_wait_time.observe(self.now.mono.since(wait.began));
        }
    }

    /// Returns `N` bytes from the instance's seeded random number generator.
    pub fn random<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.rng.fill(&mut bytes);
        bytes
    }

    /// Returns a version 4 UUID from the instance's seeded random number generator.
    pub fn random_uuid(&mut self) -> uuid::Uuid {
        uuid::Builder::from_random_bytes(self.random()).into_uuid()
    }
}
