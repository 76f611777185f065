//! Tests of multi-statement transactions, with clients on the leader and on followers.

use std::rc::Rc;

use super::*;
use basalt_core::internals::replicas::leader::LockedTables;

/// Runs a script of `client: statement => expected` lines in order, and asserts that each response
/// contains `expected`.
///
/// The clients `a`, `b` and `c` are connected to the nodes in `at`. An expected `...` means that
/// the statement blocks. A later line `client => expected` checks its response.
pub(super) fn run_script(world: &mut World, at: [usize; 3], script: &str) {
    let mut is_blocked = [false; 3];
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (request, expected) = line.rsplit_once(" => ").expect("the line should contain ` => `");
        let client = usize::from(request.as_bytes()[0] - b'a');
        let conn = ConnId(client as u64 + 1);
        if let Some((_, sql)) = request.split_once(": ") {
            assert!(!is_blocked[client], "{line}: the client is still blocked");
            world.query(at[client], conn, sql);
        }
        world.run(Duration::from_millis(300));
        let answer = world.response(at[client], conn).map(|(answer, _)| answer);
        is_blocked[client] = expected == "...";
        match answer {
            None => assert_eq!(expected, "...", "{line}"),
            Some(answer) => assert!(answer.contains(expected), "{line}: {answer:?}"),
        }
    }
}

/// Returns three instances with table `t`, and the nodes of clients `a`, `b` and `c`. Client `c` is
/// on the leader. The other two are on the followers if `on_followers`, and otherwise on the
/// leader.
pub(super) fn three_clients(on_followers: bool) -> (World, [usize; 3]) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let at = if on_followers { [(leader + 1) % 3, (leader + 2) % 3, leader] } else { [leader; 3] };
    for (client, at) in at.iter().enumerate() {
        world.connect(*at, ConnId(client as u64 + 1));
    }
    run_script(
        &mut world,
        at,
        "c: create table t (id int primary key, v int not null) => CREATE TABLE
         c: create index t_v on t (v) => CREATE INDEX
         c: insert into t values (1, 10), (2, 20), (3, 30) => INSERT 0 3",
    );
    (world, at)
}

/// Runs a script twice: with all clients on the leader, and with two of them on followers. Asserts
/// that no transaction, lock, GC pin or statement memory remains afterward.
pub(super) fn run_local_and_forwarded(script: &str) {
    for on_followers in [false, true] {
        let (mut world, at) = three_clients(on_followers);
        run_script(&mut world, at, script);
        world.run(Duration::from_secs(1));
        for at in 0..3 {
            let usage = world.usage(at);
            assert_eq!(
                (usage.transactions, usage.locked_rows, usage.gc_pins),
                (0, 0, 0),
                "at {at}"
            );
            assert_eq!(usage.statement_bytes, 0, "at {at}");
            assert!(world.state(at, |state| state.advisory.claims.is_empty()), "at {at}");
        }
    }
}

#[test]
fn transaction_is_atomic_and_isolated() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: update t set v = v + 1 where id = 1 => UPDATE 1
         a: insert into t values (4, 40) => INSERT 0 1
         a: delete from t where id = 2 => DELETE 1
         a: select sum(v) from t => 81
         b: select sum(v) from t => 60
         a: select v from t where id = 1 => 11
         a: select count(*) from t where v between 11 and 40 => 3
         b: select count(*) from t where v between 11 and 40 => 2
         a: commit => COMMIT
         b: select sum(v) from t => 81
         a: begin => BEGIN
         a: delete from t => DELETE 3
         a: insert into t values (1, 7) => INSERT 0 1
         a: select sum(v) from t => 7
         a: rollback => ROLLBACK
         b: select sum(v) from t => 81",
    );
}

#[test]
fn rollback_to_savepoint_undoes_later_writes() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: update t set v = 11 where id = 1 => UPDATE 1
         a: savepoint s => SAVEPOINT
         a: update t set v = 12 where id = 1 => UPDATE 1
         a: insert into t values (3, 0) => 23505
         a: select 1 => 25P02
         a: rollback to s => ROLLBACK
         a: select v from t where id = 1 => 11
         a: insert into t values (5, 50) => INSERT 0 1
         a: rollback to s => ROLLBACK
         a: rollback to x => 3B001
         a: rollback to s => ROLLBACK
         a: commit => COMMIT
         b: select sum(v) from t => 61
         a: begin => BEGIN
         a: select 1/0 => 22012
         a: commit => ROLLBACK",
    );
}

/// Checks that when two transactions each read a row that the other writes, one of them fails with
/// a serialization error.
#[test]
fn write_skew_is_prevented() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         b: begin => BEGIN
         a: select sum(v) from t where id <= 2 => 30
         b: select sum(v) from t where id <= 2 => 30
         a: update t set v = 0 where id = 1 => UPDATE 1
         b: update t set v = 0 where id = 2 => UPDATE 1
         a: commit => COMMIT
         b: commit => 40001
         b: select sum(v) from t => 50",
    );
}

/// Checks that primary key lookups, which use a separate fast path, follow the same isolation rules
/// as other reads.
#[test]
fn point_reads_are_part_of_their_transaction() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select v from t where id = 1 => 10
         b: update t set v = v + 5 where id <= 2 => UPDATE 2
         a: select v from t where id = 2 => 20
         a: commit => COMMIT
         a: begin => BEGIN
         a: select v from t where id = 4 => SELECT 0
         a: select v from t where id = 1 => 15
         a: delete from t where id = 3 => DELETE 1
         a: select v from t where id = 3 => SELECT 0
         b: insert into t values (4, 40) => INSERT 0 1
         a: commit => 40001",
    );
}

/// Checks that a concurrent insert or delete in a primary key or index range that a transaction has
/// read causes a conflict.
#[test]
fn phantoms_are_detected() {
    disable_replays();
    for (query, row) in [
        ("select count(*) from t where id > 3", "4, 0"),
        ("select count(*) from t where id = 4", "4, 0"),
        ("select count(*) from t where v between 1 and 5", "4, 3"),
    ] {
        run_local_and_forwarded(&format!(
            "a: begin => BEGIN
             a: {query} => 0
             b: insert into t values ({row}) => INSERT 0 1
             a: insert into t values (9, 90) => 40001
             a: rollback => ROLLBACK
             a: begin => BEGIN
             a: {query} => 1
             a: insert into t values (9, 90) => INSERT 0 1
             b: delete from t where id = 4 => DELETE 1
             a: commit => 40001"
        ));
    }
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select count(*) from t where v between 1 and 5 => 0
         a: insert into t values (9, 90) => INSERT 0 1
         b: update t set v = 7 where id = 1 => UPDATE 1
         a: commit => COMMIT",
    );
}

/// Checks that a writer waits for an uncommitted write to the same row, and then updates the latest
/// version.
#[test]
fn writers_wait_for_uncommitted_writes() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: update t set v = v + 1 where id = 1 => UPDATE 1
         b: begin => BEGIN
         b: update t set v = v + 100 where id = 1 => ...
         c: update t set v = v + 1000 where id = 1 => ...
         a: commit => COMMIT
         b => UPDATE 1
         b: select v from t where id = 1 => 111
         b: commit => COMMIT
         c => UPDATE 1
         c: select v from t where id = 1 => 1111
         a: begin => BEGIN
         a: insert into t values (7, 7) => INSERT 0 1
         c: insert into t values (7, 8) => ...
         a: rollback => ROLLBACK
         c => INSERT 0 1
         a: begin => BEGIN
         a: delete from t where id = 7 => DELETE 1
         c: set lock_timeout = '50ms' => SET
         c: delete from t where id = 7 => 55P03
         a: commit => COMMIT",
    );
}

/// Checks that transactions that wait for the same row get its lock in turn, and that each holds
/// the lock until it ends.
#[test]
fn several_transactions_wait_for_a_row() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: update t set v = 0 where id = 1 => UPDATE 1
         b: begin => BEGIN
         b: update t set v = v + 1 where id = 1 => ...
         c: begin => BEGIN
         c: update t set v = v + 2 where id = 1 => ...
         a: rollback => ROLLBACK
         b => UPDATE 1
         b: commit => COMMIT
         c => UPDATE 1
         c: commit => COMMIT
         a: select v from t where id = 1 => 13",
    );
}

/// Checks that rolling back to a savepoint releases the row locks acquired after it, which unblocks
/// a waiting transaction.
#[test]
fn rollback_to_savepoint_unblocks_waiter_after_deadlock() {
    disable_replays();
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: savepoint s => SAVEPOINT
         a: update t set v = 0 where id = 1 => UPDATE 1
         b: begin => BEGIN
         b: update t set v = 0 where id = 2 => UPDATE 1
         b: update t set v = 1 where id = 1 => ...
         a: update t set v = 0 where id = 2 => directly or indirectly waits for it
         a: rollback to s => ROLLBACK
         a: update t set v = 0 where id = 2 => ...
         b => UPDATE 1
         b: commit => COMMIT
         a => 40001
         a: rollback => ROLLBACK",
    );
}

/// Checks that a transaction is aborted when the old row versions that its snapshot retains would
/// exhaust memory.
#[test]
fn old_transaction_is_aborted_under_memory_pressure() {
    let (mut world, at) = three_clients(false);
    run_script(
        &mut world,
        at,
        "a: begin => BEGIN
         a: select count(*) from t => 3
         b: insert into t select n, n from generate_series(10, 10100) as g (n) => INSERT",
    );
    let instance = world.nodes[at[0]].instance.as_ref().unwrap().state().clone();
    let superseded = || instance.borrow().replicas.shard.as_ref().unwrap().store.superseded();
    run_script(&mut world, at, "a: select count(*) from t where id < 10 => 3");
    assert!(superseded() > 10_000, "versions should be retained while memory suffices");
    let bytes = instance.borrow().replicas.shard.as_ref().unwrap().store.bytes();
    instance.borrow_mut().env.config.limits.memory = bytes * 10 / 8;
    world.run(Duration::from_secs(1));
    assert_eq!(superseded(), 0);
    run_script(&mut world, at, "a: select 1 from t => 40001\n a: rollback => ROLLBACK");
}

/// Checks that a transaction block can write as many rows as an autocommit statement.
#[test]
fn a_transaction_writes_many_rows() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: insert into t select n, n from generate_series(10, 100009) as g (n) => INSERT 0 100000
         a: select count(*) from t => 100003
         a: commit => COMMIT
         b: select count(*) from t => 100003",
    );
}

#[test]
fn deadlock_is_detected() {
    disable_replays();
    run_local_and_forwarded(
        "a: begin => BEGIN
         b: begin => BEGIN
         a: update t set v = 1 where id = 1 => UPDATE 1
         b: update t set v = 2 where id = 2 => UPDATE 1
         a: update t set v = 1 where id = 2 => ...
         b: update t set v = 2 where id = 1 => 40P01
         a => UPDATE 1
         b: commit => ROLLBACK
         a: commit => COMMIT
         c: select sum(v) from t => 32",
    );
}

/// Checks that conflicting transactions wait instead of failing if they lock rows with `FOR UPDATE`
/// before writing them.
#[test]
fn rows_are_locked_for_update() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select v from t where id = 1 for update => 10
         b: begin => BEGIN
         b: select v from t where id = 1 for update => ...
         c: update t set v = 0 where id = 2 => UPDATE 1
         a: update t set v = 11 where id = 1 => UPDATE 1
         a: commit => COMMIT
         b => 11
         b: update t set v = 12 where id = 1 => UPDATE 1
         b: commit => COMMIT
         a: begin => BEGIN
         a: select id from t where v > 20 for update => 3
         b: update t set v = 1 where id = 3 => ...
         c: update t set v = 1 where id = 2 => UPDATE 1
         a: rollback => ROLLBACK
         b => UPDATE 1",
    );
}

/// Checks that a commit fails if a leader change has discarded the transaction's row locks, because
/// the transaction relied on exclusive access.
#[test]
fn commit_fails_after_row_locks_are_lost() {
    for on_followers in [false, true] {
        for lock in ["where id = 1 for update", "where v < 15 for update skip locked"] {
            let (mut world, at) = three_clients(on_followers);
            let begin = format!("a: begin => BEGIN\n a: select v from t {lock} => 10");
            run_script(&mut world, at, &format!("{begin}\n a: commit => COMMIT\n {begin}"));
            world.transfer_leadership(GroupId(1), (at[2] + 1) % 3);
            run_script(&mut world, at, "c: update t set v = 11 where id = 1 => UPDATE 1");
            run_script(
                &mut world,
                at,
                "a: commit => 40001\n a: begin => BEGIN\n a: commit => COMMIT",
            );
        }
    }
}

/// Checks that a `COMMIT` that is blocked on the leader can be canceled, which is safe because
/// nothing has been logged yet.
#[test]
fn blocked_commit_can_be_canceled() {
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "a: set statement_timeout = '400ms' => SET
         a: begin => BEGIN
         a: update t set v = 0 where id = 1 => UPDATE 1",
    );
    let leader = world.nodes[at[2]].instance.as_ref().unwrap().state().clone();
    let tables = world.state(at[2], |s| {
        let tables = s.replicas.shard.as_ref().unwrap().store.tables();
        Rc::new(tables.map(|table| table.id).collect::<BTreeSet<_>>())
    });
    leader.borrow_mut().replicas.current_leader_state_mut().unwrap().large_commit_lock =
        LockedTables(Rc::downgrade(&tables));
    run_script(&mut world, at, "a: commit => ...\n a => statement timeout");
    drop(tables);
    assert_eq!(world.usage(at[2]).locked_rows, 0);
    run_script(&mut world, at, "b: select v from t where id = 1 => 10");
}

#[test]
fn txid_is_stable_and_unique() {
    let (mut world, at) = three_clients(false);
    let mut numbers = BTreeSet::new();
    for _ in 0..4 {
        run_script(&mut world, at, "a: begin => BEGIN\n a: select 'x', txid_current() => SELECT 1");
        let (first, _) = world.response(at[0], ConnId(1)).unwrap();
        run_script(&mut world, at, "a: select 'x', txid_current() => SELECT 1");
        assert_eq!(world.response(at[0], ConnId(1)).unwrap().0, first);
        run_script(&mut world, at, "a: commit => COMMIT");
        assert!(numbers.insert(first), "{numbers:?}");
    }
}

/// Checks that with `SKIP LOCKED`, workers take jobs from a queue table without waiting or
/// retrying.
#[test]
fn locked_rows_are_skipped() {
    run_local_and_forwarded(
        "a: insert into t values (4, 40), (5, 50) => INSERT 0 2
         a: begin => BEGIN
         a: select id from t where v < 60 order by v desc limit 1 for update skip locked => 5
         b: begin => BEGIN
         b: select id from t where v < 60 order by v desc limit 1 for update skip locked => 4
         c: update t set v = 0 where id = (select id from t where v > 0 order by v desc limit 1 \
             for update skip locked) returning id => 3
         c: select count(*) from t x where v > 0 for update of x skip locked => not allowed
         c: begin => BEGIN
         c: select id from t where id = 5 for update nowait => could not obtain lock on row in relation \"t\"
         c: rollback => ROLLBACK
         c: select id from t where id = 5 for update nowait => could not obtain lock
         c: begin => BEGIN
         c: select id from t where id = 5 for update skip locked => SELECT 0
         a: delete from t where id = 5 => DELETE 1
         b: update t set v = 0 where id = 4 => UPDATE 1
         b: commit => COMMIT
         a: commit => COMMIT
         c: insert into t select id + 10, 0 from t where v > 0 order by id limit 1 for update skip locked returning id => 11
         b: begin => BEGIN
         b: select id from t where v > 0 order by id limit 1 for update skip locked => 2
         b: commit => COMMIT
         c: rollback => ROLLBACK
         a: select sum(id), sum(v) from t => 10
         a: select v from t where v = 0 for update skip locked => SELECT 2",
    );
}

#[test]
fn share_locks_are_compatible_and_block_writers() {
    disable_replays();
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select v from t where id = 1 for share => 10
         b: begin => BEGIN
         b: select v from t where id = 1 for share => 10
         c: update t set v = 11 where id = 1 => ...
         b: commit => COMMIT
         a: update t set v = v + 2 where id = 1 => UPDATE 1
         a: commit => COMMIT
         c => UPDATE 1
         a: begin => BEGIN
         a: select v from t where id = 2 for share => 20
         b: begin => BEGIN
         b: select v from t where id = 2 for share nowait => 20
         b: select v from t where id = 2 for update nowait => 55P03
         b: rollback => ROLLBACK
         b: begin => BEGIN
         b: select v from t where id = 2 for share => 20
         a: update t set v = 21 where id = 2 => ...
         b: update t set v = 22 where id = 2 => 40P01
         a => UPDATE 1
         b: rollback => ROLLBACK
         a: commit => COMMIT
         a: select v from t order by id => D11D21D30",
    );
}

/// Checks that rolling back to a savepoint releases the row locks of the undone statements,
/// including one that waited for its row and then failed.
#[test]
fn rolling_back_to_a_savepoint_releases_rows() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select v from t where id = 3 => 30
         a: savepoint s => SAVEPOINT
         a: update t set v = 1 where id = 1 => UPDATE 1
         b: update t set v = v + 10 where id = 1 => ...
         a: rollback to s => ROLLBACK
         b => UPDATE 1
         a: commit => COMMIT
         a: begin => BEGIN
         a: update t set v = 5 where id = 2 => UPDATE 1
         b: begin => BEGIN
         b: update t set v = 31 where id = 3 => UPDATE 1
         b: savepoint s => SAVEPOINT
         b: update t set v = 1 / (v - 5) where id = 2 => ...
         a: commit => COMMIT
         b => 22012
         b: rollback to s => ROLLBACK
         c: select v from t where id = 2 for update nowait => 5
         b: commit => COMMIT
         c: select v from t order by id => D20D5D31",
    );
}

/// Checks that an `INSERT` waits for the transaction that has locked a conflicting row, and
/// succeeds or fails depending on whether that transaction commits.
#[test]
fn insert_waits_for_locked_conflicting_row() {
    run_local_and_forwarded(
        "a: create unique index on t (v) => CREATE INDEX
         a: begin => BEGIN
         a: delete from t where id = 1 => DELETE 1
         b: insert into t values (1, 11) => ...
         a: commit => COMMIT
         b => INSERT 0 1
         a: begin => BEGIN
         a: update t set v = 21 where id = 2 => UPDATE 1
         b: insert into t values (4, 20) => ...
         a: rollback => ROLLBACK
         b => 23505
         c: begin => BEGIN
         c: delete from t where v = 30 => DELETE 1
         b: update t set v = 30 where id = 2 => ...
         c: commit => COMMIT
         b => UPDATE 1
         a: select id, v from t order by id => D111D230",
    );
}

/// Checks that a write of a unique value waits for the transaction that wrote the same value first.
#[test]
fn first_writer_of_a_unique_value_wins() {
    run_local_and_forwarded(
        "a: create unique index on t (v) => CREATE INDEX
         a: begin => BEGIN
         a: insert into t values (4, 40) => INSERT 0 1
         b: insert into t values (5, 40) on conflict (v) do nothing => ...
         a: commit => COMMIT
         b => INSERT 0 0
         a: begin => BEGIN
         a: update t set v = 50 where id = 4 => UPDATE 1
         b: insert into t values (5, 50) => ...
         a: rollback => ROLLBACK
         b => INSERT 0 1
         a: begin => BEGIN
         a: update t set v = v where id = 5 => UPDATE 1
         a: insert into t values (6, 60) => INSERT 0 1
         b: update t set v = 60 where id = 4 => ...
         a: commit => COMMIT
         b => 23505
         a: select count(*), sum(v) from t => D6210
         a: create table flag (id int primary key, f bool) => CREATE TABLE
         a: create unique index on flag (f) where id > 0 => CREATE INDEX
         a: begin => BEGIN
         a: insert into flag values (1, false) => INSERT 0 1
         b: insert into flag values (2, false) => ...
         a: commit => COMMIT
         b => 23505",
    );
}

/// Checks that inserting a child row conflicts with a concurrent deletion of its parent, but not
/// with an update of the parent's non-key columns.
#[test]
fn child_insert_tolerates_non_key_parent_update() {
    run_local_and_forwarded(
        "a: create table child (id int primary key, t int references t) => CREATE TABLE
         a: begin => BEGIN
         a: insert into child values (1, 1) => INSERT 0 1
         b: update t set v = v + 1 where id = 1 => UPDATE 1
         a: commit => COMMIT
         a: begin => BEGIN
         a: insert into child values (2, 2) => INSERT 0 1
         b: delete from t where id = 2 => ...
         a: rollback => ROLLBACK
         b => DELETE 1
         a: begin => BEGIN
         a: insert into child values (3, 3) => INSERT 0 1
         b: begin => BEGIN
         b: update t set v = 0 where id = 3 => UPDATE 1
         a: commit => COMMIT
         b: delete from t where id = 3 => 23503
         b: rollback => ROLLBACK
         a: select count(*) from child => 2",
    );
}

/// Checks that a read-only transaction never fails, because it advances its snapshot only while its
/// earlier reads remain valid.
#[test]
fn read_only_transaction_never_fails() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select v from t where id = 1 => 10
         b: update t set v = 21 where id = 2 => UPDATE 1
         a: select v from t where id = 2 => 21
         b: update t set v = v + 5 => UPDATE 3
         a: select sum(v) from t => 61
         a: commit => COMMIT",
    );
}

#[test]
fn the_statements_of_one_query_are_one_transaction() {
    run_local_and_forwarded(
        "a: update t set v = 0; insert into t values (1, 1) => 23505
         a: select sum(v) from t => 60
         a: update t set v = 0 where id = 1; begin; update t set v = 0 where id = 2 => UPDATE 1
         b: select sum(v) from t => 60
         a: commit => COMMIT
         b: select sum(v) from t => 30
         a: delete from t; create table u (id int primary key); insert into u values (1), (1) => 23505
         a: select count(*) from t => 3
         a: select count(*) from u => 42P01",
    );
}

/// Checks that an open transaction aborts when the leader fails, because its buffered writes are
/// lost with the leader.
#[test]
fn transaction_aborts_on_leader_failure() {
    disable_replays();
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "a: begin => BEGIN
         a: update t set v = 0 => UPDATE 3",
    );
    world.kill(at[2]);
    world.run(Duration::from_secs(2));
    run_script(
        &mut world,
        at,
        "a: update t set v = 1 => 40001
         a: commit => ROLLBACK
         b: select sum(v) from t => 60
         a: update t set v = 1 => UPDATE 3",
    );
}

/// Checks that a leader that has received only some of a transaction's statements does not commit
/// it. The first statement is delayed on its way to the original leader, and arrives after that
/// instance has regained the leadership.
#[test]
fn delayed_statement_does_not_commit_a_partial_transaction() {
    disable_replays();
    for (more, answer) in [("update t set v = 2 where id = 2", "UPDATE 1"), ("select 1", "1")] {
        let (mut world, at) = three_clients(true);
        let [client, other, leader] = at;
        world.nodes[client].delay_requests_to = Some(leader);
        run_script(
            &mut world,
            at,
            "a: begin => BEGIN
             a: update t set v = 1 where id = 1 => ...",
        );
        world.transfer_leadership(GroupId(1), other);
        world.run(Duration::from_secs(1));
        run_script(&mut world, at, &format!("a => UPDATE 1\n a: {more} => {answer}"));
        world.transfer_leadership(GroupId(1), leader);
        assert_eq!(world.delayed.len(), 1, "only the first statement should be delayed");
        world.deliver_delayed();
        run_script(&mut world, at, "a: commit => 40001\n b: select sum(v) from t => 60");
    }
}

/// Checks that the leader aborts the transactions of a failed instance, because their clients can
/// no longer end them.
#[test]
fn transaction_aborts_when_its_coordinator_fails() {
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "a: begin => BEGIN
         a: update t set v = 0 where id = 1 => UPDATE 1
         c: update t set v = 5 where id = 1 => ...",
    );
    world.kill(at[0]);
    world.run(Duration::from_secs(10));
    run_script(&mut world, at, "c => UPDATE 1");
}

/// Checks that all transactions of a failed instance are aborted together, not after one timeout
/// each, when one holds a row lock and another waits for it.
#[test]
fn all_transactions_of_a_failed_instance_abort_together() {
    let (mut world, mut at) = three_clients(true);
    at[1] = at[0];
    world.connect(at[1], ConnId(2));
    run_script(
        &mut world,
        at,
        "a: begin => BEGIN
         a: update t set v = 0 where id = 1 => UPDATE 1
         b: begin => BEGIN
         b: update t set v = 1 where id = 1 => ...
         c: update t set v = 5 where id = 1 => ...",
    );
    world.kill(at[0]);
    world.run(Duration::from_secs(2));
    run_script(&mut world, at, "c => UPDATE 1");
}

/// Checks that an open transaction's uncommitted rows appear in the indexes that another session
/// adds.
#[test]
fn transaction_survives_concurrent_create_index() {
    run_local_and_forwarded(
        "a: create table w (id int primary key, n int, o int default 9, late int default 5) => CREATE TABLE
         a: insert into w select g, g, g from generate_series(1, 50) g => INSERT 0 50
         a: begin => BEGIN
         a: insert into w values (100, 7, 7) => INSERT 0 1
         a: update w set n = 7 where id = 1 => UPDATE 1
         a: delete from w where id = 7 => DELETE 1
         b: create index on w (n) => CREATE INDEX
         a: select string_agg(id || '-' || late, ' ' order by id) from w where n = 7 => 1-5 100-5
         a: insert into w (id, n) values (101, 7) => INSERT 0 1
         b: create index on w (o, n) => CREATE INDEX
         a: commit => COMMIT
         b: select string_agg(id || '-' || o, ' ' order by id) from w where n = 7 => 1-1 100-7 101-9
         b: select count(*) from w where o = 9 and n = 9 => 1
         a: begin => BEGIN
         a: update w set n = 8 where id = 1 => UPDATE 1
         b: create index on w (late) => CREATE INDEX
         a: rollback => ROLLBACK
         b: select sum(id) from w where late = 5 => 1469",
    );
}

/// Checks that adding a constraint waits for open transactions that have written to the table,
/// because their writes were not checked against it, and that new writers queue after the DDL.
#[test]
fn alter_table_waits_for_open_writers() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: update t set v = 11 where id = 1 => UPDATE 1
         b: alter table t add check (v > 0) => ...
         c: update t set v = 21 where id = 2 => ...
         a: update t set v = 31 where id = 3 => UPDATE 1
         a: commit => COMMIT
         b => ALTER TABLE
         c => UPDATE 1
         a: select sum(v) from t => 63
         a: begin => BEGIN
         a: update t set v = -1 where id = 1 => 23514
         a: rollback => ROLLBACK
         a: select sum(v) from t => 63",
    );
}

/// Checks that a transaction can write to a table and then create a foreign key to it, and that
/// another session's new foreign key waits for an uncommitted deletion.
#[test]
fn new_foreign_key_waits_for_pending_parent_deletes() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: insert into t values (4, 40) => INSERT 0 1
         a: update t set v = 12 where id = 1 => UPDATE 1
         a: create table child (id int primary key, t int references t) => CREATE TABLE
         a: insert into child values (1, 4) => INSERT 0 1
         a: commit => COMMIT
         a: begin => BEGIN
         a: delete from t where id = 2 => DELETE 1
         b: create table other (id int primary key, t int references t) => ...
         a: commit => COMMIT
         b => CREATE TABLE
         b: insert into other values (1, 2) => 23503",
    );
}

#[test]
fn truncate_and_alter_table_are_transactional() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: truncate t => TRUNCATE
         a: select count(*) from t => 0
         b: select count(*) from t => 3
         a: alter table t add column w int => ALTER
         a: rollback => ROLLBACK
         a: begin => BEGIN
         a: select count(*) from t => 3
         b: truncate t => TRUNCATE
         a: insert into t values (1, 1) => 40001
         a: rollback => ROLLBACK",
    );
}

/// A session's future for each protocol message contains several copies of these futures.
#[test]
fn futures_of_the_engine_are_small() {
    use basalt_session::{Engine, Interrupt, LockReleaseScope, StatementEngine};
    let world = one_replica_set_of(1);
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let engine = basalt_core::internals::engine::InstanceEngine::new(instance);
    let (transaction, interrupt) = (engine.begin(), Interrupt::default());
    let sizes = [
        size_of_val(&engine.commit(&transaction, &interrupt)),
        size_of_val(&engine.import_snapshot(&transaction, transaction.id())),
        size_of_val(&engine.refresh_catalog(&basalt_base::SqlError::table_changed(), &interrupt)),
        size_of_val(&engine.release_locks(1, LockReleaseScope::Session)),
        size_of_val(&engine.notify(Vec::new())),
    ];
    assert!(sizes.iter().all(|bytes| *bytes <= 256), "{sizes:?}");
}

#[test]
fn transaction_that_only_reads_keeps_its_first_snapshot() {
    for mode in ["isolation level repeatable read", "read only"] {
        run_local_and_forwarded(&format!(
            "c: create table u (id int primary key) => CREATE TABLE
             a: begin {mode} => BEGIN
             b: update t set v = 11 where id = 1 => UPDATE 1
             a: select count(*) from t => 3
             b: update t set v = v + 1; insert into u values (1) => INSERT
             a: select sum(v) from t => 61
             a: select 'rows: ' || count(*) from u => rows: 0
             a: commit => COMMIT"
        ));
    }
    run_local_and_forwarded(
        "a: begin isolation level repeatable read => BEGIN
         a: select v from t where id = 1 => 10
         b: update t set v = 21 where id = 2 => UPDATE 1
         a: update t set v = v + 1 where id = 3 returning v => 31
         a: commit => COMMIT",
    );
}

#[test]
fn transaction_that_only_reads_takes_its_snapshot_at_any_first_query() {
    let queries = [
        "select 1 => 1",
        "select count(*) from pg_class where relname = 't' => 1",
        "do 'begin null; end' => DO",
        "savepoint s; select from t; rollback to s => ROLLBACK",
    ];
    for mode in ["isolation level repeatable read", "read only"] {
        for query in queries {
            run_local_and_forwarded(&format!(
                "a: begin {mode} => BEGIN
                 a: {query}
                 b: update t set v = v + 1 => UPDATE 3
                 a: select sum(v) from t => 60
                 a: select 'exported' where pg_export_snapshot() <> '' => exported
                 a: select sum(v) from t => 60
                 a: commit => COMMIT"
            ));
        }
    }
    run_local_and_forwarded(
        "a: begin isolation level repeatable read => BEGIN
         a: select 1 => 1
         b: update t set v = 0 where id = 2 => UPDATE 1
         a: update t set v = v + 1 where id = 3 returning v => 31
         a: commit => COMMIT",
    );
}

#[test]
fn query_that_needs_its_connection_reads_the_first_snapshot() {
    for mode in ["isolation level repeatable read, read only", "read only"] {
        for first in ["select 1 => 1", "select sum(v) from t => 60"] {
            run_local_and_forwarded(&format!(
                "a: begin {mode} => BEGIN
                 a: {first}
                 b: update t set v = v + 1 => UPDATE 3
                 a: select sum(v) from t where current_query() <> '' => 60
                 a: select sum(v) from t => 60
                 a: commit => COMMIT"
            ));
        }
    }
}

#[test]
fn cursor_at_read_committed_never_sees_commits_after_its_declare() {
    let cases = [
        ("total()", "60"),
        ("sum(v) from t where id <> skipped()", "40"),
        ("sum(v) from t where id <> current_setting('my.id')::int", "0A000"),
    ];
    for (query, result) in cases {
        run_local_and_forwarded(&format!(
            "c: create function total() returns int stable language plpgsql as 'begin return (select sum(v) from t); end' => CREATE
             c: create function skipped() returns int stable language plpgsql as 'begin loop return current_setting(''my.id''); end loop; end' => CREATE
             a: begin isolation level read committed; set my.id = 1 => SET
             a: declare c cursor for select {query} => DECLARE
             b: update t set v = v + 1 => UPDATE 3
             a: set my.id = 2 => SET
             a: fetch c => {result}
             a: rollback => ROLLBACK"
        ));
    }
}

#[test]
fn search_for_children_conflicts_only_with_rows_that_reference_the_key() {
    disable_replays();
    // Deleting a row of `t` scans `job`, which has no index on `worker`.
    let setup = "c: create table job (id int primary key, worker int references t on delete set null) => CREATE
         c: create function pass() returns trigger language plpgsql as 'begin return new; end' => CREATE
         c: create trigger pass before update on job for each row execute function pass() => CREATE
         c: insert into job values (1, 1), (2, 2), (3, null) => INSERT";
    run_local_and_forwarded(&format!(
        "{setup}
         a: begin; delete from t where id = 1 => DELETE 1
         b: delete from t where id = 2 => DELETE 1
         b: update job set worker = 3 where id = 3; insert into job values (4, 3) => INSERT
         a: commit => COMMIT
         c: select count(*) from job where worker is null => 2"
    ));
    // A replica session takes no lock on the parent, so only validation can find its child.
    for change in ["insert into job values (4, 1)", "update job set worker = 1 where id = 3"] {
        run_local_and_forwarded(&format!(
            "{setup}
             a: begin; delete from t where id = 1 => DELETE 1
             b: set session_replication_role = replica => SET
             b: {change}; select 'done' => done
             a: commit => 40001"
        ));
    }
}

#[test]
fn child_that_changes_its_key_locks_its_parent_only_for_a_pending_check() {
    for deferral in ["", "initially deferred"] {
        run_local_and_forwarded(&format!(
            "c: create table k (id int primary key, up int references k {deferral}) => CREATE TABLE
             c: insert into k values (1, null), (7, 1) => INSERT
             a: begin; select from k where id = 1 for update => SELECT 1
             b: update k set id = 8 where id = 7 => UPDATE 1
             b: begin; update k set id = 9 where id = 8; commit => COMMIT
             a: commit => COMMIT"
        ));
    }
    run_local_and_forwarded(
        "c: create table k (id int primary key, up int references t initially deferred) => CREATE
         a: begin; insert into k values (1, 5) => INSERT
         a: update k set id = 2 => UPDATE 1
         a: commit => 23503
         a: begin; insert into k values (1, 5) => INSERT
         a: do 'begin update k set id = 2; end' => DO
         a: commit => 23503",
    );
    run_local_and_forwarded(
        "c: create table k (id int primary key, up int) => CREATE TABLE
         c: insert into k values (1, 1), (2, 1), (3, 99) => INSERT
         c: alter table k add foreign key (up) references t initially deferred not valid => ALTER
         a: begin; select from t where id = 1 for update => SELECT 1
         b: update k set id = id + 10 => UPDATE 3
         b: begin; insert into k values (4, 5) => INSERT
         b: update k set id = 21 where id = 11 => UPDATE 1
         b: do 'begin update k set id = 22 where id = 12; end' => DO
         b: insert into t values (5, 0); commit => COMMIT
         a: commit => COMMIT
         b: begin; delete from t where id = 5 => DELETE 1
         b: update k set id = 14 where id = 4 => UPDATE 1
         b: commit => 23503",
    );
}
