//! The bucket map by which statements are routed, cached from the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{BucketId, GroupId, LogIndex, TierBuckets};
use basalt_cluster::RingState;

/// The replica set that owns each bucket, according to the local ring replica. It may lag behind a
/// migration.
#[derive(Clone, Debug)]
pub struct BucketMap {
    /// The owner of each bucket range, keyed by the range's last bucket. The ranges of each tier
    /// are contiguous.
    ranges: BTreeMap<u16, GroupId>,
    /// The replica sets that store the global tables, oldest copy first. Never empty.
    global: Vec<GroupId>,
    groups: BTreeSet<GroupId>,
    /// The members of `groups` in each tier whose buckets are assigned.
    tiers: BTreeMap<TierBuckets, BTreeSet<GroupId>>,
    /// The ring index that the map reflects.
    ring_index: LogIndex,
}

impl Default for BucketMap {
    fn default() -> BucketMap {
        let (global, groups) = (vec![GroupId::FIRST], BTreeSet::from([GroupId::FIRST]));
        let (ranges, tiers) = Default::default();
        BucketMap { ranges, global, groups, tiers, ring_index: LogIndex(0) }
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
        let ranges = || ring.bucket_ranges().map(|(range, owner)| (range.end().0, owner));
        // Most ring entries change no bucket.
        let is_unchanged = map.global == ring.global_copies
            && ranges().count() == map.ranges.len()
            && ranges().all(|(last, owner)| map.ranges.get(&last) == Some(&owner));
        if is_unchanged || ring.global_copies.is_empty() {
            return;
        }
        (map.ranges, map.global) = (ranges().collect(), ring.global_copies.clone());
        map.groups = map.ranges.values().chain(&map.global).copied().collect();
        map.tiers = ring.assigned_buckets().map(|tier| (tier, BTreeSet::new())).collect();
        for group in &map.groups {
            if let Some(groups) = map.tiers.get_mut(&ring.buckets_in_tier_of(*group)) {
                groups.insert(*group);
            }
        }
    }

    /// Returns the owner of `bucket`. For the global tables, this is the replica set with the oldest
    /// copy, from which new copies are made.
    pub fn owner(&self, bucket: BucketId) -> GroupId {
        if bucket == BucketId::GLOBAL {
            return self.global[0];
        }
        self.ranges.range(bucket.0..).next().map_or(GroupId::FIRST, |(_, owner)| *owner)
    }

    /// Returns the replica sets that a write to `bucket` must reach.
    pub fn owners(&self, bucket: BucketId) -> &[GroupId] {
        if bucket == BucketId::GLOBAL {
            return &self.global;
        }
        let range = self.ranges.range(bucket.0..).next();
        range.map_or(&[GroupId::FIRST], |(_, owner)| std::slice::from_ref(owner))
    }

    /// Returns the last bucket and the owner of each range of `tier`, in order.
    pub fn ranges(&self, tier: TierBuckets) -> impl Iterator<Item = (BucketId, GroupId)> {
        let ranges = self.ranges.range(tier.first().0..);
        let ranges = ranges.map(|(last, owner)| (BucketId(*last), *owner));
        ranges.take_while(move |(last, _)| tier.contains(*last))
    }

    /// Returns the tiers whose buckets are assigned.
    pub fn tiers(&self) -> impl Iterator<Item = TierBuckets> {
        self.tiers.keys().copied()
    }

    /// Returns the replica sets of `tier` that own buckets or global tables. If the map is too old to
    /// have the tier, returns those of all tiers, which reject the request.
    pub fn groups_in(&self, tier: TierBuckets) -> &BTreeSet<GroupId> {
        self.tiers.get(&tier).unwrap_or(&self.groups)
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
        let (mut counts, mut before) = (BTreeMap::new(), tier.id(0));
        for (last, owner) in self.ranges(tier) {
            *counts.entry(owner).or_default() += usize::from(last.0 - before.0);
            before = last;
        }
        counts
    }

    /// Returns the replica set that owns all data, or `None` if the data is distributed over
    /// several.
    pub fn sole_owner(&self) -> Option<GroupId> {
        let mut groups = self.groups.iter();
        groups.next().copied().filter(|_| groups.next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_map_buckets_to_owners() {
        let (second, ring_index) = (GroupId(2), LogIndex(0));
        let (first, tier) = (GroupId::FIRST, TierBuckets::of_default_tier(30));
        let ranges = BTreeMap::from([(10, first), (20, second), (30, first)]);
        let map = BucketMap {
            ranges,
            global: vec![first],
            groups: BTreeSet::from([first, second]),
            tiers: BTreeMap::new(),
            ring_index,
        };
        let owners = [0, 1, 10, 11, 20, 21, 30, 31].map(|bucket| map.owner(BucketId(bucket)).0);
        assert_eq!(owners, [1, 1, 1, 2, 2, 1, 1, 1]);
        assert_eq!(map.bucket_counts(tier), [(first, 20), (second, 10)].into());
        assert_eq!((map.sole_owner(), BucketMap::default().sole_owner()), (None, Some(first)));
        let later = BucketMap { ring_index: LogIndex(9), ..map.clone() };
        let swapped = BTreeMap::from([(10, second), (20, first), (30, first)]);
        let swapped = BucketMap { ranges: swapped, ..map.clone() };
        assert_eq!(swapped.bucket_counts(tier), map.bucket_counts(tier));
        assert!(map.has_same_owners(&later, tier) && !map.has_same_owners(&swapped, tier));
    }
}
