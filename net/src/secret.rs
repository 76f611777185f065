//! Cluster secrets: the shared keys with which instances authenticate each other.
//!
//! A secret file has one secret per line, and lines starting with `#` are comments. Two sides can
//! authenticate if they have any secret in common, which allows online rotation: add the new secret
//! to every file, then remove the old one from every file. A secret is never printed, logged or
//! sent.

use std::fmt;
use std::fmt::Write as _;
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The minimum length of a secret. A shorter one could be brute-forced from a captured handshake.
pub const SECRET_CHARS_MIN: usize = 32;
/// The maximum number of secrets in one file, so that all their names fit in a hello frame.
pub const SECRETS_MAX: usize = 8;
/// The HMAC label from which a secret's name is derived.
const NAME_LABEL: &[u8] = b"basalt peer names";

const FILE_HEADER: &str = "\
# The secret of this cluster. Protect it like a password: it allows joining the cluster
# and reading every row. Pass a copy of this file to other instances with --cluster-secret-file.
# Two instances can connect if their files have a secret in common. To rotate the secret online,
# add a new line to every instance's file, then remove the old line from every file. An instance
# reloads its file when it changes.
";

/// A fingerprint that identifies a secret without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SecretName(pub [u8; 8]);

/// One cluster secret. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    text: String,
    name: SecretName,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl Secret {
    fn new(text: &str) -> Secret {
        let mut secret = Secret { text: text.to_owned(), name: SecretName([0; 8]) };
        let digest = secret.mac().chain_update(NAME_LABEL).finalize().into_bytes();
        secret.name.0.copy_from_slice(&digest[..8]);
        secret
    }

    pub fn name(&self) -> SecretName {
        self.name
    }

    /// Returns a new HMAC-SHA-256 instance keyed with this secret.
    pub fn mac(&self) -> Hmac<Sha256> {
        Hmac::new_from_slice(self.text.as_bytes()).expect("HMAC accepts keys of any length")
    }
}

/// The non-empty list of secrets from one file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Secrets(Arc<[Secret]>);

/// An error parsing a secret file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    #[error("the file contains no secret")]
    None,
    #[error("line {line} has {chars} characters; a secret needs at least {SECRET_CHARS_MIN}")]
    Short { line: usize, chars: usize },
    #[error("the file contains more than {SECRETS_MAX} secrets")]
    TooMany,
}

impl Secrets {
    /// Parses the contents of a secret file.
    pub fn parse(text: &str) -> Result<Secrets, SecretError> {
        let mut secrets = Vec::new();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let chars = line.chars().count();
            if chars < SECRET_CHARS_MIN {
                return Err(SecretError::Short { line: number + 1, chars });
            }
            secrets.push(Secret::new(line));
        }
        match secrets.len() {
            0 => Err(SecretError::None),
            1..=SECRETS_MAX => Ok(Secrets(secrets.into())),
            _ => Err(SecretError::TooMany),
        }
    }

    /// Returns the contents of a new secret file: an explanatory comment and one secret, which is
    /// `random` in hexadecimal.
    pub fn new_file(random: [u8; 32]) -> String {
        let mut text = FILE_HEADER.to_owned();
        for byte in random {
            write!(text, "{byte:02x}").expect("writing to a string cannot fail");
        }
        text + "\n"
    }

    pub fn names(&self) -> impl Iterator<Item = SecretName> + '_ {
        self.0.iter().map(Secret::name)
    }

    pub fn get(&self, name: SecretName) -> Option<&Secret> {
        self.0.iter().find(|secret| secret.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_parses_and_has_a_header() {
        let text = Secrets::new_file([7; 32]);
        let secrets = Secrets::parse(&text).unwrap();
        assert_eq!(secrets, Secrets::parse(&"07".repeat(32)).unwrap());
        assert_ne!(secrets, Secrets::parse(&Secrets::new_file([8; 32])).unwrap());
        assert!(text.starts_with("# The secret of this cluster."));
    }

    #[test]
    fn invalid_secret_files_are_rejected() {
        let long = "x".repeat(SECRET_CHARS_MIN);
        let cases = [
            (String::new(), SecretError::None),
            (format!("# {long}\n\n"), SecretError::None),
            (format!("{long}\n secret \n"), SecretError::Short { line: 2, chars: 6 }),
            (format!("{long}\n").repeat(SECRETS_MAX + 1), SecretError::TooMany),
        ];
        for (text, expected) in cases {
            assert_eq!(Secrets::parse(&text), Err(expected), "{text:?}");
        }
    }

    #[test]
    fn a_secret_is_not_printed() {
        let secret = "abcdefgh".repeat(4);
        let printed = format!("{:?}", Secrets::parse(&secret).unwrap());
        assert!(!printed.contains("abcd"), "{printed}");
    }
}
