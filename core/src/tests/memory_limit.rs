//! Tests of the memory limit. A leader at its limit rejects writes that need more memory before it
//! logs them. Every replica applies logged entries regardless of its own limit.

use super::*;

const CONN: ConnId = ConnId(7);
const HEADROOM_BYTES: u64 = 1 << 20;

fn set_memory(world: &World, at: usize, bytes: u64) {
    let instance = world.nodes[at].instance.as_ref().unwrap().state.clone();
    instance.borrow_mut().config.limits.memory = bytes;
}

/// Returns three instances with table `t`, and the leader's index. The leader has
/// [`HEADROOM_BYTES`] of free memory and the followers have none.
fn three_near_memory_limit() -> (World, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, CONN);
    assert!(world.returns(leader, CONN, "create table t (id int primary key, v text)", "CREATE"));
    let used = world.state(leader, State::counted_bytes);
    for at in 0..3 {
        set_memory(&world, at, if at == leader { used + HEADROOM_BYTES } else { 1 });
    }
    (world, leader)
}

/// Inserts 50 kB rows until one fails with SQLSTATE 53200. Returns the number inserted.
fn fill(world: &mut World, at: usize) -> usize {
    let insert = |id: usize| format!("insert into t values ({id}, repeat('x', 50000))");
    let inserted = (0..100).take_while(|id| world.returns(at, CONN, &insert(*id), "INSERT 0 1"));
    let rows = inserted.count();
    assert!(world.received(at, CONN, "C53200"), "{:?}", world.response(at, CONN));
    rows
}

#[test]
fn memory_limit_rejects_growth_until_rows_are_deleted() {
    let (mut world, leader) = three_near_memory_limit();
    let rows = fill(&mut world, leader);
    assert!((10..22).contains(&rows), "{rows} rows of 50 kB in 85 % of 1 MiB");
    let update = "update t set v = repeat('y', 50000)";
    assert!(world.returns(leader, CONN, update, "C53200"));
    assert!(world.returns(leader, CONN, "select id from t", &format!("SELECT {rows}")));
    let half = rows / 2;
    let delete = format!("delete from t where id < {half}");
    assert!(world.returns(leader, CONN, &delete, &format!("DELETE {half}")));
    let insert = "insert into t values (1000, repeat('z', 50000))";
    assert!(
        world.returns(leader, CONN, insert, "INSERT 0 1"),
        "{:?}",
        world.response(leader, CONN)
    );
    assert!(world.returns(
        leader,
        CONN,
        "select id from t",
        &format!("SELECT {}", rows - half + 1)
    ));
}

#[test]
fn followers_apply_entries_beyond_their_memory_limit() {
    let (mut world, leader) = three_near_memory_limit();
    let follower = (leader + 1) % 3;
    world.connect(follower, CONN);
    let rows = fill(&mut world, follower);
    assert!(rows > 9, "only the leader's memory limit applies");
    assert!(world.returns(follower, CONN, "delete from t where id = 0", "DELETE 1"));
    world.run(Duration::from_secs(1));
    for at in 0..3 {
        assert_eq!(world.nodes[at].stopped, None);
    }
    world.check_stores();
    let applied = |at| world.state(at, |s| s.shard.as_ref().unwrap().applied);
    assert!((0..3).all(|at| applied(at) == applied(leader)));
}

/// Checks that a leader that is out of both memory and disk space rejects writes promptly and
/// transfers leadership. It cannot free the memory of its Raft log, because it cannot write a
/// snapshot.
#[test]
fn leader_with_full_memory_and_disk_fails_fast_and_transfers_leadership() {
    let (mut world, leader) = three_near_memory_limit();
    (0..3).filter(|at| *at != leader).for_each(|at| set_memory(&world, at, 1 << 30));
    world.nodes[leader].fail_snapshot_create = true;
    fill(&mut world, leader);
    let insert = "insert into t values (1000, repeat('z', 50000))";
    let refusals = (0..20).take_while(|_| world.returns(leader, CONN, insert, "C53200")).count();
    assert!((1..10).contains(&refusals), "{refusals}");
    assert!(world.received(leader, CONN, "INSERT 0 1"), "{:?}", world.response(leader, CONN));
    assert_ne!(world.leaders(GroupId(1)), [leader]);
}
