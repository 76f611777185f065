//! Tiers: classes of instances in which tables are placed.

use basalt_base::{GroupId, TierBuckets, wire_struct};

/// The number of buckets in a tier whose configuration does not specify one.
pub const DEFAULT_BUCKET_COUNT: u16 = 3_000;

/// The tier of an instance that does not specify one.
pub const DEFAULT_TIER: &str = "default";

/// A class of instances that share a replication factor and a set of buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tier {
    pub name: String,
    /// The number of instances in each complete replica set. At least 1.
    pub replication_factor: u8,
    /// Whether the tier's instances may be voters in the ring.
    pub can_vote: bool,
    /// Whether the tier's instances are witnesses for the replica sets of other tiers.
    pub is_arbiter: bool,
    /// The tier's buckets. Empty if it stores no rows.
    pub buckets: TierBuckets,
    /// The replica set that started with all buckets, or `None` until they are assigned.
    pub founder: Option<GroupId>,
    /// Whether tables that specify no tier are stored in this one. True for exactly one tier.
    pub is_default: bool,
}

impl Tier {
    /// Returns whether the tier's replica sets need a witness, because losing half of their members
    /// would otherwise cost them their quorum.
    pub fn needs_witnesses(&self) -> bool {
        !self.buckets.is_empty() && self.replication_factor.is_multiple_of(2)
    }
}

wire_struct!(Tier { name, replication_factor, can_vote, is_arbiter, buckets, founder, is_default });
