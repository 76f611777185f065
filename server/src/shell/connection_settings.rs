//! Connection settings, from a `postgres://` URL or the path of an admin socket.
//!
//! URLs follow libpq (PostgreSQL manual, "Connection URIs"). Unsupported parameters are rejected,
//! because ignoring one such as `sslcert` would silently weaken the connection.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use basalt_core::pgwire::connection_string::ConnectionString;

const DEFAULT_PORT: u16 = 4327;
const DEFAULT_DATABASE: &str = "basalt";
#[rustfmt::skip]
const PARAMETERS: [&str; 9] = [
    "application_name", "dbname", "host", "options", "password", "port", "sslmode", "sslrootcert", "user",
];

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

    /// Returns the settings for the superuser on an admin socket, which needs a password only if a
    /// host-based rule says so.
    pub fn admin(socket: &Path) -> Target {
        Target {
            address: Address::AdminSocket(socket.to_owned()),
            user: "admin".to_owned(),
            password: std::env::var("PGPASSWORD").ok(),
            // The server chooses, because the default database may have been renamed or dropped.
            database: String::new(),
            parameters: Vec::new(),
        }
    }

    /// Parses a URL. `env` looks up the environment variables that supply missing parts. Errors do
    /// not quote the URL, because it may contain a password.
    pub fn from_url(url: &str, env: impl Fn(&str) -> Option<String>) -> Result<Target> {
        let is_url = ["postgres://", "postgresql://"].iter().any(|scheme| url.starts_with(scheme));
        ensure!(is_url, "the URL must start with postgres:// or postgresql://");
        let options = ConnectionString::parse_with(url, &PARAMETERS).map_err(|error| {
            anyhow!(
                "{}{}",
                error.message,
                error.fields.hint.map_or(String::new(), |hint| format!(". {hint}"))
            )
        })?;
        let get =
            |keyword, variable| options.get(keyword).map(str::to_owned).or_else(|| env(variable));
        let host = options.get("host").unwrap_or("localhost").to_owned();
        ensure!(!host.contains(','), "URLs with multiple hosts are not supported");
        ensure!(!host.starts_with('/'), "use `basalt admin` to connect to a Unix socket");
        let port = options.get("port").map_or(Ok(DEFAULT_PORT), str::parse);
        let port = port.ok().context("the URL has an invalid port")?;
        let ssl_mode = get("sslmode", "PGSSLMODE").unwrap_or_else(|| "prefer".to_owned());
        let ssl_mode = SslMode::parse(&ssl_mode, get("sslrootcert", "PGSSLROOTCERT"))?;
        let user = get("user", "PGUSER");
        let parameter = |name: &str| Some((name.to_owned(), options.get(name)?.to_owned()));
        Ok(Target {
            address: Address::Tcp { host, port, ssl_mode },
            user: user.context("the URL has no user name; use postgres://USER@HOST:PORT")?,
            password: get("password", "PGPASSWORD"),
            database: options.get("dbname").unwrap_or(DEFAULT_DATABASE).to_owned(),
            parameters: ["application_name", "options"].into_iter().filter_map(parameter).collect(),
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
            ("postgres://a:secret%00@h", "zero byte"),
            ("postgres://a:secret@h?sslmode=verify-ca", "\"verify-ca\" is not supported"),
            ("postgres://a:secret@h?sslmode=verify-full", "requires sslrootcert"),
            ("postgres://a:secret@h?sslrootcert=ca.pem", "requires sslmode=verify-full"),
            ("postgres://a@h?sslpassword=secret", "invalid connection option"),
            (
                "postgres://a:secret@h?sslcert=a.pem",
                "The supported options are application_name, dbname",
            ),
        ] {
            let error = Target::from_url(url, |_| None).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{url}: {error}");
        }
    }
}
