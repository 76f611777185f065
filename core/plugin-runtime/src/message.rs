//! The requests about plugins that instances send to each other.

use std::sync::Arc;

use basalt_base::{DatabaseId, LogIndex, SqlError, TransactionId, wire_enum, wire_struct};
use basalt_catalog::plugins::PluginDef;
use bytes::Bytes;
use uuid::Uuid;

/// A request about one plugin. `Rpc` and `Call` are not idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginRequest {
    /// Gets ready for a change that has not committed yet.
    Prepare(Proposal),
    /// Responds once the instance has applied the ring up to `index`, and its services of `plugin`
    /// match the catalog.
    Settle { plugin: String, index: LogIndex },
    /// Runs an RPC handler.
    Rpc(RpcRequest),
    /// Runs a procedure as a transaction of its own.
    Call(CallRequest),
}

/// The response to a [`PluginRequest`].
pub enum PluginResponse {
    Done,
    /// The encoded result of a call or of an RPC handler.
    Payload(Bytes),
    Failed(SqlError),
    /// The recipient cannot fulfill the request yet, and the sender should repeat it.
    NotReady,
}

/// A `CALL` from an instance that does not run the procedure's service. The sender has checked the
/// caller's privileges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallRequest {
    pub database: DatabaseId,
    /// The OID of the procedure.
    pub procedure: u32,
    /// The encoded values of the input parameters.
    pub arguments: Bytes,
    pub is_read_only: bool,
    /// The index up to which the sender has applied the ring.
    pub index: LogIndex,
}

/// An uncommitted change of a plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub plugin: String,
    /// The version that the statement names.
    pub version: String,
    /// The definition that the plugin will have, with the revision that it has now.
    pub def: Arc<PluginDef>,
    pub transaction: TransactionId,
    /// An index of the ring at which the transaction's draft was open.
    pub index: LogIndex,
    /// Whether calls must wait for the outcome, because the configuration changes.
    pub holds_calls: bool,
}

/// A request from one service to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcRequest {
    pub plugin: String,
    pub version: String,
    pub service: String,
    pub path: String,
    pub id: Uuid,
    pub body: Bytes,
}

wire_enum!(PluginRequest {
    0 = Prepare(proposal),
    1 = Settle { plugin, index },
    2 = Rpc(request),
    3 = Call(request),
});
wire_struct!(Proposal { plugin, version, def, transaction, index, holds_calls });
wire_struct!(RpcRequest { plugin, version, service, path, id, body });
wire_struct!(CallRequest { database, procedure, arguments, is_read_only, index });
