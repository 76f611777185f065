//! The block ciphers of `pgcrypto`, and its functions for raw encryption.

use aes::cipher::{Block, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes192, Aes256};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::{Charging, retain};
use basalt_types::Datum;
use blowfish::Blowfish;
use cast5::Cast5;
use des::{Des, TdesEde3};

use crate::functions::{bytes, check_length, invalid_parameter, text};

/// The steps to charge for one block.
pub(super) const BLOCK_STEPS: usize = 100;
const BLOWFISH_KEY_BYTES_MAX: usize = 56;

/// A block cipher with its key. The length of each `block` must be the block size.
pub(super) trait Cipher {
    fn block_bytes(&self) -> usize;
    fn encipher(&self, block: &mut [u8]);
    fn decipher(&self, block: &mut [u8]);
}

impl<C: BlockCipherEncrypt + BlockCipherDecrypt> Cipher for C {
    fn block_bytes(&self) -> usize {
        C::block_size()
    }

    fn encipher(&self, block: &mut [u8]) {
        self.encrypt_block(<&mut Block<C>>::try_from(block).expect("the block is complete"));
    }

    fn decipher(&self, block: &mut [u8]) {
        self.decrypt_block(<&mut Block<C>>::try_from(block).expect("the block is complete"));
    }
}

fn keyed<C: KeyInit + Cipher + 'static>(key: &[u8]) -> Box<dyn Cipher> {
    Box::new(C::new_from_slice(key).expect("the key has a valid length"))
}

/// Returns AES with `key`, which is padded with zeros or truncated to the nearest valid length.
pub(super) fn aes(key: &[u8]) -> Box<dyn Cipher> {
    let mut padded = key[..key.len().min(32)].to_vec();
    padded.resize(padded.len().next_multiple_of(8).max(16), 0);
    match padded.len() {
        16 => keyed::<Aes128>(&padded),
        24 => keyed::<Aes192>(&padded),
        _ => keyed::<Aes256>(&padded),
    }
}

/// Returns Blowfish with `key`, which is truncated if it is too long.
pub(super) fn blowfish(key: &[u8]) -> Box<dyn Cipher> {
    // The cipher repeats its key, so a key that is too short for the library can be repeated here.
    match key.len() {
        0 => keyed::<Blowfish>(&[0; 4]),
        1..4 => keyed::<Blowfish>(&key.repeat(4)),
        length => keyed::<Blowfish>(&key[..length.min(BLOWFISH_KEY_BYTES_MAX)]),
    }
}

/// Returns `key`, padded with zeros or truncated to `length` bytes.
fn resized(key: &[u8], length: usize) -> Vec<u8> {
    key.iter().copied().chain(std::iter::repeat(0)).take(length).collect()
}

pub(super) fn triple_des(key: &[u8]) -> Box<dyn Cipher> {
    keyed::<TdesEde3>(&resized(key, 24))
}

pub(super) fn cast5(key: &[u8]) -> Box<dyn Cipher> {
    keyed::<Cast5>(&resized(key, key.len().clamp(5, 16)))
}

/// Returns the error of `pgcrypto` that has this `message`.
pub(super) fn failure(message: &str) -> SqlError {
    SqlError::new(SqlState::ExternalRoutineInvocationException, message)
}

/// Replaces each of the bytes in `block` with its exclusive or with that in `other`.
pub(super) fn mask(block: &mut [u8], other: &[u8]) {
    for (byte, other) in block.iter_mut().zip(other) {
        *byte ^= other;
    }
}

/// The arguments of a raw function: the data, the key, optionally an initialization vector, and a
/// specification of the form `algorithm[-mode][/pad:padding]`.
struct Call {
    data: Vec<u8>,
    cipher: Box<dyn Cipher>,
    /// The previous block of ciphertext in CBC mode, or `None` in ECB mode.
    chain: Option<Vec<u8>>,
    is_padded: bool,
}

impl Call {
    fn new(args: &[Datum]) -> SqlResult<Call> {
        let (written, key) = (text(args, args.len() - 1)?, bytes(args, 1)?);
        let unknown = |what: &str| invalid_parameter(format!("Cannot use \"{written}\": {what}"));
        let lowercase = written.to_ascii_lowercase();
        let (name, padding) = lowercase.split_once('/').unwrap_or((&lowercase[..], "pad:pkcs"));
        let (algorithm, mode) = name.split_once('-').unwrap_or((name, "cbc"));
        let cipher = match (algorithm, mode) {
            ("aes" | "rijndael", "cbc" | "ecb") => aes(key),
            ("bf" | "blowfish", "cbc" | "ecb") => blowfish(key),
            ("des", "cbc" | "ecb") => keyed::<Des>(&resized(key, 8)),
            ("des3" | "3des", "cbc" | "ecb") => triple_des(key),
            ("cast5", "cbc" | "ecb") => cast5(key),
            (_, "cfb") => {
                return Err(SqlError::unsupported(format_args!("cipher \"{name}\"")));
            }
            _ => return Err(unknown("No such cipher algorithm")),
        };
        if !matches!(padding, "pad:pkcs" | "pad:none") {
            return Err(unknown("Unknown option"));
        }
        let given: &[u8] = if args.len() > 3 { bytes(args, 2)? } else { &[] };
        let mut vector = vec![0; cipher.block_bytes()];
        mask(&mut vector, given);
        retain(2 * bytes(args, 0)?.len());
        let (data, chain) = (bytes(args, 0)?.to_vec(), (mode == "cbc").then_some(vector));
        Ok(Call { data, cipher, chain, is_padded: padding == "pad:pkcs" })
    }
}

/// Implements `encrypt` and `encrypt_iv`.
pub(super) fn encrypt(args: &[Datum]) -> SqlResult<Datum> {
    let Call { mut data, cipher, mut chain, is_padded } = Call::new(args)?;
    let size = cipher.block_bytes();
    if is_padded {
        let count = size - data.len() % size;
        data.resize(data.len() + count, count as u8);
    } else if !data.len().is_multiple_of(size) {
        return Err(failure("encrypt error: Encryption failed"));
    }
    check_length(data.len())?;
    for block in data.chunks_exact_mut(size).charging(BLOCK_STEPS) {
        mask(block, chain.as_deref().unwrap_or_default());
        cipher.encipher(block);
        if let Some(chain) = &mut chain {
            chain.copy_from_slice(block);
        }
    }
    Ok(Datum::Bytea(data.into()))
}

/// Implements `decrypt` and `decrypt_iv`.
pub(super) fn decrypt(args: &[Datum]) -> SqlResult<Datum> {
    let Call { mut data, cipher, chain, is_padded } = Call::new(args)?;
    let (size, failed) = (cipher.block_bytes(), || failure("decrypt error: Decryption failed"));
    if !data.len().is_multiple_of(size) {
        return Err(failed());
    }
    let mut previous = chain.as_deref();
    let blocks = data.chunks_exact_mut(size).zip(bytes(args, 0)?.chunks_exact(size));
    for (block, ciphertext) in blocks.charging(BLOCK_STEPS) {
        cipher.decipher(block);
        mask(block, previous.unwrap_or_default());
        previous = previous.and(Some(ciphertext));
    }
    if is_padded {
        let count = data.last().copied().unwrap_or(0);
        if !(1..=size).contains(&usize::from(count)) || !data.ends_with(&vec![count; count.into()])
        {
            return Err(failed());
        }
        data.truncate(data.len() - usize::from(count));
    }
    Ok(Datum::Bytea(data.into()))
}
