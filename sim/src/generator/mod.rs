//! Generates a plan from a seed.
//!
//! The seed first draws a set of [features](crate::feature). The topology, clients, limits and
//! faults then follow from those features, each from its own random stream. A [`Recipe`] can
//! require or forbid features, and a [`Preset`] is a named recipe.
//!
//! Most runs are *dense*: clients never pause, and sizes and timeouts are so small that a few rows
//! and a few hundred milliseconds cross every boundary. Two operations then often meet a fault at
//! the same row. A *paced* run is longer, and its timeouts are closer to those of production.

mod arbiter;
mod cold_tables;
mod deviations;
mod faults;
pub mod features;
mod feed;
mod follower_reads;
mod limits;
mod mistakes;
mod scenario;
mod topology;
mod workloads;

use arbitrary::Unstructured;
use basalt_core::plugin::abi::simulation::SimulationSpec;
use basalt_core::runtime::Rng;

use crate::feature::Feature::{self, *};
use crate::feature::Features;
use crate::plan::{FORMAT, Plan, Recipe};
pub(crate) use workloads::add_to as add_workloads;

/// A named set of features that every seed has. The seed draws all others.
#[derive(Clone, Copy, Debug)]
pub struct Preset {
    pub name: &'static str,
    pub features: &'static [Feature],
}

pub const PRESETS: &[Preset] = &[
    Preset { name: "swarm", features: &[] },
    Preset { name: "replication", features: &[Replicated, Network, Processes] },
    Preset { name: "storage", features: &[Disks, ColdTables, SmallFiles] },
    Preset { name: "commit", features: &[Sharded, Steps] },
    Preset { name: "rebalance", features: &[Moves] },
    Preset { name: "sql", features: &[Shared, Programs] },
    Preset { name: "feed", features: &[Feed] },
];

/// Generates the plan for `seed`.
///
/// # Errors
/// Fails if `recipe` contradicts itself.
pub fn generate(recipe: &Recipe, seed: u64) -> Result<Plan, String> {
    let root = &Rng::from_u64(seed).fork(&format!("plan/{}", crate::feature::names(&recipe.with)));
    let features = features::draw(recipe, &mut root.fork("features"))?;
    let mut plan = Plan {
        format: FORMAT,
        seed,
        recipe: recipe.clone(),
        chaos_ms: chaos_ms(&features, &mut root.fork("length")),
        heal_ms: heal_ms(&features),
        topology: topology::generate(&features, &mut root.fork("topology")),
        features,
        ..Plan::default()
    };
    workloads::add_to(&mut plan, &root.fork("workloads"));
    limits::add_to(&mut plan, &mut root.fork("limits"));
    faults::add_to(&mut plan, &root.fork("faults"));
    // These come last, because some families of faults add clients and place them.
    follower_reads::add_to(&mut plan, &mut root.fork("followers"));
    cold_tables::add_to(&mut plan, &mut root.fork("cold"));
    limits::fit_to_clients(&mut plan, &mut root.fork("connections"));
    mistakes::fit_to_ballast(&mut plan, &mut root.fork("ballast"));
    Ok(plan)
}

/// Generates the plan that tests the plugin of `spec` with `seed`. The plugin has the cluster to
/// itself, and its tables may be large.
pub fn plugin_plan(spec: SimulationSpec, seed: u64) -> Plan {
    let mut recipe = Recipe::with(&[Plugin]);
    recipe
        .without
        .extend(Feature::ALL.iter().filter(|feature| feature.is_workload() && **feature != Plugin));
    recipe.without.extend([Backup, LiveCopy]);
    recipe.without.extend([Paced, SmallSlices, ColdTables, FollowerReads, Upgrade, Passwords]);
    if spec.has_tiers {
        recipe.with.insert(if seed % 4 == 3 { Arbiter } else { Tiers });
    } else {
        recipe.without.extend([Arbiter, Tiers]);
    }
    recipe.with.extend((!spec.has_faults).then_some(Calm));
    // Unlikely paths include spurious errors.
    recipe.without.insert(if spec.has_faults { Calm } else { Buggify });
    let plan = generate(&recipe, seed).expect("the recipe is consistent");
    Plan { plugin: Some(spec), ..plan }
}

/// Generates the plan that a fuzzer's `input` selects: a seed, some required features, and a delay
/// for each fault. A change near the end of the input moves one fault and keeps the rest of the
/// run.
pub fn arbitrary_plan(input: &mut Unstructured<'_>) -> arbitrary::Result<Plan> {
    let (seed, mut recipe) = (input.arbitrary::<u32>()?, Recipe::default());
    for _ in 0..input.int_in_range(0..=6u8)? {
        let feature = *input.choose(Feature::ALL)?;
        if feature.is_drawn() && recipe.with.iter().all(|other| feature.can_meet(*other)) {
            recipe.with.insert(feature);
        }
    }
    let mut plan = generate(&recipe, seed.into()).map_err(|_| arbitrary::Error::IncorrectFormat)?;
    for fault in &mut plan.faults {
        let delayed_ms = fault.at_ms + input.int_in_range(0..=15)?;
        // The checks expect every planned join or loss to happen.
        if delayed_ms < plan.chaos_ms {
            fault.at_ms = delayed_ms;
        }
    }
    Ok(plan)
}

fn chaos_ms(features: &Features, rng: &mut Rng) -> u64 {
    let needed_ms = |feature: &Feature| match feature {
        MillionRows => 20_000,
        CatalogOutage => 17_000,
        Paced => (4 + rng.below(13).min(rng.below(13))) * 1_000,
        // Long enough for a primary to forget a decision.
        Timeouts => 6_000,
        Stalls | Programs => 5_000,
        // Long enough for a stalled request to exceed the bound of the availability check.
        Outage | TierOutage => 3_500,
        _ if features.contains(&Calm) => 2_000,
        _ => 3_000,
    };
    features.iter().map(needed_ms).max().unwrap_or_default()
}

fn heal_ms(features: &Features) -> u64 {
    let needed_ms = |feature: &Feature| match feature {
        Programs => 600_000,
        // Distant clients may still have most of their operations left.
        Sharded | Calm if features.contains(&Paced) => 240_000,
        Plugin | Feed | Backup | LiveCopy => 180_000,
        _ => 60_000,
    };
    features.iter().map(needed_ms).max().unwrap_or_default()
}
