//! Tests of instances that own no buckets and serve clients by forwarding their statements.

use super::*;

const CONN: ConnId = ConnId(7);
const AWAY: usize = 2;

/// Returns three single-instance replica sets with rebalancing disabled, so that the first owns
/// every bucket.
fn three_of_factor_one() -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_millis(100));
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "alter system set governor_move_buckets = false", "ALTER SYSTEM"));
    world.add(1);
    world.add(1);
    world.run(Duration::from_secs(3));
    world
}

fn rows(world: &World, at: usize) -> u64 {
    world.state(at, |s| {
        let store = &s.shard.as_ref().unwrap().store;
        store.tables().map(|table| store.table_keys(table.id)).sum()
    })
}

/// Inserts and reads row `id` through the third instance, and asserts that only the first instance
/// stores rows.
fn serves(world: &mut World, id: u64) {
    world.connect(AWAY, CONN);
    let insert = format!("insert into t values ({id})");
    assert!(world.says(AWAY, CONN, &insert, "INSERT 0 1"), "{:?}", world.answer(AWAY, CONN));
    assert!(world.says(AWAY, CONN, &format!("select * from t where id = {id}"), "SELECT 1"));
    assert_eq!([0, 1, AWAY].map(|at| rows(world, at)), [id, 0, 0]);
}

#[test]
fn one_without_rows_serves_and_may_lose_its_disk() {
    let mut world = three_of_factor_one();
    let set = |world: &World, at| world.state(at, |s| s.shard.as_ref().unwrap().group.id().0);
    assert_eq!([0, 1, AWAY].map(|at| set(&world, at)), [1, 2, 3]);
    world.connect(AWAY, CONN);
    assert!(world.says(AWAY, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    serves(&mut world, 1);
    world.kill(AWAY);
    world.nodes[AWAY].disk = ModelDisk::default();
    world.nodes[AWAY].config.peers.retain(|peer| peer != "i3:3301");
    world.start(AWAY);
    world.run(Duration::from_secs(10));
    assert_eq!(world.nodes[AWAY].stopped, None);
    assert_eq!((set(&world, AWAY), world.online(0)), (4, 3), "alone in a new replica set");
    serves(&mut world, 2);
}

#[test]
fn a_statement_that_arrives_again_after_a_restart_is_not_run_again() {
    let mut world = three_of_factor_one();
    world.connect(AWAY, CONN);
    assert!(world.says(AWAY, CONN, "create table t (id int primary key, v int)", "CREATE TABLE"));
    assert!(world.says(AWAY, CONN, "insert into t values (1, 0)", "INSERT 0 1"));
    world.nodes[AWAY].slow_to = Some(0);
    world.query(AWAY, CONN, "update t set v = v + 1");
    world.run(Duration::from_millis(10));
    let copy = |(to, event): &(usize, Event<Msg>)| match event {
        Event::Peer { from, msg } => (*to, Event::Peer { from: from.clone(), msg: msg.clone() }),
        other => panic!("{other:?} is not a message"),
    };
    let copies: Vec<_> = world.late.iter().map(copy).collect();
    world.deliver_late();
    world.run(Duration::from_millis(50));
    assert!(world.said(AWAY, CONN, "UPDATE 1"), "{:?}", world.answer(AWAY, CONN));
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(3));
    world.late = copies;
    world.deliver_late();
    world.run(Duration::from_millis(50));
    assert!(world.says(AWAY, CONN, "select 'v', v from t where v = 1", "SELECT 1"));
}
