//! The encoding of terms.
//!
//! A term is the number of its column, a token with its bytes 0 and 1 escaped, and a zero byte. The
//! key of an index entry is a term followed by a primary key, so the entries of one term are
//! adjacent and in primary key order, and so are the terms with a common prefix.

use xxhash_rust::xxh3::xxh3_64;

/// The length in bytes beyond which the rest of a token is replaced with a hash.
pub(super) const TOKEN_BYTES_MAX: usize = 120;

/// Returns the bytes with which all terms of `column` begin whose tokens begin with `token`.
pub(super) fn prefix(column: u8, token: &[u8]) -> Vec<u8> {
    // Leave room for a short primary key, which the caller may append.
    let mut term = Vec::with_capacity(token.len().min(TOKEN_BYTES_MAX) + 16);
    term.push(column + 1);
    escape(&token[..token.len().min(TOKEN_BYTES_MAX)], &mut term);
    term
}

/// Returns the term for `token` in the declared column at position `column`.
pub(super) fn term(column: u8, token: &[u8]) -> Vec<u8> {
    let mut term = prefix(column, token);
    if token.len() > TOKEN_BYTES_MAX {
        escape(&xxh3_64(token).to_be_bytes(), &mut term);
    }
    term.push(0);
    term
}

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        match byte {
            0 | 1 => out.extend([1, byte + 1]),
            _ => out.push(*byte),
        }
    }
}

/// Splits the key of an index entry into its term and its primary key.
pub fn split_key(key: &[u8]) -> (&[u8], &[u8]) {
    key.split_at(key.iter().position(|byte| *byte == 0).map_or(key.len(), |end| end + 1))
}
