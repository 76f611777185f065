//! Tests of idle turns, which must skip the periodic work.

use super::*;

#[test]
fn early_tick_reschedules_wakeup_and_flush_has_no_effects() {
    const CONN: ConnId = ConnId(7);
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, CONN);
    assert!(world.returns(leader, CONN, "create table t (id int primary key)", "CREATE"));
    world.run(Duration::from_secs(1));
    let instance = world.nodes[leader].instance.as_mut().unwrap();
    let mut turn = |at: Mono, event| {
        let now = Now { mono: at, wall: Wall(1_700_000_001_000_000) };
        let mut effects = Vec::new();
        instance.step(now, event, &mut effects);
        instance.end_turn(now, &mut effects);
        // A non-idle turn checks whether a log needs compaction, which advances this time.
        (effects, instance.state().borrow().replication.snapshots.next_poll_time())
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
    let (due, next_check) = loop {
        let (effects, next_check) = turn(now, Event::Tick);
        let due = wake(&effects);
        if due > Mono(next_check.0 + 1) {
            break (due, next_check);
        }
        now = due;
    };
    let just_before = Mono(due.0 - 1);
    let (effects, next_check_after) = turn(just_before, Event::Flushed { conn: CONN, bytes: 1 });
    assert!(
        effects.is_empty() && next_check_after == next_check,
        "the wake-up is already scheduled"
    );
    let (effects, next_check_after) = turn(just_before, Event::Tick);
    assert!(matches!(effects[..], [Effect::Wake { at }] if at == due), "{effects:?}");
    assert_eq!(next_check_after, next_check);
    assert!(turn(due, Event::Tick).1 > next_check, "a due tick should run the check");
}
