//! The TCP ports that a simulated process has for plugins.
//!
//! Every service has a port. A client's connection carries one request, after which the client has
//! closed its side. The response is all that the plugin sends until it closes the connection.

use std::collections::{BTreeMap, VecDeque};

use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult, Transport};
use basalt_core::plugin::abi::protocol::{Reply, encode};
use basalt_core::runtime::Rng;

/// Under faults, one of this many reads and writes breaks its connection.
const RESET_EVERY: u64 = 40;

/// The ports and connections of one run of a process.
#[derive(Default)]
pub struct Sockets {
    /// The connections that have not been accepted yet, by port.
    backlogs: BTreeMap<String, VecDeque<u64>>,
    /// The number of the accept in progress on each port.
    accepts: BTreeMap<String, u64>,
    /// The open connections, by the number of the client's request.
    connections: BTreeMap<u64, Connection>,
}

#[derive(Default)]
struct Connection {
    unread: Vec<u8>,
    response: Vec<u8>,
    is_broken: bool,
}

/// A consequence of a socket operation.
pub enum SocketEvent {
    /// The instance's request `number` has ended.
    Result { number: u64, result: NetworkResult },
    /// The client of `connection` has received all `bytes` of the response.
    Response { connection: u64, bytes: Vec<u8> },
}

impl Sockets {
    /// Opens `connection` from a client that sends `request`.
    pub fn connect(&mut self, port: &str, connection: u64, request: Vec<u8>) -> Vec<SocketEvent> {
        self.connections
            .insert(connection, Connection { unread: request, ..Connection::default() });
        self.backlogs.entry(port.to_owned()).or_default().push_back(connection);
        self.finish_accept(port).into_iter().collect()
    }

    /// Performs the instance's request `number`. It may break a connection if `is_faulty`.
    pub fn execute(
        &mut self,
        number: u64,
        request: NetworkRequest,
        is_faulty: bool,
        rng: &mut Rng,
    ) -> Vec<SocketEvent> {
        let resets = is_faulty && rng.below(RESET_EVERY) == 0;
        let mut events = Vec::new();
        let result = match request {
            NetworkRequest::Fetch(_) | NetworkRequest::BackupTask { .. } => {
                Err("not a socket operation".to_owned())
            }
            NetworkRequest::ConnectPostgres { .. } => Err("connection refused".to_owned()),
            NetworkRequest::IsEncrypted { .. } => Ok(Reply::Flag(false)),
            NetworkRequest::DescribeClient { .. } => {
                Ok(Reply::Bytes(encode(&Transport::Plaintext)))
            }
            NetworkRequest::CertificateExpiry | NetworkRequest::Diagnostics => {
                Err("not a socket operation".to_owned())
            }
            NetworkRequest::AwaitAccessRules | NetworkRequest::CheckLdap(_) => return events,
            NetworkRequest::Listen { .. } => Ok(Reply::Address("192.0.2.1:7000".to_owned())),
            NetworkRequest::Accept { port } => {
                let earlier = self.accepts.insert(port.clone(), number);
                assert!(earlier.is_none(), "two accepts are in progress on {port}");
                return self.finish_accept(&port).into_iter().collect();
            }
            NetworkRequest::Receive { connection } => self.usable(connection, resets).map(|open| {
                let count =
                    open.unread.len().min(1 + rng.below(open.unread.len() as u64 + 8) as usize);
                Reply::Bytes(open.unread.drain(..count).collect())
            }),
            NetworkRequest::Send { connection, bytes } => {
                self.usable(connection, resets).map(|open| {
                    open.response.extend(bytes);
                    Reply::Done
                })
            }
            NetworkRequest::Close { connection } => {
                let closed = self.connections.remove(&connection);
                events.extend(
                    closed.map(|open| SocketEvent::Response { connection, bytes: open.response }),
                );
                Ok(Reply::Done)
            }
        };
        events.push(SocketEvent::Result { number, result });
        events
    }

    fn finish_accept(&mut self, port: &str) -> Option<SocketEvent> {
        let number = *self.accepts.get(port)?;
        let connection = self.backlogs.get_mut(port)?.pop_front()?;
        self.accepts.remove(port);
        let result = Ok(Reply::Accepted { connection, peer: "192.0.2.2:40000".to_owned() });
        Some(SocketEvent::Result { number, result })
    }

    /// Returns `connection` unless it is closed, has broken, or `resets` now.
    fn usable(&mut self, connection: u64, resets: bool) -> Result<&mut Connection, String> {
        let open = self.connections.get_mut(&connection).ok_or("not connected")?;
        open.is_broken |= resets;
        if open.is_broken { Err("connection reset".to_owned()) } else { Ok(open) }
    }
}
