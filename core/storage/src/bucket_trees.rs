//! A sparse map from bucket ids to trees, such as those of one table.
//!
//! ```text
//!   bucket   0    1    2    3   …  3000
//!   slot     –    1    –    0            two bytes each, up to the highest bucket written
//!   trees    [3] [1]                     dense, in order of first use
//!   in use   0101…                       a bitmap, so that full scans skip empty buckets
//! ```
//! A sharded table has 3,000 buckets, most of which are empty while the table is small. A global
//! table uses only bucket 0. The slots are created with the second tree, because the write buffer
//! of a short transaction often has only one row per table.

use basalt_base::BucketId;

/// The slot value of an unused bucket, which also limits the number of buckets in use.
const NO_SLOT: u16 = u16::MAX;
/// The ratio of allocated to used trees at which the allocation shrinks.
const SHRINK_FACTOR: usize = 8;

/// A sparse map from bucket id to `T`.
#[derive(Debug, Default)]
pub struct SparseBuckets<T> {
    slots: Vec<u16>,
    trees: Vec<(BucketId, T)>,
    in_use: Vec<u64>,
}

impl<T: Default> SparseBuckets<T> {
    fn slot(&self, bucket: BucketId) -> Option<usize> {
        let Some(&slot) = self.slots.get(usize::from(bucket.0)) else {
            return self.trees.first().filter(|(only, _)| *only == bucket).map(|_| 0);
        };
        (slot != NO_SLOT).then_some(usize::from(slot))
    }

    /// Returns the number of buckets that have a tree.
    pub fn count(&self) -> usize {
        self.trees.len()
    }

    pub fn get(&self, bucket: BucketId) -> Option<&T> {
        Some(&self.trees[self.slot(bucket)?].1)
    }

    pub fn get_mut(&mut self, bucket: BucketId) -> Option<&mut T> {
        let slot = self.slot(bucket)?;
        Some(&mut self.trees[slot].1)
    }

    /// Returns the tree of a bucket, creating an empty one if necessary.
    #[inline(always)]
    pub fn get_or_insert(&mut self, bucket: BucketId) -> &mut T {
        let slot = self.slot(bucket).unwrap_or_else(|| self.insert(bucket));
        &mut self.trees[slot].1
    }

    #[cold]
    fn insert(&mut self, bucket: BucketId) -> usize {
        let slot = self.trees.len();
        assert!(slot < usize::from(NO_SLOT), "{slot} buckets are in use");
        if let ([(only, _)], true) = (&self.trees[..], self.slots.is_empty()) {
            self.set_slot(*only, 0);
        }
        if !self.slots.is_empty() {
            self.set_slot(bucket, slot);
        }
        self.trees.push((bucket, T::default()));
        slot
    }

    fn set_slot(&mut self, bucket: BucketId, slot: usize) {
        let at = usize::from(bucket.0);
        if at >= self.slots.len() {
            self.slots.resize(at + 1, NO_SLOT);
            self.in_use.resize(at / 64 + 1, 0);
        }
        self.slots[at] = slot as u16;
        self.in_use[at / 64] |= 1 << (at % 64);
    }

    /// Removes and returns a bucket's tree in amortized constant time.
    pub fn take(&mut self, bucket: BucketId) -> Option<T> {
        let slot = self.slot(bucket)?;
        let at = usize::from(bucket.0);
        if !self.slots.is_empty() {
            self.slots[at] = NO_SLOT;
            self.in_use[at / 64] &= !(1 << (at % 64));
        }
        let (slot_bucket, tree) = self.trees.swap_remove(slot);
        assert_eq!(slot_bucket, bucket, "slot {slot} holds another bucket");
        if let Some((moved, _)) = self.trees.get(slot) {
            self.slots[usize::from(moved.0)] = slot as u16;
        }
        if self.trees.len() < self.trees.capacity() / SHRINK_FACTOR {
            self.trees.shrink_to_fit();
        }
        Some(tree)
    }

    /// Removes and returns an arbitrary bucket and its tree.
    pub fn pop(&mut self) -> Option<(BucketId, T)> {
        let (bucket, _) = self.trees.last()?;
        let bucket = *bucket;
        Some((bucket, self.take(bucket)?))
    }

    /// Returns the lowest bucket in use from `first` on.
    #[inline]
    pub fn first_from(&self, first: BucketId) -> Option<BucketId> {
        if self.slots.is_empty() {
            return self.trees.first().map(|(only, _)| *only).filter(|only| *only >= first);
        }
        let mut at = usize::from(first.0) / 64;
        let mut word = self.in_use.get(at)? & (u64::MAX << (first.0 % 64));
        while word == 0 {
            at += 1;
            word = *self.in_use.get(at)?;
        }
        Some(BucketId((at * 64) as u16 + word.trailing_zeros() as u16))
    }

    /// Returns the buckets in use from `first` on, in ascending order.
    pub fn iter_from(&self, first: BucketId) -> impl Iterator<Item = (BucketId, &T)> {
        let mut from = Some(first);
        std::iter::from_fn(move || {
            let bucket = self.first_from(from?)?;
            from = bucket.0.checked_add(1).map(BucketId);
            Some((bucket, self.get(bucket)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use basalt_runtime::Rng;

    const EDGES: [u16; 11] = [0, 1, 62, 63, 64, 65, 127, 128, 2_999, 3_000, u16::MAX];

    fn at(rng: &mut Rng) -> BucketId {
        BucketId(EDGES[rng.below(EDGES.len() as u64) as usize])
    }

    #[test]
    fn behaves_as_a_map() {
        let mut rng = Rng::from_u64(3).fork("buckets");
        let mut buckets: SparseBuckets<u32> = SparseBuckets::default();
        let mut model: BTreeMap<BucketId, u32> = BTreeMap::new();
        for round in 0..4_000 {
            let bucket = at(&mut rng);
            match rng.below(3) {
                0 => assert_eq!(buckets.take(bucket), model.remove(&bucket)),
                1 => {
                    *buckets.get_or_insert(bucket) = round;
                    model.insert(bucket, round);
                }
                _ => assert_eq!(buckets.get_mut(bucket), model.get_mut(&bucket)),
            }
            let first = at(&mut rng);
            let found: Vec<_> =
                buckets.iter_from(first).map(|(bucket, tree)| (bucket, *tree)).collect();
            let expected: Vec<_> = model.range(first..).map(|(b, tree)| (*b, *tree)).collect();
            assert_eq!(found, expected, "round {round} from {first:?}");
        }
        while let Some((bucket, tree)) = buckets.pop() {
            assert_eq!(Some(tree), model.remove(&bucket));
        }
        assert!(model.is_empty());
    }
}
