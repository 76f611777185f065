//! Faults that only together show anything, one after the other on the links of one instance that leads.
//!
//! ```text
//!   stale lease     answers to the leader are slow ──► then nobody hears it any more, and it hears them still
//!   cut off         the leader is alone ═══════════════════════════════► the others have cut their logs meanwhile
//!   storm           the leader is alone for a moment, again and again, whoever leads
//! ```

use basalt_core::runtime::Rng;

use super::Kind;
use super::budget::shuffle;
use crate::plan::{Fault, Topology};

fn fault(kind: Kind, at_ms: u64, for_ms: u64, (nodes, peers): (&[u16], &[u16])) -> Fault {
    let (nodes, peers) = (nodes.to_vec(), peers.to_vec());
    // Odd amounts are of the rows, not of the ring.
    Fault { kind, at_ms, for_ms: Some(for_ms), nodes, peers, amount: 1 }
}

/// An instance of a replica set that is to lead, and all others.
fn leader_and_others(topology: &Topology, rng: &mut Rng) -> (u16, Vec<u16>) {
    let mut nodes: Vec<u16> = (0..topology.copies() as u16).collect();
    shuffle(&mut nodes, rng);
    let leader = nodes[0];
    (leader, (0..topology.nodes.len() as u16).filter(|node| *node != leader).collect())
}

/// Has an instance lead whose questions are answered late, and then not heard: how long its lease lasts must follow
/// from when it asked.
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
        let late_us = rng.range(election_ms * 300, election_ms * 900);
        let delay = fault(Kind::NetDelay, at_ms + election_ms, slow_ms, (&others, &[leader]));
        let deaf_at_ms = at_ms + election_ms * 2 + rng.below(election_ms + 1);
        faults.extend([
            fault(Kind::HandOver, at_ms, 1, (&[leader], &[])),
            Fault { amount: late_us, ..delay },
            fault(Kind::NetOneWay, deaf_at_ms, election_ms * 3, (&[leader], &others)),
        ]);
        at_ms += election_ms * 8 + rng.below(500);
    }
    faults
}

/// Leaves a leader alone for most of the time, so that only a snapshot can bring it back.
pub fn cut_off(topology: &Topology, chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let (leader, others) = leader_and_others(topology, rng);
    let at_ms = rng.below(chaos_ms / 4 + 1);
    let for_ms = (chaos_ms - at_ms) * rng.range(5, 9) / 10;
    vec![
        fault(Kind::HandOver, at_ms, 1, (&[leader], &[])),
        fault(Kind::NetHalves, at_ms + 200, for_ms, (&[leader], &others)),
    ]
}

/// How often the leader is cut off in a storm.
const STORM_EVERY_MS: u64 = 500;

/// Cuts off whoever leads the rows, every half second.
pub fn storm(chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let gusts = (1..).map(|k| k * STORM_EVERY_MS).take_while(|at_ms| *at_ms < chaos_ms);
    let gust = |at_ms| {
        let for_ms = rng.range(50, 400);
        fault(Kind::NetIsolateLeader, at_ms + rng.below(100), for_ms, (&[0], &[]))
    };
    gusts.map(gust).collect()
}
