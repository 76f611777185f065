//! The functions of `pgcrypto`, except those that use public keys.

mod armor;
mod ciphers;
mod hashes;
mod md5_crypt;
mod pgp;

use basalt_types::SqlType;

pub(super) use self::hashes::hash;
use super::module::Module;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
const TEXTS: SqlType = SqlType::TextArray;
const BYTEA: SqlType = SqlType::Bytea;

pub(super) static MODULE: Module = Module {
    functions: ROWS,
    unsupported: &[
        "pgp_armor_headers",
        "pgp_key_id",
        "pgp_pub_decrypt",
        "pgp_pub_decrypt_bytea",
        "pgp_pub_encrypt",
        "pgp_pub_encrypt_bytea",
    ],
    ..Module::EMPTY
};

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(11_300, "digest", &[TEXT, TEXT], BYTEA, |a, _| hashes::digest(a)),
    row(11_301, "digest", &[BYTEA, TEXT], BYTEA, |a, _| hashes::digest(a)),
    row(11_302, "hmac", &[TEXT, TEXT, TEXT], BYTEA, |a, _| hashes::hmac(a)),
    row(11_303, "hmac", &[BYTEA, BYTEA, TEXT], BYTEA, |a, _| hashes::hmac(a)),
    row(11_304, "gen_random_bytes", &[SqlType::Int4], BYTEA, hashes::generate).volatile(),
    row(11_305, "crypt", &[TEXT, TEXT], TEXT, hashes::crypt),
    row(11_306, "gen_salt", &[TEXT], TEXT, hashes::generate_salt).volatile(),
    row(11_307, "gen_salt", &[TEXT, SqlType::Int4], TEXT, hashes::generate_salt).volatile(),
    row(11_310, "encrypt", &[BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::encrypt(a)).since(4),
    row(11_311, "decrypt", &[BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::decrypt(a)).since(4),
    row(11_312, "encrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::encrypt(a)).since(4),
    row(11_313, "decrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::decrypt(a)).since(4),
    row(11_314, "pgp_sym_encrypt", &[TEXT, TEXT], BYTEA, pgp::encrypt).volatile().since(4),
    row(11_315, "pgp_sym_encrypt", &[TEXT, TEXT, TEXT], BYTEA, pgp::encrypt).volatile().since(4),
    row(11_316, "pgp_sym_encrypt_bytea", &[BYTEA, TEXT], BYTEA, pgp::encrypt).volatile().since(4),
    row(11_317, "pgp_sym_encrypt_bytea", &[BYTEA, TEXT, TEXT], BYTEA, pgp::encrypt).volatile().since(4),
    row(11_318, "pgp_sym_decrypt", &[BYTEA, TEXT], TEXT, pgp::decrypt_text).since(4),
    row(11_319, "pgp_sym_decrypt", &[BYTEA, TEXT, TEXT], TEXT, pgp::decrypt_text).since(4),
    row(11_320, "pgp_sym_decrypt_bytea", &[BYTEA, TEXT], BYTEA, pgp::decrypt_bytes).since(4),
    row(11_321, "pgp_sym_decrypt_bytea", &[BYTEA, TEXT, TEXT], BYTEA, pgp::decrypt_bytes).since(4),
    row(11_322, "armor", &[BYTEA], TEXT, |a, _| armor::armor(a)).since(4),
    row(11_323, "armor", &[BYTEA, TEXTS, TEXTS], TEXT, |a, _| armor::armor(a)).since(4),
    row(11_324, "dearmor", &[TEXT], BYTEA, |a, _| armor::dearmor(a)).since(4),
];
