//! TLS for client and peer connections, implemented with rustls.
//!
//! Unless it [requires](TlsRequired) TLS, a port also accepts plaintext, so encryption can be
//! rolled out to a running cluster:
//!
//! ```text
//!   PostgreSQL      SSLRequest ──►  ◄── 'S'  ClientHello …     anything else: plaintext
//!                   ClientHello with the ALPN protocol "postgresql" …
//!   HTTP, peers     ClientHello …                              anything else: plaintext
//! ```
//!
//! If CA certificates are configured, outbound peer connections require TLS, and the peer's
//! certificate must be signed by one of those CAs for the dialed name or address.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use basalt_core::base::{SqlError, SqlState};
use basalt_core::pgwire::{Severity, backend};
use basalt_core::plugin::abi::network::Transport;
use bytes::Bytes;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::tcp_info;
use crate::certificate;
use crate::platform::{Silence, TlsNegotiation, TlsRequired};
use crate::tls_client::{self, Verification};

/// PostgreSQL's SSLRequest and GSSENCRequest messages.
pub(super) const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];
/// The starts of a CancelRequest, for the key lengths of protocol versions 3.0 and 3.2.
const CANCEL_REQUESTS: [&[u8]; 2] =
    [&[0, 0, 0, 16, 4, 210, 22, 46], &[0, 0, 0, 44, 4, 210, 22, 46]];
/// The start of a TLS handshake record of any version. No peer hello, HTTP request or PostgreSQL
/// message starts like that.
const HANDSHAKE_START: [u8; 2] = [0x16, 0x03];
/// PostgreSQL's name in application-layer protocol negotiation (ALPN).
const ALPN_POSTGRESQL: &[u8] = b"postgresql";
/// The time that a refused client has to read its error and close the connection.
const REFUSAL_LINGER: Duration = Duration::from_secs(2);
/// The initial delay between peeks at a partially received request. It doubles on each retry.
const PEEK_DELAY: Duration = Duration::from_millis(2);
/// The maximum delay between peeks at a partially received request, after which the connection is
/// treated as plaintext.
const PEEK_DELAY_MAX: Duration = Duration::from_secs(1);

/// A TLS configuration: the certificate chain, private key and trusted CAs. It is cheap to clone.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    /// The acceptor of the PostgreSQL port, which may ask for a client certificate.
    client_acceptor: TlsAcceptor,
    /// The hash of the instance's certificate for channel binding, if it has one.
    certificate_hash: Option<Bytes>,
    peers: Option<PeerTls>,
    pub required: TlsRequired,
    /// The earliest expiry in the certificate chain, in Unix seconds.
    pub expiry: Option<i64>,
}

/// The configuration for connecting to a peer port over TLS: the trusted CAs.
#[derive(Clone, Debug)]
pub struct PeerTls(Arc<ClientConfig>);

impl PeerTls {
    /// Loads the CA certificates from PEM data.
    pub fn new(authorities: &[u8]) -> Result<PeerTls, TlsError> {
        Ok(PeerTls(Arc::new(tls_client::config(Verification::Full, roots(authorities)?))))
    }

    /// Returns the state of a blocking client's connection to the peer at `host:port`.
    pub(crate) fn connection(&self, address: &str) -> io::Result<ClientConnection> {
        ClientConnection::new(self.0.clone(), server_name(address)?).map_err(io::Error::other)
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls(…)")
    }
}

/// An error loading a TLS configuration from PEM data.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the certificate file contains no certificate")]
    NoCertificate,
    #[error("invalid certificate file: {0}")]
    Certificate(rustls::pki_types::pem::Error),
    #[error("the key file contains no valid private key: {0}")]
    Key(rustls::pki_types::pem::Error),
    #[error("invalid CA file: {0}")]
    Authority(String),
    #[error(transparent)]
    ClientAuthority(#[from] rustls::server::VerifierBuilderError),
    #[error("invalid certificate or key: {0}")]
    Unusable(#[from] rustls::Error),
}

impl Tls {
    /// Loads a configuration from PEM data: this instance's certificate chain, its private key, and
    /// optionally the CA certificates for verifying peers.
    pub fn new(
        certificates: &[u8],
        key: &[u8],
        authorities: Option<&[u8]>,
    ) -> Result<Tls, TlsError> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificates).collect();
        let chain = chain.map_err(TlsError::Certificate)?;
        if chain.is_empty() {
            return Err(TlsError::NoCertificate);
        }
        let expiry = chain.iter().filter_map(|der| certificate::expiry(der)).min();
        let certificate_hash = certificate::end_point_hash(&chain[0]);
        let key = PrivateKeyDer::from_pem_slice(key).map_err(TlsError::Key)?;
        let server = ServerConfig::builder_with_provider(crate::tls_provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;
        Ok(Tls {
            client_acceptor: postgres_acceptor(server.clone()),
            acceptor: TlsAcceptor::from(Arc::new(server)),
            certificate_hash,
            peers: authorities.map(PeerTls::new).transpose()?,
            required: TlsRequired::default(),
            expiry,
        })
    }

    /// Makes the PostgreSQL port ask for client certificates. A client may send none, but the
    /// handshake fails if it sends one that no CA in the PEM data `authorities` has signed.
    pub fn verify_clients(&mut self, authorities: &[u8]) -> Result<(), TlsError> {
        let roots = Arc::new(roots(authorities)?);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, crate::tls_provider());
        let mut server = ServerConfig::builder_with_provider(crate::tls_provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            .with_cert_resolver(self.acceptor.config().cert_resolver.clone());
        // A resumed session would keep a certificate that has expired in the meantime.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        self.client_acceptor = postgres_acceptor(server);
        Ok(())
    }

    /// Performs the server side of a TLS handshake if the client requests one in the way given by
    /// `negotiation`. Returns the encrypted stream, or the plain one if there was no request.
    pub async fn negotiate(
        &self,
        mut stream: TcpStream,
        negotiation: TlsNegotiation,
    ) -> io::Result<MaybeTlsStream> {
        let is_direct = begins_with(&stream, &[&HANDSHAKE_START]).await?;
        let is_postgres = negotiation == TlsNegotiation::SslRequest;
        let wants_tls = is_direct || is_postgres && negotiate_ssl_request(&mut stream).await?;
        if !wants_tls {
            // libpq before version 17 sends every cancel request in plaintext.
            if is_postgres
                && self.required.clients
                && !begins_with(&stream, &CANCEL_REQUESTS).await?
            {
                return Err(refuse_plaintext(stream).await);
            }
            return Ok(MaybeTlsStream::Plain(stream));
        }
        let acceptor = if is_postgres { &self.client_acceptor } else { &self.acceptor };
        let encrypted = acceptor.accept(stream).await?;
        // As in PostgreSQL, this keeps a client of another protocol from being misdirected here.
        if is_postgres && is_direct && encrypted.get_ref().1.alpn_protocol().is_none() {
            let message = "a direct TLS connection did not negotiate the protocol \"postgresql\"";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
        let stream = SharedTlsStream::new(encrypted.into());
        Ok(MaybeTlsStream::Encrypted(stream.with_certificate_hash(self.certificate_hash.clone())))
    }

    /// Performs the client side of a TLS handshake with the peer at `host:port`. Returns the plain
    /// stream if no CAs are configured.
    pub async fn connect(&self, stream: TcpStream, address: &str) -> io::Result<MaybeTlsStream> {
        let Some(PeerTls(config)) = &self.peers else { return Ok(MaybeTlsStream::Plain(stream)) };
        let connector = TlsConnector::from(config.clone());
        let encrypted = connector.connect(server_name(address)?, stream).await?;
        Ok(MaybeTlsStream::Encrypted(SharedTlsStream::new(encrypted.into())))
    }
}

/// Returns the acceptor of the PostgreSQL port with the configuration `server`.
fn postgres_acceptor(mut server: ServerConfig) -> TlsAcceptor {
    server.alpn_protocols = vec![ALPN_POSTGRESQL.to_vec()];
    TlsAcceptor::from(Arc::new(server))
}

/// Returns the name for which the certificate of the peer at `host:port` must be valid.
fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).map_err(io::Error::other)
}

/// Tells a PostgreSQL client that it needs TLS, and returns the error for the server's log.
async fn refuse_plaintext(mut stream: TcpStream) -> io::Error {
    let message = "this server accepts only TLS connections";
    let error = SqlError::new(SqlState::InvalidAuthorizationSpecification, message)
        .with_hint("Connect with sslmode=verify-full.");
    let mut response = Vec::new();
    backend::error_response(&mut response, Severity::Fatal, &error);
    let refusal = async {
        stream.write_all(&response).await?;
        stream.shutdown().await?;
        // Closing with unread input would reset the connection, which can discard the error.
        tokio::io::copy(&mut stream.take(16 << 10), &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(REFUSAL_LINGER, refusal).await;
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

fn roots(authorities: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(authorities) {
        let authority = authority.map_err(|error| TlsError::Authority(error.to_string()))?;
        roots.add(authority).map_err(|error| TlsError::Authority(error.to_string()))?;
    }
    if roots.is_empty() {
        return Err(TlsError::Authority("no certificate found".to_owned()));
    }
    Ok(roots)
}

/// Waits for the first bytes of `stream` and returns whether they match one of `prefixes`, which
/// must have equal lengths. The bytes remain unread.
async fn begins_with(stream: &TcpStream, prefixes: &[&[u8]]) -> io::Result<bool> {
    let mut head = vec![0; prefixes.first().map_or(0, |prefix| prefix.len())];
    let (mut before, mut delay) = (0, PEEK_DELAY);
    loop {
        let len = stream.peek(&mut head).await?;
        if len == 0 || !prefixes.iter().any(|prefix| prefix.starts_with(&head[..len])) {
            return Ok(false);
        }
        if len == head.len() {
            return Ok(true);
        }
        // A peek returns immediately while any data is buffered, so sleep to avoid spinning.
        if len == before {
            if delay > PEEK_DELAY_MAX {
                return Ok(false);
            }
            tokio::time::sleep(delay).await;
            delay *= 2;
        }
        before = len;
    }
}

/// Answers a PostgreSQL client's encryption requests, accepting TLS and declining GSSAPI. Returns
/// whether a TLS handshake follows.
async fn negotiate_ssl_request(stream: &mut TcpStream) -> io::Result<bool> {
    while begins_with(stream, &[&SSL_REQUEST, &GSS_REQUEST]).await? {
        let mut head = [0; 8];
        stream.read_exact(&mut head).await?;
        let encrypts = head == SSL_REQUEST;
        stream.write_all(if encrypts { b"S" } else { b"N" }).await?;
        if encrypts {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A TCP connection after TLS negotiation.
pub enum MaybeTlsStream {
    Plain(TcpStream),
    Encrypted(SharedTlsStream),
}

/// A TLS stream that is shared by a connection's read and write halves.
#[derive(Clone, Debug)]
pub struct SharedTlsStream {
    stream: Rc<RefCell<TlsStream<TcpStream>>>,
    /// For an accepted stream, the hash for channel binding of the certificate that it has
    /// presented.
    pub(super) certificate_hash: Option<Bytes>,
}

impl SharedTlsStream {
    pub(super) fn new(stream: TlsStream<TcpStream>) -> SharedTlsStream {
        SharedTlsStream { stream: Rc::new(RefCell::new(stream)), certificate_hash: None }
    }

    pub(super) fn with_certificate_hash(self, certificate_hash: Option<Bytes>) -> SharedTlsStream {
        SharedTlsStream { certificate_hash, ..self }
    }

    /// Returns the protection of an accepted stream, whose handshake has verified any certificate.
    pub fn transport(&self) -> Transport {
        match self.stream.borrow().get_ref().1.peer_certificates().and_then(<[_]>::first) {
            Some(der) => Transport::Certified { common_name: certificate::common_name(der) },
            None => Transport::Tls,
        }
    }

    pub fn silence(&self) -> Option<Silence> {
        tcp_info::silence(self.stream.borrow().get_ref().0)
    }

    pub fn poll_read(
        &self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_read(context, buffer)
    }
}

/// The write half of a TLS stream. Bytes are reported as written only once they have been encrypted
/// and passed to the socket, so callers never need to flush.
#[derive(Debug)]
pub struct EncryptedWriter {
    /// The stream, until [`EncryptedWriter::reunite`] takes it.
    stream: Option<SharedTlsStream>,
    /// The plaintext bytes that rustls has accepted but not yet flushed.
    unflushed_bytes: usize,
}

impl EncryptedWriter {
    pub fn new(stream: SharedTlsStream) -> EncryptedWriter {
        EncryptedWriter { stream: Some(stream), unflushed_bytes: 0 }
    }

    /// Returns the stream of which this writer and `reader` are the halves, without ending it.
    pub fn reunite(mut self, reader: SharedTlsStream) -> TlsStream<TcpStream> {
        drop(self.stream.take());
        Rc::into_inner(reader.stream).expect("a stream has only two halves").into_inner()
    }

    /// Writes and flushes a prefix of `chunks`. After [`Poll::Pending`], the next call must start
    /// with the same bytes.
    pub fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream =
            &mut *self.stream.as_ref().ok_or(io::ErrorKind::NotConnected)?.stream.borrow_mut();
        if self.unflushed_bytes == 0 {
            self.unflushed_bytes =
                ready!(Pin::new(&mut *stream).poll_write_vectored(context, chunks))?;
        }
        ready!(Pin::new(stream).poll_flush(context))?;
        Poll::Ready(Ok(std::mem::take(&mut self.unflushed_bytes)))
    }

    pub fn poll_shutdown(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(stream) = &self.stream else { return Poll::Ready(Ok(())) };
        Pin::new(&mut *stream.stream.borrow_mut()).poll_shutdown(context)
    }
}

impl Drop for EncryptedWriter {
    /// Signals the end of the stream to the peer, as dropping a plain socket's write half does.
    fn drop(&mut self) {
        let _ = self.poll_shutdown(&mut Context::from_waker(Waker::noop()));
    }
}
