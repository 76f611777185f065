//! The topology records: the cluster, tiers, replica sets, instances and bucket ranges.
//!
//! ```text
//!   cluster ⊃ tier "default" (factor 3) ⊃ replica set default_1 ⊃ instances default_1_1 … _3
//!                └ buckets 1..=3000, in ranges, each owned by a replica set of the tier
//! ```
//!
//! A *current* value is the state that the governor has confirmed, and a *target* value is the
//! state that it is working toward.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, InstanceId, TransactionId, Wire, wire_struct, wire_tags};
use basalt_runtime::Wall;
use uuid::Uuid;

/// The identity and format version of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    pub uuid: Uuid,
    pub name: String,
    /// The newest format version that any instance may write. It increases when an operator
    /// finalizes an upgrade.
    pub version: FormatVersion,
    /// The distributed transactions that a recovery found committed on one replica set and still
    /// prepared on another. They must commit even if their primary has lost its decision.
    pub recovered_commits: BTreeSet<TransactionId>,
}

/// The lifecycle state of a replica set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicasetState {
    /// The number of Online instances has never reached the replication factor.
    NotReady,
    Ready,
    /// The replica set has been removed permanently. It is no longer asked for commit decisions,
    /// and its instances shut down.
    Expelled,
}

impl ReplicasetState {
    pub fn name(self) -> &'static str {
        match self {
            ReplicasetState::NotReady => "not-ready",
            ReplicasetState::Ready => "ready",
            ReplicasetState::Expelled => "expelled",
        }
    }
}

/// The identity of a new replica set, chosen by the proposer of its ring entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicasetSeed {
    pub id: GroupId,
    pub name: String,
    pub uuid: Uuid,
    pub tier: String,
}

/// A replica set: the instances that replicate one shard as a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicaset {
    /// The ID of the replica set and of its Raft group. IDs are never reused.
    pub id: GroupId,
    pub name: String,
    pub uuid: Uuid,
    pub tier: String,
    /// The first instance added, which bootstraps the Raft group as its only voter. Every other
    /// member starts empty and is added by the governor. `None` until an instance is added.
    pub founder: Option<InstanceId>,
    /// All instances that have ever been added, in ID order.
    pub instances: Vec<InstanceId>,
    /// The arbiter that should be the group's witness, if it has one.
    pub arbiter: Option<InstanceId>,
    /// The group's leader, as last observed by the governor.
    pub current_master: Option<InstanceId>,
    pub target_master: Option<InstanceId>,
    pub state: ReplicasetState,
    /// The replica set's share of buckets relative to the others in its tier. It is 0 until the
    /// replica set is ready, and again once it is being drained.
    pub weight: u32,
}

impl Replicaset {
    /// Returns whether the replica set is being drained of its buckets before its removal.
    pub fn is_leaving(&self) -> bool {
        self.state == ReplicasetState::Ready && self.weight == 0
    }

    /// Returns the state name shown to operators, which is "leaving" while the replica set is being
    /// drained.
    pub fn display_state(&self) -> &'static str {
        if self.is_leaving() { "leaving" } else { self.state.name() }
    }

    pub fn new(seed: ReplicasetSeed) -> Replicaset {
        Replicaset {
            id: seed.id,
            name: seed.name,
            uuid: seed.uuid,
            tier: seed.tier,
            founder: None,
            instances: Vec::new(),
            arbiter: None,
            current_master: None,
            target_master: None,
            state: ReplicasetState::NotReady,
            weight: 0,
        }
    }
}

/// The record of a replica set that an operator has given up with its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostReplicaset {
    /// The replica set that takes over its buckets, or `None` until its tier has a ready one.
    pub heir: Option<GroupId>,
    /// The ownership epoch in which that happens. It exceeds every earlier epoch of any bucket.
    pub epoch: u32,
}

impl LostReplicaset {
    /// The first format in which a replica set can be given up.
    pub const FORMAT: FormatVersion = FormatVersion(5);
}

/// The lifecycle state of an instance, used for both its current and its target state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InstanceState {
    Offline,
    Online,
    /// The instance is removed permanently and can never rejoin under the same ID.
    Expelled,
}

impl InstanceState {
    pub fn name(self) -> &'static str {
        match self {
            InstanceState::Offline => "Offline",
            InstanceState::Online => "Online",
            InstanceState::Expelled => "Expelled",
        }
    }
}

/// An instance state together with the incarnation that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncarnationState {
    pub state: InstanceState,
    /// A counter that distinguishes the instance's periods of being Online. In an instance's target
    /// state, it is the number of times that the target has been set to Online. In its current
    /// state, it is the count at which the instance last reached Online, or 0 if it never did.
    pub incarnation: u64,
}

impl fmt::Display for IncarnationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({})", self.state.name(), self.incarnation)
    }
}

/// The labels that describe an instance's physical location, such as `DC=msk RACK=7`. Keys are
/// uppercase. The instances of a ring share equal labels to save memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FailureDomain(pub Arc<BTreeMap<String, String>>);

impl FailureDomain {
    /// The key by which a server marks the instances that share a process.
    pub const PROCESS: &str = "PROCESS";

    /// Returns the label of the instance's process, or `None` if it has a process of its own.
    pub fn process(&self) -> Option<&str> {
        self.0.get(FailureDomain::PROCESS).map(String::as_str)
    }

    /// Returns the domain of an instance that had this one, and has restarted with the labels
    /// `configured`. If the operator has given none, it keeps its location, but not its process.
    pub fn after_restart(&self, configured: &BTreeMap<String, String>) -> FailureDomain {
        let mut labels = configured.clone();
        if labels.keys().all(|key| key == FailureDomain::PROCESS) {
            let location = self.0.iter().filter(|(key, _)| *key != FailureDomain::PROCESS);
            labels.extend(location.map(|(key, value)| (key.clone(), value.clone())));
        }
        FailureDomain(labels.into())
    }

    /// Returns whether `label` can be a key or a value.
    pub fn is_valid_label(label: &str) -> bool {
        let is_valid = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | ':' | '/');
        (1..=63).contains(&label.len()) && label.chars().all(is_valid)
    }

    /// Returns whether two failure domains have the same value for any key, so that their instances
    /// can fail together.
    pub fn overlaps(&self, other: &FailureDomain) -> bool {
        self.0.iter().any(|(key, value)| other.0.get(key) == Some(value))
    }

    /// Returns whether any key has the value `label`, ignoring ASCII case.
    pub fn has_label(&self, label: &str) -> bool {
        self.0.values().any(|value| value.eq_ignore_ascii_case(label))
    }
}

/// The advertised addresses of an instance. An address is empty if that listener is disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoints {
    pub peer: String,
    pub pg: String,
    pub http: String,
}

/// The identity and placement of a new instance, determined before its ring entry is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceSeed {
    pub id: InstanceId,
    pub name: String,
    pub uuid: Uuid,
    pub replicaset: GroupId,
    pub failure_domain: FailureDomain,
    pub endpoints: Endpoints,
    /// The human-readable release version, such as `0.1.0`.
    pub version: String,
    /// The newest format version that the instance supports.
    pub format_version: FormatVersion,
}

/// A member of the cluster, which holds one replica of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub id: InstanceId,
    pub name: String,
    pub uuid: Uuid,
    pub replicaset: GroupId,
    pub tier: String,
    pub failure_domain: FailureDomain,
    pub endpoints: Endpoints,
    pub version: String,
    pub format_version: FormatVersion,
    pub current: IncarnationState,
    pub target: IncarnationState,
    /// The reason for the last change of `target`: `join`, `wakeup`, `unreachable`, `shutdown` or
    /// `expel`.
    pub target_reason: String,
    pub target_changed: Wall,
}

impl Instance {
    pub fn new(seed: InstanceSeed, tier: String, at: Wall) -> Instance {
        let offline = IncarnationState { state: InstanceState::Offline, incarnation: 0 };
        Instance {
            id: seed.id,
            name: seed.name,
            uuid: seed.uuid,
            replicaset: seed.replicaset,
            tier,
            failure_domain: seed.failure_domain,
            endpoints: seed.endpoints,
            version: seed.version,
            format_version: seed.format_version,
            current: offline,
            target: offline,
            target_reason: "join".into(),
            target_changed: at,
        }
    }

    /// Returns whether the instance is neither expelled nor being expelled.
    pub fn is_member(&self) -> bool {
        self.target.state != InstanceState::Expelled
    }

    pub fn is_online(&self) -> bool {
        self.current.state == InstanceState::Online
    }

    /// Returns whether the instance is Online, or has responded and is catching up to become so. It
    /// accepts clients in both cases.
    pub fn is_running(&self) -> bool {
        self.is_online() || self.target.state == InstanceState::Online
    }

    /// Returns whether the instance has ever been Online, which implies that it had a full copy of
    /// its replica set's rows.
    pub fn has_been_online(&self) -> bool {
        self.current.incarnation > 0
    }
}

impl Wire for FailureDomain {
    fn write(&self, w: &mut Writer) {
        self.0.as_ref().write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(FailureDomain(Arc::new(Wire::read(r)?)))
    }
}

wire_tags!(ReplicasetState { NotReady = 0, Ready = 1, Expelled = 2 });
wire_tags!(InstanceState { Offline = 0, Online = 1, Expelled = 2 });
wire_struct!(Cluster { uuid, name, version, recovered_commits });
wire_struct!(ReplicasetSeed { id, name, uuid, tier });
wire_struct!(Replicaset {
    id,
    name,
    uuid,
    tier,
    founder,
    instances,
    arbiter,
    current_master,
    target_master,
    state,
    weight
});
wire_struct!(LostReplicaset { heir, epoch });
wire_struct!(IncarnationState { state, incarnation });
wire_struct!(Endpoints { peer, pg, http });
wire_struct!(InstanceSeed {
    id,
    name,
    uuid,
    replicaset,
    failure_domain,
    endpoints,
    version,
    format_version
});
wire_struct!(Instance {
    id,
    name,
    uuid,
    replicaset,
    tier,
    failure_domain,
    endpoints,
    version,
    format_version,
    current,
    target,
    target_reason,
    target_changed,
});
