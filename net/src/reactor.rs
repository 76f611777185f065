//! The event loop of one instance: wait, gather events, step the machine, execute effects, flush.
//!
//! Waiting has three cases. If work is already pending, the reactor does not wait. After a turn
//! that served one or two callers, which are likely to send again immediately, it polls the sockets
//! for [`Config::spin`] before sleeping, because waking a sleeping core takes longer than such a
//! caller's round trip. After a turn with more callers it sleeps at once, because sleeping builds a
//! larger batch. If only one client is active, it polls for longer, because the client's own core
//! goes to sleep as well and nobody else needs this one. Spinning backs off exponentially if it
//! keeps finding no work.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use basalt_core::ProcessClients;
use basalt_core::base::{ConnId, OpId};
use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::{Reply, decode, encode};
use basalt_core::runtime::{
    ConnKind, DiskResult, Effect, Effects, Event, Mono, Now, PeerAddr, PluginExchange, StopReason,
};
use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::clients::{self, ClientPort, Clients, Handshake};
use crate::inbox::{Inbox, ReactorInput, WriteBufferId};
use crate::mailbox::{Mail, Neighbors};
use crate::memory::{MemoryShare, ProcessMemory};
use crate::metrics::add;
use crate::outbound::OutboundLinks;
use crate::peer_auth::PeerAuthenticator;
use crate::platform::{Disk, Endpoint, Listener, Platform};
use crate::plugin_network::{self, PluginNetwork};
use crate::saturation::SaturationDetector;
use crate::secret::Secrets;
use crate::shared_port::{Greeting, Handover, HandoverStep, SharedPorts};
use crate::state_machine::Machine;
use crate::wakeup::Doorbell;
use crate::{http, inbound};

/// The default limit on inbound peer connections, enough for two lanes from every instance of the
/// largest cluster.
pub const PEER_CONNECTIONS_MAX: usize = 8192;
/// The reactor busy-polls before sleeping only if its last turn had between one and this many
/// inputs.
const SPIN_INPUTS_MAX: usize = 2;
/// The number of consecutive requests from one client at which it counts as the only active one.
const LONE_CLIENT_REQUESTS: u32 = 32;
/// The factor by which the reactor polls longer for such a client.
const LONE_CLIENT_SPIN_FACTOR: u32 = 10;
/// The interval between attempts to take over a shared port.
const REBIND_INTERVAL: Duration = Duration::from_millis(10);

/// The listen addresses, limits and settings of a reactor.
#[derive(Clone, Debug)]
pub struct Config {
    /// The `host:port` on which to listen for peers.
    pub listen: String,
    /// The address that peers use to reach this instance. Defaults to the bound address.
    pub advertise: Option<String>,
    pub pg_listen: Option<String>,
    /// The [shared ports](crate::shared_port), or `None` if the process has no other instances.
    pub shared_ports: Option<SharedPorts>,
    pub http_listen: Option<String>,
    pub http_auth: http::HttpAuth,
    /// The `host:port` of each TCP port for plugins, by `plugin.service`.
    pub plugin_listen: BTreeMap<String, String>,
    pub admin_socket: Option<PathBuf>,
    /// The maximum number of PostgreSQL connections. Further ones are refused.
    pub connections_max: usize,
    /// The maximum number of inbound peer connections. Further ones are closed.
    pub peer_connections_max: usize,
    /// How long to poll before sleeping. Zero disables spinning.
    pub spin: Duration,
    /// The process's memory measurement. With `None`, the machine relies on its own accounting.
    pub memory: Option<Arc<ProcessMemory>>,
    /// The cluster secrets for mutual authentication with peers, which can be reloaded.
    pub secrets: watch::Receiver<Secrets>,
    /// The text of the host-based rules, if there are any. The machine can wait for its reloads.
    pub access_rules: Option<watch::Receiver<String>>,
    /// The thread that transfers the objects of backups. With `None`, the instance declines to.
    pub backup_worker: Option<std::sync::mpsc::Sender<plugin_network::BackupCall>>,
}

/// The addresses that a reactor's listeners are bound to, and its limit on clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BoundAddresses {
    pub listen: String,
    pub advertise: PeerAddr,
    pub pg: Option<String>,
    pub http: Option<String>,
    pub admin: Option<String>,
    /// The number of PostgreSQL connections for which the reactor has file descriptors.
    pub connections_max: usize,
}

/// An error starting a reactor.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on {address} for {subject}: {source}")]
    Listen { subject: &'static str, address: String, source: io::Error },
    #[error("cannot start instance thread: {0}")]
    Thread(io::Error),
    #[error("cannot use core {core}, which must exist and be available to the process: {source}")]
    Pin { core: usize, source: io::Error },
}

struct Listeners<P: Platform> {
    peer: P::Listener,
    pg: Option<P::Listener>,
    http: Option<P::Listener>,
    admin: Option<P::Listener>,
}

/// Runs one instance: opens the listeners in `config`, builds the state machine with `make`, and
/// drives it until it stops. Returns the reason that it stopped. `neighbors` holds the mailboxes to
/// the other instances of the process.
///
/// `make` receives the bound addresses and a random seed, and runs before the first event.
pub async fn run<P: Platform, M: Machine>(
    platform: P,
    mut config: Config,
    neighbors: Neighbors<M::Msg>,
    make: impl FnOnce(&BoundAddresses, [u8; 32]) -> M,
) -> Result<StopReason, StartError> {
    let listeners = Listeners::open(&platform, &config).await?;
    let inbox = Rc::new(Inbox::new(neighbors.doorbell().clone()));
    let plugin_network = open_plugin_ports(&platform, &inbox, &mut config).await?;
    let disk = platform.disk(neighbors.doorbell().clone()).map_err(StartError::Thread)?;
    let bound = listeners.bound(&config);
    let machine = make(&bound, platform.seed());
    let authenticator = Rc::new(PeerAuthenticator::new(bound.advertise, config.secrets.clone()));
    listeners.serve(&platform, &inbox, &authenticator, &config);
    let io = ReactorIo { platform, inbox, disk, plugin_network };
    Ok(Reactor::new(io, machine, &config, authenticator, neighbors).run().await)
}

/// Opens the TCP ports of plugins. Their connections are deducted from the limit for clients in
/// `config`, so that together they stay within the budget of file descriptors.
async fn open_plugin_ports<P: Platform, M: 'static>(
    platform: &P,
    inbox: &Rc<Inbox<P, M>>,
    config: &mut Config,
) -> Result<Rc<PluginNetwork<P, M>>, StartError> {
    let mut ports = BTreeMap::new();
    for (name, address) in &config.plugin_listen {
        let listener = listen(platform, "a plugin", Endpoint::Tcp(address.clone())).await?;
        ports.insert(name.clone(), listener);
    }
    let share = if ports.is_empty() { 0 } else { config.connections_max / 2 };
    let connections_max = share.min(plugin_network::CONNECTIONS_MAX);
    config.connections_max -= connections_max;
    Ok(PluginNetwork::new(
        platform.clone(),
        inbox.clone(),
        ports,
        connections_max,
        config.access_rules.take(),
        config.backup_worker.take(),
    ))
}

impl<P: Platform> Listeners<P> {
    async fn open(platform: &P, config: &Config) -> Result<Listeners<P>, StartError> {
        let tcp = |address: &String| Endpoint::Tcp(address.clone());
        let peer = listen(platform, "peers", tcp(&config.listen)).await?;
        let mut listeners = Listeners { peer, pg: None, http: None, admin: None };
        if let Some(address) = &config.pg_listen {
            listeners.pg = Some(listen(platform, "PostgreSQL clients", tcp(address)).await?);
        }
        if let Some(address) = &config.http_listen {
            listeners.http = Some(listen(platform, "HTTP", tcp(address)).await?);
        }
        if let Some(path) = &config.admin_socket {
            let endpoint = Endpoint::Unix(path.clone());
            listeners.admin = Some(listen(platform, "the admin console", endpoint).await?);
        }
        Ok(listeners)
    }

    fn bound(&self, config: &Config) -> BoundAddresses {
        let listen = self.peer.address();
        let address = |listener: &Option<P::Listener>| listener.as_ref().map(Listener::address);
        BoundAddresses {
            advertise: PeerAddr::new(config.advertise.clone().unwrap_or_else(|| listen.clone())),
            listen,
            pg: address(&self.pg),
            http: address(&self.http),
            admin: address(&self.admin),
            connections_max: config.connections_max,
        }
    }

    fn serve<M: crate::state_machine::Wire>(
        self,
        platform: &P,
        inbox: &Rc<Inbox<P, M>>,
        authenticator: &Rc<PeerAuthenticator>,
        config: &Config,
    ) {
        let (clients_max, peers_max) = (config.connections_max, config.peer_connections_max);
        let (p, i) = (|| platform.clone(), || inbox.clone());
        platform.spawn(inbound::accept(p(), i(), authenticator.clone(), self.peer, peers_max));
        let port = |kind, is_shared| ClientPort { kind, is_shared, handshakes_max: clients_max };
        if let Some(listener) = self.pg {
            let shared = config.shared_ports.as_ref();
            let port =
                port(ConnKind::Postgres, shared.is_some_and(|of| of.predecessors.is_empty()));
            platform.spawn(clients::accept(p(), i(), listener, port));
        }
        if let Some(listener) = self.admin {
            platform.spawn(clients::accept(p(), i(), listener, port(ConnKind::Admin, false)));
        }
        if let Some(listener) = self.http {
            platform.spawn(http::accept(p(), i(), listener, config.http_auth));
        }
    }
}

async fn listen<P: Platform>(
    platform: &P,
    subject: &'static str,
    endpoint: Endpoint,
) -> Result<P::Listener, StartError> {
    platform.listen(&endpoint).await.map_err(|source| {
        let address = match endpoint {
            Endpoint::Tcp(address) => address,
            Endpoint::Unix(path) => path.display().to_string(),
        };
        StartError::Listen { subject, address, source }
    })
}

/// The shared ports that an instance will take over, with the settings for serving them.
struct PortSuccession {
    /// The ports, and the predecessors that are still running.
    ports: SharedPorts,
    handshakes_max: usize,
    peers_max: usize,
    http_auth: http::HttpAuth,
}

impl PortSuccession {
    /// Returns `None` if the instance has no predecessor.
    fn new(config: &Config) -> Option<PortSuccession> {
        let ports = config.shared_ports.clone().filter(|ports| !ports.predecessors.is_empty())?;
        let (handshakes_max, http_auth) = (config.connections_max, config.http_auth);
        let peers_max = config.peer_connections_max;
        Some(PortSuccession { ports, handshakes_max, peers_max, http_auth })
    }

    /// Listens on the ports and serves them until the runtime stops.
    async fn serve<P: Platform, M: crate::state_machine::Wire>(
        self,
        platform: P,
        inbox: Rc<Inbox<P, M>>,
        authenticator: Rc<PeerAuthenticator>,
    ) {
        let PortSuccession { ports, handshakes_max, peers_max, http_auth } = self;
        let port = ClientPort { kind: ConnKind::Postgres, is_shared: true, handshakes_max };
        let listener = listen_once_free(&platform, ports.pg).await;
        platform.spawn(clients::accept(platform.clone(), inbox.clone(), listener, port));
        let listener = listen_once_free(&platform, ports.peer).await;
        let peers =
            inbound::accept(platform.clone(), inbox.clone(), authenticator, listener, peers_max);
        platform.spawn(peers);
        let listener = listen_once_free(&platform, ports.http).await;
        http::accept(platform, inbox, listener, http_auth).await;
    }
}

/// Listens on `address` as soon as that succeeds. A thread closes its listeners only after the
/// other instances have learned of its exit.
async fn listen_once_free<P: Platform>(platform: &P, address: String) -> P::Listener {
    let (endpoint, began) = (Endpoint::Tcp(address.clone()), platform.now().mono);
    let mut has_warned = false;
    loop {
        match platform.listen(&endpoint).await {
            Ok(listener) => {
                tracing::info!(address, "took over the port of an instance that has stopped");
                return listener;
            }
            Err(error) if !has_warned && platform.now().mono.since(began).as_secs() > 0 => {
                has_warned = true;
                tracing::warn!(address, %error, "cannot take over a port: retrying");
            }
            Err(_) => {}
        }
        platform.sleep(REBIND_INTERVAL).await;
    }
}

/// The means by which a reactor performs I/O.
struct ReactorIo<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    disk: P::Disk,
    plugin_network: Rc<PluginNetwork<P, M>>,
}

struct Reactor<P: Platform, M: Machine> {
    platform: P,
    inbox: Rc<Inbox<P, M::Msg>>,
    doorbell: Arc<Doorbell>,
    disk: P::Disk,
    machine: M,
    clients: Clients<P, M::Msg>,
    links: OutboundLinks<P, M::Msg>,
    neighbors: Neighbors<M::Msg>,
    /// The number of sessions that have been assigned to an instance of the process.
    assigned_sessions: usize,
    /// The number of TLS handshakes that have been given to an instance of the process.
    assigned_handshakes: usize,
    succession: Option<PortSuccession>,
    authenticator: Rc<PeerAuthenticator>,
    inspections: BTreeMap<u64, oneshot::Sender<String>>,
    next_inspection: u64,
    /// The recipients of the responses to inbound HTTP requests, numbered like inspections.
    http_replies: BTreeMap<u64, oneshot::Sender<Bytes>>,
    plugin_network: Rc<PluginNetwork<P, M::Msg>>,
    timer: Timer,
    spin: SpinPolicy,
    memory: Option<MemoryShare>,
    saturation: SaturationDetector,
    /// The end of the last turn, if the machine has requested it.
    turn_ended: Option<Mono>,
    /// The events collected so far for the next turn.
    events: Vec<Event<M::Msg>>,
    /// Scratch buffers that are empty between turns and kept to reuse their allocations.
    inputs: Vec<ReactorInput<P, M::Msg>>,
    completions: Vec<(OpId, DiskResult)>,
    effects: Effects<M::Msg>,
}

impl<P: Platform, M: Machine> Reactor<P, M> {
    fn new(
        io: ReactorIo<P, M::Msg>,
        machine: M,
        config: &Config,
        authenticator: Rc<PeerAuthenticator>,
        neighbors: Neighbors<M::Msg>,
    ) -> Reactor<P, M> {
        let ReactorIo { platform, inbox, disk, plugin_network } = io;
        inbox.roster.replace(neighbors.roster(authenticator.advertised()));
        let mut events = vec![Event::Boot];
        events.extend(neighbors.addresses().map(|peer| Event::LinkUp { peer: peer.clone() }));
        Reactor {
            doorbell: neighbors.doorbell().clone(),
            disk,
            machine,
            clients: Clients::new(platform.clone(), inbox.clone(), config.connections_max),
            links: OutboundLinks::new(platform.clone(), inbox.clone(), authenticator.clone()),
            neighbors,
            assigned_sessions: 0,
            assigned_handshakes: 0,
            succession: PortSuccession::new(config),
            authenticator,
            inspections: BTreeMap::new(),
            next_inspection: 1,
            http_replies: BTreeMap::new(),
            plugin_network,
            timer: Timer { at: Mono::NEVER, armed: None },
            spin: SpinPolicy { limit: config.spin, ..SpinPolicy::default() },
            memory: config.memory.clone().map(MemoryShare::new),
            saturation: SaturationDetector::default(),
            turn_ended: None,
            events,
            inputs: Vec::new(),
            completions: Vec::new(),
            effects: Vec::new(),
            platform,
            inbox,
        }
    }

    async fn run(mut self) -> StopReason {
        loop {
            self.wait().await;
            if let Some(reason) = self.turn() {
                return reason;
            }
        }
    }

    fn has_work(&self) -> bool {
        !self.events.is_empty()
            || !self.inbox.is_empty()
            || self.disk.has_completions()
            || self.neighbors.has_pending()
            || self.doorbell.shutdown_requested()
            || (self.timer.at != Mono::NEVER && self.platform.now().mono >= self.timer.at)
    }

    async fn wait(&mut self) {
        if self.has_work() {
            // Poll the sockets between turns, so that a machine that is always busy cannot starve
            // them.
            if self.inbox.is_empty() {
                self.platform.yield_now().await;
            }
            return;
        }
        if self.spin.should_spin() {
            let end = self.platform.now().mono + self.spin.duration();
            while self.platform.now().mono < end {
                self.platform.yield_now().await;
                if self.has_work() {
                    return self.spin.hit();
                }
            }
            self.spin.miss();
        }
        add(&self.inbox.counters.parks, 1);
        poll_fn(|context| self.poll_parked(context)).await;
    }

    fn poll_parked(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.doorbell.park(context.waker());
        if self.has_work() || self.timer.poll(&self.platform, context).is_ready() {
            self.doorbell.unpark();
            return Poll::Ready(());
        }
        Poll::Pending
    }

    /// Runs one turn. Returns the stop reason if the machine asked to stop or was killed.
    fn turn(&mut self) -> Option<StopReason> {
        self.gather();
        if self.doorbell.take_shutdown() {
            if self.doorbell.is_killed() {
                return Some(StopReason::Shutdown);
            }
            self.links.stop_sharing();
            self.events.push(Event::Shutdown);
        }
        let now = self.platform.now();
        self.links.review(now.mono, &mut self.events);
        // The messages that this instance carries for others do not wait for its own work.
        self.flush_links();
        if now.mono >= self.timer.at {
            self.timer.at = Mono::NEVER;
            self.clients.report_flushed(&mut self.events);
            self.clients.watch(now.mono);
            self.events.push(Event::Tick);
        }
        if self.events.is_empty() {
            return None;
        }
        if let Some(memory) = &mut self.memory {
            let held = memory.measure(now.mono, || self.machine.counted_bytes());
            self.events.extend(held.map(Event::Memory));
        }
        self.events.extend(self.turn_ended.map(Event::TurnEnded));
        self.step_all(now);
        self.authenticator.learn_cluster(|| self.machine.cluster());
        let stop = self.execute_effects(now.mono);
        // The neighbors can work during the system calls that follow.
        self.flush_mail();
        self.clients.flush(&mut self.events);
        self.neighbors.publish_client_count(self.clients.count());
        self.flush_links();
        let ended = self.platform.now().mono;
        self.turn_ended = self.machine.measures_turn().then_some(ended);
        if let Some(percent) = self.saturation.observe(now.mono, ended) {
            self.machine.report_saturation(percent);
        }
        let work = self.machine.take_work();
        let stalls = &mut *self.inbox.counters.stall_detector.borrow_mut();
        stalls.observe(ended, ended.since(now.mono), &work, || self.platform.cpu_time());
        stop
    }

    /// Writes the output of the links, and passes on their mail.
    #[inline]
    fn flush_links(&mut self) {
        if self.links.has_output() {
            self.flush_mail();
            self.links.flush(&mut self.events);
            // A link that has just failed withdraws its offer.
            self.flush_mail();
        }
    }

    #[inline]
    fn flush_mail(&mut self) {
        if !self.links.mail.is_empty() {
            for (to, mail) in self.links.mail.drain(..) {
                let is_queued = self.neighbors.post(to, mail);
                add(&self.inbox.counters.peer_messages_dropped, usize::from(!is_queued));
            }
        }
        self.neighbors.flush();
    }

    fn gather(&mut self) {
        let mut inputs = std::mem::take(&mut self.inputs);
        self.inbox.take(&mut inputs);
        self.spin.last_turn_inputs = inputs.len();
        for input in inputs.drain(..) {
            let event = self.input_to_event(input);
            self.events.extend(event);
        }
        self.inputs = inputs;
        let (events, counters) = (&mut self.events, &self.inbox.counters);
        let (mut exited, mut handovers) = (Vec::new(), Vec::new());
        self.neighbors.receive(
            |from, mail| match mail {
                Mail::Message(msg) => {
                    add(&counters.peer_messages_received, 1);
                    events.push(Event::Peer { from: from.clone(), msg });
                }
                Mail::Client(client) => handovers.push((from.clone(), client)),
                Mail::Link(mail) => self.links.on_mail(mail, events),
            },
            |peer| exited.push(peer.clone()),
        );
        for peer in exited {
            self.on_neighbor_exit(peer);
        }
        for (from, client) in handovers {
            self.take_over(Some(from), *client);
        }
        self.disk.take_completions(&mut self.completions);
        self.spin.last_turn_inputs += self.completions.len();
        let done = self.completions.drain(..);
        self.events.extend(done.map(|(op, result)| Event::DiskDone { op, result }));
    }

    /// Reports the exit of the instance `peer` of this process, and takes over the shared ports if
    /// no predecessor is left.
    fn on_neighbor_exit(&mut self, peer: PeerAddr) {
        if let Some(succession) = &mut self.succession {
            succession.ports.predecessors.retain(|predecessor| *predecessor != peer);
        }
        if let Some(succession) = self.succession.take_if(|own| own.ports.predecessors.is_empty()) {
            let (platform, inbox) = (self.platform.clone(), self.inbox.clone());
            self.platform.spawn(succession.serve(platform, inbox, self.authenticator.clone()));
        }
        self.links.on_neighbor_exit(&peer, &mut self.events);
        self.events.push(Event::LinkDown { peer });
    }

    /// Has the instance `to` of this process take the `next` step with a PostgreSQL client. This
    /// instance takes it if `to` is `None` or cannot receive the client.
    fn pass_on(
        &mut self,
        to: Option<PeerAddr>,
        halves: (P::Reader, P::Writer),
        remote: String,
        next: HandoverStep,
    ) {
        let Some(to) = to else { return self.take_step(None, halves, remote, next) };
        match self.platform.detach(halves.0, halves.1) {
            Ok(socket) => {
                let client = Handover { socket, remote, next };
                if let Err(client) = self.neighbors.hand_over(&to, client) {
                    self.take_over(None, client);
                }
            }
            Err(halves) => self.take_step(None, halves, remote, next),
        }
    }

    /// Continues with a client of the shared port, which comes from the instance `from`.
    fn take_over(&mut self, from: Option<PeerAddr>, Handover { socket, remote, next }: Handover) {
        match self.platform.attach(socket) {
            Ok(halves) => self.take_step(from, halves, remote, next),
            Err(error) => {
                add(&self.inbox.counters.connections_refused, 1);
                tracing::warn!(remote, %error, "could not take over a connection; closing it");
            }
        }
    }

    /// Takes the `next` step with a PostgreSQL client, which comes from the instance `from`.
    fn take_step(
        &mut self,
        from: Option<PeerAddr>,
        halves: (P::Reader, P::Writer),
        remote: String,
        next: HandoverStep,
    ) {
        match next {
            HandoverStep::Negotiate(permit) => {
                let handshake = Handshake { remote, is_shared: true, acceptor: from, permit };
                let (platform, inbox) = (self.platform.clone(), self.inbox.clone());
                self.platform.spawn(clients::negotiate(platform, inbox, halves, handshake));
            }
            HandoverStep::Assign(Greeting { received, startup }) => {
                // There is a startup message only if the client has connected to the shared port.
                let server = startup.and_then(|startup| {
                    self.assigned_sessions = self.assigned_sessions.wrapping_add(1);
                    let clients = ProcessClients {
                        own: self.clients.count(),
                        neighbors: self.neighbors.client_counts(),
                        assigned: self.assigned_sessions,
                    };
                    self.machine.assign_session(&startup, &clients)
                });
                self.pass_on(server, halves, remote, HandoverStep::Serve(received));
            }
            HandoverStep::Serve(received) => {
                self.clients.accept(ConnKind::Postgres, halves, remote, received, &mut self.events);
            }
        }
    }

    /// Updates the connection state for `input` and returns the event for the machine, if any.
    fn input_to_event(&mut self, input: ReactorInput<P, M::Msg>) -> Option<Event<M::Msg>> {
        match input {
            ReactorInput::Accepted { kind, reader, writer, remote, greeting, acceptor } => {
                let halves = (reader, writer);
                if kind == ConnKind::Postgres {
                    self.pass_on(acceptor, halves, remote, HandoverStep::Assign(greeting));
                } else {
                    self.clients.accept(kind, halves, remote, greeting.received, &mut self.events);
                }
                None
            }
            ReactorInput::Unencrypted { reader, writer, remote, permit } => {
                self.assigned_handshakes = self.assigned_handshakes.wrapping_add(1);
                let turn = self.assigned_handshakes % (self.neighbors.addresses().count() + 1);
                let neighbor = self.neighbors.addresses().nth(turn).cloned();
                self.pass_on(neighbor, (reader, writer), remote, HandoverStep::Negotiate(permit));
                None
            }
            ReactorInput::Bytes { conn, bytes } => {
                self.spin.note_request(conn);
                self.clients.on_bytes(conn, bytes)
            }
            ReactorInput::Disconnected { conn } => self.clients.on_disconnect(conn),
            ReactorInput::Drained { buffer, writer, bytes } => match buffer {
                WriteBufferId::Client(conn) => self.clients.on_drained(conn, writer, bytes),
                WriteBufferId::Peer { peer, lane, dial } => {
                    self.links.on_drained(peer, lane, dial, writer);
                    None
                }
                WriteBufferId::Requester(requester) => {
                    self.links.on_requester_drained(requester, writer);
                    None
                }
            },
            ReactorInput::WriteFailed { buffer } => match buffer {
                WriteBufferId::Client(conn) => self.clients.on_disconnect(conn),
                WriteBufferId::Peer { peer, lane, dial } => {
                    self.links.on_closed((peer, lane), dial, &mut self.events);
                    None
                }
                WriteBufferId::Requester(requester) => {
                    self.links.on_requester_disconnected(requester)
                }
            },
            ReactorInput::Connected { peer, lane, dial, writer } => {
                self.links.on_connected((peer, lane), dial, writer, &mut self.events);
                None
            }
            ReactorInput::DialFailed { peer, lane } => {
                self.links.on_dial_failed((peer, lane), self.platform.now().mono, &mut self.events);
                None
            }
            ReactorInput::PeerClosed { peer, lane, dial } => {
                self.links.on_closed((peer, lane), dial, &mut self.events);
                None
            }
            ReactorInput::Roster { peer, dial, roster } => {
                self.links.on_roster(peer, dial, roster, &mut self.events);
                None
            }
            ReactorInput::Addressed { from, to, message } => {
                self.links.on_addressed(from, to, message, &mut self.events);
                None
            }
            ReactorInput::PeerSeen { peer } => {
                self.links.on_peer_seen(&peer);
                None
            }
            ReactorInput::RequesterConnected { requester, writer, flow_control } => {
                Some(self.links.on_requester_connected(requester, writer, flow_control))
            }
            ReactorInput::RequesterDisconnected { requester } => {
                self.links.on_requester_disconnected(requester)
            }
            ReactorInput::Peer { from, msg } => Some(Event::Peer { from, msg }),
            ReactorInput::Inspect { subject, reply } => {
                let request = self.next_inspection;
                self.next_inspection += 1;
                self.inspections.insert(request, reply);
                Some(Event::Inspect { request, subject })
            }
            ReactorInput::HttpRequest { .. } if !self.machine.serves_http() => None,
            ReactorInput::HttpRequest { message, reply } => {
                self.http_replies.retain(|_, reply| !reply.is_closed());
                if self.http_replies.len() >= http::PLUGIN_REQUESTS_MAX {
                    let _ = reply.send(http::too_many_requests());
                    return None;
                }
                Some(self.begin_exchange(message, reply))
            }
            // Slow handlers of plugins must not keep an operator from the metrics.
            ReactorInput::HttpAccess { message, reply } => {
                Some(self.begin_exchange(message, reply))
            }
            ReactorInput::PluginResult { number, message } => {
                Some(Event::Plugin { exchange: PluginExchange::Outbound(number), message })
            }
        }
    }

    /// Returns the event for the encoded HTTP request `message`, whose response goes to `reply`.
    fn begin_exchange(&mut self, message: Bytes, reply: oneshot::Sender<Bytes>) -> Event<M::Msg> {
        let number = self.next_inspection;
        self.next_inspection += 1;
        self.http_replies.insert(number, reply);
        Event::Plugin { exchange: PluginExchange::Inbound(number), message }
    }

    fn step_all(&mut self, now: Now) {
        add(&self.inbox.counters.turns, 1);
        add(&self.inbox.counters.events, self.events.len());
        for event in self.events.drain(..) {
            self.machine.step(now, event, &mut self.effects);
        }
        self.machine.end_turn(now, &mut self.effects);
    }

    fn execute_effects(&mut self, now: Mono) -> Option<StopReason> {
        let mut stop = None;
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Write { conn, bytes } => self.clients.write(conn, bytes),
                Effect::Send { to, lane, msg } if to == *self.authenticator.advertised() => {
                    let _ = lane;
                    self.events.push(Event::Peer { from: to, msg });
                }
                Effect::Send { to, lane, msg } => match self.neighbors.send(&to, msg) {
                    Ok(true) => add(&self.inbox.counters.peer_messages_sent, 1),
                    Ok(false) => add(&self.inbox.counters.peer_messages_dropped, 1),
                    Err(msg) => self.links.send(to, lane, &msg, now, &mut self.events),
                },
                Effect::Disk { op, operation } => {
                    add(&self.inbox.counters.disk_operations, 1);
                    self.disk.submit(op, operation);
                }
                Effect::Close { conn } => self.clients.close(conn),
                Effect::Throttle { conn, paused } => self.clients.throttle(conn, paused),
                Effect::SetAckTimeout { conn, timeout_ms } => {
                    self.clients.set_ack_timeout(conn, Duration::from_millis(timeout_ms.into()));
                }
                Effect::Wake { at } => self.timer.at = at,
                Effect::Inspected { request, body } => {
                    if let Some(reply) = self.inspections.remove(&request) {
                        // The HTTP request may have been dropped in the meantime.
                        let _ = reply.send(body);
                    }
                }
                Effect::Plugin { exchange: PluginExchange::Inbound(number), message } => {
                    if let Some(reply) = self.http_replies.remove(&number) {
                        let _ = reply.send(message);
                    }
                }
                Effect::Plugin { exchange: PluginExchange::Outbound(number), message } => {
                    self.start_request(number, decode(&message));
                }
                Effect::Stop(reason) => stop = stop.or(Some(reason)),
            }
        }
        self.effects = effects;
        stop
    }

    /// Starts the machine's network `request` with `number`, which is `None` if it was malformed.
    fn start_request(&mut self, number: u64, request: Option<NetworkRequest>) {
        let Some(NetworkRequest::DescribeClient { connection }) = request else {
            return self.plugin_network.start(number, request);
        };
        let result: NetworkResult = match self.clients.transport(ConnId(connection)) {
            Some(transport) => Ok(Reply::Bytes(encode(transport))),
            None => Err("the connection is closed".to_owned()),
        };
        let (exchange, message) = (PluginExchange::Outbound(number), encode(&result).into());
        self.events.push(Event::Plugin { exchange, message });
    }
}

/// The reactor's only timer: the machine's next tick deadline and the sleep in progress.
struct Timer {
    at: Mono,
    /// The sleep in progress and its end time, which is no later than the next tick. Waking early
    /// is harmless, because the reactor rechecks the time.
    armed: Option<(Mono, Sleep)>,
}

type Sleep = Pin<Box<dyn Future<Output = ()>>>;

impl Timer {
    /// Returns `Ready` when the sleep has ended. The machine changes its deadline often, so an
    /// existing sleep is reused unless it would end too late, which avoids most timer updates.
    fn poll<P: Platform>(&mut self, platform: &P, context: &mut Context<'_>) -> Poll<()> {
        if self.at == Mono::NEVER {
            return Poll::Pending;
        }
        if self.armed.as_ref().is_none_or(|(armed, _)| *armed > self.at) {
            let (platform, duration) = (platform.clone(), self.at.since(platform.now().mono));
            self.armed = Some((self.at, Box::pin(async move { platform.sleep(duration).await })));
        }
        let Some((_, sleep)) = &mut self.armed else { return Poll::Pending };
        let polled = sleep.as_mut().poll(context);
        if polled.is_ready() {
            self.armed = None;
        }
        polled
    }
}

/// The adaptive policy for polling briefly before sleeping.
#[derive(Default)]
struct SpinPolicy {
    limit: Duration,
    /// The number of inputs and disk completions in the last turn. The reactor busy-polls only if
    /// it is small but not zero.
    last_turn_inputs: usize,
    /// The number of consecutive spins that found no work.
    misses: u32,
    /// The number of upcoming idle periods in which the reactor sleeps without busy-polling, as a
    /// backoff after polls that found no work.
    skip: u32,
    /// The client that sent the last request, and the number of its consecutive requests.
    last_client: Option<ConnId>,
    streak: u32,
}

impl SpinPolicy {
    const MISSES_MIN: u32 = 4;

    fn should_spin(&mut self) -> bool {
        if self.limit.is_zero() || !(1..=SPIN_INPUTS_MAX).contains(&self.last_turn_inputs) {
            return false;
        }
        if self.skip > 0 {
            self.skip -= 1;
            return false;
        }
        true
    }

    fn note_request(&mut self, conn: ConnId) {
        let is_same = self.last_client.replace(conn) == Some(conn);
        self.streak = if is_same { self.streak.saturating_add(1) } else { 1 };
    }

    fn duration(&self) -> Duration {
        self.limit * if self.streak < LONE_CLIENT_REQUESTS { 1 } else { LONE_CLIENT_SPIN_FACTOR }
    }

    fn hit(&mut self) {
        self.misses = 0;
    }

    fn miss(&mut self) {
        self.misses = (self.misses + 1).min(Self::MISSES_MIN + 6);
        if self.misses > Self::MISSES_MIN {
            self.skip = 1 << (self.misses - Self::MISSES_MIN);
        }
    }
}
