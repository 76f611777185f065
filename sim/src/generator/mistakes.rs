//! Generates the mistake of an [operator](crate::world::operator). A run has at most one.

use basalt_core::runtime::Rng;

use super::faults::has_budget_for_damage;
use crate::faults::FaultKind::*;
use crate::faults::{FaultArea, FaultBudget, FaultKind};
use crate::feature::Dimension;
use crate::feature::Feature::*;
use crate::plan::{Fault, Limit, Plan};
use crate::world::operator::ballast;

/// The extension of the fault phase in which the cluster reacts to its ballast.
const BALLAST_MS: u64 = 4_000;
/// The longer extension in which the governor replaces a leader without memory or disk space.
const FULL_LEADER_MS: u64 = 21_000;

/// Returns one of the mistakes that the cluster of `plan` must survive.
pub(super) fn generate(plan: &Plan, budget: &FaultBudget, rng: &mut Rng) -> Option<Fault> {
    let candidates = |kind| budget.candidates(kind, &plan.topology);
    let mut kinds = FaultKind::ALL.to_vec();
    kinds.retain(|kind| !candidates(*kind).is_empty());
    let weighted: Vec<_> =
        kinds.into_iter().flat_map(|kind| vec![kind; weight(kind, plan)]).collect();
    let kind = *rng.choose(&weighted)?;
    let (node, half_ms) = (*rng.choose(&candidates(kind))?, plan.chaos_ms / 2);
    let (at_ms, for_ms, amount) = match kind {
        ProcessCopied => (rng.below(half_ms), rng.range(1_000, 12_000), rng.range(1, 2)),
        ClockDaysAhead => (rng.below(half_ms), rng.range(50, half_ms), rng.range(10, 30)),
        // Lower the limit at once, so that the replica can lead before the ballast fills it.
        ProcessLowMemory if plan.has(Ballast) && rng.below(4) > 0 => {
            (0, plan.chaos_ms, rng.range(20, 50))
        }
        // A later restart finds rows that may exceed the new limit.
        ProcessLowMemory => (rng.below(2) * half_ms, plan.chaos_ms, rng.range(20, 70)),
        // The first instance usually leads the ring. It notices a full disk only if it writes, so
        // the disk fills up when the ballast is complete.
        DiskFull => return Some(Fault::new(kind, plan.chaos_ms + 1_000, plan.chaos_ms, &[0])),
        DiskStall => return Some(Fault::new(kind, 0, 2 * plan.chaos_ms, &[node.max(1)])),
        // A firewall drops every message that one instance sends.
        NetOneWay => {
            let peers: Vec<u16> = candidates(kind).into_iter().filter(|to| *to != node).collect();
            return Some(Fault::between(kind, rng.below(300), plan.chaos_ms, &[node], &peers));
        }
        ProcessRolledBack => (0, rng.range(50, half_ms), 1),
        _ => (rng.below(half_ms), rng.range(50, 1_000), 1),
    };
    Some(Fault { amount, ..Fault::new(kind, at_ms, for_ms, &[node]) })
}

/// Returns how often `kind` is among the choices for `plan`. A mistake that few plans can have is
/// favored in those.
fn weight(kind: FaultKind, plan: &Plan) -> usize {
    let families = plan.features.iter().filter(|feature| feature.dimension() == Dimension::Faults);
    let (is_alone, is_tight) =
        (families.count() == 1, plan.limits.contains_key(&Limit::MemoryBytes) || plan.has(Ballast));
    let can_spare_replica = plan.topology.tolerated_failures() > 0
        && !plan.topology.has_arbiter()
        && ![Upgrade, Membership, Permanent, PartialHealing, BeyondBudget]
            .iter()
            .any(|feature| plan.has(*feature));
    match kind {
        ClockDaysAhead if plan.has(Backup) => 4,
        ProcessLostWalEnd => 2 * usize::from(has_budget_for_damage(plan)),
        ProcessLowMemory
            if is_tight && can_spare_replica && !plan.has(Disks) && !plan.has(Processes) =>
        {
            16
        }
        // Clients that expect no shortage of memory must not depend on the replica.
        ProcessLowMemory => 3 * usize::from(can_spare_replica && is_alone),
        // A change of leader before the rollback is noticed could lose commits.
        ProcessRolledBack => {
            3 * usize::from(
                can_spare_replica && is_alone && plan.is_one_plain_set() && !plan.has(Controls),
            )
        }
        DiskFull | DiskStall => 6 * usize::from(plan.has(Shortage) && can_spare_replica),
        NetOneWay => usize::from(plan.topology.nodes.len() > 1),
        _ => usize::from(kind.area() == FaultArea::Operator),
    }
}

/// Sets the limits for the ballast, if `plan` has any. A shortage also extends the fault phase, and
/// a long lack of memory or disk space on one instance then lasts until its end.
pub(super) fn fit_to_ballast(plan: &mut Plan, rng: &mut Rng) {
    if plan.has(Ballast) {
        plan.limits.extend(ballast::limits(rng));
    }
    if !plan.has(Shortage) {
        return;
    }
    let mut extra_ms = BALLAST_MS;
    for fault in &mut plan.faults {
        if matches!(fault.kind, ProcessLowMemory | DiskFull) && fault.for_ms >= Some(BALLAST_MS / 2)
        {
            (fault.for_ms, extra_ms) = (Some(plan.chaos_ms + FULL_LEADER_MS), FULL_LEADER_MS);
        }
    }
    plan.chaos_ms += extra_ms;
}
