//! Load balancing: moves busy buckets and homes away from a replica set that stays overloaded.
//!
//! ```text
//!   busy tenants   8 │ 0 │ 0 │ 0   ──►   2 │ 2 │ 2 │ 2      in one round of six moves
//! ```
//!
//! A round only [pins](crate::bucket_moves) buckets to other replica sets.
//! [Rebalancing](super::rebalance) moves them, and sends idle buckets in return. Three rules keep
//! buckets from moving back and forth:
//!
//! - A round needs a whole period in which no bucket of the tier has moved.
//! - It needs a replica set with [`OVERLOAD_PERCENT`] of its share, and each move must lower the
//!   load of the busier of the two replica sets.
//! - A bucket that has moved rests for [`REST_PERIODS`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{BucketId, GroupId};
use basalt_catalog::tier::Tier;

use super::Step;
use super::cluster_view::{GovernorView, ObservedGroup};
use super::home_placement::REPLACE_PERCENT;
use super::rebalance::{available_disk, is_nearly_full, lasting_bytes, lowest_limit};
use crate::bucket_moves::{BucketMove, MoveReason};
use crate::homes::Home;
use crate::load::{HotSpot, ReplicasetLoad};
use crate::{RingEntry, RingState, parameters};

/// The average load, as a percentage of its share, from which a replica set gives away buckets.
const OVERLOAD_PERCENT: u64 = 125;
/// The load, as a percentage of its share, that such a replica set must have in every interval of
/// the period.
const SUSTAINED_PERCENT: u64 = 110;
/// The percentage points by which a move must lower the load of the busier replica set.
const GAIN_PERCENT: u64 = 3;
/// The number of periods for which a move keeps its buckets pinned.
const REST_PERIODS: u64 = 20;
/// The number of moves in one round.
const MOVES_MAX: usize = 32;

/// Returns the steps that start the next round of moves in each tier that needs one, and that end
/// the pins which no longer apply.
pub fn balance_load(view: &GovernorView<'_>) -> Vec<Step> {
    let ring = view.ring;
    let ended = ring.pins().filter(|pin| has_ended(view, pin));
    let mut entries: Vec<RingEntry> =
        ended.map(|pin| RingEntry::UnpinBuckets { first: pin.first, at: pin.at }).collect();
    for tier in ring.tiers.values().filter(|tier| is_enabled(ring, tier)) {
        let moves = plan_round(view, tier);
        entries.extend((!moves.is_empty()).then_some(RingEntry::PinBuckets(moves)));
    }
    entries.into_iter().take(super::STEPS_MAX).map(Step::ProposeRing).collect()
}

fn is_enabled(ring: &RingState, tier: &Tier) -> bool {
    ring.tier_bool(parameters::MOVE_BUCKETS, &tier.name)
        && ring.tier_number(parameters::BALANCE_LOAD_PERIOD, &tier.name) > 0
}

/// Returns whether the destination of `pin` is leaving, or its buckets have rested. A large home
/// that is still on its way gets ten times as long.
fn has_ended(view: &GovernorView<'_>, pin: &BucketMove) -> bool {
    let ring = view.ring;
    let Some(tier) = ring.tier_of(pin.to).filter(|_| ring.accepts_buckets(pin.to)) else {
        return true;
    };
    let rest_seconds = REST_PERIODS * ring.tier_number(parameters::BALANCE_LOAD_PERIOD, &tier.name);
    let factor = if ring.owner_of_all(pin.first, pin.last).is_some() { 1 } else { 10 };
    pin.reason != MoveReason::Operator && pin.age_seconds(view.now.wall) >= factor * rest_seconds
}

/// Returns the buckets of the hot spots that the replica sets of `tier` have reported.
pub(super) fn hot_buckets(view: &GovernorView<'_>, tier: &Tier) -> BTreeSet<BucketId> {
    let ring = view.ring;
    let least = ring.tier_number(parameters::BALANCE_LOAD_MIN, &tier.name);
    let loads = loads(ring, tier, |id| view.groups.get(&id));
    let busy = loads.iter().filter(|(_, _, load)| load.accesses >= least);
    let spots = busy.flat_map(|(_, _, load)| &load.hot_spots);
    spots.flat_map(|spot| (spot.first.0..=spot.last.0).map(BucketId)).collect()
}

/// Returns the hot spots of `tier` that no move can remedy, because each alone overloads any
/// replica set. `group` returns the status of a replica set.
pub fn oversized_hot_spots<'a>(
    ring: &RingState,
    tier: &Tier,
    group: impl Fn(GroupId) -> Option<&'a ObservedGroup>,
) -> Vec<HotSpot> {
    let loads = loads(ring, tier, group);
    let total: u64 = loads.iter().map(|(_, _, load)| load.accesses).sum();
    let weights: u64 = loads.iter().map(|(_, weight, _)| weight).sum();
    let heaviest = loads.iter().map(|(_, weight, _)| *weight).max().unwrap_or(0);
    let least = ring.tier_number(parameters::BALANCE_LOAD_MIN, &tier.name);
    let steady = loads.iter().filter(|(_, _, load)| load.is_steady);
    let spots = steady.flat_map(|(_, _, load)| load.hot_spots.iter().copied());
    let is_oversized = |spot: &HotSpot| {
        spot.accesses >= least
            && percent_of_share(spot.accesses, heaviest, total, weights) >= OVERLOAD_PERCENT
    };
    spots.filter(is_oversized).collect()
}

/// Returns the ID, weight and load of each replica set of `tier` that can exchange buckets.
fn loads<'a>(
    ring: &RingState,
    tier: &Tier,
    group: impl Fn(GroupId) -> Option<&'a ObservedGroup>,
) -> Vec<(GroupId, u64, &'a ReplicasetLoad)> {
    let sets = ring
        .replicasets
        .values()
        .filter(|set| set.tier == tier.name && ring.accepts_buckets(set.id));
    sets.filter_map(|set| Some((set.id, u64::from(set.weight), group(set.id)?.load.as_ref()?)))
        .collect()
}

/// Returns `accesses` as a percentage of the share of `total` that `weight` has among `weights`.
fn percent_of_share(accesses: u64, weight: u64, total: u64, weights: u64) -> u64 {
    let share = u128::from(total) * u128::from(weight);
    (u128::from(accesses) * u128::from(weights) * 100).checked_div(share).unwrap_or(0) as u64
}

/// A replica set, with the load that it will have after the moves that a round has chosen so far.
#[derive(Clone, Debug)]
struct Participant {
    id: GroupId,
    weight: u64,
    accesses: u64,
    /// The hot spots that it may give away, which are none unless it is overloaded.
    movable: Vec<HotSpot>,
    /// The memory of its rows in each home, in bytes, by the first bucket of that home.
    home_bytes: BTreeMap<BucketId, u64>,
    /// The memory that it has left for homes, in bytes, or `None` if it can receive no bucket.
    room: Option<u64>,
}

/// The move of `spot` between two participants, which are given by their positions.
#[derive(Clone, Copy, Debug)]
struct Choice {
    from: usize,
    to: usize,
    spot: HotSpot,
}

fn plan_round(view: &GovernorView<'_>, tier: &Tier) -> Vec<BucketMove> {
    let ring = view.ring;
    let loads = loads(ring, tier, |id| view.groups.get(&id));
    let period = ring.tier_number(parameters::BALANCE_LOAD_PERIOD, &tier.name);
    // The reports show the effect of a move only once it is complete and a period has passed.
    let is_recent = |pin: &BucketMove| {
        let is_pending = pin.reason != MoveReason::Operator
            && ring.buckets.range_of(pin.first).is_some_and(|range| range.owner == pin.from);
        tier.buckets.contains(pin.first) && (is_pending || pin.age_seconds(view.now.wall) < period)
    };
    if ring.pins().any(is_recent) || !loads.iter().all(|(_, _, load)| load.is_steady) {
        return Vec::new();
    }
    let total: u64 = loads.iter().map(|(_, _, load)| load.accesses).sum();
    let weights: u64 = loads.iter().map(|(_, weight, _)| weight).sum();
    let percent = |accesses: u64, weight: u64| percent_of_share(accesses, weight, total, weights);
    let least = ring.tier_number(parameters::BALANCE_LOAD_MIN, &tier.name);
    let is_overloaded = |weight: u64, load: &ReplicasetLoad| {
        load.accesses >= least
            && percent(load.accesses, weight) >= OVERLOAD_PERCENT
            && percent(load.lowest, weight) >= SUSTAINED_PERCENT
    };
    if !loads.iter().any(|(_, weight, load)| is_overloaded(*weight, load)) {
        return Vec::new();
    }
    let homes = ring.homes();
    let participant = |&(id, weight, load): &(GroupId, u64, &ReplicasetLoad)| {
        let may_move = |spot: &&HotSpot| {
            let mut fixed = homes.values().filter(|home| home.replica_sets.is_some());
            is_overloaded(weight, load)
                && ring.owner_of_all(spot.first, spot.last) == Some(id)
                && ring.pin_among(spot.first, spot.last).is_none()
                && !fixed.any(|home| home.buckets.contains(spot.first))
        };
        let bytes_in =
            |home: &Home| (home.buckets.first(), lasting_bytes(view, id, home.buckets).1);
        let (used, _) = lasting_bytes(view, id, tier.buckets);
        let has_room = !is_nearly_full(view, id) && available_disk(view, id) > 0;
        Participant {
            id,
            weight,
            accesses: load.accesses,
            movable: load.hot_spots.iter().filter(may_move).copied().collect(),
            home_bytes: homes.values().map(bytes_in).collect(),
            room: has_room
                .then(|| (lowest_limit(view, id) / 100 * REPLACE_PERCENT).saturating_sub(used)),
        }
    };
    let sets: Vec<Participant> = loads.iter().map(participant).collect();
    let to_move = |Choice { from, to, spot }| BucketMove {
        first: spot.first,
        last: spot.last,
        from: sets[from].id,
        to: sets[to].id,
        reason: MoveReason::Load {
            accesses: spot.accesses,
            percent: percent(sets[from].accesses, sets[from].weight),
        },
        at: view.now.wall,
        is_pinned: true,
    };
    choose_moves(sets.clone(), &percent).into_iter().map(to_move).collect()
}

/// Returns the moves of one round. `percent` converts the accesses and the weight of a replica set
/// to a percentage of its share.
fn choose_moves(mut sets: Vec<Participant>, percent: &dyn Fn(u64, u64) -> u64) -> Vec<Choice> {
    let mut choices = Vec::new();
    while choices.len() < MOVES_MAX
        && let Some(choice) = best_move(&sets, percent)
    {
        let Choice { from, to, spot } = choice;
        let bytes = bytes_of(&sets[from], spot);
        sets[from].movable.retain(|other| *other != spot);
        sets[from].accesses = sets[from].accesses.saturating_sub(spot.accesses);
        sets[to].accesses = sets[to].accesses.saturating_add(spot.accesses);
        sets[to].room = sets[to].room.map(|room| room - bytes);
        choices.push(choice);
    }
    choices
}

/// Returns the memory that must be free for `spot` of `owner`. A single bucket is exchanged for
/// another.
fn bytes_of(owner: &Participant, spot: HotSpot) -> u64 {
    owner.home_bytes.get(&spot.first).copied().unwrap_or(0)
}

/// Returns the move that best closes the gap between the busiest replica set that any move helps
/// and the least busy one that has room.
fn best_move(sets: &[Participant], percent: &dyn Fn(u64, u64) -> u64) -> Option<Choice> {
    let mut by_load: Vec<usize> = (0..sets.len()).collect();
    by_load.sort_by_key(|at| Reverse(percent(sets[*at].accesses, sets[*at].weight)));
    by_load.iter().find_map(|&from| {
        let source = &sets[from];
        let outcomes = source.movable.iter().filter_map(|&spot| {
            let has_room = |to: &usize| sets[*to].room >= Some(bytes_of(source, spot));
            let to = by_load.iter().rev().copied().find(has_room)?;
            let left = percent(source.accesses.saturating_sub(spot.accesses), source.weight);
            let peak =
                left.max(percent(sets[to].accesses.saturating_add(spot.accesses), sets[to].weight));
            Some((peak, Choice { from, to, spot }))
        });
        let (peak, choice) = outcomes.min_by_key(|(peak, choice)| (*peak, choice.spot.accesses))?;
        let before = percent(source.accesses, source.weight);
        (before > 100 && peak + GAIN_PERCENT <= before).then_some(choice)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the accesses of each replica set after one round, and the number of moves. `spots`
    /// has the accesses to the buckets of each, and `change` adjusts the participants.
    fn round(spots: &[&[u64]], change: impl Fn(&mut [Participant])) -> (Vec<u64>, usize) {
        let mut buckets = (1..).map(BucketId);
        let participant = |(id, spots): (u64, &&[u64])| {
            let spot = |(accesses, first): (&u64, BucketId)| HotSpot {
                first,
                last: first,
                accesses: *accesses,
            };
            Participant {
                id: GroupId(id),
                weight: 1,
                accesses: spots.iter().sum(),
                movable: spots.iter().zip(&mut buckets).map(spot).collect(),
                home_bytes: BTreeMap::new(),
                room: Some(0),
            }
        };
        let mut sets: Vec<Participant> = (1..).zip(spots).map(participant).collect();
        change(&mut sets);
        let mut loads: Vec<u64> = sets.iter().map(|set| set.accesses).collect();
        let (total, weights) = (loads.iter().sum(), sets.iter().map(|set| set.weight).sum());
        let choices = choose_moves(sets, &|accesses, weight| {
            percent_of_share(accesses, weight, total, weights)
        });
        for Choice { from, to, spot } in &choices {
            loads[*from] -= spot.accesses;
            loads[*to] += spot.accesses;
        }
        (loads, choices.len())
    }

    #[test]
    fn round_evens_out_the_load_with_few_moves() {
        assert_eq!(round(&[&[10; 16], &[], &[], &[]], |_| ()), (vec![40; 4], 12));
        assert_eq!(round(&[&[50, 30, 10, 10], &[]], |_| ()), (vec![50, 50], 1));
        assert_eq!(round(&[&[10; 6], &[]], |sets| sets[1].weight = 2), (vec![20, 40], 4));
    }

    #[test]
    fn load_that_no_move_lowers_stays() {
        assert_eq!(round(&[&[100], &[]], |_| ()), (vec![100, 0], 0));
        assert_eq!(round(&[&[100, 10], &[]], |_| ()), (vec![100, 10], 1));
        assert_eq!(round(&[&[10, 10], &[10]], |_| ()), (vec![20, 10], 0));
    }

    #[test]
    fn replica_set_without_room_receives_nothing() {
        assert_eq!(round(&[&[10; 4], &[], &[]], |sets| sets[1].room = None), (vec![20, 0, 20], 2));
        let as_homes = |sets: &mut [Participant]| {
            sets[0].home_bytes = sets[0].movable.iter().map(|spot| (spot.first, 100)).collect();
            sets[1].room = Some(150);
        };
        assert_eq!(round(&[&[10; 4], &[]], as_homes), (vec![30, 10], 1));
    }
}
