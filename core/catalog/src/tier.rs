//! Tiers: classes of instances in which tables are placed.

use basalt_base::wire_struct;

/// Buckets of a tier when its configuration names no count.
pub const DEFAULT_BUCKET_COUNT: u16 = 3_000;

/// The tier of an instance that names none.
pub const DEFAULT_TIER: &str = "default";

/// A class of instances with one replication factor and its own buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tier {
    pub name: String,
    /// Instances a replica set is filled up to; at least 1.
    pub replication_factor: u8,
    /// Whether its instances may vote in the ring.
    pub can_vote: bool,
    /// 0 for a tier that stores no sharded rows.
    pub bucket_count: u16,
    /// Where a table goes that names no tier; true for exactly one tier.
    pub is_default: bool,
}

impl Tier {
    /// The tier a cluster gets when nobody describes one.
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
