//! Common socket types for plain TCP, TLS and Unix sockets.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use basalt_core::plugin::abi::network::Transport;
use bytes::Bytes;
use socket2::{Domain, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::tcp::ReuniteError;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsStream;

use super::tls::{EncryptedWriter, MaybeTlsStream, SharedTlsStream, Tls};
use super::{dial, tcp_info};
use crate::platform::{Listener, Reader, Silence, Writer};

/// The length of the kernel's queue of pending TCP connections.
const BACKLOG: u32 = 4096;
/// The timeout for connecting to one address of a peer, and again for the TLS handshake.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The `TCP_USER_TIMEOUT` of outbound peer connections: how long sent data may stay unacknowledged
/// before the connection fails.
const PEER_ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle time before the first TCP keepalive probe, and the interval between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of unanswered keepalive probes after which a connection fails.
const KEEPALIVE_PROBES: u32 = 9;

/// The receiving half of a socket.
#[derive(Debug)]
pub enum ReadHalf {
    Tcp(tokio::net::tcp::OwnedReadHalf),
    Unix(tokio::net::unix::OwnedReadHalf),
    Encrypted(SharedTlsStream),
}

/// The sending half of a socket.
#[derive(Debug)]
pub enum WriteHalf {
    Tcp(tokio::net::tcp::OwnedWriteHalf),
    Unix(tokio::net::unix::OwnedWriteHalf),
    Encrypted(EncryptedWriter),
}

/// Splits a plain or encrypted connection into its read and write halves.
pub fn halves(connection: MaybeTlsStream) -> (ReadHalf, WriteHalf) {
    match connection {
        MaybeTlsStream::Plain(stream) => {
            let (reader, writer) = stream.into_split();
            (ReadHalf::Tcp(reader), WriteHalf::Tcp(writer))
        }
        MaybeTlsStream::Encrypted(stream) => {
            let writer = EncryptedWriter::new(stream.clone());
            (ReadHalf::Encrypted(stream), WriteHalf::Encrypted(writer))
        }
    }
}

/// A TCP connection that can move to another thread.
pub enum OwnedStream {
    Plain(TcpStream),
    Encrypted { stream: Box<TlsStream<TcpStream>>, certificate_hash: Option<Bytes> },
}

/// Joins the halves of a TCP connection, or returns them if they are of another kind.
pub fn detach(reader: ReadHalf, writer: WriteHalf) -> Result<OwnedStream, (ReadHalf, WriteHalf)> {
    match (reader, writer) {
        (ReadHalf::Tcp(reader), WriteHalf::Tcp(writer)) => match reader.reunite(writer) {
            Ok(stream) => Ok(OwnedStream::Plain(stream)),
            Err(ReuniteError(reader, writer)) => {
                Err((ReadHalf::Tcp(reader), WriteHalf::Tcp(writer)))
            }
        },
        (ReadHalf::Encrypted(reader), WriteHalf::Encrypted(writer)) => {
            let certificate_hash = reader.certificate_hash.clone();
            Ok(OwnedStream::Encrypted {
                stream: Box::new(writer.reunite(reader)),
                certificate_hash,
            })
        }
        halves => Err(halves),
    }
}

/// Moves `stream` from the runtime that has accepted it to the current one, and splits it.
pub fn attach(mut stream: OwnedStream) -> io::Result<(ReadHalf, WriteHalf)> {
    // A TLS stream cannot be rebuilt around another socket, so a duplicate replaces its own.
    let socket = match &mut stream {
        OwnedStream::Plain(socket) => socket,
        OwnedStream::Encrypted { stream, .. } => stream.get_mut().0,
    };
    *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
    Ok(halves(match stream {
        OwnedStream::Plain(socket) => MaybeTlsStream::Plain(socket),
        OwnedStream::Encrypted { stream, certificate_hash } => MaybeTlsStream::Encrypted(
            SharedTlsStream::new(*stream).with_certificate_hash(certificate_hash),
        ),
    }))
}

impl Reader for ReadHalf {
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(buffer);
        ready!(match self {
            ReadHalf::Tcp(half) => Pin::new(half).poll_read(context, &mut buffer),
            ReadHalf::Unix(half) => Pin::new(half).poll_read(context, &mut buffer),
            ReadHalf::Encrypted(stream) => stream.poll_read(context, &mut buffer),
        })?;
        Poll::Ready(Ok(buffer.filled().len()))
    }

    fn certificate_hash(&self) -> Option<Bytes> {
        match self {
            ReadHalf::Tcp(_) | ReadHalf::Unix(_) => None,
            ReadHalf::Encrypted(stream) => stream.certificate_hash.clone(),
        }
    }

    fn transport(&self) -> Transport {
        match self {
            ReadHalf::Tcp(_) | ReadHalf::Unix(_) => Transport::Plaintext,
            ReadHalf::Encrypted(stream) => stream.transport(),
        }
    }

    fn silence(&self) -> Option<Silence> {
        match self {
            ReadHalf::Tcp(half) => tcp_info::silence(half.as_ref()),
            ReadHalf::Unix(_) => None,
            ReadHalf::Encrypted(stream) => stream.silence(),
        }
    }
}

impl Writer for WriteHalf {
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match (self, chunks) {
            (WriteHalf::Tcp(half), [one]) => Pin::new(half).poll_write(context, one),
            (WriteHalf::Tcp(half), many) => Pin::new(half).poll_write_vectored(context, many),
            (WriteHalf::Unix(half), many) => Pin::new(half).poll_write_vectored(context, many),
            (WriteHalf::Encrypted(half), many) => half.poll_write(context, many),
        }
    }

    fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            WriteHalf::Tcp(half) => Pin::new(half).poll_shutdown(context),
            WriteHalf::Unix(half) => Pin::new(half).poll_shutdown(context),
            WriteHalf::Encrypted(half) => half.poll_shutdown(context),
        }
    }
}

/// A listening TCP or Unix socket. Dropping it removes a Unix socket's file.
#[derive(Debug)]
pub enum SocketListener {
    Tcp(TcpListener),
    Unix(UnixListener, PathBuf),
}

impl SocketListener {
    /// Listens on the first address that `host:port` resolves to.
    pub async fn tcp(address: &str) -> io::Result<SocketListener> {
        let address = dial::resolve(address).await?[0];
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(SocketListener::Tcp(socket.listen(BACKLOG)?))
    }

    /// Listens on a Unix socket file that only its owner can open. A stale file from a dead process
    /// is replaced, but a socket that still accepts connections fails with `AddrInUse`.
    pub fn unix(path: &Path) -> io::Result<SocketListener> {
        let address = SockAddr::unix(path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket()) {
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            std::fs::remove_file(path)?;
        }
        socket.bind(&address)?;
        // Permissions are set before `listen`, so that no other user can connect in between.
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
        socket.listen(128)?;
        socket.set_nonblocking(true)?;
        let listener = UnixListener::from_std(socket.into())?;
        Ok(SocketListener::Unix(listener, path.to_owned()))
    }
}

impl Listener for SocketListener {
    type Reader = ReadHalf;
    type Writer = WriteHalf;

    async fn accept(&self) -> io::Result<(ReadHalf, WriteHalf, String)> {
        match self {
            SocketListener::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                // This fails only if the client has already disconnected, which the first read
                // reports.
                let _ = configure(&stream);
                let (reader, writer) = halves(MaybeTlsStream::Plain(stream));
                Ok((reader, writer, remote.to_string()))
            }
            SocketListener::Unix(listener, path) => {
                let (stream, _) = listener.accept().await?;
                let (reader, writer) = UnixStream::into_split(stream);
                let remote = path.display().to_string();
                Ok((ReadHalf::Unix(reader), WriteHalf::Unix(writer), remote))
            }
        }
    }

    fn address(&self) -> String {
        match self {
            SocketListener::Tcp(listener) => {
                listener.local_addr().map(|address| address.to_string()).unwrap_or_default()
            }
            SocketListener::Unix(_, path) => path.display().to_string(),
        }
    }
}

impl Drop for SocketListener {
    fn drop(&mut self) {
        if let SocketListener::Unix(_, path) = self {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Connects to the first reachable address that `address` resolves to, using TLS if `tls` is
/// configured for peers.
pub async fn connect(address: &str, tls: Option<Tls>) -> io::Result<(ReadHalf, WriteHalf)> {
    let stream = dial::connect(address, PEER_CONNECT_TIMEOUT).await?;
    configure(&stream)?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(PEER_ACK_TIMEOUT))?;
    let Some(tls) = tls else { return Ok(halves(MaybeTlsStream::Plain(stream))) };
    let handshake = tls.connect(stream, address);
    dial::within(PEER_CONNECT_TIMEOUT, "the TLS handshake", handshake).await.map(halves)
}

/// Disables Nagle's algorithm and enables keepalive probes.
///
/// Only the probes detect that the machine at the other end of an idle connection has failed. With
/// the kernel's defaults, the session of such a client would keep its locks for over two hours.
pub fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&keepalive())
}

/// Returns the default settings of keepalive probes.
pub fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES)
}

#[cfg(test)]
mod tests {
    use basalt_core::plugin::abi::network::TcpOptions;

    use super::*;
    use crate::tokio_platform::postgres_client;

    #[tokio::test]
    async fn idle_connections_detect_a_failed_machine_within_two_minutes() {
        let listener = SocketListener::tcp("127.0.0.1:0").await.unwrap();
        let address = listener.address();
        let (to_peer, _) = connect(&address, None).await.unwrap();
        let tcp =
            TcpOptions { connect_timeout_ms: 10_000, has_keepalives: true, ..Default::default() };
        let (to_publisher, _) =
            halves(postgres_client::connect(&address, None, tcp).await.unwrap());
        let (accepted, ..) = listener.accept().await.unwrap();
        for half in [to_peer, to_publisher, accepted] {
            let ReadHalf::Tcp(half) = half else { panic!("expected plain TCP") };
            let socket = SockRef::from(half.as_ref());
            assert!(socket.keepalive().unwrap());
            let probing =
                socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
            assert!(socket.tcp_keepalive_time().unwrap() + probing <= Duration::from_secs(120));
        }
    }
}
