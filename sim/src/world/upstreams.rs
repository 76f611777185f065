//! The connections that instances open to a publisher, which is always the cluster itself.
//!
//! Each connection uses an endpoint without a client, so it meets the faults of client connections.

use std::collections::BTreeMap;

use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::Reply;

use super::World;
use crate::feature::Feature;
use crate::workload::{ClientAction, Input, feed};

/// The number of connections that can be open at once.
const CONNECTIONS_MAX: u16 = 8;
/// The time after which an attempt to connect fails.
const CONNECT_TIMEOUT_NS: u64 = 1_000_000_000;
/// The silence after which TCP sends a keepalive probe, as in the production host.
const KEEPALIVE_NS: u64 = 10_000_000_000;
/// The bit that distinguishes these connections from those of plugins.
const UPSTREAM: u64 = 1 << 63;

/// The clients that carry connections, by ID, each with its current one.
pub(super) type Upstreams = BTreeMap<u16, Option<Upstream>>;

/// A connection of the current process of `host`.
pub struct Upstream {
    host: u16,
    id: u64,
    is_open: bool,
    is_closed: bool,
    /// The number of the request that waits for the connection to open, or for input.
    waiting: Option<u64>,
    unread: Vec<u8>,
}

impl Upstream {
    /// Returns the number and the result of the waiting request if it has one now.
    fn complete(&mut self, was_open: bool) -> Option<(u64, NetworkResult)> {
        let result = match (was_open, self.is_open) {
            (false, true) => {
                Ok(Reply::Accepted { connection: self.id, peer: "cluster".to_owned() })
            }
            (false, false) if self.is_closed => Err("connection refused".to_owned()),
            (true, _) if self.waiting.is_some() && (self.is_closed || !self.unread.is_empty()) => {
                Ok(Reply::Bytes(std::mem::take(&mut self.unread)))
            }
            _ => return None,
        };
        Some((self.waiting.take()?, result))
    }
}

impl World<'_> {
    /// Starts the consumers of logical replication, if the plan has any.
    pub(super) fn start_feed_clients(&mut self) {
        if self.plan.feed.is_none() {
            return;
        }
        let has_subscription = self.plan.has(Feature::Subscription);
        for _ in 0..if has_subscription { CONNECTIONS_MAX } else { 0 } {
            let id = self.add_endpoint(0, None);
            self.upstreams.insert(id, None);
        }
        for client in feed::clients(self.plan, &self.feed, &self.root.fork("feed")) {
            self.add_endpoint(0, Some(client));
        }
    }

    /// Performs the request `number` of `host` if it concerns a publisher, and otherwise returns
    /// it.
    pub(super) fn execute_upstream(
        &mut self,
        host: u16,
        number: u64,
        request: NetworkRequest,
    ) -> Option<NetworkRequest> {
        let connection = match &request {
            NetworkRequest::ConnectPostgres { .. } if self.connect_upstream(host, number) => {
                return None;
            }
            NetworkRequest::Receive { connection }
            | NetworkRequest::Send { connection, .. }
            | NetworkRequest::Close { connection } => *connection,
            _ => return Some(request),
        };
        let is_named = |open: &&mut Upstream| (open.host, open.id) == (host, connection);
        let mut all = self.upstreams.iter_mut();
        let found = all.find_map(|(client, slot)| Some((*client, slot.as_mut().filter(is_named)?)));
        let Some((client, upstream)) = found else { return Some(request) };
        match request {
            NetworkRequest::Receive { .. } => {
                upstream.waiting = Some(number);
                self.update_upstream(client, Input::Timer);
                return None;
            }
            NetworkRequest::Send { bytes, .. } => {
                self.perform_action(client, ClientAction::Send(bytes.into()))
            }
            _ => {
                upstream.is_closed = true;
                self.update_upstream(client, Input::Timer);
                self.close_upstream(client);
            }
        }
        self.schedule_network_result(host, number, &Ok(Reply::Done));
        None
    }

    /// Starts to connect to a random instance. Returns `false` if there are too many connections.
    pub fn connect_upstream(&mut self, host: u16, number: u64) -> bool {
        let mut rng = self.root.fork(&format!("upstream/{}/{number}", self.now_ns));
        let node = rng.choose(&self.reachable()).copied().unwrap_or_default();
        let Some((&client, free)) = self.upstreams.iter_mut().find(|(_, slot)| slot.is_none())
        else {
            return false;
        };
        let (id, waiting, unread) = (UPSTREAM | number, Some(number), Vec::new());
        *free = Some(Upstream { host, id, is_open: false, is_closed: false, waiting, unread });
        // `CREATE SUBSCRIPTION` fails if a fault touches the instance to which it connects.
        self.disturbances.record_call(self.now_ns, host, node, None);
        self.perform_action(client, ClientAction::Connect { node, has_password: false });
        self.perform_action(client, ClientAction::WakeAt(self.now_ns + CONNECT_TIMEOUT_NS));
        true
    }

    /// Delivers `input` to the connection that `client` carries. Once that is open, its timer
    /// stands for a keepalive probe, which closes it if the other end is gone.
    pub(super) fn drive_upstream(&mut self, client: u16, input: Input) {
        let is_lost = matches!(input, Input::Timer) && self.live_connection_of(client).is_none();
        self.update_upstream(client, if is_lost { Input::Closed } else { input });
        if matches!(self.upstreams.get(&client), Some(Some(own)) if own.is_open && !own.is_closed) {
            self.perform_action(client, ClientAction::WakeAt(self.now_ns + KEEPALIVE_NS));
        }
    }

    /// Applies `input` to the connection of `client`, and completes its waiting request if
    /// possible.
    fn update_upstream(&mut self, client: u16, input: Input) {
        let Some(Some(upstream)) = self.upstreams.get_mut(&client) else { return };
        let was_open = upstream.is_open;
        match input {
            Input::Opened => upstream.is_open = true,
            Input::Bytes(bytes) => upstream.unread.extend_from_slice(&bytes),
            Input::Closed => upstream.is_closed = true,
            Input::Timer | Input::Http(..) => upstream.is_closed |= !was_open,
        }
        let (host, has_failed) = (upstream.host, upstream.is_closed && !upstream.is_open);
        if let Some((number, result)) = upstream.complete(was_open) {
            self.schedule_network_result(host, number, &result);
        }
        if has_failed {
            self.close_upstream(client);
        }
    }

    /// Closes the connections of the process on `host`, which has ended.
    pub(super) fn close_upstreams_of(&mut self, host: u16) {
        let own = self.upstreams.iter().filter(|(_, slot)| slot.iter().any(|own| own.host == host));
        for client in own.map(|(client, _)| *client).collect::<Vec<_>>() {
            self.close_upstream(client);
        }
    }

    fn close_upstream(&mut self, client: u16) {
        self.upstreams.insert(client, None);
        self.perform_action(client, ClientAction::Close);
    }
}
