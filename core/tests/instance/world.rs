//! A small deterministic host for whole instances, and the clusters that several tests start from.
//!
//! [`World`] delivers every message after 1 ms and completes every disk operation, unless a test
//! injects a specific fault. The simulator in `sim` injects faults at random instead.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use basalt_base::{BucketId, ConnId, GroupId};
use basalt_cluster::topology::InstanceState;
use basalt_consensus::raft::Message;
use basalt_core::internals::state::State;
use basalt_core::message::{Body, Request, RequestKind};
use basalt_core::views::index_audit::IndexAudit;
use basalt_core::{ColdLimits, Config, Instance, Limits, Msg, Times};
use basalt_runtime::{
    ConnKind, DiskError, DiskErrorKind, DiskOp, DiskResult, Effect, Event, Mono, Now, OpenMode,
    PeerAddr, PluginExchange, StopReason, Wall,
};
use basalt_storage::lsm::Archive;
use basalt_storage::model_disk::ModelDisk;
use bytes::Bytes;

/// One millisecond, in the nanoseconds of [`World::now`].
pub const MS: u64 = 1_000_000;
/// The correct wall-clock time at which a [`World`] starts, in microseconds since 1970.
pub const EPOCH_US: u64 = 1_700_000_000_000_000;

/// An input that is scheduled for delivery to a node.
pub enum NodeInput {
    Event(Box<Event<Msg>>),
    /// Several events that arrive in one turn.
    Events(Vec<Event<Msg>>),
    Wake,
}

/// A simulated machine: its instance (`None` while killed), its disk and its injected faults.
pub struct Node {
    pub instance: Option<Instance>,
    pub disk: ModelDisk,
    pub config: Config,
    /// The id of the most recently requested wake-up. Earlier wake-ups are superseded and ignored.
    pub wake_id: u64,
    /// The number of times the instance has been started. Varies the random seed between runs.
    pub start_count: u64,
    pub stopped: Option<StopReason>,
    /// The nodes that this node cannot reach: messages from this node to them are dropped.
    pub unreachable: Vec<usize>,
    /// The destination node, if any, to which this node's requests are held back until
    /// [`World::deliver_delayed`] is called.
    pub delay_requests_to: Option<usize>,
    /// Selects the incoming Raft messages to drop.
    pub drops_raft: fn(GroupId, &Message) -> bool,
    /// Selects the outgoing messages, or the items of a frame, to drop.
    pub drops_outgoing: fn(&Body) -> bool,
    /// A counter that every start and kill increments. Inputs scheduled for an earlier value are
    /// dropped.
    pub generation: u64,
    /// The bytes written to each client connection, and the time of the last write.
    pub output: BTreeMap<ConnId, (Vec<u8>, u64)>,
    /// Whether creating a snapshot file fails with "no space".
    pub fail_snapshot_create: bool,
    /// Whether preallocating a WAL segment fails with "no space".
    pub fail_wal_allocate: bool,
    /// The times at which creating a snapshot file failed.
    pub snapshot_failures: Vec<u64>,
    /// The latency of a disk write or sync, in nanoseconds.
    pub write_time: u64,
    /// The amount by which the wall clock is ahead, in microseconds.
    pub clock_offset_us: i64,
    /// Whether opening a spill file fails with "no space".
    pub fail_spill_open: bool,
    /// The number of further reads of cold files that never complete.
    pub hung_reads: usize,
    /// Whether opening the peer file fails with an I/O error.
    pub fail_peer_file_open: bool,
    /// The number of `WaitRingApplied` requests that this node has sent to each other node.
    pub ring_reached_requests: BTreeMap<usize, usize>,
    /// The body of the most recent response to [`Event::Inspect`].
    pub inspect_response: String,
    /// The encoded responses to HTTP requests, in order.
    pub http_responses: Vec<Bytes>,
    /// The encoded requests for connections to other servers, each with its number.
    pub network_requests: Vec<(u64, Bytes)>,
    /// The clients that have stopped reading, with the number of unread bytes of each.
    pub unread: BTreeMap<ConnId, usize>,
}

impl Node {
    /// Executes a disk operation, or fails it if the matching fault is enabled.
    pub fn disk(&mut self, now: u64, operation: DiskOp) -> DiskResult {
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
                    && &**path == basalt_core::internals::membership::state::peer_file::FILE =>
            {
                Err(DiskError { kind: DiskErrorKind::Io, message: "injected I/O error".into() })
            }
            _ => self.disk.run(operation).unwrap(),
        }
    }
}

/// A test cluster with a virtual clock and an event queue. Nodes are addressed by index.
pub struct World {
    pub now: u64,
    pub nodes: Vec<Node>,
    pub queue: BinaryHeap<Reverse<(u64, u64)>>,
    pub inputs: BTreeMap<u64, (usize, u64, NodeInput)>,
    pub last_input_id: u64,
    /// The requests held back by [`Node::delay_requests_to`], each with its destination node.
    pub delayed: Vec<(usize, Event<Msg>)>,
    /// The time that a message takes between two nodes, in nanoseconds.
    pub latency: u64,
    /// The minimum delay between a turn and the wake-up that it requests, in nanoseconds, even if
    /// work is pending. A nonzero value makes time-sliced work take simulated time.
    pub turn_time: u64,
    /// The blocks of all cold files, from which the consistency checks read.
    pub archive: Archive,
    /// The number of messages with requests or responses that nodes have sent to each other.
    pub rpc_messages: u32,
    /// The messages that nodes have sent to the address `operator`.
    pub operator_replies: Vec<Body>,
}

impl World {
    pub fn new() -> World {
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
            rpc_messages: 0,
            operator_replies: Vec::new(),
        }
    }

    /// Adds and starts an instance whose peers are the first three addresses, up to its own.
    /// Returns its index.
    pub fn add(&mut self, replication_factor: u8) -> usize {
        self.add_with(|config| config.replication_factor = replication_factor)
    }

    /// Adds an instance as [`World::add`] does, after `configure` has changed its configuration.
    pub fn add_with(&mut self, configure: impl FnOnce(&mut Config)) -> usize {
        let number = self.nodes.len() + 1;
        let address = format!("i{number}:3301");
        let mut config = Config {
            address: address.clone(),
            pg_address: format!("i{number}:4327"),
            access_rules: None,
            host: Default::default(),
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
            clock_offset_us: 0,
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
    pub fn add_in_tier(&mut self, tier: &str, definitions: &str, dc: &str) -> usize {
        let at = self.add_with(|config| {
            config.tier = tier.into();
            config.tiers = serde_json::from_str(definitions).unwrap();
            config.failure_domain = [("DC".into(), dc.into())].into();
            config.limits.buckets = 60;
        });
        self.run(Duration::from_millis(600));
        at
    }

    pub fn start(&mut self, at: usize) {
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

    pub fn kill(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.instance = None;
        node.generation += 1;
        node.disk.close_all();
    }

    pub fn push(&mut self, to: usize, delay: u64, input: NodeInput) {
        self.last_input_id += 1;
        self.queue.push(Reverse((self.now + delay, self.last_input_id)));
        self.inputs.insert(self.last_input_id, (to, self.nodes[to].generation, input));
    }

    /// Advances the clock by `time` and delivers every input that becomes due.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time.as_nanos() as u64;
        while self.queue.peek().is_some_and(|Reverse((at, _))| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Lets `time` pass, and then gives each node one turn with all its inputs that are due, as if
    /// it had been busy meanwhile.
    pub fn run_busy(&mut self, time: Duration) {
        self.now += time.as_nanos() as u64;
        let mut due = BTreeMap::<usize, Vec<Event<Msg>>>::new();
        while let Some(&Reverse((_, id))) = self.queue.peek().filter(|next| next.0.0 <= self.now) {
            self.queue.pop();
            let (to, generation, input) = self.inputs.remove(&id).unwrap();
            if self.nodes[to].generation == generation {
                due.entry(to).or_default().extend(match input {
                    NodeInput::Event(event) => vec![*event],
                    NodeInput::Events(events) => events,
                    NodeInput::Wake => vec![Event::Tick],
                });
            }
        }
        for (to, events) in due {
            self.turn(to, 0, NodeInput::Events(events));
        }
    }

    /// Delivers the next input.
    pub fn step(&mut self) {
        let Reverse((at, id)) = self.queue.pop().expect("an input is pending");
        self.now = at;
        let (to, generation, input) = self.inputs.remove(&id).unwrap();
        if self.nodes[to].generation == generation {
            self.turn(to, id, input);
        }
    }

    pub fn turn(&mut self, to: usize, id: u64, input: NodeInput) {
        let node = &mut self.nodes[to];
        let wall = Wall((EPOCH_US + self.now / 1000).wrapping_add_signed(node.clock_offset_us));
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

    pub fn apply_effect(&mut self, from: usize, effect: Effect<Msg>) {
        match effect {
            Effect::Send { to, msg, .. } if *to.0 == *"operator" => {
                self.operator_replies.push(msg.into_body());
            }
            Effect::Send { to, msg, .. } => {
                let Some(at) = self.nodes.iter().position(|n| *n.config.address == *to.0) else {
                    return;
                };
                self.rpc_messages += u32::from(msg.body().is_rpc());
                for item in &msg.items {
                    if let Body::Request(Request { boot: Some(_), kind, .. }) = item
                        && matches!(kind, RequestKind::WaitRingApplied { .. })
                    {
                        *self.nodes[from].ring_reached_requests.entry(at).or_default() += 1;
                    }
                }
                if self.nodes[from].unreachable.contains(&at) {
                    return;
                }
                let Some(msg) = without_dropped(msg, self.nodes[from].drops_outgoing) else {
                    return;
                };
                let mut bytes = Vec::new();
                msg.encode(&mut bytes);
                let mut msg = Msg::decode(Bytes::from(bytes)).unwrap();
                if let [Body::Raft(messages)] = &mut msg.items[..] {
                    messages.retain(|(group, m)| !(self.nodes[at].drops_raft)(*group, m));
                }
                let address = PeerAddr::new(self.nodes[from].config.address.as_str());
                let is_delayed = self.nodes[from].delay_requests_to == Some(at)
                    && matches!(msg.body(), Body::Request(_));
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
    pub fn deliver_delayed(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.delay_requests_to = None);
        for (at, event) in std::mem::take(&mut self.delayed) {
            self.push(at, 0, NodeInput::Event(Box::new(event)));
        }
    }

    /// Transfers the leadership of `group` to node `to`, and asserts that it leads one second
    /// later.
    pub fn transfer_leadership(&mut self, group: GroupId, to: usize) {
        self.transfer_leadership_within(group, to, Duration::from_secs(1));
    }

    pub fn transfer_leadership_within(&mut self, group: GroupId, to: usize, time: Duration) {
        let id = self.state(to, |s| s.env.instance_id());
        let leader = self.leaders(group)[0];
        let instance = self.nodes[leader].instance.as_ref().unwrap().state().clone();
        instance.borrow_mut().replicas.group_mut(group).unwrap().transfer_leader(id);
        self.run(time);
        assert_eq!(self.leaders(group), [to]);
    }

    pub fn flushed(&mut self, at: usize, conn: ConnId, bytes: usize) {
        let flushed = Event::Flushed { conn, bytes };
        self.push(at, MS, NodeInput::Event(Box::new(flushed)));
    }

    /// Makes a stalled client read its pending output and keep reading from now on.
    pub fn resume_reading(&mut self, at: usize, conn: ConnId) {
        let unread = self.nodes[at].unread.remove(&conn).unwrap_or_default();
        self.flushed(at, conn, unread);
    }

    /// Opens an admin connection and logs in as the superuser.
    pub fn connect(&mut self, at: usize, conn: ConnId) {
        self.begin_login(at, conn);
        self.run(Duration::from_secs(1));
    }

    /// Like [`World::connect`], but does not advance the clock.
    pub fn begin_login(&mut self, at: usize, conn: ConnId) {
        let accepted = Event::Accepted { conn, kind: ConnKind::Admin, remote: "x".into() };
        self.push(at, 0, NodeInput::Event(Box::new(accepted)));
        let startup = [&[0, 0, 0, 20, 0, 3, 0, 0][..], b"user\0admin\0\0"].concat();
        self.send(at, conn, startup);
    }

    /// Sends a simple query and discards the connection's earlier output. Does not advance the
    /// clock.
    pub fn query(&mut self, at: usize, conn: ConnId, sql: &str) {
        let len = (sql.len() as u32 + 5).to_be_bytes();
        self.send(at, conn, [b"Q", &len[..], sql.as_bytes(), b"\0"].concat());
    }

    pub fn send(&mut self, at: usize, conn: ConnId, bytes: Vec<u8>) {
        self.nodes[at].output.remove(&conn);
        let event = Event::Bytes { conn, bytes: bytes.into() };
        self.push(at, 0, NodeInput::Event(Box::new(event)));
    }

    /// Returns the connection's output since the last request, reduced to printable ASCII, and the
    /// time of the last write. Returns `None` if there has been no output.
    pub fn response(&self, at: usize, conn: ConnId) -> Option<(String, u64)> {
        let (bytes, when) = self.nodes[at].output.get(&conn)?;
        let printable = bytes.iter().filter(|byte| (32..127).contains(*byte));
        Some((printable.map(|byte| char::from(*byte)).collect(), *when))
    }

    /// Returns whether the connection's output since the last request ends with `ReadyForQuery`.
    pub fn is_ready(&self, at: usize, conn: ConnId) -> bool {
        let output = self.nodes[at].output.get(&conn);
        let last = output.and_then(|(bytes, _)| bytes.last_chunk::<6>());
        last.is_some_and(|message| message.starts_with(b"Z\0\0\0\x05"))
    }

    /// Sends a query, runs the cluster for one second and returns whether the response contains
    /// `text`.
    pub fn returns(&mut self, at: usize, conn: ConnId, sql: &str, text: &str) -> bool {
        self.query(at, conn, sql);
        self.run(Duration::from_secs(1));
        self.received(at, conn, text)
    }

    /// Returns whether the connection's output since the last request contains `text`.
    pub fn received(&self, at: usize, conn: ConnId, text: &str) -> bool {
        self.response(at, conn).is_some_and(|(output, _)| output.contains(text))
    }

    /// Runs the statements in order and asserts that each response contains the paired text.
    pub fn expect(&mut self, at: usize, conn: ConnId, statements: &[(&str, &str)]) {
        for (sql, text) in statements {
            assert!(self.returns(at, conn, sql, text), "{sql}: {:?}", self.response(at, conn));
        }
    }

    /// Asserts that every instance's indexes and counters agree with its rows, and that replicas
    /// with the same applied index have the same state digest.
    pub fn check_stores(&self) {
        let mut digests = BTreeMap::new();
        for node in &self.nodes {
            let instance = node.instance.as_ref().unwrap();
            assert_eq!(instance.check_stores(), Ok(()));
            instance.state_digests(&|_, _| true, &mut |group, applied, digest| {
                assert_eq!(*digests.entry((group, applied)).or_insert(digest), digest);
            });
        }
    }

    pub fn usage(&self, at: usize) -> basalt_core::views::sim_view::HeldResources {
        self.nodes[at].instance.as_ref().unwrap().held_resources()
    }

    pub fn state<T>(&self, at: usize, read: impl FnOnce(&State) -> T) -> T {
        read(&self.nodes[at].instance.as_ref().unwrap().state().borrow())
    }

    /// Returns the number of instances that node `at` considers online.
    pub fn online_count(&self, at: usize) -> usize {
        self.state(at, |s| {
            let ring = &s.replicas.ring.as_ref().unwrap().state;
            ring.instances.values().filter(|i| i.current.state == InstanceState::Online).count()
        })
    }

    pub fn voters(&self, at: usize, group: GroupId) -> Vec<u64> {
        self.state(at, |s| {
            s.replicas.group(group).unwrap().membership().voters.iter().map(|v| v.0).collect()
        })
    }

    pub fn leaders(&self, group: GroupId) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|at| self.nodes[*at].instance.is_some())
            .filter(|at| {
                self.state(*at, |s| s.replicas.group(group).is_some_and(|g| g.is_leader()))
            })
            .collect()
    }
}

/// Returns the number of buckets that node `at` owns as a replica set leader, or 0 if it is not a
/// leader.
pub fn served_buckets(world: &World, at: usize) -> usize {
    world.state(at, |s| {
        let shard = s.replicas.shard.as_ref().unwrap();
        let is_leader = shard.group.is_leader();
        (1..=3000).filter(|b| is_leader && shard.ledger.owns(BucketId(*b))).count()
    })
}

/// Returns `count` single-instance replica sets with 1,000 rows of `account` balanced over them.
/// Connection 1 is connected to every instance.
pub fn replica_sets(count: usize) -> World {
    const A: ConnId = ConnId(1);
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_millis(300));
    world.connect(0, A);
    assert!(world.returns(0, A, "alter system set governor_move_buckets = true", "ALTER SYSTEM"));
    let create = "create table account (id int primary key, owner text, balance bigint); create index on account (owner)";
    assert!(world.returns(0, A, create, "CREATE INDEX"), "{:?}", world.response(0, A));
    let insert = "insert into account select g, 'o' || g % 10, 100 from generate_series(1, 1000) g";
    assert!(world.returns(0, A, insert, "INSERT 0 1000"));
    for at in 1..count {
        world.add(1);
        world.run(Duration::from_millis(500));
        world.connect(at, A);
    }
    for _ in 0..200 {
        let counts: Vec<usize> = (0..count).map(|at| served_buckets(&world, at)).collect();
        if counts.iter().all(|n| *n >= 3000 / count) {
            world.run(Duration::from_secs(1));
            return world;
        }
        world.run(Duration::from_millis(100));
    }
    let counts: Vec<usize> = (0..count).map(|at| served_buckets(&world, at)).collect();
    panic!("buckets were not rebalanced: {counts:?}");
}

/// A way to store a table, over which the tests of operational faults vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableKind {
    Sharded,
    Cold,
    Home,
}

impl TableKind {
    pub const ALL: [TableKind; 3] = [TableKind::Sharded, TableKind::Cold, TableKind::Home];

    /// Returns the statements that create a table of this kind with the name and columns
    /// `definition`. Each must be sent on its own.
    pub fn statements(self, definition: &str) -> [String; 2] {
        let placement = if self == TableKind::Home { "home" } else { "sharded" };
        let engine = if self == TableKind::Cold { "using vinyl" } else { "" };
        [
            format!("alter system set default_placement = {placement}"),
            format!("create table {definition} {engine}"),
        ]
    }

    /// Runs [`TableKind::statements`] on the connection `conn` of node 0.
    pub fn create(self, world: &mut World, conn: ConnId, definition: &str) {
        let [place, create] = self.statements(definition);
        world.expect(0, conn, &[(&place, "ALTER SYSTEM"), (&create, "CREATE TABLE")]);
    }
}

/// Returns `sets` replica sets of `factor` instances, which share 120 buckets and have the limits
/// that `change` sets. Connection 1 is connected to node 0.
pub fn cluster_of(sets: u8, factor: u8, change: impl Fn(&mut Limits)) -> World {
    let mut world = World::new();
    for _ in 0..sets * factor {
        world.add_with(|config| {
            (config.replication_factor, config.limits.buckets) = (factor, 120);
            change(&mut config.limits);
        });
        world.run(Duration::from_secs(1));
    }
    world.run(Duration::from_secs(3));
    world.connect(0, ConnId(1));
    world
}

/// Applies `change` to the limits of every instance, now and after its restarts.
pub fn change_limits(world: &mut World, change: impl Fn(&mut Limits)) {
    for node in &mut world.nodes {
        change(&mut node.config.limits);
        change(&mut node.instance.as_ref().unwrap().state().borrow_mut().env.config.limits);
    }
}

/// Makes transactions spill at `bytes` if they have several writes, and replicas flush their
/// intents.
pub fn spill_early(world: &mut World, bytes: u64) {
    change_limits(world, |limits| (limits.cold.spill_at, limits.cold.stage_at) = (bytes, 0));
    let entry_rows = if bytes == 1 { 1 } else { 8 };
    change_limits(world, |limits| limits.entry_rows = entry_rows);
    for node in &world.nodes {
        let transactions = &mut node.instance.as_ref().unwrap().state().borrow_mut().transactions;
        *transactions = std::mem::take(transactions).with_entry_rows(entry_rows);
    }
}

/// Asserts that the global indexes match their tables, and returns how many there are.
pub fn audit(world: &mut World) -> usize {
    world.run(Duration::from_millis(500));
    let instances = world.nodes.iter().filter_map(|node| node.instance.as_ref());
    IndexAudit::check(instances.filter_map(|instance| instance.audit_global_indexes())).unwrap()
}

/// Removes the items of `msg` that `drops` selects, and returns the rest, if any. A deferred
/// request that travels with other items is not passed to `drops`, because it costs no message of
/// its own.
fn without_dropped(mut msg: Msg, drops: fn(&Body) -> bool) -> Option<Msg> {
    let is_deferred =
        |item: &Body| matches!(item, Body::Request(request) if request.kind.may_be_deferred());
    let has_urgent = !msg.items.iter().all(is_deferred);
    msg.items.retain(|item| has_urgent && is_deferred(item) || !drops(item));
    (!msg.items.is_empty()).then_some(msg)
}
