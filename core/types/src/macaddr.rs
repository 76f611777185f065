//! The `macaddr` and `macaddr8` types: EUI-48 and EUI-64 addresses, held as six and eight bytes.

use basalt_base::{SqlError, SqlResult, SqlState};

use crate::byte_codec::{ByteCodec, fixed, receive_fixed, send_fixed};
use crate::text_format::invalid_syntax;

pub(crate) static MACADDR: ByteCodec =
    ByteCodec { parse, format, receive: receive_fixed::<6>, send: send_fixed::<6> };

pub(crate) static MACADDR8: ByteCodec = ByteCodec {
    parse: parse_extended,
    format,
    receive: |bytes| if bytes.len() == 6 { extend(bytes) } else { receive_fixed::<8>(bytes) },
    send: send_fixed::<8>,
};

/// The bytes in the middle of an EUI-48 address that has been extended to EUI-64.
const FILLER: [u8; 2] = [0xFF, 0xFE];

fn format(bytes: &[u8]) -> SqlResult<String> {
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":"))
}

fn is_hexadecimal(digits: &str) -> bool {
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Parses six groups of digits, or twelve digits in one, two or three groups of equal length.
fn parse(text: &str) -> SqlResult<Vec<u8>> {
    let invalid = || invalid_syntax("macaddr", text);
    let body = text.trim_ascii();
    let separator = body.chars().find(|c| matches!(c, ':' | '-' | '.')).unwrap_or(':');
    let groups: Vec<&str> = body.split(separator).collect();
    let is_even = groups.iter().all(|group| group.len() * groups.len() == 12);
    let joined = groups.concat();
    let octets = match (groups.len(), separator) {
        _ if !groups.iter().all(|group| is_hexadecimal(group)) => return Err(invalid()),
        (6, ':' | '-') => groups,
        (1, _) | (2, ':' | '-') | (3, '.' | '-') if is_even => {
            (0..12).step_by(2).map(|at| &joined[at..at + 2]).collect()
        }
        _ => return Err(invalid()),
    };
    let octet = |digits| {
        u8::from_str_radix(digits, 16).map_err(|_| {
            let message = format!("invalid octet value in \"macaddr\" value: \"{text}\"");
            SqlError::new(SqlState::NumericValueOutOfRange, message)
        })
    };
    octets.into_iter().map(octet).collect()
}

/// Parses six or eight pairs of digits. One kind of separator may follow any of them.
fn parse_extended(text: &str) -> SqlResult<Vec<u8>> {
    let invalid = || invalid_syntax("macaddr8", text);
    let mut rest = text.trim_ascii();
    let separator = rest.chars().find(|c| matches!(c, ':' | '-' | '.')).unwrap_or(':');
    let mut bytes = Vec::with_capacity(8);
    while !rest.is_empty() && bytes.len() < 8 {
        let digits = rest.get(..2).filter(|digits| is_hexadecimal(digits)).ok_or_else(invalid)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| invalid())?);
        rest = rest[2..].strip_prefix(separator).unwrap_or(&rest[2..]);
    }
    match bytes.len() {
        6 => extend(&bytes),
        8 if rest.is_empty() => Ok(bytes),
        _ => Err(invalid()),
    }
}

/// Converts the bytes of a `macaddr` to those of a `macaddr8`.
pub fn extend(bytes: &[u8]) -> SqlResult<Vec<u8>> {
    let bytes = fixed::<6>(bytes)?;
    Ok([&bytes[..3], &FILLER, &bytes[3..]].concat())
}

/// Converts the bytes of a `macaddr8` to those of a `macaddr`. Errors: 22003 if they do not fit.
pub fn shorten(bytes: &[u8]) -> SqlResult<Vec<u8>> {
    let bytes = fixed::<8>(bytes)?;
    if bytes[3..5] == FILLER {
        return Ok([&bytes[..3], &bytes[5..]].concat());
    }
    let message = "macaddr8 data out of range to convert to macaddr";
    Err(SqlError::new(SqlState::NumericValueOutOfRange, message).with_hint(
        "Only addresses that have FF and FE as values in the 4th and 5th bytes from the left, for \
         example xx:xx:xx:ff:fe:xx:xx:xx, are eligible to be converted from macaddr8 to macaddr.",
    ))
}
