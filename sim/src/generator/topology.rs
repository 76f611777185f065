//! Generates the instances of a cluster and the latencies between them.

use basalt_core::runtime::Rng;

use crate::feature::Feature::*;
use crate::feature::Features;
use crate::plan::{NodeTier, Topology};

pub(super) fn generate(features: &Features, rng: &mut Rng) -> Topology {
    let has = |feature| features.contains(&feature);
    let factors: &[u8] = match (has(Replicated), has(Sharded)) {
        (false, _) => &[1],
        (_, false) if has(EvenReplicas) => &[2, 4],
        _ if has(EvenReplicas) || has(Arbiter) => &[2],
        (_, false) if has(Mixed) => &[3, 3, 5],
        _ => &[3],
    };
    let sets: &[u8] = match (has(Sharded), has(Replicated)) {
        (false, _) => &[1],
        _ if has(PartialSet) => &[1, 1, 2],
        (_, true) if has(Paced) => &[2, 2, 2, 2, 3],
        (_, true) => &[2],
        _ if has(CatalogOutage) => &[3],
        _ if has(Tiers) => &[2, 4, 5],
        _ if has(Paced) => &[2, 2, 3, 3, 5, 8],
        _ => &[2, 3, 3],
    };
    let [replication_factor, sets] =
        [factors, sets].map(|all| *rng.choose(all).expect("not empty"));
    let count = sets * replication_factor + if has(PartialSet) { rng.range(1, 2) as u8 } else { 0 };
    let dcs = if has(Distant) || has(Sites) || count > 1 && !has(Paced) { 3 } else { 1 };
    let mut nodes: Vec<u8> = (0..count).map(|k| k % dcs).collect();
    let mut tiers = Vec::new();
    if has(Tiers) {
        let order = [NodeTier::Default, NodeTier::Cold, NodeTier::Cold, NodeTier::Default];
        let of_set = |set: u8| order.get(usize::from(set)).copied().unwrap_or(NodeTier::Compute);
        tiers = (0..count).map(|k| of_set(k / replication_factor)).collect();
    } else if has(Arbiter) {
        nodes = (0..count).map(|k| k % 2).chain([2]).collect();
        tiers = (0..count).map(|_| NodeTier::Default).chain([NodeTier::Arbiter]).collect();
    }
    Topology { nodes, replication_factor, latency_us: latencies(features, dcs.into(), rng), tiers }
}

/// Draws unequal latencies, which let a message overtake an earlier one that takes another route.
fn latencies(features: &Features, dcs: usize, rng: &mut Rng) -> Vec<Vec<u64>> {
    let has = |feature| features.contains(&feature);
    let mut latency_us = vec![vec![0; dcs]; dcs];
    for (from, to) in (0..dcs).flat_map(|from| (0..=from).map(move |to| (from, to))) {
        let one_way_us = if has(Distant) && from != to {
            rng.range(300, 40_000)
        } else if has(Paced) {
            rng.range(30, 300)
        } else {
            // Without think time, latency determines the number of operations. A distributed
            // transaction needs several times as many round trips.
            rng.range(1_500, 5_000) / if has(Sharded) || has(Arbiter) { 2 } else { 1 }
        };
        latency_us[from][to] = one_way_us;
        latency_us[to][from] = one_way_us;
    }
    latency_us
}
