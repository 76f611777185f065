//! Bucket rebalancing: gives each replica set of a tier a share of the buckets proportional to its
//! weight.
//!
//! ```text
//!   weights 1, 1, 1   3000 │ 0 │ 0         ──► 1000 │ 1000 │ 1000   in steps, largest surplus first
//!   weights 1, 1, 0   1000 │ 1000 │ 1000   ──► 1500 │ 1500 │ 0      the third is being drained
//! ```
//!
//! A replica set whose leader is nearly out of memory keeps its buckets but receives no more, and
//! the others share the rest.

use std::collections::BTreeMap;

use basalt_base::GroupId;

use super::Step;
use super::cluster_view::GovernorView;
use crate::parameters;
use crate::topology::ReplicasetState;

/// The target number of bytes moved per rebalancing step, exceeded only if a single bucket is
/// larger. It is small because the moving rows cannot be read or written during the step.
const STEP_BYTES: u64 = 1 << 20;

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    let ring = view.ring;
    if !ring.config_bool(parameters::MOVE_BUCKETS) {
        return;
    }
    // The rows of all tiers are placed according to the default tier's bucket map.
    let Some(tier) = ring.tiers.values().find(|tier| tier.is_default) else { return };
    let mut counts = BucketCounts::new();
    for set in ring.replicasets.values().filter(|set| set.tier == tier.name) {
        let is_ready = set.state == ReplicasetState::Ready
            && (set.is_leaving() || ring.global_copies.contains(&set.id))
            && view.groups.get(&set.id).is_some_and(|status| {
                status.leader.is_some() && status.schema_version == ring.catalog.schema_version
            });
        counts.insert(set.id, (is_ready.then_some(set.weight), 0));
    }
    let ranges = ring.buckets.iter().filter(|((name, _), _)| *name == tier.name);
    for ((_, first), range) in ranges.clone() {
        if let Some((_, count)) = counts.get_mut(&range.owner) {
            *count += u32::from(range.last - first) + 1;
        }
    }
    let all = u32::from(tier.bucket_count);
    // Excluding a full replica set raises the others' shares, which can make another full replica
    // set a destination. Repeat until no destination is full.
    let weights = loop {
        let weights = total_weight(&counts);
        // A replica set with weight 0 is never excluded, because it must be drained even if it is
        // full.
        let must_exclude = |(set, (weight, count)): &(&GroupId, &(Option<u32>, u32))| {
            let is_destination = weight.is_some_and(|w| w > 0 && *count < share(all, w, weights));
            is_destination && is_nearly_full(view, **set)
        };
        let Some(excluded) = counts.iter().find(must_exclude).map(|(set, _)| *set) else {
            break weights;
        };
        counts.entry(excluded).and_modify(|(weight, _)| *weight = None);
    };
    if weights == 0 {
        return;
    }
    let target = |weight: u32| share(all, weight, weights);
    // A replica set that is unavailable or excluded keeps its buckets.
    let surplus_of = |(set, (weight, count)): (&GroupId, &(Option<u32>, u32))| {
        weight.map(|weight| (count.saturating_sub(target(weight)), *set))
    };
    let deficit_of = |(set, (weight, count)): (&GroupId, &(Option<u32>, u32))| {
        (target(weight.unwrap_or(0)).saturating_sub(*count), *set)
    };
    let Some((surplus, from)) = counts.iter().filter_map(surplus_of).max() else { return };
    let Some((deficit, to)) = counts.iter().map(deficit_of).max() else { return };
    let owned = counts.get(&from).map_or(0, |(_, count)| *count);
    let count = surplus.min(deficit).min(step_buckets(view, from, owned)) as u16;
    let Some(((_, first), range)) = ranges.rev().find(|(_, range)| range.owner == from) else {
        return;
    };
    if count > 0 {
        let first = (*first).max(range.last - (count - 1));
        steps.push(Step::MoveBuckets { from, to, first, last: range.last });
    }
}

/// The weight and bucket count of each replica set. The weight is `None` if the replica set cannot
/// take part in rebalancing.
type BucketCounts = BTreeMap<GroupId, (Option<u32>, u32)>;

fn total_weight(counts: &BucketCounts) -> u32 {
    counts.values().filter_map(|(weight, _)| *weight).sum()
}

/// Returns how many of `all` buckets a replica set with `weight` should own, rounded up. `weights`
/// is the total weight of the replica sets that share the buckets.
fn share(all: u32, weight: u32, weights: u32) -> u32 {
    (all * weight).div_ceil(weights)
}

/// Returns whether a replica set's leader is too low on memory to accept more rows.
pub(super) fn is_nearly_full(view: &GovernorView<'_>, set: GroupId) -> bool {
    let leader = view.groups.get(&set).and_then(|status| status.leader);
    leader
        .and_then(|id| view.instances.get(&id))
        .is_some_and(|status| status.memory.is_nearly_full())
}

/// Returns how many buckets one rebalancing step should move out of the replica set `from`, which
/// has `owned` buckets. The count targets [`STEP_BYTES`] at the average bucket size, and is between
/// 1 and `governor_buckets_at_once`.
fn step_buckets(view: &GovernorView<'_>, from: GroupId, owned: u32) -> u32 {
    let leader = view.groups.get(&from).and_then(|status| status.leader);
    let bytes =
        leader.and_then(|id| view.instances.get(&id)).map_or(0, |status| status.memory.counted);
    let per_bucket = (bytes / u64::from(owned.max(1))).max(1);
    (STEP_BYTES / per_bucket).clamp(1, view.ring.config_number(parameters::BUCKETS_AT_ONCE)) as u32
}
