//! Tests of transactions that are too large for one log entry and commit through write intents.

use basalt_exec::key;
use basalt_storage::key::Key;
use basalt_types::Datum;

use super::*;

const ROWS: usize = 5_000;
const LONG: ConnId = ConnId(1);
const SHORT: ConnId = ConnId(2);
const SUM: &str = "select 'sum', sum(v) from t";

/// Returns three instances, each with two connections, and a table `t` in which every `v` is 1. A
/// turn takes 1 ms.
fn filled() -> World {
    let mut world = three();
    for at in 0..3 {
        world.connect(at, LONG);
        world.connect(at, SHORT);
    }
    let create =
        "create table t (id int primary key, v bigint); create table u (id int primary key)";
    assert!(world.says(0, LONG, create, "CREATE"));
    let insert = format!("insert into t select g, 1 from generate_series(1, {ROWS}) g");
    assert!(world.says(0, LONG, &insert, "INSERT 0 5000"), "{:?}", world.answer(0, LONG));
    world.turn_time = MS;
    world
}

/// Runs until node `at` has undecided intents and has applied at least `entries` more log entries.
/// Panics after half a second.
fn run_to_intents(world: &mut World, at: usize, entries: u64) {
    let applied = |world: &World| world.state(at, |s| s.shard.as_ref().unwrap().store.applied().0);
    let is_open = |s: &State| s.shard.as_ref().unwrap().store.has_open_intents();
    let begun = applied(world);
    for _ in 0..10_000 {
        if world.state(at, is_open) && applied(world) >= begun + entries {
            return;
        }
        world.run(Duration::from_micros(50));
    }
    panic!("no large transaction in half a second");
}

fn has_intents(world: &World, at: usize) -> bool {
    world.state(at, |s| s.shard.as_ref().unwrap().store.has_intents())
}

#[test]
fn others_see_all_of_it_or_nothing_and_write_elsewhere() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    let more = "insert into t select g, 1 from generate_series(5001, 20000) g";
    assert!(world.says(leader, LONG, more, "INSERT 0 15000"));
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 2);
    world.query(leader, SHORT, SUM);
    world.run(Duration::from_millis(2));
    assert!(world.said(leader, SHORT, "sum20000"), "{:?}", world.answer(leader, SHORT));
    world.query(leader, SHORT, "insert into u values (1)");
    world.run(Duration::from_millis(5));
    assert!(world.said(leader, SHORT, "INSERT 0 1"), "{:?}", world.answer(leader, SHORT));
    assert!(has_intents(&world, leader), "the large commit should still be running");
    // A write to the same table waits for the large transaction and then applies to its result.
    world.query(leader, SHORT, "update t set v = v + 1 where id = 7");
    let mut sums = std::collections::BTreeSet::new();
    let reader = ConnId(3);
    world.connect(leader, reader);
    for _ in 0..200 {
        world.query(leader, reader, SUM);
        world.run(Duration::from_millis(3));
        sums.extend(world.answer(leader, reader).map(|(said, _)| said.contains("sum40001")));
    }
    assert!(world.said(leader, LONG, "UPDATE 20000"), "{:?}", world.answer(leader, LONG));
    assert!(world.said(leader, SHORT, "UPDATE 1"), "{:?}", world.answer(leader, SHORT));
    assert!(world.says(leader, SHORT, SUM, "sum40001"));
    assert!(!has_intents(&world, leader));
    world.run(Duration::from_secs(1));
    world.check_stores();
}

/// Kills the leader at a range of points during the commit. The transaction must be atomic, and the
/// table must be writable afterward.
#[test]
fn a_leader_that_dies_on_the_way_leaves_nothing_half_written() {
    let (mut written, mut lost) = (0, 0);
    for delay in 0..12 {
        let mut world = filled();
        let leader = world.leaders(GroupId(1))[0];
        let other = (leader + 1) % 3;
        world.query(leader, LONG, "update t set v = 2");
        run_to_intents(&mut world, leader, 2);
        world.run(Duration::from_micros(delay * 800));
        world.kill(leader);
        world.run(Duration::from_secs(1));
        world.query(other, SHORT, SUM);
        world.run(Duration::from_secs(1));
        let (sum, _) = world.answer(other, SHORT).unwrap();
        written += usize::from(sum.contains("sum10000"));
        lost += usize::from(sum.contains("sum5000"));
        assert!(world.says(other, SHORT, "update t set v = 5", "UPDATE 5000"), "after {delay}");
        world.start(leader);
        world.run(Duration::from_secs(2));
        assert!((0..3).all(|at| !has_intents(&world, at)));
        world.check_stores();
    }
    assert!(written + lost == 12 && written > 0 && lost > 0, "{written} written, {lost} lost");
}

#[test]
fn a_leader_that_is_cut_off_takes_back_what_it_showed() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 1);
    for at in 0..3 {
        world.nodes[at].deaf = (0..3).filter(|to| (*to == leader) != (at == leader)).collect();
    }
    world.run(Duration::from_secs(2));
    assert!(world.says(other, SHORT, SUM, "sum5000"), "{:?}", world.answer(other, SHORT));
    assert!(world.says(other, SHORT, "update t set v = 3 where id = 1", "UPDATE 1"));
    world.nodes.iter_mut().for_each(|node| node.deaf.clear());
    world.run(Duration::from_secs(2));
    assert!((0..3).all(|at| !has_intents(&world, at)));
    assert!(world.says(leader, SHORT, SUM, "sum5002"), "{:?}", world.answer(leader, SHORT));
    world.check_stores();
}

#[test]
fn one_that_is_given_up_by_its_client_was_never_there() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 2);
    world.push(leader, 0, Happening::Event(Box::new(Event::Closed { conn: LONG })));
    assert!(world.says(leader, SHORT, "update t set v = 3 where id = 1", "UPDATE 1"));
    assert!(world.says(leader, SHORT, SUM, "sum5002"), "{:?}", world.answer(leader, SHORT));
    world.check_stores();
}

/// Each transaction logs more bytes than the snapshot threshold.
#[test]
fn a_snapshot_waits_for_its_end_and_a_restart_finds_all_of_it() {
    let mut world = filled();
    for at in 0..3 {
        let me = world.nodes[at].instance.as_ref().unwrap().state.clone();
        me.borrow_mut().config.limits.log_before_snapshot = 50_000;
    }
    let leader = world.leaders(GroupId(1))[0];
    for round in 2..6 {
        let update = format!("update t set v = {round}");
        assert!(world.says(leader, LONG, &update, "UPDATE 5000"), "{round}");
    }
    let taken = |s: &State| s.shard.as_ref().unwrap().group.node().snapshot().index.0 > 1;
    assert!((0..3).all(|at| world.state(at, taken)), "snapshots were taken");
    world.check_stores();
    for at in 0..3 {
        world.kill(at);
        world.start(at);
    }
    world.run(Duration::from_secs(2));
    world.connect(0, SHORT);
    assert!(world.says(0, SHORT, SUM, "sum25000"), "{:?}", world.answer(0, SHORT));
    world.check_stores();
}

/// At restart the log already exceeds the snapshot threshold. The snapshot must wait for the replay
/// to finish, and the replay must not wait for the snapshot.
#[test]
fn a_restart_replays_large_transactions_before_it_takes_the_snapshot_that_is_due() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    for round in 2..6 {
        let update = format!("update t set v = {round}");
        assert!(world.says(leader, LONG, &update, "UPDATE 5000"), "{round}");
    }
    for at in 0..3 {
        world.kill(at);
        world.nodes[at].config.limits.log_before_snapshot = 50_000;
        world.start(at);
    }
    world.run(Duration::from_secs(2));
    world.connect(0, SHORT);
    assert!(world.says(0, SHORT, SUM, "sum25000"), "{:?}", world.answer(0, SHORT));
    let taken = |s: &State| s.shard.as_ref().unwrap().group.node().snapshot().index.0 > 1;
    assert!((0..3).all(|at| world.state(at, taken)), "snapshots were taken");
    world.check_stores();
}

/// Every write statement is large, and one is rolled back to a savepoint. The transaction runs once
/// on the leader and once through a follower.
#[test]
fn a_transaction_of_several_statements_may_be_large() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    for at in [leader, (leader + 1) % 3] {
        assert!(world.says(at, LONG, "begin", "BEGIN"));
        assert!(world.says(at, LONG, "update t set v = v + 1", "UPDATE 5000"));
        assert!(world.says(at, LONG, "savepoint s", "SAVEPOINT"));
        let more = "insert into t select g, 7 from generate_series(5001, 12000) g";
        assert!(world.says(at, LONG, more, "INSERT 0 7000"));
        assert!(world.says(at, LONG, "select 'count', count(*) from t", "count12000"));
        assert!(world.says(at, LONG, "rollback to s", "ROLLBACK"));
        assert!(world.says(at, LONG, "delete from t where id <= 2000", "DELETE 2000"));
        assert!(world.says(at, SHORT, "select 'count', count(*) from t", "count5000"));
        assert!(world.says(
            at,
            LONG,
            "insert into t select g, 0 from generate_series(1, 2000) g",
            "INSERT 0 2000"
        ));
        assert!(world.says(at, LONG, "commit", "COMMIT"), "{:?}", world.answer(at, LONG));
        let expected = if at == leader { "sum6000" } else { "sum9000" };
        assert!(world.says(at, SHORT, SUM, expected), "{:?}", world.answer(at, SHORT));
        assert_eq!(world.state(leader, |s| s.transactions.count()), 0);
    }
    assert!((0..3).all(|at| !has_intents(&world, at)));
    world.check_stores();
}

/// A large transaction's reads are validated at commit: it fails if another transaction has changed
/// a row that it read.
#[test]
fn a_large_transaction_over_rows_that_changed_begins_again() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    assert!(world.says(leader, LONG, "begin", "BEGIN"));
    assert!(world.says(
        leader,
        LONG,
        "insert into u select id from t where v = 1",
        "INSERT 0 5000"
    ));
    assert!(world.says(leader, SHORT, "update t set v = 3 where id = 1", "UPDATE 1"));
    assert!(world.says(leader, LONG, "commit", "40001"), "{:?}", world.answer(leader, LONG));
    assert!(world.says(leader, SHORT, "select 'count', count(*) from u", "count0"));
    world.check_stores();
}

/// Another session locks a row after the large update has started locking its rows. The update gets
/// the row next, ahead of a later waiter.
#[test]
fn a_large_change_keeps_the_row_that_it_has_waited_for() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    let other = ConnId(3);
    world.connect(leader, other);
    for conn in [LONG, SHORT] {
        assert!(world.says(leader, conn, "begin", "BEGIN"));
    }
    world.query(leader, LONG, "update t set v = v + 1");
    while world.kept(leader).locked_rows == 0 {
        world.run(Duration::from_micros(50));
    }
    let free = world.state(leader, |s| {
        let tables = &s.ring.as_ref().unwrap().state.catalog.tables;
        let table = tables.iter().find(|table| table.name == "t").unwrap();
        let row = |id: i32| {
            let row = [Datum::Int4(id), Datum::Null];
            let bucket = key::bucket(table, || 3000, |at| &row[usize::from(at)]).unwrap();
            (table.id, bucket, Key::new(&key::primary_key(table, &row).unwrap()))
        };
        let locks = &s.transactions.locks;
        let is_free = |id: &i32| locks.in_the_way(std::iter::once(row(*id)), None).is_none();
        (1..=ROWS as i32).filter(is_free).max_by_key(|id| row(*id).1).unwrap()
    });
    let update = |v: &str| format!("update t set v = {v} where id = {free}");
    assert!(world.says(leader, SHORT, &update("10"), "UPDATE 1"));
    assert_eq!(world.answer(leader, LONG), None, "the large update should wait");
    world.query(leader, other, &update("v * 2"));
    world.run(Duration::from_millis(100));
    assert!(world.says(leader, SHORT, "commit", "COMMIT"));
    assert!(world.said(leader, LONG, "UPDATE 5000"), "{:?}", world.answer(leader, LONG));
    assert_eq!(world.answer(leader, other), None, "the later update should still wait");
    assert!(world.says(leader, LONG, "commit", "COMMIT"));
    assert!(world.said(leader, other, "UPDATE 1"), "{:?}", world.answer(leader, other));
    let one = format!("select 'v', v from t where id = {free}");
    assert!(world.says(leader, SHORT, &one, "v22"), "{:?}", world.answer(leader, SHORT));
}

/// The followers form the commit quorum, so the leader resolves the intents while its own WAL holds
/// only some of the transaction's entries.
#[test]
fn a_leader_with_a_slow_disk_takes_no_snapshot_in_the_middle_of_it() {
    let mut world = filled();
    let leader = world.leaders(GroupId(1))[0];
    let applied = |world: &World| world.state(leader, |s| s.shard.as_ref().unwrap().applied);
    let before = applied(&world);
    world.nodes[leader].write_time = 50 * MS;
    world.query(leader, LONG, "update t set v = 2");
    while applied(&world) == before {
        world.run(Duration::from_millis(1));
    }
    assert!(world.said(leader, LONG, "UPDATE 5000"), "{:?}", world.answer(leader, LONG));
    assert!(!has_intents(&world, leader));
    assert!(world.state(leader, |s| s.shard.as_ref().unwrap().is_ahead()));
    let me = world.nodes[leader].instance.as_ref().unwrap().state.clone();
    let spawner = me.borrow().spawner.clone();
    spawner.spawn(create::take(me, GroupId(1)));
    world.push(leader, 0, Happening::Event(Box::new(Event::Tick)));
    world.nodes[leader].write_time = MS / 5;
    world.run(Duration::from_secs(2));
    world.kill(leader);
    world.start(leader);
    world.run(Duration::from_secs(3));
    let hashes = [0, 1, 2].map(|at| world.state(at, |s| s.shard.as_ref().unwrap().state_hash()));
    assert_eq!(hashes, [hashes[0]; 3]);
}
