//! Tests of [`basalt_sim::check::disturbances`].

use basalt_sim::check::disturbances::*;
use basalt_sim::faults::FaultKind;
use basalt_sim::plan::Fault;

fn fault(kind: FaultKind, nodes: &[u16], peers: &[u16]) -> Fault {
    Fault::between(kind, 0, 1, nodes, peers)
}

#[test]
fn fault_spares_the_instances_and_links_that_it_does_not_name() {
    let spares = |fault: Fault, hosts: &[u16]| {
        let mut log = Disturbances::default();
        log.faults_are_active(1, [(&fault, None)].into_iter());
        log.spares(hosts)
    };
    let halves = || fault(FaultKind::NetHalves, &[0, 1], &[2, 3]);
    assert!(spares(halves(), &[0, 1]) && spares(halves(), &[2, 3]));
    assert!(!spares(halves(), &[1, 2]));
    let delay = || fault(FaultKind::NetDelay, &[0], &[2]);
    assert!(spares(delay(), &[0, 1]) && !spares(delay(), &[0, 2]));
    let kill = || fault(FaultKind::ProcessKill, &[3], &[]);
    assert!(spares(kill(), &[0, 1]) && !spares(kill(), &[0, 3]));
    assert!(!spares(fault(FaultKind::DcCut, &[3], &[]), &[0]), "it also cuts clients off");
}

#[test]
fn disturbance_lasts_until_the_cluster_is_steady_and_is_forgotten_later() {
    let mut log = Disturbances::default();
    log.faults_are_active(5, [(&fault(FaultKind::NetDuplicate, &[0], &[1]), None)].into_iter());
    assert!(log.faults.is_empty() && !log.is_outage_since(5), "duplicates are harmless");
    log.instance_is_disturbed(10, Some(1));
    log.instance_is_disturbed(15, None);
    log.cluster_is_steady(20);
    assert_eq!(log.faults, [Period { from_ns: 10, until_ns: 20 }]);
    assert!(!log.spares(&[1]));
    log.cluster_is_steady(21 + GRACE_NS);
    log.instance_is_disturbed(30 + GRACE_NS, Some(2));
    assert!(log.spares(&[1]) && log.is_outage_since(25 + GRACE_NS));
    assert!(!log.is_outage_since(15), "the first fault may have lost this request");
}
