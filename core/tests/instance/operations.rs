//! Tests of the conditions that an operator must be told of, and of the commands that are refused.

use super::*;

/// Returns the response of node `at` to a monitoring request.
fn inspect(world: &mut World, at: usize, subject: basalt_runtime::Inspect) -> String {
    world.push(at, 0, NodeInput::Event(Box::new(Event::Inspect { request: 1, subject })));
    world.run(Duration::from_millis(1));
    std::mem::take(&mut world.nodes[at].inspect_response)
}

pub(super) fn health(world: &mut World, at: usize) -> String {
    inspect(world, at, basalt_runtime::Inspect::Health)
}

#[test]
fn instance_that_cannot_send_is_ready_only_while_it_has_a_relay() {
    let mut world = three_instances();
    assert_eq!([GroupId::RING, GroupId(1)].map(|group| world.leaders(group)), [[0], [0]]);
    for (unreachable, expected) in [
        (vec![0], r#""ready":true"#),
        (vec![0, 1], "cannot reach the leader default_1_1 at i1:3301"),
        (vec![], r#""ready":true"#),
    ] {
        world.nodes[2].unreachable = unreachable;
        world.run(Duration::from_secs(3));
        let health = health(&mut world, 2);
        assert!(health.contains(expected), "{health}");
    }
}
