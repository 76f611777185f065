//! Tests of PL/pgSQL and triggers.

use super::distributed::{bucket_of, move_bucket, one_account_per_set, replica_sets};
use super::transactional_ddl::run_on_one_and_three;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

#[test]
fn endless_loop_yields_to_other_sessions_and_can_be_canceled() {
    let mut world = replica_sets(1);
    world.connect(0, B);
    world.turn_time = 5 * MS;
    let endless = "do $$ begin delete from account where id = 1; \
        loop begin null; exception when others then null; end; end loop; end $$";
    world.query(0, A, endless);
    world.run(Duration::from_millis(20));
    world.query(0, B, "update account set balance = 0 where id = 2");
    world.run(Duration::from_millis(100));
    assert!(world.received(0, B, "UPDATE 1") && world.response(0, A).is_none());
    let cancel = "select pg_cancel_backend(pid) from pg_stat_activity where query like 'do%'";
    world.expect(0, B, &[(cancel, "SELECT 1"), ("delete from account where id = 1", "DELETE 1")]);
    assert!(world.received(0, A, "57014"), "{:?}", world.response(0, A));
}

/// Returns two replica sets on which triggers record each change of `account` in `fired`.
fn with_recording_triggers() -> World {
    let mut world = replica_sets(2);
    let definitions = "create table fired (what text);
        create function note() returns trigger language plpgsql as
        'begin insert into fired values (tg_when || tg_level); return new; end';
        create trigger a before insert or update on account execute function note();
        create trigger b before insert or update on account for each row execute function note();
        create trigger c after insert or update on account for each row execute function note();
        create trigger d after insert or update on account execute function note()";
    world.expect(0, A, &[(definitions, "CREATE TRIGGER")]);
    world
}

/// The numbers of `AFTER` row, `AFTER` statement, `BEFORE` row and `BEFORE` statement invocations.
const FIRED: &str = "select '<' || string_agg(n, ' ' order by what) || '>' \
    from (select what, count(*)::text as n from fired group by what) counted";

#[test]
fn copy_in_several_batches_fires_triggers_as_one_statement() {
    let mut world = with_recording_triggers();
    world.query(1, A, "copy account (id) from stdin");
    for ids in [2001..2071, 2071..2101] {
        let rows: String = ids.map(|id| format!("{id}\n")).collect();
        let length = (4 + rows.len() as u32).to_be_bytes();
        world.send(1, A, [b"d", &length[..], rows.as_bytes()].concat());
        world.run(Duration::from_secs(1));
    }
    world.send(1, A, b"c\0\0\0\x04".to_vec());
    world.run(Duration::from_secs(3));
    assert!(world.received(1, A, "COPY 100"), "{:?}", world.response(1, A));
    world.expect(0, A, &[(FIRED, "<100 1 100 1>")]);
}

#[test]
fn copy_into_a_view_fires_its_instead_of_trigger() {
    let mut world = with_recording_triggers();
    let function = "create function redirect() returns trigger language plpgsql as \
        'begin insert into account (id) values (new.id); return new; end'";
    let trigger =
        "create trigger redirect instead of insert on ids for each row execute function redirect()";
    world.expect(1, A, &[("create view ids as select distinct id from account", "CREATE VIEW")]);
    world.expect(1, A, &[(function, "CREATE FUNCTION"), (trigger, "CREATE TRIGGER")]);
    world.query(1, A, "copy ids from stdin");
    world.send(1, A, b"d\0\0\0\x0e2001\n2002\nc\0\0\0\x04".to_vec());
    world.run(Duration::from_secs(3));
    assert!(world.received(1, A, "COPY 2"), "{:?}", world.response(1, A));
    world.expect(0, A, &[(FIRED, "<2 2 2 2>")]);
}

#[test]
fn bucket_move_fires_no_triggers() {
    let mut world = with_recording_triggers();
    let id = one_account_per_set(&world, 2)[0];
    let update = format!("update account set balance = 1 where id = {id}");
    world.expect(1, A, &[(&update, "UPDATE 1")]);
    move_bucket(&mut world, bucket_of(id), GroupId(2));
    world.expect(0, A, &[(&update, "UPDATE 1"), (FIRED, "<2 2 2 2>")]);
}

#[test]
fn routine_statements_share_the_statement_timestamp() {
    run_on_one_and_three(
        "a: create function stamp(k int) returns timestamptz language plpgsql as $$ begin \
            perform pg_sleep(0.01); \
            return (select statement_timestamp() from t where id = k); end $$ => CREATE FUNCTION
         a: select 'same=' || count(*) from generate_series(1, 3) k \
            where stamp(k) = statement_timestamp() => same=3",
    );
}

#[test]
fn integer_trigger_arguments_are_normalized() {
    run_on_one_and_three(
        "a: create function report() returns trigger language plpgsql as $$ begin \
            return null; end $$ => CREATE FUNCTION
         a: create trigger report before delete on t \
            execute function report(007, '007', 01.50, 02147483648) => CREATE TRIGGER
         a: select pg_get_triggerdef(oid) from pg_trigger \
            where tgname = 'report' => ('7', '007', '01.50', '02147483648')",
    );
}

#[test]
fn views_keep_their_names_when_a_function_is_renamed() {
    run_on_one_and_three(
        "a: create function f() returns int return 2 => CREATE FUNCTION
         a: create view plain as select f from f() => CREATE VIEW
         a: create view joined as select * from (select 2 f) s natural join f() => CREATE VIEW
         a: create view numbered as select * from f() with ordinality => CREATE VIEW
         a: create view listed as select (f())::text, (select f()from t limit 1) n => CREATE VIEW
         a: alter function f rename to g => ALTER FUNCTION
         a: select 'n' || p.f || j.f || n.f from plain p, joined j, numbered n => n222
         a: select pg_get_viewdef('joined') => g() f(f) USING (f)
         a: select pg_get_viewdef('numbered') => g() WITH ORDINALITY f(
         a: select pg_get_viewdef('listed') => ( SELECT g() AS f",
    );
}

#[test]
fn qualified_parameters_survive_a_rename_of_their_function() {
    run_on_one_and_three(
        "a: create function f(id int) returns int \
            return (select v from t, (select f.id) s where t.id = s.id) => CREATE FUNCTION
         a: create function same(a int) returns int return same.a => CREATE FUNCTION
         a: alter function f rename to g; alter function same rename to other => ALTER FUNCTION
         a: select 'n' || g(other(2)) => n20
         a: do $$ begin execute pg_get_functiondef('other'::regproc); end $$ => DO",
    );
}

#[test]
fn standard_body_depends_on_the_keys_that_it_needs() {
    run_on_one_and_three(
        "a: create function grouped() returns int return (select v from t group by id) => CREATE
         a: create function other() returns int return (select v from t group by v) => CREATE
         a: create procedure named() begin atomic \
            insert into t values (1, 1) on conflict on constraint t_pkey do nothing; end => CREATE
         a: select array_agg(proname::text order by proname) from pg_depend, pg_proc p \
            where p.oid = objid and refclassid = 'pg_constraint'::regclass => {grouped,named}",
    );
}

#[test]
fn standard_body_is_restored_before_its_arbiter() {
    run_on_one_and_three(
        "a: create table n (k int not null, v int); set check_function_bodies = off => SET
         a: create procedure put() begin atomic \
            insert into n values (1, 1) on conflict (k) do update set v = n.v + 1; end => CREATE
         a: call put() => 42P10
         a: alter table n add primary key (k) => ALTER TABLE
         a: call put(); call put(); select 'n' || v from n => n2",
    );
}

#[test]
fn qualified_call_does_not_fall_back_to_a_built_in_function() {
    run_on_one_and_three(
        "a: create schema s => CREATE SCHEMA
         a: select s.lower('A') => 42883
         a: select s.count(*) from t => 42883
         a: select s.row_number() over () => 42883
         a: select (s.json_each('{}')).key => 42883
         a: select * from t, s.generate_series(1, 2) => 42883
         a: create extension citext schema s; create extension hstore schema s => CREATE EXTENSION
         a: select s.lower('A') => 42883
         a: select 'n' || s.strpos(s.max('aB'::s.citext), 'b') => n2
         a: select pg_catalog.upper(k) from s.skeys('one=>1'::s.hstore) k => ONE",
    );
}
