//! Tests of [`basalt_sim::world::upstreams`].

use basalt_sim::check::Period;
use basalt_sim::feature::Feature;
use basalt_sim::world::World;

#[test]
fn publisher_participates_in_the_requests_of_its_subscriber() {
    let plan = crate::runs::plan_of(&[Feature::Registers, Feature::Replicated], 2);
    let mut world = World::new(&plan, None, &[]);
    let client = world.add_endpoint(0, None);
    world.upstreams.insert(client, None);
    // No machine has this ID, so the random publisher is another instance.
    let (subscriber, during) = (u16::MAX, Period { from_ns: 0, until_ns: 0 });
    assert!(world.connect_upstream(subscriber, 1));
    assert_eq!(world.disturbances.participants([subscriber].into(), during).len(), 2);
}
