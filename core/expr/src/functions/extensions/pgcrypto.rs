//! The hash functions and the random generators of `pgcrypto`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, SqlType};
use sha2::Digest;

use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::session::random_bytes;
use crate::functions::{bytes, integer, invalid_parameter, text};

const TEXT: SqlType = SqlType::Text;
const BYTEA: SqlType = SqlType::Bytea;
/// The most bytes that one call of `gen_random_bytes` returns.
const RANDOM_BYTES_MAX: i64 = 1_024;

#[rustfmt::skip]
pub static ROWS: &[Function] = &[
    row(11_300, "digest", &[TEXT, TEXT], BYTEA, |a, _| digest(a)),
    row(11_301, "digest", &[BYTEA, TEXT], BYTEA, |a, _| digest(a)),
    row(11_302, "hmac", &[TEXT, TEXT, TEXT], BYTEA, |a, _| hmac(a)),
    row(11_303, "hmac", &[BYTEA, BYTEA, TEXT], BYTEA, |a, _| hmac(a)),
    row(11_304, "gen_random_bytes", &[SqlType::Int4], BYTEA, generate).volatile(),
];

/// A hash algorithm.
struct Algorithm {
    name: &'static str,
    block_bytes: usize,
    hash: fn(&[u8]) -> Vec<u8>,
}

#[rustfmt::skip]
static ALGORITHMS: [Algorithm; 6] = [
    Algorithm { name: "md5", block_bytes: 64, hash: |data| <md5::Md5 as md5::Digest>::digest(data).to_vec() },
    Algorithm { name: "sha1", block_bytes: 64, hash: |data| sha1::Sha1::digest(data).to_vec() },
    Algorithm { name: "sha224", block_bytes: 64, hash: |data| sha2::Sha224::digest(data).to_vec() },
    Algorithm { name: "sha256", block_bytes: 64, hash: |data| sha2::Sha256::digest(data).to_vec() },
    Algorithm { name: "sha384", block_bytes: 128, hash: |data| sha2::Sha384::digest(data).to_vec() },
    Algorithm { name: "sha512", block_bytes: 128, hash: |data| sha2::Sha512::digest(data).to_vec() },
];

fn algorithm(name: &str) -> SqlResult<&'static Algorithm> {
    let found = ALGORITHMS.iter().find(|algorithm| algorithm.name.eq_ignore_ascii_case(name));
    found.ok_or_else(|| invalid_parameter(format!("Cannot use \"{name}\": No such hash algorithm")))
}

/// Returns the hash of `data` with the algorithm `name`.
pub fn hash(name: &str, data: &[u8]) -> SqlResult<Vec<u8>> {
    algorithm(name).map(|algorithm| (algorithm.hash)(data))
}

/// Returns the bytes of the `text` or `bytea` argument at index `at`.
fn data(args: &[Datum], at: usize) -> SqlResult<&[u8]> {
    if let Datum::Text(text) = &args[at] { Ok(text.as_bytes()) } else { bytes(args, at) }
}

fn digest(args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bytea(hash(text(args, 1)?, data(args, 0)?)?.into()))
}

/// Computes the HMAC of RFC 2104.
fn hmac(args: &[Datum]) -> SqlResult<Datum> {
    let (Algorithm { block_bytes, hash, .. }, key) = (algorithm(text(args, 2)?)?, data(args, 1)?);
    let mut key = if key.len() > *block_bytes { hash(key) } else { key.to_vec() };
    key.resize(*block_bytes, 0);
    let keyed = |pad: u8, message: &[u8]| {
        hash(&key.iter().map(|byte| byte ^ pad).chain(message.iter().copied()).collect::<Vec<u8>>())
    };
    Ok(Datum::Bytea(keyed(0x5c, &keyed(0x36, data(args, 0)?)).into()))
}

fn generate(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let count = integer(args, 0)?;
    if !(1..=RANDOM_BYTES_MAX).contains(&count) {
        return Err(SqlError::new(
            SqlState::ExternalRoutineInvocationException,
            "Length not in range",
        ));
    }
    let mut bytes = vec![0; count as usize];
    random_bytes(&mut bytes, context)?;
    Ok(Datum::Bytea(bytes.into()))
}
