//! Connections to PostgreSQL servers, with the TCP options and TLS modes of libpq.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use basalt_core::plugin::abi::network::{ClientTls, TcpOptions, Verification};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::dial;
use super::tls::{MaybeTlsStream, SSL_REQUEST, SharedTlsStream};
use crate::tls_client;

/// Connects to `address` and, with `tls`, asks the server to encrypt the connection.
pub async fn connect(
    address: &str,
    tls: Option<ClientTls>,
    tcp: TcpOptions,
) -> io::Result<MaybeTlsStream> {
    let timeout = Duration::from_millis(tcp.connect_timeout_ms);
    let open = async || configured(dial::connect(address, timeout).await?, tcp);
    let mut stream = open().await?;
    let Some(tls) = tls else { return Ok(MaybeTlsStream::Plain(stream)) };
    let request = async {
        stream.write_all(&SSL_REQUEST).await?;
        // Only one byte is read, so that no plaintext can be mistaken for part of the session.
        stream.read_u8().await
    };
    match dial::within(timeout, "the SSL negotiation", request).await? {
        b'S' => {}
        b'N' if !tls.is_required => return Ok(MaybeTlsStream::Plain(stream)),
        b'N' => return Err(io::Error::other("server does not support SSL, but SSL was required")),
        _ => return Err(io::Error::other("received invalid response to SSL negotiation")),
    }
    let name = ServerName::try_from(tls.server_name.clone()).map_err(io::Error::other)?;
    let handshake = TlsConnector::from(Arc::new(config(&tls)?)).connect(name, stream);
    match dial::within(timeout, "the TLS handshake", handshake).await {
        Ok(encrypted) => Ok(MaybeTlsStream::Encrypted(SharedTlsStream::new(encrypted.into()))),
        Err(error) if tls.is_required || error.kind() == io::ErrorKind::TimedOut => Err(error),
        Err(error) => {
            tracing::warn!(address, %error, "TLS handshake failed: connecting in plaintext");
            open().await.map(MaybeTlsStream::Plain)
        }
    }
}

/// Applies `tcp` to `stream`.
fn configured(stream: TcpStream, tcp: TcpOptions) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    let (socket, mut keepalive) = (SockRef::from(&stream), super::socket::keepalive());
    if let Some(seconds) = tcp.keepalive_idle_seconds {
        keepalive = keepalive.with_time(Duration::from_secs(seconds.into()));
    }
    if let Some(seconds) = tcp.keepalive_interval_seconds {
        keepalive = keepalive.with_interval(Duration::from_secs(seconds.into()));
    }
    if let Some(count) = tcp.keepalive_count {
        keepalive = keepalive.with_retries(count);
    }
    if tcp.has_keepalives {
        let refused =
            |error| io::Error::other(format!("could not set the keepalive options: {error}"));
        socket.set_tcp_keepalive(&keepalive).map_err(refused)?;
    }
    socket.set_tcp_user_timeout(tcp.user_timeout_ms.map(|ms| Duration::from_millis(ms.into())))?;
    Ok(stream)
}

fn config(tls: &ClientTls) -> io::Result<ClientConfig> {
    let roots = match tls.verification {
        Verification::None => RootCertStore::empty(),
        _ => tls_client::read_roots(tls.root_file.as_ref().map(Path::new))?,
    };
    let Some((certificate, key)) = &tls.identity_files else {
        return Ok(tls_client::libpq_config(tls.verification, roots));
    };
    tls_client::config_with_identity(tls.verification, roots, certificate.as_ref(), key.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tcp_options_reach_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let open = async |tcp| match connect(&address, None, tcp).await.unwrap() {
            MaybeTlsStream::Plain(stream) => stream,
            MaybeTlsStream::Encrypted(_) => panic!("expected plain TCP"),
        };
        let tcp = TcpOptions {
            connect_timeout_ms: 10_000,
            has_keepalives: true,
            keepalive_idle_seconds: Some(3),
            keepalive_interval_seconds: Some(4),
            keepalive_count: Some(5),
            user_timeout_ms: Some(6_000),
        };
        let stream = open(tcp).await;
        let socket = SockRef::from(&stream);
        assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), 3);
        assert_eq!(socket.tcp_keepalive_interval().unwrap().as_secs(), 4);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 5);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(6)));
        let stream = open(TcpOptions { has_keepalives: false, ..tcp }).await;
        assert!(!SockRef::from(&stream).keepalive().unwrap());
    }
}
