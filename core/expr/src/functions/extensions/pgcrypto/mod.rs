//! The functions of `pgcrypto`.

mod armor;
mod ciphers;
mod hashes;
mod md5_crypt;
mod modulus;
mod packets;
mod pgp;
mod public_keys;

use basalt_types::SqlType;

pub(super) use self::hashes::hash;
use self::pgp::Secret::{Key, Password};
use super::module::Module;
use crate::function::{Function, row};

const TEXT: SqlType = SqlType::Text;
const TEXTS: SqlType = SqlType::TextArray;
const BYTEA: SqlType = SqlType::Bytea;

pub(super) static MODULE: Module = Module { functions: ROWS, ..Module::EMPTY };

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
    row(11_310, "encrypt", &[BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::encrypt(a)),
    row(11_311, "decrypt", &[BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::decrypt(a)),
    row(11_312, "encrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::encrypt(a)),
    row(11_313, "decrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], BYTEA, |a, _| ciphers::decrypt(a)),
    row(11_314, "pgp_sym_encrypt", &[TEXT, TEXT], BYTEA, pgp::encrypt).volatile(),
    row(11_315, "pgp_sym_encrypt", &[TEXT, TEXT, TEXT], BYTEA, pgp::encrypt).volatile(),
    row(11_316, "pgp_sym_encrypt_bytea", &[BYTEA, TEXT], BYTEA, pgp::encrypt).volatile(),
    row(11_317, "pgp_sym_encrypt_bytea", &[BYTEA, TEXT, TEXT], BYTEA, pgp::encrypt).volatile(),
    row(11_318, "pgp_sym_decrypt", &[BYTEA, TEXT], TEXT, |a, c| pgp::decrypt_text(a, Password, c)),
    row(11_319, "pgp_sym_decrypt", &[BYTEA, TEXT, TEXT], TEXT, |a, c| pgp::decrypt_text(a, Password, c)),
    row(11_320, "pgp_sym_decrypt_bytea", &[BYTEA, TEXT], BYTEA, |a, c| pgp::decrypt_bytes(a, Password, c)),
    row(11_321, "pgp_sym_decrypt_bytea", &[BYTEA, TEXT, TEXT], BYTEA, |a, c| pgp::decrypt_bytes(a, Password, c)),
    row(11_322, "armor", &[BYTEA], TEXT, |a, _| armor::armor(a)),
    row(11_323, "armor", &[BYTEA, TEXTS, TEXTS], TEXT, |a, _| armor::armor(a)),
    row(11_324, "dearmor", &[TEXT], BYTEA, |a, _| armor::dearmor(a)),
    row(11_325, "pgp_pub_encrypt", &[TEXT, BYTEA], BYTEA, pgp::encrypt_for_key).volatile(),
    row(11_326, "pgp_pub_encrypt", &[TEXT, BYTEA, TEXT], BYTEA, pgp::encrypt_for_key).volatile(),
    row(11_327, "pgp_pub_encrypt_bytea", &[BYTEA, BYTEA], BYTEA, pgp::encrypt_for_key).volatile(),
    row(11_328, "pgp_pub_encrypt_bytea", &[BYTEA, BYTEA, TEXT], BYTEA, pgp::encrypt_for_key).volatile(),
    row(11_329, "pgp_pub_decrypt", &[BYTEA, BYTEA], TEXT, |a, c| pgp::decrypt_text(a, Key, c)),
    row(11_330, "pgp_pub_decrypt", &[BYTEA, BYTEA, TEXT], TEXT, |a, c| pgp::decrypt_text(a, Key, c)),
    row(11_331, "pgp_pub_decrypt", &[BYTEA, BYTEA, TEXT, TEXT], TEXT, |a, c| pgp::decrypt_text(a, Key, c)),
    row(11_332, "pgp_pub_decrypt_bytea", &[BYTEA, BYTEA], BYTEA, |a, c| pgp::decrypt_bytes(a, Key, c)),
    row(11_333, "pgp_pub_decrypt_bytea", &[BYTEA, BYTEA, TEXT], BYTEA, |a, c| pgp::decrypt_bytes(a, Key, c)),
    row(11_334, "pgp_pub_decrypt_bytea", &[BYTEA, BYTEA, TEXT, TEXT], BYTEA, |a, c| pgp::decrypt_bytes(a, Key, c)),
    row(11_335, "pgp_key_id", &[BYTEA], TEXT, |a, _| public_keys::key_id(a)),
    row(11_336, "pgp_armor_headers", &[TEXT], SqlType::RecordArray, armor::headers),
];
