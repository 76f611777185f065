//! Loads TLS certificates and keys at startup and reloads them when they change.

use std::path::Path;

use anyhow::{Context, Result};
use basalt_net::Tls;

use crate::reload::Reloaded;
use crate::settings::TlsFiles;

/// Loads the TLS configuration from `files` and returns a handle that can reload it.
pub fn follow(files: TlsFiles) -> Result<Reloaded<Tls>> {
    let TlsFiles { certificate, key, authorities } = files.clone();
    let watched = [certificate, key].into_iter().chain(authorities).collect();
    Reloaded::new("the TLS certificates", watched, move || read(&files))
}

fn read(files: &TlsFiles) -> Result<Tls> {
    let authorities = files.authorities.as_deref().map(text).transpose()?;
    let tls = Tls::new(&text(&files.certificate)?, &text(&files.key)?, authorities.as_deref());
    let (certificate, key) = (files.certificate.display(), files.key.display());
    tls.with_context(|| format!("--tls-cert {certificate}, --tls-key {key}"))
}

fn text(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}
