//! Tests of transactions that run DDL on tables they have written to, as seen by concurrent
//! sessions.

use super::transactions::{run_local_and_forwarded, run_script, three_clients};
use super::*;

#[test]
fn rows_of_a_ddl_transaction_are_invisible_until_commit() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: alter table t add column n int => ALTER TABLE
         a: update t set n = v + 1 => UPDATE 3
         a: insert into t values (4, 40, 41) => INSERT 0 1
         a: alter table t alter column n set not null => ALTER TABLE
         a: create unique index on t (n) => CREATE INDEX
         a: alter table t drop column v => ALTER TABLE
         b: select 'n' || count(*) || '-' || count(n) from t => n3-0
         b: select 'n' || count(*) from t where n = 41 => n0
         a: commit => COMMIT
         b: select 'n' || id from t where n = 41 => n4
         b: select 'n' || sum(n) from t => n104
         b: insert into t values (5, 41) => 23505
         b: insert into t values (5, null) => 23502",
    );
}

#[test]
fn new_constraint_is_enforced_on_other_sessions_before_validation() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: update t set v = 15 where id = 1 => UPDATE 1
         a: alter table t add check (v > 10) => ALTER TABLE
         b: insert into t values (4, 0) => 23514
         a: commit => COMMIT
         b: select 'is ' || convalidated from pg_constraint where conname = 't_v_check' => is true",
    );
}

/// Checks that a transaction with DDL fails if its writes and another session's together violate a
/// constraint. The other session's write passes its own check, because it cannot see the
/// uncommitted row that it duplicates, or the uncommitted deletion of the row that it references.
#[test]
fn ddl_transaction_fails_if_concurrent_writes_and_its_own_violate_a_constraint() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: insert into t values (4, 40) => INSERT 0 1
         a: alter table t add unique (v) => ALTER TABLE
         b: insert into t values (5, 40) => INSERT 0 1
         a: commit => 40001
         b: insert into t values (6, 40) => INSERT 0 1
         a: create table child (id int primary key, t int) => CREATE TABLE
         a: begin => BEGIN
         a: delete from t where id = 1 => DELETE 1
         a: alter table child add foreign key (t) references t => ALTER TABLE
         b: insert into child values (1, 1) => INSERT 0 1
         a: commit => 40001",
    );
}

#[test]
fn conflicting_writer_fails_if_ddl_transaction_commits_first() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: insert into t values (4, 40) => INSERT 0 1
         a: alter table t add unique (v) => ALTER TABLE
         b: begin => BEGIN
         b: insert into t values (5, 40) => INSERT 0 1
         a: commit => COMMIT
         b: commit => 40001",
    );
}

#[test]
fn own_ddl_fails_after_concurrent_ddl_on_the_same_table() {
    run_local_and_forwarded(
        "a: create table w (id int primary key) => CREATE TABLE
         a: begin => BEGIN
         a: select count(*) from t => 3
         a: insert into w values (1) => INSERT 0 1
         b: truncate t => TRUNCATE
         a: alter table t add column n int => 40001
         a: rollback => ROLLBACK",
    );
}

#[test]
fn index_reads_stay_in_the_read_set_after_drop_index() {
    run_local_and_forwarded(
        "a: create table w (id int primary key, n int) => CREATE TABLE
         a: insert into w select g, g from generate_series(1, 200) g => INSERT 0 200
         a: create index w_n on w (n) => CREATE INDEX
         a: begin => BEGIN
         a: select 'n' || count(*) from w where n = 500 => n0
         a: update t set v = 0 where id = 1 => UPDATE 1
         a: drop index w_n => DROP INDEX
         b: insert into w values (500, 500) => INSERT 0 1
         a: commit => 40001",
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
        "a: begin => BEGIN
         a: alter table t add column n int => ALTER TABLE
         a: update t set n = v => UPDATE 3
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
