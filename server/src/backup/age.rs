//! The encryption of backup objects as age files with X25519 recipients (<https://c2sp.org/age>).
//!
//! ```text
//!   age-encryption.org/v1
//!   -> X25519 …            the random key of this file, wrapped for one recipient
//!   -> basalt-summary …    the payload's hash and the summary, which other programs ignore
//!   --- MAC
//!   the payload: a nonce, and the object in ChaCha20-Poly1305 chunks
//! ```
//!
//! `age-core` provides the stanzas and the key wrapping, `x25519-dalek` the key agreement, and
//! `ring` the bulk encryption. Each command is also a recipient of its own objects, with a key that
//! it never stores, so that it can resume after a failure without the user's identity.

use std::path::PathBuf;

use age_core::format::{FILE_KEY_BYTES, Stanza, read, write};
use age_core::primitives::{aead_decrypt, aead_encrypt, hkdf};
use age_core::secrecy::ExposeSecret as _;
use anyhow::{Context, Result, ensure};
use basalt_core::backup::environment::{Cipher, Decrypted};
use basalt_core::base::wire_struct;
use basalt_net::tokio_platform::fresh_seed;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, Nonce, UnboundKey};
use ring::{digest, hmac};
use x25519_dalek::{PublicKey, SharedSecret, StaticSecret};

const VERSION_LINE: &[u8] = b"age-encryption.org/v1\n";
const MAC_TAG: &[u8] = b"---";
const X25519_TAG: &str = "X25519";
const SUMMARY_TAG: &str = "basalt-summary";
const NONCE_BYTES: usize = 16;
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of recipients. It limits the work that a forged header can cause.
const RECIPIENTS_MAX: usize = 64;
/// The sizes of the starts of a file that have the stanzas of a few recipients, and of all.
pub const HEADER_PREFIX_BYTES: [u64; 2] = [512, 8 << 10];

/// The keys of one command, or of one task in an instance.
pub struct Keys {
    /// The user's recipients as text, sorted.
    names: Vec<String>,
    /// The user's recipients, and the command itself.
    recipients: Vec<PublicKey>,
    /// The user's identities, and the command's own.
    identities: Vec<StaticSecret>,
    /// The key of the only file to decrypt, in an instance.
    file_key: Option<Bytes>,
}

/// The keys that an instance gets for one object. They decrypt no other object.
pub struct ObjectKeys {
    names: Vec<String>,
    recipients: Vec<Bytes>,
    /// The key of the object, if the instance is to read it and an identity matches.
    pub file_key: Option<Bytes>,
}

wire_struct!(ObjectKeys { names, recipients, file_key });

/// The parts of an age file.
struct File<'a> {
    stanzas: Vec<Stanza>,
    /// The part of the header that `mac` covers.
    header: &'a [u8],
    mac: Vec<u8>,
    payload: &'a [u8],
}

impl Keys {
    /// Returns keys that encrypt for `recipients`, unless that is empty, and decrypt with the
    /// identities in `identity_files`.
    ///
    /// # Errors
    /// Fails if a key is invalid. The message does not quote it, because it may be secret.
    pub fn new(recipients: &[String], identity_files: &[PathBuf]) -> Result<Keys> {
        ensure!(
            recipients.len() <= RECIPIENTS_MAX,
            "at most {RECIPIENTS_MAX} recipients are allowed"
        );
        let own = StaticSecret::from(fresh_seed());
        let mut names: Vec<String> = recipients.iter().map(|key| key.to_lowercase()).collect();
        names.sort();
        names.dedup();
        let mut public_keys = vec![PublicKey::from(&own)];
        for name in &names {
            let key = decode_key(name, "age").map(PublicKey::from);
            // Anyone could compute the secret that is shared with a point of low order.
            let key = key.filter(|key| own.diffie_hellman(key).was_contributory());
            public_keys.push(key.context("--recipient must be an X25519 public key, as age1...")?);
        }
        let mut identities = vec![own];
        for path in identity_files {
            ensure!(
                !path.to_string_lossy().contains("AGE-SECRET-KEY-1"),
                "--identity takes the path of a key file, not the key itself"
            );
            let read = std::fs::read_to_string(path).map_err(Into::into).and_then(parse_identities);
            identities.extend(read.with_context(|| format!("--identity {}", path.display()))?);
        }
        Ok(Keys { names, recipients: public_keys, identities, file_key: None })
    }

    /// Returns the keys that an instance has been given for one object, or `None` if they are
    /// invalid.
    pub fn for_object(keys: ObjectKeys) -> Option<Keys> {
        let ObjectKeys { names, recipients, file_key } = keys;
        let parse = |key: &Bytes| <[u8; 32]>::try_from(&key[..]).ok().map(PublicKey::from);
        let recipients = recipients.iter().map(parse).collect::<Option<Vec<_>>>()?;
        Some(Keys { names, recipients, identities: Vec::new(), file_key })
    }

    /// Returns the keys with which another process can encrypt objects as this one does.
    pub fn public_part(&self) -> ObjectKeys {
        let encode = |key: &PublicKey| Bytes::copy_from_slice(key.as_bytes());
        let recipients = self.recipients.iter().map(encode).collect();
        ObjectKeys { names: self.names.clone(), recipients, file_key: None }
    }

    /// Returns whether the user has given any identity.
    pub fn has_identities(&self) -> bool {
        self.identities.len() > 1
    }

    /// Returns the key of the file that begins with `prefix`, or `None` if no identity is among the
    /// recipients there.
    pub fn file_key(&self, prefix: &[u8]) -> Option<Bytes> {
        self.unwrap_file_key(&read_stanzas(prefix)?.0).map(Bytes::from)
    }

    /// Returns the key of a file with `stanzas`, or `None` if no identity is among its recipients.
    fn unwrap_file_key(&self, stanzas: &[Stanza]) -> Option<Vec<u8>> {
        let mut stanzas = stanzas.iter().filter(|stanza| stanza.tag == X25519_TAG);
        stanzas.find_map(|stanza| {
            let [share] = stanza.args.as_slice() else { return None };
            let share = PublicKey::from(<[u8; 32]>::try_from(BASE64.decode(share).ok()?).ok()?);
            self.identities.iter().find_map(|identity| {
                let secret = Some(identity.diffie_hellman(&share));
                let secret = secret.filter(SharedSecret::was_contributory)?;
                let key = wrapping_key(&share, &PublicKey::from(identity), &secret);
                let file_key = aead_decrypt(&key, FILE_KEY_BYTES, &stanza.body).ok()?;
                Some(file_key.expose_secret().to_vec())
            })
        })
    }
}

impl Cipher for Keys {
    fn recipients(&self) -> &[String] {
        &self.names
    }

    fn encrypt(&self, object: &[u8], summary: &[u8]) -> Bytes {
        assert!(!object.is_empty(), "an object has a header");
        let random = fresh_seed();
        let (file_key, nonce) = random.split_at(FILE_KEY_BYTES);
        let (key, chunks) = (payload_key(file_key, nonce), object.chunks(CHUNK_BYTES));
        let count = chunks.len();
        // The spare room usually lets the header be inserted without a second buffer.
        let mut file = Vec::with_capacity(object.len() + count * MAX_TAG_LEN + CHUNK_BYTES);
        file.extend_from_slice(nonce);
        for (number, chunk) in chunks.enumerate() {
            let (start, nonce) = (file.len(), chunk_nonce(number, count));
            file.extend_from_slice(chunk);
            let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut file[start..]);
            file.extend_from_slice(tag.expect("a chunk is within the cipher's limit").as_ref());
        }

        let mut header = VERSION_LINE.to_vec();
        for recipient in &self.recipients {
            let ephemeral = StaticSecret::from(fresh_seed());
            let share = PublicKey::from(&ephemeral);
            let key = wrapping_key(&share, recipient, &ephemeral.diffie_hellman(recipient));
            let share = BASE64.encode(share.as_bytes());
            append_stanza(&mut header, X25519_TAG, &[&share], &aead_encrypt(&key, file_key));
        }
        // Without the hash, a command that has no key would continue a truncated backup.
        let hash = (!summary.is_empty()).then(|| payload_hash(&file));
        append_stanza(&mut header, SUMMARY_TAG, hash.as_deref().as_slice(), summary);
        header.extend_from_slice(MAC_TAG);
        let mac = BASE64.encode(hmac::sign(&header_key(file_key), &header));
        header.extend_from_slice(format!(" {mac}\n").as_bytes());
        file.splice(0..0, header);
        file.into()
    }

    fn decrypt(&self, file: &[u8]) -> Option<Decrypted> {
        let file = File::parse(file)?;
        let granted = self.file_key.as_ref().map(|key| key.to_vec());
        let Some(file_key) = granted.or_else(|| self.unwrap_file_key(&file.stanzas)) else {
            let summary = file.stanzas.into_iter().find(|stanza| stanza.tag == SUMMARY_TAG);
            let (hashes, body) = summary.map(|found| (found.args, found.body)).unwrap_or_default();
            let is_intact = hashes.first().is_none_or(|hash| *hash == payload_hash(file.payload));
            return is_intact.then(|| Decrypted::Summary(body.into()));
        };
        hmac::verify(&header_key(&file_key), file.header, &file.mac).ok()?;
        let (nonce, payload) = file.payload.split_at_checked(NONCE_BYTES)?;
        let (key, chunks) =
            (payload_key(&file_key, nonce), payload.chunks(CHUNK_BYTES + MAX_TAG_LEN));
        let (count, mut object) = (chunks.len(), Vec::with_capacity(payload.len()));
        for (number, chunk) in chunks.enumerate() {
            let (start, nonce) = (object.len(), chunk_nonce(number, count));
            object.extend_from_slice(chunk);
            let len = key.open_in_place(nonce, Aad::empty(), &mut object[start..]).ok()?.len();
            object.truncate(start + len);
        }
        (count > 0).then(|| Decrypted::Object(object.into()))
    }
}

impl File<'_> {
    /// Splits `bytes`, or returns `None` if their header is malformed.
    fn parse(bytes: &[u8]) -> Option<File<'_>> {
        let (stanzas, rest) = read_stanzas(bytes)?;
        let rest = rest.strip_prefix(MAC_TAG)?;
        let header = &bytes[..bytes.len() - rest.len()];
        let mut parts = rest.strip_prefix(b" ")?.splitn(2, |byte| *byte == b'\n');
        let mac = BASE64.decode(parts.next()?).ok()?;
        Some(File { stanzas, header, mac, payload: parts.next()? })
    }
}

/// Returns the valid stanzas at the start of `file` and the bytes after them, or `None` if it is
/// not an age file.
fn read_stanzas(file: &[u8]) -> Option<(Vec<Stanza>, &[u8])> {
    let (mut rest, mut stanzas) = (file.strip_prefix(VERSION_LINE)?, Vec::new());
    while !rest.starts_with(MAC_TAG)
        && stanzas.len() < RECIPIENTS_MAX + 2
        && let Ok((after, stanza)) = read::age_stanza(rest)
    {
        stanzas.push(Stanza::from(stanza));
        rest = after;
    }
    Some((stanzas, rest))
}

/// Parses a file that `age-keygen` has written.
fn parse_identities(text: String) -> Result<Vec<StaticSecret>> {
    let mut identities = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            let key = decode_key(line, "age-secret-key-").with_context(|| {
                format!("line {number} is not an X25519 identity, as AGE-SECRET-KEY-1...")
            })?;
            identities.push(StaticSecret::from(key));
        }
    }
    ensure!(!identities.is_empty(), "the file contains no identity");
    Ok(identities)
}

/// Decodes a Bech32 key, or returns `None` unless it has a valid checksum and the prefix `kind`.
fn decode_key(text: &str, kind: &str) -> Option<[u8; 32]> {
    let (prefix, key) = bech32::decode(text).ok()?;
    key.try_into().ok().filter(|_| prefix.to_lowercase() == kind)
}

fn append_stanza(header: &mut Vec<u8>, tag: &str, arguments: &[&str], body: &[u8]) {
    let append = write::age_stanza::<Vec<u8>, &str>(tag, arguments, body);
    *header = append(std::mem::take(header).into()).expect("a vector has no size limit").write;
}

fn wrapping_key(share: &PublicKey, recipient: &PublicKey, secret: &SharedSecret) -> [u8; 32] {
    let salt = [share.to_bytes(), recipient.to_bytes()].concat();
    hkdf(&salt, b"age-encryption.org/v1/X25519", secret.as_bytes())
}

fn payload_hash(payload: &[u8]) -> String {
    BASE64.encode(digest::digest(&digest::SHA256, payload))
}

fn header_key(file_key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &hkdf(&[], b"header", file_key))
}

fn payload_key(file_key: &[u8], nonce: &[u8]) -> LessSafeKey {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &hkdf(nonce, b"payload", file_key));
    LessSafeKey::new(key.expect("the key has 32 bytes"))
}

/// Returns the nonce of the chunk `number`, from 0, among `count`. It marks the last chunk, so that
/// a truncated file is detected.
fn chunk_nonce(number: usize, count: usize) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&(number as u64).to_be_bytes());
    nonce[11] = u8::from(number + 1 == count);
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> Keys {
        Keys::new(&[], &[]).unwrap()
    }

    #[test]
    fn only_a_recipient_gets_more_than_the_summary() {
        let (own, other) = (keys(), keys());
        for len in [1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES] {
            let (object, summary) = (Bytes::from(vec![7; len]), Bytes::from(vec![8; len % 97]));
            let file = own.encrypt(&object, &summary);
            assert_eq!(own.decrypt(&file), Some(Decrypted::Object(object)));
            assert_eq!(other.decrypt(&file), Some(Decrypted::Summary(summary)));
        }
    }

    #[test]
    fn keys_for_an_object_decrypt_no_other() {
        let command = keys();
        let writer = Keys::for_object(command.public_part()).unwrap();
        let [first, second] = [b"one", b"two"].map(|object| writer.encrypt(object, b""));
        assert_eq!(writer.decrypt(&first), Some(Decrypted::Summary(Bytes::new())));
        let file_key = command.file_key(&first[..130]);
        let reader = Keys::for_object(ObjectKeys { file_key, ..command.public_part() }).unwrap();
        assert_eq!(reader.decrypt(&first), Some(Decrypted::Object("one".into())));
        assert_eq!(reader.decrypt(&second), None);
    }

    #[test]
    fn changed_or_truncated_file_yields_no_object() {
        let keys = keys();
        let is_accepted = |file: &[u8]| matches!(keys.decrypt(file), Some(Decrypted::Object(_)));
        let file = keys.encrypt(b"object", b"summary");
        for at in 0..file.len() {
            let mut changed = file.to_vec();
            changed[at] ^= 1;
            assert!(!is_accepted(&changed) && !is_accepted(&file[..at]), "byte {at}");
        }
        let long = keys.encrypt(&vec![7; 2 * CHUNK_BYTES], b"");
        assert!(!is_accepted(&long[..long.len() - CHUNK_BYTES - MAX_TAG_LEN]));
    }

    #[test]
    fn recipient_of_low_order_is_refused() {
        let prefix = bech32::Hrp::parse("age").unwrap();
        let recipient = |key: [u8; 32]| bech32::encode::<bech32::Bech32>(prefix, &key).unwrap();
        assert!(Keys::new(&[recipient([9; 32])], &[]).is_ok());
        assert!(Keys::new(&[recipient([0; 32])], &[]).is_err());
    }
}
