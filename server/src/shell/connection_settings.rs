//! Connection settings, from a `postgres://` URL or the path of an admin socket.
//!
//! URLs follow libpq (PostgreSQL manual, "Connection URIs"). Unsupported parameters are rejected,
//! because ignoring one such as `sslcert` would silently weaken the connection.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::percent_decode_str;

const DEFAULT_PORT: u16 = 4327;
const DEFAULT_DATABASE: &str = "basalt";

/// A server and the credentials to log in with. It omits `Debug` to keep the password out of logs.
#[derive(Clone)]
pub struct Target {
    pub address: Address,
    pub user: String,
    pub password: Option<String>,
    pub database: String,
    /// Additional parameters of the startup packet.
    pub parameters: Vec<(String, String)>,
}

/// The socket that a server listens on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Address {
    AdminSocket(PathBuf),
    Tcp { host: String, port: u16, ssl_mode: SslMode },
}

/// The supported values of libpq's `sslmode`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SslMode {
    Disable,
    /// Uses TLS if the server offers it, without verifying the certificate.
    Prefer,
    /// Requires TLS, without verifying the certificate.
    Require,
    /// Requires TLS and a certificate for the host name, signed by a CA in this PEM file.
    VerifyFull(PathBuf),
}

impl Target {
    /// Returns the settings for a `postgres://` URL or, for any other text, an admin socket.
    pub fn from_socket_or_url(address: &str) -> Result<Target> {
        match address.contains("://") {
            true => Target::from_url(address, |name| std::env::var(name).ok()),
            // A connection error would quote the text, which may contain a password.
            false if address.contains('=') => {
                bail!("expected a postgres:// URL or the path of an admin socket")
            }
            false => Ok(Target::admin(Path::new(address))),
        }
    }

    /// Returns the settings for the superuser on an admin socket, which needs no password.
    pub fn admin(socket: &Path) -> Target {
        Target {
            address: Address::AdminSocket(socket.to_owned()),
            user: "admin".to_owned(),
            password: None,
            // The server chooses, because the default database may have been renamed or dropped.
            database: String::new(),
            parameters: Vec::new(),
        }
    }

    /// Parses a URL. `env` looks up the environment variables that supply missing parts. Errors do
    /// not quote the URL, because it may contain a password.
    pub fn from_url(url: &str, env: impl Fn(&str) -> Option<String>) -> Result<Target> {
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let rest = rest.context("the URL must start with postgres:// or postgresql://")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (credentials, host_port) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (host, port) = host_and_port(host_port)?;

        let (mut ssl_mode, mut root_cert) = (env("PGSSLMODE"), env("PGSSLROOTCERT"));
        let mut parameters = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').context("a URL parameter has no value")?;
            match name {
                "sslmode" => ssl_mode = decode(value)?,
                "sslrootcert" => root_cert = decode(value)?,
                "application_name" | "options" => {
                    parameters.push((name.to_owned(), decode(value)?.unwrap_or_default()));
                }
                _ => bail!(
                    "URL parameter {name:?} is not supported; the supported parameters are \
                     sslmode, sslrootcert, application_name and options"
                ),
            }
        }
        let ssl_mode = SslMode::parse(ssl_mode.as_deref().unwrap_or("prefer"), root_cert)?;
        let user = decode(user)?.or_else(|| env("PGUSER"));
        Ok(Target {
            address: Address::Tcp { host, port, ssl_mode },
            user: user.context("the URL has no user name; use postgres://USER@HOST:PORT")?,
            password: decode(password)?.or_else(|| env("PGPASSWORD")),
            database: decode(database)?.unwrap_or_else(|| DEFAULT_DATABASE.to_owned()),
            parameters,
        })
    }
}

impl SslMode {
    fn parse(mode: &str, root_cert: Option<String>) -> Result<SslMode> {
        Ok(match (mode, root_cert) {
            ("disable", _) => SslMode::Disable,
            ("prefer", None) => SslMode::Prefer,
            ("require", None) => SslMode::Require,
            ("verify-full", Some(path)) => SslMode::VerifyFull(path.into()),
            ("verify-full", None) => bail!("sslmode=verify-full requires sslrootcert=FILE"),
            ("prefer" | "require", Some(_)) => bail!("sslrootcert requires sslmode=verify-full"),
            _ => bail!(
                "sslmode {mode:?} is not supported; use disable, prefer, require or verify-full"
            ),
        })
    }
}

/// Parses `host`, `host:port`, `[ipv6]` or `[ipv6]:port` into a host and a port, which default to
/// `localhost` and `DEFAULT_PORT`. Fails on an invalid port, a list of hosts or a Unix socket path.
fn host_and_port(text: &str) -> Result<(String, u16)> {
    ensure!(!text.contains(','), "URLs with multiple hosts are not supported");
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().context("the URL has an invalid port")?),
        None => (text, DEFAULT_PORT),
    };
    let host = decode(host.trim_start_matches('[').trim_end_matches(']'))?;
    let host = host.unwrap_or_else(|| "localhost".to_owned());
    ensure!(!host.starts_with('/'), "use `basalt admin` to connect to a Unix socket");
    Ok((host, port))
}

/// Percent-decodes a part of a URL. Returns `None` if it is empty.
fn decode(text: &str) -> Result<Option<String>> {
    let text = percent_decode_str(text).decode_utf8().context("the URL is not valid UTF-8")?;
    ensure!(!text.contains('\0'), "the URL must not contain %00");
    Ok(Some(text.into_owned()).filter(|text| !text.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_takes_precedence_over_the_environment() {
        let env = |name: &str| match name {
            "PGPASSWORD" => Some("from-env".to_owned()),
            "PGSSLMODE" => Some("require".to_owned()),
            _ => None,
        };
        let tcp = |host: &str, port, ssl_mode| Address::Tcp { host: host.into(), port, ssl_mode };

        let full = Target::from_url("postgres://a%40b:p%2Fw@[::1]:5/db?sslmode=disable", env);
        let full = full.unwrap();
        assert_eq!(full.address, tcp("::1", 5, SslMode::Disable));
        assert_eq!((&*full.user, &*full.database), ("a@b", "db"));
        assert_eq!(full.password.as_deref(), Some("p/w"));

        let short = Target::from_url("postgresql://ann@[::1]", env).unwrap();
        assert_eq!(short.address, tcp("::1", DEFAULT_PORT, SslMode::Require));
        assert_eq!((&*short.database, short.password.as_deref()), ("basalt", Some("from-env")));
    }

    #[test]
    fn unsupported_urls_are_rejected_without_revealing_the_password() {
        for (url, expected) in [
            ("mysql://a:secret@h", "must start with postgres://"),
            ("postgres://h", "no user name"),
            ("postgres://a:secret/@h", "invalid port"),
            ("postgres://a:secret@h,i", "multiple hosts"),
            ("postgres://a:secret%00@h", "%00"),
            ("postgres://a:secret@h?sslmode=verify-ca", "\"verify-ca\" is not supported"),
            ("postgres://a:secret@h?sslmode=verify-full", "requires sslrootcert"),
            ("postgres://a:secret@h?sslrootcert=ca.pem", "requires sslmode=verify-full"),
            ("postgres://a@h?sslpassword=secret", "\"sslpassword\" is not supported"),
        ] {
            let error = Target::from_url(url, |_| None).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{url}: {error}");
        }
    }
}
