//! The encoding of the arguments and results of a routine that runs on another instance.

use basalt_base::{SqlError, SqlResult, SqlState, Wire, format};
use bytes::Bytes;

/// Encodes the arguments or the result of a call.
pub fn encode(value: &impl Wire) -> Bytes {
    format::encode(value)
}

/// Decodes the arguments or the result of a call.
pub fn decode<T: Wire>(bytes: Bytes) -> SqlResult<T> {
    let decoded = format::decode(bytes, "routed call");
    decoded.map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))
}
