//! Carries the connections of a live copy to its source.
//!
//! A simulated client has one connection, so each of the copy's connections is passed to a
//! *carrier*, which is a client of its own. It therefore meets the faults of all client
//! connections. The client that runs the copy performs its network requests through the [`Relay`].

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::Reply as HostReply;

use crate::light_cluster::Cluster;
use crate::workload::{Input, Problem, SECOND_NS, Session};

/// The number of carriers. A further connection breaks the one that was used least recently.
pub const CARRIERS: u16 = 10;
/// The silence after which a connection counts as broken, as with a TCP keepalive.
const SILENCE_NS_MAX: u64 = 3 * SECOND_NS;
/// The longest that a carrier sleeps. It is woken whenever it has work.
const SLEEP_NS: u64 = 10 * SECOND_NS;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Dialing,
    Open,
    Closed,
}

/// The state of a connection that its carrier shares.
#[derive(Default)]
struct Stream {
    /// The instance of the source, or `None` for any.
    source: Option<u16>,
    phase: Phase,
    unsent: Vec<u8>,
    unread: Vec<u8>,
}

/// The work that waits for a carrier.
#[derive(Default)]
pub struct Backlog {
    streams: RefCell<VecDeque<Rc<RefCell<Stream>>>>,
    has_ended: Cell<bool>,
}

/// A connection of the instance `node` of the copy.
struct Connection {
    node: u16,
    /// The number of the request that has opened it.
    id: u64,
    stream: Rc<RefCell<Stream>>,
    /// The number of the request that waits for it to open or for input, if any.
    waiting: Option<u64>,
    /// The time of the last request.
    used_ns: u64,
}

/// The copy's ends of its connections.
pub struct Relay {
    backlog: Rc<Backlog>,
    /// The client IDs of the carriers.
    carriers: Range<u16>,
    connections: Vec<Connection>,
}

/// Carries one connection after another, until the relay has ended.
pub async fn carry(mut session: Session, backlog: Rc<Backlog>) -> Result<(), Problem> {
    while !backlog.has_ended.get() {
        let next = backlog.streams.borrow_mut().pop_front();
        if let Some(stream) = next {
            carry_stream(&mut session, &stream).await;
            stream.borrow_mut().phase = Phase::Closed;
            session.close();
        } else {
            let has_work = || backlog.has_ended.get() || !backlog.streams.borrow().is_empty();
            session.raw_input_unless(SLEEP_NS, has_work).await;
        }
    }
    Ok(())
}

async fn carry_stream(session: &mut Session, stream: &RefCell<Stream>) {
    let wanted = stream.borrow().source;
    let source = wanted.or_else(|| session.choose_node());
    let Some(source) = source.filter(|node| session.view().reachable.contains(node)) else {
        return;
    };
    if !session.dial(source, false).await || stream.borrow().phase == Phase::Closed {
        return;
    }
    stream.borrow_mut().phase = Phase::Open;
    while stream.borrow().phase == Phase::Open {
        let unsent = std::mem::take(&mut stream.borrow_mut().unsent);
        if !unsent.is_empty() {
            session.send_bytes(|out| out.extend_from_slice(&unsent));
        }
        let has_work =
            || stream.borrow().phase != Phase::Open || !stream.borrow().unsent.is_empty();
        match session.raw_input_unless(SLEEP_NS, has_work).await {
            Some(Input::Bytes(bytes)) => stream.borrow_mut().unread.extend_from_slice(&bytes),
            Some(_) => return,
            None => {}
        }
    }
}

/// Returns the instance that has advertised `address`, such as `n3:4327` or `n3-2:4327`.
fn advertiser(address: &str) -> Option<u16> {
    let number = address.strip_prefix('n')?.split([':', '-']).next()?;
    number.parse::<u16>().ok()?.checked_sub(1)
}

impl Connection {
    /// Returns whether a request waits for the connection, and can be completed.
    fn is_ready(&self) -> bool {
        let stream = self.stream.borrow();
        self.waiting.is_some_and(|number| match stream.phase {
            Phase::Dialing => false,
            Phase::Open => number == self.id || !stream.unread.is_empty(),
            Phase::Closed => true,
        })
    }

    fn close(&self) {
        self.stream.borrow_mut().phase = Phase::Closed;
    }

    /// Returns the result of the request `number`, which [is ready](Connection::is_ready).
    fn result(&self, number: u64) -> NetworkResult {
        let stream = &mut *self.stream.borrow_mut();
        if number != self.id {
            Ok(HostReply::Bytes(std::mem::take(&mut stream.unread)))
        } else if stream.phase == Phase::Open {
            Ok(HostReply::Accepted { connection: number, peer: "source".into() })
        } else {
            Err("connection refused".to_owned())
        }
    }
}

impl Relay {
    /// Returns a relay whose carriers share `backlog`, and have the client IDs from `first` on.
    pub fn new(backlog: Rc<Backlog>, first: u16) -> Relay {
        Relay { backlog, carriers: first..first + CARRIERS, connections: Vec::new() }
    }

    /// Returns whether the copy has any connection.
    pub fn is_connected(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Returns whether the copy waits for the source, which has yet to respond.
    pub fn is_waiting(&self) -> bool {
        self.connections.iter().any(|connection| connection.waiting.is_some())
            && !self.connections.iter().any(Connection::is_ready)
    }

    /// Performs the network requests of `copy`, and completes those that no longer have to wait.
    /// Returns whether it has received input. `session` is that of the client that runs it.
    pub fn exchange(&mut self, copy: &mut Cluster, session: &Session) -> bool {
        let (now_ns, requests) = (session.now_ns(), copy.take_network_requests());
        let (mut has_work, mut has_input) = (!requests.is_empty(), false);
        for (node, number, request) in requests {
            if let Some(result) = self.perform(node, number, request, now_ns) {
                copy.world.complete_network_request(node.into(), number, &result);
            }
        }
        for connection in &mut self.connections {
            let Some(number) = connection.waiting else { continue };
            if !connection.is_ready() && now_ns > connection.used_ns + SILENCE_NS_MAX {
                connection.close();
                has_work = true;
            }
            if connection.is_ready() {
                copy.world.complete_network_request(
                    connection.node.into(),
                    number,
                    &connection.result(number),
                );
                (connection.waiting, has_input) = (None, true);
            }
        }
        self.connections.retain(|connection| {
            let stream = connection.stream.borrow();
            stream.phase != Phase::Closed || !stream.unread.is_empty()
        });
        if has_work {
            self.wake_carriers(session);
        }
        has_input
    }

    /// Performs the request `number` of `node`. Returns its result, unless it must wait.
    fn perform(
        &mut self,
        node: u16,
        number: u64,
        request: NetworkRequest,
        now_ns: u64,
    ) -> Option<NetworkResult> {
        let id = match &request {
            NetworkRequest::ConnectPostgres { address, .. } => {
                self.connect(node, number, address, now_ns);
                return None;
            }
            NetworkRequest::Receive { connection }
            | NetworkRequest::Send { connection, .. }
            | NetworkRequest::Close { connection } => Some(*connection),
            _ => None,
        };
        let own = self.connections.iter_mut().find(|own| (own.node, Some(own.id)) == (node, id));
        let Some(own) = own else { return Some(Err("connection reset".to_owned())) };
        own.used_ns = now_ns;
        match request {
            NetworkRequest::Receive { .. } => {
                own.waiting = Some(number);
                return None;
            }
            NetworkRequest::Send { bytes, .. } => {
                own.stream.borrow_mut().unsent.extend_from_slice(&bytes);
            }
            _ => *own.stream.borrow_mut() = Stream { phase: Phase::Closed, ..Stream::default() },
        }
        Some(Ok(HostReply::Done))
    }

    fn connect(&mut self, node: u16, id: u64, address: &str, now_ns: u64) {
        let is_open = |own: &&Connection| own.stream.borrow().phase != Phase::Closed;
        let open = || self.connections.iter().filter(is_open);
        if open().count() >= usize::from(CARRIERS)
            && let Some(oldest) = open().min_by_key(|own| (own.waiting.is_some(), own.used_ns))
        {
            oldest.close();
        }
        let stream =
            Rc::new(RefCell::new(Stream { source: advertiser(address), ..Stream::default() }));
        self.backlog.streams.borrow_mut().push_back(stream.clone());
        self.connections.push(Connection { node, id, stream, waiting: Some(id), used_ns: now_ns });
    }

    /// Closes the connections of the copy's instance `node`, which has lost power.
    pub fn forget(&mut self, node: u16, session: &Session) {
        for connection in self.connections.extract_if(.., |connection| connection.node == node) {
            connection.close();
        }
        self.wake_carriers(session);
    }

    /// Breaks all connections.
    pub fn disconnect(&mut self, session: &Session) {
        self.connections.iter().for_each(Connection::close);
        self.wake_carriers(session);
    }

    /// Breaks all connections, and lets the carriers finish.
    pub fn end(&mut self, session: &Session) {
        self.backlog.has_ended.set(true);
        self.disconnect(session);
    }

    fn wake_carriers(&self, session: &Session) {
        for carrier in self.carriers.clone() {
            session.notify(carrier);
        }
    }
}
