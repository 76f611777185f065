//! Bucket rebalancing: gives each replica set of a tier a share of the buckets proportional to its
//! weight.
//!
//! ```text
//!   weights 1, 1, 1   3000 │ 0 │ 0         ──► 1000 │ 1000 │ 1000   in steps
//!   weights 1, 1, 0   1000 │ 1000 │ 1000   ──► 1500 │ 1500 │ 0      the third is being drained
//! ```
//!
//! The replica sets with a surplus move buckets at the same time, one step each, as far as the
//! disks of the destinations have room. A replica set of which any replica is nearly out of memory,
//! or lacks the disk space for another bucket, keeps its buckets but receives no
//! more. The others share the rest.
//!
//! The buckets of a [home](crate::homes) count toward their owner's share, but move only as
//! [`home_placement`] decides. [Pinned](crate::bucket_moves) buckets go to their destination first.
//! Neither they nor busy buckets are chosen to even out the numbers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{BucketId, GroupId, TierBuckets};
use basalt_catalog::tier::Tier;
use basalt_runtime::memory::MemoryUse;

use super::Step;
use super::cluster_view::{DiskUse, GovernorView, ObservedInstance};
use super::home_placement::{self, Candidate, Transfer};
use crate::bucket_owners::BucketRange;
use crate::topology::ReplicasetState;
use crate::{RingEntry, RingState, parameters};

/// The target number of bytes moved per rebalancing step, exceeded only if a single bucket is
/// larger. Larger steps need fewer handovers, but more of the copy is repeated after a failure.
const STEP_BYTES_MAX: u64 = 128 << 20;
/// The concurrent steps together bring a destination at most its memory limit divided by this
/// number, because its memory use is checked only between steps.
const STEP_MEMORY_DIVISOR: u64 = 16;
/// The concurrent steps together bring a destination at most its available disk space divided by
/// this number, because the rows pass through the WAL and are not compacted yet.
const STEP_DISK_DIVISOR: u64 = 4;

/// Plans giving the buckets of each new tier to its first replica set that has the global tables.
pub(super) fn plan_assignments(ring: &RingState, steps: &mut Vec<Step>) {
    for tier in
        ring.tiers.values().filter(|tier| tier.founder.is_none() && !tier.buckets.is_empty())
    {
        let mut sets = ring.global_copies.iter().filter_map(|set| ring.replicasets.get(set));
        let founder = sets.find(|set| set.tier == tier.name && set.weight > 0);
        steps
            .extend(founder.map(|set| Step::ProposeRing(RingEntry::AssignBuckets { set: set.id })));
    }
}

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    for tier in view.ring.tiers.values().filter(|tier| tier.founder.is_some()) {
        if view.ring.tier_bool(parameters::MOVE_BUCKETS, &tier.name) {
            plan_tier(view, tier, steps);
        }
    }
}

fn plan_tier(view: &GovernorView<'_>, tier: &Tier, steps: &mut Vec<Step>) {
    let ring = view.ring;
    let at_once = ring.tier_number(parameters::BUCKETS_AT_ONCE, &tier.name) as u32;
    let mut shares = Shares::new();
    for set in ring.replicasets.values().filter(|set| set.tier == tier.name) {
        let is_ready = set.state == ReplicasetState::Ready
            && (set.is_leaving() || ring.global_copies.contains(&set.id))
            && view.groups.get(&set.id).is_some_and(|status| {
                status.leader.is_some() && status.schema_version == ring.catalog.schema_version
            });
        if is_ready {
            shares.insert(set.id, Share { weight: set.weight, owned: 0, quota: 0 });
        }
    }
    let ranges = ring.buckets.ranges_in(tier.buckets);
    for range in ranges {
        if let Some(share) = shares.get_mut(&range.owner) {
            share.owned += u32::from(range.count());
        }
    }
    let bucket_files =
        |(set, share): (&GroupId, &Share)| bucket_file_bytes(view, *set, share.owned);
    // A source sends at least one bucket, however small the steps are meant to be.
    let needed = shares.iter().map(bucket_files).max().unwrap_or(0) * STEP_DISK_DIVISOR;
    let is_full = |set| is_nearly_full(view, set) || available_disk(view, set) < needed;
    let homes = if tier.is_default { homes_in_use(ring) } else { Homes::new() };
    let hot = super::load_balancing::hot_buckets(view, tier);
    let mut moves = plan_homes(view, &homes, &shares, &hot, is_full);
    for next in plan_pins(ring, &homes, &shares).filter(|next| !is_full(next.transfer.to)) {
        moves.entry(next.transfer.from).or_insert(next);
    }
    // Excluding a full replica set raises the others' quotas, which can make another full replica
    // set a destination. Repeat until no destination is full.
    loop {
        assign_quotas(&mut shares, u32::from(tier.buckets.count()));
        let is_full_destination =
            |(set, share): &(&GroupId, &Share)| share.owned < share.quota && is_full(**set);
        let Some((&excluded, _)) = shares.iter().find(is_full_destination) else { break };
        shares.remove(&excluded);
    }
    for transfer in pair_transfers(&shares) {
        if let Some(range) = spare_buckets(ring, transfer.from, &homes, &hot) {
            let spread_over = shares[&transfer.from].owned;
            moves.entry(transfer.from).or_insert(Move { transfer, range, spread_over });
        }
    }
    let mut sources = BTreeMap::<GroupId, u64>::new();
    moves.retain(|_, Move { transfer: Transfer { to, .. }, .. }| {
        let count = sources.entry(*to).or_default();
        *count += 1;
        *count == 1 || *count * needed <= available_disk(view, *to)
    });
    for Move { transfer: Transfer { from, to, buckets }, range, spread_over } in
        moves.values().copied()
    {
        let senders = moves.values().filter(|other| other.transfer.to == to).count() as u64;
        let capacity = lowest_limit(view, to);
        let bytes = STEP_BYTES_MAX.min(capacity / STEP_MEMORY_DIVISOR / senders);
        let file_bytes = STEP_BYTES_MAX.min(available_disk(view, to) / STEP_DISK_DIVISOR / senders);
        let fitting = file_bytes.checked_div(bucket_file_bytes(view, from, spread_over));
        let count = step_buckets(view, from, spread_over, bytes)
            .min(fitting.map_or(u32::MAX, |count| count as u32))
            .clamp(1, buckets.min(at_once)) as u16;
        let (first, last) = (range.last.0 - (count.min(range.count()) - 1), range.last.0);
        steps.push(Step::MoveBuckets { from, to, first, last });
    }
}

/// A transfer, with the buckets from whose end its next step is taken.
#[derive(Clone, Copy, Debug)]
struct Move {
    transfer: Transfer,
    range: BucketRange,
    /// The number of buckets over which the source's data is assumed to be spread.
    spread_over: u32,
}

/// The homes that contain tables, each with the number of owners that its databases ask for.
type Homes = BTreeMap<TierBuckets, Option<u16>>;

fn homes_in_use(ring: &RingState) -> Homes {
    let mut homes = Homes::new();
    for home in ring.homes().into_values() {
        let wanted = homes.entry(home.buckets).or_default();
        *wanted = home.replica_sets.max(*wanted);
    }
    homes
}

/// Returns the moves that `homes` need, by source. `hot` are the busy buckets, and `is_full` tells
/// whether a replica set can receive no more.
fn plan_homes(
    view: &GovernorView<'_>,
    homes: &Homes,
    shares: &Shares,
    hot: &BTreeSet<BucketId>,
    is_full: impl Fn(GroupId) -> bool,
) -> BTreeMap<GroupId, Move> {
    let ranges = |home: &TierBuckets| view.ring.buckets.ranges_within(*home);
    let mut in_homes = BTreeMap::<GroupId, u32>::new();
    for range in homes.keys().flat_map(ranges) {
        *in_homes.entry(range.owner).or_default() += u32::from(range.count());
    }
    let (mut moves, mut replacements) = (BTreeMap::new(), Vec::new());
    for (home, wanted) in homes {
        if !ranges(home).all(|range| shares.contains_key(&range.owner)) {
            continue;
        }
        let owned_by = |set: GroupId| ranges(home).filter(move |range| range.owner == set);
        let owned = |set: GroupId| owned_by(set).map(|range| u32::from(range.count())).sum();
        let candidate = |(set, share): (&GroupId, &Share)| {
            let (bytes, home_bytes) = lasting_bytes(view, *set, *home);
            Candidate {
                set: *set,
                owned: owned(*set),
                owned_elsewhere: in_homes.get(set).copied().unwrap_or(0) - owned(*set),
                is_leaving: share.weight == 0,
                is_full: is_full(*set),
                limit: lowest_limit(view, *set),
                bytes,
                home_bytes,
            }
        };
        let candidates: Vec<Candidate> = shares.iter().map(candidate).collect();
        let to_move = |transfer: Transfer| Move {
            transfer,
            range: owned_by(transfer.from).last().expect("the source owns buckets"),
            // All of the source's data may be in this home.
            spread_over: owned(transfer.from),
        };
        let is_draining = candidates.iter().any(|set| set.is_leaving && set.owned > 0);
        let pin = view.ring.pin_among(home.first(), home.last());
        let pin = pin.filter(|pin| pin.first != pin.last && wanted.is_none());
        // A busy home does not move merely to even out the numbers of homes.
        let may_move =
            |next: &Transfer| pin.is_none() && (owned(next.to) > 0 || !hot.contains(&home.first()));
        let replacement = home_placement::next_replacement(&candidates).filter(may_move);
        if let Some(transfer) =
            pin.and_then(|pin| home_placement::next_toward_pin(&candidates, pin.to))
        {
            moves.entry(transfer.from).or_insert(to_move(transfer));
        } else if let Some(transfer) = replacement.filter(|_| wanted.is_none() && !is_draining) {
            replacements.push((owned(transfer.to) == 0, to_move(transfer)));
        } else if let Some(transfer) = home_placement::next_transfer(&candidates, *wanted) {
            moves.entry(transfer.from).or_insert(to_move(transfer));
        }
    }
    // A replacement that has begun is finished first.
    if let Some((_, next)) = replacements.into_iter().min_by_key(|(is_new, _)| *is_new) {
        moves.entry(next.transfer.from).or_insert(next);
    }
    moves
}

/// Returns the moves of the pinned buckets that have not arrived. A bucket of one of the `homes`
/// stays with that home.
fn plan_pins(ring: &RingState, homes: &Homes, shares: &Shares) -> impl Iterator<Item = Move> {
    ring.pins().filter_map(move |pin| {
        let is_in_home = homes.keys().any(|home| pin.overlaps(home.first(), home.last()));
        shares.get(&pin.to).filter(|share| share.weight > 0 && !is_in_home)?;
        let mut ranges = ring.buckets.ranges().iter();
        let away =
            ranges.find(|range| range.owner != pin.to && pin.overlaps(range.first, range.last))?;
        let range = BucketRange {
            first: away.first.max(pin.first),
            last: away.last.min(pin.last),
            ..*away
        };
        let transfer = Transfer { from: range.owner, to: pin.to, buckets: range.count().into() };
        Some(Move { transfer, range, spread_over: shares.get(&range.owner)?.owned })
    })
}

/// Returns the last run of buckets that the replica set `from` may give away to even out the
/// numbers. It has none of the `hot` buckets unless only those are left.
fn spare_buckets(
    ring: &RingState,
    from: GroupId,
    homes: &Homes,
    hot: &BTreeSet<BucketId>,
) -> Option<BucketRange> {
    let pins = ring.pins().filter(|pin| pin.to == from && ring.accepts_buckets(from));
    let pinned: BTreeSet<BucketId> =
        pins.flat_map(|pin| (pin.first.0..=pin.last.0).map(BucketId)).collect();
    let ranges = ring.buckets.ranges_in(ring.buckets_in_tier_of(from));
    let last_run = |is_kept: &dyn Fn(BucketId) -> bool| {
        let mut own = ranges.iter().rev().filter(|range| range.owner == from);
        own.find_map(|range| last_run_without(*range, homes, is_kept))
    };
    last_run(&|bucket| pinned.contains(&bucket) || hot.contains(&bucket))
        .or_else(|| last_run(&|bucket| pinned.contains(&bucket)))
}

/// Returns the last run of buckets in `range` that are in none of `homes` and are not kept.
fn last_run_without(
    mut range: BucketRange,
    homes: &Homes,
    is_kept: &dyn Fn(BucketId) -> bool,
) -> Option<BucketRange> {
    loop {
        let part = last_part_outside(range, homes)?;
        let mut buckets = (part.first.0..=part.last.0).rev().map(BucketId);
        if let Some(last) = buckets.find(|bucket| !is_kept(*bucket)) {
            let first = buckets.take_while(|bucket| !is_kept(*bucket)).last().unwrap_or(last);
            return Some(BucketRange { first, last, ..part });
        }
        if part.first == range.first {
            return None;
        }
        range.last = BucketId(part.first.0 - 1);
    }
}

/// Returns why the governor moves `bucket` from the replica set `from` to `to`, for the log.
pub fn reason_for_move(ring: &RingState, bucket: BucketId, from: GroupId, to: GroupId) -> String {
    match ring.pin_among(bucket, bucket).filter(|pin| pin.to == to) {
        Some(pin) => pin.reason.to_string(),
        None if !ring.accepts_buckets(from) => "the source is being drained".to_owned(),
        None if ring.homes().values().any(|home| home.buckets.contains(bucket)) => {
            "the placement of a home".to_owned()
        }
        None => "the source has more than its share of the buckets".to_owned(),
    }
}

/// Returns the last run of buckets in `range` that are in none of `homes`, if there is one.
fn last_part_outside(mut range: BucketRange, homes: &Homes) -> Option<BucketRange> {
    for home in homes.keys().rev() {
        if home.contains(range.last) {
            range.last = BucketId(home.first().0 - 1);
        } else if home.last() < range.last {
            range.first = range.first.max(BucketId(home.last().0 + 1));
            break;
        }
    }
    (range.first <= range.last).then_some(range)
}

/// The weight of a replica set, the number of buckets that it owns, and the number that it should.
#[derive(Clone, Copy, Debug)]
struct Share {
    weight: u32,
    owned: u32,
    quota: u32,
}

/// The replica sets that can take part in rebalancing. The others keep their buckets.
type Shares = BTreeMap<GroupId, Share>;

/// Divides `all` buckets among `shares` by the largest remainder method, so that the quotas add up
/// exactly. A tie goes to a replica set that already has the additional bucket.
fn assign_quotas(shares: &mut Shares, all: u32) {
    let weights: u64 = shares.values().map(|share| u64::from(share.weight)).sum();
    if weights == 0 {
        return shares.values_mut().for_each(|share| share.quota = share.owned);
    }
    let scaled = |share: &Share| u64::from(all) * u64::from(share.weight);
    shares.values_mut().for_each(|share| share.quota = (scaled(share) / weights) as u32);
    let left = all - shares.values().map(|share| share.quota).sum::<u32>();
    let mut ranked: Vec<&mut Share> = shares.values_mut().collect();
    ranked.sort_by_key(|share| Reverse((scaled(share) % weights, share.owned > share.quota)));
    ranked.into_iter().take(left as usize).for_each(|share| share.quota += 1);
}

/// Returns the next transfer of each replica set that has a surplus.
///
/// Surpluses and deficits are matched in the order of the replica sets, like two rows of intervals.
/// A finished step shortens both rows at the same place, so it never changes the destination of
/// another step, which may still be in progress.
fn pair_transfers(shares: &Shares) -> Vec<Transfer> {
    let deficits =
        shares.iter().map(|(set, share)| (*set, share.quota.saturating_sub(share.owned)));
    let mut deficits = deficits.filter(|(_, deficit)| *deficit > 0).peekable();
    let mut transfers: Vec<Transfer> = Vec::new();
    for (from, share) in shares {
        let mut surplus = share.owned.saturating_sub(share.quota);
        while surplus > 0
            && let Some((to, deficit)) = deficits.peek_mut()
        {
            let buckets = surplus.min(*deficit);
            if transfers.last().is_none_or(|last| last.from != *from) {
                transfers.push(Transfer { from: *from, to: *to, buckets });
            }
            (surplus, *deficit) = (surplus - buckets, *deficit - buckets);
            deficits.next_if(|(_, deficit)| *deficit == 0);
        }
    }
    transfers
}

/// Returns the memory use that the leader of a replica set has last reported.
fn leader_memory(view: &GovernorView<'_>, set: GroupId) -> Option<MemoryUse> {
    Some(view.instances.get(&view.groups.get(&set)?.leader?)?.memory)
}

/// Returns the memory of the lasting rows of `set`, and of those among them that are in `home`.
/// Without a report of them, all of the leader's accounted memory stands in for both.
pub(super) fn lasting_bytes(
    view: &GovernorView<'_>,
    set: GroupId,
    home: TierBuckets,
) -> (u64, u64) {
    match view.groups.get(&set).and_then(|status| status.rows.as_ref()) {
        Some(rows) => (rows.total, rows.by_home.get(&home).copied().unwrap_or(0)),
        None => leader_memory(view, set).map_or((0, 0), |memory| (memory.counted, memory.counted)),
    }
}

/// Returns the status of the reachable replicas of `set`.
fn replicas<'v>(
    view: &'v GovernorView<'_>,
    set: GroupId,
) -> impl Iterator<Item = &'v ObservedInstance> {
    let observed = view.ring.members(set).filter_map(|member| view.instances.get(&member.id));
    observed.filter(|replica| replica.reachable && replica.memory.limit > 0)
}

/// Returns the lowest memory limit among the replicas of `set`, or 0 if none is known.
pub(super) fn lowest_limit(view: &GovernorView<'_>, set: GroupId) -> u64 {
    replicas(view, set).map(|replica| replica.memory.limit).min().unwrap_or(0)
}

/// Returns the disk use of each replica of `set` that has reported one.
pub(super) fn disks(view: &GovernorView<'_>, set: GroupId) -> impl Iterator<Item = DiskUse> {
    view.ring.members(set).filter_map(|member| view.instances.get(&member.id)?.disk)
}

/// Returns the disk space, in bytes, that every replica of `set` has for further rows.
pub(super) fn available_disk(view: &GovernorView<'_>, set: GroupId) -> u64 {
    disks(view, set).map(|disk| disk.available).min().unwrap_or(u64::MAX)
}

/// Returns the average bytes that each of the `owned` buckets of `set` has in cold tables.
fn bucket_file_bytes(view: &GovernorView<'_>, set: GroupId, owned: u32) -> u64 {
    let bytes = disks(view, set).map(|disk| disk.sharded).max().unwrap_or(0);
    if owned == 0 { 0 } else { bytes.div_ceil(u64::from(owned)) }
}

/// Returns whether a replica set's leader, or a replica with a lower limit, is too low on memory to
/// accept more rows.
pub(super) fn is_nearly_full(view: &GovernorView<'_>, set: GroupId) -> bool {
    let Some(leader) = leader_memory(view, set) else { return false };
    let mut smaller = replicas(view, set).filter(|replica| replica.memory.limit < leader.limit);
    leader.is_nearly_full()
        || smaller.any(|replica| replica.memory.is_nearly_full() || replica.health.is_replica_full)
}

/// Returns how many buckets one rebalancing step should move out of the replica set `from`, which
/// has `owned` buckets. The count targets `step_bytes` at the average bucket size.
fn step_buckets(view: &GovernorView<'_>, from: GroupId, owned: u32, step_bytes: u64) -> u32 {
    let bytes = leader_memory(view, from).map_or(0, |memory| memory.counted);
    let per_bucket = (bytes / u64::from(owned.max(1))).max(1);
    u32::try_from(step_bytes / per_bucket).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn equal_weights(owned: &[u32]) -> Shares {
        let share = |owned: &u32| Share { weight: 1, owned: *owned, quota: 0 };
        (1..).map(GroupId).zip(owned.iter().map(share)).collect()
    }

    #[test]
    fn quotas_add_up_and_differ_by_at_most_one() {
        for sets in [1, 7, 667, 2_999] {
            let mut shares = equal_weights(&vec![0; sets]);
            assign_quotas(&mut shares, 3_000);
            let floor = 3_000 / sets as u32;
            assert!(shares.values().all(|share| (floor..=floor + 1).contains(&share.quota)));
            assert_eq!(shares.values().map(|share| share.quota).sum::<u32>(), 3_000);
        }
    }

    #[test]
    fn shared_buckets_are_taken_around_homes() {
        let home = |before| (TierBuckets::of_default_tier(before).next(10).unwrap(), None);
        let homes = Homes::from([home(0), home(20), home(30)]);
        let part = |first, last| {
            let range =
                BucketRange { first: BucketId(first), last: BucketId(last), owner: GroupId(1) };
            last_part_outside(range, &homes).map(|part| (part.first.0, part.last.0))
        };
        assert_eq!([part(1, 50), part(45, 50)], [Some((41, 50)), Some((45, 50))]);
        assert_eq!([part(1, 35), part(15, 40)], [Some((11, 20)), Some((15, 20))]);
        assert_eq!([part(1, 10), part(25, 35)], [None, None]);
    }

    #[test]
    fn remainder_stays_where_it_is() {
        let mut shares = equal_weights(&[3, 3, 4]);
        assign_quotas(&mut shares, 10);
        assert!(pair_transfers(&shares).is_empty());
    }

    #[test]
    fn sources_move_in_parallel_and_keep_their_destinations() {
        let pairs = |owned: &[u32]| {
            let mut shares = equal_weights(owned);
            assign_quotas(&mut shares, 3_000);
            pair_transfers(&shares).iter().map(|t| (t.from.0, t.to.0)).collect::<Vec<_>>()
        };
        assert_eq!(pairs(&[1_500, 1_500, 0, 0]), [(1, 3), (2, 4)]);
        assert_eq!(pairs(&[1_250, 1_500, 250, 0]), [(1, 3), (2, 4)]);
        assert_eq!(pairs(&[1_500, 1_000, 0, 500]), [(1, 3), (2, 4)]);
        assert_eq!(pairs(&[1_500, 1_500, 0]), [(1, 3), (2, 3)]);
    }
}
