//! The entries of a vector index, which is an inverted index with a single term.
//!
//! The [code](basalt_vector::code) of a row's vector lies between the term and the primary key, so
//! the index is stored, copied and verified like any other:
//!
//! ```text
//!   term │ length of the code: u16 │ code │ primary key
//! ```

use basalt_vector::code;

use crate::extension::vector;
use crate::{Datum, SqlType};

/// The term of all entries of a vector index, which is that of an empty token in the first column.
pub const CODE_TERM: &[u8] = &[1, 0];

/// Returns the part of the entry for `value`, which has type `ty`, that precedes the primary key.
/// NULL has an empty code.
pub(super) fn code_entry(ty: SqlType, value: &Datum) -> Vec<u8> {
    let code = match value {
        Datum::Bytea(stored) => code::encode(&vector::precision(ty).decode(stored)),
        _ => Vec::new(),
    };
    [CODE_TERM, &(code.len() as u16).to_be_bytes()[..], &code[..]].concat()
}

/// Splits the part of an entry that follows the term into the code and the primary key.
#[inline(always)]
pub fn split_code(rest: &[u8]) -> (&[u8], &[u8]) {
    let (length, rest) = rest.split_first_chunk().expect("an entry of a vector index has a code");
    rest.split_at(usize::from(u16::from_be_bytes(*length)))
}
