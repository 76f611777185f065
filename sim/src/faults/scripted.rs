//! Scripted fault sequences on a leader's links, for bugs that no single fault exposes.
//!
//! ```text
//!   stale lease   responses to the leader are delayed ──► then its outgoing messages are dropped
//!   long outage   the leader is isolated ═══════════════► meanwhile the others compact their logs
//!   storm         the current leader is isolated briefly and repeatedly
//! ```
//!
//! The default `amount` is odd, so these faults target the leader of a replica set, not the ring's.

use basalt_core::runtime::Rng;

use super::FaultKind;
use super::budget::shuffle;
use crate::plan::{Fault, Topology};

/// Picks an instance to become the leader of a replica set, and returns it with all other
/// instances.
fn leader_and_others(topology: &Topology, rng: &mut Rng) -> (u16, Vec<u16>) {
    let mut nodes: Vec<u16> = (0..topology.replica_set_size() as u16).collect();
    shuffle(&mut nodes, rng);
    let leader = nodes[0];
    (leader, (0..topology.nodes.len() as u16).filter(|node| *node != leader).collect())
}

/// Generates rounds that make an instance leader, delay the responses to it, and then drop its
/// outgoing messages. This tests that a lease is measured from when the leader sent its request,
/// not from when the response arrived.
pub fn stale_lease(
    topology: &Topology,
    election_ms: u64,
    chaos_ms: u64,
    rng: &mut Rng,
) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut at_ms = rng.below(chaos_ms / 4 + 1);
    while at_ms < chaos_ms {
        let (leader, others) = leader_and_others(topology, rng);
        let slow_ms = election_ms * 3;
        let delay_us = rng.range(election_ms * 300, election_ms * 900);
        let delay =
            Fault::between(FaultKind::NetDelay, at_ms + election_ms, slow_ms, &others, &[leader]);
        let cut_at_ms = at_ms + election_ms * 2 + rng.below(election_ms + 1);
        faults.extend([
            Fault::new(FaultKind::HandOver, at_ms, 1, &[leader]),
            Fault { amount: delay_us, ..delay },
            Fault::between(FaultKind::NetOneWay, cut_at_ms, election_ms * 3, &[leader], &others),
        ]);
        at_ms += election_ms * 8 + rng.below(500);
    }
    faults
}

/// Generates faults that make an instance leader and then isolate it for much of a fault phase of
/// `chaos_ms`, so that it needs a snapshot to catch up.
pub fn long_outage(topology: &Topology, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let (leader, others) = leader_and_others(topology, rng);
    let at_ms = rng.below(chaos_ms / 4 + 1);
    let for_ms = (chaos_ms - at_ms) * rng.range(5, 9) / 10;
    vec![
        Fault::new(FaultKind::HandOver, at_ms, 1, &[leader]),
        Fault::between(FaultKind::NetHalves, at_ms + 200, for_ms, &[leader], &others),
    ]
}

/// Generates leadership transfers around a replica set, each with delays on the links to the old
/// leader. The new leader then serves before the old one learns that it has been replaced.
pub fn unnoticed_transfers(topology: &Topology, election_ms: u64, chaos_ms: u64) -> Vec<Fault> {
    let members: Vec<u16> = (0..topology.replica_set_size() as u16).collect();
    let rounds = (0..chaos_ms).step_by(3 * election_ms as usize).zip(0..);
    let round = |(at_ms, k): (u64, usize)| {
        let [old, new] = [k, k + 1].map(|k| members[k % members.len()]);
        let delay = Fault::between(FaultKind::NetDelay, at_ms, 2 * election_ms, &members, &[old]);
        let transfer = Fault::new(FaultKind::HandOver, at_ms + 1, 1, &[new]);
        [Fault { amount: election_ms * 400, ..delay }, transfer]
    };
    rounds.flat_map(round).collect()
}

/// Generates duplicates on all links for a whole fault phase of `chaos_ms`. In half of the plans,
/// the links also lose and reorder a few messages.
pub fn unreliable_links(topology: &Topology, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let all: Vec<u16> = (0..topology.nodes.len() as u16).collect();
    let on_all = |kind, amount| Fault { amount, ..Fault::between(kind, 0, chaos_ms, &all, &all) };
    let mut faults = vec![on_all(FaultKind::NetDuplicate, rng.range(100_000, 500_000))];
    if rng.below(2) == 0 {
        faults.push(on_all(FaultKind::NetDrop, rng.range(2_000, 20_000)));
        faults.push(on_all(FaultKind::NetReorder, rng.range(10_000, 100_000)));
    }
    faults
}

/// The interval at which [`storm`] cuts the current leader off from the network, in milliseconds.
const STORM_EVERY_MS: u64 = 500;

/// Generates an election storm: a brief isolation of the current leader every `STORM_EVERY_MS`,
/// over a fault phase of `chaos_ms`.
pub fn storm(chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let start_times = (1..).map(|k| k * STORM_EVERY_MS).take_while(|at_ms| *at_ms < chaos_ms);
    let isolation = |at_ms| {
        let for_ms = rng.range(50, 400);
        Fault::new(FaultKind::NetIsolateLeader, at_ms + rng.below(100), for_ms, &[0])
    };
    start_times.map(isolation).collect()
}
