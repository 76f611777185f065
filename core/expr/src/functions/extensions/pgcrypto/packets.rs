//! The packets, ciphers and key derivations that OpenPGP messages and keys share (RFC 4880).

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::preemption::{Charging, charge, retain};
use sha2::Digest;

use super::ciphers::{BLOCK_STEPS, Cipher, aes, blowfish, cast5, failure, mask, triple_des};
use crate::step_budget::StepBudget;

pub(super) const RECIPIENT_PACKET: u8 = 1;
pub(super) const KEY_PACKET: u8 = 3;
pub(super) const COMPRESSED_PACKET: u8 = 8;
pub(super) const UNPROTECTED_PACKET: u8 = 9;
pub(super) const MARKER_PACKET: u8 = 10;
pub(super) const LITERAL_PACKET: u8 = 11;
pub(super) const DATA_PACKET: u8 = 18;

pub(super) fn corrupt() -> SqlError {
    failure("Wrong key or corrupt data")
}

/// A string-to-key specifier.
#[derive(Clone, Copy)]
pub(super) struct Derivation {
    /// 0 for a plain hash, 1 for a salted one, and 3 for an iterated one.
    pub(super) mode: u8,
    pub(super) digest: u8,
    pub(super) salt: [u8; 8],
    /// The coded [number of bytes](hashed_bytes) in mode 3.
    pub(super) count: u8,
}

pub(super) fn hashed_bytes(count: u8) -> usize {
    (16 + usize::from(count & 15)) << ((count >> 4) + 6)
}

impl Derivation {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend([self.mode, self.digest]);
        out.extend(self.salt.into_iter().filter(|_| self.mode > 0));
        out.extend((self.mode == 3).then_some(self.count));
    }

    pub(super) fn read(rest: &mut &[u8]) -> SqlResult<Derivation> {
        let [mode @ (0 | 1 | 3), digest] = take_array::<2>(rest)? else { return Err(corrupt()) };
        let salt = if mode > 0 { take_array::<8>(rest)? } else { [0; 8] };
        let [count] = if mode == 3 { take_array::<1>(rest)? } else { [0] };
        Ok(Derivation { mode, digest, salt, count })
    }

    /// Returns the key for the `cipher` with this number.
    pub(super) fn key(
        self,
        password: &[u8],
        cipher: u8,
        budget: &StepBudget,
    ) -> SqlResult<Vec<u8>> {
        if password.is_empty() {
            return Err(failure("Illegal argument to function"));
        }
        let (length, mut key) = (key_bytes(cipher)?, Vec::new());
        let unit = [&self.salt[..if self.mode > 0 { 8 } else { 0 }], password].concat();
        let total = unit.len().max(if self.mode == 3 { hashed_bytes(self.count) } else { 0 });
        let repeated = unit.repeat(4_096 / unit.len() + 1);
        let hash = match self.digest {
            1 => hash_repeatedly::<md5::Md5>,
            2 => hash_repeatedly::<sha1::Sha1>,
            8 => hash_repeatedly::<sha2::Sha256>,
            9 => hash_repeatedly::<sha2::Sha384>,
            10 => hash_repeatedly::<sha2::Sha512>,
            other => {
                return Err(SqlError::unsupported(format_args!("OpenPGP hash algorithm {other}")));
            }
        };
        // No key is longer than two of the shortest hashes.
        for zeros in [&[][..], &[0_u8][..]] {
            if key.len() < length {
                key.extend(hash(zeros, &repeated, total, budget)?);
            }
        }
        key.truncate(length);
        Ok(key)
    }
}

/// Returns the hash of `start` followed by `total` bytes that repeat `unit`.
fn hash_repeatedly<D: Digest>(
    start: &[u8],
    unit: &[u8],
    total: usize,
    budget: &StepBudget,
) -> SqlResult<Vec<u8>> {
    let (mut hasher, mut left) = (D::new_with_prefix(start), total);
    let mut chunks = unit.chunks(4_096).cycle();
    while left > 0
        && let Some(chunk) = chunks.next()
    {
        let chunk = &chunk[..chunk.len().min(left)];
        budget.charge(2 * chunk.len() as u64)?;
        hasher.update(chunk);
        left -= chunk.len();
    }
    Ok(hasher.finalize().to_vec())
}

pub(super) fn key_bytes(cipher: u8) -> SqlResult<usize> {
    match cipher {
        3 | 4 | 7 => Ok(16),
        2 | 8 => Ok(24),
        9 => Ok(32),
        other => Err(SqlError::unsupported(format_args!("OpenPGP cipher algorithm {other}"))),
    }
}

pub(super) fn cipher_with(cipher: u8, key: &[u8]) -> Box<dyn Cipher> {
    match cipher {
        2 => triple_des(key),
        3 => cast5(key),
        4 => blowfish(key),
        _ => aes(key),
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Direction {
    Encrypt,
    Decrypt,
}

/// Transforms `data` in cipher feedback mode, with an initialization vector of zeros.
pub(super) fn feedback(cipher: &dyn Cipher, data: &mut [u8], direction: Direction) {
    feedback_from(vec![0; cipher.block_bytes()], cipher, data, direction);
}

/// Like [`feedback`], with the initialization vector `register`, which must be one block.
pub(super) fn feedback_from(
    mut register: Vec<u8>,
    cipher: &dyn Cipher,
    data: &mut [u8],
    direction: Direction,
) {
    for block in data.chunks_mut(cipher.block_bytes()).charging(BLOCK_STEPS) {
        cipher.encipher(&mut register);
        mask(block, &register);
        match direction {
            Direction::Encrypt => register[..block.len()].copy_from_slice(block),
            // The key stream and the plaintext give back the ciphertext.
            Direction::Decrypt => mask(&mut register, block),
        }
    }
}

pub(super) fn take<'a>(rest: &mut &'a [u8], length: usize) -> SqlResult<&'a [u8]> {
    rest.split_off(..length).ok_or_else(corrupt)
}

pub(super) fn take_array<const N: usize>(rest: &mut &[u8]) -> SqlResult<[u8; N]> {
    take(rest, N)?.try_into().map_err(|_| corrupt())
}

pub(super) fn take_number(rest: &mut &[u8], bytes: usize) -> SqlResult<usize> {
    Ok(take(rest, bytes)?.iter().fold(0, |number: usize, byte| (number << 8) | usize::from(*byte)))
}

/// Removes the first packet from `rest`, and returns its tag and body.
pub(super) fn read_packet(rest: &mut &[u8]) -> SqlResult<(u8, Vec<u8>)> {
    let [header @ 0x80..=0xff] = take_array::<1>(rest)? else { return Err(corrupt()) };
    charge(50);
    if header & 0x40 == 0 {
        let length =
            if header & 3 == 3 { rest.len() } else { take_number(rest, 1 << (header & 3))? };
        retain(length.min(rest.len()));
        return Ok(((header >> 2) & 15, take(rest, length)?.to_vec()));
    }
    let mut body = Vec::new();
    loop {
        let (length, is_partial) = match take_number(rest, 1)? {
            first @ 0..192 => (first, false),
            first @ 192..224 => (((first - 192) << 8) + take_number(rest, 1)? + 192, false),
            255 => (take_number(rest, 4)?, false),
            first => (1 << (first & 31), true),
        };
        body.extend_from_slice(take(rest, length)?);
        retain(length + 16);
        if !is_partial {
            return Ok((header & 0x3f, body));
        }
    }
}

pub(super) fn packet(tag: u8, body: &[u8]) -> Vec<u8> {
    retain(body.len());
    match u8::try_from(body.len()) {
        Ok(length @ 0..192) => [&[0xc0 | tag, length][..], body].concat(),
        _ => [&[0xc0 | tag, 255][..], &(body.len() as u32).to_be_bytes()[..], body].concat(),
    }
}
