//! Tests of [`basalt_sim::world::processes`].

use basalt_core::runtime::{DiskError, DiskErrorKind, StopReason};
use basalt_sim::faults::FaultKind;
use basalt_sim::feature::Feature;
use basalt_sim::plan::Fault;
use basalt_sim::world::World;

use crate::runs::plan_of;

#[test]
fn instance_may_stop_only_for_a_planned_fault() {
    let plan = plan_of(&[Feature::Registers, Feature::Replicated], 2);
    let explains = |kind, nodes: &[u16], reason: &StopReason| {
        let faults = vec![Fault::new(kind, 0, 1, nodes)];
        let plan = basalt_sim::plan::Plan { faults, ..plan.clone() };
        World::new(&plan, None, &[]).explains_stop(0, reason)
    };
    let error = DiskError { kind: DiskErrorKind::Io, message: "I/O error".to_owned() };
    let failed = StopReason::DiskFailed(error);
    assert!(explains(FaultKind::DiskFull, &[1, 0], &failed));
    assert!(!explains(FaultKind::DiskFull, &[1], &failed), "another instance's disk");
    assert!(!explains(FaultKind::ProcessKill, &[0], &failed));
    let refused = StopReason::Rejected("another cluster".to_owned());
    assert!(
        explains(FaultKind::Expel, &[1], &refused)
            && explains(FaultKind::ProcessWiped, &[1], &refused)
    );
    assert!(!explains(FaultKind::DiskFull, &[0], &refused));
    assert!(explains(FaultKind::NetDelay, &[0], &StopReason::Shutdown));
}
