//! The state of peer discovery.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::InstanceId;
use basalt_runtime::{Mono, PeerAddr};

/// The state used to warn about leaderless groups and misdirected peers.
#[derive(Debug, Default)]
pub struct Discovery {
    /// The time since which a local Raft group has had no known leader.
    pub(in crate::topology::membership) leaderless_since: Option<Mono>,
    pub(in crate::topology::membership) next_warning: Mono,
    /// The addresses that replied but do not belong to this cluster.
    pub(in crate::topology::membership) unknown_peers: BTreeMap<PeerAddr, UnknownPeer>,
    /// The earliest time at which another message from a foreign cluster is logged.
    pub(in crate::topology::membership) next_foreign_warning: Mono,
    /// The admitted instances that were not in the ring's Raft group at its leader's last check.
    pub(in crate::topology::membership) outside_ring: BTreeSet<InstanceId>,
    pub(in crate::topology::membership) next_greeting: Mono,
}

/// A peer that is not a member of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnknownPeer {
    /// A member of the cluster with this name.
    OtherCluster(String),
    /// An instance that has not joined any cluster yet.
    NotJoined,
}

impl std::fmt::Display for UnknownPeer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            UnknownPeer::OtherCluster(name) => write!(f, "belongs to another cluster, \"{name}\""),
            UnknownPeer::NotJoined => f.write_str("has not joined any cluster yet"),
        }
    }
}
