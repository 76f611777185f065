//! Tests of [`basalt_sim::faults::steps`].

use basalt_core::runtime::Rng;
use basalt_sim::faults::FaultKind;
use basalt_sim::faults::steps::*;

#[test]
fn trigger_round_trips_through_a_fault() {
    let mut rng = Rng::from_u64(1);
    for step in ProtocolStep::ALL {
        let trigger = StepTrigger::generate(&[step], &mut rng);
        assert_eq!(StepTrigger::of(&trigger.fault(FaultKind::StepDelay, 0, 1)), trigger);
    }
}
