//! Loads TLS certificates and keys at startup and reloads them when they change.

use std::path::Path;

use anyhow::{Context, Result};
use basalt_net::{PeerTls, Tls};

use crate::reload::Reloadable;
use crate::settings::TlsFiles;

/// Loads the TLS configuration from `files` and returns a handle that can reload it.
pub fn load(files: TlsFiles) -> Result<Reloadable<Tls>> {
    let TlsFiles { certificate, key, authorities, client_authorities, .. } = files.clone();
    let watched =
        [certificate, key].into_iter().chain(authorities).chain(client_authorities).collect();
    Reloadable::new("the TLS certificates", watched, move || read(&files))
}

fn read(files: &TlsFiles) -> Result<Tls> {
    let authorities = files.authorities.as_deref().map(read_file).transpose()?;
    let tls =
        Tls::new(&read_file(&files.certificate)?, &read_file(&files.key)?, authorities.as_deref());
    let (certificate, key) = (files.certificate.display(), files.key.display());
    let mut tls = tls.with_context(|| format!("--tls-cert {certificate}, --tls-key {key}"))?;
    if let Some(path) = &files.client_authorities {
        tls.verify_clients(&read_file(path)?)
            .with_context(|| format!("--tls-client-ca {}", path.display()))?;
    }
    tls.required = files.required;
    Ok(tls)
}

/// Loads the CA certificates with which a command verifies an instance, or returns `None` if it
/// connects in plaintext.
pub fn load_for_command(authorities: Option<&Path>) -> Result<Option<PeerTls>> {
    let Some(path) = authorities else { return Ok(None) };
    PeerTls::new(&read_file(path)?)
        .map(Some)
        .with_context(|| format!("--tls-ca {}", path.display()))
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
