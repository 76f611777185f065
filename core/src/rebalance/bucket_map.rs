//! The ring's map of buckets, as statements are routed by it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use basalt_base::{BucketId, GroupId, LogIndex};
use basalt_cluster::RingState;

/// Who owns the buckets, as far as this instance knows.
#[derive(Clone, Debug)]
pub struct Routes {
    /// Owners, by the last bucket of each range; without gaps from 1 on.
    ranges: BTreeMap<u16, GroupId>,
    /// Who has the rows of global tables.
    global: GroupId,
    groups: BTreeSet<GroupId>,
    /// The ring's log up to here was taken into account.
    known: LogIndex,
    /// Counts the changes of owners that this instance has seen.
    version: u64,
}

impl Default for Routes {
    fn default() -> Routes {
        let global = GroupId::FIRST;
        let groups = BTreeSet::from([global]);
        Routes { ranges: BTreeMap::new(), global, groups, known: LogIndex(0), version: 0 }
    }
}

impl Routes {
    /// Takes over what the ring says now.
    pub fn follow(routes: &mut Rc<Routes>, ring: &RingState) {
        if routes.known == ring.applied {
            return;
        }
        let routes = Rc::make_mut(routes);
        routes.known = ring.applied;
        let Some(tier) = ring.tiers.values().find(|tier| tier.is_default) else { return };
        let ranges = ring.buckets.iter().filter(|((name, _), _)| *name == tier.name);
        let ranges: BTreeMap<u16, GroupId> =
            ranges.map(|(_, range)| (range.last, range.owner)).collect();
        let global = ring.global_owner();
        routes.version += u64::from(routes.ranges != ranges || routes.global != global);
        (routes.ranges, routes.global) = (ranges, global);
        routes.groups = routes.ranges.values().copied().chain([routes.global]).collect();
    }

    /// A number that changes whenever a bucket gets another owner.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn owner(&self, bucket: BucketId) -> GroupId {
        if bucket == BucketId::GLOBAL {
            return self.global;
        }
        self.ranges.range(bucket.0..).next().map_or(GroupId::FIRST, |(_, owner)| *owner)
    }

    /// The replica sets that have rows.
    pub fn groups(&self) -> &BTreeSet<GroupId> {
        &self.groups
    }

    /// Whether each bucket has the same owner.
    pub fn have_owners_of(&self, other: &Routes) -> bool {
        (&self.ranges, self.global) == (&other.ranges, other.global)
    }

    /// How many buckets each replica set has.
    pub fn bucket_counts(&self) -> BTreeMap<GroupId, usize> {
        let (mut counts, mut before) = (BTreeMap::new(), 0);
        for (last, owner) in &self.ranges {
            *counts.entry(*owner).or_default() += usize::from(last - before);
            before = *last;
        }
        counts
    }

    /// The replica set that has all rows, if one has.
    pub fn only(&self) -> Option<GroupId> {
        let mut groups = self.groups.iter();
        groups.next().copied().filter(|_| groups.next().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_tell_the_owner_of_each_bucket() {
        let (second, known) = (GroupId(2), LogIndex(0));
        let first = GroupId::FIRST;
        let ranges = BTreeMap::from([(10, first), (20, second), (30, first)]);
        let routes = Routes {
            ranges,
            global: first,
            groups: BTreeSet::from([first, second]),
            known,
            version: 0,
        };
        let owners = [0, 1, 10, 11, 20, 21, 30, 31].map(|bucket| routes.owner(BucketId(bucket)).0);
        assert_eq!(owners, [1, 1, 1, 2, 2, 1, 1, 1]);
        assert_eq!(routes.bucket_counts(), [(first, 20), (second, 10)].into());
        assert_eq!((routes.only(), Routes::default().only()), (None, Some(first)));
        let later = Routes { known: LogIndex(9), ..routes.clone() };
        let swapped = BTreeMap::from([(10, second), (20, first), (30, first)]);
        let swapped = Routes { ranges: swapped, ..routes.clone() };
        assert_eq!(swapped.bucket_counts(), routes.bucket_counts());
        assert!(routes.have_owners_of(&later) && !routes.have_owners_of(&swapped));
    }
}
