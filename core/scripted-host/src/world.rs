//! The nodes, the event queue and the execution of effects.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_core::base::{ConnId, GroupId};
use basalt_core::consensus::raft::Message;
use basalt_core::message::{Body, Request, RequestKind};
use basalt_core::plugin::abi::network::NetworkResult;
use basalt_core::plugin::abi::protocol::encode;
use basalt_core::runtime::{
    DiskError, DiskErrorKind, DiskOp, DiskResult, Effect, Event, Mono, Now, OpenMode, PeerAddr,
    PluginExchange, StopReason, Wall,
};
use basalt_core::{ColdLimits, Config, Instance, Limits, Msg, Times};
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

impl From<Event<Msg>> for NodeInput {
    fn from(event: Event<Msg>) -> NodeInput {
        NodeInput::Event(Box::new(event))
    }
}

/// A simulated machine: its instance (`None` while killed), its disk and its injected faults.
pub struct Node {
    pub instance: Option<Instance>,
    pub disk: ModelDisk,
    pub config: Config,
    /// The id of the most recently requested wake-up. Earlier wake-ups are superseded and ignored.
    wake_id: u64,
    /// The number of times the instance has been started. Varies the random seed between runs.
    start_count: u64,
    pub stopped: Option<StopReason>,
    /// The nodes that this node cannot reach: messages from this node to them are dropped.
    pub unreachable: Vec<usize>,
    /// The killed nodes whose links this node has seen fail, under [`World::reports_broken_links`].
    broken_links: BTreeSet<usize>,
    /// The bytes of the messages that this node has sent and received.
    pub peer_bytes: u64,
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
    /// Whether the files of cold tables cannot be created, for lack of space.
    pub fail_cold_create: bool,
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
            DiskOp::Open { path, mode, .. }
                if self.fail_cold_create
                    && *mode != OpenMode::Existing
                    && path.starts_with("cold/") =>
            {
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
#[derive(Default)]
pub struct World {
    /// The simulated time, in nanoseconds.
    pub now: u64,
    /// Varies the random seeds of all instances.
    pub seed: u64,
    /// The locale with which the first instance creates the cluster.
    pub locale: basalt_core::config::InitialLocale,
    pub nodes: Vec<Node>,
    /// The pending inputs by time and ID, each with its node and that node's generation.
    pub queue: BTreeMap<(u64, u64), (usize, u64, NodeInput)>,
    pub last_input_id: u64,
    /// The requests held back by [`Node::delay_requests_to`], each with its destination node.
    pub delayed: Vec<(usize, Event<Msg>)>,
    /// The time that a message takes between two nodes, in nanoseconds.
    pub latency: u64,
    /// The additional latency between different failure domains, in nanoseconds.
    pub remote_latency: u64,
    /// Whether the first message to a killed node makes the sender see its link fail.
    pub reports_broken_links: bool,
    /// The minimum delay between a turn and the wake-up that it requests, in nanoseconds, even if
    /// work is pending. A nonzero value makes time-sliced work take simulated time.
    pub turn_time: u64,
    /// The blocks of all cold files, from which the consistency checks read.
    pub archive: Archive,
    /// The number of messages with requests or responses that nodes have sent to each other.
    pub rpc_messages: u64,
    /// The number of Raft appends of replica sets, and of their acknowledgments.
    pub replication_messages: u64,
    /// The messages that nodes have sent to the address `operator`.
    pub operator_replies: Vec<Body>,
}

impl World {
    /// Creates a cluster without nodes.
    pub fn new() -> World {
        World { latency: MS, ..World::default() }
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
            has_default_factor: false,
            locale: self.locale.clone(),
            // Most tests are about distribution, so their plain tables must not stay together.
            parameters: [
                ("default_placement".into(), "sharded".into()),
                ("degraded_writes".into(), "true".into()),
            ]
            .into(),
            failure_domain: [("DC".to_owned(), format!("dc{number}"))].into(),
            // A follower that misses a snapshot receives it, so that small tests reach transfers.
            limits: Limits {
                wal_segment: 1 << 16,
                catch_up_log: 0,
                cold: ColdLimits::tiny(),
                replay_bytes: REPLAY_BYTES.get(),
                skips_tentative_reservations: !RESERVES_NEW_QUERIES.get(),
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
            broken_links: BTreeSet::new(),
            peer_bytes: 0,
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
            fail_cold_create: false,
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

    /// Starts a new instance on the disk of node `at`.
    pub fn start(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.generation += 1;
        node.stopped = None;
        node.start_count += 1;
        let mut seed = [at as u8; 32];
        seed[0] = node.start_count as u8;
        // Instances with equal seeds would draw the same UUID, so all bits of the index count.
        let salt = (self.seed ^ (at as u64 >> 8)).to_le_bytes();
        for (byte, salt) in seed[24..].iter_mut().zip(salt) {
            *byte ^= salt;
        }
        node.instance
            .insert(Instance::new(node.config.clone(), seed))
            .archive_cold_files(&self.archive);
        self.push(at, 0, Event::Boot);
    }

    /// Ends the process of node `at`. Its disk keeps all writes, even those without a sync.
    pub fn kill(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.instance = None;
        node.generation += 1;
        node.disk.close_all();
    }

    /// Schedules `input` for node `to` after `delay` nanoseconds.
    pub fn push(&mut self, to: usize, delay: u64, input: impl Into<NodeInput>) {
        self.last_input_id += 1;
        let entry = (to, self.nodes[to].generation, input.into());
        self.queue.insert((self.now + delay, self.last_input_id), entry);
    }

    /// Advances the clock by `time` and delivers every input that becomes due.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time.as_nanos() as u64;
        while self.queue.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Lets `time` pass, and then gives each node one turn with all its inputs that are due, as if
    /// it had been busy meanwhile. Returns the nodes that had such inputs.
    pub fn run_busy(&mut self, time: Duration) -> Vec<usize> {
        self.now += time.as_nanos() as u64;
        let mut due = BTreeMap::<usize, Vec<Event<Msg>>>::new();
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= self.now) {
            let (to, generation, input) = next.remove();
            if self.nodes[to].generation == generation {
                due.entry(to).or_default().extend(match input {
                    NodeInput::Event(event) => vec![*event],
                    NodeInput::Events(events) => events,
                    NodeInput::Wake => vec![Event::Tick],
                });
            }
        }
        let busy = due.keys().copied().collect();
        for (to, events) in due {
            self.turn(to, 0, NodeInput::Events(events));
        }
        busy
    }

    /// Delivers the next input.
    pub fn step(&mut self) {
        let ((at, id), (to, generation, input)) = self.queue.pop_first().expect("a pending input");
        self.now = at;
        if self.nodes[to].generation == generation {
            self.turn(to, id, input);
        }
    }

    fn turn(&mut self, to: usize, id: u64, input: NodeInput) {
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

    fn apply_effect(&mut self, from: usize, effect: Effect<Msg>) {
        match effect {
            Effect::Send { to, msg, .. } if *to.0 == *"operator" => {
                self.operator_replies.push(msg.into_body());
            }
            Effect::Send { to, msg, .. } => {
                if let Some(to) = self.node_with_address(&to.0) {
                    self.count_message(from, to, &msg);
                    self.send_message(from, to, msg);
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
                self.push(from, delay, Event::DiskDone { op, result });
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
                self.push(from, 0, Event::Closed { conn });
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

    fn node_with_address(&self, address: &str) -> Option<usize> {
        // A search is slow among thousands of nodes, and most keep their initial address.
        let number = address.strip_prefix('i').and_then(|rest| rest.strip_suffix(":3301"));
        let initial = number.and_then(|number| number.parse::<usize>().ok()?.checked_sub(1));
        let has_address =
            |at: &usize| self.nodes.get(*at).is_some_and(|node| node.config.address == address);
        initial.filter(has_address).or_else(|| (0..self.nodes.len()).find(has_address))
    }

    fn count_message(&mut self, from: usize, to: usize, msg: &Msg) {
        self.rpc_messages += u64::from(msg.body().is_rpc());
        for item in &msg.items {
            match item {
                Body::Request(Request {
                    boot: Some(_),
                    kind: RequestKind::WaitRingApplied { .. },
                    ..
                }) => {
                    *self.nodes[from].ring_reached_requests.entry(to).or_default() += 1;
                }
                Body::Raft(messages) => {
                    let of_sets = messages.iter().filter(|(group, _)| *group != GroupId::RING);
                    let count = of_sets.filter(|(_, message)| message.is_replication()).count();
                    self.replication_messages += count as u64;
                }
                _ => {}
            }
        }
    }

    /// Schedules the delivery of `msg` through its wire format, unless a fault drops or delays it.
    fn send_message(&mut self, from: usize, to: usize, msg: Msg) {
        let (sender, recipient) = (&self.nodes[from], &self.nodes[to]);
        if sender.unreachable.contains(&to) {
            return;
        }
        let is_remote = sender.config.failure_domain != recipient.config.failure_domain;
        let latency = self.latency + if is_remote { self.remote_latency } else { 0 };
        if self.reports_broken_links && recipient.instance.is_none() {
            let peer = PeerAddr::new(recipient.config.address.as_str());
            if self.nodes[from].broken_links.insert(to) {
                self.push(from, latency, Event::LinkDown { peer });
            }
            return;
        }
        let Some(msg) = without_dropped(msg, sender.drops_outgoing) else { return };
        let mut bytes = Vec::new();
        msg.encode(&mut bytes);
        let size = bytes.len() as u64;
        let mut msg = Msg::decode(Bytes::from(bytes)).unwrap();
        if let [Body::Raft(messages)] = &mut msg.items[..] {
            messages.retain(|(group, message)| !(recipient.drops_raft)(*group, message));
        }
        let is_delayed =
            sender.delay_requests_to == Some(to) && matches!(msg.body(), Body::Request(_));
        let event = Event::Peer { from: PeerAddr::new(sender.config.address.as_str()), msg };
        self.nodes[from].peer_bytes += size;
        self.nodes[to].peer_bytes += size;
        if is_delayed {
            self.delayed.push((to, event));
        } else {
            self.push(to, latency, event);
        }
    }

    /// Answers the request `number` in the [`Node::network_requests`] of node `at`.
    pub fn complete_network_request(&mut self, at: usize, number: u64, result: &NetworkResult) {
        let (exchange, message) = (PluginExchange::Outbound(number), encode(result).into());
        self.push(at, 0, Event::Plugin { exchange, message });
    }

    /// Delivers all delayed requests and stops delaying new ones.
    pub fn deliver_delayed(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.delay_requests_to = None);
        for (at, event) in std::mem::take(&mut self.delayed) {
            self.push(at, 0, event);
        }
    }

    /// Tells node `at` after a millisecond that its client has read `bytes` bytes.
    pub fn flushed(&mut self, at: usize, conn: ConnId, bytes: usize) {
        self.push(at, MS, Event::Flushed { conn, bytes });
    }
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

thread_local! {
    static REPLAY_BYTES: Cell<usize> = Cell::new(Limits::default().replay_bytes);
    static RESERVES_NEW_QUERIES: Cell<bool> = const { Cell::new(false) };
}

/// Makes the instances that this thread adds from now on reserve the keys of new queries, as a
/// server does. Other tests do without that, because all their queries are new.
pub fn reserve_new_queries() {
    RESERVES_NEW_QUERIES.set(true);
}

/// Makes the instances that this thread adds from now on neither replay blocks nor learn to reserve.
///
/// Their clients see each conflict and deadlock, as those of a block that cannot be replayed do. A
/// test of the validation or of the locks needs that, because a replay would hide what they decide.
pub fn disable_replays() {
    REPLAY_BYTES.set(0);
}
