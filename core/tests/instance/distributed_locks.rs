//! Tests of row lock waits, timeouts and deadlocks across replica sets.

use std::rc::Rc;

use super::distributed::{accounts_in, bucket_of, move_bucket, one_account_per_set, replica_sets};
use super::rebalance::{has_prepared, shard_request};
use super::transactions::run_script;
use super::*;
use basalt_core::message::ShardRequest;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Checks that a transaction with row locks in another replica set may write to a table that a long
/// statement has locked exclusively. That statement may itself be waiting for those rows, so
/// blocking the transaction could deadlock.
#[test]
fn holder_of_remote_locks_does_not_wait_for_an_exclusive_statement() {
    let mut world = replica_sets(2);
    world.connect(0, B);
    let ids = one_account_per_set(&world, 2);
    let [local_id, remote_id] = ids[..] else { unreachable!() };
    let update = |id: u32| format!("update account set balance = 0 where id = {id}");
    assert!(world.returns(0, A, "begin", "BEGIN"));
    assert!(world.returns(0, A, &update(remote_id), "UPDATE 1"), "{:?}", world.response(0, A));
    let tables =
        Rc::new(world.state(0, |s| {
            s.replicas.shard.as_ref().unwrap().store.tables().map(|t| t.id).collect()
        }));
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.scheduler.exclusive.push(Rc::downgrade(&tables));
    world.query(0, B, &update(local_id));
    world.query(0, A, &update(local_id));
    world.run(Duration::from_millis(300));
    assert!(world.received(0, A, "UPDATE 1"), "{:?}", world.response(0, A));
    assert_eq!(world.response(0, B), None, "a statement without locks should wait");
    drop(tables);
    assert!(world.returns(0, A, "commit", "COMMIT"), "{:?}", world.response(0, A));
    assert!(world.received(0, B, "UPDATE 1"), "{:?}", world.response(0, B));
}

/// Checks that a wait for a locked row in any replica set has no time limit, and that a deadlock
/// across replica sets is detected.
#[test]
fn row_lock_waits_and_deadlock_detection_span_replica_sets() {
    disable_replays();
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let ids = one_account_per_set(&world, 2);
    let [a, b] = ids[..] else { unreachable!() };
    let add = |id: u32| format!("update account set balance = balance + 1 where id = {id}");
    // The holder locks a row in each replica set. The autocommit waiter updates both rows, or one
    // of them.
    let both = format!("update account set balance = balance + 1 where id in ({a}, {b})");
    for (at, waiting) in [(0, &both), (1, &both), (0, &add(b)), (1, &add(a))] {
        assert!(world.returns(at, A, "begin", "BEGIN"));
        assert!(
            world.returns(at, A, &add(a), "UPDATE 1") && world.returns(at, A, &add(b), "UPDATE 1")
        );
        world.query(1 - at, B, waiting);
        world.run(Duration::from_secs(8));
        assert_eq!(world.response(1 - at, B), None, "the statement did not wait");
        assert!(world.returns(at, A, "commit", "COMMIT"), "{:?}", world.response(at, A));
        assert!(world.received(1 - at, B, "UPDATE"), "{:?}", world.response(1 - at, B));
        // Repeat with the waiter in a transaction block, which continues after the wait.
        assert!(
            world.returns(at, A, "begin", "BEGIN") && world.returns(1 - at, B, "begin", "BEGIN")
        );
        assert!(world.returns(at, A, &both, "UPDATE 2"));
        world.query(1 - at, B, waiting);
        world.run(Duration::from_secs(2));
        assert!(world.returns(at, A, "commit", "COMMIT"), "{:?}", world.response(at, A));
        assert!(world.received(1 - at, B, "UPDATE"), "{:?}", world.response(1 - at, B));
        assert!(world.returns(1 - at, B, "commit", "COMMIT"), "{:?}", world.response(1 - at, B));
    }
    let sum = format!("select 'n', sum(balance) from account where id in ({a}, {b})");
    assert!(world.returns(0, A, &sum, "n228"), "{:?}", world.response(0, A));
    for (first, second) in [((0, A, a), (1, B, b)), ((0, A, b), (0, B, a))] {
        for (at, conn, id) in [first, second] {
            assert!(world.returns(at, conn, "begin", "BEGIN"));
            assert!(world.returns(at, conn, &add(id), "UPDATE 1"));
        }
        world.query(first.0, first.1, &add(second.2));
        world.query(second.0, second.1, &add(first.2));
        world.run(Duration::from_secs(2));
        let responses = [first, second].map(|(at, conn, _)| world.response(at, conn).unwrap().0);
        let refused = responses.iter().filter(|output| output.contains("40P01")).count();
        let done = responses.iter().filter(|output| output.contains("UPDATE 1")).count();
        assert_eq!((refused, done), (1, 1), "{responses:?}");
        for (at, conn, _) in [first, second] {
            assert!(world.returns(at, conn, "rollback", "ROLLBACK"));
        }
    }
}

/// Checks that a statement which is repeated after a deadlock does not keep losing to transactions
/// that lock its rows in the opposite order. With equal chances, one in 16 would lose four times.
#[test]
fn repeated_statement_gains_priority_in_deadlocks() {
    disable_replays();
    let mut world = replica_sets(2);
    world.connect(1, B);
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let update = |ids: &str| format!("update account set balance = 0 where id in ({ids})");
    let lock_second = format!("begin; {}", update(&b.to_string()));
    let count_losses = |_| {
        let (mut holder, mut next) = (A, B);
        world.expect(1, holder, &[(&lock_second, "UPDATE 1")]);
        assert!(!world.returns(0, A, &update(&format!("{a}, {b}")), "UPDATE"));
        let mut losses = 0;
        loop {
            assert!(!world.returns(1, next, &lock_second, "UPDATE"));
            let is_victim = world.returns(1, holder, &update(&a.to_string()), "40P01");
            world.expect(1, holder, &[("rollback", "ROLLBACK")]);
            (holder, next) = (next, holder);
            if is_victim {
                assert!(world.received(0, A, "UPDATE 2"), "{:?}", world.response(0, A));
                world.expect(1, holder, &[("rollback", "ROLLBACK")]);
                return losses;
            }
            losses += 1;
        }
    };
    let losses: Vec<u32> = (0..64).map(count_losses).collect();
    assert!(matches!(losses.iter().max(), Some(1..4)), "{losses:?}");
}

/// Checks that a row lock is granted in arrival order. Each waiter must reread the row when it gets
/// the lock, and no later waiter may overtake it in the meantime.
#[test]
fn row_lock_is_granted_in_fifo_order() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let ids = one_account_per_set(&world, 2);
    let [a, b] = ids[..] else { unreachable!() };
    assert!(world.returns(0, A, "begin", "BEGIN"));
    let first = format!("update account set owner = '' where id = {b}");
    assert!(world.returns(0, A, &first, "UPDATE 1"), "{:?}", world.response(0, A));
    let waiting = [(1, A, 'x'), (0, B, 'y'), (1, B, 'z')];
    for (at, conn, letter) in waiting {
        let add = format!("update account set owner = owner || '{letter}' where id in ({a}, {b})");
        world.query(at, conn, &add);
        world.run(Duration::from_millis(20));
    }
    assert!(world.returns(0, A, "commit", "COMMIT"), "{:?}", world.response(0, A));
    world.run(Duration::from_millis(300));
    for (at, conn, _) in waiting {
        assert!(world.received(at, conn, "UPDATE 2"), "{:?}", world.response(at, conn));
    }
    let owner = format!("select owner from account where id = {b}");
    assert!(world.returns(0, A, &owner, "xyz"), "{:?}", world.response(0, A));
}

/// Checks that a distributed statement keeps its turn if the holder has deleted and reinserted the
/// row, in which case the waiters are woken without the lock.
#[test]
fn waiter_keeps_its_turn_for_a_reinserted_row() {
    let mut world = replica_sets(2);
    world.connect(0, B);
    let ids = one_account_per_set(&world, 2);
    let [a, b] = ids[..] else { unreachable!() };
    let delete = format!("delete from account where id = {a}");
    let insert = format!("insert into account values ({a}, 'w', 0)");
    world.expect(0, A, &[("begin", "BEGIN"), (&delete, "DELETE 1"), (&insert, "INSERT 0 1")]);
    world.expect(1, A, &[("begin", "BEGIN")]);
    world.query(1, A, &format!("update account set owner = owner || 'x' where id in ({a}, {b})"));
    world.run(Duration::from_millis(100));
    world.query(0, B, &format!("update account set owner = owner || 'y' where id = {a}"));
    world.run(Duration::from_millis(100));
    world.expect(0, A, &[("commit", "COMMIT")]);
    assert!(world.received(1, A, "UPDATE 2"), "{:?}", world.response(1, A));
    world.expect(1, A, &[("commit", "COMMIT")]);
    world.expect(0, A, &[(&format!("select owner from account where id = {a}"), "wxy")]);
}

#[test]
fn for_update_locks_rows_in_all_replica_sets() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    for at in 0..2 {
        assert!(world.returns(at, A, "begin", "BEGIN"));
        world.expect(
            at,
            A,
            &[
                ("select id from account where owner = 'o3' for update", "SELECT 100"),
                ("savepoint s", "SAVEPOINT"),
                ("select id from account where owner = 'o4' for update", "SELECT 100"),
                ("rollback to s", "ROLLBACK"),
            ],
        );
        world.expect(
            1 - at,
            B,
            &[
                ("begin", "BEGIN"),
                ("select id from account where owner = 'o4' for update", "SELECT 100"),
                ("rollback", "ROLLBACK"),
            ],
        );
        world.query(1 - at, B, "update account set balance = 0 where owner = 'o3'");
        world.run(Duration::from_secs(2));
        assert_eq!(world.response(1 - at, B), None, "the statement did not wait");
        let update = "update account set balance = balance + 7 where owner = 'o3'";
        assert!(world.returns(at, A, update, "UPDATE 100"), "{:?}", world.response(at, A));
        assert!(world.returns(at, A, "commit", "COMMIT"), "{:?}", world.response(at, A));
        world.run(Duration::from_secs(1));
        assert!(world.received(1 - at, B, "UPDATE 100"), "{:?}", world.response(1 - at, B));
        let left = "select 'n', sum(balance) from account where owner = 'o3'";
        assert!(world.returns(at, A, left, "n0"), "{:?}", world.response(at, A));
    }
}

/// Checks that an `INSERT` waits for the transaction that has locked a conflicting row in any
/// replica set, and succeeds or fails depending on whether that transaction commits.
#[test]
fn insert_waits_for_conflicting_row_in_any_replica_set() {
    let mut world = replica_sets(2);
    for (conn, at) in [(2, 0), (2, 1), (3, 0)] {
        world.connect(at, ConnId(conn));
    }
    for at in [[0, 1, 0], [1, 0, 0]] {
        world.expect(
            0,
            A,
            &[
                ("create table t (id int primary key, v int not null)", "CREATE TABLE"),
                ("create unique index on t (v)", "CREATE INDEX"),
                ("insert into t values (1, 10), (2, 20), (3, 30)", "INSERT 0 3"),
            ],
        );
        run_script(
            &mut world,
            at,
            "a: begin => BEGIN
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
             b: begin => BEGIN
             b: update t set v = 30 where id = 2 => ...
             c: commit => COMMIT
             b => UPDATE 1
             b: commit => COMMIT
             a: select id, v from t order by id => D111D230",
        );
        assert!(world.returns(0, A, "drop table t", "DROP TABLE"), "{:?}", world.response(0, A));
    }
}

/// Checks that a statement times out while waiting for a row of an in-doubt transaction. Only
/// another replica set can resolve that transaction, so the client could otherwise wait
/// indefinitely.
#[test]
fn wait_for_in_doubt_row_times_out() {
    let mut world = replica_sets(2);
    let more = "insert into account select g, 'big', 1 from generate_series(2001, 8000) g";
    assert!(world.returns(0, A, more, "INSERT 0 6000"), "{:?}", world.response(0, A));
    let ids = one_account_per_set(&world, 2);
    let [local_id, remote_id] = ids[..] else { unreachable!() };
    // A large prepared transaction locks every table that it has written to.
    let (few, all) = (
        format!("id in ({local_id}, {remote_id})"),
        format!("id in ({local_id}, {remote_id}) or id > 2000"),
    );
    for (rows, count, locked) in [(few, 2, "57P03"), (all, 6002, "55P03")] {
        world.nodes[1].drops_outgoing =
            |body| shard_request(body).is_some_and(ShardRequest::has_end);
        world.nodes[0].drops_outgoing =
            |body| matches!(shard_request(body), Some(ShardRequest::ResolveOutcome { .. }));
        let update = format!("update account set balance = {count} where {rows}");
        for (sql, expected) in
            [("begin", "BEGIN"), (&*update, &*format!("UPDATE {count}")), ("commit", "COMMIT")]
        {
            assert!(world.returns(1, A, sql, expected), "{sql}: {:?}", world.response(1, A));
        }
        for (sql, error) in
            [("select balance from account", "57P03"), ("update account set balance = 8", locked)]
        {
            world.query(0, A, &format!("{sql} where id = {local_id}"));
            world.run(Duration::from_secs(9));
            assert_eq!(world.response(0, A), None, "{sql}");
            world.run(Duration::from_secs(3));
            assert!(world.received(0, A, error), "{sql}: {:?}", world.response(0, A));
        }
        world.nodes.iter_mut().for_each(|node| node.drops_outgoing = |_| false);
        world.run(Duration::from_secs(3));
        let written = format!("select 'n', count(*) from account where balance = {count}");
        assert!(world.returns(0, A, &written, &format!("n{count}")), "{:?}", world.response(0, A));
    }
}

#[test]
fn commit_fails_if_locked_rows_have_migrated() {
    disable_replays();
    let mut world = replica_sets(2);
    let off = "alter system set governor_move_buckets = false";
    assert!(world.returns(0, A, off, "ALTER SYSTEM"));
    let ids: Vec<u32> = accounts_in(&world, 1).take(2).collect();
    // Migrating a row that was only read is harmless. Migrating a locked row fails the commit.
    for (migrated_id, expected) in [(ids[1], "COMMIT"), (ids[0], "40001")] {
        let lock = format!("select 'n', balance from account where id = {} for update", ids[0]);
        let read = format!("select 'n', balance from account where id = {}", ids[1]);
        assert!(world.returns(0, A, "begin", "BEGIN"));
        assert!(world.returns(0, A, &read, "n100"), "{:?}", world.response(0, A));
        assert!(world.returns(0, A, &lock, "n100"), "{:?}", world.response(0, A));
        move_bucket(&mut world, bucket_of(migrated_id), GroupId(2));
        assert!(
            world.returns(0, A, "commit", expected),
            "{migrated_id}: {:?}",
            world.response(0, A)
        );
        move_bucket(&mut world, bucket_of(migrated_id), GroupId(1));
    }
}

/// Checks that with `SKIP LOCKED`, workers take jobs from a sharded queue table without waiting or
/// retrying.
#[test]
fn locked_rows_are_skipped_in_all_replica_sets() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let next = "select id from job where state = 'new' order by id limit 1 for update skip locked";
    let take = format!("update job set state = 'done' where id = ({next}) returning 'n', id");
    let next = next.replace("select", "select 'n',");
    for (at, conn, sql, expected) in [
        (0, A, "create table job (id int primary key, state text)", "CREATE TABLE"),
        (0, A, "insert into job select g, 'new' from generate_series(1, 60) g", "INSERT 0 60"),
        (0, A, "begin", "BEGIN"),
        (0, A, &*next, "n1C"),
        (1, B, "begin", "BEGIN"),
        (1, B, &*next, "n2C"),
        (0, B, &*take, "n3C"),
        (1, A, "begin", "BEGIN"),
        (
            1,
            A,
            "select id from job where id in (1, 9) for update nowait",
            "lock on row in relation \"job\"",
        ),
        (1, A, "rollback", "ROLLBACK"),
        (1, A, "select 'n', count(*) from (select id from job for update skip locked) x", "n58C"),
        (0, A, "update job set state = 'done' where id = 1", "UPDATE 1"),
        (1, B, "update job set state = 'done' where id = 2", "UPDATE 1"),
        (0, A, "commit", "COMMIT"),
        (1, B, "commit", "COMMIT"),
        (1, A, "select 'n', sum(id) from job where state = 'done'", "n6C"),
    ] {
        assert!(
            world.returns(at, conn, sql, expected),
            "{at}: {sql}: {:?}",
            world.response(at, conn)
        );
    }
    let workers = [(0, A), (1, B), (0, B), (1, A)];
    for _ in 0..5 {
        workers.iter().for_each(|(at, conn)| world.query(*at, *conn, &take));
        world.run(Duration::from_secs(1));
        for (at, conn) in workers {
            assert!(world.received(at, conn, "UPDATE 1"), "{:?}", world.response(at, conn));
        }
    }
    let done = "select 'n', count(*) from job where state = 'done'";
    assert!(
        world.returns(0, A, done, "n23C"),
        "each job was taken once: {:?}",
        world.response(0, A)
    );
    world.check_stores();
}

#[test]
fn key_share_is_granted_beside_a_prepared_update_of_other_columns() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let ids = one_account_per_set(&world, 2);
    let rows = format!("where id in ({}, {})", ids[0], ids[1]);
    // The update remains prepared on node 0.
    world.nodes[1].drops_outgoing = |body| shard_request(body).is_some_and(ShardRequest::has_end);
    world.nodes[0].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::ResolveOutcome { .. }));
    let update = format!("update account set balance = 1 {rows}");
    world.expect(1, A, &[("begin", "BEGIN"), (&update, "UPDATE 2"), ("commit", "COMMIT")]);
    for (clause, expected) in [
        ("key share nowait", "SELECT 2"),
        ("key share skip locked", "SELECT 2"),
        ("share skip locked", "SELECT 1"),
    ] {
        world.expect(0, B, &[(&format!("select id from account {rows} for {clause}"), expected)]);
    }
}

#[test]
fn key_share_does_not_skip_a_row_that_is_updated_between_its_read_and_its_lock() {
    let mut world = replica_sets(2);
    let ids = one_account_per_set(&world, 2);
    let (first, second) = (ids[0], ids[1]);
    let lock =
        format!("select id from account where id in ({first}, {second}) for key share skip locked");
    let update = format!("update account set balance = balance + 1 where id = {first}");
    for begin in ["begin", "begin isolation level read committed"] {
        world.expect(1, A, &[(begin, "BEGIN")]);
        world.query(1, A, &lock);
        // The row changes before each of the statement's first requests to its replica set.
        for _ in 0..3 {
            world.nodes[1].delay_requests_to = Some(0);
            world.query(0, A, &update);
            world.run(Duration::from_millis(30));
            world.deliver_delayed();
        }
        world.run(Duration::from_secs(1));
        assert!(world.received(1, A, "SELECT 2"), "{:?}", world.response(1, A));
        world.expect(1, A, &[("rollback", "ROLLBACK")]);
    }
}

#[test]
fn row_that_is_skipped_because_it_has_changed_is_not_left_locked() {
    let mut world = replica_sets(2);
    let ids = one_account_per_set(&world, 2);
    let lock = format!("select id from account where id in ({}, {}) for update", ids[0], ids[1]);
    let lock = format!("{lock} skip locked");
    let update = format!("update account set balance = balance + 1 where id = {}", ids[0]);
    world.expect(1, A, &[("begin isolation level read committed", "BEGIN")]);
    world.query(1, A, &lock);
    // The row changes before the statement reads it, and again before the statement locks it.
    for _ in 0..2 {
        world.nodes[1].delay_requests_to = Some(0);
        world.query(0, A, &update);
        world.run(Duration::from_millis(30));
        world.deliver_delayed();
    }
    world.run(Duration::from_secs(1));
    assert!(world.received(1, A, "SELECT 1"), "{:?}", world.response(1, A));
    world.expect(0, A, &[(&lock, "SELECT 1")]);
    world.expect(1, A, &[("commit", "COMMIT")]);
}

/// Checks that several transactions can hold `FOR SHARE` locks on a row of a sharded table, and
/// that a writer waits for all of them.
#[test]
fn share_locks_span_replica_sets() {
    let mut world = replica_sets(2);
    (0..2).for_each(|at| world.connect(at, B));
    let ids = one_account_per_set(&world, 2);
    let both = format!("in ({}, {})", ids[0], ids[1]);
    let share = format!("select 'n', id from account where id {both} for share");
    let update = format!("update account set balance = 0 where id {both}");
    for (at, conn) in [(0, A), (1, B)] {
        assert!(world.returns(at, conn, "begin", "BEGIN"));
        assert!(world.returns(at, conn, &share, "SELECT 2"), "{:?}", world.response(at, conn));
    }
    world.query(1, A, &update);
    assert!(world.returns(0, A, "commit", "COMMIT"), "{:?}", world.response(0, A));
    assert_eq!(world.response(1, A), None, "the update should wait for both holders");
    assert!(world.returns(1, B, &update, "UPDATE 2"), "{:?}", world.response(1, B));
    assert!(world.returns(1, B, "commit", "COMMIT"), "{:?}", world.response(1, B));
    assert!(world.received(1, A, "UPDATE 2"), "{:?}", world.response(1, A));
}

/// The fence of a schema change is replicated, so it still blocks a request on an instance that has
/// lost the leadership. Such a request used to retry forever without yielding.
#[test]
fn table_lock_conflict_fails_on_a_follower() {
    use basalt_types::lock_tag::TableLockMode;

    use basalt_core::internals::txn::locks::lock_wait::{LockAcquirer, LockConflict};

    let world = three_instances();
    let follower = (0..3).find(|at| !world.state(*at, State::is_shard_leader)).unwrap();
    let instance = &world.nodes[follower].instance.as_ref().unwrap().state();
    let id =
        basalt_base::TransactionId { instance: instance.borrow().env.instance_id(), number: 1 };
    let acquirer = LockAcquirer {
        instance,
        locker: basalt_shard::row_locks::Locker { id, statement: 1, is_distributed: false },
        waiter: basalt_core::message::WaitingSession { pid: 0, timeout_ms: None },
        interrupt: &basalt_session::Interrupt::default(),
    };
    let mut attempts = 0;
    let acquiring = std::pin::pin!(acquirer.acquire_waiting(|_| {
        attempts += 1;
        assert!(attempts < 10, "the request retries without waiting");
        Ok(Some(LockConflict::TableLock((basalt_base::TableId(1), TableLockMode::RowExclusive))))
    }));
    let polled = acquiring.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
    assert!(matches!(polled, std::task::Poll::Ready(Err(_))));
}

/// Checks that a waiting statement keeps the rows before the one that it waits for. It would
/// otherwise get that row first, and could deadlock with another execution of itself.
#[test]
fn waiting_writer_holds_the_preceding_rows() {
    for level in ["serializable", "read committed"] {
        let mut world = replica_sets(1);
        let [first, second] = [2, 3].map(ConnId);
        let begin = format!("begin isolation level {level}");
        for conn in [first, second] {
            world.connect(0, conn);
        }
        let both = "update account set balance = balance + 1 where id in (1, 2)";
        let one = |id: u32| format!("update account set balance = 0 where id = {id}");
        for (early, late) in [(1, 2), (2, 1)] {
            for conn in [A, first, second] {
                world.expect(0, conn, &[(&begin, "BEGIN")]);
            }
            world.expect(0, A, &[(&one(early), "UPDATE 1")]);
            world.query(0, first, both);
            world.run(Duration::from_millis(10));
            world.query(0, second, both);
            world.run(Duration::from_millis(10));
            let locked = world.state(0, |state| state.transactions.locks.count());
            let is_in_order = bucket_of(late) < bucket_of(early);
            assert_eq!(locked, 1 + usize::from(is_in_order), "{level}");
            world.expect(0, A, &[("rollback", "ROLLBACK")]);
            for conn in [first, second] {
                world.run(Duration::from_millis(10));
                assert!(world.received(0, conn, "UPDATE 2"), "{:?}", world.response(0, conn));
                world.expect(0, conn, &[("rollback", "ROLLBACK")]);
            }
        }
    }
}

/// Checks that a transaction on `sets` replica sets fails if another has prepared one of its rows.
/// The other can do so because a transaction stops locking its writes at a memory limit.
fn overwrite_prepared_row(sets: usize) {
    let mut world = replica_sets(2);
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let transactions = std::mem::take(&mut instance.borrow_mut().transactions);
    instance.borrow_mut().transactions = transactions.with_lock_memory(0);
    let local = one_account_per_set(&world, 1)[0];
    let remote: Vec<u32> = accounts_in(&world, 2).take(2).collect();
    let update = |id: u32| format!("update account set balance = 7 where id = {id}");
    world.expect(0, A, &[("begin", "BEGIN")]);
    for id in &[local, remote[0]][..sets] {
        world.expect(0, A, &[(&update(*id), "UPDATE 1")]);
    }
    let other = format!("begin; {}; {}; commit", update(local), update(remote[1]));
    world.query(1, A, &other);
    let deadline = world.now + 1_000 * MS;
    while !has_prepared(&world, 0) {
        assert!(world.now < deadline, "the other transaction does not prepare");
        world.step();
    }
    // Neither transaction can end, and the outcome of the other one arrives first.
    (world.nodes[0].delay_requests_to, world.nodes[1].delay_requests_to) = (Some(1), Some(0));
    world.query(0, A, "commit");
    world.run(Duration::from_millis(100));
    assert!(has_prepared(&world, 0));
    world.deliver_delayed();
    world.run(Duration::from_secs(1));
    assert!(world.received(1, A, "COMMIT"), "{:?}", world.response(1, A));
    assert!(world.received(0, A, "40001"), "{:?}", world.response(0, A));
}

#[test]
fn unlocked_write_does_not_commit_over_a_prepared_one() {
    disable_replays();
    overwrite_prepared_row(1);
}

#[test]
fn unlocked_write_does_not_prepare_over_a_prepared_one() {
    disable_replays();
    overwrite_prepared_row(2);
}
