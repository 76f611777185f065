//! Connections to PostgreSQL servers, with the TLS modes of libpq.

use std::io;
use std::sync::Arc;

use basalt_core::plugin::abi::network::{ClientTls, Verification};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::tls::{MaybeTlsStream, SSL_REQUEST, SharedTlsStream};
use crate::http::ROOT_FILES;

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
    let provider = crate::tls_provider();
    let mut roots = RootCertStore::empty();
    if tls.verification != Verification::None {
        let system = || ROOT_FILES.into_iter().find(|file| std::path::Path::new(file).exists());
        let file = tls.root_file.as_deref().or_else(system).unwrap_or(ROOT_FILES[0]);
        roots.add_parsable_certificates(certificates(file)?);
    }
    let algorithms = provider.signature_verification_algorithms;
    let verifier = Verifier { verification: tls.verification, roots, algorithms };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((certificate, key)) = &tls.identity_files else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, &error))?;
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(io::Error::other)
}

fn certificates(file: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    read.map_err(|error| unreadable(file, &error))
}

fn unreadable(file: &str, error: &dyn std::error::Error) -> io::Error {
    io::Error::other(format!("could not read \"{file}\": {error}"))
}

/// A verifier that performs only the checks of the chosen `sslmode`.
#[derive(Debug)]
struct Verifier {
    verification: Verification,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.verification != Verification::None {
            let (parsed, all) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                all,
            )?;
            if self.verification == Verification::Full {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.verification == Verification::None {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // The signature of an unverified certificate proves nothing, and checking it would reject
        // the version 1 certificates that libpq accepts.
        if self.verification == Verification::None {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
