//! Reads the fields of an X.509 certificate that rustls does not expose.

use x509_cert::Certificate;
use x509_cert::der::Decode;

/// Returns the `notAfter` field of a DER certificate in Unix seconds, or `None` if it is malformed.
pub fn expiry(certificate: &[u8]) -> Option<i64> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let not_after = certificate.tbs_certificate().validity().not_after;
    i64::try_from(not_after.to_unix_duration().as_secs()).ok()
}

/// Returns the first common name of a DER certificate's subject, or `None` if it has none or is
/// malformed.
pub fn common_name(certificate: &[u8]) -> Option<String> {
    let certificate = Certificate::from_der(certificate).ok()?;
    certificate.tbs_certificate().subject().common_name().ok()?.map(String::from)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn expiry_is_read_unless_the_certificate_is_truncated() {
        let pem = include_bytes!("../../tests/certificates/one.pem");
        let der = CertificateDer::from_pem_slice(pem).unwrap();
        assert_eq!(expiry(&der), Some(4_951_502_405));
        assert!((0..der.len()).all(|len| expiry(&der[..len]).is_none()));
    }
}
