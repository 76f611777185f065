//! Reads the expiry time of an X.509 certificate, which rustls does not expose.

use basalt_core::types::datetime::{CivilDate, EPOCH_DAYS, days_from_civil};

/// The DER tags of a certificate's optional version field, and of a time with a two-digit year.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;

/// Returns the `notAfter` field of a DER certificate in Unix seconds, or `None` if it is malformed.
pub fn expiry(certificate: &[u8]) -> Option<i64> {
    let (_, signed) = elements(certificate).next()?;
    let (_, fields) = elements(signed).next()?;
    // The serial number, the signature algorithm and the issuer precede the validity period.
    let (_, validity) = elements(fields).skip_while(|(tag, _)| *tag == VERSION).nth(3)?;
    let (tag, time) = elements(validity).nth(1)?;
    let time = str::from_utf8(time).ok()?;
    let (year, rest) = time.split_at_checked(if tag == UTC_TIME { 2 } else { 4 })?;
    let year = match year.parse::<i64>().ok()? {
        year @ ..50 => 2000 + year,
        year @ 50..100 => 1900 + year,
        year => year,
    };
    let field = |at: usize| rest.get(2 * at..2 * at + 2)?.parse::<i64>().ok();
    let days = days_from_civil(CivilDate { year, month: field(0)?, day: field(1)? }) + EPOCH_DAYS;
    Some(((days * 24 + field(2)?) * 60 + field(3)?) * 60 + field(4)?)
}

/// Returns the tag and the contents of each DER element in `bytes`, up to the first malformed one.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[tag, first], rest) = bytes.split_first_chunk()?;
        let (len, rest) = match usize::from(first) {
            len @ ..0x80 => (len, rest),
            long => {
                let (digits, rest) = rest.split_at_checked(long - 0x80)?;
                (digits.iter().fold(0, |len, digit| (len << 8) | usize::from(*digit)), rest)
            }
        };
        let (contents, rest) = rest.split_at_checked(len)?;
        bytes = rest;
        Some((tag, contents))
    })
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn expiry_is_read_in_both_time_formats() {
        let pem = include_bytes!("../../tests/certificates/one.pem");
        let der = CertificateDer::from_pem_slice(pem).unwrap();
        assert_eq!(expiry(&der), Some(4_951_502_405));
        assert!((0..der.len()).all(|len| expiry(&der[..len]).is_none()));

        let minimal = b"\x30\x1b\x30\x19\x02\0\x30\0\x30\0\x30\x11\x17\0\x17\x0d300102030405Z";
        assert_eq!(expiry(minimal), Some(1_893_553_445));
    }
}
