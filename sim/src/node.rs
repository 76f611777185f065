//! The configuration of a simulated instance, and the state that it exposes to the checks.

use basalt_core::Instance;
use basalt_core::base::{BucketId, GroupId, InstanceId, LogIndex, Term};
use basalt_core::config::InitialLocale;
use basalt_core::plugin::abi::simulation::SimulationSpec;
use basalt_core::runtime::PeerAddr;
use basalt_core::storage::lsm::Archive;

use crate::plan::{LimitOverrides, NodeTier};

/// The configuration of an instance, equivalent to its command line and configuration file.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The zero-based index of the instance in the plan's topology. Instance `n1` has index 0.
    pub node: u16,
    pub name: String,
    pub address: PeerAddr,
    /// The addresses of all instances in the plan, including this one, in index order.
    pub peers: Vec<PeerAddr>,
    pub dc: u8,
    pub replication_factor: u8,
    pub tier: NodeTier,
    /// Whether the cluster has an arbiter, so that every replica set gets a witness.
    pub has_arbiter: bool,
    /// Whether every replica set has exactly one member in each data center.
    pub one_in_each_dc: bool,
    /// Whether the instance is configured with itself as its only peer, so that it bootstraps a new
    /// cluster if it has no data.
    ///
    /// This is always true in a single-instance cluster. Otherwise it is true for the first
    /// instance until the cluster is set up or, in some plans, until its disk is wiped.
    pub may_bootstrap: bool,
    /// The list of peers that all instances share during the setup, so that they must agree on a
    /// founder. If it is not empty, it overrides `peers` and `may_bootstrap`.
    pub common_peers: Vec<PeerAddr>,
    /// Whether the instance runs this release, and not the previous one of a rolling upgrade.
    pub is_upgraded: bool,
    /// The locale of a cluster that the instance bootstraps.
    pub locale: InitialLocale,
    pub limits: LimitOverrides,
    /// The blocks of all cold files of the run, from which the checks read cold tables.
    pub archive: Archive,
    /// The plugin whose files the instance has.
    pub plugin: Option<SimulationSpec>,
}

/// The name of the resource that counts a host's open files.
pub const FILES: &str = "open files";

/// The name of the resource that counts snapshots being read by followers. Each holds a file open.
pub const SNAPSHOTS_READ: &str = "snapshots open for followers";
/// The name of the resource that counts the governor's steps in flight.
pub const GOVERNOR_STEPS: &str = "governor steps in progress";
/// The name of the resource that counts the tasks that wait for the ring to apply an entry.
pub const RING_WAITERS: &str = "tasks waiting for the ring";
/// The name of the resource that counts the snapshots that are being written, sent or received.
pub const SNAPSHOTS: &str = "snapshots in progress";
/// The name of the resource that is nonzero while a replica's schema lags the ring's catalog.
pub const SCHEMA_LAG: &str = "unapplied schema changes";
/// The name of the resource that counts prepared transactions. A partitioned member never learns
/// their outcome.
pub const PREPARED: &str = "prepared transactions";
/// The name of the resource that counts bucket migrations in either direction. A partitioned member
/// never learns that they finished.
pub const MIGRATIONS: &str = "unfinished bucket migrations";
/// The name of the resource that counts old row versions and deleted rows.
pub const SUPERSEDED: &str = "superseded rows";
/// The name of the resource that counts the rows that a migration has staged or left behind.
pub const UNOWNED_ROWS: &str = "rows in buckets that are not served";
/// The name of the resource that counts bytes not used by the newest row versions, including write
/// intents. A partitioned member never learns the outcome of its intents.
pub const SURPLUS_BYTES: &str = "bytes beyond the newest rows";

/// The name of the resource that counts the cold files that the instance does not use.
pub const ORPHANS: &str = "orphaned files";
/// The name of the resource that counts failed reads of cold files.
pub const CORRUPT_BLOCKS: &str = "unreadable blocks";

/// The state of one member of a Raft group, as exposed to the checks.
pub type GroupView = basalt_core::views::sim_view::MemberView;

/// A summary of a group's voter configuration, as known to one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterConfig {
    pub voters: usize,
    /// Whether this member is a voter.
    pub is_voter: bool,
    /// Whether a membership change is in progress, so that the old voters still count toward
    /// quorums.
    pub is_changing: bool,
}

impl VoterConfig {
    pub fn of(view: &GroupView) -> VoterConfig {
        VoterConfig { voters: view.voters, is_voter: view.is_voter, is_changing: view.changing }
    }
}

/// The buckets that a replica set owns as of an applied index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ownership {
    pub group: GroupId,
    pub applied: LogIndex,
    /// The owned buckets, in ascending order.
    pub buckets: Vec<BucketId>,
}

/// The log and the state of an instance, as the Raft and replica checks read them. The default
/// methods report nothing, so that the test of a check can supply only the part that it needs.
pub trait Inspectable {
    /// Returns the term and digest of a log entry, or `None` if it is absent or has been compacted.
    fn entry(&self, _group: GroupId, _index: LogIndex) -> Option<(Term, u64)> {
        None
    }

    /// If this node leads `group`, calls the visitor with each member and the last index that it
    /// acknowledged.
    fn acknowledged(&self, _group: GroupId, _visit: &mut dyn FnMut(InstanceId, LogIndex)) {}

    /// Returns (group, applied index, state digest) for each Raft group for which
    /// `wanted(group, applied index)` is true, so that replicas can be compared.
    fn digests(&self, _wanted: &dyn Fn(GroupId, LogIndex) -> bool) -> Vec<StateDigest> {
        Vec::new()
    }
}

/// A Raft group, an applied index, and the digest of a replica's state at that index.
pub type StateDigest = (GroupId, LogIndex, u64);

impl Inspectable for Instance {
    fn entry(&self, group: GroupId, index: LogIndex) -> Option<(Term, u64)> {
        self.entry_digest(group, index)
    }

    fn acknowledged(&self, group: GroupId, visit: &mut dyn FnMut(InstanceId, LogIndex)) {
        Instance::acknowledged(self, group, visit);
    }

    fn digests(&self, wanted: &dyn Fn(GroupId, LogIndex) -> bool) -> Vec<StateDigest> {
        let mut digests = Vec::new();
        self.state_digests(wanted, &mut |group, applied, digest| {
            digests.push((group, applied, digest))
        });
        digests
    }
}
