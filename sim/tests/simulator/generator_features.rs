//! Tests of [`basalt_sim::generator::features`].

use basalt_core::runtime::Rng;
use basalt_sim::feature::Feature::*;
use basalt_sim::feature::{Feature, Features};
use basalt_sim::generator::features::*;
use basalt_sim::plan::Recipe;

#[test]
fn every_run_has_a_workload_and_every_feature_is_drawn() {
    let mut drawn = Features::new();
    for seed in 0..5_000 {
        let features = draw(&Recipe::default(), &mut Rng::from_u64(seed)).unwrap();
        assert!(features.iter().any(|feature| feature.is_workload()), "{features:?}");
        drawn.extend(features);
    }
    assert_eq!(drawn, Feature::ALL.iter().copied().filter(|one| one.is_drawn()).collect());
}

#[test]
fn contradictory_recipe_is_refused() {
    let is_refused = |recipe| draw(&recipe, &mut Rng::from_u64(0)).is_err();
    assert!(is_refused(Recipe::with(&[Calm, Disks])));
    assert!(is_refused(Recipe { without: [Sharded].into(), ..Recipe::with(&[Moves]) }));
    assert!(Feature::ALL.iter().all(|feature| !is_refused(Recipe::only(&[*feature]))));
}
