//! Tests that turns stay short when many statements are ready at once, so that no heartbeat is
//! late.

use basalt_runtime::cost_meter::TURN_NS_MAX;

use super::*;

const SESSIONS: u64 = 200;
const SETUP: ConnId = ConnId(1);
/// A query that takes less than one time slice.
const SCAN: &str = "select 'n' || count(*) from t where v like '%9'";

fn sessions() -> impl Iterator<Item = ConnId> {
    (100..100 + SESSIONS).map(ConnId)
}

/// Returns three replicas with the table `t`, their leader, and the instance that has [`sessions`].
fn cluster(is_on_leader: bool) -> (World, usize, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let at = if is_on_leader { leader } else { (leader + 1) % 3 };
    world.connect(leader, SETUP);
    let table = "create table t (id int primary key, v text);
                 insert into t select g, g from generate_series(1, 1500) g";
    world.expect(leader, SETUP, &[(table, "INSERT 0 1500")]);
    sessions().for_each(|conn| world.begin_login(at, conn));
    world.run(Duration::from_secs(1));
    (world, leader, at)
}

/// Delivers `sql` on all sessions in one turn of the instance `at`.
fn send_at_once(world: &mut World, at: usize, sql: &str) {
    let len = (sql.len() as u32 + 5).to_be_bytes();
    let bytes = Bytes::from([b"Q", &len[..], sql.as_bytes(), b"\0"].concat());
    world.nodes[at].output.clear();
    let events = sessions().map(|conn| Event::Bytes { conn, bytes: bytes.clone() });
    world.push(at, 0, NodeInput::Events(events.collect()));
}

/// Runs the cluster until all sessions on `at` have received `expected`, and asserts that no turn
/// of `leader` is long. Returns the most statements that its sessions have run in one turn.
fn finish_in_short_turns(world: &mut World, leader: usize, at: usize, expected: &str) -> u64 {
    let statements = |world: &World| world.state(leader, |s| s.clients.counters().statements);
    let mut most = 0;
    world.nodes[leader].instance.as_mut().unwrap().take_work();
    while !sessions().all(|conn| world.is_ready(at, conn)) {
        let before = statements(world);
        world.step();
        most = most.max(statements(world) - before);
        let work = world.nodes[leader].instance.as_mut().unwrap().take_work();
        assert!(work.cost_ns() <= TURN_NS_MAX, "{work:?}");
    }
    for conn in sessions() {
        assert!(world.received(at, conn, expected), "{:?}", world.response(at, conn));
    }
    most
}

#[test]
fn forwarded_statements_share_the_budget_of_a_turn() {
    let (mut world, leader, follower) = cluster(false);
    world.nodes[follower].delay_requests_to = Some(leader);
    send_at_once(&mut world, follower, SCAN);
    world.run(Duration::from_millis(1));
    world.nodes[follower].delay_requests_to = None;
    let requests: Vec<_> = world.delayed.drain(..).map(|(_, event)| event).collect();
    let items = |event: &Event<Msg>| match event {
        Event::Peer { msg, .. } => msg.items.len(),
        _ => 0,
    };
    assert!(requests.iter().map(items).sum::<usize>() as u64 >= SESSIONS);
    world.push(leader, 0, NodeInput::Events(requests));
    finish_in_short_turns(&mut world, leader, follower, "n150");
}

#[test]
fn statements_that_read_no_rows_fill_a_turn() {
    let (mut world, leader, _) = cluster(true);
    send_at_once(&mut world, leader, &"select 1;".repeat(50));
    let most = finish_in_short_turns(&mut world, leader, leader, "SELECT 1");
    assert!((50..=512).contains(&most), "{most} statements ran in one turn");
}

#[test]
fn statements_that_are_woken_together_take_several_turns() {
    let (mut world, leader, _) = cluster(true);
    let sleeping = SCAN.replace("from t", "from pg_sleep(0.1), t");
    send_at_once(&mut world, leader, &sleeping);
    finish_in_short_turns(&mut world, leader, leader, "n150");
}

#[test]
fn overload_neither_starves_a_long_statement_nor_reorders_new_ones() {
    let (mut world, leader, _) = cluster(true);
    world.query(leader, SETUP, "select 'n' || count(*) from generate_series(1, 10000)");
    send_at_once(&mut world, leader, SCAN);
    let last = sessions().last().unwrap();
    while !world.is_ready(leader, last) {
        world.step();
        let waiting: Vec<bool> = sessions().map(|conn| !world.is_ready(leader, conn)).collect();
        assert!(waiting.is_sorted(), "a statement has overtaken an earlier one");
    }
    assert!(world.received(leader, SETUP, "n10000"));
}
