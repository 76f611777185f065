//! The TLS configuration of all outgoing connections, with the verification modes of libpq.

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use basalt_core::plugin::abi::network::Verification;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

/// The files in which operating systems keep their trusted certificates.
const ROOT_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Returns the trusted certificates in the PEM `file`. For `None`, they are those in
/// `SSL_CERT_FILE` or else the system's.
///
/// # Errors
/// Fails if the file cannot be read or has no valid certificate.
pub fn read_roots(file: Option<&Path>) -> io::Result<RootCertStore> {
    let chosen = std::env::var("SSL_CERT_FILE").ok();
    let mut defaults = chosen.as_deref().into_iter().chain(ROOT_FILES).map(Path::new);
    let file = file.or_else(|| defaults.find(|file| file.exists()));
    let (file, mut roots) = (file.unwrap_or(Path::new(ROOT_FILES[0])), RootCertStore::empty());
    roots.add_parsable_certificates(certificates(file)?);
    if roots.is_empty() {
        return Err(unreadable(file, &"the file contains no certificate"));
    }
    Ok(roots)
}

/// Returns a configuration that checks servers against `roots` as far as `verification` requires.
pub fn config(verification: Verification, roots: RootCertStore) -> ClientConfig {
    builder(verification, roots).with_no_client_auth()
}

/// Like [`config`], for a client that authenticates with the PEM files `certificate` and `key`.
///
/// # Errors
/// Fails if a file cannot be read, or if the key does not match the certificate.
pub fn config_with_identity(
    verification: Verification,
    roots: RootCertStore,
    certificate: &Path,
    key: &Path,
) -> io::Result<ClientConfig> {
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, &error))?;
    let builder = builder(verification, roots);
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(io::Error::other)
}

fn builder(
    verification: Verification,
    roots: RootCertStore,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    let provider = crate::tls_provider();
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions");
    let roots = match verification {
        Verification::Full => return builder.with_root_certificates(roots),
        Verification::Authority => Some(roots),
        Verification::None => None,
    };
    builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { roots, algorithms }))
}

fn certificates(file: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    read.map_err(|error| unreadable(file, &error))
}

fn unreadable(file: &Path, error: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("could not read \"{}\": {error}", file.display()))
}

/// A verifier that does not check the server's name.
#[derive(Debug)]
struct Verifier {
    /// The trusted authorities, or `None` to accept any certificate.
    roots: Option<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(roots) = &self.roots {
            let (parsed, all) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.roots.is_none() {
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
        if self.roots.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
