//! The measurements and dangerous conditions that an instance reports to the ring leader, which
//! shows them in `basalt status` and consults them before it accepts an operator's command.

use std::collections::BTreeMap;

use basalt_base::format::FormatVersion;
use basalt_base::{GroupId, TierBuckets, wire_struct};
use serde::{Deserialize, Serialize};

/// The part of an instance's status report that describes dangerous conditions. It has its default
/// value until the cluster has [`InstanceHealth::FORMAT`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceHealth {
    /// The memory, in bytes, of the rows and indexes that would move with the replica's buckets.
    pub bucket_bytes: u64,
    /// The machine on which the instance runs, if its process knows it.
    pub machine: Option<Machine>,
    /// The transactions that are in doubt on the replica set that the instance leads, if any.
    pub in_doubt: Option<InDoubtSummary>,
    /// The Unix time in seconds at which the instance's TLS certificate expires, if it has one.
    pub certificate_expiry: Option<u64>,
    /// Whether the WAL contains a segment that is known to be damaged.
    pub has_damaged_wal: bool,
    /// The number of damaged tables and indexes that the last verification has found, if this
    /// instance ran it.
    pub damaged_relations: u64,
    /// Whether the replica takes no log entries, because the rows do not fit in its memory.
    pub is_replica_full: bool,
    /// The seconds for which the instance's outbound migration has waited for long transactions.
    pub blocked_move_seconds: u64,
    /// Whether the instance has been told to stop, and waits for its open transactions.
    pub is_draining: bool,
    /// The mirror that the instance keeps, if any.
    pub mirror: Option<MirrorSummary>,
}

/// The memory, in bytes, of the lasting rows of a replica set. It excludes logs, old row versions,
/// temporary tables and the private copies of transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowBytes {
    pub total: u64,
    /// The part of `total` that is in each home.
    pub by_home: BTreeMap<TierBuckets, u64>,
    /// Whether a large commit is in progress, during which both old and new rows may be counted.
    pub is_committing: bool,
}

/// A read-only copy of another replica set's rows, from which an idle instance serves its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorSummary {
    pub group: GroupId,
    /// The memory of its rows and indexes, in bytes.
    pub bytes: u64,
}

impl MirrorSummary {
    /// The first format with mirrors.
    pub const FORMAT: FormatVersion = FormatVersion(5);
}

/// The in-doubt transactions of one replica set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InDoubtSummary {
    pub count: u64,
    /// The age of the oldest in seconds, and the group that it waits for.
    pub age_seconds: u64,
    pub awaited: GroupId,
}

/// A machine, or a container with a memory limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Machine {
    /// A number that is equal for the instances that share the memory.
    pub id: u64,
    /// The memory in bytes.
    pub memory: u64,
}

impl InstanceHealth {
    /// The first format whose messages have this report.
    pub const FORMAT: FormatVersion = FormatVersion(4);
}

wire_struct!(InstanceHealth {
    bucket_bytes,
    machine,
    in_doubt,
    certificate_expiry,
    has_damaged_wal,
    damaged_relations,
    is_replica_full,
    blocked_move_seconds,
    is_draining,
    #[since(5)]
    mirror,
});
wire_struct!(RowBytes { total, by_home, is_committing });
wire_struct!(MirrorSummary { group, bytes });
wire_struct!(InDoubtSummary { count, age_seconds, awaited });
wire_struct!(Machine { id, memory });
