//! Tiers: classes of instances in which tables are placed.

use basalt_base::{DatabaseId, GroupId, TierBuckets, wire_struct};

/// The number of buckets in a tier whose configuration does not specify one.
pub const DEFAULT_BUCKET_COUNT: u16 = 3_000;

/// The tier of an instance that does not specify one.
pub const DEFAULT_TIER: &str = "default";

/// The number of buckets in a home, unless the tier has too few for [`HOMES_MIN`] of that size.
pub const HOME_BUCKETS: u16 = 64;
/// The number of homes that a tier has room for, provided that it has as many buckets.
const HOMES_MIN: u16 = 8;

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
    /// Returns the ranges of buckets that can be the home of a database, in ascending order. Only
    /// the default tier has any.
    pub fn homes(&self) -> impl ExactSizeIterator<Item = TierBuckets> + use<> {
        let count = if self.is_default { self.buckets.count() } else { 0 };
        let size = (count / HOMES_MIN).clamp(1, HOME_BUCKETS);
        (0..count / size).map(move |at| {
            TierBuckets::of_default_tier(at * size).next(size).expect("the home is in the tier")
        })
    }

    /// Returns the home of `database`, or `None` unless this is the default tier. Databases can
    /// share a home.
    pub fn home_of(&self, database: DatabaseId) -> Option<TierBuckets> {
        // The first buckets are the last to leave the first replica set. The multiplier (Knuth's
        // multiplicative hashing) puts the databases that are created later far apart.
        let hash = if database == DatabaseId::DEFAULT {
            0
        } else {
            database.0.wrapping_mul(2_654_435_761)
        };
        let mut homes = self.homes();
        homes.nth(((u64::from(hash) * homes.len() as u64) >> 32) as usize)
    }

    /// Returns whether the tier's replica sets need a witness, because losing half of their members
    /// would otherwise cost them their quorum.
    pub fn needs_witnesses(&self) -> bool {
        !self.buckets.is_empty() && self.replication_factor.is_multiple_of(2)
    }
}

wire_struct!(Tier { name, replication_factor, can_vote, is_arbiter, buckets, founder, is_default });
