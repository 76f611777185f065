//! Tests of [`basalt_sim::world::healing`].

use basalt_sim::check::Check;
use basalt_sim::faults::FaultKind;
use basalt_sim::feature::Feature;
use basalt_sim::plan::{Fault, Plan, Topology};
use basalt_sim::run::{Verdict, run};

use crate::runs::plan_of;

/// Runs five Basalt instances in one data center with the given faults and healing order.
fn run_five_instances(faults: Vec<Fault>, core: &[u16]) -> Verdict {
    let mut plan = plan_of(&[Feature::Mixed], 2);
    plan.topology = Topology::local(5, 5);
    plan.clients.truncate(3);
    plan.clients.iter_mut().for_each(|client| client.dc = 0);
    plan.chaos_ms = 3_000;
    run(&Plan { faults, core: core.to_vec(), ..plan })
}

fn fault(kind: FaultKind, nodes: &[u16], peers: &[u16]) -> Fault {
    Fault::between(kind, 1_000, 60_000, nodes, peers)
}

/// Asserts that the run passes, and that its event log has each of `texts`.
fn assert_logs(faults: Vec<Fault>, core: &[u16], texts: &[&str]) {
    let verdict = run_five_instances(faults, core);
    let log = verdict.event_log.join("\n");
    assert_eq!(verdict.failure, None, "{log}");
    assert!(texts.iter().all(|text| log.contains(text)), "{texts:?} in {log}");
}

#[test]
fn shortest_quorum_prefix_heals_and_other_faults_remain() {
    let pause = fault(FaultKind::ProcessPause, &[4, 1], &[]);
    let partition = fault(FaultKind::NetHalves, &[0, 3], &[1, 2, 4]);
    let texts = [
        "only a core heals: n3,n1,n2",
        "fault 0 is now permanent: process.pause on n5,",
        "fault 1 is now permanent: net.halves on n1,n4 against n2,n3,n5",
    ];
    assert_logs(vec![pause, partition], &[2, 0, 1, 4, 3], &texts);
}

#[test]
fn damaged_replica_does_not_count_toward_the_core() {
    let rot = fault(FaultKind::DiskBitRot, &[0], &[]);
    let pause = fault(FaultKind::ProcessPause, &[4], &[]);
    assert_logs(vec![rot, pause], &[0, 1, 2, 3, 4], &["only a core heals: n1,n2,n3,n4"]);
}

#[test]
fn everything_heals_if_no_fault_would_remain() {
    let pause = |node| fault(FaultKind::ProcessPause, &[node], &[]);
    let cut = |peer| fault(FaultKind::NetOneWay, &[0], &[peer]);
    for fault in [Fault { for_ms: Some(500), ..pause(4) }, cut(1), pause(0)] {
        assert_logs(vec![fault], &[0, 1, 2, 3, 4], &["everything heals"]);
    }
    for fault in [cut(3), pause(4)] {
        assert_logs(vec![fault], &[0, 1, 2, 3, 4], &["only a core heals: n1,n2,n3"]);
    }
}

#[test]
fn liveness_failure_names_the_missing_precondition() {
    let permanent = |nodes: &[u16], peers: &[u16]| Fault {
        for_ms: None,
        ..fault(FaultKind::NetHalves, nodes, peers)
    };
    let apart = vec![permanent(&[0, 1], &[2, 3, 4]), permanent(&[2, 3], &[0, 1, 4])];
    let failure =
        run_five_instances(apart, &[]).failure.expect("none of the three partitions has a quorum");
    assert_eq!(failure.check, Check::Liveness);
    let missing = "missing: no quorum of group 0 is connected";
    assert!(failure.message.contains(missing), "{}", failure.message);
}
