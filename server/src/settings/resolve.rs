//! Parses and validates the merged settings into [`ServerOptions`].

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use basalt_core::cluster::parameters;
use basalt_core::cluster::tiers::TierDefinitions;
use basalt_core::config::InitialLocale;
use basalt_net::{HttpAuth, TlsRequired};

use super::Values;
use super::parse::{self, HostPort};

/// Minimum `--memory` in bytes. A smaller value most likely lacks its unit.
const MEMORY_MIN: u64 = 64 << 20;
/// The distances of the default ports from the peer port, which lead from 3301 to 4327 and 5327.
const PG_PORT_OFFSET: usize = 1_026;
const HTTP_PORT_OFFSET: usize = 2_026;

/// The validated configuration of a server process. `SETTINGS` describes each option.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerOptions {
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub listen: HostPort,
    pub advertise: Option<HostPort>,
    pub peers: Vec<HostPort>,
    pub pg_listen: HostPort,
    pub pg_advertise: Option<HostPort>,
    pub http_listen: HostPort,
    pub http_auth: HttpAuth,
    pub init_replication_factor: Option<u8>,
    pub init_degraded_writes: Option<bool>,
    /// The locale of a new cluster, which is valid.
    pub locale: InitialLocale,
    /// The instance's location, with uppercase keys.
    pub failure_domain: BTreeMap<String, String>,
    pub tier: String,
    pub tiers: TierDefinitions,
    pub cluster_name: Option<String>,
    pub instance_name: Option<String>,
    pub replicaset_name: Option<String>,
    pub cluster_secret_file: Option<PathBuf>,
    pub tls: Option<TlsFiles>,
    /// The file of the host-based authentication rules, or `None` if there are none.
    pub hba_file: Option<PathBuf>,
    /// The CPU cores to use, with one instance on each. If empty, one unpinned instance runs.
    pub cores: Vec<usize>,
    /// The memory limit of each instance, or `None` for its share of the machine.
    pub memory_bytes: Option<u64>,
    pub drain_timeout: Duration,
    pub admin_sock: Option<PathBuf>,
    pub share_dir: PathBuf,
    /// The TCP ports of plugins, by `plugin.service`.
    pub plugin_listen: BTreeMap<String, HostPort>,
    /// The file of the audit log, or `None` if auditing is disabled.
    pub audit: Option<PathBuf>,
    /// The directory for flight recordings, or `None` if recording is disabled.
    pub record: Option<PathBuf>,
    pub log_level: String,
    pub log_format: LogFormat,
}

/// Paths of the PEM files for TLS (the certificate chain, its private key and the optional CA
/// certificates), and the ports that require it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authorities: Option<PathBuf>,
    /// The CA certificates for clients, or `None` if they are not asked for a certificate.
    pub client_authorities: Option<PathBuf>,
    pub required: TlsRequired,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    Plain,
    Json,
}

/// Parses every setting in `values`, which must include the defaults, and validates their
/// combination.
pub fn options(values: &Values) -> Result<ServerOptions> {
    let listen = read(values, "listen", HostPort::parse)?.ok_or_else(|| missing("listen"))?;
    let or_derived = |name, offset| match read(values, name, HostPort::parse)? {
        Some(given) => Ok(given),
        None => HostPort { host: "127.0.0.1".to_owned(), port: listen.port }
            .with_port_offset(offset)
            .map_err(|_| {
                anyhow!("--{name} is required if the port of --listen is {}", listen.port)
            }),
    };
    let text = |name| read(values, name, |text| Ok(text.to_owned()));
    let path = |name| read(values, name, |text| Ok(PathBuf::from(text)));
    let options = ServerOptions {
        data_dir: path("data-dir")?.ok_or_else(|| missing("data-dir"))?,
        wal_dir: path("wal-dir")?,
        listen: listen.clone(),
        advertise: read(values, "advertise", HostPort::parse)?,
        peers: read(values, "peer", parse::peers)?.unwrap_or_default(),
        pg_listen: or_derived("pg-listen", PG_PORT_OFFSET)?,
        pg_advertise: read(values, "pg-advertise", HostPort::parse)?,
        http_listen: or_derived("http-listen", HTTP_PORT_OFFSET)?,
        http_auth: read(values, "http-auth", http_auth)?.ok_or_else(|| missing("http-auth"))?,
        init_replication_factor: read(values, "init-replication-factor", replication_factor)?,
        init_degraded_writes: read(values, "init-degraded-writes", degraded_writes)?,
        locale: initial_locale(values)?,
        failure_domain: read(values, "failure-domain", parse::failure_domain)?.unwrap_or_default(),
        tier: text("tier")?.ok_or_else(|| missing("tier"))?,
        tiers: read(values, "tiers", super::tiers::parse)?.unwrap_or_default(),
        cluster_name: text("cluster-name")?,
        instance_name: text("instance-name")?,
        replicaset_name: text("replicaset-name")?,
        cluster_secret_file: path("cluster-secret-file")?,
        tls: tls(values)?,
        hba_file: path("hba-file")?,
        cores: read(values, "cores", parse::cores)?.unwrap_or_default(),
        memory_bytes: read(values, "memory", memory)?,
        drain_timeout: read(values, "drain-timeout", drain_timeout)?
            .ok_or_else(|| missing("drain-timeout"))?,
        admin_sock: path("admin-sock")?,
        share_dir: path("share-dir")?.ok_or_else(|| missing("share-dir"))?,
        plugin_listen: read(values, "plugin-listen", parse::plugin_ports)?.unwrap_or_default(),
        audit: path("audit")?,
        record: path("record")?,
        log_level: text("log-level")?.ok_or_else(|| missing("log-level"))?,
        log_format: read(values, "log-format", log_format)?.unwrap_or(LogFormat::Plain),
    };
    if options.listen.is_wildcard() && options.advertise.is_none() {
        bail!(
            "listening on {} needs --advertise HOST:PORT, an address that other instances can reach",
            options.listen
        );
    }
    if options.advertise.as_ref().is_some_and(HostPort::is_wildcard) {
        bail!("--advertise must be an address that other instances can reach");
    }
    if options.pg_advertise.as_ref().is_some_and(|at| at.is_wildcard() || at.port == 0) {
        bail!("--pg-advertise must be an address that clients can reach");
    }
    Ok(options)
}

fn tls(values: &Values) -> Result<Option<TlsFiles>> {
    let path = |name| read(values, name, |text| Ok(PathBuf::from(text)));
    let required = read(values, "tls-required", tls_required)?;
    let client_authorities = path("tls-client-ca")?;
    match (path("tls-cert")?, path("tls-key")?, path("tls-ca")?) {
        (Some(_), Some(_), None) if required.is_some_and(|required| required.peers) => {
            bail!("--tls-required for peers needs --tls-ca, so that instances connect with TLS")
        }
        (Some(certificate), Some(key), authorities) => {
            let required = required.unwrap_or_default();
            Ok(Some(TlsFiles { certificate, key, authorities, client_authorities, required }))
        }
        (None, None, None) if required.is_some() => {
            bail!("--tls-required needs --tls-cert and --tls-key")
        }
        (None, None, None) if client_authorities.is_some() => {
            bail!("--tls-client-ca needs --tls-cert and --tls-key")
        }
        (None, None, None) => Ok(None),
        _ => bail!("--tls-cert and --tls-key must be set together, and --tls-ca requires both"),
    }
}

/// Looks up the setting `name` in `values` and converts its text with `parse`. Returns `None` if it
/// is not set. An error names the flag, variable or file that supplied the value.
fn read<T>(
    values: &Values,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T>,
) -> Result<Option<T>> {
    let Some(raw) = values.get(name) else { return Ok(None) };
    if raw.text.is_empty() && name != "failure-domain" && name != "peer" {
        return Err(anyhow!("{}: value must not be empty", raw.source));
    }
    match parse(&raw.text) {
        Ok(value) => Ok(Some(value)),
        Err(error) => Err(anyhow!("{}: {error}", raw.source)),
    }
}

/// Reads `--init-locale` and `--init-icu-locale`.
fn initial_locale(values: &Values) -> Result<InitialLocale> {
    let checked = |locale: InitialLocale| match locale.resolve() {
        Ok(_) => Ok(locale),
        Err(error) => Err(anyhow!("{}", error.message)),
    };
    let libc = read(values, "init-locale", |name| {
        let name = Some(name.to_owned());
        checked(InitialLocale { lc_collate: name.clone(), lc_ctype: name, icu_locale: None })
    })?;
    let libc = libc.unwrap_or_default();
    let with_icu =
        |id: &str| checked(InitialLocale { icu_locale: Some(id.to_owned()), ..libc.clone() });
    Ok(read(values, "init-icu-locale", with_icu)?.unwrap_or(libc))
}

fn missing(name: &str) -> anyhow::Error {
    anyhow!("--{name} is required")
}

fn memory(text: &str) -> Result<u64> {
    match parse::size(text)? {
        bytes if bytes < MEMORY_MIN => bail!("{text:?} is {bytes} bytes; expected at least 64M"),
        bytes => Ok(bytes),
    }
}

fn drain_timeout(text: &str) -> Result<Duration> {
    match text.parse() {
        Ok(seconds @ 0..=3_600) => Ok(Duration::from_secs(seconds)),
        _ => bail!("{text:?} is not a timeout; expected 0 to 3600 seconds"),
    }
}

fn replication_factor(text: &str) -> Result<u8> {
    match text.parse() {
        Ok(factor @ 1..=9) => Ok(factor),
        _ => bail!("{text:?} is not a replication factor; expected 1 to 9"),
    }
}

fn degraded_writes(text: &str) -> Result<bool> {
    match parameters::find(parameters::DEGRADED_WRITES).and_then(|parameter| parameter.check(text))
    {
        Ok(value) => Ok(value == "true"),
        Err(_) => bail!("{text:?} is not a Boolean value; expected on or off"),
    }
}

fn tls_required(text: &str) -> Result<TlsRequired> {
    let mut required = TlsRequired::default();
    for port in text.split(',').map(str::trim) {
        match port {
            "clients" => required.clients = true,
            "http" => required.http = true,
            "peers" => required.peers = true,
            "all" => required = TlsRequired { clients: true, http: true, peers: true },
            _ => bail!("{port:?} is not a port; expected clients, http, peers or all"),
        }
    }
    Ok(required)
}

fn http_auth(text: &str) -> Result<HttpAuth> {
    match text {
        "auto" => Ok(HttpAuth::Auto),
        "password" => Ok(HttpAuth::Password),
        "none" => Ok(HttpAuth::None),
        _ => bail!("{text:?} is not an authentication mode; expected auto, password or none"),
    }
}

fn log_format(text: &str) -> Result<LogFormat> {
    match text {
        "plain" => Ok(LogFormat::Plain),
        "json" => Ok(LogFormat::Json),
        _ => bail!("{text:?} is not a log format; expected plain or json"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Sources;
    use super::*;

    fn resolve(name: &'static str, text: &str) -> Result<ServerOptions> {
        let mut sources = Sources::default();
        sources.flags.set(name, text, format!("--{name}"));
        sources.resolve()
    }

    #[test]
    fn wildcard_listen_address_requires_advertise() {
        let error = resolve("listen", "0.0.0.0:3301").unwrap_err().to_string();
        assert!(error.contains("--advertise"), "{error}");
        assert!(resolve("advertise", "[::]:1").is_err());
        assert!(resolve("pg-advertise", "0.0.0.0:1").is_err());
        assert!(resolve("pg-advertise", "db1:0").is_err());
        assert!(resolve("pg-listen", "0.0.0.0:4327").is_ok());
    }

    #[test]
    fn ports_follow_the_peer_port_but_stay_on_loopback() {
        let options = resolve("listen", "10.0.0.1:3302").unwrap();
        assert_eq!(options.pg_listen.to_string(), "127.0.0.1:4328");
        assert_eq!(options.http_listen.to_string(), "127.0.0.1:5328");
        let error = resolve("listen", ":64000").unwrap_err().to_string();
        assert!(error.starts_with("--http-listen is required"), "{error}");
    }

    #[test]
    fn required_tls_names_ports_and_needs_a_ca_for_peers() {
        let required = |ports: &str| {
            let mut sources = Sources::default();
            for (name, text) in [("tls-cert", "c"), ("tls-key", "k"), ("tls-required", ports)] {
                sources.flags.set(name, text, name);
            }
            sources.resolve().ok().map(|options| options.tls.unwrap().required)
        };
        let expected = TlsRequired { clients: true, http: true, peers: false };
        assert_eq!(required("clients, http"), Some(expected));
        assert_eq!([required("peers"), required("all"), required("true")], [None; 3]);
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (name, text) in [
            ("init-replication-factor", "0"),
            ("init-replication-factor", "10"),
            ("init-degraded-writes", "maybe"),
            ("drain-timeout", "-1"),
            ("log-format", "xml"),
            ("tls-cert", "alone.pem"),
            ("tls-ca", "alone.pem"),
            ("tls-client-ca", "alone.pem"),
            ("tls-required", "clients"),
            ("http-auth", "off"),
            ("tier", ""),
            ("data-dir", ""),
        ] {
            assert!(resolve(name, text).is_err(), "{name} {text:?}");
        }
    }
}
