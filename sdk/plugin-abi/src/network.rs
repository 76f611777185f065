//! The network operations that an instance's process performs for plugins.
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
        bytes: Vec<u8>,
    },
    /// Closes a connection, and fails the operations that are in progress on it.
    Close {
        connection: u64,
    },
}

/// The reply to a [`NetworkRequest`], or the reason why it has failed.
pub type NetworkResult = Result<Reply, String>;
