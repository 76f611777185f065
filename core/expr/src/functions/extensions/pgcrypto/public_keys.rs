//! OpenPGP keys, and the packets that encrypt a session key for one (RFC 4880, sections 5.1, 5.5).
//!
//! As in PostgreSQL, only the RSA or ElGamal subkey of a version 4 key encrypts, and signatures are
//! not checked. Operations on secret values run in constant time.

use basalt_base::{SqlError, SqlResult};
use basalt_types::Datum;
use crypto_bigint::ctutils::CtEq;
use crypto_bigint::{BoxedUint, Choice};

use super::ciphers::{Cipher, failure};
use super::hashes::hash;
use super::modulus::Modulus;
use super::packets::{
    DATA_PACKET, Derivation, Direction, KEY_PACKET, RECIPIENT_PACKET, UNPROTECTED_PACKET,
    cipher_with, corrupt, feedback_from, key_bytes, read_packet, take, take_array, take_number,
};
use crate::context::EvalContext;
use crate::functions::bytes;
use crate::functions::session::random_bytes;
use crate::step_budget::StepBudget;

const SECRET_KEY_PACKET: u8 = 5;
const PUBLIC_KEY_PACKET: u8 = 6;
const SECRET_SUBKEY_PACKET: u8 = 7;
const PUBLIC_SUBKEY_PACKET: u8 = 14;
const ELGAMAL: u8 = 16;
/// The fewest random bytes that pad a session key.
const PADDING_BYTES_MIN: usize = 8;
/// The key ID of a message that does not name its recipient.
const ANY_KEY: [u8; 8] = [0; 8];

/// A subkey that can encrypt.
pub(super) struct Subkey {
    id: [u8; 8],
    algorithm: u8,
    modulus: Modulus,
    /// The exponent of an RSA key, or the generator and the public value of an ElGamal key.
    public: Vec<BoxedUint>,
    /// The rest of the packet of a secret key, which a password may protect.
    secret: Option<Vec<u8>>,
}

/// Returns the big-endian bytes of the next integer.
fn take_integer<'a>(rest: &mut &'a [u8]) -> SqlResult<&'a [u8]> {
    let bits = take_number(rest, 2)?;
    take(rest, bits.div_ceil(8))
}

fn checksum(bytes: &[u8]) -> [u8; 2] {
    bytes.iter().fold(0_u16, |sum, byte| sum.wrapping_add((*byte).into())).to_be_bytes()
}

impl Subkey {
    /// Returns the only subkey in `packets` that can encrypt.
    pub(super) fn find(mut packets: &[u8]) -> SqlResult<Subkey> {
        let (mut found, mut has_primary) = (None, false);
        while !packets.is_empty() {
            match read_packet(&mut packets)? {
                (SECRET_KEY_PACKET | PUBLIC_KEY_PACKET, _) if has_primary => {
                    return Err(failure("Several keys given - pgcrypto does not handle keyring"));
                }
                (SECRET_KEY_PACKET | PUBLIC_KEY_PACKET, _) => has_primary = true,
                (tag @ (SECRET_SUBKEY_PACKET | PUBLIC_SUBKEY_PACKET), body) => {
                    if let Some(subkey) = Subkey::read(tag, &body)?
                        && found.replace(subkey).is_some()
                    {
                        return Err(failure("Several subkeys not supported"));
                    }
                }
                _ => {}
            }
        }
        found.ok_or_else(|| failure("No encryption key found"))
    }

    /// Returns the subkey in a packet, or `None` if it can only sign.
    fn read(tag: u8, body: &[u8]) -> SqlResult<Option<Subkey>> {
        let mut rest = body;
        let [4, .., algorithm] = take_array::<6>(&mut rest)? else {
            return Err(failure("Only V4 key packets are supported"));
        };
        let count = match algorithm {
            1 | 2 => 1,
            ELGAMAL => 2,
            3 | 17 => return Ok(None),
            _ => return Err(failure("Unknown public-key encryption algorithm")),
        };
        let modulus = Modulus::new(take_integer(&mut rest)?);
        let modulus = modulus.ok_or_else(|| failure("Corrupt key packet"))?;
        let public = (0..count).map(|_| modulus.integer(take_integer(&mut rest)?));
        let public = public.collect::<SqlResult<_>>()?;
        let named = &body[..body.len() - rest.len()];
        let length = (named.len() as u16).to_be_bytes();
        let fingerprint = hash("sha1", &[&[0x99][..], &length, named].concat())?;
        let id = *fingerprint.last_chunk().expect("a hash is longer than an ID");
        let secret = (tag == SECRET_SUBKEY_PACKET).then(|| rest.to_vec());
        Ok(Some(Subkey { id, algorithm, modulus, public, secret }))
    }

    /// Returns the body of the packet that gives the owner of this key the session `key` for the
    /// `cipher` with this number.
    pub(super) fn wrap(&self, cipher: u8, key: &[u8], context: &EvalContext) -> SqlResult<Vec<u8>> {
        if self.secret.is_some() {
            return Err(failure("Refusing to encrypt with secret key"));
        }
        let size = self.modulus.bytes();
        let message = [&[0, cipher][..], key, &checksum(key)].concat();
        let length = size.checked_sub(2 + message.len()).filter(|n| *n >= PADDING_BYTES_MIN);
        let mut padding = vec![0; length.ok_or_else(|| failure("Public key too short"))?];
        for byte in padding.chunks_mut(1) {
            while byte[0] == 0 {
                random_bytes(byte, context)?;
            }
        }
        let (modulus, residues, budget) = (&self.modulus, self.modulus.residues(), context.budget);
        let padded = modulus.integer(&[&[2][..], &padding, &message].concat())?;
        let integers = match &self.public[..] {
            [generator, public] => {
                let mut random = vec![0; size - 1];
                random_bytes(&mut random, context)?;
                let exponent = modulus.integer(&random)?;
                let power = |base: &BoxedUint| {
                    residues.power(base.clone(), &exponent, modulus.bits(), budget)
                };
                vec![power(generator)?, power(public)?.mul(&residues.of(padded))]
            }
            exponent => {
                vec![residues.power(padded, &exponent[0], exponent[0].bit_width(), budget)?]
            }
        };
        let mut body = [&[3][..], &self.id, &[self.algorithm]].concat();
        for integer in integers {
            let (bits, bytes) = (integer.retrieve().bit_width(), modulus.encode(&integer));
            body.extend((bits as u16).to_be_bytes());
            body.extend(&bytes[size - bits.div_ceil(8) as usize..]);
        }
        Ok(body)
    }

    /// Returns the secret exponent, which is the first secret integer of either kind of key.
    pub(super) fn unlock(
        &self,
        password: Option<&[u8]>,
        budget: &StepBudget,
    ) -> SqlResult<BoxedUint> {
        let secret = self.secret.as_deref();
        let mut rest = secret.ok_or_else(|| failure("Cannot decrypt with public key"))?;
        let [protection] = take_array::<1>(&mut rest)?;
        let plain = match protection {
            0 => rest.to_vec(),
            254 | 255 => {
                let password = password.ok_or_else(|| failure("Need password for secret key"))?;
                let [algorithm] = take_array::<1>(&mut rest)?;
                let key = Derivation::read(&mut rest)?.key(password, algorithm, budget)?;
                let cipher = cipher_with(algorithm, &key);
                let vector = take(&mut rest, cipher.block_bytes())?.to_vec();
                let mut plain = rest.to_vec();
                feedback_from(vector, &*cipher, &mut plain, Direction::Decrypt);
                plain
            }
            _ => return Err(failure("Corrupt key packet")),
        };
        let length = plain.len().checked_sub(if protection == 254 { 20 } else { 2 });
        let (mut integers, check) = plain.split_at(length.ok_or_else(corrupt)?);
        let is_intact = match protection {
            254 => hash("sha1", integers)? == check,
            _ => checksum(integers) == check,
        };
        let exponent = take_integer(&mut integers)?;
        if is_intact { self.modulus.integer(exponent) } else { Err(corrupt()) }
    }

    /// Returns the cipher of the data, given the `body` of a recipient's packet and the `secret`
    /// exponent. Returns `None` if the packet is for another key.
    pub(super) fn unwrap(
        &self,
        secret: &BoxedUint,
        mut body: &[u8],
        budget: &StepBudget,
    ) -> SqlResult<Option<Box<dyn Cipher>>> {
        let [3, id @ .., algorithm] = take_array::<10>(&mut body)? else { return Err(corrupt()) };
        if id != self.id && id != ANY_KEY || (algorithm == ELGAMAL) != (self.algorithm == ELGAMAL) {
            return Ok(None);
        }
        let (modulus, residues) = (&self.modulus, self.modulus.residues());
        let first = modulus.integer(take_integer(&mut body)?)?;
        let padded = if algorithm == ELGAMAL {
            let exponent = modulus.inverse_exponent(secret);
            let unmask = residues.power(first, &exponent, modulus.bits(), budget)?;
            unmask.mul(&residues.of(modulus.integer(take_integer(&mut body)?)?))
        } else {
            residues.power(first, secret, modulus.bits(), budget)?
        };
        let padded = modulus.encode(&padded);
        // All lengths are tried first, so that the time does not tell which check has failed.
        let candidates = [16, 24, 32].map(|length| session_key(&padded, length));
        match candidates.into_iter().flatten().find(|(is_valid, ..)| is_valid.to_bool()) {
            Some((_, cipher, key)) if key_bytes(cipher).is_ok_and(|length| length == key.len()) => {
                Ok(Some(cipher_with(cipher, key)))
            }
            _ => Err(corrupt()),
        }
    }
}

/// Reads `padded` as a message with a session key of `length` bytes, in constant time. Returns
/// whether its padding and checksum are valid, the number of its cipher, and the key. Returns `None`
/// if it is too short.
fn session_key(padded: &[u8], length: usize) -> Option<(Choice, u8, &[u8])> {
    let (start, message) = padded.split_at_checked(padded.len().checked_sub(length + 4)?)?;
    let ([zero, kind, padding @ ..], [end, cipher, key @ .., high, low]) = (start, message) else {
        return None;
    };
    let [expected_high, expected_low] = checksum(key);
    let fixed = [*zero, *kind, *end, *high, *low].ct_eq(&[0, 2, 0, expected_high, expected_low]);
    let is_valid = padding.iter().fold(fixed, |is_valid, byte| is_valid & byte.ct_ne(&0));
    (padding.len() >= PADDING_BYTES_MIN).then_some((is_valid, *cipher, key))
}

/// Returns the error for a message that is not encrypted for the given key.
pub(super) fn wrong_key() -> SqlError {
    failure("Wrong key")
}

/// Implements `pgp_key_id`, for a key or a message.
pub(super) fn key_id(args: &[Datum]) -> SqlResult<Datum> {
    let (mut rest, mut recipient, mut has_password) = (bytes(args, 0)?, None, false);
    while !rest.is_empty() {
        match read_packet(&mut rest)? {
            (RECIPIENT_PACKET, body) => {
                let [_, id @ ..] = take_array::<9>(&mut &body[..])?;
                if recipient.replace(id).is_some() {
                    return Err(failure("Several keys given - pgcrypto does not handle keyring"));
                }
            }
            (KEY_PACKET, _) => has_password = true,
            (DATA_PACKET | UNPROTECTED_PACKET, _) => break,
            _ => {}
        }
    }
    let id = match recipient {
        Some(ANY_KEY) => return Ok(Datum::text("ANYKEY")),
        None if has_password => return Ok(Datum::text("SYMKEY")),
        Some(id) => id,
        None => Subkey::find(bytes(args, 0)?)?.id,
    };
    Ok(Datum::text(format!("{:016X}", u64::from_be_bytes(id))))
}
