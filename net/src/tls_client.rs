//! The TLS configuration of all outgoing connections, with the verification modes of libpq.

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use basalt_core::plugin::abi::network::Verification;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

use crate::certificate;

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
    match verification {
        Verification::Full => builder().with_root_certificates(roots).with_no_client_auth(),
        Verification::Authority | Verification::None => libpq_config(verification, roots),
    }
}

/// Like [`config`], but a server's own self-signed certificate can be among `roots`, as in libpq.
pub fn libpq_config(verification: Verification, roots: RootCertStore) -> ClientConfig {
    libpq_builder(verification, roots).with_no_client_auth()
}

/// Like [`libpq_config`], for a client that authenticates with the PEM files `certificate` and
/// `key`.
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
    let builder = libpq_builder(verification, roots);
    builder.with_client_auth_cert(certificates(certificate)?, key).map_err(io::Error::other)
}

fn builder() -> rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier> {
    ClientConfig::builder_with_provider(crate::tls_provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
}

fn libpq_builder(
    verification: Verification,
    roots: RootCertStore,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    let verifier = Verifier {
        roots: (verification != Verification::None).then_some(roots),
        checks_name: verification == Verification::Full,
        algorithms: crate::tls_provider().signature_verification_algorithms,
    };
    builder().dangerous().with_custom_certificate_verifier(Arc::new(verifier))
}

fn certificates(file: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    read.map_err(|error| unreadable(file, &error))
}

fn unreadable(file: &Path, error: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("could not read \"{}\": {error}", file.display()))
}

/// Returns whether `certificate` has the subject and the key of one of `roots`. A server that
/// proves to have that key could sign any certificate, so its own needs no signature.
fn is_root(roots: &RootCertStore, certificate: &CertificateDer<'_>) -> bool {
    let mut own = RootCertStore::empty();
    own.add(certificate.clone()).is_ok()
        && own
            .roots
            .iter()
            .all(|root| root.name_constraints.is_none() && roots.roots.contains(root))
}

/// Returns whether `der` is issued for `name` by its common name, which counts only in a
/// certificate without alternative names.
fn has_common_name(der: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    !certificate::has_alternative_names(der)
        && certificate::common_name(der).is_some_and(|own| own.eq_ignore_ascii_case(&name.to_str()))
}

/// A verifier for the modes of libpq.
#[derive(Debug)]
struct Verifier {
    /// The trusted authorities, or `None` to accept any certificate.
    roots: Option<RootCertStore>,
    checks_name: bool,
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
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let (parsed, all) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
        // The command in PostgreSQL's manual creates a self-signed certificate that is marked as an
        // authority and has only a common name. rustls accepts neither from a server.
        let is_root = is_root(roots, certificate);
        if !is_root {
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
        } else if !certificate::is_valid_at(certificate, now.as_secs()) {
            return Err(CertificateError::Expired.into());
        }
        if self.checks_name && !(is_root && has_common_name(certificate, name)) {
            verify_server_name(&parsed, name)?;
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
