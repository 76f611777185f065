//! Tests of the outcome that a client receives when the leader fails or is partitioned during a
//! write.

use basalt_base::TransactionId;

use super::*;
use crate::txn::global_snapshot;

const CONN: ConnId = ConnId(7);
const UPDATE: &str = "update t set v = 2 where id = 1";

/// Returns three instances with one row in `t` and a client on each, and the index of the replica
/// set leader.
fn three_with_a_row() -> (World, usize) {
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    for at in 0..3 {
        world.connect(at, CONN);
    }
    assert!(world.says(leader, CONN, "create table t (id int primary key, v int)", "CREATE TABLE"));
    assert!(world.says(leader, CONN, "insert into t values (1, 1)", "INSERT 0 1"));
    (world, leader)
}

/// Partitions node `isolated` from the other two, in both directions.
fn cut(world: &mut World, away: usize) {
    for (at, node) in world.nodes.iter_mut().enumerate() {
        node.deaf = (0..3).filter(|other| (*other == away) != (at == away)).collect();
    }
}

fn heal(world: &mut World) {
    world.nodes.iter_mut().for_each(|node| node.deaf.clear());
}

/// Returns the replica set leader other than `old`, which may still consider itself leader.
fn next_leader(world: &World, old: usize) -> usize {
    let leaders = world.leaders(GroupId(1));
    *leaders.iter().find(|at| **at != old).expect("the majority should elect a leader")
}

#[test]
fn it_is_confirmed_if_the_next_leader_has_it() {
    let (mut world, old) = three_with_a_row();
    world.query(old, CONN, UPDATE);
    // The entry has been sent to the followers, but their acknowledgments will be lost.
    world.run(Duration::from_micros(500));
    cut(&mut world, old);
    world.run(Duration::from_secs(1));
    let next = next_leader(&world, old);
    assert_eq!(world.answer(old, CONN), None, "the outcome is not known yet");
    heal(&mut world);
    world.run(Duration::from_secs(1));
    assert!(world.said(old, CONN, "UPDATE 1"), "{:?}", world.answer(old, CONN));
    assert!(world.says(next, CONN, "select v, 'v' from t", "D2v"));
    assert!(
        world.says(old, CONN, "select v, 'v' from t", "D2v"),
        "the connection should remain usable"
    );
}

#[test]
fn it_is_refused_if_the_next_leader_has_another_entry_in_its_place() {
    let (mut world, old) = three_with_a_row();
    cut(&mut world, old);
    world.query(old, CONN, UPDATE);
    world.run(Duration::from_secs(1));
    let next = next_leader(&world, old);
    assert!(world.says(next, CONN, "update t set v = v + 10", "UPDATE 1"));
    assert_eq!(world.answer(old, CONN), None);
    heal(&mut world);
    world.run(Duration::from_secs(1));
    assert!(world.said(old, CONN, "40001"), "{:?}", world.answer(old, CONN));
    assert!(world.says(next, CONN, "select v, 'v' from t", "D11v"));
    assert!(
        world.says(old, CONN, UPDATE, "UPDATE 1"),
        "a retry on the same connection should succeed"
    );
}

/// Partitions the leader while it commits a transaction that added one column and dropped another.
/// If `is_sent`, the commit entry has already been sent to the followers. Returns the cluster and
/// the old leader's index.
fn commits_a_migration(is_sent: bool) -> (World, usize) {
    let (mut world, old) = three_with_a_row();
    world.expect(
        old,
        CONN,
        &[
            ("begin", "BEGIN"),
            ("alter table t add column w int", "ALTER TABLE"),
            ("update t set w = v + 1", "UPDATE 1"),
            ("alter table t drop column v", "ALTER TABLE"),
        ],
    );
    world.query(old, CONN, "commit");
    if is_sent {
        world.run(Duration::from_micros(500));
    }
    cut(&mut world, old);
    (world, old)
}

#[test]
fn schema_changes_are_undone_with_the_commit() {
    let (mut world, old) = commits_a_migration(false);
    world.run(Duration::from_secs(1));
    heal(&mut world);
    world.run(Duration::from_secs(3));
    assert!(world.said(old, CONN, "40001"), "{:?}", world.answer(old, CONN));
    world.expect(old, CONN, &[("select v, 'v' from t", "D1v"), ("select w from t", "42703")]);
}

#[test]
fn schema_changes_stay_where_nobody_knows_the_outcome() {
    let (mut world, old) = commits_a_migration(true);
    for _ in 0..600 {
        if !world.said(old, CONN, "08007") {
            world.run(Duration::from_millis(100));
        }
    }
    assert!(world.said(old, CONN, "08007"), "{:?}", world.answer(old, CONN));
    heal(&mut world);
    world.run(Duration::from_secs(3));
    world.expect(old, CONN, &[("select w, 'w' from t", "D2w")]);
}

/// A second client, which writes the row that the transaction of [`CONN`] reads.
const OTHER: ConnId = ConnId(8);

/// Partitions the leader, then has a transaction on it read a row that [`OTHER`] has just updated
/// but cannot commit. Returns the cluster and the old leader's index.
fn in_a_transaction_that_reads_what_is_not_committed() -> (World, usize) {
    let (mut world, old) = three_with_a_row();
    world.connect(old, OTHER);
    assert!(world.says(old, CONN, "begin", "BEGIN"));
    cut(&mut world, old);
    world.query(old, OTHER, UPDATE);
    world.run(Duration::from_millis(1));
    world.query(old, CONN, "select v from t");
    (world, old)
}

/// The transaction's own writes are lost with the leadership, so it has certainly failed, whatever
/// the outcome of the write that it read.
#[test]
fn a_transaction_that_was_shown_what_nobody_can_tell_of_fails_and_is_not_unknown() {
    let (mut world, old) = in_a_transaction_that_reads_what_is_not_committed();
    world.run(Duration::from_secs(12));
    assert!(world.said(old, OTHER, "08007"), "{:?}", world.answer(old, OTHER));
    assert!(world.said(old, CONN, "40001"), "{:?}", world.answer(old, CONN));
    assert!(world.says(old, CONN, "select 1", "25P02"));
}

/// Sends a query on [`CONN`] without discarding the output of earlier queries.
fn send_more(world: &mut World, at: usize, sql: &str) {
    let said = world.nodes[at].said.remove(&CONN);
    world.query(at, CONN, sql);
    world.nodes[at].said.extend(said.map(|said| (CONN, said)));
}

#[test]
fn a_transaction_that_was_shown_what_never_happened_fails_and_the_block_with_it() {
    let (mut world, old) = in_a_transaction_that_reads_what_is_not_committed();
    world.run(Duration::from_millis(1));
    send_more(&mut world, old, "insert into t values (2, 2)");
    send_more(&mut world, old, "commit");
    world.run(Duration::from_secs(1));
    assert_eq!(world.answer(old, CONN), None, "the row that was read is not committed yet");
    let next = next_leader(&world, old);
    assert!(world.says(next, CONN, "update t set v = v + 10", "UPDATE 1"));
    heal(&mut world);
    world.run(Duration::from_secs(1));
    let (answer, _) = world.answer(old, CONN).unwrap();
    let states = ["40001", "25P02", "ROLLBACK"].map(|state| answer.find(state));
    assert!(states.is_sorted() && states[0].is_some(), "{answer}");
    assert!(world.says(old, CONN, "select id from t", "SELECT 1"));
}

#[test]
fn what_a_client_sends_behind_it_is_not_done_before() {
    let (mut world, old) = three_with_a_row();
    cut(&mut world, old);
    world.query(old, CONN, UPDATE);
    world.run(Duration::from_millis(1));
    world.query(old, CONN, "insert into t values (2, 2)");
    world.run(Duration::from_secs(1));
    world.query(old, CONN, "insert into t values (3, 3)");
    let next = next_leader(&world, old);
    assert!(
        world.says(next, CONN, "select id from t", "SELECT 1"),
        "the pipelined insert should wait"
    );
    heal(&mut world);
    world.run(Duration::from_secs(1));
    let (answer, _) = world.answer(old, CONN).unwrap();
    assert_eq!(answer.matches("40001").count(), 2, "{answer}");
    assert!(
        answer.contains("INSERT 0 1"),
        "the last query should run, as after any error: {answer}"
    );
    assert!(world.says(next, CONN, "select v, 'v' from t where id <> 2", "SELECT 2"));
    assert!(world.says(next, CONN, "select v, 'v' from t where id = 2", "SELECT 0"));
}

#[test]
fn what_has_to_run_elsewhere_does_not_run_before_it() {
    let mut undone = 0;
    for delay in 1..16 {
        let (mut world, old) = three_with_a_row();
        // Move the ring leadership to another instance, where the DDL could commit immediately.
        let ring = (old + 1) % 3;
        world.transfer(GroupId::RING, ring);
        // The first append is lost, and the leader is partitioned again around the time it
        // retransmits.
        cut(&mut world, old);
        world.query(old, CONN, UPDATE);
        world.run(Duration::from_micros(500));
        heal(&mut world);
        world.query(old, CONN, "create user joe with password 'Xx123456'");
        world.run(Duration::from_millis(delay));
        cut(&mut world, old);
        world.run(Duration::from_secs(1));
        let next = next_leader(&world, old);
        let is_there = !world.says(next, CONN, "drop user joe", "42704");
        heal(&mut world);
        world.run(Duration::from_secs(2));
        if world.said(old, CONN, "40001") {
            undone += 1;
            assert!(!is_there && world.said(old, CONN, "CREATE"), "after {delay} ms");
        }
    }
    assert!(undone > 0, "the update was always retransmitted in time");
}

#[test]
fn it_is_called_unknown_when_nobody_tells_for_long() {
    let (mut world, old) = three_with_a_row();
    cut(&mut world, old);
    world.query(old, CONN, UPDATE);
    world.run(Duration::from_secs(9));
    assert_eq!(world.answer(old, CONN), None);
    world.run(Duration::from_secs(3));
    assert!(world.said(old, CONN, "08007"), "{:?}", world.answer(old, CONN));
}

#[test]
fn one_sent_by_way_of_another_instance_is_done_by_the_next_leader() {
    let (mut world, old) = three_with_a_row();
    let other = (old + 1) % 3;
    world.query(other, CONN, UPDATE);
    // The statement reaches the leader, which is partitioned before it can replicate the write.
    world.run(Duration::from_micros(500));
    cut(&mut world, old);
    world.run(Duration::from_millis(250));
    heal(&mut world);
    world.run(Duration::from_secs(2));
    assert!(world.said(other, CONN, "UPDATE 1"), "{:?}", world.answer(other, CONN));
}

#[test]
fn an_answer_that_is_on_its_way_when_a_link_breaks_is_still_read() {
    let (mut world, leader) = three_with_a_row();
    let other = (leader + 1) % 3;
    world.query(other, CONN, UPDATE);
    world.run(Duration::from_millis(2));
    let peer = PeerAddr::new(world.nodes[leader].config.address.as_str());
    world.push(other, 0, Happening::Event(Box::new(Event::LinkDown { peer })));
    assert_eq!(world.answer(other, CONN), None);
    world.run(Duration::from_secs(1));
    assert!(world.said(other, CONN, "UPDATE 1"), "{:?}", world.answer(other, CONN));
}

/// Returns three instances with a client on each, and the index of the ring leader.
fn three_with_clients() -> (World, usize) {
    let mut world = three();
    (0..3).for_each(|at| world.connect(at, CONN));
    let leader = world.leaders(GroupId::RING)[0];
    (world, leader)
}

const CREATE: &str = "create table made (id int primary key)";

/// Returns whether node `at` has the table in its catalog or has a pending DDL change.
fn has_heard(world: &World, at: usize) -> bool {
    world.state(at, |s| {
        let ring = &s.ring.as_ref().unwrap().state;
        ring.catalog.table(None, "made").is_ok() || ring.ddl.pending.is_some()
    })
}

#[test]
fn a_change_of_the_catalog_is_made_by_the_next_leader_of_the_ring() {
    let ways = [
        // The entry was sent before the partition and is in the next leader's log.
        (0, Some(Duration::from_micros(500))),
        (1, Some(Duration::from_millis(1))),
        // The entry never leaves the old leader and is overwritten.
        (0, None),
    ];
    for (other, cut_after) in ways {
        let (mut world, old) = three_with_clients();
        let asked = (old + other) % 3;
        if cut_after.is_none() {
            cut(&mut world, old);
        }
        world.query(asked, CONN, CREATE);
        world.run(cut_after.unwrap_or_default());
        cut(&mut world, old);
        world.run(Duration::from_millis(900));
        let leaders = world.leaders(GroupId::RING);
        let next =
            *leaders.iter().find(|at| **at != old).expect("the majority should elect a leader");
        assert_eq!(has_heard(&world, next), cut_after.is_some(), "{other} {cut_after:?}");
        assert_eq!(world.answer(asked, CONN), None, "the outcome is not known yet");
        heal(&mut world);
        world.run(Duration::from_secs(3));
        assert!(world.said(asked, CONN, "CREATE TABLE"), "{:?}", world.answer(asked, CONN));
        assert!(world.says(asked, CONN, CREATE, "42P07"));
    }
}

#[test]
fn a_change_of_the_catalog_is_called_unknown_when_nobody_tells_for_long() {
    let ways = [
        ("create user joe with password 'Xx123456'", [9, 3]),
        ("create table made (id int primary key) option (timeout = 2)", [1, 2]),
    ];
    for (change, seconds) in ways {
        let (mut world, old) = three_with_clients();
        cut(&mut world, old);
        world.query(old, CONN, change);
        world.run(Duration::from_secs(seconds[0]));
        assert_eq!(world.answer(old, CONN), None);
        assert_eq!(world.kept(old).ring_waiters, 1);
        world.run(Duration::from_secs(seconds[1]));
        assert!(world.said(old, CONN, "08007"), "{:?}", world.answer(old, CONN));
        world.run(Duration::from_secs(9));
        assert_eq!(world.kept(old).ring_waiters, 0);
    }
}

#[test]
fn a_change_of_the_catalog_is_called_unknown_when_the_leader_that_was_asked_is_gone() {
    let (mut world, old) = three_with_clients();
    let asked = (old + 1) % 3;
    world.query(asked, CONN, CREATE);
    world.run(Duration::from_millis(1));
    world.kill(old);
    world.run(Duration::from_secs(3));
    assert!(world.said(asked, CONN, "08007"), "{:?}", world.answer(asked, CONN));
    assert!(world.says(asked, CONN, CREATE, "42P07"), "the table should exist");
}

/// The interim leader did not freeze writes, so the global snapshot may be inconsistent.
#[test]
fn a_freeze_does_not_count_after_another_has_led() {
    for is_interrupted in [false, true] {
        let mut world = three();
        let first = world.leaders(GroupId(1))[0];
        let reader = TransactionId { instance: InstanceId(1), number: 1 };
        let me = world.nodes[first].instance.as_ref().unwrap().state.clone();
        let frozen = me.clone();
        let freeze = async move { global_snapshot::freeze(&frozen, reader, Vec::new()).await };
        me.borrow().spawner.spawn(freeze);
        world.run(Duration::from_millis(50));
        if is_interrupted {
            world.transfer_within(GroupId(1), (first + 1) % 3, Duration::from_millis(100));
            world.transfer_within(GroupId(1), first, Duration::from_millis(100));
        }
        assert_eq!(me.borrow_mut().thaw(reader).is_err(), is_interrupted);
    }
}
