//! Tests that the log between two snapshots grows with the data, while the log in memory does not.

use super::*;

pub(super) const CONN: ConnId = ConnId(7);
pub(super) const LOG_LIMIT: u64 = 64 << 10;
pub(super) const ROWS: usize = 500;
pub(super) const ROW_BYTES: usize = 2_000;

/// Loads about 1 MB into each of the `sets` replica sets of `world`, whose snapshot interval starts
/// at [`LOG_LIMIT`].
pub(super) fn load(world: &mut World, sets: usize) {
    for node in &mut world.nodes {
        node.config.limits.log_before_snapshot = LOG_LIMIT;
        node.config.limits.data_before_log_growth = LOG_LIMIT;
        node.instance.as_ref().unwrap().state().borrow_mut().env.config = node.config.clone();
    }
    world.connect(0, CONN);
    let rows = ROWS * sets;
    let insert = format!(
        "insert into t select g, 0, repeat('x', {ROW_BYTES}) from generate_series(1, {rows}) g"
    );
    let create = "create table t (id int primary key, v int, pad text)";
    world.expect(0, CONN, &[(create, "CREATE TABLE"), (&insert, "INSERT")]);
}

/// Updates the first `rows` rows once, five per statement. Returns the number of snapshots of its
/// replica set that node 0 took meanwhile, and the largest size of its log in memory.
pub(super) fn update(world: &mut World, rows: usize) -> (usize, u64) {
    let (mut snapshots, mut peak) = (BTreeSet::new(), 0);
    for first in (1..=rows).step_by(5) {
        let ids: Vec<String> = (first..first + 5).map(|id| id.to_string()).collect();
        world.query(0, CONN, &format!("update t set v = v + 1 where id in ({})", ids.join(",")));
        world.run(Duration::from_millis(40));
        assert!(world.received(0, CONN, "UPDATE 5"), "{:?}", world.response(0, CONN));
        world.state(0, |s| {
            let node = s.replicas.shard.as_ref().unwrap().group.node();
            snapshots.insert(node.snapshot().index);
            peak = peak.max(node.log_bytes() as u64);
        });
    }
    (snapshots.len() - 1, peak)
}

#[test]
fn rewriting_the_data_twice_takes_about_two_snapshots() {
    for (mut world, sets) in [(three_instances(), 1), (distributed::replica_sets(3), 3)] {
        load(&mut world, sets);
        let passes = [update(&mut world, ROWS * sets), update(&mut world, ROWS * sets)];
        let snapshots: usize = passes.iter().map(|(snapshots, _)| snapshots).sum();
        assert!((1..=3).contains(&snapshots), "{sets} sets: {passes:?}");
        assert!(passes.iter().all(|(_, peak)| *peak <= 2 * LOG_LIMIT), "{sets} sets: {passes:?}");
    }
}

/// Kills `follower`, and writes until neither the leader's log nor its snapshot can bring it up to
/// date.
fn evict_entries_of(world: &mut World, follower: usize) {
    let leader = world.leaders(GroupId(1))[0];
    world.kill(follower);
    world.run(Duration::from_secs(8));
    update(world, ROWS / 5);
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    let state = &mut *instance.borrow_mut();
    let group = state.replicas.group_mut(GroupId(1)).unwrap();
    // A leader does the same if its WAL is unreadable.
    group.retain_in_wal(group.last_index());
    assert!(group.node().log_start() > group.node().snapshot().index, "nothing was evicted");
}

#[test]
fn follower_catches_up_after_its_entries_were_evicted() {
    let mut world = three_instances();
    load(&mut world, 1);
    let leader = world.leaders(GroupId(1))[0];
    let follower = (1..3).find(|at| *at != leader).unwrap();
    evict_entries_of(&mut world, follower);
    world.start(follower);
    world.run(Duration::from_secs(5));
    let applied =
        |world: &World, at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().applied);
    assert_eq!(applied(&world, follower), applied(&world, leader));
    world.check_stores();
    (0..3).for_each(|at| world.kill(at));
    (0..3).for_each(|at| world.start(at));
    world.run(Duration::from_secs(5));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("select 'sum=' || sum(v) from t", "sum=100")]);
}

/// Checks that the leader takes a snapshot for a lagging follower during a large transaction, which
/// cannot end first because that follower is needed for a quorum.
#[test]
fn lagging_follower_restores_the_quorum_during_a_large_commit() {
    for (engine, committed_entries) in [("memtx", 0), ("memtx", 3), ("vinyl", 0), ("vinyl", 3)] {
        let case = format!("{engine}, {committed_entries} entries");
        let mut world = three_instances();
        load(&mut world, 1);
        let (leader, lost, lagging) = (0, 1, 2);
        assert_eq!(world.leaders(GroupId(1)), [leader]);
        let create = format!("create table large (id int primary key) using {engine}");
        world.expect(leader, CONN, &[(&create, "CREATE TABLE")]);
        cold_large_writes::spill_early(&mut world, 1 << 10);
        evict_entries_of(&mut world, lagging);
        let insert = "insert into large select generate_series(1, 400)";
        world.expect(leader, CONN, &[("begin", "BEGIN"), (insert, "INSERT 0 400")]);

        let applied =
            |world: &World| world.state(leader, |s| s.replicas.shard.as_ref().unwrap().applied.0);
        let last = applied(&world) + committed_entries;
        world.turn_time = MS;
        world.query(leader, CONN, "commit");
        while applied(&world) < last {
            world.run(Duration::from_micros(50));
        }
        world.kill(lost);
        world.run(Duration::from_millis(100));
        assert!(
            world.state(leader, |s| s.replicas.shard.as_ref().unwrap().store.has_intents()),
            "{case}"
        );

        world.start(lagging);
        world.run(Duration::from_secs(10));
        // Both replicas now recover from the snapshot.
        for at in [leader, lagging] {
            world.kill(at);
            world.start(at);
        }
        world.run(Duration::from_secs(10));
        world.connect(lagging, CONN);
        let is_atomic = "select 'atomic' from large having count(*) in (1, 401)";
        let statements = [("insert into large values (0)", "INSERT 0 1"), (is_atomic, "atomic")];
        world.expect(lagging, CONN, &statements);
        world.start(lost);
        world.run(Duration::from_secs(5));
        world.check_stores();
    }
}
