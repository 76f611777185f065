//! Decoding of key values from PostgreSQL's binary format, in which drivers send parameters.

use std::fmt::{self, Write};

use crate::value::{Decimal, KeyValue};

const BOOL: u32 = 16;
const NAME: u32 = 19;
const INT8: u32 = 20;
const INT2: u32 = 21;
const INT4: u32 = 23;
const TEXT: u32 = 25;
const FLOAT4: u32 = 700;
const FLOAT8: u32 = 701;
const BPCHAR: u32 = 1042;
const VARCHAR: u32 = 1043;
const TIMESTAMPTZ: u32 = 1184;
const NUMERIC: u32 = 1700;
const UUID: u32 = 2950;

/// The reason that a value in PostgreSQL's binary format cannot be hashed. Each variant holds the
/// OID of the value's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryError {
    /// Only the server can hash values of the type.
    UnsupportedType(u32),
    /// The bytes are not a value of the type.
    InvalidValue(u32),
}

impl fmt::Display for BinaryError {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            BinaryError::UnsupportedType(oid) => write!(f, "cannot hash the type with OID {oid}"),
            BinaryError::InvalidValue(oid) => write!(f, "invalid value of the type with OID {oid}"),
        }
    }
}

impl std::error::Error for BinaryError {}

/// Returns whether a client can compute the bucket of a column whose type has the OID `type_oid`.
pub fn is_supported_type(type_oid: u32) -> bool {
    let is_number = matches!(type_oid, INT2 | INT4 | INT8 | FLOAT4 | FLOAT8 | NUMERIC);
    is_number || matches!(type_oid, BOOL | NAME | TEXT | BPCHAR | VARCHAR | TIMESTAMPTZ | UUID)
}

/// Decodes `value`, which is NULL if `None`, and passes the result to `visit`.
pub(crate) fn decode(
    type_oid: u32,
    value: Option<&[u8]>,
    visit: impl FnOnce(KeyValue),
) -> Result<(), BinaryError> {
    if !is_supported_type(type_oid) {
        return Err(BinaryError::UnsupportedType(type_oid));
    }
    let mut text = String::new();
    let decoded = match value {
        None => Some(KeyValue::Null),
        Some(bytes) if type_oid == NUMERIC => decode_numeric(bytes, &mut text),
        Some(bytes) => decode_scalar(type_oid, bytes),
    };
    decoded.map(visit).ok_or(BinaryError::InvalidValue(type_oid))
}

fn decode_scalar(type_oid: u32, bytes: &[u8]) -> Option<KeyValue<'_>> {
    Some(match type_oid {
        BOOL => KeyValue::Boolean(u8::from_be_bytes(bytes.try_into().ok()?) != 0),
        INT2 => KeyValue::Integer(i16::from_be_bytes(bytes.try_into().ok()?).into()),
        INT4 => KeyValue::Integer(i32::from_be_bytes(bytes.try_into().ok()?).into()),
        INT8 => KeyValue::Integer(i64::from_be_bytes(bytes.try_into().ok()?)),
        FLOAT4 => KeyValue::Double(f32::from_be_bytes(bytes.try_into().ok()?).into()),
        FLOAT8 => KeyValue::Double(f64::from_be_bytes(bytes.try_into().ok()?)),
        NAME | TEXT | VARCHAR => KeyValue::Text(str::from_utf8(bytes).ok()?),
        BPCHAR => KeyValue::Text(str::from_utf8(bytes).ok()?.trim_end_matches(' ')),
        TIMESTAMPTZ => {
            KeyValue::from_postgres_timestamp(i64::from_be_bytes(bytes.try_into().ok()?))
        }
        UUID => KeyValue::Uuid(bytes.try_into().ok()?),
        _ => return None,
    })
}

/// Decodes a `numeric`, using `text` to hold its digits.
///
/// The format is a sequence of 16-bit words: the number of base-10,000 digits, the power of 10,000
/// by which the first digit is multiplied, the sign, the display scale, and the digits.
fn decode_numeric<'a>(bytes: &[u8], text: &'a mut String) -> Option<KeyValue<'a>> {
    let (words, []) = bytes.as_chunks::<2>() else { return None };
    let words: Vec<u16> = words.iter().map(|word| u16::from_be_bytes(*word)).collect();
    let [count, weight, sign, _scale, digits @ ..] = words.as_slice() else { return None };
    if digits.len() != usize::from(*count) || digits.iter().any(|digit| *digit > 9_999) {
        return None;
    }
    match *sign {
        0x0000 => {}
        0x4000 => text.push('-'),
        0xc000 => return Some(KeyValue::Double(f64::NAN)),
        0xd000 => return Some(KeyValue::Double(f64::INFINITY)),
        0xf000 => return Some(KeyValue::Double(f64::NEG_INFINITY)),
        _ => return None,
    }
    let weight = i32::from(*weight as i16);
    let last_power = weight + 1 - i32::from(*count);
    for power in (last_power.min(0)..=weight.max(0)).rev() {
        let digit = usize::try_from(weight - power).ok().and_then(|at| digits.get(at));
        let point = if power == 0 { "." } else { "" };
        write!(text, "{:04}{point}", digit.unwrap_or(&0)).ok()?;
    }
    Decimal::parse(text).map(KeyValue::Decimal)
}
