//! The files that people edit: plugin manifests and migrations, and the server's configuration.

use std::io::{Error, ErrorKind};
use std::path::Path;

use serde::de::DeserializeOwned;

/// Returns the text of the file `path`, which is in UTF-8 unless its byte order mark says UTF-16.
///
/// # Errors
/// The file cannot be read, or is not valid in that encoding.
pub fn read(path: impl AsRef<Path>) -> std::io::Result<String> {
    let bytes = std::fs::read(path)?;
    match encoding_rs::UTF_8.decode(&bytes) {
        (text, _, false) => Ok(text.into_owned()),
        (_, encoding, true) => Err(Error::new(
            ErrorKind::InvalidData,
            format!("the text is not valid {}", encoding.name()),
        )),
    }
}

/// Parses the YAML document `text`. As in YAML 1.2, words such as `off` and `no` are strings.
///
/// # Errors
/// The error has the line and the column, but does not quote the line, which may have a secret.
pub fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, serde_saphyr::Error> {
    let options = serde_saphyr::serde_yaml! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::Error,
        with_snippet: false,
    };
    serde_saphyr::from_str_with_options(text, options)
}
