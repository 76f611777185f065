//! The bucket map by which statements are routed, cached from the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{BucketId, GroupId, LogIndex};
use basalt_cluster::RingState;

/// The replica set that owns each bucket, according to the local ring replica. It may lag behind a
/// migration.
#[derive(Clone, Debug)]
pub struct BucketMap {
    /// The owner of each bucket range, keyed by the range's last bucket. The ranges are contiguous
    /// from bucket 1.
    ranges: BTreeMap<u16, GroupId>,
    /// The replica sets that store the global tables, oldest copy first. Never empty.
    global: Vec<GroupId>,
    groups: BTreeSet<GroupId>,
    /// The ring index that the map reflects.
    ring_index: LogIndex,
}

impl Default for BucketMap {
    fn default() -> BucketMap {
        let (global, groups) = (vec![GroupId::FIRST], BTreeSet::from([GroupId::FIRST]));
        BucketMap { ranges: BTreeMap::new(), global, groups, ring_index: LogIndex(0) }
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
        let Some(tier) = ring.tiers.values().find(|tier| tier.is_default) else { return };
        let ranges = ring.buckets.iter().filter(|((name, _), _)| *name == tier.name);
        let ranges: BTreeMap<u16, GroupId> =
            ranges.map(|(_, range)| (range.last, range.owner)).collect();
        (map.ranges, map.global) = (ranges, ring.global_copies.clone());
        map.groups = map.ranges.values().chain(&map.global).copied().collect();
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

    /// Returns the last bucket and the owner of each range, in order.
    pub fn ranges(&self) -> impl Iterator<Item = (BucketId, GroupId)> {
        self.ranges.iter().map(|(last, owner)| (BucketId(*last), *owner))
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

    /// Returns whether every bucket of sharded tables has the same owner in both maps.
    pub fn has_same_owners(&self, other: &BucketMap) -> bool {
        self.ranges == other.ranges
    }

    /// Returns the number of buckets that each replica set owns.
    pub fn bucket_counts(&self) -> BTreeMap<GroupId, usize> {
        let (mut counts, mut before) = (BTreeMap::new(), 0);
        for (last, owner) in &self.ranges {
            *counts.entry(*owner).or_default() += usize::from(last - before);
            before = *last;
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
        let first = GroupId::FIRST;
        let ranges = BTreeMap::from([(10, first), (20, second), (30, first)]);
        let map = BucketMap {
            ranges,
            global: vec![first],
            groups: BTreeSet::from([first, second]),
            ring_index,
        };
        let owners = [0, 1, 10, 11, 20, 21, 30, 31].map(|bucket| map.owner(BucketId(bucket)).0);
        assert_eq!(owners, [1, 1, 1, 2, 2, 1, 1, 1]);
        assert_eq!(map.bucket_counts(), [(first, 20), (second, 10)].into());
        assert_eq!((map.sole_owner(), BucketMap::default().sole_owner()), (None, Some(first)));
        let later = BucketMap { ring_index: LogIndex(9), ..map.clone() };
        let swapped = BTreeMap::from([(10, second), (20, first), (30, first)]);
        let swapped = BucketMap { ranges: swapped, ..map.clone() };
        assert_eq!(swapped.bucket_counts(), map.bucket_counts());
        assert!(map.has_same_owners(&later) && !map.has_same_owners(&swapped));
    }
}
