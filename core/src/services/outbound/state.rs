//! The network operations that the process is performing for an instance.

use std::collections::BTreeMap;

use basalt_plugin_abi::network::NetworkResult;
use basalt_runtime::Resolver;

/// The requests that an instance has passed to its process.
#[derive(Default)]
pub struct OutboundRequests {
    /// The last number given to a request.
    pub(super) last_request: u64,
    /// The requests that await their results.
    pub(super) pending: BTreeMap<u64, Resolver<NetworkResult>>,
}
