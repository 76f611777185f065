//! Tests of [`basalt_sim::failure_report`].

use std::fs;
use std::path::Path;

use basalt_sim::check::Check;
use basalt_sim::failure_report::*;
use basalt_sim::feature::names;
use basalt_sim::plan::Plan;
use basalt_sim::run::run;
use basalt_sim::shrink::ShrinkLimits;

use crate::runs::failing_plan;

#[test]
fn replay_command_reproduces_the_exact_plan() {
    let file = Path::new("somewhere/plan.json");
    let mut plan = failing_plan();
    let dir = bundle_dir(Path::new("b"), &plan);
    let (seed, without) = (plan.seed, names(&plan.recipe.without));
    let by_seed = format!(
        "basalt-sim run --seed {seed} --with {} --without {without} --canary {}",
        names(&plan.recipe.with),
        plan.canaries[0]
    );
    assert_eq!(replay_command(&plan, file), by_seed);
    plan.clients.pop();
    assert_eq!(replay_command(&plan, file), "basalt-sim run --plan somewhere/plan.json");
    assert_ne!(bundle_dir(Path::new("b"), &plan), dir);
}

#[test]
fn a_bundle_holds_the_smaller_plan_and_its_diagram() {
    let plan = failing_plan();
    let verdict = run(&plan);
    let root = std::env::temp_dir().join(format!("basalt-bundle-{}", std::process::id()));
    let bounds = ShrinkLimits { runs: 12, until: None };
    let bundle = write_bundle(&root, &plan, &verdict, bounds, &mut |_, _| {}).unwrap();
    let read = |name: &str| fs::read_to_string(bundle.dir.join(name)).unwrap();
    assert_eq!(Plan::from_json(&read("plan.json")).unwrap(), plan);
    let minimal = Plan::from_json(&read("minimal.json")).unwrap();
    assert!(minimal.faults.len() < plan.faults.len());
    assert_eq!(run(&minimal).failure.map(|f| f.check), Some(Check::Serializability));
    let html = read("space-time.html");
    assert!(html.contains("serializability") && html.contains("class=\"event\""));
    assert!(space_time(&plan).contains(">fault ") && html.contains(">operations of c"));
    // With shrinking disabled, the earlier `minimal.json` must be removed.
    let none = ShrinkLimits { runs: 0, until: None };
    write_bundle(&root, &plan, &verdict, none, &mut |_, _| {}).unwrap();
    assert!(!bundle.dir.join("minimal.json").exists());
    fs::remove_dir_all(root).unwrap();
}
