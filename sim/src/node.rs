//! The configuration of a simulated instance, and the state that it exposes to the checks.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_core::base::format::FormatVersion;
use basalt_core::base::{BucketId, GroupId, InstanceId, LogIndex, Term, TransactionId};
use basalt_core::monitor::handover_view::HandoverView;
use basalt_core::monitor::index_audit::IndexAudit;
use basalt_core::monitor::outcome_view::TwoPhaseStep;
use basalt_core::plugin::abi::simulation::SimulationSpec;
use basalt_core::runtime::{Mono, Now, PeerAddr};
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
    /// Whether the instance runs the new release of a rolling upgrade.
    pub is_upgraded: bool,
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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupView {
    pub group: GroupId,
    /// The member's ID in the group. An instance that loses its data gets a new ID.
    pub member: InstanceId,
    pub term: Term,
    pub is_leader: bool,
    /// The index of the last log entry.
    pub last: LogIndex,
    pub commit: LogIndex,
    /// The index of the last entry applied to the state machine.
    pub applied: LogIndex,
    /// The expiry of the member's leader lease on its own monotonic clock, or `None` if it has no
    /// lease. A leaseholder serves reads without contacting a quorum.
    pub lease_until: Option<Mono>,
    /// The candidate that the member voted for in this term, if any.
    pub vote: Option<InstanceId>,
    pub voter_config: VoterConfig,
}

/// A summary of a group's voter configuration, as known to one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VoterConfig {
    pub voters: usize,
    /// Whether this member is a voter.
    pub is_voter: bool,
    /// Whether a membership change is in progress, so that the old voters still count toward
    /// quorums.
    pub is_changing: bool,
}

impl std::fmt::Display for GroupView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let role = if self.is_leader { "leader" } else { "follower" };
        write!(
            f,
            "group {} {role} in term {}, {} of {} committed, {} applied",
            self.group, self.term, self.commit, self.last, self.applied
        )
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

/// Read-only access to a node's state for the checks. The default methods report nothing, so that
/// the test of a check can supply only the state that it needs.
pub trait Inspectable {
    /// Appends a view of each Raft group that this node belongs to.
    fn groups(&self, _now: Now, _out: &mut Vec<GroupView>) {}

    /// Appends, for each of this node's groups, every set of voters in which a majority is
    /// required.
    fn voter_sets(&self, _out: &mut Vec<(GroupId, Vec<InstanceId>)>) {}

    /// Returns whether the cluster needs `group` to be available. This is `false` only if the node
    /// knows that the group owns no buckets.
    fn is_required(&self, _group: GroupId) -> bool {
        true
    }

    /// Returns the cluster's format, as far as this node knows.
    fn cluster_format(&self) -> FormatVersion {
        FormatVersion::CURRENT
    }

    /// Returns the peer addresses of the cluster's members, as far as this node knows.
    fn member_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the term and digest of a log entry, or `None` if it is absent or has been compacted.
    fn entry(&self, _group: GroupId, _index: LogIndex) -> Option<(Term, u64)> {
        None
    }

    /// Returns the part that a log entry of a replica set has in two-phase commit, if any.
    fn two_phase_step(&self, _group: GroupId, _index: LogIndex) -> Option<TwoPhaseStep> {
        None
    }

    /// Returns the transactions whose commit decision the node's replica of the ring holds.
    fn committed_drafts(&self) -> Vec<TransactionId> {
        Vec::new()
    }

    /// Takes the two-phase commits that the node has reported as a coordinator since the last call,
    /// each with whether it succeeded.
    fn take_commit_replies(&self) -> Vec<(TransactionId, bool)> {
        Vec::new()
    }

    /// If this node leads `group`, calls the visitor with each member and the last index that it
    /// acknowledged.
    fn acknowledged(&self, _group: GroupId, _visit: &mut dyn FnMut(InstanceId, LogIndex)) {}

    /// Appends (group, applied index, state digest) to `out` for each Raft group for which
    /// `wanted(group, applied index)` is true, so that replicas can be compared.
    fn state_digests(
        &self,
        _wanted: &dyn Fn(GroupId, LogIndex) -> bool,
        _out: &mut Vec<(GroupId, LogIndex, u64)>,
    ) {
    }

    /// Returns a number that changes whenever [`Inspectable::ownership`] does, or `None` if the
    /// node knows of no buckets.
    fn ownership_version(&self) -> Option<u64> {
        None
    }

    /// Returns the buckets owned by this node's replica set, or `None` if it knows of none.
    fn ownership(&self) -> Option<Ownership> {
        None
    }

    /// Returns a hash of the node's copy of the global tables, or `None` if it has none.
    fn global_digest(&self) -> Option<u64> {
        None
    }

    /// Returns the node's part in bucket handovers. It changes only with the `ownership_version`.
    fn handovers(&self) -> Option<HandoverView> {
        None
    }

    /// Returns the replica sets that must respond before the local one can finish its handovers.
    fn handover_destinations(&self) -> Vec<GroupId> {
        Vec::new()
    }

    /// Checks that the node's rows, indexes and memory accounting are consistent. Scans every row.
    ///
    /// # Errors
    ///
    /// Returns a description of the inconsistency.
    fn check_stores(&self) -> Result<(), String> {
        Ok(())
    }

    /// Returns this node's part of the audit of global indexes, or `None` if it has none.
    fn audit_global_indexes(&self) -> Option<IndexAudit> {
        None
    }

    /// Appends (name, current value, maximum when idle) to `out` for each queue length or size, so
    /// that the simulator can detect leaks once the cluster is idle.
    fn resources(&self, _out: &mut Vec<(&'static str, u64, u64)>) {}

    /// Returns the paths of the immutable files that the node uses.
    fn sealed_files(&self) -> BTreeSet<Arc<str>> {
        BTreeSet::new()
    }

    /// Describes the node's work in progress, to help diagnose a resource that exceeds its bound.
    fn describe_activity(&self) -> String {
        String::new()
    }

    /// Returns whether, in this node's view, a cluster with the given number of instances has fully
    /// formed.
    fn is_formed(&self, _instances: usize) -> bool {
        self.is_ready()
    }

    /// Returns whether everything appended to the node's WAL has been synced.
    fn is_log_durable(&self) -> bool {
        true
    }

    /// Returns whether the node has finished recovery.
    fn is_ready(&self) -> bool {
        true
    }

    /// Returns whether the node reports that it can serve clients and is a full member of its
    /// groups.
    fn is_healthy(&self) -> bool {
        self.is_ready()
    }
}
