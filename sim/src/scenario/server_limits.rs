//! Generates small sizes and short timeouts for the instances of an ordinary run.
//!
//! With the production values, a test table leaves a few rows in each of 3,000 buckets, every
//! commit fits in one log entry, and clients hang up before the server times out.

use basalt_core::runtime::Rng;

use super::max_rows;
use crate::faults::steps::{self, ProtocolStep, StepSchedule};
use crate::faults::{Damage, FaultKind};
use crate::plan::{
    BUCKETS, CLIENT_TIMEOUT_MS, ENTRY_ROWS, Fault, IN_DOUBT_MS, LEADER_WAIT_MS, PAGE_ROWS, Plan,
    ServerTimeouts,
};
use crate::workload::Op;

/// The maximum number of log entries and of pages that the largest table may need. Runs would
/// otherwise be slow, because each costs a round trip.
const ENTRIES_MAX: u64 = 32;
const PAGES_MAX: u64 = 8;
/// The minimum ratio of the in-doubt timeout to the largest one-way latency.
const IN_DOUBT_LATENCY_RATIO: u64 = 25;
/// How long a patient client waits for a response: more than two server timeouts, but less than
/// the bound on response times, because its connection may have died unnoticed.
const PATIENT_MS: u64 = 9_000;
/// The average interval between step faults.
const STEP_GAP_MS: u64 = 2_500;

/// Sets the bucket count and the rows per log entry and per page, each in some of the seeds.
pub(super) fn add_small_sizes(plan: &mut Plan, rng: &mut Rng) {
    let rows = max_rows(&plan.clients);
    let sets = plan.topology.nodes.len().div_ceil(plan.topology.replica_set_size()) as u64;
    let sizes = [
        (BUCKETS, sets * rng.range(4, 40), 3),
        (ENTRY_ROWS, rng.range(2, 32).max(rows / ENTRIES_MAX), 1),
        (PAGE_ROWS, rng.range(2, 32).max(rows / PAGES_MAX), 1),
    ];
    for (name, value, quarters) in sizes {
        // A large table keeps the production sizes, which bound the work of a turn.
        if rng.below(4) < quarters && value < 1_000 {
            plan.limits.insert(name.to_owned(), value);
        }
    }
}

/// Shortens the server's timeouts and makes the clients outwait them, in half of the seeds whose
/// faults all heal. Permanently slow links could make every request time out.
pub(super) fn add_short_timeouts(plan: &mut Plan, rng: &mut Rng) {
    let heals = |fault: &Fault| fault.for_ms.is_some() || fault.kind == FaultKind::Expel;
    let all_heal = plan.core.is_empty() && plan.faults.iter().all(heals);
    if plan.faults.is_empty() || !all_heal || rng.below(2) != 0 {
        return;
    }
    let farthest_us = plan.topology.latency_us.iter().flatten().max().copied().unwrap_or(0);
    let in_doubt_ms = rng.range(200, 1_000).max(farthest_us * IN_DOUBT_LATENCY_RATIO / 1_000);
    let timeouts = [
        (LEADER_WAIT_MS, rng.range(2_500, 4_000)),
        (IN_DOUBT_MS, in_doubt_ms),
        (CLIENT_TIMEOUT_MS, PATIENT_MS),
    ];
    plan.limits.extend(timeouts.map(|(name, ms)| (name.to_owned(), ms)));
}

/// Adds a few step faults to a third of the seeds whose faults heal without losing data.
pub(super) fn add_step_faults(plan: &mut Plan, rng: &mut Rng) {
    let is_mild = |fault: &Fault| fault.for_ms.is_some() && fault.kind.damage() == Damage::None;
    let is_suitable =
        !plan.faults.is_empty() && plan.core.is_empty() && plan.faults.iter().all(is_mild);
    if !is_suitable || plan.topology.nodes.len() == 1 || rng.below(3) != 0 {
        return;
    }
    let mut steps = ProtocolStep::OF_FORWARDING.to_vec();
    if plan.topology.has_several_sets() {
        steps.extend([ProtocolStep::OF_TRANSACTIONS, ProtocolStep::OF_MIGRATIONS].concat());
    }
    if plan.has_op(|op| matches!(op, Op::Schema { .. })) {
        steps.extend(ProtocolStep::OF_SCHEMA_CHANGES);
    }
    let timeout_ms = ServerTimeouts::of(&plan.limits).leader_wait_ms;
    let schedule =
        StepSchedule { steps: &steps, chaos_ms: plan.chaos_ms, gap_ms: STEP_GAP_MS, timeout_ms };
    let faults = steps::generate(schedule, &plan.topology, rng);
    plan.faults.extend(faults);
}
