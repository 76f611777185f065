//! The `bit` and `varbit` types.
//!
//! Bit strings sort lexicographically. So that their bytes do too, a value is divided into groups
//! of seven bits, of which only the last may be shorter. A group becomes one byte: its rank among
//! the 255 strings of at most seven bits.
//!
//! ```text
//!   0 → 01    00 → 02    0000000 → 07    0000001 → 08    1 → 80    1111111 → FE
//! ```
//!
//! Rows store PostgreSQL's binary format: the number of bits, and then the bits, padded with zeros.

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_fiber::preemption::{Charging, retain};

use crate::byte_codec::{ByteCodec, take_word, wrong_length};
use crate::{Datum, SqlType};

const GROUP_BITS: usize = 7;

/// The maximum length of a bit string, whose text form has one byte per bit.
pub const BITS_MAX: usize = limits::VALUE_BYTES_MAX;

pub(crate) static CODEC: ByteCodec = ByteCodec {
    parse: |text| Ok(pack(&parse(text)?)),
    format: |bytes| {
        Ok(unpack(bytes).into_iter().charging(1).map(|bit| if bit { '1' } else { '0' }).collect())
    },
    receive,
    send: |bytes, out| {
        let bits = unpack(bytes);
        out.extend((bits.len() as u32).to_be_bytes());
        let byte =
            |bits: &[bool]| (0..8).zip(bits).map(|(at, bit)| u8::from(*bit) << (7 - at)).sum();
        out.extend(bits.chunks(8).map::<u8, _>(byte));
        Ok(())
    },
};

/// Returns the number of strings that have a given prefix of `depth + 1` bits.
fn subtree_size(depth: usize) -> u8 {
    u8::MAX >> (depth + 1)
}

fn pack(bits: &[bool]) -> Vec<u8> {
    let step = |(depth, bit): (usize, &bool)| 1 + u8::from(*bit) * subtree_size(depth);
    bits.chunks(GROUP_BITS)
        .charging(10)
        .map(|group| group.iter().enumerate().map(step).sum())
        .collect()
}

/// Returns the bits in the bytes of a value.
pub fn unpack(bytes: &[u8]) -> Vec<bool> {
    retain(bytes.len() * GROUP_BITS);
    let mut bits = Vec::with_capacity(bytes.len() * GROUP_BITS);
    for mut rank in bytes.iter().copied().charging(10) {
        for depth in 0..GROUP_BITS {
            let Some(rest) = rank.checked_sub(1) else { break };
            let bit = rest >= subtree_size(depth);
            rank = rest - u8::from(bit) * subtree_size(depth);
            bits.push(bit);
        }
    }
    bits
}

/// Returns the value that consists of `bits`. Errors: 54000 if there are too many.
pub fn to_datum(bits: &[bool]) -> SqlResult<Datum> {
    check_length(bits.len())?;
    Ok(Datum::Bytea(pack(bits).into()))
}

/// Fails with 54000 if `length` exceeds [`BITS_MAX`].
pub fn check_length(length: usize) -> SqlResult<()> {
    if length <= BITS_MAX {
        return Ok(());
    }
    let message = format!("bit string length exceeds the maximum allowed ({BITS_MAX})");
    Err(SqlError::new(SqlState::ProgramLimitExceeded, message))
}

/// Parses binary digits with an optional prefix `b`, or hexadecimal digits with the prefix `x`.
fn parse(text: &str) -> SqlResult<Vec<bool>> {
    let (digits, width, name) = match text.strip_prefix(['x', 'X']) {
        Some(digits) => (digits, 4, "hexadecimal"),
        None => (text.strip_prefix(['b', 'B']).unwrap_or(text), 1, "binary"),
    };
    check_length(digits.len() * width)?;
    let mut bits = Vec::with_capacity(digits.len() * width);
    for c in digits.chars().charging(3) {
        let digit = c.to_digit(1 << width).ok_or_else(|| {
            let message = format!("\"{c}\" is not a valid {name} digit");
            SqlError::new(SqlState::InvalidTextRepresentation, message)
        })?;
        bits.extend((0..width).rev().map(|shift| (digit >> shift) & 1 == 1));
    }
    Ok(bits)
}

fn receive(mut bytes: &[u8]) -> SqlResult<Vec<u8>> {
    let length = take_word(&mut bytes)? as usize;
    if length > BITS_MAX {
        let message = "invalid length in external bit string";
        return Err(SqlError::new(SqlState::InvalidBinaryRepresentation, message));
    }
    if bytes.len() != length.div_ceil(8) {
        return Err(wrong_length());
    }
    Ok(pack(&(0..length).map(|at| bytes[at / 8] & (0x80 >> (at % 8)) != 0).collect::<Vec<_>>()))
}

/// Coerces a value to `bit(length)` or `varbit(length)`. Only an `explicit` cast pads or truncates.
///
/// Errors: 22026 or 22001 if the value does not fit.
pub(crate) fn fit(ty: SqlType, length: usize, bytes: &[u8], explicit: bool) -> SqlResult<Datum> {
    check_length(if ty == SqlType::Bit { length } else { 0 })?;
    let mut bits = unpack(bytes);
    match ty {
        SqlType::Bit if explicit => bits.resize(length, false),
        SqlType::Bit if bits.len() != length => {
            let message =
                format!("bit string length {} does not match type bit({length})", bits.len());
            return Err(SqlError::new(SqlState::StringDataLengthMismatch, message));
        }
        _ if explicit || bits.len() <= length => bits.truncate(length),
        _ => {
            let message = format!("bit string too long for type bit varying({length})");
            return Err(SqlError::new(SqlState::StringDataRightTruncation, message));
        }
    }
    to_datum(&bits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bytes_sort_like_bits(
            prefix in prop::collection::vec(any::<bool>(), 0..16),
            a in prop::collection::vec(any::<bool>(), 0..10),
            b in prop::collection::vec(any::<bool>(), 0..10),
        ) {
            let (a, b) = ([&prefix[..], &a].concat(), [&prefix[..], &b].concat());
            prop_assert_eq!(pack(&a).cmp(&pack(&b)), a.cmp(&b));
            prop_assert_eq!(unpack(&pack(&a)), a);
        }
    }
}
