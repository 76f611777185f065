//! Information about the instance and the cluster.

use std::sync::OnceLock;

use basalt_plugin_abi::protocol::{HostCall, Info, Reply};
use basalt_plugin_abi::{MAJOR_VERSION, MINOR_VERSION};

use crate::Error;
use crate::runtime::{call, unexpected};

/// The types of the information, under Picodata's path.
pub mod types {
    pub use super::{InstanceInfo, RaftInfo};
}

/// The identity of an instance.
#[derive(Clone, Debug)]
pub struct InstanceInfo(Box<Info>);

/// An instance's view of the ring, which is the Raft group that holds the cluster's metadata.
#[derive(Clone, Debug)]
pub struct RaftInfo(Box<Info>);

pub(crate) fn info() -> Result<Box<Info>, Error> {
    match call(&HostCall::Info)? {
        Reply::Info(info) => Ok(info),
        _ => Err(unexpected()),
    }
}

/// Returns the identity of this instance.
pub fn instance_info() -> Result<InstanceInfo, Error> {
    info().map(InstanceInfo)
}

/// Returns this instance's current view of the ring.
pub fn raft_info() -> RaftInfo {
    RaftInfo(info().unwrap_or_default())
}

/// Returns the UUID of the cluster.
pub fn cluster_uuid() -> Result<String, Error> {
    Ok(info()?.cluster_uuid)
}

/// Returns the version of the server.
pub fn server_version() -> Result<String, Error> {
    Ok(info()?.server_version)
}

/// Returns the [version of the server](server_version) under Picodata's name. It is empty if it has
/// only been requested from threads other than an instance's.
pub fn picodata_version() -> &'static str {
    static VERSION: OnceLock<String> = OnceLock::new();
    match VERSION.get() {
        Some(version) => version,
        None => server_version().map_or("", |version| VERSION.get_or_init(|| version).as_str()),
    }
}

/// Returns the version of the interface between a plugin and the server, such as `1.0.0`.
pub fn rpc_version() -> &'static str {
    static VERSION: OnceLock<String> = OnceLock::new();
    VERSION.get_or_init(|| format!("{MAJOR_VERSION}.{MINOR_VERSION}.0"))
}

impl InstanceInfo {
    /// Returns the number of the instance.
    pub fn raft_id(&self) -> u64 {
        self.0.instance_id
    }

    /// Returns the name of the instance.
    pub fn name(&self) -> &str {
        &self.0.instance_name
    }

    /// Returns the UUID of the instance.
    pub fn uuid(&self) -> &str {
        &self.0.instance_uuid
    }

    /// Returns the address at which other instances reach this one.
    pub fn advertise_address(&self) -> &str {
        &self.0.address
    }

    /// Returns the name of its replica set.
    pub fn replicaset_name(&self) -> &str {
        &self.0.replicaset_name
    }

    /// Returns the UUID of its replica set.
    pub fn replicaset_uuid(&self) -> &str {
        &self.0.replicaset_uuid
    }

    /// Returns the name of the cluster.
    pub fn cluster_name(&self) -> &str {
        &self.0.cluster_name
    }

    /// Returns the name of its tier.
    pub fn tier(&self) -> &str {
        &self.0.tier
    }
}

impl RaftInfo {
    /// Returns the number of this instance.
    pub fn id(&self) -> u64 {
        self.0.instance_id
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.0.ring_term
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.0.ring_applied
    }

    /// Returns the number of the leader, or 0 if none is known.
    pub fn leader_id(&self) -> u64 {
        self.0.ring_leader
    }
}
