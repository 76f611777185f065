//! A private certificate authority, and the certificates that it issues to hosts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_VALIDITY_DAYS: u32 = 3_650;
pub const HOST_VALIDITY_DAYS: u32 = 825;
/// The name of every authority. It must not change, because [`issue`] does not read it from the
/// certificate of an existing one.
const AUTHORITY_NAME: &str = "Basalt cluster CA";

/// A certificate and its private key, both in PEM format.
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

/// Creates a certificate authority with a new key.
pub fn new_authority() -> Result<Identity> {
    let key = KeyPair::generate()?;
    let certificate = authority_parameters()?.self_signed(&key)?.pem();
    Ok(Identity { certificate, key: key.serialize_pem() })
}

/// Creates a certificate for `host`, which is a name or an IP address. It is also valid for the
/// loopback interface, which commands use by default.
pub fn issue(authority: &Identity, host: &str) -> Result<Identity> {
    let issuer = Issuer::new(authority_parameters()?, KeyPair::from_pem(&authority.key)?);
    let mut parameters = parameters(host, &[host, "localhost", "127.0.0.1"], HOST_VALIDITY_DAYS)?;
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    let certificate = parameters.signed_by(&key, &issuer)?.pem();
    Ok(Identity { certificate, key: key.serialize_pem() })
}

fn authority_parameters() -> Result<CertificateParams> {
    let mut parameters = parameters(AUTHORITY_NAME, &[], AUTHORITY_VALIDITY_DAYS)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(parameters)
}

fn parameters(name: &str, hosts: &[&str], validity_days: u32) -> Result<CertificateParams> {
    let hosts = Vec::from_iter(hosts.iter().map(ToString::to_string));
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + SystemTime::now().duration_since(UNIX_EPOCH)?;
    // The clock of another host may be behind.
    parameters.not_before = now - DAY;
    parameters.not_after = now + DAY * validity_days;
    Ok(parameters)
}
