//! The messages between the instance that coordinates a recovery and the survivors.

use basalt_base::{
    BucketId, CatalogVersion, GroupId, InstanceId, LogIndex, TransactionId, wire_struct,
};
use basalt_cluster::draft_registry::CommittedDraft;
use basalt_shard::txn::commit_history::RecentCommits;
use std::collections::BTreeMap;

/// The end of a Raft log. A greater position is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    pub term: u64,
    pub index: LogIndex,
}

/// The Raft state of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaFacts {
    pub group: GroupId,
    pub end: LogEnd,
    /// Whether the replica has heard from a leader within the last few election timeouts.
    pub has_leader: bool,
    /// The voters, followed by the outgoing voters if the configuration is joint.
    pub voter_sets: Vec<Vec<InstanceId>>,
    /// Whether the log has a membership change that is not applied yet.
    pub is_changing: bool,
}

/// The state that an instance would have if both of its logs were committed to their ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceFacts {
    pub ring: ReplicaFacts,
    pub shard: ReplicaFacts,
    /// The end of the log of each witness that the instance hosts.
    pub witnesses: BTreeMap<GroupId, LogEnd>,
    /// The schema version of the catalog.
    pub catalog_schema: CatalogVersion,
    /// The committed schema changes that some participant may not have applied yet.
    pub schema_commits: BTreeMap<TransactionId, CommittedDraft>,
    /// The owner of each bucket, according to the ring.
    pub bucket_owners: BTreeMap<BucketId, GroupId>,
    /// The schema version of the stored tables.
    pub shard_schema: CatalogVersion,
    /// The buckets that the replica set owns according to its own log, in ascending order.
    pub buckets: Vec<BucketId>,
    /// Whether the replica set serves the global tables. It is false before format 5.
    pub has_global_tables: bool,
    /// The name of a stored table that lacks a change that the catalog has, if there is one.
    pub outdated_table: Option<String>,
    /// The distributed transactions that are prepared as of the applied index or later, each with
    /// its primary participant.
    pub prepared: BTreeMap<TransactionId, GroupId>,
    /// The latest distributed transactions that the replica set knows to have committed.
    pub commits: RecentCommits,
}

/// A request to make the recipient the only voter of `group`, provided that its log ends at `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForceRequest {
    pub group: GroupId,
    pub end: LogEnd,
    /// The other survivors, which stay as learners.
    pub learners: Vec<InstanceId>,
}

wire_struct!(LogEnd { term, index });
wire_struct!(ReplicaFacts { group, end, has_leader, voter_sets, is_changing });
wire_struct!(InstanceFacts {
    ring,
    shard,
    witnesses,
    catalog_schema,
    schema_commits,
    bucket_owners,
    shard_schema,
    buckets,
    outdated_table,
    prepared,
    commits,
    #[since(5)]
    has_global_tables,
});
wire_struct!(ForceRequest { group, end, learners });
