//! Connections to PostgreSQL servers, with the TLS modes of libpq.

use std::io;
use std::path::Path;
use std::sync::Arc;

use basalt_core::plugin::abi::network::{ClientTls, Verification};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::tls::{MaybeTlsStream, SSL_REQUEST, SharedTlsStream};
use crate::tls_client;

/// Connects to `address` and, with `tls`, asks the server to encrypt the connection.
pub async fn connect(address: &str, tls: Option<ClientTls>) -> io::Result<MaybeTlsStream> {
    let mut stream = TcpStream::connect(address).await?;
    super::socket::configure(&stream)?;
    let Some(tls) = tls else { return Ok(MaybeTlsStream::Plain(stream)) };
    stream.write_all(&SSL_REQUEST).await?;
    // Only one byte is read, so that no plaintext can be mistaken for part of the session.
    match stream.read_u8().await? {
        b'S' => {}
        b'N' if !tls.is_required => return Ok(MaybeTlsStream::Plain(stream)),
        b'N' => return Err(io::Error::other("server does not support SSL, but SSL was required")),
        _ => return Err(io::Error::other("received invalid response to SSL negotiation")),
    }
    let name = ServerName::try_from(tls.server_name.clone()).map_err(io::Error::other)?;
    let encrypted = TlsConnector::from(Arc::new(config(&tls)?)).connect(name, stream).await?;
    Ok(MaybeTlsStream::Encrypted(SharedTlsStream::new(encrypted.into())))
}

fn config(tls: &ClientTls) -> io::Result<ClientConfig> {
    let roots = match tls.verification {
        Verification::None => RootCertStore::empty(),
        _ => tls_client::read_roots(tls.root_file.as_ref().map(Path::new))?,
    };
    let Some((certificate, key)) = &tls.identity_files else {
        return Ok(tls_client::config(tls.verification, roots));
    };
    tls_client::config_with_identity(tls.verification, roots, certificate.as_ref(), key.as_ref())
}
