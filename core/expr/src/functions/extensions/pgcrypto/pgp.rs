//! OpenPGP messages that are encrypted with a password or a [public key](super::public_keys)
//! (RFC 4880).
//!
//! ```text
//!   key packet      cipher, derivation of a key from the password, [encrypted session key]
//!                   or the session key, encrypted for a recipient
//!   data packet     encrypted: random prefix, [compressed] literal packet, SHA-1 of all these
//! ```
//!
//! Messages without that integrity check are neither written nor read.

use std::borrow::Cow;

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::preemption::{Charging, charge, retain};
use basalt_types::{Datum, binary_format};
use miniz_oxide::deflate::core::CompressorOxide;
use miniz_oxide::inflate::stream::InflateState;
use miniz_oxide::{DataFormat, MZFlush, MZStatus, StreamResult};

use super::ciphers::{Cipher, failure, mask};
use super::hashes::{data, hash};
use super::packets::{
    COMPRESSED_PACKET, DATA_PACKET, Derivation, Direction, KEY_PACKET, LITERAL_PACKET,
    MARKER_PACKET, RECIPIENT_PACKET, UNPROTECTED_PACKET, cipher_with, corrupt, feedback,
    hashed_bytes, key_bytes, packet, read_packet, take, take_array,
};
use super::public_keys::{Subkey, wrong_key};
use crate::context::EvalContext;
use crate::functions::session::random_bytes;
use crate::functions::{bytes, check_length, text};
use crate::step_budget::StepBudget;

/// The header of the packet with the SHA-1 hash that ends the encrypted data.
const CHECK_HEADER: [u8; 2] = [0xd3, 20];

const CIPHERS: [(&str, u8); 7] =
    [("3des", 2), ("cast5", 3), ("bf", 4), ("aes", 7), ("aes128", 7), ("aes192", 8), ("aes256", 9)];
const DIGESTS: [(&str, u8); 5] =
    [("md5", 1), ("sha1", 2), ("sha256", 8), ("sha384", 9), ("sha512", 10)];

/// The last argument of the functions, such as `cipher-algo=aes256, compress-algo=1`.
struct Options {
    cipher: u8,
    /// The cipher of a separate session key, if it differs.
    key_cipher: Option<u8>,
    has_session_key: bool,
    compression: u8,
    compression_level: u8,
    converts_newlines: bool,
    is_unicode: bool,
    /// The derivation of the key, whose salt is still zero.
    derivation: Derivation,
}

impl Options {
    /// Parses the argument at index `at`, which may be absent.
    fn parse(args: &[Datum], at: usize) -> SqlResult<Options> {
        let mut options = Options {
            cipher: 7,
            key_cipher: None,
            has_session_key: false,
            compression: 0,
            compression_level: 6,
            converts_newlines: false,
            is_unicode: false,
            derivation: Derivation { mode: 3, digest: 2, salt: [0; 8], count: 0x70 },
        };
        let list = if args.len() > at { text(args, at)? } else { "" };
        for option in list.split(',').charging(50).filter(|option| !option.trim().is_empty()) {
            let option = option.to_ascii_lowercase();
            let (name, value) = option.split_once('=').unwrap_or_default();
            options.set(name.trim(), value.trim())?;
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> SqlResult<()> {
        let find = |known: &[(&str, u8)]| {
            let found = known.iter().find(|(known, _)| *known == value);
            found
                .map(|(_, id)| *id)
                .ok_or_else(|| SqlError::unsupported(format_args!("{name}={value}")))
        };
        match (name, value.parse::<u32>()) {
            ("cipher-algo", _) => self.cipher = find(&CIPHERS)?,
            ("s2k-cipher-algo", _) => self.key_cipher = Some(find(&CIPHERS)?),
            ("s2k-digest-algo", _) => self.derivation.digest = find(&DIGESTS)?,
            ("s2k-mode", Ok(mode @ (0 | 1 | 3))) => self.derivation.mode = mode as u8,
            ("s2k-count", Ok(bytes @ 1_024..=65_011_712)) => {
                let is_enough = |count: &u8| hashed_bytes(*count) >= bytes as usize;
                self.derivation.count = (0..=u8::MAX).find(is_enough).unwrap_or(u8::MAX);
            }
            ("compress-algo", Ok(algorithm @ 0..=2)) => self.compression = algorithm as u8,
            ("compress-level", Ok(level @ 0..=9)) => self.compression_level = level as u8,
            ("sess-key", Ok(flag)) => self.has_session_key = flag != 0,
            ("convert-crlf", Ok(flag)) => self.converts_newlines = flag != 0,
            ("unicode-mode", Ok(flag)) => self.is_unicode = flag != 0,
            ("disable-mdc", Ok(0)) => {}
            ("disable-mdc", Ok(_)) => return Err(SqlError::unsupported("disable-mdc=1")),
            _ => return Err(failure("Illegal argument to function")),
        }
        Ok(())
    }
}

fn stream_format(algorithm: u8) -> SqlResult<DataFormat> {
    match algorithm {
        1 => Ok(DataFormat::Raw),
        2 => Ok(DataFormat::Zlib),
        other => Err(SqlError::unsupported(format_args!("OpenPGP compression algorithm {other}"))),
    }
}

/// Passes `input` in small parts through a compressor or decompressor, which is also told whether a
/// part is the last.
fn pump(
    mut input: &[u8],
    mut step: impl FnMut(&[u8], &mut [u8], bool) -> StreamResult,
) -> SqlResult<Vec<u8>> {
    let (mut output, mut buffer) = (Vec::new(), vec![0; 4_096]);
    loop {
        let length = input.len().min(buffer.len());
        let result = step(&input[..length], &mut buffer, length == input.len());
        input = &input[result.bytes_consumed..];
        output.extend_from_slice(&buffer[..result.bytes_written]);
        check_length(output.len())?;
        charge(20 * result.bytes_consumed);
        retain(2 * result.bytes_written);
        match result.status {
            Ok(MZStatus::StreamEnd) => return Ok(output),
            Ok(_) if result.bytes_consumed + result.bytes_written > 0 => {}
            _ => return Err(corrupt()),
        }
    }
}

/// Returns the literal packet for the first argument, in a compressed packet if `options` ask for
/// one.
fn contents(args: &[Datum], options: &Options) -> SqlResult<Vec<u8>> {
    let (kind, plaintext): (u8, Cow<'_, [u8]>) = match &args[0] {
        Datum::Text(text) => {
            let kind = if options.is_unicode { b'u' } else { b't' };
            let converted =
                options.converts_newlines.then(|| text.replace('\n', "\r\n").into_bytes());
            (kind, converted.map_or(Cow::Borrowed(text.as_bytes()), Cow::Owned))
        }
        _ => (b'b', Cow::Borrowed(data(args, 0)?)),
    };
    // The name of the file is empty, and its time is zero.
    let literal = packet(LITERAL_PACKET, &[&[kind, 0, 0, 0, 0, 0][..], &plaintext[..]].concat());
    if options.compression == 0 || options.compression_level == 0 {
        return Ok(literal);
    }
    let mut compressor = Box::<CompressorOxide>::default();
    compressor.set_format_and_level(stream_format(options.compression)?, options.compression_level);
    let compressed = pump(&literal, |input, output, is_last| {
        let flush = if is_last { MZFlush::Finish } else { MZFlush::None };
        miniz_oxide::deflate::stream::deflate(&mut compressor, input, output, flush)
    })?;
    Ok(packet(COMPRESSED_PACKET, &[&[options.compression][..], &compressed[..]].concat()))
}

/// Implements `pgp_sym_encrypt` and `pgp_sym_encrypt_bytea`.
pub(super) fn encrypt(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let mut options = Options::parse(args, 2)?;
    random_bytes(&mut options.derivation.salt, context)?;
    let key_cipher =
        options.key_cipher.filter(|_| options.has_session_key).unwrap_or(options.cipher);
    let mut key = options.derivation.key(data(args, 1)?, key_cipher, context.budget)?;
    let mut key_body = vec![4, key_cipher];
    options.derivation.write(&mut key_body);
    if options.has_session_key {
        let mut session = vec![options.cipher; 1 + key_bytes(options.cipher)?];
        random_bytes(&mut session[1..], context)?;
        let wrapper = cipher_with(key_cipher, &key);
        key = session[1..].to_vec();
        feedback(&*wrapper, &mut session, Direction::Encrypt);
        key_body.extend(session);
    }
    seal(args, &options, &key, packet(KEY_PACKET, &key_body), context)
}

/// Implements `pgp_pub_encrypt` and `pgp_pub_encrypt_bytea`.
pub(super) fn encrypt_for_key(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let options = Options::parse(args, 2)?;
    let mut key = vec![0; key_bytes(options.cipher)?];
    random_bytes(&mut key, context)?;
    let body = Subkey::find(bytes(args, 1)?)?.wrap(options.cipher, &key, context)?;
    seal(args, &options, &key, packet(RECIPIENT_PACKET, &body), context)
}

/// Returns the message that consists of `key_packet` and the first argument, encrypted with `key`.
fn seal(
    args: &[Datum],
    options: &Options,
    key: &[u8],
    key_packet: Vec<u8>,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let cipher = cipher_with(options.cipher, key);
    let mut sealed = vec![0; cipher.block_bytes()];
    random_bytes(&mut sealed, context)?;
    sealed.extend_from_within(cipher.block_bytes() - 2..);
    sealed.extend(contents(args, options)?);
    sealed.extend(CHECK_HEADER);
    let check = hash("sha1", &sealed)?;
    sealed.extend(check);
    feedback(&*cipher, &mut sealed, Direction::Encrypt);
    sealed.insert(0, 1);
    let message = [key_packet, packet(DATA_PACKET, &sealed)].concat();
    check_length(message.len()).map(|()| Datum::Bytea(message.into()))
}

/// Returns the cipher of the data, given the body of a key packet.
fn session_cipher(
    mut body: &[u8],
    password: &[u8],
    budget: &StepBudget,
) -> SqlResult<Box<dyn Cipher>> {
    let [4, algorithm] = take_array::<2>(&mut body)? else { return Err(corrupt()) };
    let key = Derivation::read(&mut body)?.key(password, algorithm, budget)?;
    let (cipher, mut session) = (cipher_with(algorithm, &key), body.to_vec());
    feedback(&*cipher, &mut session, Direction::Decrypt);
    match session.split_first() {
        None => Ok(cipher),
        Some((own, key)) if key_bytes(*own).is_ok_and(|length| length == key.len()) => {
            Ok(cipher_with(*own, key))
        }
        Some(_) => Err(corrupt()),
    }
}

/// Decrypts the body of a data packet and checks its integrity. Returns the packets that it
/// contains. All failures give the same error, so that none reveals anything about the plaintext.
fn unseal(cipher: &dyn Cipher, mut body: Vec<u8>) -> SqlResult<Vec<u8>> {
    let Some((&mut 1, sealed)) = body.split_first_mut() else { return Err(corrupt()) };
    feedback(cipher, sealed, Direction::Decrypt);
    let (checked, check) = sealed.split_last_chunk::<20>().ok_or_else(corrupt)?;
    let mut difference = hash("sha1", checked)?;
    mask(&mut difference, check);
    if difference.iter().fold(0_u8, |bits, byte| bits | byte) != 0 {
        return Err(corrupt());
    }
    let packets =
        checked.strip_suffix(&CHECK_HEADER).and_then(|rest| rest.get(cipher.block_bytes() + 2..));
    packets.map(<[u8]>::to_vec).ok_or_else(corrupt)
}

/// The kind of secret that is the second argument of a function that decrypts.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Secret {
    Password,
    /// A secret key, whose password may be the third argument.
    Key,
}

impl Secret {
    fn options(self, args: &[Datum]) -> SqlResult<Options> {
        Options::parse(args, if self == Secret::Key { 3 } else { 2 })
    }
}

/// Returns the kind and the data of the literal packet in the message that is the first argument.
fn decrypt(args: &[Datum], secret: Secret, context: &EvalContext) -> SqlResult<(u8, Vec<u8>)> {
    let (mut rest, mut cipher) = (bytes(args, 0)?, None::<Box<dyn Cipher>>);
    let mut key = None;
    if secret == Secret::Key {
        let subkey = Subkey::find(bytes(args, 1)?)?;
        let password = (args.len() > 2).then(|| data(args, 2)).transpose()?;
        key = Some((subkey.unlock(password, context.budget)?, subkey));
    }
    let packets = loop {
        let (tag, body) = read_packet(&mut rest)?;
        match tag {
            KEY_PACKET if cipher.is_none() && key.is_none() => {
                cipher = Some(session_cipher(&body, data(args, 1)?, context.budget)?);
            }
            RECIPIENT_PACKET => {
                if let (None, Some((exponent, subkey))) = (&cipher, &key) {
                    cipher = subkey.unwrap(exponent, &body, context.budget)?;
                }
            }
            KEY_PACKET | MARKER_PACKET => {}
            DATA_PACKET if cipher.is_none() && key.is_some() => return Err(wrong_key()),
            DATA_PACKET => break unseal(cipher.as_deref().ok_or_else(corrupt)?, body)?,
            UNPROTECTED_PACKET => {
                return Err(SqlError::unsupported("an OpenPGP message without an integrity check"));
            }
            _ => return Err(corrupt()),
        }
    };
    let (mut tag, mut body) = read_packet(&mut &packets[..])?;
    if tag == COMPRESSED_PACKET {
        let (algorithm, compressed) = body.split_first().ok_or_else(corrupt)?;
        let mut state = InflateState::new_boxed(stream_format(*algorithm)?);
        let inflated = pump(compressed, |input, output, _| {
            miniz_oxide::inflate::stream::inflate(&mut state, input, output, MZFlush::None)
        })?;
        (tag, body) = read_packet(&mut &inflated[..])?;
    }
    let mut literal = &body[..];
    let [kind, name_bytes] = take_array::<2>(&mut literal)?;
    take(&mut literal, usize::from(name_bytes) + 4)?;
    if tag == LITERAL_PACKET { Ok((kind, literal.to_vec())) } else { Err(corrupt()) }
}

/// Implements `pgp_sym_decrypt_bytea` and `pgp_pub_decrypt_bytea`.
pub(super) fn decrypt_bytes(
    args: &[Datum],
    secret: Secret,
    context: &EvalContext,
) -> SqlResult<Datum> {
    secret.options(args)?;
    decrypt(args, secret, context).map(|(_, plaintext)| Datum::Bytea(plaintext.into()))
}

/// Implements `pgp_sym_decrypt` and `pgp_pub_decrypt`.
pub(super) fn decrypt_text(
    args: &[Datum],
    secret: Secret,
    context: &EvalContext,
) -> SqlResult<Datum> {
    let options = secret.options(args)?;
    let (b't' | b'u', plaintext) = decrypt(args, secret, context)? else {
        return Err(failure("Not text data"));
    };
    let text = binary_format::decode_text(&plaintext)?;
    Ok(if options.converts_newlines {
        Datum::text(text.replace("\r\n", "\n"))
    } else {
        Datum::text(text)
    })
}
