//! Blocking sockets to a server, with TLS negotiated as the PostgreSQL protocol specifies.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use basalt_core::pgwire::client;
use basalt_net::tls_client::{self, Verification};
use bytes::BytesMut;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::connection_settings::{Address, SslMode};

/// The timeout of each step of establishing a connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The read timeout of an open stream, which bounds how long Ctrl-C goes unnoticed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A byte stream whose reads fail with `WouldBlock` after [`POLL_INTERVAL`].
pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// Returns the admin socket in `data_dir`, or that of its first instance if it has one per core.
fn socket_in(data_dir: &Path) -> PathBuf {
    let first = data_dir.join("0/admin.sock");
    if first.exists() { first } else { data_dir.join("admin.sock") }
}

/// Connects to the server at `address`, negotiating TLS if its SSL mode asks for it. The returned
/// stream is ready for a startup packet or a cancel request.
pub fn connect(address: &Address) -> Result<Box<dyn Stream>> {
    match address {
        Address::AdminSocket(path) => {
            anyhow::ensure!(
                !path.is_dir(),
                "{} is a directory; the admin socket is usually {}",
                path.display(),
                socket_in(path).display()
            );
            let stream = UnixStream::connect(path).with_context(|| {
                let other =
                    path.parent().map(socket_in).filter(|other| other != path && other.exists());
                let hint =
                    other.map_or(String::new(), |other| format!(" (try {})", other.display()));
                format!("cannot connect to admin socket {}{hint}", path.display())
            })?;
            stream.set_read_timeout(Some(POLL_INTERVAL))?;
            Ok(Box::new(stream))
        }
        Address::Tcp { host, port, ssl_mode } => connect_tcp(host, *port, ssl_mode)
            .with_context(|| format!("cannot connect to {host} port {port}")),
    }
}

fn connect_tcp(host: &str, port: u16, ssl_mode: &SslMode) -> Result<Box<dyn Stream>> {
    let mut stream = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in (host, port).to_socket_addrs()? {
        stream = stream.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    let mut stream = stream?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    if *ssl_mode == SslMode::Disable || !request_tls(&mut stream)? {
        let is_optional = matches!(ssl_mode, SslMode::Disable | SslMode::Prefer);
        ensure!(is_optional, "the server does not support TLS, which sslmode requires");
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        return Ok(Box::new(stream));
    }
    let name = ServerName::try_from(host.to_owned())?;
    let mut tls = ClientConnection::new(Arc::new(tls_config(ssl_mode)?), name)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream).context("TLS handshake failed")?;
    }
    stream.set_read_timeout(Some(POLL_INTERVAL))?;
    Ok(Box::new(StreamOwned::new(tls, stream)))
}

/// Sends an `SSLRequest` and returns whether the server accepted it.
fn request_tls(stream: &mut TcpStream) -> Result<bool> {
    let mut request = BytesMut::new();
    client::ssl_request(&mut request);
    stream.write_all(&request)?;
    // Read exactly one byte, so that injected plaintext cannot pass for encrypted data.
    let mut response = [0];
    match stream.read_exact(&mut response).map(|()| response[0]) {
        Ok(b'S') => Ok(true),
        Ok(b'N') => Ok(false),
        _ => bail!("no valid response from the server; check that this is its PostgreSQL port"),
    }
}

/// Returns the TLS configuration that verifies servers as `ssl_mode` demands.
pub fn tls_config(ssl_mode: &SslMode) -> Result<ClientConfig> {
    let SslMode::VerifyFull(path) = ssl_mode else {
        return Ok(tls_client::config(Verification::None, RootCertStore::empty()));
    };
    let roots = tls_client::read_roots(Some(path)).context("cannot use sslrootcert")?;
    Ok(tls_client::libpq_config(Verification::Full, roots))
}
