//! A fault sequence that keeps one link slow while leadership alternates between two instances.
//!
//! When the leader changes, an instance abandons its in-flight request and resends it to the new
//! leader. In this sequence the original request still arrives, after its recipient has become
//! leader again:
//!
//! ```text
//!   leader      a ─────────────► b ────► a ─────────────► b ────► a …
//!   from c to a     ══ slow ══════════════►
//! ```
//!
//! Instance `b` leads for slightly longer than the timeout for a request to a lost leader, so that
//! some transactions are partly executed. Instance `a` leads for longer than the link delay.

use basalt_core::runtime::Rng;

use super::FaultKind;
use super::budget::shuffle;
use crate::plan::{Fault, Topology};

/// The minimum time that transactions get to make progress after a request is resent to the new
/// leader. The maximum is twice this.
const PROGRESS_MS: u64 = 120;

/// Generates faults that keep one link slow while leadership alternates between two instances,
/// until the end of the fault phase. Returns the instance that sends over the slow link and the
/// faults, or `None` if a replica set has fewer than three members.
pub fn generate(
    topology: &Topology,
    election_ms: u64,
    chaos_ms: u64,
    rng: &mut Rng,
) -> Option<(u16, Vec<Fault>)> {
    let mut nodes: Vec<u16> = (0..topology.replica_set_size() as u16).collect();
    shuffle(&mut nodes, rng);
    let [a, b, c, ..] = nodes[..] else { return None };
    let start_ms = rng.below(chaos_ms / 4 + 1);
    let short_ms = election_ms + PROGRESS_MS;
    let slow_us = short_ms * 1_000 * 2;
    let slow = Fault::between(FaultKind::NetDelay, start_ms, chaos_ms - start_ms, &[c], &[a]);
    let mut faults = vec![Fault { amount: slow_us, ..slow }];
    let (mut at_ms, mut to) = (start_ms, a);
    while at_ms < chaos_ms {
        // An odd amount targets the leader of a replica set instead of the ring's.
        faults.push(Fault::new(FaultKind::HandOver, at_ms, 1, &[to]));
        at_ms += if to == a { short_ms * 5 / 2 } else { short_ms + rng.below(PROGRESS_MS) };
        to = if to == a { b } else { a };
    }
    Some((c, faults))
}
