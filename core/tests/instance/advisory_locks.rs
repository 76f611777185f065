//! Tests of advisory locks and `LOCK TABLE`, with clients on three instances.

use super::transactions::{run_local_and_forwarded, run_script, three_clients};
use super::*;

#[test]
fn session_lock_is_held_until_released_as_often_as_acquired() {
    run_local_and_forwarded(
        "a: select pg_advisory_lock(1), pg_advisory_lock(1) => SELECT 1
         b: select pg_try_advisory_lock(1) => f
         b: select pg_try_advisory_lock(1, 0), pg_try_advisory_lock(0, 1) => tt
         a: select pg_advisory_unlock(1) => t
         b: select pg_advisory_lock(1) => ...
         c: select wait_event_type || '/' || wait_event from pg_stat_activity where state = 'active' and pid <> pg_backend_pid() => Lock/advisory
         c: select count(*) from pg_stat_activity w where cardinality(pg_blocking_pids(w.pid)) = 1 => 1
         c: select string_agg(concat_ws(' ', classid, objid, objsubid, mode, granted), ', ' order by classid, objid, objsubid, granted desc) from pg_locks where locktype = 'advisory' => 0 1 1 ExclusiveLock t, 0 1 1 ExclusiveLock f, 0 1 2 ExclusiveLock t, 1 0 2 ExclusiveLock t
         a: select pg_advisory_unlock(1) => t
         b => SELECT 1
         a: select pg_advisory_unlock(1) => you don't own a lock of type ExclusiveLock
         b: select pg_advisory_unlock_all() => SELECT 1
         a: select pg_try_advisory_lock(1), pg_try_advisory_lock(1, 0) => tt
         a: select pg_advisory_unlock_all(); close all; unlisten *; reset all => RESET
         b: select pg_try_advisory_lock(1), pg_advisory_unlock(1) => tt
         a: select pg_try_advisory_lock(1) => t
         a: discard all => DISCARD ALL
         c: select count(*) from pg_locks where locktype = 'advisory' => 0",
    );
}

/// The statement of client `b` reads a row, so it runs on the leader that stores that row.
const CANCELED_WAIT: &str = "
    a: select pg_advisory_lock(1) => SELECT 1
    b: set statement_timeout = 50 => SET
    b: select pg_advisory_lock(1) from t where id = $id => statement timeout
    c: select 'claims=' || count(*) from pg_locks where locktype = 'advisory' => claims=1
    a: select pg_advisory_unlock(1) => t
    c: select 'claims=' || count(*) from pg_locks where locktype = 'advisory' => claims=0";

#[test]
fn canceled_statement_leaves_the_queue() {
    run_local_and_forwarded(&CANCELED_WAIT.replace("$id", "1"));
}

#[test]
fn canceled_statement_leaves_the_queue_on_any_replica_set() {
    let (mut world, at) = (super::distributed::replica_sets(3), [0, 1, 2]);
    for node in at {
        world.connect(node, ConnId(node as u64 + 1));
    }
    run_script(&mut world, at, "a: alter table account rename to t => ALTER TABLE");
    for id in 1..=4 {
        run_script(&mut world, at, &CANCELED_WAIT.replace("$id", &id.to_string()));
    }
}

#[test]
fn shared_locks_exclude_exclusive_ones() {
    run_local_and_forwarded(
        "a: select pg_advisory_lock_shared(-5) => SELECT 1
         b: select pg_try_advisory_lock_shared(-5), pg_try_advisory_lock(-5) => tf
         c: select pg_advisory_lock(-5) => ...
         b: select pg_try_advisory_lock_shared(-5) => t
         b: select pg_advisory_unlock_shared(-5), pg_advisory_unlock_shared(-5) => tt
         b: select pg_try_advisory_lock_shared(-5) => f
         a: select pg_advisory_lock(-5) => SELECT 1
         a: select pg_advisory_unlock_all() => SELECT 1
         c => SELECT 1
         c: select pg_advisory_unlock(-5) => t",
    );
}

#[test]
fn lock_table_waiter_sees_writes_of_previous_holder() {
    run_local_and_forwarded(
        "a: lock table t in share mode => LOCK TABLE can only be used in transaction blocks
         a: begin; lock table t in access exclusive mode => LOCK TABLE
         b: begin => BEGIN
         b: lock table t => ...
         c: begin; lock table t in exclusive mode nowait => could not obtain lock on relation \"t\"
         c: rollback; select string_agg(concat_ws('/', mode, granted), ' ' order by granted) from pg_locks where relation = 't'::regclass and mode like '%sExclusiveLock' => AccessExclusiveLock/f AccessExclusiveLock/t
         a: select count(*) from t => 3
         a: insert into t values (4, 40) => INSERT 0 1
         a: commit => COMMIT
         b => LOCK TABLE
         b: select count(*) from t => 4
         c: begin => BEGIN
         c: lock table t in share row exclusive mode => ...
         b: rollback => ROLLBACK
         c => LOCK TABLE
         c: commit; begin; lock table t in share mode => LOCK TABLE
         a: begin; lock public.t in share mode; commit => COMMIT
         a: begin => BEGIN
         a: lock table t in row exclusive mode => ...
         c: rollback => ROLLBACK
         a => LOCK TABLE
         a: commit => COMMIT",
    );
}

#[test]
fn transaction_locks_are_released_at_transaction_end() {
    run_local_and_forwarded(
        "a: select pg_advisory_xact_lock(1) => SELECT 1
         b: select pg_try_advisory_xact_lock(1) => t
         a: begin => BEGIN
         a: select pg_advisory_xact_lock(1) => SELECT 1
         a: savepoint s => SAVEPOINT
         a: select pg_advisory_xact_lock(2), pg_advisory_lock(3) => SELECT 1
         b: select pg_try_advisory_xact_lock(1), pg_try_advisory_xact_lock(2), pg_try_advisory_xact_lock(3) => fff
         a: rollback to s => ROLLBACK
         b: select pg_try_advisory_xact_lock(1), pg_try_advisory_xact_lock(2), pg_try_advisory_xact_lock(3) => ftf
         a: select pg_advisory_unlock(1) => you don't own a lock
         b: select pg_advisory_xact_lock(1) => ...
         a: commit => COMMIT
         b => SELECT 1
         a: select pg_advisory_unlock(3) => t
         b: select pg_advisory_unlock_all() => SELECT 1
         a: begin; select pg_advisory_xact_lock(1) => SELECT 1
         a: commit and chain => COMMIT
         b: select pg_try_advisory_xact_lock(1) => t
         a: select pg_advisory_xact_lock(1) => SELECT 1
         a: commit; begin => BEGIN
         b: select pg_try_advisory_xact_lock(1) => t
         a: rollback => ROLLBACK
         a: begin => BEGIN
         a: select pg_advisory_xact_lock(1) => SELECT 1
         a: select 1/0 => 22012
         b: select pg_try_advisory_xact_lock(1) => t
         a: rollback => ROLLBACK
         b: set lock_timeout = 100 => SET
         a: begin; select pg_advisory_xact_lock(1) => SELECT 1
         b: select pg_advisory_lock(1) => 55P03
         b: set lock_timeout = 0 => SET
         b: select pg_advisory_lock(1) => ...
         c: select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'advisory' => SELECT 1
         b => 57014
         a: commit => COMMIT
         b: select count(*) from pg_locks where locktype = 'advisory' => 0",
    );
}

#[test]
fn try_lock_assigns_each_job_to_one_worker() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: select id from t where pg_try_advisory_xact_lock(id) limit 1 => SELECT 1
         b: begin => BEGIN
         b: select id from t where pg_try_advisory_xact_lock(id) limit 1 => SELECT 1
         c: select count(distinct objid), count(*) from pg_locks where locktype = 'advisory' => 22
         c: select id from t where pg_try_advisory_xact_lock(id) limit 5 => SELECT 1
         a: select pg_try_advisory_xact_lock_shared(7 + id) from t limit 2 => SELECT 2
         a: delete from t where id = 1 => DELETE 1
         c: select count(*) from pg_locks where locktype = 'advisory' => 4
         a: commit => COMMIT
         b: commit => COMMIT
         c: select count(*) from pg_locks where locktype = 'advisory' => 0",
    );
}

#[test]
fn deadlock_between_advisory_and_row_locks_is_detected() {
    disable_replays();
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "a: select pg_advisory_lock(1) => SELECT 1
         b: begin; update t set v = 0 where id = 1 => UPDATE 1
         b: select pg_advisory_lock(1) => ...
         a: update t set v = 1 where id = 1 => ...",
    );
    world.run(Duration::from_secs(5));
    run_script(
        &mut world,
        at,
        "b => 40P01
         a => UPDATE 1
         b: rollback => ROLLBACK
         b: select pg_try_advisory_lock(1) => f",
    );
}

/// Checks that an advisory lock stays held when the ring leader is killed while one session holds
/// the lock and another waits for it. Both sessions are on surviving instances.
#[test]
fn lock_survives_ring_leader_failure() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let at = [(leader + 1) % 3, (leader + 2) % 3, (leader + 2) % 3];
    for (client, at) in at.iter().enumerate() {
        world.connect(*at, ConnId(client as u64 + 1));
    }
    run_script(&mut world, at, "a: select pg_advisory_lock(1) => SELECT 1");
    run_script(&mut world, at, "b: select pg_advisory_lock(1) => ...");
    world.kill(leader);
    // Wait longer than any lock lease.
    world.run(Duration::from_secs(5));
    run_script(
        &mut world,
        at,
        "c: select pg_try_advisory_lock(1), pg_try_advisory_lock(2) => ft
         a: select pg_advisory_unlock(1) => t
         b => SELECT 1
         a: select pg_try_advisory_lock(1) => f",
    );
}

/// Checks that an advisory lock stays exclusive during a partition: the isolated instance
/// terminates the session that holds the lock before the lock is granted to another session.
#[test]
fn partitioned_holder_is_terminated_before_lock_is_regranted() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let at = [(leader + 1) % 3, leader, leader];
    for (client, at) in at.iter().enumerate() {
        world.connect(*at, ConnId(client as u64 + 1));
    }
    run_script(&mut world, at, "a: select pg_advisory_lock(1) => SELECT 1");
    world.run(Duration::from_secs(5));
    for other in (0..3).filter(|other| *other != at[0]) {
        world.nodes[at[0]].unreachable.push(other);
        world.nodes[other].unreachable.push(at[0]);
    }
    run_script(&mut world, at, "b: select pg_advisory_lock(1) => ...");
    world.run(Duration::from_secs(5));
    let (terminated, terminated_at) = world.response(at[0], ConnId(1)).unwrap();
    assert!(
        terminated.contains("57P01") && terminated.contains("advisory locks could not be kept"),
        "{terminated}"
    );
    let (granted, granted_at) = world.response(at[1], ConnId(2)).unwrap();
    assert!(granted.contains("SELECT 1"), "{granted}");
    assert!(terminated_at + 400 * MS < granted_at, "{terminated_at} {granted_at}");
}

/// Client `b` unlocks in an update that waits for client `a`. The second time, its row no longer
/// qualifies, so it must keep the lock.
const UNLOCK_AFTER_WAIT: &str = "
    b: set default_transaction_isolation = 'read committed' => SET
    b: select pg_advisory_lock(77) => SELECT 1
    a: begin; update t set v = 100 where id = $id => UPDATE 1
    b: update t set v = v + 1 where id = $id returning v || ':' || pg_advisory_unlock(77) => ...
    c: select 'got=' || pg_try_advisory_xact_lock(77) => got=false
    a: commit => COMMIT
    b => 101:true
    c: select 'got=' || pg_try_advisory_xact_lock(77) => got=true
    b: select pg_advisory_lock(77) => SELECT 1
    a: begin; update t set v = 0 where id = $id => UPDATE 1
    b: update t set v = 1 where id = $id and v > 0 returning pg_advisory_unlock_all() => ...
    a: commit => COMMIT
    b => UPDATE 0
    c: select 'got=' || pg_try_advisory_xact_lock(77) => got=false
    b: select 'held=' || pg_advisory_unlock(77) => held=true";

#[test]
fn statement_that_unlocks_can_wait_for_a_row() {
    run_local_and_forwarded(&UNLOCK_AFTER_WAIT.replace("$id", "1"));
    let (mut world, at) = (super::distributed::replica_sets(3), [0, 1, 2]);
    for node in at {
        world.connect(node, ConnId(node as u64 + 1));
    }
    let rename = "a: alter table account rename to t; alter table t rename balance to v => ALTER";
    run_script(&mut world, at, rename);
    for id in 1..=4 {
        run_script(&mut world, at, &UNLOCK_AFTER_WAIT.replace("$id", &id.to_string()));
    }
}

#[test]
fn unlock_takes_effect_before_its_statement_waits_for_another_lock() {
    run_local_and_forwarded(
        "a: select pg_advisory_lock(1) => SELECT 1
         b: select pg_advisory_lock(2) => SELECT 1
         a: select pg_advisory_unlock(1), pg_advisory_lock(2) => ...
         b: select pg_advisory_lock(1), pg_advisory_unlock_all() => SELECT 1
         a => SELECT 1
         a: select pg_advisory_unlock_all() => SELECT 1",
    );
}

#[test]
fn routine_is_retried_unless_its_waiting_function_has_a_lasting_effect() {
    for (call, result, total, locks) in [
        ("pg_advisory_xact_lock(1)", "SELECT 1", 12, 0),
        ("pg_try_advisory_xact_lock_shared(1)", "SELECT 1", 12, 0),
        ("pg_blocking_pids(1)", "SELECT 1", 12, 0),
        ("pg_advisory_lock(1)", "could not retry", 11, 1),
    ] {
        // The update conflicts with the first read, because it waits for another one.
        run_local_and_forwarded(&format!(
            "a: create function bump() returns int language plpgsql as $$ declare seen int; begin \
                  select v into seen from t where id = 1; perform {call}; \
                  update t set v = seen + 1 where id = 1; return seen; end $$ => CREATE FUNCTION
             b: begin; update t set v = v + 1 where id = 1 => UPDATE 1
             a: select bump() => ...
             b: commit => COMMIT
             a => {result}
             c: select 'v=' || v from t where id = 1 => v={total}
             c: select 'n=' || count(*) from pg_locks where locktype = 'advisory' => n={locks}
             a: select pg_advisory_unlock_all() => SELECT 1"
        ));
    }
}

#[test]
fn statement_continues_in_the_turn_that_releases_its_table() {
    let (holder, waiter) = (ConnId(1), ConnId(2));
    let (mut world, [leader, ..]) = three_clients(false);
    for (delay_ms, release) in [(3, "rollback"), (210, "commit"), (333, "rollback to s")] {
        world.expect(leader, holder, &[("begin; savepoint s; lock table t", "LOCK TABLE")]);
        world.query(leader, waiter, "select * from t");
        world.run(Duration::from_millis(delay_ms));
        assert!(!world.is_ready(leader, waiter));
        world.expect(leader, holder, &[(release, "Z")]);
        let time_of = |conn| world.response(leader, conn).unwrap().1;
        assert!(world.received(leader, waiter, "SELECT 3"));
        assert!(time_of(waiter) <= time_of(holder), "{release}");
    }
}
