//! Plans the copies of the global tables. A replica set gets one before its first bucket, and drops
//! it after its last.
//!
//! All copies are made from the oldest one, so that two sources never send to the same destination.
//! A copy is dropped only while a replica set that is not leaving has another. Leaving is
//! permanent, so the replica set that starts to leave last never drops its copy, however late a
//! step arrives.

use basalt_base::GroupId;
use std::collections::BTreeSet;

use super::Step;
use super::cluster_view::GovernorView;
use super::rebalance::is_nearly_full;
use crate::topology::{Replicaset, ReplicasetState};

/// Returns the next step that adds or drops a copy, if one is due.
pub(super) fn plan(view: &GovernorView<'_>) -> Option<Step> {
    let ring = view.ring;
    let source = *ring.global_copies.first()?;
    let stays = |set: &&Replicaset| {
        set.state == ReplicasetState::Ready
            && set.weight > 0
            && !ring.buckets_in_tier_of(set.id).is_empty()
    };
    let copies: BTreeSet<GroupId> = ring.global_copies.iter().copied().collect();
    let has_copy = |set: &&Replicaset| copies.contains(&set.id);
    let staying = || ring.replicasets.values().filter(stays);
    let can_receive = |set: &&Replicaset| {
        ring.may_rebalance(set.id) && is_up(view, set.id) && !is_nearly_full(view, set.id)
    };
    if let Some(to) = staying().filter(|set| !has_copy(set)).find(can_receive) {
        return is_up(view, source).then_some(Step::CopyGlobalTables { from: source, to: to.id });
    }
    staying().find(has_copy)?;
    // A destination rejects a second source if the first one has left a partial copy there.
    let is_needed = |set: &Replicaset| set.id == source && !staying().all(|set| has_copy(&set));
    let is_drained = |set: &&Replicaset| {
        set.is_leaving()
            && ring.may_rebalance(set.id)
            && !is_needed(set)
            && ring.buckets.ranges().iter().all(|range| range.owner != set.id)
    };
    let drained = ring.replicasets.values().filter(has_copy).find(is_drained)?;
    Some(Step::DropGlobalTables { set: drained.id })
}

/// Returns whether a replica set has a leader with the current schema.
fn is_up(view: &GovernorView<'_>, set: GroupId) -> bool {
    view.groups.get(&set).is_some_and(|status| {
        status.leader.is_some() && status.schema_version == view.ring.catalog.schema_version
    })
}
