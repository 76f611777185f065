//! A benchmark host for a single-instance cluster with an in-memory disk and one client.
//!
//! Time is simulated: each turn takes [`TURN_NS`], and the clock jumps to the next timer when the
//! instance is idle. Disk operations complete before the next turn. A read therefore takes one
//! turn, and an insert takes two: one to write the log entry and one to respond.

use std::collections::BTreeMap;

use basalt_core::base::ConnId;
use basalt_core::pgwire::client::{self, Client, ClientEvent, Login, Reply};
use basalt_core::runtime::{
    ConnKind, DiskOp, Effect, Effects, Event, Inspect, Mono, Now, Sync, TurnWork, Wall,
};
use basalt_core::storage::model_disk::ModelDisk;
use basalt_core::{Config, Instance, Limits, Msg, Times};
use bytes::{Bytes, BytesMut};

use crate::statements::Exchange;

const TURN_NS: u64 = 10_000;
/// The maximum number of turns for one operation before the benchmark fails.
const TURNS_MAX: usize = 100_000;
const WALL_AT_ZERO: u64 = 1_700_000_000_000_000;
const CONN: ConnId = ConnId(1);

/// An instance with its simulated clock, disk and client connection.
pub struct World {
    instance: Instance,
    disk: ModelDisk,
    now_ns: u64,
    /// The time of the instance's next requested tick.
    wake: Mono,
    /// The events to deliver in the next turn.
    events: Vec<Event<Msg>>,
    effects: Effects<Msg>,
    /// The bytes sent to the client since its last request.
    output: Vec<u8>,
}

impl World {
    /// Starts an instance with its clock at `now_ns`, and runs it until it is ready. `disk` is
    /// empty or from a previous incarnation.
    pub fn start(disk: ModelDisk, now_ns: u64) -> World {
        let mut world = World {
            instance: Instance::new(config(), [7; 32]),
            disk,
            now_ns,
            wake: Mono::NEVER,
            events: vec![Event::Boot],
            effects: Effects::new(),
            output: Vec::new(),
        };
        for _ in 0..TURNS_MAX {
            world.turn();
            if world.inspect(Inspect::Health).contains("\"ready\":true") {
                return world;
            }
        }
        panic!("not ready after {TURNS_MAX} turns");
    }

    /// Connects as the superuser and returns the protocol client for use with [`World::query`].
    pub fn connect(&mut self) -> Client {
        let kind = ConnKind::Admin;
        self.events.push(Event::Accepted { conn: CONN, kind, remote: "bench".into() });
        let login = Login { user: "admin", database: "basalt", password: None, nonce: "nonce" };
        let mut client = Client::new(login);
        let mut startup = BytesMut::new();
        client.startup(&mut startup);
        let event = self.round_trip(&mut client, startup);
        assert_eq!(event, ClientEvent::Ready);
        client
    }

    /// Runs one query with the simple protocol. Panics if it fails.
    pub fn query(&mut self, client: &mut Client, sql: &str) -> Reply {
        let mut request = BytesMut::new();
        client::query(&mut request, sql);
        match self.round_trip(client, request) {
            ClientEvent::Reply(reply) if reply.error.is_none() => reply,
            other => panic!("{sql}: {other:?}"),
        }
    }

    fn round_trip(&mut self, client: &mut Client, request: BytesMut) -> ClientEvent {
        self.send(request.freeze());
        for _ in 0..TURNS_MAX {
            self.turn();
            let output = Bytes::from(std::mem::take(&mut self.output));
            client.receive(output, &mut BytesMut::new()).expect("valid protocol messages");
            if let Some(event) = client.event() {
                return event;
            }
        }
        panic!("no response after {TURNS_MAX} turns");
    }

    /// Sends a request, runs until the full response has arrived, and checks it byte for byte.
    pub fn exchange(&mut self, exchange: &Exchange) {
        self.send(exchange.request.clone());
        for _ in 0..TURNS_MAX {
            self.turn();
            if self.output.len() >= exchange.reply.len() {
                break;
            }
        }
        let (output, reply) = (&self.output, &exchange.reply);
        assert!(output == reply, "{}\nis not\n{}", output.escape_ascii(), reply.escape_ascii());
    }

    /// Sends an inspection request to the instance and returns the response body.
    pub fn inspect(&mut self, subject: Inspect) -> String {
        let mut effects = Effects::new();
        self.instance.step(self.now(), Event::Inspect { request: 1, subject }, &mut effects);
        match effects.pop() {
            Some(Effect::Inspected { body, .. }) => body,
            other => panic!("unexpected response {other:?} to {subject:?}"),
        }
    }

    /// Returns the work that the instance has metered since the last call.
    pub fn take_work(&mut self) -> TurnWork {
        self.instance.take_work()
    }

    /// Returns a copy of the disk, from which a new incarnation can recover.
    pub fn copy_disk(&self) -> ModelDisk {
        let mut copy = self.disk.clone();
        copy.close_all();
        copy
    }

    pub fn now_ns(&self) -> u64 {
        self.now_ns
    }

    fn now(&self) -> Now {
        Now { mono: Mono(self.now_ns), wall: Wall(WALL_AT_ZERO + self.now_ns / 1000) }
    }

    fn send(&mut self, bytes: Bytes) {
        self.output.clear();
        self.events.push(Event::Bytes { conn: CONN, bytes });
    }

    fn turn(&mut self) {
        self.now_ns += TURN_NS;
        if self.events.is_empty() {
            assert!(self.wake < Mono::NEVER, "instance is idle with no timer pending");
            self.now_ns = self.now_ns.max(self.wake.0);
        }
        let now = self.now();
        let mut effects = std::mem::take(&mut self.effects);
        for event in self.events.drain(..) {
            self.instance.step(now, event, &mut effects);
        }
        if self.wake <= now.mono {
            self.wake = Mono::NEVER;
            self.instance.step(now, Event::Tick, &mut effects);
        }
        self.instance.end_turn(now, &mut effects);
        effects.drain(..).for_each(|effect| self.execute_effect(effect));
        self.effects = effects;
    }

    fn execute_effect(&mut self, effect: Effect<Msg>) {
        match effect {
            Effect::Write { conn, bytes } => {
                self.output.extend_from_slice(&bytes);
                self.events.push(Event::Flushed { conn, bytes: bytes.len() });
            }
            Effect::Disk { op, mut operation } => {
                // The model copies the whole file to sync it, which would dominate each commit.
                if let DiskOp::WriteAt { then, .. } = &mut operation {
                    *then = Sync::No;
                }
                let result = self.disk.run(operation).expect("the disk has no crash point");
                self.events.push(Event::DiskDone { op, result });
            }
            Effect::Wake { at } => self.wake = at,
            // The client waits for each response, so it needs no backpressure.
            Effect::Throttle { .. } | Effect::SetAckTimeout { .. } => {}
            effect => panic!("unexpected effect from a single healthy instance: {effect:?}"),
        }
    }
}

/// Returns the configuration of `basalt run` without options.
fn config() -> Config {
    Config {
        address: "i1:3301".into(),
        pg_address: "i1:4327".into(),
        access_rules: None,
        host: Default::default(),
        http_address: String::new(),
        peers: Vec::new(),
        cluster_name: None,
        instance_name: None,
        replicaset_name: None,
        tier: "default".into(),
        tiers: Default::default(),
        formats: Default::default(),
        replication_factor: 1,
        has_default_factor: false,
        locale: Default::default(),
        parameters: Default::default(),
        failure_domain: BTreeMap::new(),
        limits: Limits::default(),
        times: Times::default(),
    }
}
