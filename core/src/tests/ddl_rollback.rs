//! Tests of rolling back DDL while other sessions change the same tables.

use super::transactions::run_local_and_forwarded;
use super::{ConnId, three_instances};

#[test]
fn interrupted_drop_table_is_rolled_back() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: set statement_timeout = 1 => SET
         a: drop table t => ERROR
         a: rollback => ROLLBACK
         b: select sum(v) from t => 60
         b: select count(*) from pg_namespace where nspname like 'pg_dropped%' => 0",
    );
}

#[test]
fn interrupted_drop_column_is_rolled_back() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: set statement_timeout = 1 => SET
         a: alter table t drop column v => ERROR
         a: rollback => ROLLBACK
         b: select sum(v) from t => 60
         b: select count(*) from pg_namespace where nspname like 'pg_dropped%' => 0",
    );
}

#[test]
fn foreign_key_is_restored_as_not_valid_if_parents_are_missing() {
    run_local_and_forwarded(
        "a: create table child (id int primary key, t int references t) => CREATE TABLE
         a: insert into child values (1, 2), (2, 3) => INSERT 0 2
         a: begin => BEGIN
         a: drop table child => DROP TABLE
         a: rollback => ROLLBACK
         b: select convalidated from pg_constraint where conname = 'child_t_fkey' => t
         a: begin => BEGIN
         a: drop table child => DROP TABLE
         b: delete from t where id = 2 => DELETE 1
         a: rollback => violates foreign key constraint
         b: select convalidated from pg_constraint where conname = 'child_t_fkey' => f
         b: delete from t where id = 3 => 23503",
    );
}

#[test]
fn restoring_a_column_preserves_concurrent_changes() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: alter table t drop column v => ALTER TABLE
         b: insert into t values (4) => INSERT 0 1
         b: alter table t add column n serial => ALTER TABLE
         a: rollback => ROLLBACK
         b: select sum(v) + max(n) from t => 64",
    );
}

#[test]
fn view_is_not_restored_if_its_table_was_dropped() {
    run_local_and_forwarded(
        "a: create view w as select v from t => CREATE VIEW
         a: begin => BEGIN
         a: drop view w => DROP VIEW
         b: drop table t => DROP TABLE
         a: rollback => ROLLBACK
         b: select count(*) from pg_class where relname = 'w' => 0
         b: select count(*) from pg_namespace where nspname like 'pg_dropped%' => 0",
    );
}

#[test]
fn rollback_skips_a_different_table_with_the_same_name() {
    run_local_and_forwarded(
        "a: begin => BEGIN
         a: alter table t add column more int => ALTER TABLE
         b: alter table t rename to renamed => ALTER TABLE
         b: create table t (id int primary key, more int) => CREATE TABLE
         a: rollback => now refers to a different table
         b: select count(more) from t => 0",
    );
}

#[test]
fn added_primary_key_is_rolled_back() {
    run_local_and_forwarded(
        "a: create table keyless (id int) => CREATE TABLE
         a: begin => BEGIN
         a: alter table keyless add primary key (id) => ALTER TABLE
         a: rollback => ROLLBACK
         b: insert into keyless values (1), (1), (null) => INSERT 0 3",
    );
}

#[test]
fn rolling_back_a_widened_column_does_not_truncate_committed_values() {
    let mut world = three_instances();
    let (migrator, writer) = (ConnId(3), ConnId(4));
    world.connect(0, migrator);
    world.connect(0, writer);
    assert!(world.returns(0, migrator, "create table t (name varchar(3))", "CREATE TABLE"));
    assert!(world.returns(0, migrator, "begin", "BEGIN"));
    assert!(world.returns(0, migrator, "alter table t alter name type varchar(9)", "ALTER TABLE"));
    assert!(world.returns(0, writer, "insert into t values ('abcdef')", "INSERT 0 1"));
    assert!(world.returns(0, migrator, "rollback", "WARNING"));
    assert!(world.returns(0, writer, "select name from t", "abcdef"));
}
