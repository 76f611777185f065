//! Tests of [`basalt_sim::world::power_loss`].

use basalt_core::runtime::DiskOp;
use basalt_sim::disk::Unsynced;
use basalt_sim::faults::FaultKind;
use basalt_sim::feature::Feature;
use basalt_sim::plan::{Fault, Plan, Topology};
use basalt_sim::run::{Verdict, run};
use basalt_sim::world::power_loss::*;

use crate::runs::plan_of;

#[test]
fn names_trigger_matches_only_directory_operations() {
    let rename = DiskOp::Rename { from: "a".into(), to: "b".into() };
    let sync_dir = DiskOp::SyncDir { dir: "".into() };
    let list = DiskOp::List { dir: "".into() };
    let taken =
        |at: TriggerCondition| [&rename, &sync_dir, &list].map(|operation| at.matches(operation));
    assert_eq!(taken(TriggerCondition::Any), [true, true, true]);
    assert_eq!(taken(TriggerCondition::Names), [true, true, false]);
    let unsynced = TriggerCondition::Unsynced { when: IoPoint::Issued, anything_from_ns: 0 };
    assert_eq!(taken(unsynced), [false, false, false]);
}

#[test]
fn each_kind_has_its_own_precondition() {
    let small = Unsynced { changes: 1, sectors: 1, pages: 1, ..Unsynced::default() };
    let wide = Unsynced { sectors: 9, pages: 2, ..small };
    let two = Unsynced { changes: 2, ..small };
    let grown = Unsynced { has_grown: true, ..small };
    let shown = |kind| [small, wide, two, grown].map(|unsynced| precondition_holds(kind, unsynced));
    assert_eq!(shown(FaultKind::DiskLoseUnsynced), [true, true, true, true]);
    assert_eq!(shown(FaultKind::DiskTornSector), [false, true, false, false]);
    assert_eq!(shown(FaultKind::DiskTornPages), [false, true, false, false]);
    assert_eq!(shown(FaultKind::DiskReorder), [false, false, true, false]);
    assert_eq!(shown(FaultKind::FileTruncatedTail), [false, false, false, true]);
    let made = Unsynced { names: 1, ..Unsynced::default() };
    let moved = Unsynced { renames: 1, ..made };
    assert_eq!(
        [made, moved].map(|u| precondition_holds(FaultKind::FileLostRename, u)),
        [false, true]
    );
    assert!(
        precondition_holds(FaultKind::FileLostEntry, made)
            && !precondition_holds(FaultKind::FileLostEntry, small)
    );
    assert!(!precondition_holds(FaultKind::DiskLoseUnsynced, Unsynced::default()));
}

/// Returns a plan with three instances and a single fault, which starts after one second.
fn single_fault_plan(kind: FaultKind, for_ms: Option<u64>, amount: u64) -> Plan {
    let mut plan = plan_of(&[Feature::Registers, Feature::Replicated], 2);
    plan.topology = Topology::local(3, 3);
    plan.clients.iter_mut().for_each(|client| (client.dc, client.think_us) = (0, 30_000));
    plan.faults = vec![Fault { for_ms, amount, ..Fault::new(kind, 1_000, 0, &[1]) }];
    plan
}

fn outages(verdict: &Verdict) -> usize {
    verdict.event_log.iter().filter(|line| line.contains("n2 loses power")).count()
}

#[test]
fn deferred_power_failure_fires_once_with_unsynced_changes() {
    for amount in [1, 2, 3, 5, 6, 7] {
        let verdict = run(&single_fault_plan(FaultKind::DiskLoseUnsynced, Some(1_500), amount));
        assert_eq!(verdict.failure, None, "amount {amount}");
        assert_eq!(outages(&verdict), 1, "amount {amount}: {:#?}", verdict.event_log);
        assert_eq!(verdict.coverage.count(FaultKind::DiskLoseUnsynced), 1, "amount {amount}");
    }
}

#[test]
fn deferred_power_failure_times_out_and_lasts_as_planned() {
    let mut plan = single_fault_plan(FaultKind::DiskLoseUnsynced, Some(700), 1);
    plan.clients.clear();
    // The instance has no unsynced change only after it has saved its last files of the setup.
    (plan.chaos_ms, plan.faults[0].at_ms) = (21_000, 12_000);
    let verdict = run(&plan);
    assert_eq!((&verdict.failure, verdict.coverage.count(FaultKind::DiskLoseUnsynced)), (&None, 0));
    let at_s = |subject: &str| -> f64 {
        let line = verdict.event_log.iter().find(|line| line.contains(subject)).expect(subject);
        line.trim_start().split(' ').next().and_then(|s| s.parse().ok()).expect("a time")
    };
    let (begins, fails) = (at_s("fault 0 begins"), at_s("n2 loses power"));
    let ends = at_s("fault 0 ends");
    assert!((fails - begins - 3.0).abs() < 1e-3, "after {}", fails - begins);
    assert!((ends - fails - 0.7).abs() < 1e-3, "for {}", ends - fails);
}

#[test]
fn permanent_power_failure_happens_even_just_before_healing() {
    let mut plan = single_fault_plan(FaultKind::DcPowerLoss, None, 1);
    plan.clients.clear();
    plan.faults[0].at_ms = plan.chaos_ms - 1;
    let verdict = run(&plan);
    assert_eq!(verdict.failure, None);
    assert_eq!(outages(&verdict), 1, "{:#?}", verdict.event_log);
}
