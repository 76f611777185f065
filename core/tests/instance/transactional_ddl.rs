//! Tests of transactions that change the schema, with concurrent sessions and failures.

use super::distributed::{one_account_per_set, replica_sets};
use super::transactions::{run_local_and_forwarded, run_script, three_clients};
use super::*;

/// Returns three replica sets with the table `t` of [`three_clients`], and one client on each.
fn three_replica_sets() -> World {
    let mut world = replica_sets(3);
    world.connect(1, ConnId(2));
    world.connect(2, ConnId(3));
    let script = "c: create table t (id int primary key, v int not null) => CREATE TABLE
                  c: create index t_v on t (v) => CREATE INDEX
                  c: insert into t values (1, 10), (2, 20), (3, 30) => INSERT 0 3";
    run_script(&mut world, [0, 1, 2], script);
    world
}

/// Asserts that no instance has a draft, a lock or private storage.
fn assert_no_leftovers(world: &mut World) {
    world.run(Duration::from_secs(3));
    for at in 0..3 {
        let usage = world.usage(at);
        assert_eq!((usage.transactions, usage.locked_rows, usage.schema_lag), (0, 0, 0), "at {at}");
        assert!(
            world.state(at, |s| s.replicas.shard.as_ref().unwrap().drafts().is_empty()),
            "at {at}"
        );
    }
    world.check_stores();
}

/// Runs a script on one replica set and on three.
pub(super) fn run_on_one_and_three(script: &str) {
    run_local_and_forwarded(script);
    let mut world = three_replica_sets();
    run_script(&mut world, [0, 1, 2], script);
    assert_no_leftovers(&mut world);
}

#[test]
fn uncommitted_changes_are_invisible() {
    run_on_one_and_three(
        "a: begin; create table n (id int primary key); insert into n values (1) => INSERT 0 1
         a: alter table n add c int => ALTER TABLE
         b: insert into n values (7) => 42P01
         a: drop table t => DROP TABLE
         b: create table t (x int) => 42P07
         b: select 'n' || sum(v) from t => n60
         a: rollback => ROLLBACK
         a: begin; alter table t add n int; update t set n = v + 1 => UPDATE 3
         a: insert into t values (4, 40, 41) => INSERT 0 1
         a: alter table t alter n set not null, drop v, add unique (n) => ALTER TABLE
         b: select 'n' || sum(v) from t => n60
         b: select n from t => 42703
         a: commit => COMMIT
         b: select 'n' || id from t where n = 41 => n4
         b: select 'n' || sum(n) from t => n104
         b: insert into t values (5, 41) => 23505
         b: insert into t values (5, null) => 23502",
    );
}

#[test]
fn writers_wait_for_a_schema_change_and_obey_its_outcome() {
    run_on_one_and_three(
        "a: begin; alter table t add check (v > 0) => ALTER TABLE
         b: insert into t values (4, 0) => ...
         a: rollback => ROLLBACK
         b => INSERT 0 1
         a: begin; insert into t values (5, 50); alter table t add unique (v) => ALTER TABLE
         b: insert into t values (6, 50) => ...
         a: commit => COMMIT
         b => 23505
         a: create table child (id int primary key, t int references t) => CREATE TABLE
         a: insert into child values (1, 2) => INSERT 0 1
         a: begin; drop table child => DROP TABLE
         b: delete from t where id = 2 => ...
         a: rollback => ROLLBACK
         b => 23503",
    );
}

#[test]
fn schema_change_waits_for_writers() {
    run_on_one_and_three(
        "b: begin; insert into t values (4, 0) => INSERT 0 1
         a: set lock_timeout = 100; alter table t add check (v > 0) => 55P03
         a: alter table t add check (v > 0) => ...
         b: commit => COMMIT
         a => 23514
         b: begin; update t set v = 1 where id = 4 => UPDATE 1
         a: alter table t alter v type text => ...
         b: commit => COMMIT
         a => ALTER TABLE
         c: select string_agg(v, '/' order by id) from t => 10/20/30/1",
    );
}

#[test]
fn writes_continue_while_a_nonunique_index_is_uncommitted() {
    run_on_one_and_three(
        "a: begin; drop index t_v; commit; begin; create index on t (v, id) => CREATE INDEX
         b: insert into t values (4, 40) => INSERT 0 1
         a: commit => COMMIT
         b: select 'n' || id from t where v = 40 => n4",
    );
}

#[test]
fn foreign_keys_hold_while_a_table_gets_new_storage() {
    for level in ["serializable", "read committed"] {
        run_on_one_and_three(&format!(
            "a: set default_transaction_isolation = '{level}' => SET
             b: set default_transaction_isolation = '{level}' => SET
             a: create table c (id int primary key, p int references t) => CREATE TABLE
             a: begin; truncate c; insert into c values (5, 1) => INSERT 0 1
             b: delete from t where id = 1 => ...
             a: commit => COMMIT
             b => 23503
             a: begin; alter table c alter id type bigint; insert into c values (6, 2) => INSERT 0 1
             b: update t set id = 20 where id = 2 => ...
             a: commit => COMMIT
             b => 23503
             a: begin; alter table t alter v type bigint; delete from t where id = 3 => DELETE 1
             b: insert into c values (7, 3) => ...
             a: commit => COMMIT
             b => 23503"
        ));
    }
}

#[test]
fn sequence_functions_wait_for_a_change_of_the_sequence() {
    run_on_one_and_three(
        "a: create sequence s => CREATE SEQUENCE
         a: begin; alter sequence s restart with 100 => ALTER SEQUENCE
         b: select 'n' || nextval('s') => ...
         a: commit => COMMIT
         b => n100
         a: begin; alter sequence s restart with 500 => ALTER SEQUENCE
         c: set lock_timeout = 10 => SET
         c: select setval('s', 7) => 55P03
         b: insert into t values (nextval('s'), 0) returning 'n' || id => ...
         a: rollback => ROLLBACK
         b => n101
         a: begin; alter sequence s increment 10 => ALTER SEQUENCE
         b: begin => BEGIN
         b: select 'n' || nextval('s') => ...
         a: commit => COMMIT
         b => n111
         b: commit => COMMIT",
    );
}

#[test]
fn new_sequence_works_at_read_committed() {
    run_on_one_and_three(
        "a: begin isolation level read committed; create sequence q => CREATE SEQUENCE
         a: select setval('q', 50) => 50
         a: savepoint s; select nextval('q'); rollback to s; select nextval('q') => 52
         a: create table n (id serial primary key); insert into n default values => INSERT 0 1
         a: commit => COMMIT
         b: select 'n' || nextval('q') + id from n => n54",
    );
}

#[test]
fn discard_temp_is_part_of_its_transaction() {
    run_on_one_and_three(
        "a: create temp table y as select 1 a => SELECT 1
         a: begin; insert into y values (2); discard temp => DISCARD TEMP
         a: table y => 42P01
         a: rollback; select 'n' || sum(a) from y => n1
         a: begin; discard temp; create temp table y (b int); commit => COMMIT
         a: select b from y => SELECT 0",
    );
}

#[test]
fn scan_honors_lock_timeout() {
    run_on_one_and_three(
        "a: begin; lock t => LOCK TABLE
         b: set lock_timeout = 100 => SET
         b: select * from t => 55P03
         b: select count(*) from t => 55P03
         a: rollback => ROLLBACK",
    );
}

#[test]
fn rollback_to_savepoint_releases_table_locks() {
    run_on_one_and_three(
        "a: begin; savepoint s; create index on t (v, id); rollback to s => ROLLBACK
         b: alter table t add x int default 5 => ALTER TABLE
         a: insert into t values (5, 50); commit => COMMIT
         b: select 'n' || sum(x) from t => n20
         a: begin; savepoint s; lock t; rollback to s => ROLLBACK
         b: insert into t values (4, 40) => INSERT 0 1
         a: rollback; begin isolation level read committed; lock t in share mode => LOCK TABLE
         a: select count(*) from t; select count(*) from t => SELECT 1
         b: insert into t values (6, 60) => ...
         a: commit => COMMIT
         b => INSERT 0 1",
    );
}

#[test]
fn failed_rewrite_leaves_no_rows_for_the_next_one() {
    run_on_one_and_three(
        "a: create table u (id int primary key, a int, b int) => CREATE TABLE
         a: insert into u select g, g, g from generate_series(1, 3000) g => INSERT 0 3000
         a: begin; savepoint s; alter table u alter a type int using 1 / (id - 2999) => 22012
         a: rollback to s; alter table u alter a type int using 1 / (id - 2) => 22012
         a: rollback to s; alter table t alter v type text; commit => COMMIT
         b: select string_agg(v, '/' order by id) from t => 10/20/30C",
    );
}

#[test]
fn second_of_two_conflicting_drafts_fails() {
    run_on_one_and_three(
        "a: begin; create table n (a int); insert into n values (1) => INSERT 0 1
         b: begin; create table n (b int); insert into n values (2) => INSERT 0 1
         c: begin; create table other (c int); insert into other values (3) => INSERT 0 1
         a: commit => COMMIT
         b: commit => 40001
         c: commit => COMMIT
         b: select 'n' || a + c from n, other => n4",
    );
}

#[test]
fn table_lock_blocks_writers() {
    run_on_one_and_three(
        "a: begin; lock table t in exclusive mode; select max(id) from t => SELECT 1
         b: insert into t values (10, 10) => ...
         c: select 'n' || count(*) from t => n3
         a: insert into t values (11, 11); commit => COMMIT
         b => INSERT 0 1
         a: begin; lock table t => LOCK TABLE
         c: select 'n' || count(*) from t => ...
         a: delete from t where id = 1; commit => COMMIT
         c => n4",
    );
}

#[test]
fn deadlock_between_schema_changes_is_detected() {
    let script = "a: create table u (id int primary key) => CREATE TABLE
                  a: begin; alter table t add a int => ALTER TABLE
                  b: begin; alter table u add b int => ALTER TABLE
                  a: alter table u add a int => ...";
    for (mut world, at) in [three_clients(true), (three_replica_sets(), [0, 1, 2])] {
        run_script(&mut world, at, script);
        world.query(at[1], ConnId(2), "alter table t add b int");
        world.run(Duration::from_secs(5));
        let has = |text| [0, 1].map(|c| world.received(at[c], ConnId(c as u64 + 1), text));
        let (failed, succeeded) = (has("40P01"), has("CALTER TABLE"));
        assert!(failed == [true, false] || failed == [false, true], "{failed:?}");
        assert_eq!(succeeded, failed.map(|failed| !failed));
    }
}

#[test]
fn conflict_at_the_commit_of_a_schema_change_names_the_row() {
    run_on_one_and_three(
        "a: begin; create view u as select 1 => CREATE VIEW
         a: insert into t select g, (select sum(v) from t) from generate_series(4, 40) g => INSERT 0 37
         b: update t set v = 21 where id = 2 => UPDATE 1
         a: commit => Key (id)=(2)",
    );
}

#[test]
fn reads_are_validated_when_a_schema_change_commits() {
    run_on_one_and_three(
        "a: create table w (id int primary key, n int); create index w_n on w (n) => CREATE INDEX
         a: insert into w select g, g from generate_series(1, 200) g => INSERT 0 200
         a: begin; select 'n' || count(*) from w where n = 500 => n0
         b: insert into w values (500, 500) => INSERT 0 1
         a: update t set v = 0 where id = 1; drop index w_n; commit => 40001
         a: rollback => ROLLBACK
         b: select 'n' || count(*) from pg_class where relname = 'w_n' => n1",
    );
}

#[test]
fn index_build_over_uncommitted_rows_spans_several_turns() {
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "a: begin => BEGIN
         a: insert into t select g, g from generate_series(4, 11000) g => INSERT 0 10997
         a: create index on t (v, id) => CREATE INDEX
         a: drop index t_v => DROP INDEX
         a: select 'n' || count(*) from t where v between 10901 and 12000 => n100
         a: commit => COMMIT
         b: select 'n' || count(*) from t where v between 10901 and 12000 => n100",
    );
    world.check_stores();
}

#[test]
fn schema_and_rows_roll_back_on_leader_failure() {
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "a: begin; alter table t add column n int; update t set n = v => UPDATE 3
         a: alter table t alter column n set not null, drop column v => ALTER TABLE",
    );
    world.kill(at[2]);
    world.run(Duration::from_secs(5));
    world.query(at[0], ConnId(1), "commit");
    world.run(Duration::from_secs(10));
    run_script(
        &mut world,
        at,
        "a => 40001
         b: select 'n' || sum(v) from t => n60
         b: select n from t => 42703
         b: insert into t values (4, 40) => INSERT 0 1",
    );
}

#[test]
fn replica_set_outage_delays_only_changes_to_its_tables() {
    let mut world = three_replica_sets();
    let healthy = one_account_per_set(&world, 3)[0];
    world.kill(2);
    world.run(Duration::from_secs(3));
    let write = format!("update account set balance = 1 where id = {healthy}");
    world.expect(
        0,
        ConnId(1),
        &[
            ("set statement_timeout = 500", "SET"),
            ("alter table account add z int", "57014"),
            ("reset statement_timeout", "RESET"),
            (&write, "UPDATE 1"),
            ("create table x (id int primary key)", "CREATE TABLE"),
            ("create view w as select 1", "CREATE VIEW"),
            ("create temp table y (id int)", "CREATE TABLE"),
        ],
    );
    world.start(2);
    world.run(Duration::from_secs(5));
    let after = [
        ("select z from account", "42703"),
        ("insert into x select generate_series(1, 30)", "INSERT 0 30"),
    ];
    world.expect(0, ConnId(1), &after);
    assert_no_leftovers(&mut world);
}

/// Kills each instance at successive moments of a migration, until the migration finishes first.
#[test]
fn crash_during_a_migration_leaves_all_of_it_or_none() {
    const MIGRATION: &str = "begin; create table copy as select id from m; drop table old; \
        update m set v = v + 1; alter table m alter v type text, add unique (v); commit";
    const STATE: &str = "select 'n' || (select string_agg(relname, '/' order by relname) \
        from pg_class where relname in ('copy', 'old')) || pg_typeof(min(v)) || sum(v::int) from m";
    const RESET: &str = "drop table if exists m, old, copy; create table old (id int); \
        create table m (id int primary key, v int); \
        insert into m select g, g from generate_series(1, 12) g";
    let conn = ConnId(1);
    let mut world = replica_sets(3);
    let mut outcomes = [0, 0];
    for step in 0.. {
        let victim = step as usize % 3;
        world.expect(1, conn, &[(RESET, "INSERT 0 12")]);
        world.query(1, conn, MIGRATION);
        world.run(Duration::from_millis(2 * step));
        let has_committed = world.received(1, conn, "CCOMMIT");
        world.kill(victim);
        world.run(Duration::from_millis(100));
        world.start(victim);
        world.run(Duration::from_secs(4));
        for _ in 0..200 {
            if victim != 1 && !world.received(1, conn, "ZI") && !world.received(1, conn, "ZE") {
                world.run(Duration::from_millis(100));
            }
        }
        world.connect(victim, conn);
        let has_committed = has_committed || world.received(1, conn, "CCOMMIT");
        world.expect(1, conn, &[("rollback", "ROLLBACK")]);
        let is_applied = world.returns(0, conn, STATE, "ncopytext90");
        let is_absent = !has_committed && world.received(0, conn, "noldinteger78");
        assert!(is_applied || is_absent, "step {step}: {:?}", world.response(0, conn));
        outcomes[usize::from(is_applied)] += 1;
        if outcomes[1] >= 12 && has_committed {
            break;
        }
    }
    assert!(outcomes[0] > 5, "{outcomes:?}");
    assert_no_leftovers(&mut world);
}

/// Checks a draft that takes several time slices to replay, on top of a concurrent change.
#[test]
fn long_draft_commits_after_a_concurrent_change() {
    let mut world = three_replica_sets();
    let create = |n| format!("create view v{n} as select {n}; grant select on v{n} to public;");
    world.query(1, ConnId(2), &format!("begin; {}", (0..150).map(create).collect::<String>()));
    world.run(Duration::from_secs(5));
    let script = "a: create table other (id int primary key) => CREATE TABLE
                  b: commit => COMMIT
                  c: select 'n' || count(relacl) from pg_class where relname like 'v%' => n150";
    run_script(&mut world, [0, 1, 2], script);
    assert_no_leftovers(&mut world);
}

#[test]
fn commit_that_a_schema_change_aborts_is_not_acknowledged() {
    run_on_one_and_three(
        "a: create table c (p int) => CREATE TABLE
         a: begin isolation level serializable; insert into c select id from t => INSERT 0 3
         b: drop table t => DROP TABLE
         a: commit => 40001
         b: select 'n' || count(*) from c => n0",
    );
}

#[test]
fn pending_foreign_key_check_outlives_a_new_column_of_its_parent() {
    run_on_one_and_three(
        "a: create table c (p int references t initially deferred) => CREATE TABLE
         a: begin isolation level read committed; insert into c values (5) => INSERT 0 1
         b: insert into t values (5, 50) => INSERT 0 1
         b: alter table t add x int => ALTER TABLE
         a: commit => COMMIT
         b: select 'n' || count(*) from c => n1",
    );
}

/// The update conflicts three times, so that its fourth attempt reads a global snapshot.
#[test]
fn update_after_an_uncommitted_index_loses_no_concurrent_update() {
    run_on_one_and_three(
        "a: insert into t values (11, 0) => INSERT 0 1
         a: begin isolation level read committed; create index on t (v, id) => CREATE INDEX
         b: begin; update t set v = v + 1 where id = 11 => UPDATE 1
         a: update t set v = v + 1 where id > 10 => ...
         c: insert into t values (12, 0) => INSERT 0 1
         c: begin; update t set v = v + 1 where id = 12 => UPDATE 1
         b: commit => COMMIT
         b: insert into t values (13, 0) => INSERT 0 1
         b: begin; update t set v = v + 1 where id = 13 => UPDATE 1
         c: commit => COMMIT
         c: insert into t values (14, 0) => INSERT 0 1
         c: begin; update t set v = v + 1 where id = 14 => UPDATE 1
         b: commit => COMMIT
         c: commit => COMMIT
         a => UPDATE 4
         a: commit => COMMIT
         b: select 'n' || sum(v) from t where id > 10 => n8",
    );
}

#[test]
fn reader_notices_a_truncation_after_its_own_change_was_rolled_back() {
    run_on_one_and_three(
        "a: begin isolation level serializable; select * from t => SELECT 3
         a: savepoint s; alter table t add x int; rollback to s => ROLLBACK
         b: truncate t => TRUNCATE
         a: select * from t => 40001
         a: rollback => ROLLBACK",
    );
}

#[test]
fn new_exclusion_constraint_waits_for_writers() {
    run_on_one_and_three(
        "b: begin; insert into t values (4, 10) => INSERT 0 1
         a: alter table t add unique (v) deferrable => ...
         b: commit => COMMIT
         a => 23505
         b: delete from t where id = 4 => DELETE 1
         b: begin; insert into t values (4, 10) => INSERT 0 1
         a: alter table t add exclude (v with =) => ...
         b: commit => COMMIT
         a => 23P01",
    );
}

#[test]
fn writes_follow_a_rewrite_after_an_own_change_was_rolled_back() {
    run_on_one_and_three(
        "a: insert into t select g, g from generate_series(4, 300) g => INSERT 0 297
         a: begin; savepoint s; alter table t add x int; rollback to s => ROLLBACK
         b: alter table t alter v type text, alter id type text => ALTER TABLE
         a: insert into t values ('x', 'abc'), ('y', 'abd') => INSERT 0 2
         a: select * from t where v = 'abc' => SELECT 1
         a: commit => COMMIT",
    );
}

#[test]
fn deferred_check_that_a_schema_change_settles_locks_its_parent() {
    run_on_one_and_three(
        "a: create table c (p int references t initially deferred) => CREATE TABLE
         a: begin isolation level read committed; insert into c values (5) => INSERT 0 1
         b: insert into t values (5, 50) => INSERT 0 1
         a: create index on c (p) => CREATE INDEX
         b: delete from t where id = 5 => ...
         a: commit => COMMIT
         b => 23503",
    );
}

#[test]
fn rewritten_foreign_key_waits_for_writers_of_referenced_partitions() {
    run_on_one_and_three(
        "a: create table p (id int primary key) partition by range (id) => CREATE TABLE
         a: create table leaf partition of p default => CREATE TABLE
         a: create table c (p int references p) => CREATE TABLE
         a: insert into p values (1), (2); insert into c values (1) => INSERT 0 1
         b: begin isolation level read committed; delete from leaf where id = 2 => DELETE 1
         a: alter table c alter p type int using p + 1 => ...
         b: commit => COMMIT
         a => 23503",
    );
}

#[test]
fn deferred_validation_blocks_writers_of_referenced_partitions() {
    run_on_one_and_three(
        "a: create table p (id int primary key) partition by range (id) => CREATE TABLE
         a: create table leaf partition of p default => CREATE TABLE
         a: create table c (p int references p initially deferred) => CREATE TABLE
         a: begin; insert into c values (5); create index on c (p) => CREATE INDEX
         b: insert into leaf values (5) => ...
         a: commit => 23503
         b => INSERT 0 1",
    );
}

#[test]
fn concurrent_refreshes_of_an_empty_view_store_its_rows_once() {
    run_on_one_and_three(
        "a: create materialized view m as select * from t where id > 3 => SELECT 0
         a: insert into t values (4, 40) => INSERT 0 1
         a: begin isolation level read committed; refresh materialized view m => REFRESH
         b: begin isolation level read committed => BEGIN
         b: refresh materialized view m => ...
         c: select 'n' || count(*) from m => n0
         a: commit => COMMIT
         b => REFRESH
         b: commit => COMMIT
         c: select 'n' || count(*) from m => n1",
    );
}

#[test]
fn refresh_populates_a_view_that_was_emptied_while_it_waited() {
    run_on_one_and_three(
        "a: create materialized view m as select * from t => SELECT 3
         a: begin; refresh materialized view m with no data => REFRESH
         b: refresh materialized view m => ...
         a: commit => COMMIT
         b => REFRESH
         c: select 'n' || count(*) from m => n3",
    );
}

#[test]
fn new_dependent_of_a_dropped_object_does_not_commit() {
    let function = ("function f", "(int) returns int immutable language sql as 'select $1'");
    let enumeration = ("type e", "as enum ('a')");
    let cases = [
        (function, "create view w as select f(1)"),
        (function, "create index on t (f(v))"),
        (function, "alter table t add check (f(v) > 0)"),
        (function, "create table n (a int default f(1))"),
        (function, "create policy p on t using (f(v) > 0)"),
        (function, "create domain d as int check (f(value) > 0)"),
        (enumeration, "create view w as select 'a'::e::text"),
        (enumeration, "create function g(e) returns int language sql as 'select 1'"),
        (enumeration, "create table n (a text check (a::e is not null))"),
        (("sequence s", ""), "alter table t alter v set default nextval('s')"),
        (("table u", "(a int)"), "create function g() returns int return (select a from u)"),
        (("table u", "(a int)"), "create table n (a regclass check (a <> 'u'::regclass))"),
    ];
    let (mut world, at) = three_clients(true);
    for ((object, definition), dependent) in cases {
        let script = format!(
            "b: create {object} {definition} => CREATE
             a: begin; {dependent}; select 1 => SELECT 1
             b: drop {object} => DROP
             a: commit => 40001"
        );
        run_script(&mut world, at, &script);
    }
}

#[test]
fn definition_with_outdated_enum_labels_does_not_commit() {
    run_on_one_and_three(
        "a: create type e as enum ('a') => CREATE TYPE
         a: begin; create table n (a text check (a::e is not null)) => CREATE TABLE
         b: alter type e add value 'b' => ALTER TYPE
         a: commit => 40001
         a: begin; create function g(e) returns int language sql as 'select 1' => CREATE FUNCTION
         b: alter type e add value 'c' => ALTER TYPE
         a: commit => 40001",
    );
}

#[test]
fn text_that_was_bound_to_outdated_columns_or_labels_does_not_commit() {
    run_on_one_and_three(
        "b: create table u (a int, b int, c int); create type e as enum ('a') => CREATE TYPE
         a: begin; create function f() returns int return (select b from u) => CREATE FUNCTION
         b: alter table u drop b => ALTER TABLE
         a: commit => 40001
         a: begin; create policy p on t using (v in (select c from u)) => CREATE POLICY
         b: alter table u drop c => ALTER TABLE
         a: commit => 40001
         a: begin; create view w as select 'a'::e::text => CREATE VIEW
         b: alter type e rename value 'a' to 'c' => ALTER TYPE
         a: commit => 40001
         a: begin; create function f() returns int return (select a from u) => CREATE FUNCTION
         b: create index on u (a) => CREATE INDEX
         a: commit => COMMIT",
    );
}

#[test]
fn relation_created_from_a_query_keeps_the_domain_of_a_cast() {
    run_on_one_and_three(
        "a: create domain d as int check (value > 0) => CREATE DOMAIN
         a: create table n as select 1::d a => SELECT 1
         a: insert into n values (-1) => 23514
         a: create view w as select * from (select 1::d a union select a from n) s => CREATE VIEW
         a: create table m as select a, a::int b from w => SELECT 1
         a: insert into m values (-1, 1) => 23514
         a: insert into m values (1, -1) => INSERT 0 1
         a: create table o as select 1::d a union select -1 => SELECT 2",
    );
}

#[test]
fn alter_table_and_alter_index_rename_either_kind() {
    run_on_one_and_three(
        "a: create table r (id int primary key) => CREATE TABLE
         a: alter table if exists r_pkey rename to s_pkey => ALTER TABLE
         a: alter index if exists r rename to s => ALTER INDEX
         a: select indexname from pg_indexes where tablename = 's' => s_pkey
         a: create role other; set role other => SET
         a: alter table s_pkey rename to n => 42501
         a: alter index s rename to n => 42501",
    );
}

#[test]
fn vacuum_and_analyze_check_their_names() {
    run_on_one_and_three(
        "a: vacuum full freeze analyze t (id, v), pg_class, t_pkey => VACUUM
         a: analyze (verbose false, skip_locked) public.t => ANALYZE
         a: vacuum t, missing => 42P01
         a: analyze t (missing) => 42703
         a: vacuum (full => 42601",
    );
}

#[test]
fn relation_created_from_a_query_keeps_a_domain_unless_it_rejects_padding() {
    run_on_one_and_three(
        "a: create domain present as int not null => CREATE DOMAIN
         a: create domain checked as int check (value is not null) => CREATE DOMAIN
         a: create domain positive as int check (value > 0) => CREATE DOMAIN
         a: create table n as select 1::present a, 1::checked b, 1::positive c => SELECT 1
         a: insert into n values (null, 1, 1) => 23502
         a: create view w as select r.* from n left join n r on false => CREATE VIEW
         a: create table m as select * from w => SELECT 1
         a: insert into m values (1, 1, -1) => 23514
         a: create table o as select a, b from n group by rollup (a, b) => SELECT 3
         a: create materialized view p as select * from w => SELECT 1",
    );
}

/// The reads become invalid while the rewrite commits, but the long statement reports that only
/// after the old table is gone.
#[test]
fn conflict_with_a_rewrite_names_its_cause() {
    const READER: ConnId = ConnId(1);
    const OWNER: ConnId = ConnId(2);
    disable_replays();
    let mut conflicts = 0;
    for delay_ms in 0..20 {
        let mut world = world::cluster_of(1, 1, |_| {});
        world.connect(0, OWNER);
        let create = "create table t (id int primary key); create table u (id int primary key)";
        world.expect(0, OWNER, &[(create, "CREATE TABLE")]);
        let begin = "begin; insert into u values (0); select from t where id = 1";
        world.expect(0, READER, &[(begin, "SELECT 0")]);
        (world.turn_time, world.nodes[0].write_time) = (MS, 2 * MS);
        world.query(0, OWNER, "alter table t set (distributed_globally = true)");
        world.run(Duration::from_millis(delay_ms));
        world.query(0, READER, "insert into u select max(g) from generate_series(1, 50000) g");
        world.run(Duration::from_secs(1));
        let (response, _) = world.response(0, READER).unwrap();
        assert!(!response.contains("changed by another"), "after {delay_ms} ms: {response}");
        conflicts += u32::from(response.contains("40001"));
    }
    assert!(conflicts > 0);
}
