//! The plans that test a plugin. They have the clusters and faults of the hot scenarios, and the
//! plugin's clients in place of theirs.

use basalt_core::plugin::abi::simulation::SimulationSpec;
use basalt_core::runtime::Rng;

use super::hot::{self, Stress};
use super::{Capabilities, Scenario, Shape};
use crate::plan::{Plan, SLICE_ROWS};

const STRESSES: [Stress; 5] =
    [Stress::Commit, Stress::Failover, Stress::Delays, Stress::Disk, Stress::Moves];
/// The time that clients have after the faults, which includes the wait for eventual conditions.
const HEAL_MS: u64 = 180_000;

/// Generates the plan that tests the plugin of `spec` with `seed`.
pub fn plugin_plan(spec: SimulationSpec, seed: u64, capabilities: Capabilities) -> Plan {
    let (name, stress) = match (spec.has_tiers, spec.has_faults) {
        (true, _) => ("plugin-tiers", if seed % 4 == 3 { Stress::Arbiter } else { Stress::Tiers }),
        (false, true) => ("plugin", STRESSES[seed as usize % STRESSES.len()]),
        (false, false) => ("plugin", Stress::Calm),
    };
    let scenario = Scenario { shape: Shape::Plugin, ..Scenario::hot(name, stress, "") };
    let mut plan = hot::plan(&scenario, stress, seed, capabilities);
    plan.clients.clear();
    plan.faults.retain(|fault| fault.for_ms.is_some() || fault.unavailable_nodes().is_empty());
    // The plugin's tables may be large, and time passes between slices.
    plan.limits.remove(SLICE_ROWS);
    if matches!(stress, Stress::Commit | Stress::Tiers)
        && plan.topology.has_several_sets()
        && Rng::from_u64(seed).fork("routed").below(2) == 0
    {
        plan.faults = hot::forwarding_faults(&plan);
    }
    plan.faults.retain(|_| spec.has_faults);
    // Rare paths include spurious errors.
    plan.buggify &= spec.has_faults;
    Plan { heal_ms: HEAL_MS, plugin: Some(spec), ..plan }
}
