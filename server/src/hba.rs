//! Loads the host-based authentication rules at startup and reloads them when they change.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use basalt_core::security::hba::{self, ClientCertificate, ConnectionType, Method};
use basalt_net::tokio_platform::ldap;
use basalt_plugin_host::text_file;

use crate::reload::Reloadable;
use crate::settings::TlsFiles;

/// Loads the text of the rule file `path`, and returns a handle that can reload it. The text is
/// published only if all rules are valid and can work with the `tls` settings.
pub fn load(path: PathBuf, tls: Option<TlsFiles>) -> Result<Reloadable<String>> {
    let is_reload = Cell::new(false);
    Reloadable::new("the host-based rules", vec![path.clone()], move || {
        read(&path, tls.as_ref(), is_reload.replace(true))
            .with_context(|| format!("--hba-file {}", path.display()))
    })
}

fn read(path: &Path, tls: Option<&TlsFiles>, is_reload: bool) -> Result<String> {
    let text = text_file::read(path)?;
    let rules = hba::parse(&text)?;
    for rule in rules.iter() {
        let line = rule.line;
        if rule.connection == ConnectionType::HostSsl && tls.is_none() {
            bail!("line {line}: hostssl needs --tls-cert and --tls-key");
        }
        let has_authorities = tls.is_some_and(|tls| tls.client_authorities.is_some());
        if rule.certificate != ClientCertificate::Optional && !has_authorities {
            bail!("line {line}: client certificates need --tls-client-ca");
        }
        if matches!(&rule.method, Method::Ldap(directory) if !ldap::has_valid_filter(directory)) {
            bail!("line {line}: invalid ldapsearchfilter or ldapsearchattribute");
        }
    }
    // A reload may find a file that is still being written. The start of a rule can be valid and
    // weaker, such as one that lacks its `clientcert`. A file that was cut off between two rules
    // only admits fewer clients.
    if is_reload && !text.ends_with('\n')
        || text.lines().next_back().is_some_and(|line| line.ends_with('\\'))
    {
        bail!("the file is incomplete: its last line must end with a newline and not be continued");
    }
    if rules.iter().all(|rule| rule.connection != ConnectionType::Local) {
        tracing::warn!("the host-based rules have no local entry; the admin socket is unusable");
    }
    Ok(text)
}
