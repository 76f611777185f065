//! Tests of transactions that are too large for one log entry and commit through write intents.

use basalt_exec::key_encoding;
use basalt_runtime::WorkKind;
use basalt_storage::inline_key::Key;
use basalt_types::Datum;

use super::*;

const ROWS: usize = 5_000;
const LONG: ConnId = ConnId(1);
const SHORT: ConnId = ConnId(2);
const SUM: &str = "select 'sum', sum(v) from t";

/// Returns three instances, each with two connections, and a table `t` in which every `v` is 1. A
/// turn takes 1 ms.
fn three_with_rows() -> World {
    let mut world = three_instances();
    for at in 0..3 {
        world.connect(at, LONG);
        world.connect(at, SHORT);
    }
    let create =
        "create table t (id int primary key, v bigint); create table u (id int primary key)";
    assert!(world.returns(0, LONG, create, "CREATE"));
    let insert = format!("insert into t select g, 1 from generate_series(1, {ROWS}) g");
    assert!(world.returns(0, LONG, &insert, "INSERT 0 5000"), "{:?}", world.response(0, LONG));
    world.turn_time = MS;
    world
}

/// Runs until node `at` has undecided intents and has applied at least `entries` more log entries.
/// Panics after half a second.
fn run_to_intents(world: &mut World, at: usize, entries: u64) {
    let applied =
        |world: &World| world.state(at, |s| s.replicas.shard.as_ref().unwrap().store.applied().0);
    let is_open = |s: &State| s.replicas.shard.as_ref().unwrap().store.has_undecided_intents();
    let start_index = applied(world);
    for _ in 0..10_000 {
        if world.state(at, is_open) && applied(world) >= start_index + entries {
            return;
        }
        world.run(Duration::from_micros(50));
    }
    panic!("no large transaction in half a second");
}

fn has_intents(world: &World, at: usize) -> bool {
    world.state(at, |s| s.replicas.shard.as_ref().unwrap().store.has_intents())
}

#[test]
fn large_commit_is_atomic_and_does_not_block_other_tables() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let more = "insert into t select g, 1 from generate_series(5001, 20000) g";
    assert!(world.returns(leader, LONG, more, "INSERT 0 15000"));
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 2);
    world.query(leader, SHORT, SUM);
    world.run(Duration::from_millis(2));
    assert!(world.received(leader, SHORT, "sum20000"), "{:?}", world.response(leader, SHORT));
    world.query(leader, SHORT, "insert into u values (1)");
    world.run(Duration::from_millis(5));
    assert!(world.received(leader, SHORT, "INSERT 0 1"), "{:?}", world.response(leader, SHORT));
    assert!(has_intents(&world, leader), "the large commit should still be running");
    // A write to the same table waits for the large transaction and then applies to its result.
    world.query(leader, SHORT, "update t set v = v + 1 where id = 7");
    let mut sums = std::collections::BTreeSet::new();
    let reader = ConnId(3);
    world.connect(leader, reader);
    for _ in 0..200 {
        world.query(leader, reader, SUM);
        world.run(Duration::from_millis(3));
        sums.extend(world.response(leader, reader).map(|(output, _)| output.contains("sum40001")));
    }
    assert!(world.received(leader, LONG, "UPDATE 20000"), "{:?}", world.response(leader, LONG));
    assert!(world.received(leader, SHORT, "UPDATE 1"), "{:?}", world.response(leader, SHORT));
    assert!(world.returns(leader, SHORT, SUM, "sum40001"));
    assert!(!has_intents(&world, leader));
    world.run(Duration::from_secs(1));
    world.check_stores();
}

#[test]
fn conflict_names_a_large_commit_before_its_intents_are_resolved() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let readers = [SHORT, ConnId(3)];
    world.connect(leader, readers[1]);
    for reader in readers {
        let begin = format!(
            "begin isolation level serializable; select v from t where id in (1, {ROWS});
             insert into u values ({})",
            reader.0
        );
        world.expect(leader, reader, &[(&begin, "INSERT 0 1")]);
    }
    world.query(leader, LONG, "update t set v = 2 where id > 1");
    run_to_intents(&mut world, leader, 1);
    while world.state(leader, |state| {
        let shard = state.replicas.shard.as_ref().unwrap();
        shard.store.has_undecided_intents() || shard.uncommitted_index().is_some()
    }) {
        world.step();
    }
    assert!(has_intents(&world, leader));
    let [early, late] = readers.map(|reader| {
        world.expect(leader, reader, &[("commit", "by a transaction that committed at")]);
        world.response(leader, reader).unwrap().0
    });
    assert_eq!(early, late);
}

/// Checks that a large commit is atomic, and leaves the table writable, when the leader is killed
/// at any of several points during the commit.
#[test]
fn leader_crash_during_large_commit_leaves_no_partial_writes() {
    let (mut written, mut lost) = (0, 0);
    for delay in 0..12 {
        let mut world = three_with_rows();
        let leader = world.leaders(GroupId(1))[0];
        let other = (leader + 1) % 3;
        world.query(leader, LONG, "update t set v = 2");
        run_to_intents(&mut world, leader, 2);
        world.run(Duration::from_micros(delay * 800));
        world.kill(leader);
        world.run(Duration::from_secs(1));
        world.query(other, SHORT, SUM);
        world.run(Duration::from_secs(1));
        let (sum, _) = world.response(other, SHORT).unwrap();
        written += usize::from(sum.contains("sum10000"));
        lost += usize::from(sum.contains("sum5000"));
        assert!(world.returns(other, SHORT, "update t set v = 5", "UPDATE 5000"), "after {delay}");
        world.start(leader);
        world.run(Duration::from_secs(2));
        assert!((0..3).all(|at| !has_intents(&world, at)));
        world.check_stores();
    }
    assert!(written + lost == 12 && written > 0 && lost > 0, "{written} written, {lost} lost");
}

#[test]
fn partitioned_leader_rolls_back_its_intents() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 1);
    for (at, node) in world.nodes.iter_mut().enumerate() {
        node.unreachable = (0..3).filter(|to| (*to == leader) != (at == leader)).collect();
    }
    world.run(Duration::from_secs(2));
    assert!(world.returns(other, SHORT, SUM, "sum5000"), "{:?}", world.response(other, SHORT));
    assert!(world.returns(other, SHORT, "update t set v = 3 where id = 1", "UPDATE 1"));
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    world.run(Duration::from_secs(2));
    assert!((0..3).all(|at| !has_intents(&world, at)));
    assert!(world.returns(leader, SHORT, SUM, "sum5002"), "{:?}", world.response(leader, SHORT));
    world.check_stores();
}

#[test]
fn large_commit_that_waits_for_another_survives_a_gap_in_the_lease() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let fill = "begin; insert into u select generate_series(1, 5000)";
    world.expect(leader, SHORT, &[(fill, "INSERT 0 5000")]);
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 1);
    world.nodes.iter_mut().for_each(|node| node.unreachable = vec![0, 1, 2]);
    world.query(leader, SHORT, "commit");
    while world.state(leader, State::is_shard_leader) {
        world.run(Duration::from_millis(1));
    }
    world.run(Duration::from_millis(25));
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    world.run(Duration::from_secs(1));
    assert!(world.received(leader, SHORT, "COMMIT"), "{:?}", world.response(leader, SHORT));
}

#[test]
fn large_commit_aborts_when_client_disconnects() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    world.query(leader, LONG, "update t set v = 2");
    run_to_intents(&mut world, leader, 2);
    world.disconnect(leader, LONG);
    assert!(world.returns(leader, SHORT, "update t set v = 3 where id = 1", "UPDATE 1"));
    assert!(world.returns(leader, SHORT, SUM, "sum5002"), "{:?}", world.response(leader, SHORT));
    world.check_stores();
}

/// Checks that a Raft snapshot waits for a large commit in progress, and that a restart recovers
/// the transaction. Each transaction logs more bytes than the snapshot threshold.
#[test]
fn snapshot_waits_for_large_commit_and_restart_recovers_it() {
    let mut world = three_with_rows();
    for node in &world.nodes {
        let instance = node.instance.as_ref().unwrap().state().clone();
        instance.borrow_mut().env.config.limits.log_before_snapshot = 50_000;
    }
    let leader = world.leaders(GroupId(1))[0];
    for round in 2..6 {
        let update = format!("update t set v = {round}");
        assert!(world.returns(leader, LONG, &update, "UPDATE 5000"), "{round}");
    }
    let has_snapshot =
        |s: &State| s.replicas.shard.as_ref().unwrap().group.node().snapshot().index.0 > 1;
    assert!((0..3).all(|at| world.state(at, has_snapshot)), "snapshots were taken");
    world.check_stores();
    for at in 0..3 {
        world.kill(at);
        world.start(at);
    }
    world.run(Duration::from_secs(2));
    world.connect(0, SHORT);
    assert!(world.returns(0, SHORT, SUM, "sum25000"), "{:?}", world.response(0, SHORT));
    world.check_stores();
}

/// Checks that instances whose logs already exceed the snapshot threshold at restart replay their
/// large transactions and then take a snapshot, without either step blocking the other forever.
#[test]
fn a_restart_replays_large_transactions_before_it_takes_the_snapshot_that_is_due() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    for round in 2..6 {
        let update = format!("update t set v = {round}");
        assert!(world.returns(leader, LONG, &update, "UPDATE 5000"), "{round}");
    }
    for at in 0..3 {
        world.kill(at);
        world.nodes[at].config.limits.log_before_snapshot = 50_000;
        world.start(at);
    }
    world.run(Duration::from_secs(2));
    world.connect(0, SHORT);
    assert!(world.returns(0, SHORT, SUM, "sum25000"), "{:?}", world.response(0, SHORT));
    let has_snapshot =
        |s: &State| s.replicas.shard.as_ref().unwrap().group.node().snapshot().index.0 > 1;
    assert!((0..3).all(|at| world.state(at, has_snapshot)), "snapshots were taken");
    world.check_stores();
}

/// Checks a transaction in which every write statement exceeds one log entry and one is rolled back
/// to a savepoint. It runs once on the leader and once through a follower.
#[test]
fn a_transaction_of_several_statements_may_be_large() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    for at in [leader, (leader + 1) % 3] {
        assert!(world.returns(at, LONG, "begin", "BEGIN"));
        assert!(world.returns(at, LONG, "update t set v = v + 1", "UPDATE 5000"));
        assert!(world.returns(at, LONG, "savepoint s", "SAVEPOINT"));
        let more = "insert into t select g, 7 from generate_series(5001, 12000) g";
        assert!(world.returns(at, LONG, more, "INSERT 0 7000"));
        assert!(world.returns(at, LONG, "select 'count', count(*) from t", "count12000"));
        assert!(world.returns(at, LONG, "rollback to s", "ROLLBACK"));
        assert!(world.returns(at, LONG, "delete from t where id <= 2000", "DELETE 2000"));
        assert!(world.returns(at, SHORT, "select 'count', count(*) from t", "count5000"));
        assert!(world.returns(
            at,
            LONG,
            "insert into t select g, 0 from generate_series(1, 2000) g",
            "INSERT 0 2000"
        ));
        assert!(world.returns(at, LONG, "commit", "COMMIT"), "{:?}", world.response(at, LONG));
        let expected = if at == leader { "sum6000" } else { "sum9000" };
        assert!(world.returns(at, SHORT, SUM, expected), "{:?}", world.response(at, SHORT));
        assert_eq!(world.state(leader, |s| s.transactions.count()), 0);
    }
    assert!((0..3).all(|at| !has_intents(&world, at)));
    world.check_stores();
}

/// Runs `sql` on node `at` for a second. Returns the units of work of the given `kinds` that the
/// leader did in total, and the most that it did at once.
fn leader_work(world: &mut World, at: usize, sql: &str, kinds: &[WorkKind]) -> (u64, u64) {
    let leader = world.leaders(GroupId(1))[0];
    world.nodes[leader].instance.as_mut().unwrap().take_work();
    world.query(at, LONG, sql);
    let (mut total, mut most) = (0, 0);
    for _ in 0..10_000 {
        world.run(Duration::from_micros(100));
        let work = world.nodes[leader].instance.as_mut().unwrap().take_work();
        let units = kinds.iter().map(|kind| work.units(*kind)).sum();
        (total, most) = (total + units, most.max(units));
    }
    (total, most)
}

#[test]
fn commit_copies_few_buffered_writes_per_turn() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let insert = "begin; insert into u select generate_series(1, 9000)";
    world.expect(leader, LONG, &[(insert, "INSERT 0 9000")]);
    let scanned = |world: &mut World| {
        world.nodes[leader].instance.as_mut().unwrap().take_work().units(WorkKind::Scan)
    };
    scanned(&mut world);
    world.query(leader, LONG, "commit");
    let mut most = 0;
    while !world.is_ready(leader, LONG) {
        world.step();
        most = most.max(scanned(&mut world));
    }
    assert!(world.received(leader, LONG, "COMMIT"), "{:?}", world.response(leader, LONG));
    assert!((1..=2_500).contains(&most), "{most} rows in one turn");
}

#[test]
fn writes_stay_in_memory_once_their_commit_has_begun() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let spill_from = |world: &mut World, bytes| {
        super::world::change_limits(world, |limits| limits.spill_from = bytes);
    };
    // Only a transaction that has spilled before gets a spill that no write waits for.
    spill_from(&mut world, 100_000);
    let update = "begin; update t set v = 2; update t set v = 3 where id = 1";
    world.expect(leader, LONG, &[(update, "UPDATE 1")]);
    assert!(world.state(leader, |state| state.transactions.has_spilled_writes()));
    spill_from(&mut world, 100 << 20);
    world.expect(
        leader,
        LONG,
        &[("insert into u select generate_series(1, 5000)", "INSERT 0 5000")],
    );
    super::world::change_limits(&mut world, |limits| limits.entry_rows = 10);
    world.query(leader, LONG, "commit");
    run_to_intents(&mut world, leader, 1);
    spill_from(&mut world, 1_000);
    world.run(Duration::from_secs(10));
    assert!(world.received(leader, LONG, "COMMIT"), "{:?}", world.response(leader, LONG));
    world.expect(leader, SHORT, &[(SUM, "sum10001"), ("select 'n', count(*) from u", "n5000")]);
    world.check_stores();
}

#[test]
fn only_intents_for_new_rows_are_compressed() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    world.expect(leader, LONG, &[("create table w (id int primary key, pad text)", "CREATE")]);
    let mut logged_by = |sql: &str, tag: &str| {
        let of = |state: &State| state.replicas.shard.as_ref().unwrap().group.node().log_bytes();
        let before = world.state(leader, of);
        world.expect(leader, LONG, &[(sql, tag)]);
        world.state(leader, of) - before
    };
    let insert = "insert into w select g, repeat('x', 200) from generate_series(1, 3000) g";
    let inserted = logged_by(insert, "INSERT 0 3000");
    let updated = logged_by("update w set pad = repeat('y', 200)", "UPDATE 3000");
    assert!(inserted < 100_000 && updated > 600_000, "{inserted} and {updated} bytes");
    world.check_stores();
}

#[test]
fn rollback_to_savepoint_undoes_writes_and_releases_locks_in_time_slices() {
    let insert = "insert into t select g, 7 from generate_series(5001, 25000) g";
    for distance_from_leader in [0, 1] {
        let mut world = three_with_rows();
        let at = (world.leaders(GroupId(1))[0] + distance_from_leader) % 3;
        assert!(world.returns(at, LONG, "begin; update t set v = 2; savepoint s", "SAVEPOINT"));
        // A statement or commit that arrives between two slices must not see the remaining writes.
        for (next, expected) in [("", "ROLLBACK"), (SUM, "sum10000"), ("commit", "COMMIT")] {
            assert!(world.returns(at, LONG, insert, "INSERT 0 20000"));
            let sql = format!("rollback to s; {next}");
            let (total, most) =
                leader_work(&mut world, at, &sql, &[WorkKind::Undo, WorkKind::Lock]);
            assert!(world.received(at, LONG, expected), "{:?}", world.response(at, LONG));
            assert!(
                total >= 20_000 && most <= 8_000,
                "node {at}, {sql}: {most} of {total} at once"
            );
        }
        assert!(world.returns(at, SHORT, SUM, "sum10000"), "{:?}", world.response(at, SHORT));
    }
}

#[test]
fn exception_handler_undoes_writes_in_time_slices() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let block = "do $$ begin
        insert into t select g, 7 from generate_series(5001, 25000) g; raise 'undo';
        exception when others then insert into t values (5001, 1); end $$";
    let (total, most) = leader_work(&mut world, leader, block, &[WorkKind::Undo]);
    assert!(total >= 20_000 && most <= 8_000, "{most} of {total} writes were undone at once");
    world.expect(leader, SHORT, &[(SUM, "sum5001")]);
}

#[test]
fn overlapping_rollbacks_release_the_locks_of_both() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let writes = "begin; update t set v = 2 where id = 1; savepoint a; lock table u;
        select from t where id = 2 for update; savepoint b; update t set v = 3";
    world.expect(
        leader,
        LONG,
        &[(writes, "UPDATE 5000"), ("rollback to b; rollback to a", "ROLLBACK")],
    );
    world.expect(
        leader,
        SHORT,
        &[
            ("insert into u values (1)", "INSERT 0 1"),
            ("update t set v = 4 where id in (2, 3, 5000)", "UPDATE 3"),
            ("select from t where id = 1 for update nowait", "55P03"),
        ],
    );
}

#[test]
fn local_rollback_releases_its_locks_before_it_is_acknowledged() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    world.expect(leader, LONG, &[("begin; savepoint s; update t set v = 2", "UPDATE 5000")]);
    world.query(leader, LONG, "rollback to s");
    assert!((0..1_000).any(|_| {
        world.run(Duration::from_micros(100));
        world.received(leader, LONG, "ROLLBACK")
    }));
    world.expect(leader, SHORT, &[("select from t where id = 1 for update nowait", "SELECT 1")]);
}

/// Checks that no lock is left if later statements reach a leader in the middle of its rollback.
#[test]
fn distributed_rollback_releases_all_locks_in_time_slices() {
    let mut world = distributed::replica_sets(3);
    let more = "insert into account select g, 'o', 100 from generate_series(1001, 18000) g";
    world.expect(0, LONG, &[(more, "INSERT 0 17000")]);
    world.turn_time = MS;
    let reads: String = (1..9).map(|id| format!("select from account where id = {id};")).collect();
    for at in [0, 1] {
        for statement in ["select from account for update", "update account set balance = 0"] {
            world.expect(at, LONG, &[("begin; savepoint s", "SAVEPOINT"), (statement, "18000")]);
            let sql = format!("rollback to s; {reads}");
            let (total, most) = leader_work(&mut world, at, &sql, &[WorkKind::Lock]);
            assert!(total > 4_000 && most <= 3_000, "node {at}, {statement}: {most} of {total}");
            world.expect(2, LONG, &[("select from account for update nowait", "SELECT 18000")]);
            world.expect(at, LONG, &[("commit", "COMMIT")]);
        }
    }
}

#[test]
fn scan_of_a_few_wide_rows_takes_several_turns() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let rows = "create table wide (id int primary key, body text);
        insert into wide select g, repeat('x', 16000) from generate_series(1, 1000) g";
    world.expect(leader, LONG, &[(rows, "INSERT 0 1000")]);
    let search = "select count(*) from wide where body like '%y%'";
    let (total, most) = leader_work(&mut world, leader, search, &[WorkKind::Scan]);
    assert!(most < total / 2, "{most} of {total} units of work were done at once");
}

#[test]
fn small_rollback_does_not_read_the_retained_writes() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let writes = "begin; update t set v = 2; savepoint s; insert into u values (1)";
    world.expect(leader, LONG, &[(writes, "INSERT 0 1")]);
    let (scanned, _) = leader_work(&mut world, leader, "rollback to s", &[WorkKind::Scan]);
    assert!(scanned < ROWS as u64 / 2, "{scanned} rows were scanned");
}

/// Checks that a large transaction fails at commit if another transaction has changed a row that it
/// read.
#[test]
fn large_transaction_fails_if_rows_it_read_have_changed() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    assert!(world.returns(leader, LONG, "begin", "BEGIN"));
    assert!(world.returns(
        leader,
        LONG,
        "insert into u select id from t where v = 1",
        "INSERT 0 5000"
    ));
    assert!(world.returns(leader, SHORT, "update t set v = 3 where id = 1", "UPDATE 1"));
    assert!(world.returns(leader, LONG, "commit", "40001"), "{:?}", world.response(leader, LONG));
    assert!(world.returns(leader, SHORT, "select 'count', count(*) from u", "count0"));
    world.check_stores();
}

/// Checks that a large `UPDATE` that has to wait for a row locked by another session gets that row
/// next, ahead of a later waiter.
#[test]
fn large_update_keeps_the_row_lock_it_waited_for() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let other = ConnId(3);
    world.connect(leader, other);
    for conn in [LONG, SHORT] {
        assert!(world.returns(leader, conn, "begin", "BEGIN"));
    }
    world.query(leader, LONG, "update t set v = v + 1");
    while world.usage(leader).locked_rows == 0 {
        world.run(Duration::from_micros(50));
    }
    let free = world.state(leader, |s| {
        let tables = &s.replicas.ring.as_ref().unwrap().state.catalog.tables;
        let table = tables.iter().find(|table| table.name == "t").unwrap();
        let row = |id: i32| {
            let row = [Datum::Int4(id), Datum::Null];
            let bucket = key_encoding::bucket(table, |at| &row[usize::from(at)]).unwrap();
            (table.id, bucket, Key::new(&key_encoding::primary_key(table, &row).unwrap()))
        };
        let locks = &s.transactions.locks;
        let request = |id: i32| {
            basalt_shard::row_locks::LockRequest::new(row(id), basalt_plan::RowLock::NoKeyUpdate)
        };
        let is_free = |id: &i32| locks.first_conflict([request(*id)], None).is_none();
        (1..=ROWS as i32).filter(is_free).max_by_key(|id| row(*id).1).unwrap()
    });
    let update = |v: &str| format!("update t set v = {v} where id = {free}");
    assert!(world.returns(leader, SHORT, &update("10"), "UPDATE 1"));
    assert_eq!(world.response(leader, LONG), None, "the large update should wait");
    world.query(leader, other, &update("v * 2"));
    world.run(Duration::from_millis(100));
    assert!(world.returns(leader, SHORT, "commit", "COMMIT"));
    assert!(world.received(leader, LONG, "UPDATE 5000"), "{:?}", world.response(leader, LONG));
    assert_eq!(world.response(leader, other), None, "the later update should still wait");
    assert!(world.returns(leader, LONG, "commit", "COMMIT"));
    assert!(world.received(leader, other, "UPDATE 1"), "{:?}", world.response(leader, other));
    let one = format!("select 'v', v from t where id = {free}");
    assert!(world.returns(leader, SHORT, &one, "v22"), "{:?}", world.response(leader, SHORT));
}

/// Checks that a leader with a slow disk takes no snapshot in the middle of a large commit. The
/// followers form the commit quorum, so the leader resolves the intents while its own WAL holds
/// only some of the transaction's entries.
#[test]
fn leader_with_slow_disk_does_not_snapshot_in_the_middle_of_a_large_commit() {
    let mut world = three_with_rows();
    let leader = world.leaders(GroupId(1))[0];
    let applied =
        |world: &World| world.state(leader, |s| s.replicas.shard.as_ref().unwrap().applied);
    let before = applied(&world);
    world.nodes[leader].write_time = 50 * MS;
    world.query(leader, LONG, "update t set v = 2");
    while applied(&world) == before {
        world.run(Duration::from_millis(1));
    }
    assert!(world.received(leader, LONG, "UPDATE 5000"), "{:?}", world.response(leader, LONG));
    assert!(!has_intents(&world, leader));
    assert!(world.state(leader, |s| s.replicas.shard.as_ref().unwrap().has_speculative_entries()));
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    let spawner = instance.borrow().env.spawner.clone();
    spawner.spawn(create::create_snapshot(instance, GroupId(1)));
    world.push(leader, 0, Event::Tick);
    world.nodes[leader].write_time = MS / 5;
    world.run(Duration::from_secs(2));
    world.kill(leader);
    world.start(leader);
    world.run(Duration::from_secs(3));
    let hashes =
        [0, 1, 2].map(|at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().state_hash()));
    assert_eq!(hashes, [hashes[0]; 3]);
}

const SMALL: ConnId = ConnId(11);
const LARGE: ConnId = ConnId(12);

/// Opens a transaction on `conn` of node `at` that inserts the accounts with `keys`.
fn begin_insert(world: &mut World, at: usize, conn: ConnId, keys: std::ops::Range<u32>) {
    let (first, last) = (keys.start, keys.end - 1);
    let insert = format!("begin; insert into account (id) select generate_series({first}, {last})");
    world.expect(at, conn, &[(&insert, "INSERT 0")]);
}

/// The small transaction can prepare on the second replica set after the large one has reached the
/// first.
#[test]
fn large_and_small_commits_on_other_rows_both_succeed() {
    let mut world = world::replica_sets(2);
    let mut rows = 1_000;
    for (at, delay_ms) in [(0, 0), (0, 1), (0, 2), (0, 5), (1, 0), (1, 2), (1, 10)] {
        world.turn_time = 0;
        world.connect(at, SMALL);
        world.connect(0, LARGE);
        begin_insert(&mut world, at, SMALL, rows + 1..rows + 21);
        begin_insert(&mut world, 0, LARGE, rows + 21..rows + 4_021);
        rows += 4_020;
        world.turn_time = MS;
        world.query(0, LARGE, "commit");
        world.run(Duration::from_millis(delay_ms));
        world.query(at, SMALL, "commit");
        world.run(Duration::from_millis(900));
        world.assert_received(at, SMALL, "COMMIT");
        world.assert_received(0, LARGE, "COMMIT");
        world.disconnect(at, SMALL);
        world.disconnect(0, LARGE);
    }
    let count = "select 'rows:' || count(*) from account";
    world.expect(0, ConnId(1), &[(count, &format!("rows:{rows}"))]);
}

#[test]
fn small_commits_succeed_between_concurrent_large_ones() {
    let mut world = world::replica_sets(3);
    let small = "do 'begin for n in 1..150 loop
                   insert into account (id) select -g from generate_series(n * 6, n * 6 + 5) g;
                   commit;
                 end loop; end'";
    world.connect(1, SMALL);
    world.turn_time = MS / 10;
    world.query(1, SMALL, small);
    for at in 0..3 {
        let first = (at + 1) * 100_000;
        let large = format!(
            "do 'begin for n in 0..2 loop
               insert into account (id) select {first} + n * 4500 + generate_series(1, 4500);
               commit;
             end loop; end'"
        );
        world.connect(at, LARGE);
        world.query(at, LARGE, &large);
    }
    world.run(Duration::from_secs(20));
    for (at, conn) in [(1, SMALL), (0, LARGE), (1, LARGE), (2, LARGE)] {
        world.assert_received(at, conn, "CDOZ");
    }
}

/// A table stays locked for longer than the timeouts of a prepare, of a transaction in doubt and of
/// a request. The first transaction commits in one round, and the second has read other rows.
#[test]
fn small_commit_outwaits_a_slow_large_one_unless_it_is_canceled() {
    let mut world = world::replica_sets(2);
    world.expect(0, ConnId(1), &[("create table other (id int primary key)", "CREATE TABLE")]);
    world.connect(0, SMALL);
    let cancel = "select pg_cancel_backend(pid) from pg_stat_activity where query = 'commit'";
    let mut rows = 1_000;
    for (read, is_canceled) in
        [("", false), ("table other", false), ("", true), ("table other", true)]
    {
        for slow in 0..2 {
            begin_insert(&mut world, 0, SMALL, rows + 1..rows + 21);
            world.expect(0, SMALL, &[(&format!("{read}; select"), "SELECT")]);
            let state = world.nodes[slow].instance.as_ref().unwrap().state().clone();
            let shard_tables = |state: &State| {
                let catalog = &state.replicas.ring.as_ref().unwrap().state.catalog;
                catalog.databases.relations().map(|table| table.id).collect()
            };
            let tables = std::rc::Rc::new(shard_tables(&state.borrow()));
            state.borrow_mut().replicas.current_leader_state_mut().unwrap().large_commit_lock.0 =
                std::rc::Rc::downgrade(&tables);
            world.query(0, SMALL, "commit");
            world.run(Duration::from_secs(25));
            assert!(!world.is_ready(0, SMALL), "{:?}", world.response(0, SMALL));
            if is_canceled {
                world.expect(0, ConnId(1), &[(cancel, "SELECT 1")]);
                world.run(Duration::from_secs(1));
            }
            drop(tables);
            world.run(Duration::from_secs(1));
            world.assert_received(0, SMALL, if is_canceled { "57014" } else { "COMMIT" });
            rows += if is_canceled { 0 } else { 20 };
            let count = "select 'rows:' || count(*) from account";
            world.expect(0, ConnId(1), &[(count, &format!("rows:{rows}"))]);
        }
    }
}
