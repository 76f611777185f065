//! Tests of the time between the end of a transaction's schema change and the replica sets'
//! cleanup.

use super::distributed::replica_sets;
use super::*;

const A: ConnId = ConnId(1);

#[test]
fn copy_is_unaffected_by_the_cleanup_of_a_rolled_back_change() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[("create table t (id int primary key, u int unique)", "CREATE TABLE")]);
    let rows: String = (1..=15).map(|id| format!("{id}\t{id}\n")).collect();
    let length = (4 + rows.len() as u32).to_be_bytes();
    for delay in 0..8 {
        let alter = "begin; alter table t add column c int default 1; select count(*) from t";
        world.expect(0, A, &[(alter, "SELECT 1")]);
        world.query(0, A, "rollback; begin; copy t from stdin");
        world.run(Duration::from_millis(delay));
        world.send(0, A, [b"d", &length[..], rows.as_bytes(), b"c\0\0\0\x04"].concat());
        world.run(Duration::from_secs(1));
        assert!(world.received(0, A, "COPY 15"), "{:?}", world.response(0, A));
        world.expect(0, A, &[("rollback", "ROLLBACK")]);
    }
}

/// Checks that a replica set does not report a schema version while it still has the old rows of a
/// table. The ring would forget the commit, and the rows would never be replaced.
#[test]
fn committed_rewrite_survives_an_index_build_that_outlasts_its_decision() {
    let (mut world, leader) = (World::new(), 0);
    for at in 0..3 {
        world.add(3);
        // A replica takes the step of its index builds from the slice size when it starts.
        let state = world.nodes[at].instance.as_ref().unwrap().state().clone();
        let slice_rows = state.borrow().env.config.limits.slice_rows;
        state.borrow_mut().env.config.limits.slice_rows = if at == leader { slice_rows } else { 1 };
        world.run(Duration::from_secs(2));
        state.borrow_mut().env.config.limits.slice_rows = slice_rows;
    }
    world.transfer_leadership(GroupId::RING, 1);
    world.connect(1, A);
    let table = "create table t (id int primary key, a int, b int); \
        insert into t select g, g, g from generate_series(1, 6000) g";
    let change = "begin; alter table t drop column a; create index on t (b)";
    world.expect(1, A, &[(table, "INSERT 0 6000"), (change, "CREATE INDEX")]);
    let decisions = |world: &World| {
        world.state(1, |s| s.replicas.ring.as_ref().unwrap().state.drafts.committed.len())
    };
    let before = decisions(&world);
    world.query(1, A, "commit");
    while decisions(&world) == before {
        world.run(Duration::from_micros(100));
    }
    world.kill(leader);
    let is_building = |world: &World, at| {
        world.state(at, |s| s.replicas.shard.as_ref().unwrap().is_building_indexes())
    };
    world.run(Duration::from_secs(25));
    assert!(is_building(&world, 1) && is_building(&world, 2), "the builds ended too soon");
    while is_building(&world, 1) || is_building(&world, 2) {
        world.run(Duration::from_secs(1));
    }
    world.expect(1, A, &[("alter table t alter column b type int8 using b + 1", "ALTER TABLE")]);
}

#[test]
fn late_installation_does_not_redefine_a_committed_table() {
    deliver_late_installation(false);
}

#[test]
fn late_installation_is_not_accepted_by_a_leader_whose_ring_lags() {
    deliver_late_installation(true);
}

/// If `ring_lags`, the request meets a ring state in which its draft is still open, as it can on a
/// new leader.
fn deliver_late_installation(ring_lags: bool) {
    let mut world = replica_sets(2);
    let create = "begin; create table n (id int primary key); savepoint s";
    let insert = "insert into n select generate_series(1, 40)";
    world.expect(0, A, &[(create, "SAVEPOINT"), ("set statement_timeout = 200", "SET")]);
    world.nodes[0].delay_requests_to = Some(1);
    world.expect(0, A, &[(insert, "57014")]);
    world.nodes[0].delay_requests_to = None;
    let mut other_ring = world.state(1, |s| s.replicas.ring.as_ref().unwrap().state.clone());
    let rewrite = "alter table n set access method vinyl";
    world.expect(
        0,
        A,
        &[("rollback to s; commit", "COMMIT"), (insert, "INSERT 0 40"), (rewrite, "ALTER TABLE")],
    );
    world.deliver_delayed();
    if ring_lags {
        let state = world.nodes[1].instance.as_ref().unwrap().state().clone();
        world.nodes[1].drops_raft = |group, _| group == GroupId::RING;
        std::mem::swap(
            &mut state.borrow_mut().replicas.ring.as_mut().unwrap().state,
            &mut other_ring,
        );
        world.run(Duration::from_millis(100));
        state.borrow_mut().replicas.ring.as_mut().unwrap().state = other_ring;
        world.nodes[1].drops_raft = |_, _| false;
    }
    world.run(Duration::from_secs(2));
    world.expect(0, A, &[("select 'n' || count(*) from n", "n40")]);
}

/// The leader stops applying its log, as it does while the change feed waits for a disk read.
#[test]
fn reelected_leader_does_not_repeat_an_unapplied_schema_entry() {
    let (mut world, group) = (three_instances(), GroupId(1));
    let leader = world.leaders(group)[0];
    world.connect(leader, A);
    let table = "create table t (id int primary key); insert into t values (1)";
    let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
    world.expect(leader, A, &[(table, "INSERT 0 1"), (slot, "SELECT 1")]);
    let is_finishing = |state: &State| {
        let (shard, ring) =
            (state.replicas.shard.as_ref().unwrap(), state.replicas.ring.as_ref().unwrap());
        shard.has_pending_schema_change() && shard.closed_drafts(&ring.state).count() > 0
    };
    world.query(leader, A, "truncate t");
    let has_proposed = (0..10_000).any(|_| {
        world.run(Duration::from_micros(100));
        world.state(leader, is_finishing)
    });
    assert!(has_proposed);
    let state = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    state.borrow_mut().replicas.shard.as_mut().unwrap().replaced_rows.is_waiting = true;
    world.run(Duration::from_millis(100));
    world.transfer_leadership_within(group, (leader + 1) % 3, Duration::from_millis(100));
    world.transfer_leadership(group, leader);
    state.borrow_mut().replicas.shard.as_mut().unwrap().replaced_rows.is_waiting = false;
    world.run(Duration::from_secs(2));
    world.expect(leader, A, &[("select 'n' || count(*) from t", "n0")]);
    world.check_stores();
}
