//! A reference database: one instance with default limits, on a host that has no faults and no
//! latency, and that skips idle time.

use std::collections::BTreeMap;

use basalt_core::Msg;
use basalt_core::base::ConnId;
use basalt_core::pgwire::client::{Client, ClientEvent};
use basalt_core::runtime::{ConnKind, Effect, Event, PeerAddr, Rng};
use basalt_sqlgen::program::{Namespace, Reply, Request};
use bytes::BytesMut;

use crate::basalt::Basalt;
use crate::clock::Clock;
use crate::disk::{Disk, Latency};
use crate::node::{Inspectable, NodeConfig};
use crate::plan::Limit;

use crate::workload::wire;

const ADDRESS: &str = "reference:3301";
/// The simulated time after which the instance is considered stuck.
const PATIENCE_NS: u64 = 60_000_000_000;
/// The simulated duration of a turn, which bounds the number of turns within `PATIENCE_NS`.
const TURN_NS: u64 = 20_000;

/// An instance that answers requests synchronously.
///
/// The methods return an error if the instance stops, closes a connection or does not reply.
pub struct Reference {
    instance: Basalt,
    disk: Disk,
    clock: Clock,
    now_ns: u64,
    /// The time at which the instance has asked to be woken.
    wake_ns: Option<u64>,
    inbox: Vec<Event<Msg>>,
    namespace: Namespace,
    /// The open connections, oldest first. Requests use the last one.
    connections: Vec<(ConnId, Client)>,
    connection_count: u64,
    /// The transaction status of the last reply.
    status: u8,
}

impl Reference {
    /// Starts an empty database that is set up for the program in `namespace`, with one session.
    /// `has_homes` tells whether its tables are placed in the home of the database by default.
    pub fn start(namespace: &Namespace, has_homes: bool) -> Result<Reference, String> {
        let address = PeerAddr::new(ADDRESS);
        let config = NodeConfig {
            node: 0,
            name: "reference".to_owned(),
            peers: vec![address.clone()],
            address,
            dc: 0,
            replication_factor: 1,
            tier: Default::default(),
            has_arbiter: false,
            one_in_each_dc: true,
            may_bootstrap: true,
            common_peers: Vec::new(),
            is_upgraded: false,
            // The default segment would take longer to allocate than the program takes to run.
            limits: BTreeMap::from([(Limit::WalSegmentBytes, 1 << 20)]),

            archive: Default::default(),
            plugin: None,
        };
        let mut reference = Reference {
            instance: Basalt::boot(&config, [0; 32]),
            disk: Disk::new(Rng::from_u64(0), Latency::default()),
            clock: Clock::new(0, 0),
            now_ns: 0,
            wake_ns: None,
            inbox: vec![Event::Boot],
            namespace: namespace.clone(),
            connections: Vec::new(),
            connection_count: 0,
            status: b'I',
        };
        reference.run_until(|reference| reference.instance.is_healthy().then_some(()))?;
        reference.open_session()?;
        if has_homes {
            reference.require(&namespace.request("alter system set default_placement = home"))?;
        }
        for request in namespace.database_setup() {
            reference.require(&request)?;
        }
        Ok(reference)
    }

    /// Opens another session, which serves the requests until it is closed.
    pub fn open_session(&mut self) -> Result<(), String> {
        self.connection_count += 1;
        let (conn, (client, startup)) =
            (ConnId(self.connection_count), wire::start_connection(&[]));
        self.connections.push((conn, client));
        self.inbox.push(Event::Accepted { conn, kind: ConnKind::Admin, remote: "oracle".into() });
        self.exchange(startup)?;
        let setup = self.namespace.session_setup();
        self.require(&setup)
    }

    /// Closes the session that was opened last.
    pub fn close_session(&mut self) {
        self.inbox.extend(self.connections.pop().map(|(conn, _)| Event::Closed { conn }));
    }

    /// Runs `request` as a simple query, and returns its reply.
    pub fn run(&mut self, request: &Request) -> Result<Reply, String> {
        let event = self.exchange(wire::encode(request, false));
        match event.map_err(|error| format!("{error}, at: {request}"))? {
            ClientEvent::Reply(reply) => {
                self.status = reply.status;
                Ok(wire::decode(reply))
            }
            other => Err(format!("the reference instance answered {request} with {other:?}")),
        }
    }

    /// Rolls back the open transaction block, if there is one.
    pub fn roll_back(&mut self) -> Result<(), String> {
        let rollback = self.namespace.request("rollback");
        if self.status == b'I' { Ok(()) } else { self.require(&rollback) }
    }

    fn require(&mut self, request: &Request) -> Result<(), String> {
        let reply = self.run(request)?;
        match reply.error {
            None => Ok(()),
            Some(_) => Err(format!("the reference instance answered {request} with {reply}")),
        }
    }

    /// Sends `bytes` on the last connection, and returns the event with which the instance responds.
    fn exchange(&mut self, bytes: BytesMut) -> Result<ClientEvent, String> {
        let (conn, _) = self.connections.last().expect("a session is open");
        self.inbox.push(Event::Bytes { conn: *conn, bytes: bytes.freeze() });
        self.run_until(|reference| reference.connections.last_mut()?.1.event())
    }

    /// Runs turns until `result` returns a value.
    fn run_until<T>(&mut self, result: impl Fn(&mut Reference) -> Option<T>) -> Result<T, String> {
        let deadline_ns = self.now_ns + PATIENCE_NS;
        while self.now_ns < deadline_ns {
            self.turn()?;
            if let Some(result) = result(self) {
                return Ok(result);
            }
            let idle_until_ns = if self.inbox.is_empty() { self.wake_ns } else { Some(0) };
            self.now_ns = idle_until_ns.unwrap_or(deadline_ns).max(self.now_ns + TURN_NS);
        }
        Err("the reference instance did not respond".to_owned())
    }

    fn turn(&mut self) -> Result<(), String> {
        let (now, now_ns) = (self.clock.read(self.now_ns), self.now_ns);
        if self.wake_ns.take_if(|wake_ns| *wake_ns <= now_ns).is_some() {
            self.inbox.push(Event::Tick);
        }
        let mut effects = Vec::new();
        self.inbox.drain(..).for_each(|event| self.instance.step(now, event, &mut effects));
        self.instance.end_turn(now, &mut effects);
        self.instance.take_work();
        effects.into_iter().try_for_each(|effect| self.execute(effect))
    }

    fn execute(&mut self, effect: Effect<Msg>) -> Result<(), String> {
        match effect {
            Effect::Send { msg, .. } => {
                self.inbox.push(Event::Peer { from: PeerAddr::new(ADDRESS), msg });
            }
            Effect::Write { conn, bytes } => {
                let Some((_, client)) = self.connections.iter_mut().find(|(id, _)| *id == conn)
                else {
                    return Ok(());
                };
                self.inbox.push(Event::Flushed { conn, bytes: bytes.len() });
                let received = client.receive(bytes, &mut BytesMut::new());
                received
                    .map_err(|error| format!("the reference instance sent garbage: {error}"))?;
            }
            Effect::Disk { op, operation } => {
                let issued = self.disk.issue(0, operation);
                let done = self.disk.complete(issued.done_ns, issued.token).ok().flatten();
                let result = done.expect("a fault-free disk completes every operation");
                self.inbox.push(Event::DiskDone { op, result });
            }
            Effect::Wake { at } => self.wake_ns = self.clock.true_time_of(at),
            Effect::Stop(reason) => {
                return Err(format!("the reference instance stopped: {reason:?}"));
            }
            Effect::Close { .. }
            | Effect::Throttle { .. }
            | Effect::Inspected { .. }
            | Effect::Plugin { .. } => {}
        }
        Ok(())
    }
}

impl super::serial::Database for Reference {
    fn query(&mut self, text: &str) -> Result<Reply, String> {
        self.run(&self.namespace.request(text))
    }
}
