//! A cluster on the [scripted host](basalt_scripted_host), with production timeouts, no faults
//! other than crashes, and one active client. It is cheap enough for thousands of instances, and
//! also runs the targets of copies and the reference instances.
//!
//! Time advances in steps of [`STEP_NS`], and an instance handles all events of a step in one turn.
//! Turns take no simulated time, so the results say nothing about the CPU load of the ring leader.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_core::backup::worker::Worker;
use basalt_core::base::format::probe;
use basalt_core::base::{ConnId, GroupId};
use basalt_core::pgwire::client::{self, Client, ClientEvent, Reply};
use basalt_core::plugin::abi;
use basalt_core::plugin::abi::network::NetworkRequest;
use basalt_core::plugin::abi::protocol::decode;
use basalt_core::runtime::{ConnKind, Event, Now, PeerAddr, Rng};
use basalt_core::{Instance, Limits, Times};
use basalt_scripted_host::World;
use bytes::{Bytes, BytesMut};

use crate::workload::wire::start_connection;

/// The duration of a disk operation, and the latency within a data center.
const STEP_NS: u64 = 500_000;
/// The latency between data centers.
const DC_LATENCY_NS: u64 = 4 * STEP_NS;
pub const DCS: u16 = 3;
/// The simulated time after which a statement counts as unanswered.
const STATEMENT_NS_MAX: u64 = 600_000_000_000;

/// The instances, numbered from 0. Instance `k` is in data center `k % 3`.
pub struct Cluster {
    pub world: World,
    rng: Rng,
    /// The limits of the instances that start from now on.
    pub limits: Limits,
    replication_factor: u8,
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
}

impl Cluster {
    pub fn new(seed: u64, buckets: u16, replication_factor: u8) -> Cluster {
        let mut world = World::new();
        (world.seed, world.reports_broken_links) = (seed, true);
        (world.latency, world.remote_latency) = (STEP_NS, DC_LATENCY_NS - STEP_NS);
        Cluster {
            world,
            rng: Rng::from_u64(seed),
            limits: Limits {
                wal_segment: 64 << 10,
                log_before_snapshot: 256 << 10,
                buckets,
                ..Limits::default()
            },
            replication_factor,
            clients: Vec::new(),
            conn: ConnId(0),
            network_requests: Vec::new(),
            database: "basalt",
            backup_objects: BTreeMap::new(),
            backup_workers: BTreeMap::new(),
        }
    }

    /// Starts instances until there are `count`.
    pub fn grow_to(&mut self, count: u16) {
        for node in self.world.nodes.len() as u16..count {
            self.world.add_with(|config| {
                config.peers.truncate(1);
                config.replication_factor = self.replication_factor;
                config.failure_domain = [("DC".to_owned(), format!("dc{}", node % DCS + 1))].into();
                (config.limits, config.times) = (self.limits.clone(), Times::production());
            });
        }
    }

    /// Makes `node` lose power, and starts it again at once.
    pub fn restart(&mut self, node: u16) {
        self.network_requests.retain(|(from, ..)| *from != node);
        self.backup_workers.remove(&node);
        self.clients.retain(|(connected, ..)| *connected != node);
        let (world, at) = (&mut self.world, usize::from(node));
        world.kill(at);
        world.nodes[at].disk.crash(&mut self.rng);
        let peer = PeerAddr::new(world.nodes[at].config.address.as_str());
        for other in (0..world.nodes.len()).filter(|other| *other != at) {
            world.push(other, DC_LATENCY_NS, Event::LinkDown { peer: peer.clone() });
            world.push(other, DC_LATENCY_NS, Event::LinkUp { peer: peer.clone() });
        }
        world.start(at);
    }

    fn instances(&self) -> impl Iterator<Item = &Instance> {
        self.world.nodes.iter().filter_map(|node| node.instance.as_ref())
    }

    /// Returns whether `node` accepts clients.
    pub fn is_ready(&self, node: u16) -> bool {
        self.world.nodes[usize::from(node)].instance.as_ref().is_some_and(Instance::is_ready)
    }

    /// Checks that the rows, indexes and memory accounting of every instance are consistent.
    pub fn check_stores(&self) -> Result<(), String> {
        self.instances().try_for_each(Instance::check_stores)
    }

    /// Takes the requests for connections to other servers, each with its machine and its number.
    pub fn take_network_requests(&mut self) -> Vec<(u16, u64, NetworkRequest)> {
        std::mem::take(&mut self.network_requests)
    }

    pub fn crash_data_center(&mut self, dc: u16) {
        for at in (dc.into()..self.world.nodes.len()).step_by(DCS.into()) {
            self.world.kill(at);
        }
    }

    /// Runs for `duration_ns`, and returns the bytes per second that an instance sends and receives
    /// on average, not counting the voters of the ring.
    pub fn measure_traffic(&mut self, duration_ns: u64) -> Result<u64, String> {
        for node in &mut self.world.nodes {
            node.peer_bytes = 0;
        }
        self.run_for(duration_ns)?;
        let (mut bytes, mut count) = (0, 0);
        for node in &self.world.nodes {
            let mut is_voter = false;
            if let Some(instance) = &node.instance {
                instance.members(Now::default(), &mut |member| {
                    is_voter |= member.group == GroupId::RING && member.is_voter;
                });
            }
            bytes += node.peer_bytes * u64::from(!is_voter);
            count += u64::from(!is_voter);
        }
        Ok(bytes / count.max(1) * 1_000_000_000 / duration_ns)
    }

    /// Returns the total length of the logs of the replica sets, in entries.
    pub fn log_entries(&self) -> u64 {
        let mut entries = 0;
        for instance in self.instances() {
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
            self.world.disconnect(node.into(), conn);
        }
    }

    /// Opens another connection to `node`, which serves the requests until it is closed.
    pub fn add_connection(&mut self, node: u16) -> Result<(), String> {
        let (client, startup) = start_connection(self.database);
        self.conn.0 += 1;
        self.clients.push((node, self.conn, client));
        self.world.accept(node.into(), self.conn, ConnKind::Admin);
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
        self.world.push(usize::from(*node), 0, Event::Bytes { conn: *conn, bytes: bytes.freeze() });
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
        for _ in 0..duration_ns.div_ceil(STEP_NS) {
            for at in self.world.run_busy(Duration::from_nanos(STEP_NS)) {
                self.take_output(at as u16)?;
            }
        }
        // This cluster has the newest format, even while a simulated one awaits its upgrade.
        probe::take_newest_encoded();
        Ok(())
    }

    /// Passes on the bytes and the network requests that `node` has produced in its last turn.
    fn take_output(&mut self, node: u16) -> Result<(), String> {
        let machine = &mut self.world.nodes[usize::from(node)];
        if let Some(reason) = &machine.stopped {
            return Err(format!("instance {node} stopped: {reason:?}"));
        }
        for (conn, (bytes, _)) in std::mem::take(&mut machine.output) {
            if let Some((.., client)) = self.clients.iter_mut().find(|(_, id, _)| *id == conn) {
                let received = client.receive(bytes.into(), &mut BytesMut::new());
                received.map_err(|error| error.to_string())?;
            }
        }
        for (number, message) in std::mem::take(&mut machine.network_requests) {
            match decode(&message).expect("an instance encodes its requests correctly") {
                NetworkRequest::BackupTask { task, input } => {
                    let result = Ok(self.step_backup_task(node, task, input.into()));
                    self.world.complete_network_request(node.into(), number, &result);
                }
                request => self.network_requests.push((node, number, request)),
            }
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
}
