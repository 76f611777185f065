//! A link that stays slow while the lead goes to and fro.
//!
//! A request that is on its way to a leader is given up when another one leads, and sent again. Here it arrives after
//! all, when its first receiver leads once more:
//!
//! ```text
//!   leads       a ─────────────► b ────► a ─────────────► b ────► a …
//!   from c to a     ══ slow ══════════════►
//! ```
//! The leads of `b` last as long as a request to a lost leader is waited for and a little longer, so that there are
//! transactions with some statements done. Those of `a` last longer than the link takes.

use basalt_core::runtime::Rng;

use super::Kind;
use super::budget::shuffle;
use crate::plan::{Fault, Topology};

/// After a request to a lost leader was sent again, transactions have at least so long to come further, and twice that at
/// most.
const FURTHER_MS: u64 = 120;

/// Draws the faults of such a sequence, which lasts from its beginning to the end of all faults, and gives the instance
/// whose link is slow. `None` where nobody is left besides the two that lead.
pub fn draw(
    topology: &Topology,
    election_ms: u64,
    chaos_ms: u64,
    rng: &mut Rng,
) -> Option<(u16, Vec<Fault>)> {
    let mut nodes: Vec<u16> = (0..topology.copies() as u16).collect();
    shuffle(&mut nodes, rng);
    let [a, b, c, ..] = nodes[..] else { return None };
    let fault = |kind, at_ms, for_ms, nodes, peers, amount| {
        let for_ms = Some(for_ms);
        Fault { kind, at_ms, for_ms, nodes, peers, amount }
    };
    let begins_ms = rng.below(chaos_ms / 4 + 1);
    let short_ms = election_ms + FURTHER_MS;
    let slow_us = short_ms * 1_000 * 2;
    let slow = fault(Kind::NetDelay, begins_ms, chaos_ms - begins_ms, vec![c], vec![a], slow_us);
    let mut faults = vec![slow];
    let (mut at_ms, mut to) = (begins_ms, a);
    while at_ms < chaos_ms {
        // Odd amounts are of the rows, not of the ring.
        faults.push(fault(Kind::HandOver, at_ms, 1, vec![to], Vec::new(), 1));
        at_ms += if to == a { short_ms * 5 / 2 } else { short_ms + rng.below(FURTHER_MS) };
        to = if to == a { b } else { a };
    }
    Some((c, faults))
}
