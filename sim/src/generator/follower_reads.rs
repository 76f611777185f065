//! Reads on followers.
//!
//! Strict reads on followers need no operations of their own: the ordinary clients set
//! `read_preference`, and all checks apply unchanged. One additional client reads the registers
//! with `max_staleness`.

use basalt_core::runtime::Rng;

use crate::feature::Feature;
use crate::plan::{ClientPlan, Plan};
use crate::workload::Op;

/// The number of stale reads in a plan.
const STALE_READS: u64 = 100;

/// Adds the client with stale reads if `plan` reads from followers.
pub(super) fn add_to(plan: &mut Plan, rng: &mut Rng) {
    if plan.has(Feature::FollowerReads) {
        plan.clients.extend(stale_reader(plan, rng));
    }
}

/// Generates a client that reads the registers that `plan` writes, or `None` if it writes none.
fn stale_reader(plan: &Plan, rng: &mut Rng) -> Option<ClientPlan> {
    let ops = plan.clients.iter().flat_map(|client| &client.ops);
    let keys: Vec<u64> = ops
        .filter_map(|op| if let Op::Write { key, .. } = op { Some(*key) } else { None })
        .collect();
    let bound_ms = (rng.below(4) != 0).then(|| rng.range(10, 300));
    let read = |_| Some(Op::StaleRead { key: *rng.choose(&keys)?, bound_ms });
    let ops = (0..STALE_READS).map(read).collect::<Option<_>>()?;
    // A first client that stays on one instance has been placed where the faults are.
    let ClientPlan { dc, stays_on, .. } = plan.clients[0];
    let think_us = plan.chaos_ms * 1_000 / STALE_READS;
    Some(ClientPlan { dc, think_us, ops, followers: 0, stays_on })
}
