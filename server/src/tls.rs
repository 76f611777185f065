//! Loads TLS certificates and keys at startup and reloads them when they change.

use std::cell::Cell;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use basalt_net::{PeerTls, Tls};

use crate::reload::Reloadable;
use crate::settings::TlsFiles;

/// Loads the TLS configuration from `files` and returns a handle that can reload it.
///
/// A reload refuses an expired certificate. The first load only warns of one, because the operator
/// may need the running instance more than its encrypted ports.
pub fn load(files: TlsFiles) -> Result<Reloadable<Tls>> {
    let TlsFiles { certificate, key, authorities, client_authorities, .. } = files.clone();
    let watched =
        [certificate, key].into_iter().chain(authorities).chain(client_authorities).collect();
    let is_reload = Cell::new(false);
    Reloadable::new("the TLS certificates", watched, move || {
        let tls = read(&files)?;
        if is_reload.replace(true) {
            ensure!(!has_expired(&tls), "certificate {} has expired", files.certificate.display());
        } else if has_expired(&tls) {
            let file = files.certificate.display();
            tracing::warn!(%file, "the TLS certificate has expired: clients and peers will refuse it");
        }
        Ok(tls)
    })
}

fn has_expired(tls: &Tls) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    tls.expiry.is_some_and(|expiry| expiry.cast_unsigned() <= now.as_secs())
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
    let text = basalt_plugin_host::text_file::read(path);
    text.map(String::into_bytes).with_context(|| format!("cannot read {}", path.display()))
}
