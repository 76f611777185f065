//! Tests of [`basalt_sim::check::waivers`].

use basalt_sim::check::Check;
use basalt_sim::check::waivers::*;
use basalt_sim::faults::{Damage, FaultKind};
use basalt_sim::feature::Feature;

use crate::runs::plan_of;

#[test]
fn only_undetectable_faults_waive_checks_and_never_crashes() {
    for kind in FaultKind::ALL {
        let broken = may_break(*kind);
        assert!(broken.is_empty() || kind.damage() == Damage::BeyondBudget, "{kind:?}");
        assert!(!broken.contains(&Check::Crash), "{kind:?}");
        assert!(!broken.contains(&Check::Resources), "{kind:?}");
    }
}

#[test]
fn waivers_follow_the_faults_in_the_plan() {
    let mut plan = plan_of(&[Feature::BeyondBudget], 1);
    for (kind, checks) in [
        (FaultKind::MonoJump, STALE_READS),
        (FaultKind::ProcessOldImage, AMNESIA),
        (FaultKind::DiskMisdirected, &[]),
        (FaultKind::ProcessWiped, &[]),
    ] {
        plan.faults.truncate(1);
        plan.faults[0].kind = kind;
        let waivers = Waivers::for_plan(&plan);
        for (check, _) in Check::ALL {
            assert_eq!(waivers.covers(*check), checks.contains(check), "{kind:?} {check:?}");
        }
    }
}
