//! Reads the fields of an X.509 certificate that rustls does not expose.

use bytes::Bytes;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;

/// Returns the `notAfter` field of a DER certificate in Unix seconds, or `None` if it is malformed.
pub fn expiry(certificate: &[u8]) -> Option<i64> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let not_after = certificate.tbs_certificate().validity().not_after;
    i64::try_from(not_after.to_unix_duration().as_secs()).ok()
}

/// Returns whether a DER certificate is well-formed and valid at the Unix time `seconds`.
pub fn is_valid_at(certificate: &[u8], seconds: u64) -> bool {
    Certificate::from_der(certificate).is_ok_and(|certificate| {
        let validity = certificate.tbs_certificate().validity();
        let [start, end] = [validity.not_before, validity.not_after];
        (start.to_unix_duration().as_secs()..=end.to_unix_duration().as_secs()).contains(&seconds)
    })
}

/// Returns whether a DER certificate has subject alternative names, or is malformed.
pub fn has_alternative_names(certificate: &[u8]) -> bool {
    let Ok(certificate) = Certificate::from_der(certificate) else { return true };
    !matches!(certificate.tbs_certificate().get_extension::<SubjectAltName>(), Ok(None))
}

/// Returns the first common name of a DER certificate's subject, or `None` if it has none or is
/// malformed.
pub fn common_name(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    certificate.tbs_certificate().subject().common_name().ok()?.map(String::from)
}

/// Returns the hash of a DER certificate for channel binding (RFC 5929, section 4.1), or `None` if
/// it is malformed or the name of its signature algorithm implies no hash function, as with
/// Ed25519.
pub fn end_point_hash(certificate: &[u8]) -> Option<Bytes> {
    let algorithm = Certificate::from_der(certificate).ok()?.signature_algorithm().oid.to_string();
    // The first OID of each pair is that of RSA, and the second that of ECDSA.
    let hash = match algorithm.strip_prefix("1.2.840.")? {
        // SHA-256 also stands in for SHA-1.
        "113549.1.1.5" | "10045.4.1" | "113549.1.1.11" | "10045.4.3.2" => {
            Sha256::digest(certificate).to_vec()
        }
        "113549.1.1.14" | "10045.4.3.1" => Sha224::digest(certificate).to_vec(),
        "113549.1.1.12" | "10045.4.3.3" => Sha384::digest(certificate).to_vec(),
        "113549.1.1.13" | "10045.4.3.4" => Sha512::digest(certificate).to_vec(),
        _ => return None,
    };
    Some(hash.into())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn expiry_is_read_unless_the_certificate_is_truncated() {
        let pem = include_bytes!("../tests/certificates/one.pem");
        let der = CertificateDer::from_pem_slice(pem).unwrap();
        assert_eq!(expiry(&der), Some(4_951_502_405));
        assert!((0..der.len()).all(|len| expiry(&der[..len]).is_none()));
    }
}
