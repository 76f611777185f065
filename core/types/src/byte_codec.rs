//! The formats of the built-in types whose values are byte strings.
//!
//! A value of such a type is a [`Datum::Bytea`](crate::Datum::Bytea) whose bytes sort in the type's
//! order, if it has one, and are identical for equal values. Comparison, keys and the bucket hash
//! therefore treat it as `bytea`, and the type defines only its conversions from and to
//! PostgreSQL's formats. The exception is `tsquery`, of which only a prefix is compared.

use basalt_base::{SqlError, SqlResult, SqlState};

use crate::{SqlType, bit_string, inet, lsn, macaddr, money, point, tid, transaction_snapshot};

/// The conversions between the bytes of a value and PostgreSQL's text and binary formats.
pub struct ByteCodec {
    /// Parses the text format.
    pub parse: fn(&str) -> SqlResult<Vec<u8>>,
    /// Returns the text format. Fails only for bytes that this codec did not produce.
    pub format: fn(&[u8]) -> SqlResult<String>,
    /// Validates and decodes the binary format.
    pub receive: fn(&[u8]) -> SqlResult<Vec<u8>>,
    /// Appends the binary format. Fails for bytes that this codec did not produce. It may fail for
    /// others only if the type [is stored raw](SqlType::is_stored_raw).
    pub send: fn(&[u8], &mut Vec<u8>) -> SqlResult<()>,
}

impl SqlType {
    /// Returns whether rows and messages hold the bytes of a value as they are, and not in the
    /// binary format, which would be slow to convert or, for a long `tid`, does not exist.
    #[inline]
    pub fn is_stored_raw(self) -> bool {
        matches!(self, SqlType::TsVector | SqlType::TsQuery | SqlType::Tid)
            || self.is_provided() && self != SqlType::Citext
    }

    /// Returns the codec of a type whose values are byte strings, or `None` for `bytea` itself and
    /// for all other types.
    pub fn byte_codec(self) -> Option<&'static ByteCodec> {
        Some(match self {
            SqlType::Inet => &inet::INET,
            SqlType::Cidr => &inet::CIDR,
            SqlType::PgLsn => &lsn::PG_LSN,
            SqlType::Xid8 => &lsn::XID8,
            SqlType::PgSnapshot | SqlType::TxidSnapshot => &transaction_snapshot::CODEC,
            SqlType::Bit | SqlType::Varbit => &bit_string::CODEC,
            SqlType::Macaddr => &macaddr::MACADDR,
            SqlType::Macaddr8 => &macaddr::MACADDR8,
            SqlType::Money => &money::CODEC,
            SqlType::Point => &point::CODEC,
            SqlType::Tid => &tid::CODEC,
            SqlType::TsVector => &crate::text_search::TSVECTOR,
            SqlType::TsQuery => &crate::text_search::TSQUERY,
            _ => return self.provided()?.codec,
        })
    }
}

/// Returns `bytes` as an array. Errors: 08P01 if there are too few, 22P03 if there are too many.
pub(crate) fn fixed<const N: usize>(bytes: &[u8]) -> SqlResult<[u8; N]> {
    bytes.try_into().map_err(|_| if bytes.len() < N { too_short() } else { wrong_length() })
}

/// Removes and returns the first `length` of `bytes`. Errors: 08P01 if there are too few.
pub(crate) fn take<'a>(bytes: &mut &'a [u8], length: u32) -> SqlResult<&'a [u8]> {
    bytes.split_off(..length as usize).ok_or_else(too_short)
}

/// Removes and returns the big-endian integer at the start of `bytes`. Errors: 08P01.
pub(crate) fn take_word(bytes: &mut &[u8]) -> SqlResult<u32> {
    fixed(take(bytes, 4)?).map(u32::from_be_bytes)
}

pub(crate) fn wrong_length() -> SqlError {
    SqlError::new(SqlState::InvalidBinaryRepresentation, "incorrect binary data format")
}

pub(crate) fn too_short() -> SqlError {
    SqlError::new(SqlState::ProtocolViolation, "insufficient data left in message")
}

/// Implements [`ByteCodec::receive`] for a type whose values are any `N` bytes.
pub(crate) fn receive_fixed<const N: usize>(bytes: &[u8]) -> SqlResult<Vec<u8>> {
    fixed::<N>(bytes).map(Vec::from)
}

/// Implements [`ByteCodec::send`] for a type whose values are any `N` bytes.
pub(crate) fn send_fixed<const N: usize>(bytes: &[u8], out: &mut Vec<u8>) -> SqlResult<()> {
    fixed::<N>(bytes).map(|bytes| out.extend(bytes))
}
