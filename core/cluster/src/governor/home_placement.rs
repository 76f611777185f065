//! The choice of the replica sets that own the buckets of a [home](crate::homes).
//!
//! Unless a database sets their number, the memory of [lasting rows](crate::health::RowBytes)
//! decides it, as a share of the lowest limit in each replica set:
//!
//! | condition | result |
//! |---|---|
//! | a replica set with room has fewer other homes than an owner | it replaces that owner |
//! | an owner is at [`SPREAD_PERCENT`] of its limit, and another replica set uses much less | they even out |
//! | the main owner would use at most [`GATHER_PERCENT`] with the whole home | one owner |
//! | otherwise | the owners stay |

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{DatabaseId, GroupId, TierBuckets};

use super::cluster_view::ObservedGroup;
use crate::homes::HOME_BUCKETS;
use crate::ring::RingState;

/// The share of its memory limit at which a replica set starts to give away buckets of a home.
pub const SPREAD_PERCENT: u64 = 60;
/// The share of one memory limit up to which a home is brought together. It is below
/// [`SPREAD_PERCENT`], so that the buckets do not move back and forth.
const GATHER_PERCENT: u64 = 50;
/// The share of its memory limit below which a replica set can start to replace an owner.
const ROOM_PERCENT: u64 = SPREAD_PERCENT / 2;
/// The share of its memory limit at which a replica set stops a replacement that it has begun. It
/// is below [`SPREAD_PERCENT`], so that an owner does not take back buckets that it has given away.
pub(super) const REPLACE_PERCENT: u64 = 55;

/// The least difference in memory use, in percentage points, for which buckets of a home move.
const GAP_PERCENT: u64 = 10;

const _: () = assert!(GATHER_PERCENT < REPLACE_PERCENT && REPLACE_PERCENT < SPREAD_PERCENT);

/// A replica set that can take part in rebalancing, as one home sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub set: GroupId,
    /// The number of the home's buckets that it owns.
    pub owned: u32,
    /// The number of buckets that it owns in other homes.
    pub owned_elsewhere: u32,
    /// Whether it is being drained.
    pub is_leaving: bool,
    /// Whether it lacks the memory or disk space for further buckets.
    pub is_full: bool,
    /// The lowest memory limit of its replicas, in bytes.
    pub limit: u64,
    /// The memory of its lasting rows, and of those among them that are in this home, in bytes.
    pub bytes: u64,
    pub home_bytes: u64,
}

impl Candidate {
    fn memory_percent(&self) -> u64 {
        (self.bytes * 100).checked_div(self.limit).unwrap_or(0)
    }
}

/// Returns whether a home with `bytes` in `owned` of its buckets would take at least 1% of `limit`
/// as a whole. Spreading a smaller one would slow it down and free next to nothing.
fn is_worth_spreading(bytes: u64, owned: u32, limit: u64) -> bool {
    bytes > 0 && bytes * u64::from(HOME_BUCKETS) >= limit / 100 * u64::from(owned)
}

/// The state of a home that its database has not asked for, and that makes transactions slower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HomeSpread {
    /// The only owner is close to [`SPREAD_PERCENT`].
    Imminent { owner: GroupId },
    /// The home has several owners.
    Spread { owners: usize },
}

/// Returns the databases whose homes have spread, or will if they keep growing.
pub fn home_spreads(
    ring: &RingState,
    groups: &BTreeMap<GroupId, ObservedGroup>,
) -> BTreeMap<DatabaseId, HomeSpread> {
    let can_spread = |owner: GroupId| {
        let mut others = ring.replicasets.values().filter(|set| set.id != owner && set.weight > 0);
        ring.may_rebalance(owner)
            && others.any(|set| ring.buckets_in_tier_of(set.id) == ring.buckets_in_tier_of(owner))
    };
    // Returns the memory use of `owner` in percent, unless it has next to no rows in `home`. The
    // buckets of a new home can have several owners for a moment.
    let percent_of = |home: TierBuckets, owner: GroupId| {
        let status = groups.get(&owner)?;
        let (rows, limit) = (status.rows.as_ref()?, status.memory_limit);
        let is_large = is_worth_spreading(*rows.by_home.get(&home)?, home.count().into(), limit);
        (rows.total * 100).checked_div(limit).filter(|_| is_large)
    };
    let homes = ring.homes();
    let chosen = homes.values().filter(|home| home.replica_sets.is_some());
    let chosen: BTreeSet<TierBuckets> = chosen.map(|home| home.buckets).collect();
    let mut spreads = BTreeMap::new();
    for (database, home) in homes.iter().filter(|(_, home)| !chosen.contains(&home.buckets)) {
        let ranges = ring.buckets.ranges_within(home.buckets);
        let owners: BTreeSet<GroupId> = ranges.map(|range| range.owner).collect();
        let measured = |owner: &GroupId| Some((*owner, percent_of(home.buckets, *owner)?));
        let Some((owner, percent)) = owners.iter().find_map(measured) else { continue };
        if owners.len() > 1 {
            spreads.insert(*database, HomeSpread::Spread { owners: owners.len() });
        } else if percent > GATHER_PERCENT && can_spread(owner) {
            spreads.insert(*database, HomeSpread::Imminent { owner });
        }
    }
    spreads
}

/// A number of buckets that one replica set should send to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub from: GroupId,
    pub to: GroupId,
    pub buckets: u32,
}

/// Returns the transfer that takes a home away from a replica set that has more than its share of
/// homes, if there is one. The numbers converge if one home moves at a time.
pub(super) fn next_replacement(candidates: &[Candidate]) -> Option<Transfer> {
    let has_room = |set: &&Candidate| {
        let limit = if set.owned > 0 { REPLACE_PERCENT } else { ROOM_PERCENT };
        !set.is_leaving && !set.is_full && set.memory_percent() < limit
    };
    let rank = |set: &&Candidate| (set.owned_elsewhere, Reverse(set.owned));
    let to = candidates.iter().filter(has_room).min_by_key(rank)?;
    let from = candidates.iter().filter(|set| set.owned > 0).max_by_key(rank)?;
    (to.owned_elsewhere < from.owned_elsewhere).then_some(Transfer {
        from: from.set,
        to: to.set,
        buckets: from.owned,
    })
}

/// Returns the transfer that brings a home to the replica set `to`, to which it is pinned, unless
/// it is there or `to` lacks the room.
pub(super) fn next_toward_pin(candidates: &[Candidate], to: GroupId) -> Option<Transfer> {
    // This sum does not change while the home moves, so the move is not reversed halfway.
    let missing: u64 =
        candidates.iter().filter(|set| set.set != to).map(|set| set.home_bytes).sum();
    let has_room = |set: &Candidate| {
        !set.is_leaving && !set.is_full && (set.bytes + missing) * 100 < set.limit * REPLACE_PERCENT
    };
    candidates.iter().find(|set| set.set == to && has_room(set))?;
    let from = candidates.iter().find(|set| set.set != to && set.owned > 0)?;
    Some(Transfer { from: from.set, to, buckets: from.owned })
}

/// Returns the next transfer that a home needs, if any. `candidates` must own all of its buckets.
/// `wanted` is the number of owners that its database has set.
pub(super) fn next_transfer(candidates: &[Candidate], wanted: Option<u16>) -> Option<Transfer> {
    let mut targets: Vec<&Candidate> = candidates
        .iter()
        .filter(|set| !set.is_leaving && (set.owned > 0 || !set.is_full))
        .collect();
    // The order does not depend on memory use, so that a step in progress keeps its destination.
    targets.sort_by_key(|set| (Reverse(set.owned), set.owned_elsewhere, set.set));
    let count = match wanted {
        Some(count) => usize::from(count),
        None => match automatic_owner_count(candidates, &targets) {
            Some(count) => count,
            None => return next_relief(&targets),
        },
    };
    let buckets: u32 = candidates.iter().map(|set| set.owned).sum();
    targets.truncate(count.min(buckets as usize));
    let owners = targets.len() as u32;
    let quota = |set: &Candidate| {
        let rank = targets.iter().position(|target| target.set == set.set);
        rank.map_or(0, |rank| buckets / owners + u32::from((rank as u32) < buckets % owners))
    };
    let to = targets.iter().find(|set| set.owned < quota(set) && !set.is_full)?;
    let from = candidates.iter().find(|set| set.owned > quota(set))?;
    let buckets = (from.owned - quota(from)).min(quota(to) - to.owned);
    Some(Transfer { from: from.set, to: to.set, buckets })
}

/// Returns a transfer from an owner that is short of memory to one of `targets` that uses less.
fn next_relief(targets: &[&Candidate]) -> Option<Transfer> {
    let mut sources = targets.iter().filter(|set| {
        set.memory_percent() >= SPREAD_PERCENT
            && is_worth_spreading(set.home_bytes, set.owned, set.limit)
    });
    sources.find_map(|from| {
        targets.iter().filter(|to| !to.is_full).find_map(|to| {
            let gap = from.memory_percent().checked_sub(to.memory_percent())?;
            // With half of the gap, the two do not swap roles.
            let bytes = (gap * from.limit.min(to.limit) / 200).min(from.home_bytes);
            let buckets = (u64::from(from.owned) * bytes / from.home_bytes) as u32;
            let transfer = Transfer { from: from.set, to: to.set, buckets };
            (gap >= GAP_PERCENT && buckets > 0).then_some(transfer)
        })
    })
}

/// Returns how many of `targets` should own a home whose database has no setting, or `None` unless
/// it is small or has an owner that is leaving.
fn automatic_owner_count(candidates: &[Candidate], targets: &[&Candidate]) -> Option<usize> {
    let owners = || candidates.iter().filter(|set| set.owned > 0);
    let main = targets.first()?;
    let others = owners().filter(|set| set.set != main.set);
    let used = main.bytes + others.map(|set| set.home_bytes).sum::<u64>();
    if used * 100 <= main.limit * GATHER_PERCENT {
        return Some(1);
    }
    // A leaving owner is replaced by one replica set, which may have received its first step.
    let staying = owners().filter(|set| !set.is_leaving).count();
    owners().any(|set| set.is_leaving).then_some(staying.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Moves the buckets of a home that takes `percent` of one replica set's memory, eight at a
    /// time, until none has to move. Returns how many each replica set then owns.
    fn settle(owned: &[u32], percent: u64, wanted: Option<u16>, leaving: usize) -> Vec<u32> {
        let mut owned = owned.to_vec();
        for _ in 0..100 {
            let candidate = |(at, owned): (usize, &u32)| Candidate {
                set: GroupId(at as u64),
                owned: *owned,
                owned_elsewhere: 0,
                is_leaving: at < leaving,
                is_full: false,
                limit: 6_400,
                bytes: percent * u64::from(*owned),
                home_bytes: percent * u64::from(*owned),
            };
            let candidates: Vec<_> = owned.iter().enumerate().map(candidate).collect();
            let Some(Transfer { from, to, buckets }) = next_transfer(&candidates, wanted) else {
                return owned;
            };
            owned[from.0 as usize] -= buckets.min(8);
            owned[to.0 as usize] += buckets.min(8);
        }
        panic!("the buckets keep moving: {owned:?}");
    }

    #[test]
    fn a_setting_fixes_the_number_of_owners() {
        assert_eq!(settle(&[64, 0, 0], 1, Some(2), 0), [32, 32, 0]);
        assert_eq!(settle(&[64, 0, 0], 1, Some(u16::MAX), 0), [22, 21, 21]);
        assert_eq!(settle(&[20, 24, 20], 70, Some(1), 0), [0, 64, 0]);
        assert_eq!(settle(&[2, 0, 0], 1, Some(u16::MAX), 0), [1, 1, 0]);
        assert_eq!(settle(&[32, 32, 0], 1, Some(2), 1), [0, 32, 32]);
    }

    #[test]
    fn memory_use_spreads_and_gathers_a_home() {
        assert_eq!(settle(&[64, 0, 0], 59, None, 0), [64, 0, 0]);
        assert_eq!(settle(&[64, 0, 0], 70, None, 0), [48, 16, 0]);
        assert_eq!(settle(&[48, 16, 0], 51, None, 0), [48, 16, 0]);
        assert_eq!(settle(&[48, 16, 0], 50, None, 0), [64, 0, 0]);
        for (owned, percent) in [([32, 32, 0], 150), ([30, 21, 13], 170), ([64, 0, 0], 210)] {
            let owned = settle(&owned, percent, None, 0);
            let fullest = u64::from(*owned.iter().max().unwrap()) * percent / 64;
            assert!(fullest < SPREAD_PERCENT.max(percent / 3 + GAP_PERCENT), "{owned:?}");
        }
        assert_eq!(settle(&[32, 32], 150, None, 0), [32, 32]);
    }

    #[test]
    fn a_replica_set_with_fewer_homes_and_room_replaces_an_owner() {
        // Each replica set is given as (buckets of this home, of other homes, percent of memory).
        let destination = |sets: &[(u32, u32, u64)]| {
            let candidate = |(at, set): (usize, &(u32, u32, u64))| Candidate {
                set: GroupId(at as u64),
                owned: set.0,
                owned_elsewhere: set.1,
                is_leaving: false,
                is_full: false,
                limit: 100,
                bytes: set.2,
                home_bytes: 0,
            };
            let candidates: Vec<_> = sets.iter().enumerate().map(candidate).collect();
            next_replacement(&candidates).map(|transfer| transfer.to.0)
        };
        assert_eq!(destination(&[(64, 128, 40), (0, 64, 0), (0, 0, 0)]), Some(2));
        assert_eq!(destination(&[(64, 128, 40), (0, 64, 0), (0, 0, 30)]), Some(1));
        assert_eq!(destination(&[(56, 128, 40), (0, 0, 0), (8, 0, 49)]), Some(2));
        assert_eq!(destination(&[(64, 64, 40), (0, 64, 0)]), None);
        assert_eq!(destination(&[(16, 64, 20), (48, 0, 55)]), None);
    }

    #[test]
    fn only_the_rows_of_the_home_count_as_moving() {
        // Each replica set is given as (buckets, bytes, bytes in the home), with a limit of 1,000.
        let buckets = |sets: [(u32, u64, u64); 2]| {
            let candidates = [0, 1].map(|at| Candidate {
                set: GroupId(at as u64),
                owned: sets[at].0,
                owned_elsewhere: 0,
                is_leaving: false,
                is_full: false,
                limit: 1_000,
                bytes: sets[at].1,
                home_bytes: sets[at].2,
            });
            next_transfer(&candidates, None).map(|transfer| transfer.buckets)
        };
        assert_eq!(buckets([(64, 700, 5), (0, 100, 0)]), None);
        assert_eq!(buckets([(64, 700, 600), (0, 100, 0)]), Some(32));
        assert_eq!(buckets([(48, 400, 90), (16, 400, 30)]), Some(16));
    }

    #[test]
    fn a_home_leaves_a_drained_replica_set_in_one_piece() {
        for percent in [1, 50] {
            assert_eq!(settle(&[64, 0, 0, 0], percent, None, 1), [0, 64, 0, 0]);
        }
        assert_eq!(settle(&[64], 50, None, 1), [64]);
    }
}
