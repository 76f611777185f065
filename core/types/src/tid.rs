//! The type `tid`, which identifies a row by its primary key.
//!
//! Rows have no physical position, so an identifier encodes the whole key, and two rows of a table
//! never share one. A key that is one small enough integer fits PostgreSQL's block number and
//! offset. Any other key has a long form, which clients can pass back only as text.
//!
//! | key | bytes | text |
//! |---|---|---|
//! | an integer from -2^31 to about 2^47 | the block number and the offset | `(65536,8)` |
//! | any other | [`LONG_PREFIX`] and the encoded values | `(x03616263)` |

use std::fmt::Write as _;

use basalt_base::codec::{Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult};

use crate::Datum;
use crate::byte_codec::{ByteCodec, receive_fixed};
use crate::text_format::invalid_syntax;

/// The start of a long identifier, which makes it sort after all short ones.
const LONG_PREFIX: [u8; 6] = [0xFF; 6];
/// The number of integer keys that share a block number.
const KEYS_PER_BLOCK: i64 = 1 << 15;
/// The lowest integer key that has a short identifier.
const FIRST_KEY: i64 = i32::MIN as i64;

pub(crate) static CODEC: ByteCodec = ByteCodec { parse, format, receive: receive_fixed::<6>, send };

/// Returns the identifier of the row whose primary key has the values `key`, none of them NULL.
pub fn from_key(key: &[Datum]) -> Datum {
    if let [only] = key
        && let Some(bytes) = integer(only).and_then(short_form)
    {
        return Datum::Bytea(bytes.into());
    }
    let mut writer = Writer::append_to(LONG_PREFIX.into());
    for value in key {
        // The identifier does not depend on the width of an integer.
        integer(value).map_or_else(|| value.clone(), Datum::Int8).write(&mut writer);
    }
    Datum::Bytea(writer.into_vec().into())
}

/// Returns the lowest and the highest identifier in the last block, which has no rows. A client
/// that divides a table into ranges ends the last one there.
pub fn last_block() -> [Datum; 2] {
    [0, u16::MAX].map(|offset| Datum::Bytea(short_bytes(u32::MAX, offset).into()))
}

/// Returns an identifier that follows those of all rows, because no encoded value starts with 0xFF.
pub fn after_all_rows() -> Datum {
    Datum::Bytea([&LONG_PREFIX[..], &[0xFF]].concat().into())
}

/// Returns the key column at the zero-based `position` in the identifier `bytes`, or `None` if it
/// has no such column. An integer is returned as a `bigint`.
pub fn key_column(bytes: &[u8], position: usize) -> Option<Datum> {
    if let Some((block, offset)) = block_and_offset(bytes) {
        let key = FIRST_KEY + i64::from(block) * KEYS_PER_BLOCK + i64::from(offset) - 1;
        return (position == 0).then_some(Datum::Int8(key));
    }
    let mut reader = Reader::new(bytes.strip_prefix(&LONG_PREFIX)?.to_vec().into(), "tid");
    std::iter::from_fn(|| Datum::read(&mut reader).ok()).nth(position)
}

fn integer(value: &Datum) -> Option<i64> {
    match *value {
        Datum::Int2(value) => Some(value.into()),
        Datum::Int4(value) => Some(value.into()),
        Datum::Int8(value) => Some(value),
        _ => None,
    }
}

fn short_form(key: i64) -> Option<Vec<u8>> {
    let number = key.checked_sub(FIRST_KEY).filter(|number| *number >= 0)?;
    // PostgreSQL reserves the highest block number and the offset 0.
    let block = u32::try_from(number / KEYS_PER_BLOCK).ok().filter(|block| *block < u32::MAX)?;
    Some(short_bytes(block, (number % KEYS_PER_BLOCK + 1) as u16))
}

fn short_bytes(block: u32, offset: u16) -> Vec<u8> {
    [&block.to_be_bytes()[..], &offset.to_be_bytes()].concat()
}

fn block_and_offset(bytes: &[u8]) -> Option<(u32, u16)> {
    let (block, offset) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*block), u16::from_be_bytes(offset.try_into().ok()?)))
}

fn parse(text: &str) -> SqlResult<Vec<u8>> {
    let parsed = || {
        // As in PostgreSQL, any text around the parentheses is ignored.
        let (inner, _) = text.split_once('(')?.1.split_once(')')?;
        if let Some((block, offset)) = inner.split_once(',') {
            return Some(short_bytes(block.trim().parse().ok()?, offset.trim().parse().ok()?));
        }
        let digits = inner.strip_prefix('x').filter(|digits| !digits.is_empty())?;
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        LONG_PREFIX.map(Some).into_iter().chain((0..digits.len()).step_by(2).map(byte)).collect()
    };
    parsed().ok_or_else(|| invalid_syntax("tid", text))
}

fn format(bytes: &[u8]) -> SqlResult<String> {
    if let Some((block, offset)) = block_and_offset(bytes) {
        return Ok(format!("({block},{offset})"));
    }
    let key = bytes.strip_prefix(&LONG_PREFIX).ok_or_else(|| SqlError::internal("invalid tid"))?;
    let mut text = String::from("(x");
    for byte in key {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    Ok(text + ")")
}

fn send(bytes: &[u8], out: &mut Vec<u8>) -> SqlResult<()> {
    if block_and_offset(bytes).is_none() {
        return Err(SqlError::unsupported("the binary format of this row identifier")
            .with_detail("Only a row whose primary key is one integer has a block and an offset.")
            .with_hint("Cast ctid to text."));
    }
    out.extend(bytes);
    Ok(())
}
