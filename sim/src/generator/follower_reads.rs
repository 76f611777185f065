//! Reads on followers, which half of the plans with replicated data use in every scenario.
//!
//! Strict reads on followers need no operations of their own: the ordinary clients set
//! `read_preference`, and all checks apply unchanged. One additional client reads the registers with
//! `max_staleness`.

use basalt_core::runtime::Rng;

use crate::plan::{ClientPlan, FOLLOWER_READS, Plan};
use crate::workload::Op;

/// The number of stale reads in a plan.
const STALE_READS: u64 = 100;

/// Makes the clients of `plan` read from followers, if it has any and its seed selects it.
pub(super) fn add_to(plan: &mut Plan) {
    let rng = &mut Rng::from_u64(plan.seed).fork(&format!("plan/{}/followers", plan.scenario));
    if plan.topology.replica_set_size() == 1 || rng.below(2) == 0 {
        return;
    }
    plan.limits.insert(FOLLOWER_READS.to_owned(), 1);
    if let Some(sql) = &mut plan.sql {
        sql.reads_from_followers = true;
    }
    if let Some(client) = stale_reader(plan, rng) {
        plan.limits.entry("connections".to_owned()).and_modify(|max| *max += 1);
        plan.clients.push(client);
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
