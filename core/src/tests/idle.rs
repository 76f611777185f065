//! Tests of idle turns, which must skip the periodic work.

use super::*;

#[test]
fn a_tick_that_comes_too_early_asks_again_and_what_left_asks_for_nothing() {
    const CONN: ConnId = ConnId(7);
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, CONN);
    assert!(world.says(leader, CONN, "create table t (id int primary key)", "CREATE"));
    world.run(Duration::from_secs(1));
    let instance = world.nodes[leader].instance.as_mut().unwrap();
    let mut turn = |at: Mono, event| {
        let now = Now { mono: at, wall: Wall(1_700_000_001_000_000) };
        let mut effects = Vec::new();
        instance.step(now, event, &mut effects);
        instance.end_turn(now, &mut effects);
        // A non-idle turn checks whether a log needs compaction, which advances this time.
        (effects, instance.state.borrow().snapshots.looks_next())
    };
    let wake = |effects: &[Effect<Msg>]| {
        let wakes = effects.iter().filter_map(|effect| match effect {
            Effect::Wake { at } => Some(*at),
            _ => None,
        });
        wakes.last().expect("the instance should request a wake-up")
    };
    // Advance until the next wake-up is later than the next compaction check.
    let mut now = Mono(world.now);
    let (due, looks) = loop {
        let (effects, looks) = turn(now, Event::Tick);
        let due = wake(&effects);
        if due > Mono(looks.0 + 1) {
            break (due, looks);
        }
        now = due;
    };
    let just_before = Mono(due.0 - 1);
    let (effects, then) = turn(just_before, Event::Flushed { conn: CONN, bytes: 1 });
    assert!(effects.is_empty() && then == looks, "the wake-up is already scheduled");
    let (effects, then) = turn(just_before, Event::Tick);
    assert!(matches!(effects[..], [Effect::Wake { at }] if at == due), "{effects:?}");
    assert_eq!(then, looks);
    assert!(turn(due, Event::Tick).1 > looks, "a due tick should run the check");
}
