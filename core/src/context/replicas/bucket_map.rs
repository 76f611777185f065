//! The bucket map by which statements are routed, cached from the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{BucketId, GroupId, LogIndex, TierBuckets};
use basalt_cluster::RingState;
use basalt_cluster::bucket_owners::BucketOwners;

/// The replica set that owns each bucket, according to the local ring replica. It may lag behind a
/// migration.
#[derive(Clone, Debug)]
pub struct BucketMap {
    ranges: BucketOwners,
    /// The replica sets that store the global tables, oldest copy first. Never empty.
    global: Vec<GroupId>,
    groups: BTreeSet<GroupId>,
    /// The members of `groups` in each tier whose buckets are assigned.
    tiers: BTreeMap<TierBuckets, BTreeSet<GroupId>>,
    /// The owners of each range that can be a home.
    homes: BTreeMap<TierBuckets, BTreeSet<GroupId>>,
    /// The ring index that the map reflects.
    ring_index: LogIndex,
}

impl Default for BucketMap {
    fn default() -> BucketMap {
        let (global, groups) = (vec![GroupId::FIRST], BTreeSet::from([GroupId::FIRST]));
        let (ranges, tiers, homes) = Default::default();
        BucketMap { ranges, global, groups, tiers, homes, ring_index: LogIndex(0) }
    }
}

impl BucketMap {
    /// Updates the map from the ring state, copying it first if it is shared.
    pub fn refresh(map: &mut Rc<BucketMap>, ring: &RingState) {
        if map.ring_index == ring.applied {
            return;
        }
        let map = Rc::make_mut(map);
        map.ring_index = ring.applied;
        // Most ring entries change no bucket.
        let is_unchanged = map.global == ring.global_copies && map.ranges == ring.buckets;
        if is_unchanged || ring.global_copies.is_empty() {
            return;
        }
        (map.ranges, map.global) = (ring.buckets.clone(), ring.global_copies.clone());
        let owners = map.ranges.ranges().iter().map(|range| range.owner);
        let groups: BTreeSet<GroupId> = owners.chain(map.global.iter().copied()).collect();
        for group in groups.symmetric_difference(&map.groups) {
            if let Some(of_tier) = map.tiers.get_mut(&ring.buckets_in_tier_of(*group))
                && !of_tier.remove(group)
            {
                of_tier.insert(*group);
            }
        }
        for tier in ring.assigned_buckets() {
            let of_tier = groups.iter().filter(|group| ring.buckets_in_tier_of(**group) == tier);
            map.tiers.entry(tier).or_insert_with(|| of_tier.copied().collect());
        }
        for home in ring.tiers.values().flat_map(|tier| tier.homes()) {
            let owners = map.homes.entry(home).or_default();
            owners.clear();
            owners.extend(ring.buckets.ranges_within(home).map(|range| range.owner));
        }
        map.groups = groups;
    }

    /// Returns the owner of `bucket`. For the global tables, this is the replica set with the
    /// oldest copy, from which new copies are made.
    pub fn owner(&self, bucket: BucketId) -> GroupId {
        self.owners(bucket)[0]
    }

    /// Returns the replica sets that a write to `bucket` must reach.
    pub fn owners(&self, bucket: BucketId) -> &[GroupId] {
        if bucket == BucketId::GLOBAL {
            return &self.global;
        }
        let range = self.ranges.range_of(bucket);
        range.map_or(&[GroupId::FIRST], |range| std::slice::from_ref(&range.owner))
    }

    /// Returns the last bucket and the owner of each range of `tier` or of a home, in order.
    pub fn ranges(&self, tier: TierBuckets) -> impl Iterator<Item = (BucketId, GroupId)> {
        self.ranges.ranges_within(tier).map(|range| (range.last, range.owner))
    }

    /// Returns the tiers whose buckets are assigned.
    pub fn tiers(&self) -> impl Iterator<Item = TierBuckets> {
        self.tiers.keys().copied()
    }

    /// Returns the replica sets of `tier` that own buckets or global tables, or the owners of a
    /// home. If the map is too old to have the tier, returns those of all tiers, which reject the
    /// request.
    pub fn groups_in(&self, tier: TierBuckets) -> &BTreeSet<GroupId> {
        let of_home = || self.homes.get(&tier).filter(|owners| !owners.is_empty());
        self.tiers.get(&tier).or_else(of_home).unwrap_or(&self.groups)
    }

    /// Returns the tier that contains `buckets`, or `buckets` if the map is too old to have it.
    pub fn tier_of(&self, buckets: TierBuckets) -> TierBuckets {
        self.tiers().find(|tier| tier.contains(buckets.first())).unwrap_or(buckets)
    }

    /// Returns the number by which users know `bucket`, which counts from 1 in each tier.
    pub fn number(&self, bucket: BucketId) -> u16 {
        self.tiers().find_map(|tier| tier.number(bucket)).unwrap_or(bucket.0)
    }

    /// Returns the replica sets that store a copy of the global tables.
    pub fn global_copies(&self) -> &[GroupId] {
        &self.global
    }

    /// Returns the ring index that the map reflects.
    pub fn ring_index(&self) -> LogIndex {
        self.ring_index
    }

    /// Returns the replica sets that own buckets or global tables.
    pub fn groups(&self) -> &BTreeSet<GroupId> {
        &self.groups
    }

    /// Returns whether every bucket of `tier` has the same owner in both maps.
    pub fn has_same_owners(&self, other: &BucketMap, tier: TierBuckets) -> bool {
        self.ranges(tier).eq(other.ranges(tier))
    }

    /// Returns the number of buckets of `tier` that each of their owners has.
    pub fn bucket_counts(&self, tier: TierBuckets) -> BTreeMap<GroupId, usize> {
        let mut counts = BTreeMap::new();
        for range in self.ranges.ranges_within(tier) {
            *counts.entry(range.owner).or_default() += usize::from(range.count());
        }
        counts
    }

    /// Returns the replica set that owns all data, or `None` if the data is distributed over
    /// several.
    pub fn sole_owner(&self) -> Option<GroupId> {
        self.groups.first().copied().filter(|_| self.groups.len() == 1)
    }

    /// Returns the replica set that owns all buckets of `home`, or `None` if it is spread.
    pub fn sole_owner_of(&self, home: TierBuckets) -> Option<GroupId> {
        self.homes.get(&home).filter(|owners| owners.len() == 1)?.first().copied()
    }
}
