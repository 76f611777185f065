//! Draws the features of a seed.

use basalt_core::runtime::Rng;

use crate::faults::budget::shuffle;
use crate::feature::Feature::{self, *};
use crate::feature::{Dimension, Features};
use crate::plan::Recipe;

/// The numbers of workloads and of fault families at which no more are drawn. More workloads would
/// make a run slow, and more faults would let few transactions commit.
const WORKLOADS_MAX: usize = 2;
const FAULT_FAMILIES_MAX: usize = 3;

struct Selection {
    chosen: Features,
    forbidden: Features,
}

impl Selection {
    fn allows(&self, feature: Feature) -> bool {
        let fits = |new: &Feature| {
            self.chosen.iter().all(|old| !new.excludes(*old) && !old.excludes(*new))
        };
        let needed = feature.with_needs();
        needed.is_disjoint(&self.forbidden) && needed.difference(&self.chosen).all(fits)
    }

    /// Adds `feature` with its needs if the rules allow that, and returns whether they do.
    fn add(&mut self, feature: Feature) -> bool {
        let is_allowed = self.allows(feature);
        if is_allowed {
            self.chosen.extend(feature.with_needs());
        }
        is_allowed
    }

    /// Draws up to `max` of the features that `is_member` accepts, and forbids the others. With
    /// `needs_one`, draws at least one if any is allowed.
    fn draw(
        &mut self,
        is_member: impl Fn(Feature) -> bool,
        needs_one: bool,
        max: usize,
        rng: &mut Rng,
    ) {
        let mut members: Vec<Feature> =
            Feature::ALL.iter().copied().filter(|feature| is_member(*feature)).collect();
        shuffle(&mut members, rng);
        let count =
            |chosen: &Features| members.iter().filter(|member| chosen.contains(member)).count();
        loop {
            for feature in &members {
                if rng.below(100) < feature.percent() && count(&self.chosen) < max {
                    self.add(*feature);
                }
            }
            if !needs_one
                || count(&self.chosen) > 0
                || !members.iter().any(|member| self.allows(*member))
            {
                break;
            }
        }
        self.forbidden.extend(members.iter().filter(|member| !self.chosen.contains(member)));
    }
}

/// Draws features that satisfy `recipe`, or names a required feature that cannot be added.
pub fn draw(recipe: &Recipe, rng: &mut Rng) -> Result<Features, String> {
    let required: Features = recipe.with.iter().flat_map(|feature| feature.with_needs()).collect();
    let is_forbidden = |feature: &Feature| {
        recipe.without.contains(feature) || !feature.is_drawn() && !required.contains(feature)
    };
    let forbidden = Feature::ALL.iter().copied().filter(is_forbidden).collect();
    let mut selection = Selection { chosen: Features::new(), forbidden };
    for feature in recipe.with.iter().copied() {
        if !selection.add(feature) {
            return Err(format!("feature {} conflicts with the other options", feature.name()));
        }
    }
    let of = |dimension| move |feature: Feature| feature.dimension() == dimension;
    // Draw these first. They exclude most other features, so a later draw would rarely fit.
    selection.draw(|feature| matches!(feature, Ballast | Shortage | CatalogOutage), false, 1, rng);
    selection.draw(of(Dimension::Mode), false, usize::MAX, rng);
    selection.draw(Feature::is_workload, true, WORKLOADS_MAX, rng);
    selection.draw(of(Dimension::Faults), true, FAULT_FAMILIES_MAX, rng);
    let has_any =
        |features: &[Feature]| features.iter().any(|feature| selection.chosen.contains(feature));
    // These faults need a second instance of either kind.
    if has_any(&[Network, Membership, Steps, Delays, Outage, Ballast])
        && !has_any(&[Sharded, Replicated])
    {
        // Most of the mistakes that go with ballast need replicas.
        let is_replicated = (rng.below(3) == 0) != has_any(&[Ballast]);
        let [first, second] =
            if is_replicated { [Replicated, Sharded] } else { [Sharded, Replicated] };
        if !selection.add(first) {
            selection.add(second);
        }
    }
    for dimension in
        [Dimension::Cluster, Dimension::Schema, Dimension::Observers, Dimension::Limits]
    {
        selection.draw(of(dimension), false, usize::MAX, rng);
    }
    // The readers of the feed and of its snapshots see windows that no writer sees, so they join
    // every sharded run with faults that can have them.
    if selection.chosen.contains(&Sharded)
        && !selection.chosen.contains(&Calm)
        && !recipe.without.contains(&Feed)
    {
        selection.forbidden.remove(&Feed);
        selection.add(Feed);
    }
    Ok(selection.chosen)
}
