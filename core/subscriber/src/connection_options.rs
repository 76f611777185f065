//! The meaning of libpq's options for TCP and TLS, as requests to the host.
//!
//! Source: PostgreSQL 18 manual, sections 32.1.2 and 32.19.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::connection_string::{ConnectionString, Server};
use basalt_plugin_abi::network::{ClientTls, TcpOptions, Verification};

/// The value of `sslrootcert` that selects the authorities that the operating system trusts.
const SYSTEM_ROOTS: &str = "system";

/// The encryption that `sslmode` asks for.
pub enum Encryption {
    Disabled,
    /// Plaintext, and TLS if the server refuses that login (`allow`).
    Fallback(ClientTls),
    /// TLS. Unless it is required, plaintext follows if the server refuses that login.
    Preferred(ClientTls),
}

/// Returns the TCP options in `options`.
///
/// # Errors
/// `42601` for a value that is not an integer.
pub fn tcp(options: &ConnectionString) -> SqlResult<TcpOptions> {
    let positive = |keyword| options.integer(keyword).map(|value| value.filter(|value| *value > 0));
    Ok(TcpOptions {
        connect_timeout_ms: options.connect_timeout()?.as_secs() * 1_000,
        has_keepalives: options.integer("keepalives")? != Some(0),
        keepalive_idle_seconds: positive("keepalives_idle")?,
        keepalive_interval_seconds: positive("keepalives_interval")?,
        keepalive_count: positive("keepalives_count")?,
        user_timeout_ms: positive("tcp_user_timeout")?,
    })
}

/// Returns the encryption of a connection to `server`.
///
/// # Errors
/// `08006` if the options would check less than they appear to.
pub fn encryption(options: &ConnectionString, server: &Server) -> SqlResult<Encryption> {
    let refuse = |reason: &str| {
        let message = format!("could not connect to the publisher: {reason}");
        Err(SqlError::new(SqlState::ConnectionFailure, message))
    };
    let roots = options.get("sslrootcert");
    let has_system_roots = roots == Some(SYSTEM_ROOTS);
    let default_mode = if has_system_roots { "verify-full" } else { "prefer" };
    let mode = options.get("sslmode").unwrap_or(default_mode);
    // Anyone can get a certificate from a public authority, so only its name proves something.
    let verification = match (mode, roots) {
        ("verify-full", _) => Verification::Full,
        _ if has_system_roots => {
            return refuse(&format!(
                "weak sslmode \"{mode}\" may not be used with sslrootcert=system (use \"verify-full\")"
            ));
        }
        ("disable", _) => return Ok(Encryption::Disabled),
        ("verify-ca", None) => return refuse("sslmode \"verify-ca\" requires sslrootcert"),
        (_, Some(_)) => Verification::Authority,
        (_, None) => Verification::None,
    };
    let identity_files = match (options.get("sslcert"), options.get("sslkey")) {
        (Some(chain), Some(key)) => Some((chain.to_owned(), key.to_owned())),
        (Some(_), None) => return refuse("sslcert requires sslkey"),
        (None, _) => None,
    };
    let tls = ClientTls {
        is_required: mode != "prefer",
        server_name: server.name.clone(),
        verification,
        root_file: roots.filter(|_| !has_system_roots).map(str::to_owned),
        identity_files,
    };
    Ok(if mode == "allow" { Encryption::Fallback(tls) } else { Encryption::Preferred(tls) })
}
