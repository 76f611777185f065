//! The messages that renew and fence catalog leases.

use basalt_base::format::FormatVersion;
use basalt_base::{CatalogVersion, GroupId, InstanceId, wire_enum, wire_struct};

/// The first format in which instances hold catalog leases.
pub const SINCE: FormatVersion = basalt_shard::txn::entry::CATALOG_FENCE_SINCE;

/// The origin of a request for a lease, which the grant repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    pub holder: InstanceId,
    /// The boot ID of the holder, because `sent_at_ns` means nothing to another process.
    pub boot: u64,
    /// The reading of the holder's monotonic clock from which the lease counts.
    pub sent_at_ns: u64,
}

wire_struct!(LeaseRequest { holder, boot, sent_at_ns });

/// A step of a renewal. Nothing is retransmitted or refused, because the holder keeps asking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMessage {
    /// To the leader of `group`.
    Request { group: GroupId, request: LeaseRequest },
    /// The lease, which takes effect once the holder has applied the catalog `version`.
    Grant { request: LeaseRequest, version: CatalogVersion },
}

wire_enum!(LeaseMessage {
    0 = Request { group, request },
    1 = Grant { request, version },
});

/// A request that no leader of `group` grant a lease for a catalog before `version` again. The
/// response is a payload with the microseconds for which the group's earlier grants to `holders`
/// may remain valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceRequest {
    pub group: GroupId,
    pub version: CatalogVersion,
    pub holders: Vec<InstanceId>,
}

wire_struct!(FenceRequest { group, version, holders });
