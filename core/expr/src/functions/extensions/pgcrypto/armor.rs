//! The ASCII armor of OpenPGP (RFC 4880, section 6).

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, retain};
use basalt_types::Datum;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::ciphers::failure;
use crate::context::EvalContext;
use crate::functions::{bytes, check_length, elements, invalid_parameter, record_sets, text};

/// The number of bytes that one line encodes.
const LINE_BYTES: usize = 57;

/// Returns the encoded CRC-24 of `data`.
fn checksum(data: &[u8]) -> String {
    let mut crc = 0x00b7_04ce_u32;
    for byte in data.iter().charging(16) {
        crc ^= u32::from(*byte) << 16;
        for _ in 0..8 {
            crc = (crc << 1) ^ if crc & 0x0080_0000 == 0 { 0 } else { 0x0186_4cfb };
        }
    }
    STANDARD.encode(&crc.to_be_bytes()[1..])
}

/// Returns the header line for a key and a value.
fn header(key: &Datum, value: &Datum) -> SqlResult<String> {
    let (Datum::Text(key), Datum::Text(value)) = (key, value) else {
        let message = "null value not allowed for header key or value";
        return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
    };
    let line = format!("{key}: {value}");
    if !line.is_ascii() || line.contains('\n') || key.contains(": ") {
        return Err(invalid_parameter("header key or value contains invalid characters"));
    }
    retain(2 * line.len() + 100);
    Ok(line + "\n")
}

/// Implements `armor`, whose data may be followed by the keys and the values of headers.
pub(super) fn armor(args: &[Datum]) -> SqlResult<Datum> {
    let (data, mut armored) = (bytes(args, 0)?, "-----BEGIN PGP MESSAGE-----\n".to_owned());
    check_length(data.len() / LINE_BYTES * 77)?;
    if args.len() > 1 {
        let (keys, values) = (elements(args, 1)?, elements(args, 2)?);
        if keys.len() != values.len() {
            return Err(SqlError::new(
                SqlState::ArraySubscriptError,
                "mismatched array dimensions",
            ));
        }
        for (key, value) in keys.iter().zip(values) {
            armored += &header(key, value)?;
            check_length(armored.len())?;
        }
    }
    armored.push('\n');
    for line in data.chunks(LINE_BYTES) {
        retain(2 * LINE_BYTES);
        STANDARD.encode_string(line, &mut armored);
        armored.push('\n');
    }
    armored += &format!("={}\n-----END PGP MESSAGE-----\n", checksum(data));
    check_length(armored.len()).map(|()| Datum::text(armored))
}

/// Implements `pgp_armor_headers`.
pub(super) fn headers(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let corrupt = || failure("Corrupt ascii-armor");
    let mut lines = text(args, 0)?.lines().charging(20);
    lines.find(|line| line.starts_with("-----BEGIN")).ok_or_else(corrupt)?;
    let rows = lines.take_while(|line| !line.is_empty()).map(|line| {
        let (key, value) = line.split_once(": ").ok_or_else(corrupt)?;
        Ok(vec![Datum::text(key), Datum::text(value)])
    });
    record_sets::collect("pgp_armor_headers", rows, context)
}

/// Implements `dearmor`.
pub(super) fn dearmor(args: &[Datum]) -> SqlResult<Datum> {
    let corrupt = || failure("Corrupt ascii-armor");
    let mut lines = text(args, 0)?.lines().charging(20).map(str::trim_ascii);
    lines.find(|line| line.starts_with("-----BEGIN")).ok_or_else(corrupt)?;
    lines.find(|line| line.is_empty()).ok_or_else(corrupt)?;
    let mut encoded = String::new();
    let expected = loop {
        let line = lines.next().ok_or_else(corrupt)?;
        match line.strip_prefix('=') {
            Some(expected) if expected.len() == 4 => break expected,
            _ => encoded += line,
        }
        retain(2 * line.len());
    };
    let data = STANDARD.decode(encoded).map_err(|_| corrupt())?;
    let has_end = lines.any(|line| line.starts_with("-----END"));
    if has_end && checksum(&data) == expected {
        Ok(Datum::Bytea(data.into()))
    } else {
        Err(corrupt())
    }
}
