//! The encryption of backup objects as age files with X25519 recipients (<https://c2sp.org/age>).
//!
//! ```text
//!   age-encryption.org/v1
//!   -> X25519 …            the random key of this file, wrapped for one recipient
//!   -> basalt-summary …    the payload's hash and the summary, which other programs ignore
//!   --- MAC
//!   the payload: a nonce, and the object in encrypted chunks
//! ```
//!
//! Each command is also a recipient of its own objects, with a key that it never stores, so that it
//! can resume after a failure without the user's identity.

#![expect(
    deprecated,
    reason = "the library prefers a newer kind of key to the X25519 keys of users"
)]

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::io::{Read, Write};
use std::path::PathBuf;

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, EncryptError, Encryptor, Identity, Recipient, x25519};
use age_core::format::{FileKey, Stanza};
use age_core::primitives::hkdf;
use anyhow::{Context, Result, ensure};
use basalt_core::backup::environment::{Cipher, Decrypted};
use basalt_core::base::wire_struct;
use basalt_net::tokio_platform::fresh_seed;
use basalt_plugin_host::text_file;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bech32::{Bech32, Hrp};
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use x25519_dalek::{PublicKey, StaticSecret};

const SUMMARY_TAG: &str = "basalt-summary";
/// The length of a SHA-256 hash or MAC in Base64.
const HASH_CHARS: usize = 43;
/// The size of the payload's nonce, of one of its chunks, and of the tag that authenticates that.
const NONCE_BYTES: usize = 16;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// The maximum number of recipients. It limits the work that a forged header can cause.
const RECIPIENTS_MAX: usize = 64;
/// The sizes of the starts of a file that have a usual header, and any header.
pub const HEADER_PREFIX_BYTES: [u64; 2] = [4 << 10, 1 << 20];

/// The keys of one command, or of one task in an instance.
pub struct Keys {
    /// The user's recipients as text, sorted.
    names: Vec<String>,
    /// The command itself, and the user's recipients.
    recipients: Vec<x25519::Recipient>,
    /// The command's own identity, and the user's.
    identities: Vec<x25519::Identity>,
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

/// The stanza that every reader of a file can use. The library adds it as that of a recipient.
struct SummaryStanza<'a> {
    summary: &'a [u8],
    /// The key of the header's MAC, once the library has chosen the file's key.
    mac_key: Cell<[u8; 32]>,
}

/// An identity that matches nothing, and keeps the stanzas of the header that it is tried on.
#[derive(Default)]
struct HeaderReader(RefCell<Vec<Stanza>>);

/// An identity that knows the key of a file. The library checks it against the header's MAC.
struct KnownKey<'a>(&'a [u8]);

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
        let own = x25519::Identity::generate();
        let mut names: Vec<String> = recipients.iter().map(|key| key.to_lowercase()).collect();
        names.sort();
        names.dedup();
        let mut recipients = vec![own.to_public()];
        for name in &names {
            let key = name.parse().ok().filter(is_usable);
            recipients.push(key.context("--recipient must be an X25519 public key, as age1...")?);
        }
        let mut identities = vec![own];
        for path in identity_files {
            ensure!(
                !path.to_string_lossy().contains("AGE-SECRET-KEY-1"),
                "--identity takes the path of a key file, not the key itself"
            );
            let read = text_file::read(path).map_err(Into::into).and_then(parse_identities);
            identities.extend(read.with_context(|| format!("--identity {}", path.display()))?);
        }
        Ok(Keys { names, recipients, identities, file_key: None })
    }

    /// Returns the keys that an instance has been given for one object, or `None` if they are
    /// invalid.
    pub fn for_object(keys: ObjectKeys) -> Option<Keys> {
        let ObjectKeys { names, recipients, file_key } = keys;
        let parse = |key: &Bytes| {
            let text = bech32::encode::<Bech32>(Hrp::parse_unchecked("age"), key).ok()?;
            text.parse().ok().filter(is_usable)
        };
        let recipients = recipients.iter().map(parse).collect::<Option<Vec<_>>>()?;
        Some(Keys { names, recipients, identities: Vec::new(), file_key })
    }

    /// Returns the keys with which another process can encrypt objects as this one does.
    pub fn public_part(&self) -> ObjectKeys {
        let encode = |key| Bytes::copy_from_slice(&point_of(key));
        let recipients = self.recipients.iter().map(encode).collect();
        ObjectKeys { names: self.names.clone(), recipients, file_key: None }
    }

    /// Returns whether the user has given any identity.
    pub fn has_identities(&self) -> bool {
        self.identities.len() > 1
    }

    /// Returns the key of the file that begins with `prefix`, or `None` if that lacks a part of the
    /// header or no identity is among the recipients.
    pub fn file_key(&self, prefix: &[u8]) -> Option<Bytes> {
        self.unwrap_file_key(&read_header(prefix)?.0)
    }

    /// Returns the key of a file with `stanzas`, or `None` if no identity is among its recipients.
    fn unwrap_file_key(&self, stanzas: &[Stanza]) -> Option<Bytes> {
        let stanzas = &stanzas[..stanzas.len().min(RECIPIENTS_MAX + 1)];
        let key = self.identities.iter().find_map(|own| own.unwrap_stanzas(stanzas)?.ok())?;
        Some(Bytes::copy_from_slice(key.expose_secret()))
    }
}

impl Cipher for Keys {
    fn recipients(&self) -> &[String] {
        &self.names
    }

    fn encrypt(&self, object: &[u8], summary: &[u8]) -> Bytes {
        assert!(!object.is_empty(), "an object has a header");
        let length = object.len() + object.len().div_ceil(CHUNK_BYTES) * TAG_BYTES;
        let public = SummaryStanza { summary, mac_key: Cell::default() };
        let recipients = self.recipients.iter().map(|key| key as &dyn Recipient);
        let encryptor = Encryptor::with_recipients(recipients.chain([&public as &dyn Recipient]));
        let encryptor = encryptor.expect("X25519 recipients can be combined");
        let write = || {
            let mut writer = encryptor.wrap_output(Vec::with_capacity(length + CHUNK_BYTES))?;
            writer.write_all(object)?;
            writer.finish()
        };
        let mut file = write().expect("a vector has no size limit");
        if !summary.is_empty() {
            let header_bytes = file.len() - length - NONCE_BYTES;
            let (header, payload) = file.split_at_mut(header_bytes);
            record_hash(header, &payload_hash(payload), &public.mac_key.get());
        }
        file.into()
    }

    fn decrypt(&self, file: &[u8]) -> Option<Decrypted> {
        let (stanzas, chunks) = read_header(file)?;
        let Some(key) = self.file_key.clone().or_else(|| self.unwrap_file_key(&stanzas)) else {
            let summary = stanzas.into_iter().find(|stanza| stanza.tag == SUMMARY_TAG);
            let (hashes, body) = summary.map(|found| (found.args, found.body)).unwrap_or_default();
            // Without this check, a command that has no key would continue a damaged backup.
            let payload = &file[file.len() - chunks.len() - NONCE_BYTES..];
            let is_intact = hashes.first().is_none_or(|hash| *hash == payload_hash(payload));
            return is_intact.then(|| Decrypted::Summary(body.into()));
        };
        let identities = [&KnownKey(&key) as &dyn Identity];
        let mut reader =
            Decryptor::new_buffered(file).ok()?.decrypt(identities.into_iter()).ok()?;
        let mut object = Vec::with_capacity(chunks.len());
        reader.read_to_end(&mut object).ok()?;
        Some(Decrypted::Object(object.into()))
    }
}

impl Recipient for SummaryStanza<'_> {
    fn wrap_file_key(&self, key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        self.mac_key.set(hkdf(&[], b"header", key.expose_secret()));
        // The argument reserves the room for the hash.
        let args = Vec::from_iter((!self.summary.is_empty()).then(|| "A".repeat(HASH_CHARS)));
        let stanza = Stanza { tag: SUMMARY_TAG.to_owned(), args, body: self.summary.to_vec() };
        Ok((vec![stanza], HashSet::new()))
    }
}

impl Identity for HeaderReader {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        let (tag, args, body) = (stanza.tag.clone(), stanza.args.clone(), stanza.body.clone());
        self.0.borrow_mut().push(Stanza { tag, args, body });
        None
    }
}

impl Identity for KnownKey<'_> {
    fn unwrap_stanza(&self, _: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        Some(Ok(FileKey::new(Box::new(self.0.try_into().ok()?))))
    }
}

fn payload_hash(payload: &[u8]) -> String {
    BASE64.encode(Sha256::digest(payload))
}

/// Writes `hash` into the summary stanza of `header`, and computes the header's MAC again. The
/// library writes the header before it has encrypted the payload, so it cannot do that itself.
fn record_hash(header: &mut [u8], hash: &str, mac_key: &[u8; 32]) {
    let line = format!("\n-> {SUMMARY_TAG} ");
    let found = header.windows(line.len()).position(|window| window == line.as_bytes());
    let at = found.expect("the header has a summary") + line.len();
    header[at..at + HASH_CHARS].copy_from_slice(hash.as_bytes());
    // The header ends with "---", a space, the MAC of everything before that space, and a newline.
    let (signed, end) = header.split_at_mut(header.len() - HASH_CHARS - 2);
    assert!(signed.ends_with(b"\n---"), "the header ends with its MAC");
    let mac = Hmac::<Sha256>::new_from_slice(mac_key).expect("HMAC takes a key of any length");
    let mac = BASE64.encode(mac.chain_update(&*signed).finalize().into_bytes());
    end[1..=HASH_CHARS].copy_from_slice(mac.as_bytes());
}

/// Returns the stanzas of `file` and its encrypted chunks, or `None` if its header is malformed.
fn read_header(mut file: &[u8]) -> Option<(Vec<Stanza>, &[u8])> {
    let header = HeaderReader::default();
    drop(Decryptor::new_buffered(&mut file).ok()?.decrypt([&header as &dyn Identity].into_iter()));
    Some((header.0.into_inner(), file))
}

/// Parses a file that `age-keygen` has written.
fn parse_identities(text: String) -> Result<Vec<x25519::Identity>> {
    let mut identities = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            identities.push(line.to_uppercase().parse().ok().with_context(|| {
                format!("line {number} is not an X25519 identity, as AGE-SECRET-KEY-1...")
            })?);
        }
    }
    ensure!(!identities.is_empty(), "the file contains no identity");
    Ok(identities)
}

/// Returns the bytes of the public key `recipient`.
fn point_of(recipient: &x25519::Recipient) -> [u8; 32] {
    let point =
        bech32::decode(&recipient.to_string()).ok().and_then(|(_, key)| key.try_into().ok());
    point.expect("a recipient displays as its key")
}

/// Returns `false` for a point of low order, whose shared secret anyone could compute. The library
/// would panic for it.
fn is_usable(recipient: &x25519::Recipient) -> bool {
    let point = PublicKey::from(point_of(recipient));
    StaticSecret::from(fresh_seed()).diffie_hellman(&point).was_contributory()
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
        let file_key = command.file_key(&first[..first.len() - 1]);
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
        assert!(!is_accepted(&long[..long.len() - CHUNK_BYTES - TAG_BYTES]));
    }

    #[test]
    fn changed_payload_yields_no_summary() {
        let (file, other) = (keys().encrypt(b"object", b"summary"), keys());
        for at in file.len() - NONCE_BYTES - b"object".len() - TAG_BYTES..file.len() {
            let mut changed = file.to_vec();
            changed[at] ^= 1;
            assert_eq!(other.decrypt(&changed), None, "byte {at}");
        }
    }

    #[test]
    fn recipient_of_low_order_is_refused() {
        let prefix = bech32::Hrp::parse("age").unwrap();
        let recipient = |key: [u8; 32]| bech32::encode::<bech32::Bech32>(prefix, &key).unwrap();
        assert!(Keys::new(&[recipient([9; 32])], &[]).is_ok());
        assert!(Keys::new(&[recipient([0; 32])], &[]).is_err());
    }
}
