//! Assigns arbiters to the replica sets that have an even number of members.
//!
//! An arbiter is useful only if it does not fail together with a member, so their failure domains
//! must be disjoint. It keeps a replica set until it is expelled, even while it is offline:
//! replacing it would need the same quorum that works without it.

use std::collections::BTreeMap;

use basalt_base::InstanceId;

use super::Step;
use super::cluster_view::GovernorView;
use crate::ring_entry::RingEntry;
use crate::topology::{Instance, ReplicasetState};

/// The maximum number of replica sets per arbiter, which logs the position of each of their
/// entries.
const WITNESSES_PER_ARBITER_MAX: usize = 100;

pub(super) fn plan(view: &GovernorView<'_>, steps: &mut Vec<Step>) {
    let ring = view.ring;
    if !ring.tiers.values().any(|tier| tier.is_arbiter) {
        return;
    }
    let is_available = |i: &&Instance| i.is_member() && i.is_online() && ring.is_arbiter(i);
    let arbiters: Vec<&Instance> = ring.instances.values().filter(is_available).collect();
    let ready = || ring.replicasets.values().filter(|set| set.state == ReplicasetState::Ready);
    let mut load: BTreeMap<InstanceId, usize> = BTreeMap::new();
    ready().filter_map(|set| set.arbiter).for_each(|id| *load.entry(id).or_default() += 1);
    for set in ready() {
        if ring.arbiter_of(set.id).is_some_and(Instance::is_member) {
            continue;
        }
        // After the replication factor has been raised, a first witness waits for the new members,
        // whose failure domains it must avoid.
        let is_wanted = ring.tier_of(set.id).is_some_and(|tier| {
            let is_complete = ring.members(set.id).count() == usize::from(tier.replication_factor);
            tier.needs_witnesses() && (is_complete || set.arbiter.is_some())
        });
        if !is_wanted && set.arbiter.is_none() {
            continue;
        }
        let is_independent = |arbiter: &&&Instance| {
            !ring.members(set.id).any(|own| own.failure_domain.overlaps(&arbiter.failure_domain))
        };
        let with_load = |arbiter: &&Instance| (load.get(&arbiter.id).map_or(0, |n| *n), arbiter.id);
        let best =
            arbiters.iter().filter(is_independent).map(with_load).min().filter(|_| is_wanted);
        let arbiter = best.filter(|(load, _)| *load < WITNESSES_PER_ARBITER_MAX).map(|(_, id)| id);
        if arbiter != set.arbiter {
            arbiter.into_iter().for_each(|id| *load.entry(id).or_default() += 1);
            steps.push(Step::ProposeRing(RingEntry::SetArbiter { set: set.id, arbiter }));
        }
    }
}
