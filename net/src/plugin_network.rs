//! The network operations of plugins: outbound HTTP requests, and TCP connections to their ports.
//! Subscriptions use the same operations on their connections to publishers, and logins add those
//! for their rules and for LDAP. The tasks of backups are passed to a thread of the server.
//!
//! Nothing is accepted or read until a plugin asks for it, so the kernel's queues provide the
//! backpressure.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::rc::Rc;
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use basalt_core::plugin::abi::network::{NetworkRequest, NetworkResult};
use basalt_core::plugin::abi::protocol::{Reply, encode};
use tokio::sync::{oneshot, watch};

use crate::http;
use crate::inbox::{Inbox, ReactorInput};
use crate::platform::{Listener, Platform, Reader, Writer, with_timeout};

/// The maximum number of open connections to the ports of all plugins, per instance.
pub const CONNECTIONS_MAX: usize = 512;
/// The time after which a write fails if the client does not read.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before another attempt to accept, after an error or at the connection limit.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A message for the thread that runs an instance's tasks of backups and restores.
pub struct BackupCall {
    /// The arguments of [`Worker::step`](basalt_core::backup::worker::Worker::step).
    pub task: u64,
    pub input: Vec<u8>,
    pub reply: oneshot::Sender<Vec<u8>>,
}

/// The sockets of one instance's plugins.
pub struct PluginNetwork<P: Platform, M> {
    platform: P,
    inbox: Rc<Inbox<P, M>>,
    http_client: http::Client,
    /// The listening sockets, by `plugin.service`.
    ports: BTreeMap<String, P::Listener>,
    connections: RefCell<BTreeMap<u64, Connection<P>>>,
    connections_max: usize,
    last_connection: Cell<u64>,
    /// The text of the host-based rules. It is `None` while a request waits for a reload.
    access_rules: Cell<Option<watch::Receiver<String>>>,
    backup_worker: Option<mpsc::Sender<BackupCall>>,
}

struct Connection<P: Platform> {
    reader: P::Reader,
    writer: P::Writer,
    /// The last task that has waited in each [`Direction`], which closing must wake.
    waiters: [Option<Waker>; 2],
}

#[derive(Clone, Copy)]
enum Direction {
    Receive,
    Send,
}

impl<P: Platform, M: 'static> PluginNetwork<P, M> {
    pub fn new(
        platform: P,
        inbox: Rc<Inbox<P, M>>,
        ports: BTreeMap<String, P::Listener>,
        connections_max: usize,
        access_rules: Option<watch::Receiver<String>>,
        backup_worker: Option<mpsc::Sender<BackupCall>>,
    ) -> Rc<Self> {
        Rc::new(PluginNetwork {
            platform,
            inbox,
            http_client: http::Client::default(),
            ports,
            connections: RefCell::default(),
            connections_max,
            last_connection: Cell::new(0),
            access_rules: Cell::new(access_rules),
            backup_worker,
        })
    }

    /// Starts `request`, which is `None` if it was malformed. Its result arrives in the inbox with
    /// `number`.
    pub fn start(self: &Rc<Self>, number: u64, request: Option<NetworkRequest>) {
        let network = self.clone();
        self.platform.spawn(async move {
            let result: NetworkResult = match request {
                Some(request) => network.execute(request).await.map_err(|error| error.to_string()),
                None => Err("malformed request".to_owned()),
            };
            network
                .inbox
                .push(ReactorInput::PluginResult { number, message: encode(&result).into() });
        });
    }

    async fn execute(&self, request: NetworkRequest) -> io::Result<Reply> {
        match request {
            NetworkRequest::Fetch(request) => self.http_client.send(request).await.map(Reply::Http),
            NetworkRequest::Listen { port } => {
                Ok(self.ports.get(&port).map(Listener::address).map_or(Reply::Done, Reply::Address))
            }
            NetworkRequest::Accept { port } => match self.ports.get(&port) {
                Some(listener) => Ok(self.accept(listener).await),
                None => Err(io::ErrorKind::AddrNotAvailable.into()),
            },
            NetworkRequest::ConnectPostgres { address, tls, tcp } => {
                let (reader, writer) = self.platform.connect_postgres(&address, tls, tcp).await?;
                Ok(self.register(reader, writer, address))
            }
            NetworkRequest::IsEncrypted { connection } => {
                let connections = self.connections.borrow();
                let open = connections.get(&connection).ok_or(io::ErrorKind::NotConnected)?;
                Ok(Reply::Flag(open.reader.is_encrypted()))
            }
            NetworkRequest::Receive { connection } => {
                let read = self.when_ready(connection, Direction::Receive, |open, context| {
                    self.inbox.poll_read(&mut open.reader, context, <[u8]>::to_vec)
                });
                Ok(Reply::Bytes(read.await?.unwrap_or_default()))
            }
            NetworkRequest::Send { connection, bytes } => {
                let sent =
                    with_timeout(&self.platform, SEND_TIMEOUT, self.send(connection, &bytes));
                sent.await.ok_or(io::ErrorKind::TimedOut)?.map(|()| Reply::Done)
            }
            NetworkRequest::Close { connection } => {
                let closed = self.connections.borrow_mut().remove(&connection);
                closed
                    .into_iter()
                    .flat_map(|closed| closed.waiters)
                    .flatten()
                    .for_each(Waker::wake);
                Ok(Reply::Done)
            }
            NetworkRequest::CertificateExpiry => {
                let expiry = self.platform.certificate_expiry().map(i64::cast_unsigned);
                Ok(Reply::Bytes(encode(&expiry)))
            }
            NetworkRequest::Diagnostics => {
                let mut metrics = String::new();
                self.inbox.counters.render(&mut metrics);
                let files = [("log.txt", crate::recent_log::text()), ("metrics.txt", metrics)];
                Ok(Reply::Bytes(encode(&BTreeMap::from(files))))
            }
            NetworkRequest::AwaitAccessRules => {
                let mut rules = self.access_rules.take().ok_or(io::ErrorKind::Unsupported)?;
                rules.changed().await.map_err(io::Error::other)?;
                let text = rules.borrow_and_update().clone();
                self.access_rules.set(Some(rules));
                Ok(Reply::Bytes(text.into_bytes()))
            }
            NetworkRequest::CheckLdap(login) => {
                self.platform.check_ldap(*login).await.map(Reply::Flag)
            }
            NetworkRequest::BackupTask { task, input } => {
                let worker = self.backup_worker.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                let (reply, output) = oneshot::channel();
                // If the thread has ended, the reply is dropped with the call.
                drop(worker.send(BackupCall { task, input, reply }));
                output.await.map(Reply::Bytes).map_err(io::Error::other)
            }
            NetworkRequest::DescribeClient { .. } => unreachable!("the reactor has the clients"),
        }
    }

    /// Waits for a connection. An error concerns only one client or is temporary, so it is retried.
    async fn accept(&self, listener: &P::Listener) -> Reply {
        loop {
            let has_room = self.connections.borrow().len() < self.connections_max;
            if has_room && let Ok((reader, writer, peer)) = listener.accept().await {
                return self.register(reader, writer, peer);
            }
            self.platform.sleep(ACCEPT_RETRY_DELAY).await;
        }
    }

    /// Gives a new connection its number.
    fn register(&self, reader: P::Reader, writer: P::Writer, peer: String) -> Reply {
        let connection = self.last_connection.get() + 1;
        self.last_connection.set(connection);
        let open = Connection { reader, writer, waiters: [None, None] };
        self.connections.borrow_mut().insert(connection, open);
        Reply::Accepted { connection, peer }
    }

    async fn send(&self, connection: u64, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let write = self.when_ready(connection, Direction::Send, move |open, context| {
                open.writer.poll_write(context, &[IoSlice::new(bytes)])
            });
            match write.await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => bytes = &bytes[written..],
            }
        }
        Ok(())
    }

    /// Polls `operation` on `connection` until it is ready, or the connection has been closed.
    async fn when_ready<T>(
        &self,
        connection: u64,
        direction: Direction,
        operation: impl Fn(&mut Connection<P>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        poll_fn(|context| match self.connections.borrow_mut().get_mut(&connection) {
            Some(open) => {
                open.waiters[direction as usize] = Some(context.waker().clone());
                operation(open, context)
            }
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        })
        .await
    }
}
