//! Buckets: each replica set of a tier has as many as its weight asks for.
//!
//! ```text
//!   weights 1, 1, 1      3000 │ 0 │ 0         ──► 1000 │ 1000 │ 1000    some at a time, from who has most too many
//!   weights 1, 1, 0      1000 │ 1000 │ 1000   ──► 1500 │ 1500 │ 0       the last one is to end
//! ```
//!
//! One whose leader has no memory for more rows keeps what it has, and the others share the rest.
//!
//! The bucket of the global tables stays where it is until its replica set is to end, and leaves it last.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basalt_base::{BucketId, GroupId};

use super::Step;
use super::view::GovernorView;
use crate::parameters;
use crate::topology::ReplicasetState;

/// Bytes of rows that move in one step, unless a single bucket has more: nobody reads or writes them meanwhile.
const STEP_BYTES: u64 = 1 << 20;

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    let ring = view.ring;
    if !ring.config_bool(parameters::MOVE_BUCKETS) || ring.ddl.pending.is_some() {
        return;
    }
    // Rows of all tiers lie where those of the default one do.
    let Some(tier) = ring.tiers.values().find(|tier| tier.is_default) else { return };
    let mut counts = Counts::new();
    for set in ring.replicasets.values().filter(|set| set.tier == tier.name) {
        let is_ready = set.state == ReplicasetState::Ready
            && view.groups.get(&set.id).is_some_and(|facts| {
                facts.leader.is_some() && facts.schema == ring.catalog.schema_version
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
    // Whoever has no room leaves more to the others, of whom another may then lack some and have no room either.
    let weights = loop {
        let weights = total_weight(&counts);
        // Who is to end gives, whatever it holds.
        let is_out = |(set, (weight, count)): &(&GroupId, &(Option<u32>, u32))| {
            let is_to_take = weight.is_some_and(|w| w > 0 && *count < share(all, w, weights));
            is_to_take && has_no_room(view, **set)
        };
        let Some(out) = counts.iter().find(is_out).map(|(set, _)| *set) else { break weights };
        counts.entry(out).and_modify(|(weight, _)| *weight = None);
    };
    if weights == 0 {
        return;
    }
    let wanted = |weight: u32| share(all, weight, weights);
    // Who cannot be asked keeps what it has.
    let has_too_many = |(set, (weight, count)): (&GroupId, &(Option<u32>, u32))| {
        weight.map(|weight| (count.saturating_sub(wanted(weight)), *set))
    };
    let has_too_few = |(set, (weight, count)): (&GroupId, &(Option<u32>, u32))| {
        (wanted(weight.unwrap_or(0)).saturating_sub(*count), *set)
    };
    if let Some((Some(0), 0)) = counts.get(&ring.global_owner()) {
        let candidates = counts.iter().filter(|(set, (weight, _))| {
            weight.is_some_and(|w| w > 0) && !has_no_room(view, **set)
        });
        let taker = candidates.max_by_key(|(set, (_, count))| (*count, Reverse(**set)));
        let (from, global) = (ring.global_owner(), BucketId::GLOBAL.0);
        let give = |(to, _): (&GroupId, _)| Step::MoveBuckets {
            from,
            to: *to,
            first: global,
            last: global,
        };
        return steps.extend(taker.map(give));
    }
    let Some((surplus, from)) = counts.iter().filter_map(has_too_many).max() else { return };
    let Some((lack, to)) = counts.iter().map(has_too_few).max() else { return };
    let owned = counts.get(&from).map_or(0, |(_, count)| *count);
    let count = surplus.min(lack).min(step_buckets(view, from, owned)) as u16;
    let Some(((_, first), range)) = ranges.rev().find(|(_, range)| range.owner == from) else {
        return;
    };
    if count > 0 {
        let first = (*first).max(range.last - (count - 1));
        steps.push(Step::MoveBuckets { from, to, first, last: range.last });
    }
}

/// The weight of each replica set that can be asked, and how many buckets it has.
type Counts = BTreeMap<GroupId, (Option<u32>, u32)>;

fn total_weight(counts: &Counts) -> u32 {
    counts.values().filter_map(|(weight, _)| *weight).sum()
}

/// How many of all buckets a weight asks for.
fn share(all: u32, weight: u32, weights: u32) -> u32 {
    (all * weight).div_ceil(weights)
}

/// Whether the leader of a replica set would refuse rows.
fn has_no_room(view: &GovernorView<'_>, set: GroupId) -> bool {
    let leader = view.groups.get(&set).and_then(|facts| facts.leader);
    leader.and_then(|id| view.instances.get(&id)).is_some_and(|facts| facts.memory.is_nearly_full())
}

/// How many of the buckets that a replica set owns move in one step, by their average size.
fn step_buckets(view: &GovernorView<'_>, from: GroupId, owned: u32) -> u32 {
    let leader = view.groups.get(&from).and_then(|facts| facts.leader);
    let bytes =
        leader.and_then(|id| view.instances.get(&id)).map_or(0, |facts| facts.memory.counted);
    let per_bucket = (bytes / u64::from(owned.max(1))).max(1);
    (STEP_BYTES / per_bucket).clamp(1, view.ring.config_number(parameters::BUCKETS_AT_ONCE)) as u32
}
