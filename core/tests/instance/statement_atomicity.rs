//! Tests that a statement takes effect once or not at all, and that its response says which.

use super::transactions::{run_local_and_forwarded, run_script, three_clients};
use super::*;

/// Runs `script` with a function `f` that inserts a row into `log`, and a procedure `p` that
/// divides the values in `t` by its argument.
fn run_with_routines(script: &str) {
    run_local_and_forwarded(&format!(
        "a: set default_transaction_isolation = 'read committed' => SET
         a: create table log (n int) => CREATE TABLE
         a: create function f() returns int language plpgsql as \
            $$ begin insert into log values (1); return 1; end $$ => CREATE FUNCTION
         a: create procedure p(n int) language plpgsql as \
            $$ begin update t set v = v / n; end $$ => CREATE PROCEDURE
         {script}"
    ));
}

#[test]
fn replanned_create_table_as_fills_its_table() {
    run_with_routines(
        "b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: create table if not exists n as select id from t => ...
         b: commit => COMMIT
         a => SELECT 3
         a: select 'n' || count(*) from n => n3",
    );
}

#[test]
fn replanned_set_constraints_fires_its_triggers() {
    run_with_routines(
        "a: create function reject() returns trigger language plpgsql as \
            $$ begin update t set v = 0; raise 'rejected'; end $$ => CREATE FUNCTION
         a: create constraint trigger r after insert on log initially deferred \
            for each row execute function reject() => CREATE TRIGGER
         a: begin; insert into log values (1) => INSERT 0 1
         b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: set constraints all immediate => ...
         b: commit => COMMIT
         a => P0001
         a: commit => ROLLBACK",
    );
}

#[test]
fn replanned_call_keeps_one_evaluation_of_its_arguments() {
    run_with_routines(
        "a: begin => BEGIN
         b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: call p(f()) => ...
         b: commit => COMMIT
         a => CALL
         a: commit => COMMIT
         a: select 'n' || count(*) from log => n1",
    );
}

/// Sends each of `queries` from its client on the leader while disk writes outlast the statement
/// timeout of client `a`, and then runs `script`.
fn run_after_slow_commit(queries: &[(ConnId, &str)], script: &str) {
    let (mut world, at) = three_clients(false);
    let setup = "a: create table c (p int references t initially deferred) => CREATE TABLE
                 a: notify news => NOTIFY
                 a: set statement_timeout = 20 => SET";
    run_script(&mut world, at, setup);
    let usual = world.nodes[0].write_time;
    world.nodes.iter_mut().for_each(|node| node.write_time = 80 * MS);
    for (conn, sql) in queries {
        world.query(at[0], *conn, sql);
        world.run(Duration::from_millis(10));
    }
    world.nodes.iter_mut().for_each(|node| node.write_time = usual);
    run_script(&mut world, at, script);
}

#[test]
fn committed_transaction_is_not_reported_as_canceled() {
    for end in ["set local work_mem = 5000; commit", "notify news; commit", "commit and chain"] {
        run_after_slow_commit(
            &[(ConnId(1), format!("begin; insert into t values (4, 40); {end}").as_str())],
            "b: select 'n' || count(*) from t => n4
             a => COMMIT",
        );
    }
}

#[test]
fn commit_that_is_canceled_before_it_begins_releases_its_locks() {
    let block = "begin; insert into c values (4); insert into t values (4, 40);
                 update t set v = v + 1 where id = 1 returning v; commit";
    run_after_slow_commit(
        &[(ConnId(2), "update t set v = 11 where id = 1"), (ConnId(1), block)],
        "a => 57014
         b: update t set v = v + 2 where id = 1 returning 'n' || v => n13",
    );
}

#[test]
fn failed_call_undoes_its_arguments() {
    run_with_routines(
        "a: call p(f() - 1) => 22012
         a: select 'n' || count(*) from log => n0",
    );
}

#[test]
fn execute_shares_a_transaction_with_its_arguments() {
    run_with_routines(
        "a: prepare e (int) as update t set v = v / $1 => PREPARE
         a: execute e(f() - 1) => 22012
         a: select 'n' || count(*) from log => n0
         b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: execute e(f()) => ...
         b: commit => COMMIT
         a => UPDATE 3
         a: select 'n' || count(*) from log => n1",
    );
}

#[test]
fn materialized_queries_send_their_notifications() {
    run_with_routines(
        "b: listen news => LISTEN
         a: copy (select pg_notify('news', 'copied')) to stdout => COPY 1
         b => copied
         a: declare k cursor with hold for select pg_notify('news', 'held')::text => DECLARE CURSOR
         b => held
         a: close k => CLOSE CURSOR",
    );
}

#[test]
fn replanned_routine_starts_with_its_original_settings() {
    run_with_routines(
        "a: set my.x = 'n'; begin => BEGIN
         b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: do $$ begin perform set_config('my.x', current_setting('my.x') || '1', false); \
            update t set v = 0; end $$ => ...
         b: commit => COMMIT
         a => DO
         a: commit; select current_setting('my.x') || '.' => n1.",
    );
}

#[test]
fn error_after_a_procedure_has_committed_says_so() {
    run_with_routines(
        "b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: do $$ begin perform f(); commit; update t set v = 0; end $$ => ...
         b: commit => COMMIT
         a => remain committed
         a: select 'n' || count(*) from log => n1",
    );
}

#[test]
fn committed_call_whose_result_cannot_be_sent_has_an_unknown_outcome() {
    run_with_routines(
        "a: create procedure o(out r text) language plpgsql as \
            $$ begin r := chr(1077 + f()); end $$ => CREATE PROCEDURE
         a: set client_encoding = latin1 => SET
         a: call o(null) => 08007
         a: select 'n' || count(*) from log => n1",
    );
}

#[test]
fn routine_that_has_changed_a_session_lock_is_not_replanned() {
    for (function, held) in [("pg_advisory_lock", 3), ("pg_advisory_unlock", 1)] {
        run_with_routines(&format!(
            "a: select pg_advisory_lock(1), pg_advisory_lock(1) => SELECT 1
             a: begin => BEGIN
             b: begin; lock table t; alter table t add x int => ALTER TABLE
             a: do $$ begin perform {function}(1); update t set v = v; end $$ => ...
             b: commit => COMMIT
             a => 40001
             a: rollback => ROLLBACK
             a: select 'n' || sum(pg_advisory_unlock(1)::int) from generate_series(1, 5) => n{held}"
        ));
    }
}

#[test]
fn routine_that_sleeps_or_takes_a_transaction_lock_is_replanned() {
    run_with_routines(
        "a: begin; do $$ begin perform pg_advisory_lock(1); end $$ => DO
         b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: do $$ begin perform pg_sleep(0.001), pg_advisory_xact_lock(2); \
            update t set v = v; end $$ => ...
         b: commit => COMMIT
         a => DO
         a: commit => COMMIT
         a: select 'n' || pg_advisory_unlock(1)::int => n1",
    );
}

#[test]
fn routine_that_has_called_setval_is_not_retried() {
    run_with_routines(
        "a: create sequence s => CREATE SEQUENCE
         b: begin; lock table t; alter table t add x int => ALTER TABLE
         a: do $$ begin perform setval('s', 7); update t set v = v; end $$ => ...
         c: select 'n' || nextval('s') => n8
         b: commit => COMMIT
         a => 40001
         c: select 'n' || nextval('s') => n9",
    );
}

#[test]
fn first_statement_that_times_out_releases_its_row_locks() {
    for (held, free) in [(1, 2), (2, 1)] {
        run_with_routines(&format!(
            "b: begin; update t set v = 0 where id = {held} => UPDATE 1
             a: begin; set local lock_timeout = 50; savepoint s => SAVEPOINT
             a: update t set v = 1 where id <= 2 => 55P03
             a: rollback to s => ROLLBACK
             c: update t set v = 2 where id = {free} => UPDATE 1
             a: commit => COMMIT
             b: commit => COMMIT"
        ));
    }
}
