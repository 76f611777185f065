//! The network operations that a process performs for its plugins, subscriptions and logins.
//!
//! An instance is a state machine without sockets, so it passes these requests to the server or the
//! simulator. They never reach a plugin, and may change between versions.

use serde::{Deserialize, Serialize};

use crate::protocol::{HttpFetch, Reply};

/// A network operation. The [`HostCall`](crate::protocol::HostCall) of the same name describes its
/// reply. A `port` is named `plugin.service`.
///
/// An operation cannot be canceled. At most one `Accept` per port, and one `Receive` per
/// connection, is in progress at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkRequest {
    Fetch(HttpFetch),
    Listen {
        port: String,
    },
    Accept {
        port: String,
    },
    Receive {
        connection: u64,
    },
    Send {
        connection: u64,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    },
    /// Closes a connection, and fails the operations that are in progress on it.
    Close {
        connection: u64,
    },
    /// Connects to the PostgreSQL server at `address`, given as `host:port`, and negotiates TLS as
    /// `tls` specifies. The reply is `Accepted`. It always arrives, because each step has a
    /// timeout.
    ConnectPostgres {
        address: String,
        tls: Option<ClientTls>,
        tcp: TcpOptions,
    },
    /// Describes a client's connection. The reply is `Bytes`, an encoded [`Transport`].
    DescribeClient {
        connection: u64,
    },
    /// Waits until the host-based rules are reloaded. The reply is `Bytes`, their text.
    AwaitAccessRules,
    /// Asks a directory whether a password is correct. The reply is `Flag`. It always arrives,
    /// because the operation has a timeout.
    CheckLdap(Box<LdapLogin>),
    /// Asks when the process's TLS certificate expires. The reply is `Bytes`, an encoded optional
    /// Unix time in seconds.
    CertificateExpiry,
    /// Asks for the process's part of a debug bundle. The reply is `Bytes`, an encoded map of file
    /// names to their text.
    Diagnostics,
    /// Advances a `task` of a backup or a restore in the process's worker. The reply is `Bytes`,
    /// the worker's output.
    BackupTask {
        task: u64,
        #[serde(with = "serde_bytes")]
        input: Vec<u8>,
    },
    /// Asks whether a connection to a PostgreSQL server uses TLS. The reply is `Flag`.
    IsEncrypted {
        connection: u64,
    },
}

/// The protection of a client's connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    Plaintext,
    /// TLS without a client certificate.
    Tls,
    /// TLS with a client certificate that a trusted authority has signed.
    Certified {
        /// The first common name of the certificate's subject, or `None` if it has none.
        common_name: Option<String>,
    },
}

/// A password, which debug output omits.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password(pub String);

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(…)")
    }
}

/// A user's name and password, and the directory that checks them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LdapLogin {
    pub directory: LdapDirectory,
    pub user: String,
    pub password: Password,
}

/// The servers of an LDAP directory, and the place of the users in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LdapDirectory {
    /// The names or addresses of the servers, in the order in which they are tried.
    pub hosts: Vec<String>,
    pub port: u16,
    pub encryption: LdapEncryption,
    pub lookup: LdapLookup,
}

/// The protection of a connection to an LDAP server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LdapEncryption {
    None,
    StartTls,
    /// TLS from the first byte, as in `ldaps://`.
    Tls,
}

/// The way from a user name to the distinguished name with which to bind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LdapLookup {
    /// The user name between `prefix` and `suffix`.
    Simple { prefix: String, suffix: String },
    /// The only entry under `base_dn` that matches `filter`, in which `$username` stands for the
    /// user name. The search is anonymous if `bind_dn` is empty.
    Search { base_dn: String, bind_dn: String, bind_password: Password, filter: String },
}

/// The TCP options of a connection to a PostgreSQL server. `None` selects the host's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TcpOptions {
    /// The time allowed for each address of the server, including the negotiation of TLS.
    pub connect_timeout_ms: u64,
    pub has_keepalives: bool,
    pub keepalive_idle_seconds: Option<u32>,
    pub keepalive_interval_seconds: Option<u32>,
    pub keepalive_count: Option<u32>,
    pub user_timeout_ms: Option<u32>,
}

/// The TLS options of a connection to a PostgreSQL server. Files are in PEM format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTls {
    /// Whether the connection fails if TLS cannot be negotiated, instead of using plaintext.
    pub is_required: bool,
    pub server_name: String,
    pub verification: Verification,
    /// The file of trusted certificates, or `None` for the system's.
    pub root_file: Option<String>,
    /// The files of the client's certificate and of its private key.
    pub identity_files: Option<(String, String)>,
}

/// The checks of a server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verification {
    None,
    /// A trusted authority has signed it.
    Authority,
    /// It is also issued for the server's name.
    Full,
}

/// The reply to a [`NetworkRequest`], or the reason why it has failed.
pub type NetworkResult = Result<Reply, String>;
