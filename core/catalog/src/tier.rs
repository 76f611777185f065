//! Tiers: classes of instances in which tables are placed.

use basalt_base::wire_struct;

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
    /// The number of buckets, or 0 if the tier stores no sharded tables.
    pub bucket_count: u16,
    /// Whether tables that specify no tier are stored in this one. True for exactly one tier.
    pub is_default: bool,
}

impl Tier {
    /// Returns the tier of a cluster whose configuration defines no tiers.
    pub fn default_with_factor(replication_factor: u8) -> Tier {
        Tier {
            name: DEFAULT_TIER.into(),
            replication_factor,
            can_vote: true,
            bucket_count: DEFAULT_BUCKET_COUNT,
            is_default: true,
        }
    }
}

wire_struct!(Tier { name, replication_factor, can_vote, bucket_count, is_default });
