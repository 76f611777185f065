//! A light host for thousands of instances: fixed latencies, no faults other than crashes, one
//! active client. It also runs the targets of copies and the reference instances.
//!
//! Time advances in steps of [`STEP_NS`], and an instance handles all events of a step in one turn.
//! Turns take no simulated time, so the results say nothing about the CPU load of the ring leader.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::backup::worker::Worker;
use basalt_core::base::format::probe;
use basalt_core::base::{ConnId, GroupId};
use basalt_core::message::Body;
use basalt_core::pgwire::client::{self, Client, ClientEvent, Reply};
use basalt_core::plugin::abi;
use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::{decode, encode};
use basalt_core::runtime::{
    ConnKind, Effect, Event, Mono, Now, PeerAddr, PluginExchange, Rng, Wall,
};
use basalt_core::storage::lsm::Archive;
use basalt_core::{Config, Instance, Limits, Msg, Times};
use bytes::{Bytes, BytesMut};

use crate::disk::{Disk, PowerLoss};
use crate::workload::wire::start_connection;

/// The duration of a disk operation, and the latency within a data center.
const STEP_NS: u64 = 500_000;
/// The latency between data centers.
const DC_LATENCY_NS: u64 = 4 * STEP_NS;
pub const DCS: u16 = 3;
/// The simulated time after which a statement counts as unanswered.
const STATEMENT_NS_MAX: u64 = 600_000_000_000;

struct Machine {
    /// The running instance, or `None` after a crash.
    instance: Option<Instance>,
    address: PeerAddr,
    disk: Disk,
    /// The crashed machines whose links are known to be down.
    broken_links: BTreeSet<u16>,
    /// The bytes of peer messages sent and received while traffic was measured.
    bytes: u64,
}

/// The instances, numbered from 0. Instance `k` is in data center `k % 3`.
pub struct Cluster {
    pub now_ns: u64,
    rng: Rng,
    /// The limits of the instances that start from now on.
    pub limits: Limits,
    replication_factor: u8,
    machines: Vec<Machine>,
    /// The blocks of all cold files, which [`Cluster::check_stores`] reads instead of the disks.
    archive: Archive,
    /// The events of each step and machine.
    queue: BTreeMap<(u64, u16), Vec<Event<Msg>>>,
    /// The open connections with their machines, oldest first. Requests use the last one.
    clients: Vec<(u16, ConnId, Client)>,
    /// The ID of the latest connection.
    conn: ConnId,
    /// The requests for connections to other servers, each with its machine and its number.
    network_requests: Vec<(u16, u64, NetworkRequest)>,
    /// The database of new connections.
    pub database: &'static str,
    /// The objects that the machines' workers can restore.
    pub backup_objects: BTreeMap<String, Bytes>,
    backup_workers: BTreeMap<u16, Worker>,
    is_measuring: bool,
    /// The requests and responses that have been sent.
    pub rpc_messages: u64,
    /// The Raft appends of replica sets that have been sent, and their acknowledgments.
    pub replication_messages: u64,
}

impl Cluster {
    pub fn new(seed: u64, buckets: u16, replication_factor: u8) -> Cluster {
        Cluster {
            now_ns: 0,
            rng: Rng::from_u64(seed),
            limits: Limits {
                wal_segment: 64 << 10,
                log_before_snapshot: 256 << 10,
                buckets,
                ..Limits::default()
            },
            replication_factor,
            machines: Vec::new(),
            archive: Archive::default(),
            queue: BTreeMap::new(),
            clients: Vec::new(),
            conn: ConnId(0),
            network_requests: Vec::new(),
            database: "basalt",
            backup_objects: BTreeMap::new(),
            backup_workers: BTreeMap::new(),
            is_measuring: false,
            rpc_messages: 0,
            replication_messages: 0,
        }
    }

    /// Starts instances until there are `count`.
    pub fn grow_to(&mut self, count: u16) {
        for node in self.machines.len() as u16..count {
            self.machines.push(Machine {
                address: PeerAddr::new(format!("{node}:3301")),
                instance: None,
                disk: Disk::new(self.rng.fork("disk")),
                broken_links: BTreeSet::new(),
                bytes: 0,
            });
            self.boot(node);
        }
    }

    fn boot(&mut self, node: u16) {
        let (config, mut seed) =
            (config(node, self.limits.clone(), self.replication_factor), [0; 32]);
        self.rng.fill(&mut seed);
        let instance = &mut self.machines[usize::from(node)].instance;
        instance.insert(Instance::new(config, seed)).archive_cold_files(&self.archive);
        self.push(node, self.now_ns, Event::Boot);
    }

    /// Makes `node` lose power, and starts it again at once.
    pub fn restart(&mut self, node: u16) {
        self.queue.retain(|(_, to), _| *to != node);
        self.network_requests.retain(|(from, ..)| *from != node);
        self.backup_workers.remove(&node);
        self.clients.retain(|(connected, ..)| *connected != node);
        let machine = &mut self.machines[usize::from(node)];
        machine.disk.power_failed(PowerLoss::generate(&mut self.rng));
        let (peer, at_ns) = (machine.address.clone(), self.now_ns + DC_LATENCY_NS);
        for other in (0..self.machines.len() as u16).filter(|other| *other != node) {
            self.push(other, at_ns, Event::LinkDown { peer: peer.clone() });
            self.push(other, at_ns, Event::LinkUp { peer: peer.clone() });
        }
        self.boot(node);
    }

    /// Returns whether `node` accepts clients.
    pub fn is_ready(&self, node: u16) -> bool {
        self.machines[usize::from(node)].instance.as_ref().is_some_and(Instance::is_ready)
    }

    /// Checks that the rows, indexes and memory accounting of every instance are consistent.
    pub fn check_stores(&self) -> Result<(), String> {
        let mut instances = self.machines.iter().filter_map(|machine| machine.instance.as_ref());
        instances.try_for_each(Instance::check_stores)
    }

    /// Takes the requests for connections to other servers, each with its machine and its number.
    pub fn take_network_requests(&mut self) -> Vec<(u16, u64, NetworkRequest)> {
        std::mem::take(&mut self.network_requests)
    }

    pub fn complete_network_request(&mut self, node: u16, number: u64, result: &NetworkResult) {
        let (exchange, message) = (PluginExchange::Outbound(number), encode(result).into());
        self.push(node, self.now_ns, Event::Plugin { exchange, message });
    }

    pub fn crash_data_center(&mut self, dc: u16) {
        let machines = self.machines.iter_mut().skip(dc.into()).step_by(DCS.into());
        machines.for_each(|machine| machine.instance = None);
    }

    /// Runs for `duration_ns`, and returns the bytes per second that an instance sends and receives
    /// on average, not counting the voters of the ring.
    pub fn measure_traffic(&mut self, duration_ns: u64) -> Result<u64, String> {
        self.is_measuring = true;
        self.run_for(duration_ns)?;
        self.is_measuring = false;
        let (mut bytes, mut count) = (0, 0);
        for machine in &mut self.machines {
            let mut is_voter = false;
            machine.instance.iter().for_each(|instance| {
                instance.members(Now::default(), &mut |member| {
                    is_voter |= member.group == GroupId::RING && member.is_voter;
                });
            });
            bytes += std::mem::take(&mut machine.bytes) * u64::from(!is_voter);
            count += u64::from(!is_voter);
        }
        Ok(bytes / count.max(1) * 1_000_000_000 / duration_ns)
    }

    /// Returns the total length of the logs of the replica sets, in entries.
    pub fn log_entries(&self) -> u64 {
        let mut entries = 0;
        for instance in self.machines.iter().filter_map(|machine| machine.instance.as_ref()) {
            instance.members(Now::default(), &mut |member| {
                if member.is_leader && member.group != GroupId::RING {
                    entries += member.last.0;
                }
            });
        }
        entries
    }

    /// Replaces the client's connection with one to the admin socket of `node`.
    pub fn connect(&mut self, node: u16) -> Result<(), String> {
        self.disconnect();
        self.add_connection(node)
    }

    /// Closes the newest connection, if there is one.
    pub fn disconnect(&mut self) {
        if let Some((node, conn, _)) = self.clients.pop() {
            self.push(node, self.now_ns, Event::Closed { conn });
        }
    }

    /// Opens another connection to `node`, which serves the requests until it is closed.
    pub fn add_connection(&mut self, node: u16) -> Result<(), String> {
        let (client, startup) = start_connection(self.database);
        self.conn.0 += 1;
        self.clients.push((node, self.conn, client));
        let (conn, kind, remote) = (self.conn, ConnKind::Admin, "client".into());
        self.push(node, self.now_ns, Event::Accepted { conn, kind, remote });
        self.send_bytes(startup);
        match self.wait_for(|cluster| Ok(cluster.take_event()))? {
            ClientEvent::Ready => Ok(()),
            other => Err(format!("unexpected {other:?}")),
        }
    }

    /// Runs `sql` as a simple query, and waits for its reply.
    pub fn query(&mut self, sql: &str) -> Result<Reply, String> {
        self.send_query(sql);
        self.wait_for(Cluster::take_reply).map_err(|error| format!("{error}: {sql}"))
    }

    /// Sends `sql` as a simple query. Panics if the client is not connected.
    pub fn send_query(&mut self, sql: &str) {
        let mut bytes = BytesMut::new();
        client::query(&mut bytes, sql);
        self.send_bytes(bytes);
    }

    /// Returns the reply to the last query if it has arrived. Fails if the connection has ended.
    pub fn take_reply(&mut self) -> Result<Option<Reply>, String> {
        match self.take_event() {
            None => Ok(None),
            Some(ClientEvent::Reply(reply)) => Ok(Some(reply)),
            Some(other) => Err(format!("unexpected {other:?}")),
        }
    }

    fn take_event(&mut self) -> Option<ClientEvent> {
        self.clients.last_mut()?.2.event()
    }

    /// Sends `bytes` on the newest connection. Panics if there is none.
    pub fn send_bytes(&mut self, bytes: BytesMut) {
        let (node, conn, _) = self.clients.last().expect("the client is connected");
        self.push(*node, self.now_ns, Event::Bytes { conn: *conn, bytes: bytes.freeze() });
    }

    /// Advances the time until `poll` returns a value.
    pub fn wait_for<T>(
        &mut self,
        poll: impl Fn(&mut Cluster) -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        for _ in 0..STATEMENT_NS_MAX / STEP_NS {
            self.run_for(STEP_NS)?;
            if let Some(value) = poll(self)? {
                return Ok(value);
            }
        }
        Err("no response".to_owned())
    }

    /// Advances the time by `duration_ns`. Fails if an instance stops.
    pub fn run_for(&mut self, duration_ns: u64) -> Result<(), String> {
        let (end_ns, mut effects) = (self.now_ns + duration_ns, Vec::new());
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end_ns) {
            let ((at_ns, node), events) = next.remove_entry();
            self.now_ns = at_ns;
            let Some(instance) = &mut self.machines[usize::from(node)].instance else { continue };
            let now = Now { mono: Mono(at_ns), wall: Wall(1_700_000_000_000_000 + at_ns / 1_000) };
            events.into_iter().for_each(|event| instance.step(now, event, &mut effects));
            instance.end_turn(now, &mut effects);
            effects.drain(..).try_for_each(|effect| self.execute(node, effect))?;
        }
        self.now_ns = end_ns;
        // This cluster has the newest format, even while a simulated one awaits its upgrade.
        probe::take_newest_encoded();
        Ok(())
    }

    /// Schedules `event` for the first step that is at or after `at_ns` and has not begun.
    fn push(&mut self, node: u16, at_ns: u64, event: Event<Msg>) {
        let at_ns = at_ns.max(self.now_ns + 1).next_multiple_of(STEP_NS);
        self.queue.entry((at_ns, node)).or_default().push(event);
    }

    fn execute(&mut self, node: u16, effect: Effect<Msg>) -> Result<(), String> {
        match effect {
            Effect::Send { to, msg, .. } => self.send(node, to, msg),
            Effect::Write { conn, bytes } => {
                self.push(node, self.now_ns, Event::Flushed { conn, bytes: bytes.len() });
                if let Some((.., client)) = self.clients.iter_mut().find(|(_, id, _)| *id == conn) {
                    client
                        .receive(bytes, &mut BytesMut::new())
                        .map_err(|error| error.to_string())?;
                }
            }
            Effect::Disk { op, operation } => {
                let result = self.machines[usize::from(node)].disk.execute_now(operation);
                self.push(node, self.now_ns, Event::DiskDone { op, result });
            }
            Effect::Wake { at } => self.push(node, at.0, Event::Tick),
            Effect::Stop(reason) => return Err(format!("instance {node} stopped: {reason:?}")),
            Effect::Plugin { exchange: PluginExchange::Outbound(number), message } => {
                let request = decode(&message).expect("an instance encodes its requests correctly");
                match request {
                    NetworkRequest::BackupTask { task, input } => {
                        let result = Ok(self.step_backup_task(node, task, input.into()));
                        self.complete_network_request(node, number, &result);
                    }
                    request => self.network_requests.push((node, number, request)),
                }
            }
            Effect::Plugin { .. }
            | Effect::Close { .. }
            | Effect::Throttle { .. }
            | Effect::Inspected { .. } => {}
        }
        Ok(())
    }

    /// Advances a task of a restore on `node`. Its grant is the name of its object.
    fn step_backup_task(&mut self, node: u16, task: u64, input: Bytes) -> abi::protocol::Reply {
        let objects = &self.backup_objects;
        let open = |grant: Bytes| {
            let name = String::from_utf8_lossy(&grant).into_owned();
            let object = objects.get(&name).cloned();
            Ok(BTreeMap::from_iter(object.map(|object| (name, object))))
        };
        let output = self.backup_workers.entry(node).or_default().step(task, input, open);
        abi::protocol::Reply::Bytes(output.into())
    }

    fn send(&mut self, from: u16, peer: PeerAddr, msg: Msg) {
        let to: u16 =
            peer.0.split(':').next().and_then(|k| k.parse().ok()).expect("a known address");
        let at_ns = self.now_ns + if from % DCS == to % DCS { STEP_NS } else { DC_LATENCY_NS };
        if self.machines[usize::from(to)].instance.is_none() {
            if self.machines[usize::from(from)].broken_links.insert(to) {
                self.push(from, at_ns, Event::LinkDown { peer });
            }
            return;
        }
        self.rpc_messages += u64::from(msg.body().is_rpc());
        if let Body::Raft(messages) = msg.body() {
            let replicated = messages
                .iter()
                .filter(|(group, message)| *group != GroupId::RING && message.is_replication());
            self.replication_messages += replicated.count() as u64;
        }
        if self.is_measuring {
            let mut bytes = Vec::new();
            msg.encode(&mut bytes);
            for node in [from, to] {
                self.machines[usize::from(node)].bytes += bytes.len() as u64;
            }
        }
        let from = self.machines[usize::from(from)].address.clone();
        self.push(to, at_ns, Event::Peer { from, msg });
    }
}

/// Returns the configuration of instance `node`, with production timeouts.
fn config(node: u16, limits: Limits, replication_factor: u8) -> Config {
    Config {
        address: format!("{node}:3301"),
        pg_address: format!("{node}:4327"),
        access_rules: None,
        host: Default::default(),
        http_address: String::new(),
        peers: vec!["0:3301".to_owned()],
        cluster_name: None,
        instance_name: None,
        replicaset_name: None,
        tier: "default".to_owned(),
        tiers: BTreeMap::new(),
        formats: Default::default(),
        replication_factor,
        parameters: [("default_placement".into(), "sharded".into())].into(),
        failure_domain: [("DC".to_owned(), format!("dc{}", node % DCS + 1))].into(),
        limits,
        times: Times::production(),
    }
}
