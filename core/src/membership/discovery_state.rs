//! What an instance knows of those that it looks for.

use std::collections::BTreeMap;

use basalt_runtime::{Mono, PeerAddr};

/// What this instance knows of those that it looks for.
#[derive(Debug, Default)]
pub struct Discovery {
    /// Since when a group has had no leader.
    pub leaderless_since: Option<Mono>,
    pub next_warning: Mono,
    /// What is at an address that answered, but is no member of this cluster.
    pub strangers: BTreeMap<PeerAddr, Stranger>,
    /// When a message of another cluster is next worth a line in the log.
    pub next_complaint: Mono,
}

/// Somebody who is no member of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stranger {
    /// A member of the cluster of this name.
    OfCluster(String),
    /// It waits to be taken into a cluster.
    WithoutCluster,
}

impl std::fmt::Display for Stranger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Stranger::OfCluster(name) => write!(f, "belongs to another cluster, \"{name}\""),
            Stranger::WithoutCluster => f.write_str("has not joined any cluster yet"),
        }
    }
}
