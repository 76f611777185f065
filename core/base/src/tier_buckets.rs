//! The range of bucket ids that belongs to a tier.
//!
//! Users and drivers number the buckets of each tier from 1. Internally the ranges are disjoint, so
//! that a [`BucketId`] alone determines its owner, and a replica set can never mistake a row of
//! another tier for its own:
//!
//! ```text
//!   0        1 … 3000          32767 … 35766   35767 … 35866
//!   global   the default tier  second tier     third tier
//! ```
//!
//! The lower half of the ids is reserved for the default tier, because the first replica set owns
//! them from its first log entry, before it can know their number.

use crate::codec::{CodecResult, Reader, Writer};
use crate::encode::Wire;
use crate::ids::BucketId;

/// The buckets of one tier, which may have none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TierBuckets {
    /// The id that precedes the first bucket. `offset + count` is at most [`ID_MAX`].
    offset: u16,
    count: u16,
}

/// The highest bucket id. The two above it are used in lock keys.
const ID_MAX: u16 = u16::MAX - 2;

impl TierBuckets {
    /// The maximum number of buckets in the default tier, and in all other tiers together.
    pub const COUNT_MAX: u16 = ID_MAX / 2;
    /// All ids that the default tier can have.
    pub const RESERVED: TierBuckets = TierBuckets::of_default_tier(TierBuckets::COUNT_MAX);

    /// Returns the buckets of a default tier that has `count` of them. Panics if that exceeds
    /// [`TierBuckets::COUNT_MAX`].
    pub const fn of_default_tier(count: u16) -> TierBuckets {
        assert!(count <= TierBuckets::COUNT_MAX, "the default tier has too many buckets");
        TierBuckets { offset: 0, count }
    }

    /// Returns the `count` buckets that follow these, or `None` if there are not enough ids.
    pub fn next(self, count: u16) -> Option<TierBuckets> {
        let offset = self.offset + self.count;
        (count <= ID_MAX - offset).then_some(TierBuckets { offset, count })
    }

    pub fn count(self) -> u16 {
        self.count
    }

    pub fn is_empty(self) -> bool {
        self.count == 0
    }

    /// Returns the id of the tier's bucket `number`, which counts from 1.
    #[inline]
    pub fn id(self, number: u16) -> BucketId {
        BucketId(self.offset + number)
    }

    /// Returns the number of `bucket` within the tier, or `None` if it belongs to another.
    #[inline]
    pub fn number(self, bucket: BucketId) -> Option<u16> {
        bucket.0.checked_sub(self.offset).filter(|number| (1..=self.count).contains(number))
    }

    #[inline]
    pub fn contains(self, bucket: BucketId) -> bool {
        self.number(bucket).is_some()
    }

    /// Returns the id of the first bucket. Meaningless if there is none.
    pub fn first(self) -> BucketId {
        self.id(1)
    }

    /// Returns the id of the last bucket. Meaningless if there is none.
    pub fn last(self) -> BucketId {
        self.id(self.count)
    }

    /// Returns the ids in ascending order.
    pub fn ids(self) -> impl Iterator<Item = BucketId> + Clone {
        (1..=self.count).map(move |number| self.id(number))
    }
}

impl Wire for TierBuckets {
    fn write(&self, w: &mut Writer) {
        self.offset.write(w);
        self.count.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<TierBuckets> {
        let (offset, count) = Wire::read(r)?;
        let before = TierBuckets::default().next(offset);
        before.and_then(|before| before.next(count)).map_or_else(|| r.invalid("bucket range"), Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_disjoint_and_bounded() {
        let (first, second) =
            (TierBuckets::of_default_tier(3_000), TierBuckets::RESERVED.next(100).unwrap());
        assert_eq!((first.id(7), first.number(BucketId(7))), (BucketId(7), Some(7)));
        assert_eq!((second.number(second.id(7)), second.number(BucketId(7))), (Some(7), None));
        assert!(!first.contains(BucketId::GLOBAL) && !first.contains(second.first()));
        assert_eq!(second.ids().last(), Some(second.last()));
        assert!(TierBuckets::RESERVED.next(TierBuckets::COUNT_MAX).is_some());
        assert_eq!(second.next(TierBuckets::COUNT_MAX), None);
    }
}
