//! Tests of [`basalt_sim::comparison`].

use std::collections::BTreeSet;

use basalt_core::runtime::probe::Canary;
use basalt_sim::comparison::*;

#[test]
fn planted_bug_shrinks_to_a_short_script() {
    let servers = Servers { canaries: vec![Canary::LoseLastRow], ..Servers::default() };
    let mut cases = (0..10).map(|seed| Case::new(seed, &BTreeSet::new()));
    let (mismatch, case) =
        cases.find_map(|case| Some((servers.compare(&case).mismatches.pop()?, case))).unwrap();
    assert!(Servers::default().compare(&case).mismatches.is_empty());
    let script = servers.shrink(&case, mismatch, 200).script;
    assert!(script.lines().count() <= 15, "{script}");
}

#[test]
fn a_mismatch_does_not_hide_later_ones() {
    let servers = Servers { canaries: vec![Canary::LoseLastRow], ..Servers::default() };
    let has_several = |seed| {
        let mut scripts = BTreeSet::new();
        servers.explore(Case::new(seed, &BTreeSet::new()), |_, outcome| {
            scripts.extend(outcome.mismatches.into_iter().map(|mismatch| mismatch.script));
        });
        scripts.len() > 1
    };
    assert!((0..10).any(has_several));
}
