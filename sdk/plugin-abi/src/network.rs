//! The network operations that an instance's process performs for plugins and subscriptions.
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
    /// `tls` specifies. The reply is `Accepted`.
    ConnectPostgres {
        address: String,
        tls: Option<ClientTls>,
        timeout_ms: u64,
    },
}

/// The TLS options of a connection to a PostgreSQL server. Files are in PEM format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTls {
    /// Whether the connection fails if the server does not offer TLS.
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
