//! The types `pg_lsn` and `xid8`: a position in a log and a 64-bit transaction ID.
//!
//! Both are unsigned integers, which are held as eight big-endian bytes.

use basalt_base::{SqlError, SqlResult};

use crate::Datum;
use crate::byte_codec::{ByteCodec, fixed, receive_fixed, send_fixed};
use crate::text_format::invalid_syntax;

pub(crate) static PG_LSN: ByteCodec = ByteCodec {
    parse: |text| Ok(parse(text)?.to_be_bytes().into()),
    format: |bytes| Ok(format(u64::from_be_bytes(fixed(bytes)?))),
    receive: receive_fixed::<8>,
    send: send_fixed::<8>,
};

pub(crate) static XID8: ByteCodec = ByteCodec {
    parse: |text| Ok(parse_xid8(text).to_be_bytes().into()),
    format: |bytes| Ok(u64::from_be_bytes(fixed(bytes)?).to_string()),
    receive: receive_fixed::<8>,
    send: send_fixed::<8>,
};

/// Returns `value` as a `pg_lsn` or an `xid8`.
pub fn to_datum(value: u64) -> Datum {
    Datum::Bytea(value.to_be_bytes().into())
}

/// Returns the number in a `pg_lsn` or an `xid8`. Errors: XX000 for any other value.
pub fn from_datum(value: &Datum) -> SqlResult<u64> {
    match value {
        Datum::Bytea(bytes) if bytes.len() == 8 => fixed(bytes).map(u64::from_be_bytes),
        other => Err(SqlError::internal(format!("{other:?} is not a 64-bit unsigned integer"))),
    }
}

/// Parses a `pg_lsn`, such as `16/B374D848`. Errors: 22P02.
pub fn parse(text: &str) -> SqlResult<u64> {
    let half = |digits: &str| {
        let is_valid = digits.len() <= 8 && digits.bytes().all(|b| b.is_ascii_hexdigit());
        u64::from_str_radix(digits, 16).ok().filter(|_| is_valid)
    };
    let halves = text.split_once('/').and_then(|(high, low)| half(high).zip(half(low)));
    halves.map(|(high, low)| (high << 32) | low).ok_or_else(|| invalid_syntax("pg_lsn", text))
}

/// Formats a `pg_lsn` as its upper and lower 32 bits in hexadecimal.
pub fn format(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn as u32)
}

/// Parses an `xid8` as PostgreSQL 15 does, with C's `strtoull`: the prefix selects the base,
/// trailing characters are ignored, an overflow saturates and a negative number wraps around.
fn parse_xid8(text: &str) -> u64 {
    let signed = text.trim_ascii_start();
    let number = signed.strip_prefix(['+', '-']).unwrap_or(signed);
    let (radix, digits) = match number.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &number[2..]),
        [b'0', ..] => (8, number),
        _ => (10, number),
    };
    let mut digits = digits.chars().map_while(|c| c.to_digit(radix));
    let append = |sum: u64, digit: u32| sum.checked_mul(radix.into())?.checked_add(digit.into());
    match digits.try_fold(0, append) {
        Some(value) if signed.starts_with('-') => value.wrapping_neg(),
        Some(value) => value,
        None => u64::MAX,
    }
}
