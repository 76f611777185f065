//! Simulated client connections: ordered byte streams with latency, fragmentation and resets.

use std::collections::VecDeque;

use basalt_core::base::ConnId;
use basalt_core::runtime::{ConnKind, Event, Rng};
use bytes::Bytes;

use super::host::{InboxItem, Process};
use super::{SimEvent, World};
use crate::faults::FaultKind;
use crate::workload::{ClientAction, Input};

/// One direction of a connection: the chunks in transit with their arrival times, in order.
#[derive(Default)]
struct Stream {
    pieces: VecDeque<(u64, Bytes)>,
    last_ns: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    ToNode,
    ToClient,
}

/// A connection from a client to an instance.
pub(super) struct Connection {
    client: u16,
    node: u16,
    kind: ConnKind,
    /// The incarnation of the process that accepted the connection.
    incarnation: u32,
    client_open: bool,
    node_open: bool,
    /// Whether the instance has paused reading to apply backpressure.
    throttled: bool,
    /// Whether a partition has dropped bytes, after which nothing is delivered in either direction.
    is_broken: bool,
    to_node: Stream,
    to_client: Stream,
    /// The number of delivered bytes not yet reported to the instance with `Event::Flushed`.
    unreported_bytes: usize,
    rng: Rng,
}

/// The number of flushed bytes at which the instance is notified immediately instead of at its next
/// tick, as in the production host.
const FLUSHED_BYTES_MIN: usize = 16 << 10;

/// Queues an `Event::Flushed` for each of the process's connections that has unreported bytes.
pub(super) fn report_flushed(connections: &mut [Connection], process: &mut Process) {
    for connection in process.unreported_connections.drain(..) {
        let state = &mut connections[connection as usize];
        let bytes = std::mem::take(&mut state.unreported_bytes);
        if state.node_open && bytes > 0 {
            let conn = conn_id(connection);
            process.inbox.push(InboxItem::Event(Event::Flushed { conn, bytes }));
        }
    }
}

fn conn_id(connection: u32) -> ConnId {
    ConnId(u64::from(connection) + 1)
}

fn connection_of(conn: ConnId) -> Option<usize> {
    usize::try_from(conn.0.checked_sub(1)?).ok()
}

impl World<'_> {
    pub(super) fn client_timer(&mut self, client: u16, at_ns: u64) {
        let wake_ns = &mut self.endpoints[usize::from(client)].wake_ns;
        if *wake_ns == at_ns {
            *wake_ns = u64::MAX;
            self.drive_client(client, Input::Timer);
        }
    }

    /// Returns the instance that `client` is connected to, unless that connection broke without
    /// the client noticing.
    pub(super) fn live_connection_of(&self, client: u16) -> Option<u16> {
        let state = &self.connections[self.endpoints[usize::from(client)].connection? as usize];
        (state.node_open && !state.is_broken).then_some(state.node)
    }

    pub(super) fn perform_action(&mut self, client: u16, action: ClientAction) {
        let c = usize::from(client);
        match action {
            ClientAction::Connect { node, has_password } => {
                self.client_connects(client, node, has_password)
            }
            ClientAction::Send(bytes) => {
                if let Some(connection) = self.endpoints[c].connection {
                    self.client_sends(connection, bytes);
                }
            }
            ClientAction::Close => {
                if let Some(connection) = self.endpoints[c].connection.take() {
                    let latency_ns = self.connection_latency_ns(connection);
                    let state = &mut self.connections[connection as usize];
                    state.client_open = false;
                    let at_ns = state.to_node.last_ns.max(self.now_ns + latency_ns);
                    self.queue.push(at_ns, SimEvent::NodeClosed { connection });
                }
            }
            ClientAction::Http { node, number, message } => {
                self.client_sends_http(client, node, number, message)
            }
            ClientAction::WakeAt(at_ns) => {
                self.endpoints[c].wake_ns = at_ns;
                if at_ns < u64::MAX {
                    self.queue.push(at_ns, SimEvent::ClientTimer { client, at_ns });
                }
            }
            ClientAction::Notify(other) => self.drive_client(other, Input::Timer),
        }
    }

    fn client_connects(&mut self, client: u16, node: u16, has_password: bool) {
        let connection = self.connections.len() as u32;
        let rng = self.root.fork(&format!("client/c{client}->n{}/{connection}", node + 1));
        self.connections.push(Connection {
            client,
            node,
            kind: if has_password { ConnKind::Postgres } else { ConnKind::Admin },
            incarnation: 0,
            client_open: true,
            node_open: false,
            throttled: false,
            is_broken: false,
            to_node: Stream::default(),
            to_client: Stream::default(),
            unreported_bytes: 0,
            rng,
        });
        self.endpoints[usize::from(client)].connection = Some(connection);
        if !self.path_is_cut(connection) {
            let at_ns = self.now_ns + self.connection_latency_ns(connection);
            self.queue.push(at_ns, SimEvent::Dial { connection });
        }
    }

    pub(super) fn dial_arrives(&mut self, connection: u32) {
        let latency_ns = self.connection_latency_ns(connection);
        let state = &mut self.connections[connection as usize];
        let host = &self.hosts[usize::from(state.node)];
        if !state.client_open {
            return;
        }
        if host.is_running() {
            state.node_open = true;
            state.incarnation = host.incarnation;
            let remote = format!("10.0.0.{}:40000", state.client).into_boxed_str();
            let (node, kind) = (state.node, state.kind);
            self.deliver(node, Event::Accepted { conn: conn_id(connection), kind, remote });
            self.queue.push(self.now_ns + latency_ns, SimEvent::Dialed { connection });
        } else if host.held_down == 0 {
            // The operating system refuses the connection. A machine that is powered off does not
            // respond at all.
            self.queue.push(self.now_ns + latency_ns, SimEvent::ClientClosed { connection });
        }
    }

    pub(super) fn dialed(&mut self, connection: u32) {
        let state = &self.connections[connection as usize];
        if state.client_open {
            self.drive_client(state.client, Input::Opened);
        }
    }

    fn client_sends(&mut self, connection: u32, bytes: Bytes) {
        if self.transmit(connection, Direction::ToNode, self.now_ns, bytes) {
            let is_delayed = self.client_fault(connection, FaultKind::ClientDelay) > 0;
            self.coverage.record_if(is_delayed, FaultKind::ClientDelay);
        }
    }

    /// Sends `bytes` at `sent_ns`, possibly in several chunks. Returns `false` if a partition drops
    /// them, which breaks the connection.
    fn transmit(
        &mut self,
        connection: u32,
        direction: Direction,
        sent_ns: u64,
        mut bytes: Bytes,
    ) -> bool {
        if self.path_is_cut(connection) {
            self.connections[connection as usize].is_broken = true;
            return false;
        }
        let arrival_ns = sent_ns + self.connection_latency_ns(connection);
        let split_ppm = self.client_fault(connection, FaultKind::ClientSplit);
        let Connection { to_node, to_client, rng, .. } = &mut self.connections[connection as usize];
        let stream = if direction == Direction::ToNode { to_node } else { to_client };
        let (mut at_ns, first) = (arrival_ns.max(stream.last_ns), stream.pieces.len());
        while bytes.len() > 1 && rng.chance(split_ppm) {
            let piece = bytes.split_to(rng.range(1, bytes.len() as u64 - 1) as usize);
            stream.pieces.push_back((at_ns, piece));
            at_ns += rng.below(3_000_000);
        }
        self.coverage.record_if(stream.pieces.len() > first, FaultKind::ClientSplit);
        stream.pieces.push_back((at_ns, bytes));
        stream.last_ns = at_ns;
        for (at_ns, _) in stream.pieces.range(first..) {
            let event = match direction {
                Direction::ToNode => SimEvent::ToNode { connection },
                Direction::ToClient => SimEvent::ToClient { connection },
            };
            self.queue.push(*at_ns, event);
        }
        true
    }

    pub(super) fn bytes_to_node(&mut self, connection: u32) {
        let now_ns = self.now_ns;
        let state = &self.connections[connection as usize];
        let host = &self.hosts[usize::from(state.node)];
        let is_same_process = host.incarnation == state.incarnation;
        if !is_same_process && !state.is_broken && host.is_running() {
            // The operating system resets a connection that belonged to an earlier process.
            let at_ns = now_ns + self.connection_latency_ns(connection);
            self.queue.push(at_ns, SimEvent::ClientClosed { connection });
        }
        if state.throttled || state.is_broken || !state.node_open || !is_same_process {
            return;
        }
        let node = state.node;
        while let Some(bytes) =
            pop_piece(&mut self.connections[connection as usize].to_node, now_ns)
        {
            self.deliver(node, Event::Bytes { conn: conn_id(connection), bytes });
        }
    }

    pub(super) fn node_writes(&mut self, host: u16, at_ns: u64, conn: ConnId, bytes: Bytes) {
        let Some(connection) = self.own_connection(host, conn) else { return };
        if self.loses_reply(host, self.connections[connection as usize].client) {
            self.connections[connection as usize].is_broken = true;
            return self.node_closes(host, at_ns, conn);
        }
        self.transmit(connection, Direction::ToClient, at_ns, bytes);
    }

    pub(super) fn bytes_to_client(&mut self, connection: u32) {
        let now_ns = self.now_ns;
        while let Some(bytes) =
            pop_piece(&mut self.connections[connection as usize].to_client, now_ns)
        {
            let state = &self.connections[connection as usize];
            if state.is_broken {
                return;
            }
            let (client, node, node_open) = (state.client, state.node, state.node_open);
            let client_open = state.client_open;
            if node_open && self.hosts[usize::from(node)].incarnation == state.incarnation {
                self.record_flushed(connection, bytes.len());
            }
            if client_open {
                self.drive_client(client, Input::Bytes(bytes));
            }
        }
    }

    /// Records that `bytes` more bytes of an instance's output on `connection` were flushed. The
    /// instance is notified immediately once `FLUSHED_BYTES_MIN` have accumulated, and otherwise at
    /// its next tick.
    fn record_flushed(&mut self, connection: u32, bytes: usize) {
        let state = &mut self.connections[connection as usize];
        let is_queued = state.unreported_bytes > 0;
        state.unreported_bytes += bytes;
        if state.unreported_bytes >= FLUSHED_BYTES_MIN {
            let bytes = std::mem::take(&mut state.unreported_bytes);
            let node = state.node;
            self.deliver(node, Event::Flushed { conn: conn_id(connection), bytes });
        } else if !is_queued && let Some(process) = &mut self.hosts[usize::from(state.node)].process
        {
            process.unreported_connections.push(connection);
        }
    }

    /// Handles the instance on `host` closing the client connection `conn` at `at_ns`. Both ends
    /// are notified once all written bytes have been delivered.
    pub(super) fn node_closes(&mut self, host: u16, at_ns: u64, conn: ConnId) {
        let Some(connection) = self.own_connection(host, conn) else { return };
        let latency_ns = self.connection_latency_ns(connection);
        let state = &self.connections[connection as usize];
        let at_ns = state.to_client.last_ns.max(at_ns + latency_ns);
        self.queue.push(at_ns, SimEvent::ClientClosed { connection });
        self.queue.push(at_ns, SimEvent::NodeClosed { connection });
    }

    pub(super) fn throttle(&mut self, host: u16, conn: ConnId, paused: bool) {
        let Some(connection) = self.own_connection(host, conn) else { return };
        self.connections[connection as usize].throttled = paused;
        if !paused {
            self.queue.push(self.now_ns, SimEvent::ToNode { connection });
        }
    }

    pub(super) fn client_sees_close(&mut self, connection: u32) {
        let state = &mut self.connections[connection as usize];
        if !std::mem::take(&mut state.client_open) {
            return;
        }
        let client = state.client;
        self.endpoints[usize::from(client)].connection = None;
        self.drive_client(client, Input::Closed);
    }

    pub(super) fn node_sees_close(&mut self, connection: u32) {
        let state = &mut self.connections[connection as usize];
        if std::mem::take(&mut state.node_open)
            && self.hosts[usize::from(state.node)].incarnation == state.incarnation
        {
            let node = state.node;
            self.deliver(node, Event::Closed { conn: conn_id(connection) });
        }
    }

    /// Closes the connections of the process that exited on `host`. Clients are not notified if the
    /// machine lost `power`.
    pub(super) fn close_connections_of(&mut self, host: u16, power: bool) {
        for connection in 0..self.connections.len() as u32 {
            let state = &mut self.connections[connection as usize];
            if state.node == host && state.node_open {
                state.node_open = false;
                if !power {
                    let at_ns = self.now_ns + self.connection_latency_ns(connection);
                    self.queue.push(at_ns, SimEvent::ClientClosed { connection });
                }
            }
        }
    }

    /// Resets each client connection to `host` with probability `ppm`, in parts per million.
    pub(super) fn reset_connections(&mut self, host: u16, ppm: u32) {
        for connection in 0..self.connections.len() as u32 {
            let state = &mut self.connections[connection as usize];
            if state.node == host && state.node_open && state.rng.chance(ppm) {
                self.coverage.record(FaultKind::ClientReset);
                self.queue.push(self.now_ns, SimEvent::ClientClosed { connection });
                self.queue.push(self.now_ns, SimEvent::NodeClosed { connection });
            }
        }
    }

    /// Closes all client connections to `host`, so that the clients reconnect elsewhere.
    pub(super) fn break_connections(&mut self, host: u16) {
        for (state, connection) in self.connections.iter().zip(0..) {
            if state.node == host && state.client_open {
                self.queue.push(self.now_ns, SimEvent::ClientClosed { connection });
                self.queue.push(self.now_ns, SimEvent::NodeClosed { connection });
            }
        }
    }

    fn own_connection(&self, host: u16, conn: ConnId) -> Option<u32> {
        let k = connection_of(conn)?;
        let state = self.connections.get(k)?;
        let mine = state.node == host
            && state.node_open
            && state.incarnation == self.hosts[usize::from(host)].incarnation;
        mine.then_some(k as u32)
    }

    fn connection_latency_ns(&self, connection: u32) -> u64 {
        let state = &self.connections[connection as usize];
        let from = self.endpoints[usize::from(state.client)].dc;
        let to = self.hosts[usize::from(state.node)].config.dc;
        let extra_us = self.client_fault(connection, FaultKind::ClientDelay);
        self.network.latency_ns(from, to) + u64::from(extra_us) * 1_000
    }

    /// Returns whether a data center partition separates the connection's client from its instance.
    fn path_is_cut(&self, connection: u32) -> bool {
        let state = &self.connections[connection as usize];
        let from = self.endpoints[usize::from(state.client)].dc;
        let to = self.hosts[usize::from(state.node)].config.dc;
        let is_healed = self.chosen_core.is_some() && self.heals(state.node);
        from != to
            && !is_healed
            && self.active_faults.iter().any(|(_, fault, _)| {
                fault.kind == FaultKind::DcCut
                    && fault.nodes.iter().any(|node| {
                        let dc = self.plan.topology.nodes[usize::from(*node)];
                        dc == from || dc == to
                    })
            })
    }

    /// Returns the combined intensity (`Fault::amount`) of the active faults of `kind` on the
    /// instance that serves `connection`, or 0 if there are none.
    fn client_fault(&self, connection: u32, kind: FaultKind) -> u32 {
        let node = self.connections[connection as usize].node;
        let amounts = self
            .active_faults
            .iter()
            .filter(|(_, fault, _)| fault.kind == kind && fault.nodes.contains(&node))
            .map(|(_, fault, _)| fault.amount);
        u32::try_from(amounts.sum::<u64>()).unwrap_or(u32::MAX)
    }
}

fn pop_piece(stream: &mut Stream, now_ns: u64) -> Option<Bytes> {
    if stream.pieces.front()?.0 > now_ns {
        return None;
    }
    stream.pieces.pop_front().map(|(_, bytes)| bytes)
}
