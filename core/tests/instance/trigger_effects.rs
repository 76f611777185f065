//! Tests of triggers together with forwarding, partitions and generated columns.

use super::transactional_ddl::run_on_one_and_three;

#[test]
fn transition_table_reaches_a_forwarded_statement() {
    run_on_one_and_three(
        "a: create table n (k int, note text) => CREATE TABLE
         a: create function f() returns trigger language plpgsql as \
            'begin update t set v = v + (select sum(k) from added) where id = 1; return null; end' \
            => CREATE FUNCTION
         a: create trigger f after insert on n referencing new table added execute function f() \
            => CREATE TRIGGER
         a: insert into n values (1) => INSERT 0 1
         b: insert into n values (2, 'x') => INSERT 0 1
         c: insert into n values (3), (4) => INSERT 0 2
         a: select t from t where id = 1 => (1,20)",
    );
}

#[test]
fn row_trigger_needs_privileges_on_each_partition() {
    run_on_one_and_three(
        "a: create table p (k int) partition by list (k) => CREATE TABLE
         a: create table p1 partition of p default => CREATE TABLE
         a: create function f() returns trigger language plpgsql as 'begin end' => CREATE FUNCTION
         a: create role u; alter table p owner to u; set role u => SET
         a: create trigger x before insert on p for each row execute function f() => 42501
         a: create trigger y before insert on p execute function f() => CREATE TRIGGER
         b: grant trigger on p1 to u => GRANT
         a: create trigger x before insert on p for each row execute function f() => CREATE",
    );
}

#[test]
fn update_of_a_generated_column_includes_changes_by_a_trigger() {
    run_on_one_and_three(
        "a: create table n (k int, v int, g int generated always as (v) stored) => CREATE TABLE
         a: insert into n values (1, 1) => INSERT 0 1
         a: create function f() returns trigger language plpgsql as \
            $$begin assert tg_when = 'BEFORE'; new.v = 2; return new; end$$ => CREATE FUNCTION
         a: create trigger x before update on n for each row execute function f() => CREATE
         a: create trigger y after update of g on n for each row execute function f() => CREATE
         a: update n set k = 2 => P0004",
    );
}

#[test]
fn check_constraint_needs_ownership_of_each_partition() {
    run_on_one_and_three(
        "a: create table p (k int) partition by list (k) => CREATE TABLE
         a: create table p1 partition of p default => CREATE TABLE
         a: create role u; alter table p owner to u; set role u => SET
         a: alter table p add check (k > 0) => 42501
         b: alter table p1 owner to u => ALTER TABLE
         a: alter table p add check (k > 0) => ALTER TABLE",
    );
}

#[test]
fn only_code_that_runs_as_a_superuser_can_disable_triggers() {
    let disable = "set_config('session_replication_role', 'replica', true)";
    run_on_one_and_three(&format!(
        "a: create function f() returns text security definer language plpgsql as \
            $$begin return {disable} || current_setting('is_superuser'); end$$ => CREATE FUNCTION
         a: create function g() returns text security definer set session_replication_role = replica \
            return current_setting('session_replication_role') => CREATE FUNCTION
         a: create materialized view m as select {disable} with no data => CREATE
         a: create role u; set role u => SET
         a: select f() => replicaoff
         a: select g() => replica
         a: select g(), {disable} => 42501
         b: alter function f owner to u; alter function g owner to u => ALTER FUNCTION
         b: alter materialized view m owner to u => ALTER
         b: select f() => 42501
         b: select g() => 42501
         b: refresh materialized view m => 42501
         b: do $$begin set role u; perform {disable}; end$$ => 42501
         b: select {disable} => replica"
    ));
}

#[test]
fn domain_check_runs_only_for_new_values() {
    run_on_one_and_three(
        "a: create function ok(k int) returns bool language plpgsql as \
            $$begin return k > current_setting('a.min')::int; end$$ => CREATE FUNCTION
         a: create domain d int check (ok(value)); create table u (a d, b int) => CREATE TABLE
         a: set a.min = 0; insert into u values (1, 1); set a.min = 5 => SET
         a: create table z as table u => SELECT 1
         a: create materialized view m as table u => SELECT 1
         a: insert into z table u; update z set b = 2 => UPDATE 2
         a: update z set a = 2 => 23514
         a: insert into z select b, a from u => 23514
         a: insert into z with recursive r as (select a from u union select 2 from r) table r => 23514",
    );
}
