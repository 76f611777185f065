//! The hash functions, password hashes and the random generators of `pgcrypto`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::Datum;
use base64::Engine;
use base64::engine::{GeneralPurpose, general_purpose};
use blowfish::Blowfish;

use super::md5_crypt;
use crate::context::EvalContext;
use crate::functions::session::random_bytes;
use crate::functions::{bytes, encode, integer, invalid_parameter, text};
use crate::step_budget::StepBudget;

/// The most bytes that one call of `gen_random_bytes` returns.
const RANDOM_BYTES_MAX: i64 = 1_024;
/// The prefix of a bcrypt salt or hash. It is followed by a two-digit cost, `$` and the salt.
const BCRYPT_PREFIX: &str = "$2a$";
const BCRYPT_DEFAULT_COST: i64 = 6;
const BCRYPT_COSTS: std::ops::RangeInclusive<i64> = 4..=31;
/// The steps to charge for each of the 2^cost rounds of bcrypt.
const BCRYPT_ROUND_STEPS: u64 = 35_000;
/// The encoding of bcrypt's salts and hashes. The last character of a salt has four unused bits.
const BCRYPT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::BCRYPT,
    general_purpose::NO_PAD.with_decode_allow_trailing_bits(true),
);

/// A hash algorithm.
struct Algorithm {
    name: &'static str,
    block_bytes: usize,
    hash: fn(&[u8]) -> Vec<u8>,
}

#[rustfmt::skip]
static ALGORITHMS: [Algorithm; 6] = [
    Algorithm { name: "md5", block_bytes: 64, hash: encode::hash::<md5::Md5> },
    Algorithm { name: "sha1", block_bytes: 64, hash: encode::hash::<sha1::Sha1> },
    Algorithm { name: "sha224", block_bytes: 64, hash: encode::hash::<sha2::Sha224> },
    Algorithm { name: "sha256", block_bytes: 64, hash: encode::hash::<sha2::Sha256> },
    Algorithm { name: "sha384", block_bytes: 128, hash: encode::hash::<sha2::Sha384> },
    Algorithm { name: "sha512", block_bytes: 128, hash: encode::hash::<sha2::Sha512> },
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
pub(super) fn data(args: &[Datum], at: usize) -> SqlResult<&[u8]> {
    if let Datum::Text(text) = &args[at] { Ok(text.as_bytes()) } else { bytes(args, at) }
}

/// Implements `digest`.
pub(super) fn digest(args: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bytea(hash(text(args, 1)?, data(args, 0)?)?.into()))
}

/// Computes the HMAC of RFC 2104.
pub(super) fn hmac(args: &[Datum]) -> SqlResult<Datum> {
    let (Algorithm { block_bytes, hash, .. }, key) = (algorithm(text(args, 2)?)?, data(args, 1)?);
    let mut key = if key.len() > *block_bytes { hash(key) } else { key.to_vec() };
    key.resize(*block_bytes, 0);
    let keyed = |pad: u8, message: &[u8]| {
        hash(&key.iter().map(|byte| byte ^ pad).chain(message.iter().copied()).collect::<Vec<u8>>())
    };
    Ok(Datum::Bytea(keyed(0x5c, &keyed(0x36, data(args, 0)?)).into()))
}

/// Implements `gen_random_bytes`.
pub(super) fn generate(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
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

/// Hashes a password with the algorithm and salt at the start of a salt or hash. For bcrypt, only
/// the first 72 bytes of the password count.
pub(super) fn crypt(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    if let Some(setting) = text(args, 1)?.strip_prefix(md5_crypt::PREFIX) {
        return md5_crypt::hash(data(args, 0)?, setting, context.budget).map(Datum::text);
    }
    let Some(setting) = text(args, 1)?.strip_prefix(BCRYPT_PREFIX) else {
        return Err(SqlError::unsupported("crypt() with an algorithm other than bf or md5"));
    };
    let (cost, salt) =
        parse_bcrypt(setting).ok_or_else(|| invalid_parameter("invalid salt".to_owned()))?;
    let password: Vec<u8> = text(args, 0)?.bytes().chain([0]).take(72).collect();
    let hash = BCRYPT_BASE64.encode(&bcrypt(cost, salt, &password, context.budget)?[..23]);
    Ok(Datum::text(format_bcrypt_salt(cost.into(), salt) + &hash))
}

/// Returns the 24 bytes of a bcrypt hash (Provos and Mazières, "A Future-Adaptable Password
/// Scheme"). A usual cost takes longer than an election timeout, so each round charges `budget`.
fn bcrypt(cost: u32, salt: [u8; 16], password: &[u8], budget: &StepBudget) -> SqlResult<Vec<u8>> {
    let mut cipher = Blowfish::bc_init_state();
    cipher.salted_expand_key(&salt, password);
    for _ in 0..1_u64 << cost {
        budget.charge(BCRYPT_ROUND_STEPS)?;
        cipher.bc_expand_key(password);
        cipher.bc_expand_key(&salt);
    }
    let blocks = [[*b"Orph", *b"eanB"], [*b"ehol", *b"derS"], [*b"cryD", *b"oubt"]];
    let encrypt = |block: [[u8; 4]; 2]| {
        (0..64).fold(block.map(u32::from_be_bytes), |words, _| cipher.bc_encrypt(words))
    };
    Ok(blocks.into_iter().flat_map(encrypt).flat_map(u32::to_be_bytes).collect())
}

/// Returns the cost and the salt that follow [`BCRYPT_PREFIX`], or `None` if they are malformed.
fn parse_bcrypt(setting: &str) -> Option<(u32, [u8; 16])> {
    let (cost, rest) = setting.split_once('$')?;
    let is_number = cost.len() == 2 && cost.bytes().all(|byte| byte.is_ascii_digit());
    let cost = cost
        .parse()
        .ok()
        .filter(|cost: &u32| is_number && BCRYPT_COSTS.contains(&(*cost).into()))?;
    Some((cost, BCRYPT_BASE64.decode(rest.get(..22)?).ok()?.try_into().ok()?))
}

fn format_bcrypt_salt(cost: i64, salt: [u8; 16]) -> String {
    format!("{BCRYPT_PREFIX}{cost:02}${}", BCRYPT_BASE64.encode(salt))
}

/// Implements `gen_salt`.
pub(super) fn generate_salt(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    match text(args, 0)?.to_ascii_lowercase().as_str() {
        "bf" => {}
        "md5" => {
            let mut salt = [0; 8];
            random_bytes(&mut salt, context)?;
            return Ok(Datum::text(md5_crypt::format_salt(&salt)));
        }
        name @ ("des" | "xdes") => {
            return Err(SqlError::unsupported(format_args!("salt algorithm \"{name}\""))
                .with_hint("Use bf."));
        }
        _ => return Err(invalid_parameter("gen_salt: Unknown salt algorithm".to_owned())),
    }
    let cost = match if args.len() > 1 { integer(args, 1)? } else { 0 } {
        0 => BCRYPT_DEFAULT_COST,
        cost if BCRYPT_COSTS.contains(&cost) => cost,
        _ => return Err(invalid_parameter("gen_salt: Incorrect number of rounds".to_owned())),
    };
    let mut salt = [0; 16];
    random_bytes(&mut salt, context)?;
    Ok(Datum::text(format_bcrypt_salt(cost, salt)))
}
