//! Integration tests that run whole instances on a small deterministic host.
//!
//! [`World`] delivers every message after 1 ms and completes every disk operation, unless a test
//! injects a specific fault. The simulator in `sim` injects faults at random instead. These
//! scripted scenarios are the first check of a change to the instance.
//!
//! [`units`] has the unit tests of the crate.

#![allow(clippy::unwrap_used, reason = "a panic in a test helper should fail the test")]

mod activity;
mod address_change;
mod advisory_locks;
mod arbiters;
mod backpressure;
mod backup;
mod batches;
mod bulk_copy;
mod catalog_changes;
mod catch_up;
mod change_order;
mod closed_drafts;
mod cold_edge_cases;
mod cold_faults;
mod cold_large_writes;
mod cold_tables;
mod cold_tiers;
mod commit_cost;
mod concurrent_ddl;
mod concurrent_indexes;
mod condition_forms;
mod constraints;
mod controls;
mod copy_header;
mod correlated_lookups;
mod databases;
mod definition_reads;
mod delegation;
mod disk_space;
mod distributed;
mod distributed_ddl;
mod distributed_locks;
mod drivers;
mod exported_snapshots;
mod failover;
mod follower_reads;
mod forwarding;
mod global_snapshots;
mod global_tables;
mod golden;
mod homes;
mod horizon;
mod hot_rows;
mod idle_turns;
mod isolation;
mod isolation_under_load;
mod job_queue;
mod large_commit;
mod live_copy;
mod locks_on_demand;
mod long_statements;
mod lost_responses;
mod membership;
mod memory_budgets;
mod memory_limit;
mod missed_notifications;
mod motions;
mod name_resolution;
mod notifications;
mod one_round_commit;
mod online_migration;
mod online_schema_changes;
mod optimizer;
mod other_dialects;
mod overload;
mod partitions;
mod placement;
mod preemption;
mod privilege_scripts;
mod privileges;
mod quorum_loss;
mod read_only;
mod rebalance;
mod rejected_ddl;
mod rejoin;
mod replication_connections;
mod routines;
mod row_handles;
mod row_locking;
mod search;
mod security;
mod sequences;
mod shutdown;
mod size_limits;
mod snapshot_files;
mod snapshot_interval;
mod spill;
mod stale_catalog;
mod statement_atomicity;
mod statement_runner;
mod statement_snapshots;
mod statistics;
mod stored_trees;
mod streaming;
mod suspension;
mod temporary_tables;
mod tiers;
mod transaction_budgets;
mod transaction_ids;
mod transactional_ddl;
mod transactions;
mod trigger_effects;
mod type_lifetimes;
mod units;
mod upgrades;
mod verify;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use basalt_base::{ConnId, GroupId, InstanceId, LogIndex};
use basalt_cluster::topology::InstanceState;
use basalt_consensus::raft::Message;
use basalt_runtime::{
    ConnKind, DiskError, DiskErrorKind, DiskOp, DiskResult, Effect, Event, Mono, Now, OpenMode,
    PeerAddr, PluginExchange, StopReason, Wall,
};
use basalt_storage::lsm::Archive;
use basalt_storage::model_disk::ModelDisk;
use bytes::Bytes;

use basalt_core::internals::identity;
use basalt_core::internals::phase::Phase;
use basalt_core::internals::replication::snapshot::create;
use basalt_core::internals::state::State;
use basalt_core::message::{self, Body, Request, RequestKind};
use basalt_core::{ColdLimits, Config, Instance, Limits, Msg, Times};

/// One millisecond, in the nanoseconds of [`World::now`].
const MS: u64 = 1_000_000;

/// An input that is scheduled for delivery to a node.
enum NodeInput {
    Event(Box<Event<Msg>>),
    /// Several events that arrive in one turn.
    Events(Vec<Event<Msg>>),
    Wake,
}

/// A simulated machine: its instance (`None` while killed), its disk and its injected faults.
struct Node {
    instance: Option<Instance>,
    disk: ModelDisk,
    config: Config,
    /// The id of the most recently requested wake-up. Earlier wake-ups are superseded and ignored.
    wake_id: u64,
    /// The number of times the instance has been started. Varies the random seed between runs.
    start_count: u64,
    stopped: Option<StopReason>,
    /// The nodes that this node cannot reach: messages from this node to them are dropped.
    unreachable: Vec<usize>,
    /// The destination node, if any, to which this node's requests are held back until
    /// [`World::deliver_delayed`] is called.
    delay_requests_to: Option<usize>,
    /// Selects the incoming Raft messages to drop.
    drops_raft: fn(GroupId, &Message) -> bool,
    /// Selects the outgoing messages to drop.
    drops_outgoing: fn(&Body) -> bool,
    /// A counter that every start and kill increments. Inputs scheduled for an earlier value are
    /// dropped.
    generation: u64,
    /// The bytes written to each client connection, and the time of the last write.
    output: BTreeMap<ConnId, (Vec<u8>, u64)>,
    /// Whether creating a snapshot file fails with "no space".
    fail_snapshot_create: bool,
    /// Whether preallocating a WAL segment fails with "no space".
    fail_wal_allocate: bool,
    /// The times at which creating a snapshot file failed.
    snapshot_failures: Vec<u64>,
    /// The latency of a disk write or sync, in nanoseconds.
    write_time: u64,
    /// The amount by which the wall clock has been set back, in microseconds.
    clock_lag_us: u64,
    /// Whether opening a spill file fails with "no space".
    fail_spill_open: bool,
    /// The number of further reads of cold files that never complete.
    hung_reads: usize,
    /// Whether opening the peer file fails with an I/O error.
    fail_peer_file_open: bool,
    /// The number of `WaitRingApplied` requests that this node has sent to each other node.
    ring_reached_requests: BTreeMap<usize, usize>,
    /// The body of the most recent response to [`Event::Inspect`].
    inspect_response: String,
    /// The encoded responses to HTTP requests, in order.
    http_responses: Vec<Bytes>,
    /// The encoded requests for connections to other servers, each with its number.
    network_requests: Vec<(u64, Bytes)>,
    /// The clients that have stopped reading, with the number of unread bytes of each.
    unread: BTreeMap<ConnId, usize>,
}

impl Node {
    /// Executes a disk operation, or fails it if the matching fault is enabled.
    fn disk(&mut self, now: u64, operation: DiskOp) -> DiskResult {
        match &operation {
            DiskOp::Open { path, mode, .. }
                if self.fail_snapshot_create
                    && *mode != OpenMode::Existing
                    && path.starts_with("snap/") =>
            {
                self.snapshot_failures.push(now);
                Err(DiskError { kind: DiskErrorKind::NoSpace, message: "no space left".into() })
            }
            DiskOp::Open { path, .. } if self.fail_spill_open && path.starts_with("temporary/") => {
                Err(DiskError { kind: DiskErrorKind::NoSpace, message: "no space left".into() })
            }
            DiskOp::Allocate { .. } if self.fail_wal_allocate => {
                Err(DiskError { kind: DiskErrorKind::NoSpace, message: "no space left".into() })
            }
            DiskOp::Open { path, .. }
                if self.fail_peer_file_open
                    && &**path == basalt_core::internals::state::membership::peer_file::FILE =>
            {
                Err(DiskError { kind: DiskErrorKind::Io, message: "injected I/O error".into() })
            }
            _ => self.disk.run(operation).unwrap(),
        }
    }
}

/// A test cluster with a virtual clock and an event queue. Nodes are addressed by index.
struct World {
    now: u64,
    nodes: Vec<Node>,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    inputs: BTreeMap<u64, (usize, u64, NodeInput)>,
    last_input_id: u64,
    /// The requests held back by [`Node::delay_requests_to`], each with its destination node.
    delayed: Vec<(usize, Event<Msg>)>,
    /// The time that a message takes between two nodes, in nanoseconds.
    latency: u64,
    /// The minimum delay between a turn and the wake-up that it requests, in nanoseconds, even if
    /// work is pending. A nonzero value makes time-sliced work take simulated time.
    turn_time: u64,
    /// The blocks of all cold files, from which the consistency checks read.
    archive: Archive,
    /// The messages that nodes have sent to the address `operator`.
    operator_replies: Vec<Body>,
}

impl World {
    fn new() -> World {
        World {
            now: 0,
            nodes: Vec::new(),
            queue: BinaryHeap::new(),
            inputs: BTreeMap::new(),
            last_input_id: 0,
            delayed: Vec::new(),
            latency: MS,
            turn_time: 0,
            archive: Archive::default(),
            operator_replies: Vec::new(),
        }
    }

    /// Adds and starts an instance whose peers are the first three addresses, up to its own.
    /// Returns its index.
    fn add(&mut self, replication_factor: u8) -> usize {
        self.add_with(|config| config.replication_factor = replication_factor)
    }

    /// Adds an instance as [`World::add`] does, after `configure` has changed its configuration.
    fn add_with(&mut self, configure: impl FnOnce(&mut Config)) -> usize {
        let number = self.nodes.len() + 1;
        let address = format!("i{number}:3301");
        let mut config = Config {
            address: address.clone(),
            pg_address: format!("i{number}:4327"),
            access_rules: None,
            http_address: String::new(),
            peers: (1..=3).take(number).map(|k| format!("i{k}:3301")).collect(),
            cluster_name: None,
            instance_name: None,
            replicaset_name: None,
            tier: "default".into(),
            tiers: Default::default(),
            formats: Default::default(),
            replication_factor: 1,
            // Most tests are about distribution, so their plain tables must not stay together.
            parameters: [("default_placement".into(), "sharded".into())].into(),
            failure_domain: [("DC".to_owned(), format!("dc{number}"))].into(),
            // A follower that misses a snapshot receives it, so that small tests reach transfers.
            limits: Limits {
                wal_segment: 1 << 16,
                catch_up_log: 0,
                cold: ColdLimits::tiny(),
                ..Limits::default()
            },
            times: Times::default(),
        };
        configure(&mut config);
        self.nodes.push(Node {
            instance: None,
            disk: ModelDisk::default(),
            config,
            wake_id: 0,
            start_count: 0,
            stopped: None,
            unreachable: Vec::new(),
            delay_requests_to: None,
            drops_raft: |_, _| false,
            drops_outgoing: |_| false,
            generation: 0,
            output: BTreeMap::new(),
            fail_snapshot_create: false,
            fail_wal_allocate: false,
            snapshot_failures: Vec::new(),
            write_time: MS / 5,
            clock_lag_us: 0,
            fail_spill_open: false,
            hung_reads: 0,
            fail_peer_file_open: false,
            ring_reached_requests: BTreeMap::new(),
            inspect_response: String::new(),
            http_responses: Vec::new(),
            network_requests: Vec::new(),
            unread: BTreeMap::new(),
        });
        self.start(number - 1);
        number - 1
    }

    /// Adds an instance of `tier` in the data center `dc`. `definitions` is the JSON form of the
    /// tiers in its configuration.
    fn add_in_tier(&mut self, tier: &str, definitions: &str, dc: &str) -> usize {
        let at = self.add_with(|config| {
            config.tier = tier.into();
            config.tiers = serde_json::from_str(definitions).unwrap();
            config.failure_domain = [("DC".into(), dc.into())].into();
            config.limits.buckets = 60;
        });
        self.run(Duration::from_millis(600));
        at
    }

    fn start(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.generation += 1;
        node.stopped = None;
        node.start_count += 1;
        let mut seed = [at as u8; 32];
        seed[0] = node.start_count as u8;
        node.instance
            .insert(Instance::new(node.config.clone(), seed))
            .archive_cold_files(&self.archive);
        self.push(at, 0, NodeInput::Event(Box::new(Event::Boot)));
    }

    fn kill(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.instance = None;
        node.generation += 1;
        node.disk.close_all();
    }

    fn push(&mut self, to: usize, delay: u64, input: NodeInput) {
        self.last_input_id += 1;
        self.queue.push(Reverse((self.now + delay, self.last_input_id)));
        self.inputs.insert(self.last_input_id, (to, self.nodes[to].generation, input));
    }

    /// Advances the clock by `time` and delivers every input that becomes due.
    fn run(&mut self, time: Duration) {
        let end = self.now + time.as_nanos() as u64;
        while self.queue.peek().is_some_and(|Reverse((at, _))| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Delivers the next input.
    fn step(&mut self) {
        let Reverse((at, id)) = self.queue.pop().expect("an input is pending");
        self.now = at;
        let (to, generation, input) = self.inputs.remove(&id).unwrap();
        if self.nodes[to].generation == generation {
            self.turn(to, id, input);
        }
    }

    fn turn(&mut self, to: usize, id: u64, input: NodeInput) {
        let node = &mut self.nodes[to];
        let wall = Wall(1_700_000_000_000_000 + self.now / 1000 - node.clock_lag_us);
        let now = Now { mono: Mono(self.now), wall };
        let Some(instance) = &mut node.instance else { return };
        let mut effects = Vec::new();
        match input {
            NodeInput::Event(event) => instance.step(now, *event, &mut effects),
            NodeInput::Events(events) => {
                events.into_iter().for_each(|event| instance.step(now, event, &mut effects));
            }
            NodeInput::Wake if node.wake_id == id => {
                instance.step(now, Event::Tick, &mut effects);
            }
            NodeInput::Wake => return,
        }
        instance.end_turn(now, &mut effects);
        for effect in effects {
            self.apply_effect(to, effect);
        }
    }

    fn apply_effect(&mut self, from: usize, effect: Effect<Msg>) {
        match effect {
            Effect::Send { to, msg, .. } if *to.0 == *"operator" => {
                self.operator_replies.push(msg.body);
            }
            Effect::Send { to, msg, .. } => {
                let Some(at) = self.nodes.iter().position(|n| *n.config.address == *to.0) else {
                    return;
                };
                if let Body::Request(Request { boot: Some(_), kind, .. }) = &msg.body
                    && matches!(kind, RequestKind::WaitRingApplied { .. })
                {
                    *self.nodes[from].ring_reached_requests.entry(at).or_default() += 1;
                }
                if self.nodes[from].unreachable.contains(&at)
                    || (self.nodes[from].drops_outgoing)(&msg.body)
                {
                    return;
                }
                let mut bytes = Vec::new();
                msg.encode(&mut bytes);
                let mut msg = Msg::decode(Bytes::from(bytes)).unwrap();
                if let Body::Raft(messages) = &mut msg.body {
                    messages.retain(|(group, m)| !(self.nodes[at].drops_raft)(*group, m));
                }
                let address = PeerAddr::new(self.nodes[from].config.address.as_str());
                let is_delayed = self.nodes[from].delay_requests_to == Some(at)
                    && matches!(msg.body, Body::Request(_));
                let event = Event::Peer { from: address, msg };
                if is_delayed {
                    self.delayed.push((at, event));
                } else {
                    self.push(at, self.latency, NodeInput::Event(Box::new(event)));
                }
            }
            Effect::Disk { op, operation: kind } => {
                let slow = matches!(kind, DiskOp::WriteAt { .. } | DiskOp::Sync { .. });
                if matches!(kind, DiskOp::ReadSealed { .. }) && self.nodes[from].hung_reads > 0 {
                    self.nodes[from].hung_reads -= 1;
                    return;
                }
                let result = self.nodes[from].disk(self.now, kind);
                let delay = if slow { self.nodes[from].write_time } else { MS / 50 };
                self.push(from, delay, NodeInput::Event(Box::new(Event::DiskDone { op, result })));
            }
            Effect::Wake { at } => {
                let delay = at.0.saturating_sub(self.now).max(self.turn_time);
                self.push(from, delay, NodeInput::Wake);
                self.nodes[from].wake_id = self.last_input_id;
            }
            Effect::Write { conn, bytes } => {
                let output = self.nodes[from].output.entry(conn).or_default();
                output.0.extend_from_slice(&bytes);
                output.1 = self.now;
                match self.nodes[from].unread.get_mut(&conn) {
                    Some(unread) => *unread += bytes.len(),
                    None => self.flushed(from, conn, bytes.len()),
                }
            }
            Effect::Close { conn } => {
                self.push(from, 0, NodeInput::Event(Box::new(Event::Closed { conn })));
            }
            Effect::Stop(reason) => self.nodes[from].stopped = Some(reason),
            Effect::Inspected { body, .. } => self.nodes[from].inspect_response = body,
            Effect::Plugin { exchange: PluginExchange::Outbound(number), message } => {
                self.nodes[from].network_requests.push((number, message));
            }
            Effect::Plugin { message, .. } => self.nodes[from].http_responses.push(message),
            _ => {}
        }
    }

    /// Delivers all delayed requests and stops delaying new ones.
    fn deliver_delayed(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.delay_requests_to = None);
        for (at, event) in std::mem::take(&mut self.delayed) {
            self.push(at, 0, NodeInput::Event(Box::new(event)));
        }
    }

    /// Transfers the leadership of `group` to node `to`, and asserts that it leads one second
    /// later.
    fn transfer_leadership(&mut self, group: GroupId, to: usize) {
        self.transfer_leadership_within(group, to, Duration::from_secs(1));
    }

    fn transfer_leadership_within(&mut self, group: GroupId, to: usize, time: Duration) {
        let id = self.state(to, |s| s.env.instance_id());
        let leader = self.leaders(group)[0];
        let instance = self.nodes[leader].instance.as_ref().unwrap().state().clone();
        instance.borrow_mut().replicas.group_mut(group).unwrap().transfer_leader(id);
        self.run(time);
        assert_eq!(self.leaders(group), [to]);
    }

    fn flushed(&mut self, at: usize, conn: ConnId, bytes: usize) {
        let flushed = Event::Flushed { conn, bytes };
        self.push(at, MS, NodeInput::Event(Box::new(flushed)));
    }

    /// Makes a stalled client read its pending output and keep reading from now on.
    fn resume_reading(&mut self, at: usize, conn: ConnId) {
        let unread = self.nodes[at].unread.remove(&conn).unwrap_or_default();
        self.flushed(at, conn, unread);
    }

    /// Opens an admin connection and logs in as the superuser.
    fn connect(&mut self, at: usize, conn: ConnId) {
        self.begin_login(at, conn);
        self.run(Duration::from_secs(1));
    }

    /// Like [`World::connect`], but does not advance the clock.
    fn begin_login(&mut self, at: usize, conn: ConnId) {
        let accepted = Event::Accepted { conn, kind: ConnKind::Admin, remote: "x".into() };
        self.push(at, 0, NodeInput::Event(Box::new(accepted)));
        let startup = [&[0, 0, 0, 20, 0, 3, 0, 0][..], b"user\0admin\0\0"].concat();
        self.send(at, conn, startup);
    }

    /// Sends a simple query and discards the connection's earlier output. Does not advance the
    /// clock.
    fn query(&mut self, at: usize, conn: ConnId, sql: &str) {
        let len = (sql.len() as u32 + 5).to_be_bytes();
        self.send(at, conn, [b"Q", &len[..], sql.as_bytes(), b"\0"].concat());
    }

    fn send(&mut self, at: usize, conn: ConnId, bytes: Vec<u8>) {
        self.nodes[at].output.remove(&conn);
        let event = Event::Bytes { conn, bytes: bytes.into() };
        self.push(at, 0, NodeInput::Event(Box::new(event)));
    }

    /// Returns the connection's output since the last request, reduced to printable ASCII, and the
    /// time of the last write. Returns `None` if there has been no output.
    fn response(&self, at: usize, conn: ConnId) -> Option<(String, u64)> {
        let (bytes, when) = self.nodes[at].output.get(&conn)?;
        let printable = bytes.iter().filter(|byte| (32..127).contains(*byte));
        Some((printable.map(|byte| char::from(*byte)).collect(), *when))
    }

    /// Returns whether the connection's output since the last request ends with `ReadyForQuery`.
    fn is_ready(&self, at: usize, conn: ConnId) -> bool {
        let output = self.nodes[at].output.get(&conn);
        let last = output.and_then(|(bytes, _)| bytes.last_chunk::<6>());
        last.is_some_and(|message| message.starts_with(b"Z\0\0\0\x05"))
    }

    /// Sends a query, runs the cluster for one second and returns whether the response contains
    /// `text`.
    fn returns(&mut self, at: usize, conn: ConnId, sql: &str, text: &str) -> bool {
        self.query(at, conn, sql);
        self.run(Duration::from_secs(1));
        self.received(at, conn, text)
    }

    /// Returns whether the connection's output since the last request contains `text`.
    fn received(&self, at: usize, conn: ConnId, text: &str) -> bool {
        self.response(at, conn).is_some_and(|(output, _)| output.contains(text))
    }

    /// Runs the statements in order and asserts that each response contains the paired text.
    fn expect(&mut self, at: usize, conn: ConnId, statements: &[(&str, &str)]) {
        for (sql, text) in statements {
            assert!(self.returns(at, conn, sql, text), "{sql}: {:?}", self.response(at, conn));
        }
    }

    /// Asserts that every instance's indexes and counters agree with its rows, and that replicas
    /// with the same applied index have the same state digest.
    fn check_stores(&self) {
        let mut digests = BTreeMap::new();
        for node in &self.nodes {
            let instance = node.instance.as_ref().unwrap();
            assert_eq!(instance.check_stores(), Ok(()));
            instance.state_digests(&|_, _| true, &mut |group, applied, digest| {
                assert_eq!(*digests.entry((group, applied)).or_insert(digest), digest);
            });
        }
    }

    fn usage(&self, at: usize) -> basalt_core::views::sim_view::HeldResources {
        self.nodes[at].instance.as_ref().unwrap().held_resources()
    }

    fn state<T>(&self, at: usize, read: impl FnOnce(&State) -> T) -> T {
        read(&self.nodes[at].instance.as_ref().unwrap().state().borrow())
    }

    /// Returns the number of instances that node `at` considers online.
    fn online_count(&self, at: usize) -> usize {
        self.state(at, |s| {
            let ring = &s.replicas.ring.as_ref().unwrap().state;
            ring.instances.values().filter(|i| i.current.state == InstanceState::Online).count()
        })
    }

    fn voters(&self, at: usize, group: GroupId) -> Vec<u64> {
        self.state(at, |s| {
            s.replicas.group(group).unwrap().membership().voters.iter().map(|v| v.0).collect()
        })
    }

    fn leaders(&self, group: GroupId) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|at| self.nodes[*at].instance.is_some())
            .filter(|at| {
                self.state(*at, |s| s.replicas.group(group).is_some_and(|g| g.is_leader()))
            })
            .collect()
    }
}

fn three_instances() -> World {
    one_replica_set_of(3)
}

fn one_replica_set_of(count: u8) -> World {
    let mut world = World::new();
    world.add(count);
    world.run(Duration::from_millis(100));
    for _ in 1..count {
        world.add(count);
    }
    world.run(Duration::from_secs(u64::from(count) - 1));
    world
}

#[test]
fn first_instance_bootstraps_a_cluster() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_millis(300));
    assert_eq!(world.state(0, |s| s.env.phase), Phase::Running);
    assert_eq!(world.state(0, |s| s.env.instance_id()), InstanceId(1));
    assert_eq!(world.online_count(0), 1);
}

#[test]
fn three_instances_form_one_replica_set() {
    let world = three_instances();
    for at in 0..3 {
        assert_eq!(world.online_count(at), 3, "as seen by instance {at}");
        assert_eq!(world.voters(at, GroupId::RING), [1, 2, 3]);
        assert_eq!(world.voters(at, GroupId(1)), [1, 2, 3]);
    }
    assert_eq!(world.leaders(GroupId::RING).len(), 1);
}

#[test]
fn killed_leader_is_replaced_and_rejoins() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.kill(leader);
    world.run(Duration::from_secs(1));
    assert_eq!(world.leaders(GroupId(1)).len(), 1, "no new leader was elected");
    world.run(Duration::from_secs(8));
    let other = world.leaders(GroupId::RING)[0];
    assert_eq!(world.online_count(other), 2, "the killed instance is still marked online");
    world.start(leader);
    world.run(Duration::from_secs(2));
    assert_eq!(world.online_count(leader), 3);
}

#[test]
fn cluster_recovers_after_all_instances_are_killed() {
    let mut world = three_instances();
    for at in 0..3 {
        world.kill(at);
    }
    for at in 0..3 {
        world.start(at);
    }
    world.run(Duration::from_secs(2));
    for node in &world.nodes {
        assert_eq!(node.stopped, None);
    }
    assert_eq!(world.leaders(GroupId(1)).len(), 1);
    assert_eq!(world.online_count(0), 3);
    assert_eq!(world.voters(2, GroupId::RING), [1, 2, 3]);
}

#[test]
fn clean_shutdown_transfers_leadership_first() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.push(leader, 0, NodeInput::Event(Box::new(Event::Shutdown)));
    world.run(Duration::from_millis(200));
    assert_eq!(world.nodes[leader].stopped, Some(StopReason::Shutdown));
    world.kill(leader);
    assert_eq!(world.leaders(GroupId(1)).len(), 1, "a new leader should already exist");
}

#[test]
fn corrupt_wal_is_quarantined_and_instance_rejoins_with_new_id() {
    let mut world = three_instances();
    world.kill(2);
    let disk = &mut world.nodes[2].disk;
    let log = disk.paths().into_iter().find(|path| path.starts_with("wal/")).unwrap();
    // Corrupt the segment header, so that recovery cannot mistake the damage for a torn tail.
    disk.file(&log)[3] ^= 1;
    world.nodes[2].config.peers.retain(|peer| peer != "i3:3301");
    world.start(2);
    world.run(Duration::from_secs(8));
    assert_eq!(world.nodes[2].stopped, None);
    assert_eq!(world.state(2, |s| s.env.instance_id()), InstanceId(4));
    assert_eq!(world.online_count(0), 3);
    assert_eq!(world.voters(2, GroupId::RING), [1, 2, 4]);
    assert_eq!(world.voters(2, GroupId(1)), [1, 2, 4]);
    let paths = world.nodes[2].disk.paths();
    assert!(paths.iter().any(|path| path.starts_with("damaged/")), "{paths:?}");
}

#[test]
fn sole_instance_with_corrupt_wal_stops() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(1));
    world.kill(0);
    let disk = &mut world.nodes[0].disk;
    let log = disk.paths().into_iter().find(|path| path.starts_with("wal/")).unwrap();
    disk.file(&log)[3] ^= 1;
    let before = disk.paths();
    world.start(0);
    world.run(Duration::from_secs(1));
    let stopped = world.nodes[0].stopped.clone();
    assert!(matches!(stopped, Some(StopReason::Unusable(_))), "{stopped:?}");
    assert_eq!(world.nodes[0].disk.paths(), before, "no file should be moved");
}

/// Checks that an instance whose log has diverged rejoins under a new id. The other two instances
/// are restored from old copies of their disks and accept new writes, while this one still holds
/// the entries that they lost.
#[test]
fn instance_with_diverged_log_rejoins_with_new_id() {
    for written_since in [1, 40] {
        let mut world = three_instances();
        let conn = ConnId(7);
        let leader = world.leaders(GroupId(1))[0];
        world.connect(leader, conn);
        assert!(world.returns(leader, conn, "create table t (id int primary key)", "CREATE TABLE"));
        let old = [0, 1].map(|at| world.nodes[at].disk.clone());
        for id in 0..20 {
            assert!(world.returns(
                leader,
                conn,
                &format!("insert into t values ({id})"),
                "INSERT 0 1"
            ));
        }
        (0..3).for_each(|at| world.kill(at));
        for (at, old) in old.into_iter().enumerate() {
            world.nodes[at].disk = old;
            world.nodes[at].disk.close_all();
            world.start(at);
        }
        world.run(Duration::from_secs(3));
        let leader = world.leaders(GroupId(1))[0];
        world.connect(leader, conn);
        for id in 100..100 + written_since {
            assert!(world.returns(
                leader,
                conn,
                &format!("insert into t values ({id})"),
                "INSERT 0 1"
            ));
        }
        world.start(2);
        world.run(Duration::from_secs(3));
        let stopped = world.nodes[2].stopped.clone();
        assert!(matches!(stopped, Some(StopReason::LostEntries(_))), "{stopped:?}");
        world.kill(2);
        world.start(2);
        world.run(Duration::from_secs(8));
        assert_eq!(world.nodes[2].stopped, None);
        world.connect(2, conn);
        let count = format!("{written_since}CSELECT 1");
        assert!(
            world.returns(2, conn, "select count(*) from t", &count),
            "{:?}",
            world.response(2, conn)
        );
        world.check_stores();
    }
}

#[test]
fn instance_restored_from_old_disk_rejoins_with_new_id() {
    let mut world = three_instances();
    let offline = (0..3).find(|at| world.leaders(GroupId(1)) != [*at]).unwrap();
    let old = world.nodes[offline].disk.clone();
    let (leader, conn) = (world.leaders(GroupId(1))[0], ConnId(7));
    world.connect(leader, conn);
    assert!(world.returns(leader, conn, "create table t (id int primary key)", "CREATE TABLE"));
    for id in 0..3 {
        assert!(world.returns(leader, conn, &format!("insert into t values ({id})"), "INSERT 0 1"));
    }
    world.kill(offline);
    world.nodes[offline].disk = old;
    world.nodes[offline].disk.close_all();
    let own = world.nodes[offline].config.address.clone();
    world.nodes[offline].config.peers = vec!["i1:3301".into(), "i2:3301".into(), "i3:3301".into()];
    world.nodes[offline].config.peers.retain(|peer| *peer != own);
    world.start(offline);
    world.run(Duration::from_secs(1));
    let stopped = world.nodes[offline].stopped.clone();
    assert!(matches!(stopped, Some(StopReason::LostEntries(_))), "{stopped:?}");
    // A plain restart is enough: the operator does not have to know why the instance stopped.
    world.kill(offline);
    world.start(offline);
    world.run(Duration::from_secs(8));
    assert_eq!(world.nodes[offline].stopped, None);
    assert_eq!(world.state(offline, |s| s.env.instance_id()), InstanceId(4));
    assert_eq!(world.online_count(leader), 3);
    assert!(!world.nodes[offline].disk.paths().contains(&identity::LOST_FILE.to_owned()));
    world.kill(offline);
    world.start(offline);
    world.run(Duration::from_secs(2));
    assert_eq!(
        world.state(offline, |s| (s.env.instance_id(), s.replicas.caught_up)),
        (InstanceId(4), true)
    );
}

fn four_instances() -> World {
    let mut world = World::new();
    world.add(4);
    world.run(Duration::from_millis(100));
    for _ in 0..3 {
        world.add(4);
    }
    world.run(Duration::from_secs(3));
    world
}

#[test]
fn fourth_instance_is_a_ring_learner_and_serves_clients() {
    let mut world = four_instances();
    for at in 0..4 {
        assert_eq!(world.online_count(at), 4, "as seen by instance {at}");
        assert_eq!(world.voters(at, GroupId(1)), [1, 2, 3, 4]);
        assert_eq!(world.voters(at, GroupId::RING), [1, 2, 3]);
    }
    let leader = world.leaders(GroupId(1))[0];
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().replicas.shard.as_mut().unwrap().group.transfer_leader(InstanceId(4));
    world.run(Duration::from_secs(1));
    assert_eq!(world.leaders(GroupId(1)), [3]);
    let conn = ConnId(7);
    world.connect(3, conn);
    assert!(world.returns(3, conn, "create table t (id int primary key)", "CREATE TABLE"));
    assert!(world.returns(3, conn, "insert into t values (1)", "INSERT 0 1"));
    world.connect(0, conn);
    assert!(world.returns(0, conn, "select * from t", "SELECT 1"));
}

#[test]
fn ring_leader_keeps_idle_report_rate_with_learners_and_an_offline_instance() {
    let mut world = four_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let offline = (0..4).find(|at| *at != leader).unwrap();
    world.kill(offline);
    world.run(Duration::from_secs(60));
    assert_eq!(world.online_count(leader), 3);
    let mut reports = std::collections::BTreeSet::new();
    for _ in 0..500 {
        world.run(Duration::from_millis(10));
        reports.insert(world.state(leader, |s| s.membership.reports.next_report));
    }
    // The idle rate is four reports per second. It is twenty only while a learner is catching up.
    assert!(reports.len() <= 22, "{} reports in five seconds", reports.len());
}

#[test]
fn join_replies_are_queued_only_while_joining_and_are_bounded() {
    let mut world = three_instances();
    let reply = || message::JoinReply::RetryLater("not now".into());
    for _ in 0..100 {
        let body = Body::JoinReply(reply());
        let from = PeerAddr::new("i2:3301");
        let event = Event::Peer { from, msg: Msg::new(0, body) };
        world.push(0, MS, NodeInput::Event(Box::new(event)));
    }
    world.run(Duration::from_secs(1));
    assert_eq!(world.state(0, |s| s.membership.join_replies.len()), 0);
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let state = &mut *instance.borrow_mut();
    state.env.phase = Phase::Joining;
    (0..100).for_each(|_| state.membership.on_join_reply(&state.env, reply()));
    assert_eq!(state.membership.join_replies.len(), 16);
}

#[test]
fn messages_are_relayed_around_a_broken_link() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let [isolated, other] = [(leader + 1) % 3, (leader + 2) % 3];
    world.nodes[leader].unreachable.push(isolated);
    world.run(Duration::from_secs(3));
    // The leader keeps the third instance up to date by relaying through the one that can reach
    // both.
    let known_leader =
        |world: &World, at: usize| world.state(at, |s| s.replicas.leader_of(GroupId::RING));
    assert_eq!(known_leader(&world, isolated), known_leader(&world, other));
    let applied =
        |world: &World, at: usize| world.state(at, |s| s.replicas.ring.as_ref().unwrap().applied);
    assert_eq!(applied(&world, isolated), applied(&world, other));
    let at = |k: usize| PeerAddr::new(format!("i{}:3301", k + 1));
    assert!(
        world.state(leader, |s| s.rpc.reachability.relay_for(&at(isolated)) == Some(&at(other)))
    );
    world.nodes[leader].unreachable.clear();
    world.run(Duration::from_secs(2));
    assert!(
        world.state(leader, |s| s.rpc.reachability.relay_for(&at(isolated)).is_none()),
        "the link has healed"
    );
}

#[test]
fn expelled_instance_stops_even_if_it_was_offline() {
    for offline in [false, true] {
        let mut world = three_instances();
        let expelled = (0..3).find(|at| !world.leaders(GroupId::RING).contains(at)).unwrap();
        let contacted = (0..3).find(|at| *at != expelled).unwrap();
        let uuid = world.state(expelled, |s| {
            let id = s.env.instance_id();
            s.replicas.ring.as_ref().unwrap().state.instances[&id].uuid
        });
        if offline {
            world.kill(expelled);
            world.run(Duration::from_secs(3));
        }
        let body = Body::Expel { request: 1, uuid, force: true };
        let from = PeerAddr::new("operator:1");
        let event = Event::Peer { from, msg: Msg::new(0, body) };
        world.push(contacted, MS, NodeInput::Event(Box::new(event)));
        world.run(Duration::from_secs(3));
        if offline {
            world.start(expelled);
            world.run(Duration::from_secs(3));
        }
        let stopped = &world.nodes[expelled].stopped;
        assert!(matches!(stopped, Some(StopReason::Expelled)), "away {offline}: {stopped:?}");
        assert!(world.nodes[contacted].stopped.is_none());
        assert_eq!(world.online_count(contacted), 2);
    }
}

#[test]
fn ring_reached_request_times_out() {
    let mut world = three_instances();
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let before = world.usage(0);
    let subject = message::RequestKind::WaitRingApplied { index: LogIndex(1_000_000) };
    let (from, request) = (PeerAddr::new("i2:3301"), Request { id: 7, boot: None, kind: subject });
    basalt_core::internals::dispatch::spawn_request(
        &instance,
        &mut instance.borrow_mut(),
        from,
        request,
    );
    world.run(Duration::from_secs(1));
    assert_eq!(world.usage(0).ring_waiters, before.ring_waiters + 1);
    world.run(Duration::from_secs(6));
    assert_eq!(world.usage(0).ring_waiters, before.ring_waiters);
    assert_eq!(world.usage(0).tasks, before.tasks);
}

#[test]
fn new_member_missing_from_latest_snapshot_gets_a_newer_snapshot() {
    let mut world = three_instances();
    for at in 0..3 {
        let instance = world.nodes[at].instance.as_ref().unwrap().state().clone();
        let spawner = instance.borrow().env.spawner.clone();
        spawner.spawn(create::create_snapshot(instance, GroupId::RING));
    }
    world.run(Duration::from_secs(1));
    let first = |s: &State| s.replicas.group(GroupId::RING).unwrap().node().first_index();
    assert!((0..3).all(|at| world.state(at, first).0 > 2), "the log should be compacted");
    // After losing its disk, the instance rejoins under a new id that the snapshot does not
    // contain.
    world.kill(2);
    world.nodes[2].disk = ModelDisk::default();
    world.nodes[2].config.peers.retain(|peer| peer != "i3:3301");
    world.start(2);
    world.run(Duration::from_secs(8));
    assert_eq!(world.state(2, |s| s.env.instance_id()), InstanceId(4));
    assert_eq!(world.online_count(2), 3);
}

#[test]
fn unauthenticated_connection_times_out() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    let event = Event::Accepted { conn: ConnId(1), kind: ConnKind::Postgres, remote: "x".into() };
    world.push(0, 0, NodeInput::Event(Box::new(event)));
    world.connect(0, ConnId(2));
    world.run(Duration::from_secs(58));
    assert_eq!(world.state(0, |s| s.clients.count()), 2);
    world.run(Duration::from_secs(2));
    assert_eq!(world.state(0, |s| s.clients.count()), 1, "the authenticated client should remain");
}

#[test]
fn address_maps_to_new_id_after_rejoin() {
    let mut world = three_instances();
    world.kill(2);
    world.nodes[2].disk = ModelDisk::default();
    world.nodes[2].config.peers.retain(|peer| peer != "i3:3301");
    world.start(2);
    world.run(Duration::from_secs(8));
    let at = PeerAddr::new("i3:3301");
    for other in 0..2 {
        assert_eq!(
            world.state(other, |s| s.rpc.instance_at(&s.replicas, &at)),
            Some(InstanceId(4))
        );
        // Simulate a long-delayed message from the old id.
        let instance = world.nodes[other].instance.as_ref().unwrap().state().clone();
        instance.borrow_mut().rpc.learn_address(InstanceId(3), &at);
        assert_eq!(
            world.state(other, |s| s.rpc.instance_at(&s.replicas, &at)),
            Some(InstanceId(4))
        );
    }
}

#[test]
fn instance_with_missing_wal_rejoins_with_new_id() {
    let mut world = three_instances();
    world.kill(2);
    let disk = &mut world.nodes[2].disk;
    let log: Vec<_> = disk.paths().into_iter().filter(|path| path.starts_with("wal/")).collect();
    log.iter().for_each(|path| drop(disk.run(DiskOp::Remove { path: path.as_str().into() })));
    let path = "snap/0000000000000001/0000000000000099";
    for dir in ["snap", "snap/0000000000000001"] {
        disk.run(DiskOp::MakeDir { dir: dir.into() }).unwrap().unwrap();
    }
    let (file, mode) = (basalt_runtime::FileId(1 << 30), basalt_runtime::OpenMode::Create);
    disk.run(DiskOp::Open { file, path: path.into(), mode }).unwrap().unwrap();
    disk.close_all();
    world.nodes[2].config.peers.retain(|peer| peer != "i3:3301");
    world.start(2);
    world.run(Duration::from_secs(8));
    assert_eq!(world.nodes[2].stopped, None);
    assert_eq!(world.state(2, |s| s.env.instance_id()), InstanceId(4));
    assert_eq!(world.voters(0, GroupId(1)), [1, 2, 4]);
    let paths = world.nodes[2].disk.paths();
    assert!(!paths.iter().any(|remaining| remaining == path), "{paths:?}");
    assert!(
        paths
            .iter()
            .any(|remaining| remaining.ends_with("-snap-0000000000000001-0000000000000099"))
    );
}

#[test]
fn metrics_count_activity() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    let conn = ConnId(7);
    world.connect(0, conn);
    world.expect(
        0,
        conn,
        &[
            ("create table t (id int primary key)", "CREATE TABLE"),
            ("insert into t values (1)", "INSERT 0 1"),
            ("insert into t values (1)", "23505"),
            ("select * from t", "SELECT 1"),
            ("select * from t", "SELECT 1"),
        ],
    );
    let page = world.state(0, |s| s.inspect(basalt_runtime::Inspect::Metrics));
    let value = |name: &str| {
        let line = page.lines().find_map(|l| l.strip_prefix("basalt_")?.strip_prefix(name));
        line.unwrap_or_else(|| panic!("no {name} in\n{page}")).trim().to_owned()
    };
    assert_eq!(value("statements_total "), "4");
    assert_eq!(value("errors_total{sqlstate=\"23505\"} "), "1");
    assert_eq!(value("statement_duration_seconds_count "), "5");
    assert_eq!(value("commit_duration_seconds_count "), "1");
    assert_eq!(value("plan_cache_hits_total "), "2");
    assert_eq!(value("plan_cache_misses_total "), "3");
    assert_eq!(value("connections_opened_total "), "1");
    assert_eq!(value("uptime_seconds "), "7");
    assert_eq!(value("raft_elections_won_total{group=\"1\"} "), "1");
    assert_eq!(value("table_rows{table=\"t\"} "), "1");
    for metric in
        ["turns_total ", "wal_batches_total ", "wal_bytes_total ", "wal_sync_duration_seconds_sum "]
    {
        assert_ne!(value(metric), "0", "{metric}");
    }
}

#[test]
fn table_metrics_distinguish_schemas_and_databases() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    let conn = ConnId(7);
    world.connect(0, conn);
    world.expect(
        0,
        conn,
        &[
            ("create schema s", "CREATE SCHEMA"),
            ("create table t (id int primary key)", "CREATE TABLE"),
            ("create table s.t (id int primary key)", "CREATE TABLE"),
            ("insert into s.t values (1), (2)", "INSERT 0 2"),
            ("create database d template basalt", "CREATE DATABASE"),
            ("insert into s.t values (3)", "INSERT 0 1"),
        ],
    );
    let page = world.state(0, |s| s.inspect(basalt_runtime::Inspect::Metrics));
    for line in ["rows{table=\"t\"} 0", "rows{table=\"s.t\"} 3", "rows{table=\"d.s.t\"} 2"] {
        assert!(page.contains(line), "no {line} in\n{page}");
    }
}

#[test]
fn admin_connection_bypasses_connection_limit() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    world.kill(0);
    world.nodes[0].config.limits.connections = 1;
    world.start(0);
    world.run(Duration::from_secs(2));
    let mut open_now = |conn: u64, kind: ConnKind| {
        let event = Event::Accepted { conn: ConnId(conn), kind, remote: "x".into() };
        world.push(0, 0, NodeInput::Event(Box::new(event)));
        world.run(Duration::from_millis(1));
        world.state(0, |s| s.clients.count())
    };
    assert_eq!(open_now(1, ConnKind::Postgres), 1);
    assert_eq!(open_now(2, ConnKind::Postgres), 1, "over the connection limit");
    assert_eq!(open_now(3, ConnKind::Admin), 2);
    assert_eq!(world.state(0, |s| s.env.collector.metrics.connections_refused), 1);
}

/// Checks that the instance waits for the startup message before it rejects a client, because many
/// clients do not display an error that is sent in response to their initial `SSLRequest`.
#[test]
fn rejected_clients_get_an_error_after_their_startup_message() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    world.kill(0);
    world.nodes[0].config.limits.connections = 0;
    world.start(0);
    world.run(Duration::from_secs(2));
    for conn in (1..=250).map(ConnId) {
        let accepted = Event::Accepted { conn, kind: ConnKind::Postgres, remote: "x".into() };
        world.push(0, 0, NodeInput::Event(Box::new(accepted)));
        world.run(Duration::from_millis(1));
        assert_eq!(world.state(0, |s| s.clients.rejected.len()), 1, "{conn:?} should be pending");
        let startup = [&[0, 0, 0, 20, 0, 3, 0, 0][..], b"user\0admin\0\0"].concat();
        world.send(0, conn, startup);
        world.run(Duration::from_millis(1));
        assert_eq!(world.state(0, |s| s.clients.rejected.len()), 0, "{conn:?} should be rejected");
    }
    // A client that never sends a startup message is disconnected after a timeout.
    let accepted =
        Event::Accepted { conn: ConnId(251), kind: ConnKind::Postgres, remote: "x".into() };
    world.push(0, 0, NodeInput::Event(Box::new(accepted)));
    world.run(Duration::from_secs(6));
    assert_eq!(world.state(0, |s| s.clients.rejected.len()), 0);
}
