//! A light host for thousands of instances: fixed latencies, no faults other than crashes, one
//! client.
//!
//! Time advances in steps of [`STEP_NS`], and an instance handles all events of a step in one turn.
//! Turns take no simulated time, so the results say nothing about the CPU load of the ring leader.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::base::{ConnId, GroupId};
use basalt_core::pgwire::client::{self, Client, ClientEvent, Reply};
use basalt_core::runtime::{ConnKind, Effect, Event, Mono, Now, PeerAddr, Rng, Wall};
use basalt_core::{Config, Instance, Limits, Msg, Times};
use bytes::BytesMut;

use crate::disk::{Disk, Latency};
use crate::workload::wire::start_connection;

/// The duration of a disk operation, and the latency within a data center.
const STEP_NS: u64 = 500_000;
/// The latency between data centers.
const DC_LATENCY_NS: u64 = 4 * STEP_NS;
pub const DCS: u16 = 3;
/// The simulated time after which a statement counts as unanswered.
const STATEMENT_NS_MAX: u64 = 60_000_000_000;
const CONN: ConnId = ConnId(1);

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
    buckets: u16,
    machines: Vec<Machine>,
    /// The events of each step and machine.
    queue: BTreeMap<(u64, u16), Vec<Event<Msg>>>,
    /// The client and the machine that it is connected to.
    client: Option<(u16, Client)>,
    is_measuring: bool,
}

impl Cluster {
    pub fn new(seed: u64, buckets: u16) -> Cluster {
        let (rng, machines, queue) = (Rng::from_u64(seed), Vec::new(), BTreeMap::new());
        Cluster { now_ns: 0, rng, buckets, machines, queue, client: None, is_measuring: false }
    }

    /// Starts instances until there are `count`.
    pub fn grow_to(&mut self, count: u16) {
        for node in self.machines.len() as u16..count {
            let (config, mut seed) = (config(node, self.buckets), [0; 32]);
            self.rng.fill(&mut seed);
            self.machines.push(Machine {
                address: PeerAddr::new(config.address.as_str()),
                instance: Some(Instance::new(config, seed)),
                disk: Disk::new(self.rng.fork("disk"), Latency::default()),
                broken_links: BTreeSet::new(),
                bytes: 0,
            });
            self.push(node, self.now_ns, Event::Boot);
        }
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

    /// Connects the client to the admin socket of `node`.
    pub fn connect(&mut self, node: u16) -> Result<(), String> {
        let (client, startup) = start_connection(&[]);
        self.client = Some((node, client));
        let accepted =
            Event::Accepted { conn: CONN, kind: ConnKind::Admin, remote: "scale".into() };
        self.push(node, self.now_ns, accepted);
        self.exchange(startup).map(drop)
    }

    pub fn query(&mut self, sql: &str) -> Result<Reply, String> {
        let mut bytes = BytesMut::new();
        client::query(&mut bytes, sql);
        match self.exchange(bytes).map_err(|error| format!("{error}: {sql}"))? {
            ClientEvent::Reply(reply) => Ok(reply),
            other => Err(format!("unexpected {other:?}: {sql}")),
        }
    }

    fn exchange(&mut self, bytes: BytesMut) -> Result<ClientEvent, String> {
        let (node, _) = self.client.as_ref().ok_or("the client is not connected")?;
        self.push(*node, self.now_ns, Event::Bytes { conn: CONN, bytes: bytes.freeze() });
        for _ in 0..STATEMENT_NS_MAX / STEP_NS {
            self.run_for(STEP_NS)?;
            if let Some(event) = self.client.as_mut().and_then(|(_, client)| client.event()) {
                return Ok(event);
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
                if let Some((_, client)) = &mut self.client {
                    client
                        .receive(bytes, &mut BytesMut::new())
                        .map_err(|error| error.to_string())?;
                }
            }
            Effect::Disk { op, operation } => {
                let disk = &mut self.machines[usize::from(node)].disk;
                let issued = disk.issue(0, operation);
                let done = disk.complete(issued.done_ns, issued.token).ok().flatten();
                let result = done.expect("a fault-free disk completes every operation");
                self.push(node, self.now_ns, Event::DiskDone { op, result });
            }
            Effect::Wake { at } => self.push(node, at.0, Event::Tick),
            Effect::Stop(reason) => return Err(format!("instance {node} stopped: {reason:?}")),
            Effect::Plugin { .. }
            | Effect::Close { .. }
            | Effect::Throttle { .. }
            | Effect::Inspected { .. } => {}
        }
        Ok(())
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

/// Returns the configuration of instance `node`, with production timeouts and small files.
fn config(node: u16, buckets: u16) -> Config {
    let limits = Limits::default();
    Config {
        address: format!("{node}:3301"),
        pg_address: format!("{node}:4327"),
        http_address: String::new(),
        peers: vec!["0:3301".to_owned()],
        cluster_name: None,
        instance_name: None,
        replicaset_name: None,
        tier: "default".to_owned(),
        tiers: BTreeMap::new(),
        formats: Default::default(),
        replication_factor: DCS as u8,
        parameters: [("default_placement".into(), "sharded".into())].into(),
        failure_domain: [("DC".to_owned(), format!("dc{}", node % DCS + 1))].into(),
        limits: Limits { wal_segment: 64 << 10, log_before_snapshot: 256 << 10, buckets, ..limits },
        times: Times::production(),
    }
}
