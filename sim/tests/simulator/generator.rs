//! Tests of [`basalt_sim::generator`].

use arbitrary::Unstructured;
use basalt_sim::faults::FaultBudget;
use basalt_sim::feature::Feature::*;
use basalt_sim::generator::*;
use basalt_sim::plan::{Plan, Recipe};

#[test]
fn plans_are_deterministic_and_round_trip_through_json() {
    for preset in PRESETS {
        let plan = || generate(&Recipe::with(preset.features), 7).unwrap();
        assert_eq!(Plan::from_json(&plan().to_json()).unwrap(), plan());
    }
}

#[test]
fn end_of_a_fuzzer_input_moves_only_a_fault() {
    let plan = |delay| {
        arbitrary_plan(&mut Unstructured::new(&[1, 0, 0, 0, 1, Moves as u8, delay])).unwrap()
    };
    let mut expected = plan(0);
    expected.faults[0].at_ms += 9;
    assert!(expected.has(Moves) && plan(9) == expected);
}

#[test]
fn plans_have_their_topology_and_keep_to_the_fault_budget() {
    for seed in 0..1_000 {
        let plan = generate(&Recipe::default(), seed).unwrap();
        assert_eq!(plan.has(Replicated), plan.topology.replica_set_size() > 1, "seed {seed}");
        assert!(!plan.has(Calm) || plan.faults.is_empty(), "seed {seed}");
        let is_survivable = FaultBudget::is_survivable(&plan.topology, &plan.faults);
        assert!(is_survivable || plan.has(BeyondBudget), "seed {seed}: {:?}", plan.features);
    }
}
