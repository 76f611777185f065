//! Tests of rolling back DDL while other sessions change the same tables.

use super::transactions::everywhere;
use super::{ConnId, three};

#[test]
fn an_interrupted_drop_is_undone() {
    everywhere(
        "a: begin => BEGIN
         a: set statement_timeout = 1 => SET
         a: drop table t => ERROR
         a: rollback => ROLLBACK
         b: select sum(v) from t => 60
         b: select count(*) from pg_namespace where nspname like 'pg_dropped%' => 0",
    );
}

#[test]
fn an_interrupted_drop_of_a_column_is_undone() {
    everywhere(
        "a: begin => BEGIN
         a: set statement_timeout = 1 => SET
         a: alter table t drop column v => ERROR
         a: rollback => ROLLBACK
         b: select sum(v) from t => 60
         b: select count(*) from pg_namespace where nspname like 'pg_dropped%' => 0",
    );
}

#[test]
fn foreign_keys_come_back_unvalidated_where_rows_are_missing() {
    everywhere(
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
fn a_column_comes_back_beside_what_others_did() {
    everywhere(
        "a: begin => BEGIN
         a: alter table t drop column v => ALTER TABLE
         b: insert into t values (4) => INSERT 0 1
         b: alter table t add column n serial => ALTER TABLE
         a: rollback => ROLLBACK
         b: select sum(v) + max(n) from t => 64",
    );
}

#[test]
fn a_view_does_not_come_back_without_its_table() {
    everywhere(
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
fn a_table_that_took_the_name_is_left_alone() {
    everywhere(
        "a: begin => BEGIN
         a: alter table t add column more int => ALTER TABLE
         b: alter table t rename to renamed => ALTER TABLE
         b: create table t (id int primary key, more int) => CREATE TABLE
         a: rollback => another table has the name
         b: select count(more) from t => 0",
    );
}

#[test]
fn a_new_primary_key_goes_again() {
    everywhere(
        "a: create table keyless (id int) => CREATE TABLE
         a: begin => BEGIN
         a: alter table keyless add primary key (id) => ALTER TABLE
         a: rollback => ROLLBACK
         b: insert into keyless values (1), (1), (null) => INSERT 0 3",
    );
}

#[test]
fn rolling_back_a_wider_column_cuts_no_text_that_another_session_has_committed() {
    let mut world = three();
    let (migrates, writes) = (ConnId(3), ConnId(4));
    world.connect(0, migrates);
    world.connect(0, writes);
    assert!(world.says(0, migrates, "create table t (name varchar(3))", "CREATE TABLE"));
    assert!(world.says(0, migrates, "begin", "BEGIN"));
    assert!(world.says(0, migrates, "alter table t alter name type varchar(9)", "ALTER TABLE"));
    assert!(world.says(0, writes, "insert into t values ('abcdef')", "INSERT 0 1"));
    assert!(world.says(0, migrates, "rollback", "WARNING"));
    assert!(world.says(0, writes, "select name from t", "abcdef"));
}
