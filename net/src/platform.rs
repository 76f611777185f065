//! The I/O interface that the reactor and its tasks run on: clocks, sockets, tasks and disk.
//!
//! Production implements it with tokio, and the simulator with madsim. No type from either appears
//! in a signature, so the same `net` code runs on both.

use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use basalt_core::base::OpId;
use basalt_core::plugin::abi::network::{ClientTls, LdapLogin, TcpOptions, Transport};
use basalt_core::runtime::{DiskOp, DiskResult, Mono, Now};
use bytes::{Buf, Bytes};

use crate::shared_port::DetachedSocket;
use crate::wakeup::Doorbell;

/// An address to listen on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Endpoint {
    /// A TCP address as `host:port`. Port 0 selects a free port.
    Tcp(String),
    /// A Unix socket file that only its owner can access.
    Unix(PathBuf),
}

/// The way in which the client of an accepted connection starts TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsNegotiation {
    /// The client starts with a TLS ClientHello.
    Direct,
    /// The client first sends PostgreSQL's `SSLRequest`, or names that protocol in its ClientHello.
    SslRequest,
}

/// The ports that refuse plaintext connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TlsRequired {
    /// The PostgreSQL port, except for cancel requests.
    pub clients: bool,
    /// The HTTP port, except for health checks.
    pub http: bool,
    pub peers: bool,
}

/// The clocks, network, task spawner and disk of one instance. Clones are handles to the same
/// resources.
#[expect(async_fn_in_trait, reason = "a reactor and its tasks stay on one thread")]
pub trait Platform: Clone + 'static {
    type Listener: Listener<Reader = Self::Reader, Writer = Self::Writer>;
    type Reader: Reader;
    type Writer: Writer;
    type Disk: Disk;

    fn now(&self) -> Now;

    /// Returns the CPU time that the calling thread has used. This may cost a system call.
    fn cpu_time(&self) -> Duration {
        self.now().mono.since(Mono(0))
    }

    /// Returns fresh random bytes, for the instance's seed, nonces and reconnect jitter.
    fn seed(&self) -> [u8; 32];

    async fn listen(&self, endpoint: &Endpoint) -> io::Result<Self::Listener>;

    /// Connects to a peer at `host:port`. Fails with `NotFound` if the name cannot be resolved, and
    /// with `TimedOut` if its addresses stay silent for a few seconds each.
    async fn connect(&self, address: &str) -> io::Result<(Self::Reader, Self::Writer)>;

    /// Connects to a PostgreSQL server at `host:port`, and negotiates TLS as `tls` specifies.
    async fn connect_postgres(
        &self,
        _address: &str,
        _tls: Option<ClientTls>,
        _tcp: TcpOptions,
    ) -> io::Result<(Self::Reader, Self::Writer)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether an LDAP directory accepts the password of `login`, or fails if it gives no
    /// verdict within seconds.
    async fn check_ldap(&self, _login: LdapLogin) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether TLS is configured, so that [`Platform::negotiate_tls`] may encrypt
    /// connections.
    fn has_tls(&self) -> bool {
        false
    }

    fn tls_required(&self) -> TlsRequired {
        TlsRequired::default()
    }

    /// Returns the Unix time in seconds at which the instance's certificate chain expires.
    fn certificate_expiry(&self) -> Option<i64> {
        None
    }

    /// Upgrades an accepted connection to TLS if the client requests it, and otherwise returns it
    /// unchanged. Refuses a PostgreSQL session that lacks [required](Platform::tls_required) TLS,
    /// and then fails with `PermissionDenied`.
    async fn negotiate_tls(
        &self,
        _negotiation: TlsNegotiation,
        reader: Self::Reader,
        writer: Self::Writer,
    ) -> io::Result<(Self::Reader, Self::Writer)> {
        Ok((reader, writer))
    }

    /// Prepares an accepted connection for [`Platform::attach`] on any thread of the process.
    /// Returns its halves instead if that is impossible.
    fn detach(
        &self,
        reader: Self::Reader,
        writer: Self::Writer,
    ) -> Result<DetachedSocket, (Self::Reader, Self::Writer)> {
        Err((reader, writer))
    }

    /// Makes this thread poll a connection that [`Platform::detach`] has returned.
    fn attach(&self, _socket: DetachedSocket) -> io::Result<(Self::Reader, Self::Writer)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn sleep(&self, duration: Duration);

    /// Yields so that every ready task runs and the sockets are polled once, without blocking.
    async fn yield_now(&self);

    /// Spawns a task on this thread. It runs until it finishes or the runtime stops.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Opens the instance's disk, which rings `doorbell` when operations complete.
    fn disk(&self, doorbell: Arc<Doorbell>) -> io::Result<Self::Disk>;
}

/// An open listening socket.
#[expect(async_fn_in_trait, reason = "a reactor and its tasks stay on one thread")]
pub trait Listener: 'static {
    type Reader;
    type Writer;

    /// Accepts a connection. Returns its two halves and the remote address for display.
    async fn accept(&self) -> io::Result<(Self::Reader, Self::Writer, String)>;

    /// Returns the bound address, including the port that was selected for port 0.
    fn address(&self) -> String;
}

/// The lack of responses from the machine at the other end of a TCP connection.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    /// The time since the machine's last acknowledgment.
    pub duration: Duration,
    /// The number of consecutive retransmissions or probes that it has not answered.
    pub unanswered: u8,
}

/// The receiving half of a connection.
pub trait Reader: 'static {
    /// Reads into the start of `buffer` and returns the byte count, which is 0 at the end of the
    /// stream.
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>>;

    /// Returns the protection of an accepted connection.
    fn transport(&self) -> Transport {
        Transport::Plaintext
    }

    /// Returns the hash for channel binding of the certificate that the server has presented on an
    /// accepted connection, or `None` if there is none.
    fn certificate_hash(&self) -> Option<bytes::Bytes> {
        None
    }

    /// Returns the silence of the other machine, or `None` if there is no such machine. This may
    /// cost a system call.
    fn silence(&self) -> Option<Silence> {
        None
    }

    fn is_encrypted(&self) -> bool {
        self.transport() != Transport::Plaintext
    }
}

/// The sending half of a connection. Dropping it signals the end of the stream to the peer.
pub trait Writer: 'static {
    /// Writes a prefix of `chunks`, which must not all be empty, and returns the number of bytes
    /// written.
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>>;

    /// Signals the end of the stream to the peer.
    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
}

/// An asynchronous executor of disk operations. Operations on the same file run in submission
/// order.
pub trait Disk: 'static {
    fn submit(&mut self, op: OpId, operation: DiskOp);

    /// Returns whether [`Disk::take_completions`] would return any completion.
    fn has_completions(&self) -> bool;

    /// Appends the results of the operations completed since the last call.
    fn take_completions(&mut self, done: &mut Vec<(OpId, DiskResult)>);
}

/// Runs `future` with a timeout. Returns `None` if it does not finish within `limit`.
pub async fn with_timeout<P: Platform, T>(
    platform: &P,
    limit: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut limit = pin!(platform.sleep(limit));
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending => limit.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// Writes all of `bytes`.
pub async fn write_all(writer: &mut impl Writer, mut bytes: Bytes) -> io::Result<()> {
    poll_fn(|context| {
        while !bytes.is_empty() {
            match writer.poll_write(context, &[IoSlice::new(&bytes)]) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => bytes.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    })
    .await
}
