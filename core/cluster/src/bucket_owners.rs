//! The ring's record of the replica set that owns each bucket.

use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, GroupId, TierBuckets, Wire, wire_struct};

/// The buckets `first..=last`, which are in one tier and have one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketRange {
    pub first: BucketId,
    pub last: BucketId,
    pub owner: GroupId,
}

impl BucketRange {
    /// Returns the range of all buckets of `tier`, which must have some.
    pub fn whole(tier: TierBuckets, owner: GroupId) -> BucketRange {
        BucketRange { first: tier.first(), last: tier.last(), owner }
    }

    /// Returns the number of buckets.
    pub fn count(&self) -> u16 {
        self.last.0 - self.first.0 + 1
    }
}

/// The ranges of all tiers whose buckets are assigned, in ascending order. The ranges of a tier
/// have no gaps, and neighbors have different owners. Clones share their memory until one changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketOwners(Arc<Vec<BucketRange>>);

impl BucketOwners {
    pub fn ranges(&self) -> &[BucketRange] {
        &self.0
    }

    /// Returns the ranges of `tier`, which has none until its buckets are assigned.
    pub fn ranges_in(&self, tier: TierBuckets) -> &[BucketRange] {
        let rest = &self.0[self.position(tier.first())..];
        &rest[..rest.partition_point(|range| tier.contains(range.last))]
    }

    /// Returns the parts of the ranges that lie within `buckets`, which may be a part of a tier.
    pub fn ranges_within(&self, buckets: TierBuckets) -> impl Iterator<Item = BucketRange> {
        let (first, last) = (buckets.first(), buckets.last());
        let overlapping = self.0[self.position(first)..].iter();
        overlapping.take_while(move |range| !buckets.is_empty() && range.first <= last).map(
            move |range| BucketRange {
                first: range.first.max(first),
                last: range.last.min(last),
                owner: range.owner,
            },
        )
    }

    /// Returns the range that contains `bucket`, or `None` if the bucket is not assigned.
    pub fn range_of(&self, bucket: BucketId) -> Option<&BucketRange> {
        self.0.get(self.position(bucket)).filter(|range| range.first <= bucket)
    }

    /// Assigns the buckets of `new` to `new.owner`. Returns whether any bucket changed its owner.
    ///
    /// A replica set belongs to one tier, so ranges of different tiers are never merged.
    pub fn assign(&mut self, mut new: BucketRange) -> bool {
        let covers = |old: &BucketRange| old.owner == new.owner && old.last >= new.last;
        if self.range_of(new.first).is_some_and(covers) {
            return false;
        }
        // The neighbors are included, because they are extended if they have the same owner.
        let (before, after) = (BucketId(new.first.0 - 1), BucketId(new.last.0 + 1));
        let affected = self.position(before)..self.0.partition_point(|old| old.first <= after);
        let old = &self.0[affected.clone()];
        let left = old.first().filter(|old| old.first <= before);
        let mut left = left.map(|old| BucketRange { last: before, ..*old });
        let right = old.last().filter(|old| old.last >= after);
        let mut right = right.map(|old| BucketRange { first: after, ..*old });
        if let Some(left) = left.take_if(|left| left.owner == new.owner) {
            new.first = left.first;
        }
        if let Some(right) = right.take_if(|right| right.owner == new.owner) {
            new.last = right.last;
        }
        Arc::make_mut(&mut self.0).splice(affected, [left, Some(new), right].into_iter().flatten());
        true
    }

    /// Returns the index of the first range that ends at or after `bucket`.
    fn position(&self, bucket: BucketId) -> usize {
        self.0.partition_point(|range| range.last < bucket)
    }
}

wire_struct!(BucketRange { first, last, owner });

impl Wire for BucketOwners {
    fn write(&self, w: &mut Writer) {
        self.0.as_ref().write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<BucketOwners> {
        let ranges: Vec<BucketRange> = Wire::read(r)?;
        let is_valid = |range: &BucketRange| 0 < range.first.0 && range.first <= range.last;
        if !ranges.iter().all(is_valid) || !ranges.is_sorted_by(|a, b| a.last < b.first) {
            return r.invalid("the bucket ranges are not in order");
        }
        Ok(BucketOwners(Arc::new(ranges)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn assignments_match_a_model(
            moves in prop::collection::vec((0..2_usize, 1..=12_u16, 1..=12_u16, 0..3_u64), 0..20),
        ) {
            let hot = TierBuckets::of_default_tier(12);
            let tiers = [hot, hot.next(12).unwrap()];
            let (mut owners, mut model) = (BucketOwners::default(), [None; 26]);
            for (tier, a, b, owner) in [(1, 1, 12, 0), (0, 1, 12, 0)].into_iter().chain(moves) {
                let (first, last) = (tiers[tier].id(a.min(b)), tiers[tier].id(a.max(b)));
                let (owner, before) = (GroupId(1 + 3 * tier as u64 + owner), model);
                model[usize::from(first.0)..=usize::from(last.0)].fill(Some(owner));
                prop_assert_eq!(owners.assign(BucketRange { first, last, owner }), model != before);
                let actual = (0..26).map(|id| Some(owners.range_of(BucketId(id))?.owner));
                prop_assert_eq!(Vec::from_iter(actual), model);
                prop_assert!(owners.ranges().is_sorted_by(|a, b| a.owner != b.owner));
                let in_tier = owners.ranges_in(tiers[tier]).iter().map(BucketRange::count);
                prop_assert_eq!(in_tier.sum::<u16>(), 12);
                let part = TierBuckets::of_default_tier(3).next(5).unwrap();
                let within = owners.ranges_within(part);
                let within = within.flat_map(|range| vec![range.owner; range.count().into()]);
                prop_assert!(within.eq(model[4..9].iter().flatten().copied()));
            }
        }
    }
}
